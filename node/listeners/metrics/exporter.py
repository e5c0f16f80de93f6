"""The node's HTTP port for Prometheus metrics and for the liveness and readiness probes."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain

from prometheus_client import Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from penstock.node.cluster.vitals.conditions import HealthCondition, of_metrics
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, DESCRIBE
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.listeners.metrics.families import (
    MAX_MIRRORS,
    ClusterMetrics,
    ClusterMetricsSource,
    EventLoopLagMonitor,
    backup_metrics,
    certificate_metrics,
    connection_metrics,
    damage_metrics,
    group_metrics,
    health_metrics,
    key_index_metrics,
    left_out_metrics,
    limit_metrics,
    location_metrics,
    mirror_metrics,
    process_metrics,
    queue_metrics,
    quota_metrics,
    store_metrics,
    tier_metrics,
    token_metrics,
    topic_size_metrics,
    traffic_metrics,
    transaction_metrics,
)
from penstock.node.listeners.metrics.queue_counts import QueueCountMonitor
from penstock.node.network.budget import NodeBudget
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.network.http_server import HttpPage
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.parts.health import HealthSubsystem
from penstock.node.parts.health_port import LIVE, METRICS, READY, page_listener
from penstock.node.parts.queues import QueueSubsystem
from penstock.node.parts.transactions import TransactionSubsystem
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.process.threads import Work, in_thread
from penstock.node.process.usage import StoreUsage
from penstock.node.services.health.group_lags import MAX_GROUPS
from penstock.node.services.health.mirror_health import MirrorHealthMonitor
from penstock.node.services.health.tier_health import TierHealthMonitor
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from penstock.storage.durations import DurationHistogram

# ---- the pages
#
# The values are taken on the event loop, which owns them, and at most once a second, however many scrapers ask. Writing
# them as text takes longer, so a thread does it, once for each of the two formats. All scrapers share that page.

FRESH_S = 1.0
"""How long collected values are reused."""
_OPEN_METRICS = "application/openmetrics-text"

type Source = Callable[[], Iterable[Metric]]


class _MetricsSnapshot(Collector):
    """A collector that returns metrics which were collected earlier."""

    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        return iter(self._metrics)


class PrometheusExporter:
    """The page of metrics in Prometheus's format.

    `sources` are called on the event loop, `slow` ones in a thread. `refresh` is awaited before both.
    """

    def __init__(
        self,
        sources: Sequence[Source],
        slow: Sequence[Source] = (),
        refresh: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._refresh = refresh
        self._sources = sources
        self._slow = (*slow, process_metrics)
        self._collected: list[Metric] = []
        self._collected_s = float("-inf")
        self._turn = asyncio.Lock()
        self._pages: dict[str, asyncio.Task[HttpPage]] = {}
        """The pages by format: those of the latest values, and those that are being rendered."""

    async def page(self, accept: str) -> HttpPage:
        """Return all metrics, in the format that the header `Accept` prefers. No name needs escaping in either."""
        page_format = f"{_OPEN_METRICS}; version=1.0.0" if choose_encoder(accept)[1].startswith(_OPEN_METRICS) else ""
        rendering = self._pages.get(page_format)
        if rendering is None or (rendering.done() and loop_s() - self._collected_s >= FRESH_S):
            rendering = self._pages[page_format] = asyncio.get_running_loop().create_task(self._make(page_format))
        return await asyncio.shield(rendering)

    async def _make(self, page_format: str) -> HttpPage:
        async with self._turn:
            if loop_s() - self._collected_s >= FRESH_S:
                await self._take()
            encode, media_type = choose_encoder(page_format)
            return HttpPage(200, await in_thread(Work.METRICS, encode, _MetricsSnapshot(self._collected)), media_type)

    async def _take(self) -> None:
        self._pages = {page_format: rendering for page_format, rendering in self._pages.items() if not rendering.done()}
        if self._refresh is not None:
            await self._refresh()
        self._collected = []
        for source in self._sources:
            await asyncio.sleep(0)  # each takes a while in a large cluster
            self._collected += source()
        self._collected += await in_thread(
            Work.METRICS, lambda: list(chain.from_iterable(take() for take in self._slow))
        )
        self._collected_s = loop_s()

    def close(self) -> None:
        """Stop making pages."""
        for rendering in self._pages.values():
            rendering.cancel()


class HealthProbes:
    """The probes of liveness and readiness. `is_serving`: whether clients can use the node now."""

    def __init__(self, is_serving: Callable[[], bool]) -> None:
        self._is_serving = is_serving

    async def live(self, _: str) -> HttpPage:
        """Answer, which shows that the event loop runs. A node that cannot go on ends by itself."""
        return HttpPage(200, b"live\n")

    async def ready(self, _: str) -> HttpPage:
        """Answer the readiness probe: 200 if clients can use the node now, and otherwise 503."""
        if self._is_serving():
            return HttpPage(200, b"ready\n")
        return HttpPage(503, b"not ready: the node starts, stops, is stalled, or has no contact with the controller\n")


# ---- the listener

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MetricsDependencies:
    """The parts of the node that the metrics are about."""

    config: NodeConfig
    cluster_id: str
    view: MetadataCache
    controller: Callable[[], int | None]
    term: Callable[[], int]
    """Returns the controller's term."""
    is_serving: Callable[[], bool]
    replicas: ReplicaManager
    transactions: TransactionSubsystem
    queues: QueueSubsystem
    store_usage: Callable[[], StoreUsage]
    commits: DurationHistogram
    tls: ClientListenerTls | None
    health: HealthSubsystem
    tier_health: TierHealthMonitor
    mirror_health: MirrorHealthMonitor
    scrubber: Scrubber
    tier_cache: TierCache
    guard: AccessGuard | None
    """The guard of the metrics, or None if everybody may read them."""


async def _refusal(guard: AccessGuard, host: str, authorization: str, subject: str | None) -> HttpPage | None:
    """Return the answer to a caller who may not describe the cluster, or None. Metrics name the topics of all users."""
    call = f"GET {METRICS}"
    try:
        identity = await guard.identify(CallerCredentials(host, authorization, subject), call)
        guard.permissions(identity, call).check(DESCRIBE, CLUSTER, CLUSTER_NAME)
    except PenstockError as error:
        status = {Reason.UNAUTHENTICATED: 401, Reason.ACCESS_DENIED: 403}.get(error.reason, 503)
        return HttpPage(status, f"{error.message}\n".encode())
    return None


class MetricsListener:
    """The HTTP listener for metrics and health probes. Create it in the running loop."""

    def __init__(self, parts: MetricsDependencies, address: Endpoint, budget: NodeBudget) -> None:
        config, view = parts.config, parts.view
        self._parts = parts
        self._lag = EventLoopLagMonitor()
        self._group_lags = parts.health.group_lags
        self._queue_counts = QueueCountMonitor(lambda: view.image, parts.queues.coordinators)
        self._cluster = ClusterMetrics(
            ClusterMetricsSource(
                config.node_id,
                parts.cluster_id,
                config.rack,
                view,
                parts.controller,
                parts.term,
                parts.is_serving,
                parts.replicas.partitions,
            )
        )
        coordinators = parts.transactions.coordinators
        self._exporter = PrometheusExporter(
            (
                self._cluster.metrics,
                partial(traffic_metrics, parts.replicas.counters, parts.commits),
                lambda: topic_size_metrics(parts.replicas.logs(), view.image),
                lambda: key_index_metrics(parts.replicas.partitions()),
                lambda: group_metrics(self._group_lags),
                lambda: left_out_metrics(self._left_out()),
                lambda: transaction_metrics(
                    [state for one in coordinators.all() for state in one.unfinished().values()], wall_ms()
                ),
                lambda: store_metrics(parts.store_usage()),
                partial(damage_metrics, parts.scrubber),
                partial(tier_metrics, parts.tier_health, parts.tier_cache),
                lambda: location_metrics(parts.health.cluster.location_here(is_serving=parts.is_serving())),
                lambda: backup_metrics(parts.health.cluster.backups_here(is_serving=parts.is_serving())),
                self._lag.metrics,
                lambda: health_metrics(parts.health.cluster.counted_here(is_serving=parts.is_serving())),
                lambda: limit_metrics(parts.health.highest_counts()),
                lambda: quota_metrics(parts.health.quotas.usages()),
                partial(certificate_metrics, parts.health.certificates),
                lambda: token_metrics(parts.health.cluster.tokens_here(is_serving=parts.is_serving())),
            ),
            slow=(
                lambda: queue_metrics(self._queue_counts.stats, config.limits.queue_cache_bytes),
                lambda: mirror_metrics(parts.mirror_health.topics),
                partial(connection_metrics, _ports(config)),
            ),
            refresh=self._refresh,
        )
        probes = HealthProbes(lambda: parts.is_serving() and not parts.health.is_stalled)
        pages = {METRICS: self._exporter.page, LIVE: probes.live, READY: probes.ready}
        guard = None if parts.guard is None else partial(_refusal, parts.guard)
        site = OriginPolicy.on_loopback(config, address)
        self._listener = page_listener(pages, address, parts.tls, budget, guard, site)
        self._measuring: asyncio.Task[None] | None = None
        parts.health.watch_conditions(self._conditions)

    def _left_out(self) -> dict[str, int]:
        """Return how many groups, queues and mirrored topics have no metrics."""
        parts, image = self._parts, self._parts.view.image
        groups = image.groups_led_by(parts.config.node_id) if len(image.groups) > MAX_GROUPS else ()
        return {
            "groups": max(0, len(self._group_lags.watched(groups)) - MAX_GROUPS),
            "queues": self._queue_counts.left_out(),
            "mirrors": max(0, len(parts.mirror_health.topics) - MAX_MIRRORS),
        }

    def _conditions(self) -> Iterator[HealthCondition]:
        return of_metrics(self._parts.config.node_id, self._left_out())

    async def _refresh(self) -> None:
        await self._group_lags.refresh()
        await self._queue_counts.refresh()

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        await self._listener.start()
        _log.info("metrics are served at %s/metrics", self._listener.url)
        self._measuring = asyncio.get_running_loop().create_task(self._lag.run())

    async def stop(self, grace_s: float) -> None:
        """Close the port once its requests are answered, at the latest after `grace_s`."""
        await self._listener.stop(grace_s)
        self._exporter.close()
        if self._measuring is not None:
            self._measuring.cancel()
        self._cluster.close()


def _ports(config: NodeConfig) -> dict[str, int]:
    return {key.removeprefix("listen."): address.port for key, address in config.listen_addresses().items()}

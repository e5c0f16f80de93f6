"""Connects the metrics of a node with what they are about, and opens their port. Contains no other logic."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from penstock.node.listeners.metrics.cluster import ClusterMetrics, Place
from penstock.node.listeners.metrics.coordination import groups, transactions
from penstock.node.listeners.metrics.exporter import Exporter, Probes
from penstock.node.listeners.metrics.group_lags import GroupLags
from penstock.node.listeners.metrics.health import certificates, health
from penstock.node.listeners.metrics.machine import LoopLag, connections, store
from penstock.node.listeners.metrics.traffic import traffic
from penstock.node.network.tls.credentials import ClientSecurity
from penstock.node.partitions.replicas import Replicas
from penstock.node.parts.groups import Groups
from penstock.node.parts.health import NodeHealth
from penstock.node.parts.health_port import LIVE, METRICS, READY, page_listener
from penstock.node.parts.transactions import Transactions
from penstock.node.process.clock import wall_ms
from penstock.node.process.usage import StoreUsage
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.raft.metadata.view import View
from penstock.storage.durations import Durations

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MetricsDependencies:
    """What the metrics are about."""

    config: NodeConfig
    cluster_id: str
    view: View
    controller: Callable[[], int | None]
    term: Callable[[], int]
    """Of the controller."""
    is_serving: Callable[[], bool]
    replicas: Replicas
    groups: Groups
    transactions: Transactions
    store_usage: Callable[[], StoreUsage]
    commits: Durations
    tls: ClientSecurity | None
    health: NodeHealth


class Metrics:
    """Created in the running loop."""

    def __init__(self, parts: MetricsDependencies, address: Endpoint) -> None:
        config, view = parts.config, parts.view
        self._lag = LoopLag()
        self._group_lags = GroupLags(
            config.node_id, lambda: view.image, parts.groups.coordinators, parts.groups.leaders
        )
        self._cluster = ClusterMetrics(
            Place(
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
        exporter = Exporter(
            (
                self._cluster.metrics,
                partial(traffic, parts.replicas.counters, parts.commits),
                lambda: groups(self._group_lags),
                lambda: transactions([state for one in coordinators.all() for state in one.unfinished()], wall_ms()),
                lambda: store(parts.store_usage()),
                self._lag.metrics,
                lambda: health(parts.health.cluster.counted_here(is_serving=parts.is_serving())),
                partial(certificates, parts.health.certificates),
            ),
            slow=(partial(connections, _ports(config)),),
            refresh=self._group_lags.refresh,
        )
        probes = Probes(parts.is_serving)
        pages = {METRICS: exporter.page, LIVE: probes.live, READY: probes.ready}
        self._listener = page_listener(pages, address, parts.tls)
        self._measuring: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        await self._listener.start()
        _log.info("metrics are served at %s/metrics", self._listener.url)
        self._measuring = asyncio.get_running_loop().create_task(self._lag.run())

    async def stop(self, grace_s: float) -> None:
        """Close the port, after requests are answered or this time is over."""
        await self._listener.stop(grace_s)
        if self._measuring is not None:
            self._measuring.cancel()
        self._group_lags.close()
        self._cluster.close()


def _ports(config: NodeConfig) -> dict[str, int]:
    listeners = {
        "client": config.client_listen,
        "peer": config.peer_listen,
        "kafka": config.kafka_listen,
        "schemas": config.schemas_listen,
        "metrics": config.metrics_listen,
        "console": config.console_listen,
    }
    return {name: endpoint.port for name, endpoint in listeners.items() if endpoint is not None}

"""Connects this node's monitors with the service that reports the health of the cluster."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

import grpc

from penstock.internal.v1 import conditions_pb2_grpc
from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.cluster.links.table import LinkTable
from penstock.node.cluster.vitals.conditions import (
    HealthCondition,
    highest,
    of_audit_log,
    of_damage,
    of_metadata,
    of_segments,
    of_wear,
)
from penstock.node.cluster.vitals.identities import NodeIdentityMonitor
from penstock.node.cluster.vitals.shell import HealthMonitorDependencies, NodeHealthMonitor
from penstock.node.cluster.vitals.slowness import EventLoopLagDetector
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.network.tls.credentials import CertificateFiles
from penstock.node.partitions.participant import OPEN_TRANSACTIONS
from penstock.node.partitions.replicas import TICK_MS, ReplicaManager
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.parts.platform import HostPlatform, StoreWriterInterface
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.traffic_history import TrafficHistory
from penstock.node.process.usage import PortConnectionCounter
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_lag import TierTimeCache
from penstock.node.services.health.cluster_health import (
    ClusterHealthReporter,
    ClusterHealthSources,
    Finder,
    NodeConditionsService,
)
from penstock.node.services.health.group_lags import GroupLagMonitor
from penstock.node.services.health.mirror_health import Describe, MirrorHealthMonitor
from penstock.node.services.health.progress import ProgressMonitor, ProgressSources
from penstock.node.services.health.queue_health import QueueHealthMonitor, WatchedCoordinator
from penstock.node.services.health.tier_health import TierHealthMonitor, TierHealthSources
from penstock.node.services.rpc.server import MAX_CONNECTIONS
from penstock.node.settings.config import NodeConfig
from penstock.protocol.count_limits import Count, CountLimit
from penstock.protocol.errors import PenstockError
from penstock.raft.cluster import RaftNode
from penstock.raft.metadata.view import MetadataCache


@dataclass(frozen=True, slots=True)
class HealthSubsystemDependencies:
    """The parts of a node that the health monitors inspect."""

    config: NodeConfig
    platform: HostPlatform
    writer: StoreWriterInterface
    room_bytes: Callable[[], int]
    """Returns how many more bytes the store accepts."""
    segment_refusal: Callable[[], str]
    """Returns why the store cannot write segments, or "" if it can."""
    audit_failure: Callable[[], str]
    """Returns what went wrong with the last line of the audit log, or "" if nothing did."""
    clock: ClockSkewDetector
    certificates: Sequence[CertificateFiles]
    view: MetadataCache
    controller: Callable[[], int | None]
    """Returns the controller's node id, if one is known."""
    stuck_transactions: Finder
    """Asks all transaction coordinators for transactions that cannot finish their commit or abort."""
    channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]]
    """Returns a channel to the peer listener of a node."""
    has_served: Callable[[], bool]
    """Returns whether the node has served since its start, so that its metadata was up to date once."""
    is_serving: Callable[[], bool]
    on_stalled: Callable[[], None]
    """Called when `is_stalled` has changed."""
    replicas: ReplicaManager
    scrubber: Scrubber
    """Checks the store for damage in the background."""
    leaders: LeaderOffsetFetcher
    tier_times: TierTimeCache
    unacknowledged: Callable[[], Iterable[tuple[str, int]]]
    """Returns the group of each subscriber that owes an acknowledgement, and since when (monotonic ms)."""
    transaction_coordinators: Callable[[], Iterable[BaseCoordinator]]
    queue_coordinators: Callable[[], Iterable[QueueCoordinator]]
    group_coordinators: LocalGroupCoordinators
    raft: RaftNode
    links: LinkTable
    """Which nodes can connect to each other."""
    counted: Sequence[Callable[[], Iterable[Count]]]
    """Functions that return how much is used of limited things, such as groups or transactional ids."""


class HealthSubsystem:
    """The health monitoring and health reports of one node, connected. The broker calls `tick`."""

    def __init__(self, parts: HealthSubsystemDependencies) -> None:
        node_id, limits = parts.config.node_id, parts.config.limits
        parts.writer.slow_s = limits.slow_commit_ms / 1000
        self.certificates = parts.certificates
        self._has_served = parts.has_served
        self._parts = parts
        self._counted = [self._own_counts, *parts.counted]
        # With grpcio, the clients of named listeners are passed on to the main port, and count there.
        named_listeners = {} if parts.config.grpc_library == "grpcio" else parts.config.named_addresses("client")
        ports = [address.port for address in (parts.config.client_listen, *named_listeners.values())]
        # Connections are counted only once the number of open files, `open_files()[0]`, reaches MAX_CONNECTIONS / 2.
        self._grpc = PortConnectionCounter(ports, lambda: 2 * parts.platform.open_files()[0] >= MAX_CONNECTIONS)
        self._queues = QueueHealthMonitor(node_id, self._serving_coordinators, limits.session_timeout_ms)
        self.mirrors = MirrorHealthMonitor(lambda: parts.view.image, self._mirror_describer)
        self.tiers = TierHealthMonitor(
            TierHealthSources(
                node_id,
                bool(parts.config.tier_location),
                limits.tier_unsaved_ms,
                lambda: parts.view.image,
                parts.replicas.partitions,
                parts.room_bytes,
            )
        )
        identities = NodeIdentityMonitor(parts.raft)
        monitor_dependencies = HealthMonitorDependencies(
            node_id,
            parts.clock,
            parts.writer.slow_commits,
            parts.certificates,
            parts.platform.open_files,
            self.counts,
            lambda: (
                *self._queues.conditions,
                *self.mirrors.conditions,
                *self.tiers.conditions,
                *identities.conditions(),
                *of_segments(node_id, parts.segment_refusal()),
                *of_audit_log(node_id, parts.audit_failure()),
            ),
            self._of_store,
        )
        self.vitals = NodeHealthMonitor(monitor_dependencies, EventLoopLagDetector(TICK_MS, limits.slow_loop_ms))
        self.group_lags = GroupLagMonitor(
            node_id, lambda: parts.view.image, parts.group_coordinators, parts.leaders, parts.tier_times
        )
        self.traffic = TrafficHistory(parts.replicas.counters, monotonic_ms())
        self._progress = self._watch_progress()
        self.is_stalled = False
        """Whether partitions that this node leads acknowledge nothing. Then it is not ready for more clients."""
        self._conditions = NodeConditionsService(
            node_id, parts.view, self.vitals.present, parts.channel_to, self._progress.found, parts.replicas.counters
        )
        self.restores = self._conditions.restores
        self.cluster = ClusterHealthReporter(
            ClusterHealthSources(
                node_id,
                parts.view,
                parts.controller,
                self._conditions,
                parts.stuck_transactions,
                parts.links,
                limits.tier_unsaved_ms,
            )
        )

    def _watch_progress(self) -> ProgressMonitor:
        parts = self._parts
        listers = (parts.group_coordinators.all, parts.transaction_coordinators, parts.queue_coordinators)
        sources = ProgressSources(
            parts.config.node_id,
            lambda: parts.view.image,
            parts.is_serving,
            parts.replicas.find,
            lambda: [coordinator for lister in listers for coordinator in lister()],
            self.group_lags.uncommitted,
            parts.unacknowledged,
        )
        return ProgressMonitor(sources)

    def _of_store(self) -> Iterator[HealthCondition]:
        """Yield the store's damage, and whether the disk "wears": it is damaged often, or is overdue for a check."""
        node_id, scrubber = self._parts.config.node_id, self._parts.scrubber
        yield from of_damage(node_id, scrubber.damages(), scrubber.under_way())
        damage_ages_ms = [monotonic_ms() - at_ms for at_ms in scrubber.repairer.counts.found_ms]
        since_last_check_ms = wall_ms() - (scrubber.checked_ms or scrubber.started_ms)
        yield from of_wear(node_id, damage_ages_ms, since_last_check_ms, scrubber.every_ms)

    def watch(self, counts: Callable[[], Iterable[Count]]) -> None:
        """Watch the counts of a part that is created later."""
        self._counted.append(counts)

    def counts(self) -> list[Count]:
        """Return the highest count of each limit on this node. Only the controller reports those of the metadata."""
        ascending = sorted((count for counts in self._counted for count in counts()), key=lambda count: count.used)
        # Of several counts of one limit, the dict keeps the last, which is the highest.
        return list({count.limit: count for count in ascending}.values())

    def _own_counts(self) -> Iterator[Count]:
        parts, node_id = self._parts, self._parts.config.node_id
        if self._has_served() and parts.controller() == node_id:
            yield from of_metadata(parts.view.image)
        open_counts = (
            (count, one.name) for one in parts.replicas.partitions() if (count := one.open_transaction_count)
        )
        yield highest(CountLimit.OPEN_TRANSACTIONS, OPEN_TRANSACTIONS, "partition", open_counts)
        if (connections := self._grpc.last_count()) is not None:
            yield Count(CountLimit.GRPC_CONNECTIONS, connections, MAX_CONNECTIONS, f"broker {node_id}")
        # A queue's job is open from when the queue reaches its record until it is finished.
        jobs = sum(one.core.context.open_jobs for one in self._serving_coordinators())
        yield Count(CountLimit.QUEUE_OPEN_JOBS, jobs, parts.config.limits.queue_open_jobs, f"broker {node_id}")

    def _serving_coordinators(self) -> list[WatchedCoordinator]:
        coordinators = self._parts.queue_coordinators()
        return [
            WatchedCoordinator(one.core, one.refusal) for one in coordinators if one.state is CoordinatorState.ACTIVE
        ]

    def _mirror_describer(self) -> Describe | None:
        """Return a function that describes a mirrored topic, or None if another node reports on mirrors.

        The coordinator of the mirrors' states reports on them, or the controller until that coordinator exists.
        """
        parts = self._parts
        if parts.group_coordinators.topic is None:
            is_controller = self._has_served() and parts.controller() == parts.config.node_id
            return (lambda topic: mirror_status(topic, {}, 0)) if is_controller else None
        try:
            return parts.group_coordinators.find(MIRRORS_KEY).mirrors.describe
        except PenstockError:  # it is on another node, or does not serve
            return None

    def add_services(self, peers: grpc.aio.Server) -> None:
        """Add the service by which other nodes ask for this node's health to the peer listener."""
        conditions_pb2_grpc.add_ConditionsServiceServicer_to_server(self._conditions, peers)

    def tick(self, now_ms: int) -> None:
        """Run all monitors. The metadata is checked only after the node has served once, so that it was up to date."""
        self._queues.tick(now_ms)
        self.mirrors.tick(now_ms)
        self.tiers.tick(now_ms)
        self.vitals.tick(now_ms)
        self.traffic.tick(now_ms)
        self._progress.tick(now_ms)
        if self._progress.has_members:
            self.group_lags.begin()
        self.cluster.tick(now_ms, has_served=self._has_served())
        if self.is_stalled != any(one.reason == "PARTITION_STALLED" for one in self._progress.found().problems):
            self.is_stalled = not self.is_stalled
            self._parts.on_stalled()

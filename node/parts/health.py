"""Asks a node's subsystems for their conditions, and connects that with the service that reports the cluster's health.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from penstock.internal.v1 import conditions_pb2_grpc
from penstock.node.cluster.vitals.conditions import HealthCondition, of_reads, of_refusals
from penstock.node.cluster.vitals.judgement import NodeJudge, OldestWork, Symptoms
from penstock.node.cluster.vitals.shell import HealthMonitorDependencies, NodeHealthMonitor
from penstock.node.cluster.vitals.slowness import EventLoopLagDetector
from penstock.node.partitions.replicas import TICK_MS
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import CoordinatingSubsystem, ServiceRegistry, Subsystem, Ticks
from penstock.node.parts.transactions import TransactionSubsystem
from penstock.node.process.clock import agreed_ms, loop_s, monotonic_ms
from penstock.node.process.threads import oldest_disk_work
from penstock.node.process.traffic_history import TrafficHistory
from penstock.node.process.usage import PortConnectionCounter
from penstock.node.services.health.access_health import AccessHealthMonitor
from penstock.node.services.health.cluster_health import (
    ClusterHealthReporter,
    ClusterHealthSources,
    NodeConditionsService,
)
from penstock.node.services.health.group_lags import GroupLagMonitor
from penstock.node.services.health.progress import ProgressMonitor, ProgressSources
from penstock.node.services.health.quota_health import QuotaHealthMonitor
from penstock.node.services.rpc.server import MAX_CONNECTIONS, GrpcHealthStatus
from penstock.protocol.count_limits import Count, CountLimit


class HealthSubsystem(Subsystem):
    """The health monitoring and health reports of one node, connected."""

    def __init__(  # noqa: PLR0913  it measures the work of all these
        self,
        node: NodeContext,
        watched: Sequence[Subsystem],
        *,
        storage: StorageSubsystem,
        cluster: ClusterSubsystem,
        access: AccessControlSubsystem,
        membership: MembershipSubsystem,
        partitions: PartitionSubsystem,
        records: RecordSubsystem,
        groups: ConsumerGroupSubsystem,
        transactions: TransactionSubsystem,
    ) -> None:
        """`watched` has all other subsystems."""
        self._node, self._watched, self._membership = node, watched, membership
        self._view, self._replicas = cluster.view, partitions.replicas
        node_id, view, counters = node.config.node_id, cluster.view, partitions.replicas.counters
        self.readiness = GrpcHealthStatus()
        """The standard gRPC health service."""
        self.certificates = [security.files for security in (node.tls, node.peer_tls) if security is not None]
        self._counted = [self._grpc_counts, *(one.counts for one in watched)]
        self.quotas = QuotaHealthMonitor(lambda: view.image, cluster.reports_for_all)
        self._costly: list[Callable[[], Iterable[HealthCondition]]] = [one.costly_conditions for one in watched]
        self._costly.append(self.quotas.conditions)
        self._grpc = _grpc_connections(node)
        self._raft, self._writer = cluster.raft, storage.writer
        self._loop = EventLoopLagDetector(TICK_MS, node.config.limits.slow_loop_ms)
        self._judge = NodeJudge(membership.links.table, monotonic_ms())
        self.vitals = self._new_vitals(storage)
        self.group_lags = GroupLagMonitor(
            node_id, lambda: view.image, groups.coordinators, groups.leaders, groups.tier_times
        )
        self.traffic = TrafficHistory(counters, monotonic_ms())
        self._progress = self._new_progress(records)
        self.is_stalled = False
        """Whether partitions that this node leads acknowledge nothing. Then it is not ready for more clients."""
        self._has_access_control = access.is_on
        requires_login = access.authorizer.enforces and access.authorizer.requires_login
        of_access = AccessHealthMonitor(
            node_id, access.token_uses, agreed_ms, requires_login=requires_login, logins=access.service_logins
        )
        self._conditions = NodeConditionsService(
            node_id,
            view,
            self.vitals.present,
            cluster.channels.to,
            self._progress.found,
            counters,
            access=of_access.own,
        )
        self.restores = self._conditions.restores
        self.cluster = ClusterHealthReporter(
            ClusterHealthSources(
                node_id,
                view,
                lambda: cluster.raft.leader,
                self._conditions,
                transactions.problems,
                membership.links.table,
                node.config.limits.tier_unsaved_ms,
                node.config.tier_location,
                node.wall.trusted_ms,
                of_access,
                lambda: bool(groups.mirror_health.topics) and access.authorizer.enforces,
            )
        )

    def _new_vitals(self, storage: StorageSubsystem) -> NodeHealthMonitor:
        node = self._node
        dependencies = HealthMonitorDependencies(
            node.config.node_id,
            node.clock_trust,
            storage.writer.slow_commits,
            self.certificates,
            node.platform.open_files,
            self.highest_counts,
            lambda: [condition for one in (self, *self._watched) for condition in one.conditions()],
            lambda: [condition for check in self._costly for condition in check()],
        )
        return NodeHealthMonitor(dependencies, self._loop)

    def _new_progress(self, records: RecordSubsystem) -> ProgressMonitor:
        kinds = [one.coordinators for one in self._watched if isinstance(one, CoordinatingSubsystem)]
        sources = ProgressSources(
            self._node.config.node_id,
            lambda: self._view.image,
            self._membership.is_serving,
            self._replicas.find,
            lambda: [coordinator for kind in kinds for coordinator in kind.all()],
            self.group_lags.uncommitted,
            records.subscriptions.unacknowledged,
        )
        return ProgressMonitor(sources)

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        node_id = self._node.config.node_id
        yield from of_refusals(node_id, self._node.budget.refusals.lasting(loop_s()))
        yield from of_reads(node_id, self._judge.slow_reads_ms(monotonic_ms()))

    def watch(self, counts: Callable[[], Iterable[Count]]) -> None:
        """Watch the counts of a listener."""
        self._counted.append(counts)

    def watch_conditions(self, conditions: Callable[[], Iterable[HealthCondition]]) -> None:
        """Watch the conditions of a listener, as often as the costly ones of subsystems."""
        self._costly.append(conditions)

    def highest_counts(self) -> list[Count]:
        """Return the highest count of each limit on this node. Only the controller reports those of the metadata."""
        ascending = sorted((count for counts in self._counted for count in counts()), key=lambda count: count.used)
        # Of several counts of one limit, the dict keeps the last, which is the highest.
        return list({count.limit: count for count in ascending}.values())

    def _grpc_counts(self) -> Iterator[Count]:
        if (connections := self._grpc.last_count()) is not None:
            used = max(0, connections - self._node.budget.quiet_count)  # those have a limit of their own
            yield Count(CountLimit.GRPC_CONNECTIONS, used, MAX_CONNECTIONS, f"broker {self._node.config.node_id}")

    def report_readiness(self) -> None:
        """Let the standard gRPC health service say whether the node is ready for more clients."""
        is_ready = self._membership.is_serving() and not self.is_stalled and not self._node.is_stopping()
        self._node.spawn(self.readiness.report(serving=is_ready))

    def add_services(self, services: ServiceRegistry) -> None:
        """Add the standard health service, and the service by which other nodes ask for this node's health."""
        self.readiness.register(services.client)
        conditions_pb2_grpc.add_ConditionsServiceServicer_to_server(self._conditions, services.peer)

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {"watch the node's health": self._watch_health, "watch the links": self._watch_links}

    async def close(self) -> None:
        """See Subsystem."""
        self.group_lags.close()

    def _watch_health(self, now_ms: int) -> None:
        """Run the monitors. The metadata is checked only after the node has served once, so that it was up to date."""
        self.vitals.tick(now_ms)
        self.traffic.tick(now_ms)
        self._progress.tick(now_ms)
        if self._progress.has_members:
            self.group_lags.begin()
        self.cluster.tick(now_ms, has_served=self._node.has_served())
        if (self._has_access_control or self._view.image.access.users) and self.cluster.is_access_due(now_ms):
            self._node.spawn(self.cluster.ask_for_access())
        if self.is_stalled != any(one.reason == "PARTITION_STALLED" for one in self._progress.found().problems):
            self.is_stalled = not self.is_stalled
            self.report_readiness()

    def _watch_links(self, now_ms: int) -> None:
        """Probe the other nodes, and exchange metadata versions and fitness with them (rules 69, 71, 117)."""
        config, session, links = self._node.config, self._membership.session, self._membership.links
        image, table = self._view.image, links.table
        table.metadata_version = image.version
        session.hear_version(table.confirmed_version())
        session.set_patience(self._raft.patience_s)
        streams = self._replicas.source.take_loads(now_ms)
        hindrance = session.lag or _unusable_clock(self._node)
        symptoms = Symptoms(self._oldest_work(), streams, self._loop.is_slow, hindrance, self._replicas.take_appended())
        verdict = self._judge.tick(symptoms, now_ms)
        links.tick((image.nodes or config.voters).keys() - {config.node_id}, verdict, now_ms)
        self._replicas.unfit = frozenset(() if verdict.why else table.unfit_nodes())  # it blames no others then
        self._replicas.own_wait_ms = self._judge.longest_wait_ms

    def _oldest_work(self) -> OldestWork:
        """Return the oldest work on this node's disk. The time in a queue does not count, since it grows with load."""
        oldest = OldestWork(int(1000 * self._writer.slow_commits().waiting_s), "a write to its disk")
        in_thread = oldest_disk_work()
        return (
            oldest if in_thread is None else max(oldest, OldestWork(in_thread.running_ms, in_thread.what, is_read=True))
        )


def _unusable_clock(node: NodeContext) -> str:
    """Say why the node must give way for its clock, or return "". Libraries cannot be told another time (rule 30)."""
    config = node.config
    if not node.clock_trust.is_far_off:
        return ""
    if config.tls is not None and config.tls.client_ca is not None:
        return "its clock is wrong, and the certificates of clients are checked by it"
    return "its clock is wrong, and requests to the tier are signed by it" * config.tier_location.startswith("s3://")


def _grpc_connections(node: NodeContext) -> PortConnectionCounter:
    config = node.config
    # With grpcio, the clients of named listeners are passed on to the main port, and count there.
    named_listeners = {} if config.grpc_library == "grpcio" else config.named_addresses("client")
    ports = [address.port for address in (config.client_listen, *named_listeners.values())]
    # Connections are counted only once the number of open files, `open_files()[0]`, reaches MAX_CONNECTIONS / 2.
    return PortConnectionCounter(ports, lambda: 2 * node.platform.open_files()[0] >= MAX_CONNECTIONS)

"""Wires up queues (Kafka's share groups) in one node: coordinators, reads, dead letters, forwarding, the gRPC service.

Contains no other logic.
"""

from collections.abc import Iterable, Iterator
from functools import partial

from penstock.node.cluster.multiplexer import MultiplexClient
from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue.coordinator import QueueCoordinatorDependencies
from penstock.node.coordinators.queue.local_coordinators import LocalQueueCoordinators
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.subsystem import CoordinatingSubsystem, ServiceRegistry, Subsystem, Ticks
from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher
from penstock.node.requests.queues import leader_reads
from penstock.node.requests.queues.changes import QueueChanges
from penstock.node.requests.queues.leader_reads import LeaderReads
from penstock.node.requests.queues.letter_topics import create_letter_topic
from penstock.node.requests.queues.needed_letters import NeededLetters
from penstock.node.requests.queues.priority_topics import PriorityTopics
from penstock.node.requests.queues.retention_holds import RetentionHoldFinder
from penstock.node.requests.queues.router import QueueRouter
from penstock.node.requests.queues.trimmer import FinishedRecordTrimmer
from penstock.node.services.coordination.queue_service import QueueService
from penstock.node.services.health.queue_health import QueueHealthMonitor, WatchedCoordinator
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.count_limits import Count, CountLimit
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.queues import QueueInfo
from penstock.v1.access_service_pb2 import OPERATION_READ, OPERATION_WRITE, RESOURCE_TYPE_TOPIC

LETTER_TIMEOUT_S = 10.0
"""The timeout for publishing dead letters."""


class QueueSubsystem(CoordinatingSubsystem):
    """The queue coordinators of one node, and the router that also reaches those of other nodes.

    The listeners use `router`, `changes`, `priority_topics` and `needed_letters`.
    """

    coordinators: LocalQueueCoordinators

    def __init__(
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        access: AccessControlSubsystem,
        records: RecordSubsystem,
        leaders: LeaderOffsetFetcher,
    ) -> None:
        """`leaders` looks up offsets at the partitions' leaders."""
        self._config, self._records = node.config, records
        self._view = cluster.view
        self._authorizer = access.authorizer if access.is_on else None
        node_id, limits, view, locator = node.config.node_id, node.config.limits, cluster.view, records.locator
        self._peers = MultiplexClient()
        self._reads = LeaderReads(node_id, locator, cluster.readers_forwarder, self._peers)
        dependencies = QueueCoordinatorDependencies(
            image=lambda: view.image,
            await_metadata=self._await_metadata,
            wall=node.wall,
            reader=QueueSourceReader(self._reads.ask, lambda *key: locator.known(*key)[1].leader),
            find_offsets=partial(leaders.find, isolation=COMMITTED),
            check_letters=self._check_letters,
            publish=lambda request, frees_records: records.publisher.publish(
                request, LETTER_TIMEOUT_S, is_dead_letters=True, frees_records=frees_records
            ),
            create_letter_topic=partial(create_letter_topic, membership.client, view),
            cache_bytes=limits.queue_cache_bytes,
            open_jobs=limits.queue_open_jobs,
        )
        self.coordinators = LocalQueueCoordinators(records.coordinator_host, dependencies)
        self.router = QueueRouter(node_id, view, self.coordinators, cluster.readers_forwarder, self._peers)
        self.changes = QueueChanges(view, membership.client, cluster.others, self.coordinators, self.router)
        self.priority_topics = PriorityTopics(view, self.router)
        self.needed_letters = NeededLetters(locator, self.router, node.spawn)
        self._health = QueueHealthMonitor(node_id, self._serving_coordinators, limits.session_timeout_ms)

    def service(self, reader: MetadataReader) -> QueueService:
        """Return the service for callers at any node."""
        records = self._records
        return QueueService(self.router, self.priority_topics, self.changes, records.locator, reader, records.quotas)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See Subsystem."""
        super().on_image(old, new)
        self.priority_topics.on_image(old, new)

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        services.client.add_generic_rpc_handlers((self.service(services.reader).handler(),))
        services.multiplexed.update(self.router.handlers() | {leader_reads.METHOD: self._reads.answer})

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {"watch the queues": self.coordinators.tick, "watch the queues' health": self._health.tick}

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        return self._health.conditions

    def counts(self) -> Iterator[Count]:
        """Yield the open jobs. A job is open from when the queue reaches its record until it is finished."""
        config, jobs = self._config, sum(one.core.context.open_jobs for one in self._serving_coordinators())
        yield Count(CountLimit.QUEUE_OPEN_JOBS, jobs, config.limits.queue_open_jobs, f"broker {config.node_id}")

    async def close(self) -> None:
        """See Subsystem."""
        self.coordinators.close()
        self._peers.close()
        self.router.close()

    def _serving_coordinators(self) -> list[WatchedCoordinator]:
        active = (one for one in self.coordinators.all() if one.state is CoordinatorState.ACTIVE)
        return [WatchedCoordinator(one.core, one.refusal) for one in active]

    async def _await_metadata(self, version: int) -> None:
        await self.router.await_metadata(version)

    def _check_letters(self, queue: QueueInfo, source: str, target: str) -> None:
        """Raise ACCESS_DENIED unless the user who set the dead-letter topic may read `source` and write `target`."""
        identity = CallerIdentity(queue.settings.dead_letter_user, queue.settings.dead_letter_host)
        permissions = CallerPermissions(self._authorizer, identity, "DeadLetters")
        permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, source)
        permissions.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, target)


class FinishedRecordSubsystem(Subsystem):
    """Deletes the records that all queues have finished, and keeps a default retention from the others."""

    def __init__(
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        partitions: PartitionSubsystem,
        records: RecordSubsystem,
        queues: QueueSubsystem,
    ) -> None:
        self._trimmer = FinishedRecordTrimmer(records.locator, queues.router, node.wall, cluster.barrier, node.spawn)
        self._holds = RetentionHoldFinder(
            records.locator, queues.router, partitions.replicas.partitions, cluster.barrier, node.spawn
        )

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {"delete finished records": self._trimmer.tick, "find what retention must keep": self._holds.tick}

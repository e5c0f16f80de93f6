"""Connects a node's replicas with what keeps their logs: retention, tiers, compaction, repair, scrubber, indexer.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from functools import partial

from penstock.backup.errors import BackupError
from penstock.internal.v1 import repair_pb2_grpc
from penstock.node.cluster.vitals.conditions import HealthCondition, highest, of_damage, of_key_indexes, of_wear
from penstock.node.partitions import Partition
from penstock.node.partitions.allowances import DeadLetterReserve
from penstock.node.partitions.cleanup.cleaner import (
    RetentionCleaner,
    RetentionClock,
    default_retention,
    local_retention,
    topic_retention,
)
from penstock.node.partitions.cleanup.log_compactor import CompactionLimits, LogCompactor
from penstock.node.partitions.cleanup.tombstone_holds import FindHolds
from penstock.node.partitions.keys.indexer import KeyIndexer, KeyIndexerDependencies
from penstock.node.partitions.participant import OPEN_TRANSACTIONS
from penstock.node.partitions.repair.repairer import Repairer
from penstock.node.partitions.repair.service import RepairService
from penstock.node.partitions.replicas import ReplicaManager, ReplicaManagerDependencies, ReplicationOptions
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.partitions.tier.manager import TierManager, TierManagerDependencies
from penstock.node.partitions.transaction_ports import TransactionRegistrar
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import BrokerStartError, ServiceRegistry, Subsystem, Ticks, close_all
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.usage import STORE_STATES, StoreUsage
from penstock.node.requests.copy_room import CopyRoomGuard
from penstock.node.services.health.held_records import HeldRecordMonitor
from penstock.node.services.health.tier_health import TierHealthMonitor, TierHealthSources
from penstock.protocol.count_limits import Count, CountLimit
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import DamagedBlockError, DamagedStoreError, ExpireProducers, Outcome, Write
from penstock.storage.disk_space import DiskSpaceState

_log = logging.getLogger(__name__)

EXPIRY_INTERVAL_S = 1.0
LAST_APPENDS_S = 1.0
"""Appends have this time to be acknowledged after the session has ended."""
RECLAIM_INTERVAL_MS = 5_000
"""A node that is short of space looks for logs that have moved away at most this often."""


class PartitionSubsystem(Subsystem):
    """The replicas of one node and their upkeep. Raises BrokerStartError if the tiers' location is invalid."""

    def __init__(  # noqa: PLR0913, PLR0917  what it needs from its node
        self,
        node: NodeContext,
        storage: StorageSubsystem,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        registrar: TransactionRegistrar,
        expire: Callable[[Callable[[Partition, int], None], Partition, int], None],
        find_holds: FindHolds,
    ) -> None:
        """`expire` makes retention's move of a log start, as far as queues allow it."""
        self._node, self._storage, self._view, self._session = node, storage, cluster.view, membership.session
        config, store = node.config, storage.store
        self._reclaim_due_ms = 0
        self.tiers = self._new_tiers(membership)
        self.indexer = self._new_indexer(membership)
        self.replicas = self._new_replicas(cluster, membership, registrar)
        cleaner = partial(RetentionCleaner, self._partitions, self._image, node.wall, membership.is_serving)
        retention = topic_retention(self.tiers.expire)
        self._cleaner = cleaner(retention._replace(move=partial(expire, retention.move)))
        self._default_cleaner = cleaner(default_retention(retention, self._image))
        self._held = HeldRecordMonitor(
            config.node_id, self._partitions, self._image, node.wall, lambda: store.room.stats.capacity, node.spawn
        )
        self._local_cleaner = cleaner(local_retention())
        on_damage = partial(self._on_damage, asyncio.get_running_loop())
        self.compactor = self._new_compactor(on_damage, find_holds)
        self.repairer = Repairer(self.replicas, store, self._image, cluster.read_channels.present)
        store.on_damage(on_damage)
        self.scrubber = Scrubber(
            store, self.repairer, cluster.view, node.platform.scrub_file(config), config.limits.store_check_interval_ms
        )
        self.scrubber.on_pass = self.indexer.check
        self.copy_room = CopyRoomGuard(config.node_id, config.tier_location, store.room, self._image)
        """Tells the service for mirrors when a tiered copy must wait for a backup."""
        self.tier_health = TierHealthMonitor(
            TierHealthSources(
                config.node_id,
                bool(config.tier_location),
                config.limits.tier_unsaved_ms,
                self._image,
                self._partitions,
                lambda: store.room.stats.capacity - store.room.stats.used,
            )
        )

    def _new_tiers(self, membership: MembershipSubsystem) -> TierManager:
        node, location = self._node, self._node.config.tier_location
        try:
            objects = node.platform.open_location(location) if location else None
        except BackupError as error:
            raise BrokerStartError(f"tier.location: {error}") from error
        dependencies = TierManagerDependencies(
            self._view, self._partitions, membership.client.change_tiers, node.wall, membership.is_serving, node.spawn
        )
        return TierManager(location, TierCache(objects, node.config.limits.tier_cache_bytes), dependencies)

    def _new_indexer(self, membership: MembershipSubsystem) -> KeyIndexer:
        node, platform = self._node, self._node.platform
        dependencies = KeyIndexerDependencies(
            node.config.node_id,
            self._image,
            membership.is_serving,
            lambda *read: self.replicas.read_cold(*read),  # noqa: PLW0108  made later
            node.spawn,
            platform.secret_rng,
        )
        return KeyIndexer(self._storage.store, platform.key_folder(node.config), platform.index_limits, dependencies)

    def _new_replicas(
        self, cluster: ClusterSubsystem, membership: MembershipSubsystem, registrar: TransactionRegistrar
    ) -> ReplicaManager:
        node, store, limits = self._node, self._storage.store, self._node.config.limits
        options = ReplicationOptions(
            limits.replica_lag_max_ms,
            limits.replication_credit_bytes,
            limits.tail_cache_bytes,
            limits.copy_bytes_per_second,
        )
        dependencies = ReplicaManagerDependencies(
            now_ms=monotonic_ms,
            rng=node.platform.rng,
            dial=cluster.channels.dial,
            refuses=cluster.refuses,
            alter=lambda request: membership.own_client.alter_partitions(
                request, membership.controller.command_timeout_s
            ),
            connection_refused=membership.report_unreachable,
            fatal=node.fatal,
            store_is_full=lambda: store.room.state is DiskSpaceState.FULL,
            store_has_reserve=lambda: store.room.has_reserve,
            letter_reserve=DeadLetterReserve(store.room),
            registrar=registrar,
            tiers=self.tiers,
            indexer=self.indexer,
            repairer=lambda: self.repairer,
            is_leader_whole=lambda key, start: self.repairer.leader_checks.is_whole(key, start),  # noqa: PLW0108  made later
        )
        identity = (store.identity.cluster_id, node.config.node_id)
        return ReplicaManager(identity, store, self._storage.writer.submit, options, dependencies)

    def _new_compactor(self, on_damage: Callable[[DamagedStoreError], None], find_holds: FindHolds) -> LogCompactor:
        node, limits = self._node, self._node.config.limits
        return LogCompactor(
            self._partitions,
            self._image,
            self._storage.writer.submit,
            node.platform.compaction_planner(node.config),
            node.wall,
            CompactionLimits(
                limits.compaction_interval_ms,
                limits.compaction_key_bytes,
                limits.internal_compaction_bytes,
                lambda: self._storage.store.room.is_reserve_low,
            ),
            on_damage=on_damage,
            find_holds=find_holds,
        )

    def _partitions(self) -> Iterable[Partition]:
        return self.replicas.partitions()

    def _image(self) -> MetadataImage:
        return self._view.image

    def _on_damage(self, loop: asyncio.AbstractEventLoop, error: DamagedStoreError) -> None:
        """Handle a report of damage, from any thread. A block is repaired while the node serves."""
        if isinstance(error, DamagedBlockError):
            loop.call_soon_threadsafe(self.repairer.on_damage, error)
        else:
            self._node.fatal(error)

    def on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        """Receive the outcomes of the store's writes."""
        self.replicas.on_outcomes(outcomes)
        self.compactor.on_outcomes(outcomes)
        self.repairer.writes.on_outcomes(outcomes)

    def store_usage(self) -> StoreUsage:
        """Return how full the store is, whether retention pauses, and when the store was last checked."""
        room = self._storage.store.room
        states = (STORE_STATES[room.state], not self._node.clock_trust.trusted)
        return StoreUsage(*room.stats, *states, self.scrubber.checked_ms)

    def _reclaim(self, now_ms: int) -> None:
        """If space is short, register again, which deletes the logs of partitions that have moved away (rule 28).

        That pauses the partitions which this node leads, so a node that still takes appends waits for its last move.
        It would also end a drain, so a draining node keeps the logs.
        """
        state = self._storage.store.room.state
        if state is DiskSpaceState.OK or now_ms < self._reclaim_due_ms or not self._session.serving:
            return
        self._reclaim_due_ms = now_ms + RECLAIM_INTERVAL_MS
        image, node_id = self._view.image, self._node.config.node_id
        if image.nodes[node_id].draining or not any(log.state.size_bytes for log in self.replicas.moved_logs(image)):
            return
        partitions = (info for topic in image.topics.values() for info in topic.partitions)
        if state is DiskSpaceState.FULL or not any(node_id in info.removing for info in partitions):
            _log.info("the store is short of space: registering again, to delete the logs that moved to other nodes")
            self._session.register_again()

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        repairs = RepairService(self._storage.store, self.compactor.wanted.add, self.repairer.leader_checks.is_waiting)
        repair_pb2_grpc.add_RepairServiceServicer_to_server(repairs, services.peer)
        services.peer.add_generic_rpc_handlers((self.replicas.handler(),))

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {
            "watch the replicas": self.replicas.tick,
            "repair damaged blocks": self.repairer.tick,
            "delete old records": self._cleaner.tick,
            "apply the default retention": self._default_cleaner.tick,
            "watch what queues keep from retention": self._held.tick,
            "delete what the tiers have": self._local_cleaner.tick,
            "delete what has moved away": self._reclaim,
            "index keys": lambda _: self.indexer.tick(),
            "watch the tiers": self.tiers.tick,
            "watch the tiers' health": self.tier_health.tick,
        }

    def tasks(self) -> Iterable[Coroutine[None, None, None]]:
        """See Subsystem."""
        yield expire_producers(
            self._node.wall, self._storage.writer.submit, self._node.config.limits.producer_expiry_ms
        )
        yield self.compactor.run()

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        return [*self.tier_health.conditions, *self._held.conditions]

    def costly_conditions(self) -> Iterator[HealthCondition]:
        """Yield the store's damage, whether the disk "wears" (often damaged, or unchecked), and troubled indexes."""
        node_id, scrubber = self._node.config.node_id, self.scrubber
        yield from of_damage(node_id, scrubber.damages(), scrubber.under_way())
        damage_ages_ms = [monotonic_ms() - at_ms for at_ms in self.repairer.counts.found_ms]
        yield from of_wear(node_id, damage_ages_ms, scrubber.unchecked_ms(), scrubber.every_ms)
        yield from of_key_indexes(node_id, self.indexer.troubled())

    def counts(self) -> Iterator[Count]:
        """See Subsystem."""
        open_counts = ((count, one.name) for one in self._partitions() if (count := one.open_transaction_count))
        yield highest(CountLimit.OPEN_TRANSACTIONS, OPEN_TRANSACTIONS, "partition", open_counts)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See Subsystem."""
        del old
        self.replicas.apply(new, self._session.node_epoch, self._view.take_deleted())

    def on_session(self, node_epoch: int | None, serving: bool) -> None:
        """See Subsystem."""
        if not serving and self._session.trouble:
            self._node.spawn(self._end_waits())
        self.replicas.apply(self._view.image, node_epoch, self._view.take_deleted())

    async def _end_waits(self) -> None:
        """End waiting requests after the session is lost, or Kafka clients would wait here for a former leader."""
        await asyncio.sleep(LAST_APPENDS_S)
        if not self._session.serving:
            self.replicas.end_waits()

    def on_first_served(self) -> None:
        """Warn of logs whose topics the cluster does not know, which are kept (rule 28). Begin to check the store."""
        if strays := self.replicas.strays():
            _log.warning(
                "the store has %d stray logs, of topics that the cluster does not know; they are kept: %s",
                len(strays),
                ", ".join(str(key) for key in strays[:10]),
            )
        if self.scrubber.file is not None:
            self._node.spawn(self.scrubber.run(self.scrubber.file))

    async def close(self) -> None:
        """See Subsystem."""
        parts = (
            self.repairer,
            self._local_cleaner,
            self._default_cleaner,
            self._cleaner,
            self.tiers.cache,
            self.replicas,
        )
        await close_all(*(part.close for part in parts))


async def expire_producers(wall: RetentionClock, submit: Callable[[Write], None], expiry_ms: int) -> None:
    """Let the store forget idle producers, until cancelled."""
    while True:
        await asyncio.sleep(EXPIRY_INTERVAL_S)
        if (now_ms := wall.trusted_ms()) is not None:  # rule 30
            submit(ExpireProducers(now_ms - expiry_ms))

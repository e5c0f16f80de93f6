"""All replicas on this node. Creates and ends them as the metadata says, and passes outcomes, time and streams to them.

A node's *registration* with the controller is numbered by its `node_epoch`, like Kafka's broker epoch. A replica's
*shell* does the IO for its state machine. An *outcome* is the store's report of a write that is durable or has failed.

Owns the lifecycle of the partitions. Invariants: a replica acts only on metadata that includes this node's current
registration (rule 26). Data is deleted only when the removal of its topic's id has been applied, or at a registration
after the partition has moved to other nodes; logs of unknown topics are kept and listed as *strays* (rule 28). Runs in
the loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
import random
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Protocol

import grpc

from penstock.node.partitions import Partition
from penstock.node.partitions.allowances import DeadLetterReserve
from penstock.node.partitions.keys.indexer import KeyIndexer
from penstock.node.partitions.partition import TierPort
from penstock.node.partitions.replication.events import IsrProposal, LeaderAndIsr, ReplicaSessionKey
from penstock.node.partitions.replication.fetcher import ReplicaFetcherManager
from penstock.node.partitions.replication.proposals import Alter, AlterPartitionManager
from penstock.node.partitions.replication.shell import AppendOutcome, ReplicaShell
from penstock.node.partitions.replication.source import ReassignmentThrottle, ReplicationServer
from penstock.node.partitions.replication.tail import TailCacheBudget
from penstock.node.partitions.stored_bytes import ReachedQuota
from penstock.node.partitions.transaction_ports import TransactionRegistrar
from penstock.node.process.counters import NodeCounters
from penstock.node.process.threads import Work, in_thread
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full
from penstock.storage import (
    ActIn,
    Append,
    CreateLog,
    DamagedBlockError,
    DamagedStoreError,
    DiscardSeed,
    DropLog,
    ExpireProducers,
    ForgetStarts,
    Log,
    LogBatch,
    Outcome,
    PartitionKey,
    RecordStart,
    ReserveUse,
    SeedPortion,
    StorageError,
    Write,
)
from penstock.v1 import common_pb2

LOG = logging.getLogger("penstock.node.partitions.replicas")

TICK_MS = 200
"""How often `tick` must be called."""
CHECKPOINT_TICKS = 25
"""Each partition's high watermark is written once in this many ticks, if it has moved. Writing the rows of a thousand
partitions costs as much as their appends, so it is spread out and rare. A new leader learns the real high watermark
from its followers."""
BUSY_PER_TICK = 1_000
"""The maximum number of active partitions that one tick checks. More would block the event loop."""
CREATED_AT_ONCE = 50
"""The number of replicas created in one step of the event loop."""
TOLD_AT_ONCE = 500
"""The number of partitions that are told in one step that a follower is gone."""
PROBES = 3  # how often a follower's address is tried after its stream has ended
PROBE_PAUSE_MS = 100
BEGUN_AT_ONCE = 50
"""WriteOutcomeDispatcher passes on at most this many outcomes at once that make a replica read its log."""
_COSTLY = (ActIn, CreateLog)  # those writes. ActIn records the leader epoch in which a new role begins


class ReplicaLogStore(Protocol):
    """The part of the store in which replicas find their logs."""

    def log(self, key: PartitionKey) -> Log | None:
        """Return an existing log."""
        ...

    def logs(self) -> list[Log]:
        """Return all logs."""
        ...


class DamageRepairer(Protocol):
    """The part of the Repairer that replicas need."""

    def on_damage(self, error: DamagedBlockError) -> None:
        """Begin to repair a damaged block."""
        ...

    async def until_repaired(self, error: DamagedBlockError) -> None:
        """Do the same, and wait for the repair."""
        ...


@dataclass(frozen=True, slots=True)
class ReplicationOptions:
    """The limits of replication: lag, credit, cache size and throttle."""

    replica_lag_max_ms: int = 3_000
    replication_credit_bytes: int = 8 * 1024 * 1024
    tail_cache_bytes: int = 64 * 1024 * 1024
    copy_bytes_per_second: int = 0
    """The total rate of copying to nodes that a reassignment adds. 0 means no limit."""


@dataclass(frozen=True, slots=True)
class ReplicaManagerDependencies:
    """The functions that the replicas need from the rest of the node."""

    now_ms: Callable[[], int]
    """Returns the monotonic time."""
    rng: random.Random
    dial: Callable[[int], grpc.aio.Channel | None]
    """Opens a new channel to a node's peer address, which the caller closes. Returns None if that is unknown."""
    refuses: Callable[[int], Awaitable[bool]]
    """Whether a node's peer address refuses a connection right now."""
    alter: Alter  # sends ISR changes and resignations to the controller
    connection_refused: Callable[[int], None]
    """Called when a leader's address refuses connections. May be called often."""
    fatal: Callable[[BaseException], None]
    """Ends the node after an unexpected exception."""
    store_is_full: Callable[[], bool]
    """Whether the store refuses appends because it is full."""
    registrar: TransactionRegistrar
    """How leaders reach the coordinators of transactions."""
    tiers: TierPort | None
    repairer: Callable[[], DamageRepairer]
    """Returns the repairer, which is made after the replicas."""
    is_leader_whole: Callable[[PartitionKey, int], bool]
    """Whether the leader has shown that it can read what this follower has from an offset on. Asks it if not."""
    letter_reserve: DeadLetterReserve
    store_has_reserve: Callable[[], bool] = lambda: False
    """Whether the store is full, but takes markers and the appends of internal topics."""
    indexer: KeyIndexer | None = None


class ReplicaManager:
    """All replicas on this node, where the API looks up partitions.

    The broker connects it with store, writer, metadata and session.
    """

    def __init__(
        self,
        identity: tuple[str, int],
        store: ReplicaLogStore,
        submit: Callable[[Write], None],
        options: ReplicationOptions,
        dependencies: ReplicaManagerDependencies,
    ) -> None:
        self.cluster_id, self.node_id = identity
        self.node_epoch: int | None = None
        """The registration under which the replicas act."""
        self.unfit: frozenset[int] = frozenset()
        """The other nodes that cannot do their work, for example with a failing disk (rule 69). It is empty while this
        node is in that state itself. The broker keeps it current."""
        self.reached_quotas: Mapping[bytes, ReachedQuota] = {}
        """The topics that must not grow, by id. The broker keeps it current."""
        self._has_appended = False
        self.own_wait_ms = 0  # see `LeaderCore.own_wait_ms`; it is kept current with `unfit`
        self.lag_max_ms, self.credit_bytes = options.replica_lag_max_ms, options.replication_credit_bytes
        self.tail_budget = TailCacheBudget(options.tail_cache_bytes)
        self._copy_pace = ReassignmentThrottle(options.copy_bytes_per_second)
        self.submit = submit
        self.store_is_full, self.store_has_reserve = dependencies.store_is_full, dependencies.store_has_reserve
        self.letter_reserve = dependencies.letter_reserve
        self._full: frozenset[int] = frozenset()  # the nodes that are full but have a reserve, as replicas were told
        self.registrar, self.tiers = dependencies.registrar, dependencies.tiers
        self.counters = NodeCounters()
        self.source = ReplicationServer(self)  # the leader's side of replication streams
        self._store = store
        self._dependencies = dependencies
        self._fetcher = ReplicaFetcherManager(self, dependencies.rng)
        self._proposals = AlterPartitionManager(dependencies.alter, dependencies.fatal)
        self._ticks = 0
        self._partitions: dict[PartitionKey, Partition] = {}
        self._to_create: dict[PartitionKey, None] = {}
        """Partitions that the applied metadata (`_acted`) places here, and whose replicas are not created yet. They do
        nothing meanwhile."""
        self._creating: asyncio.Handle | None = None
        """The task that creates the next ones. Cancelled while the metadata lacks our registration (rule 26)."""
        self._deleting: set[PartitionKey] = set()
        """Logs that are being deleted. The store has them until that is durable."""
        self._undropped: dict[PartitionKey, None] = {}
        """Logs whose deletion has failed, and is repeated. None of them has a replica (rule 28)."""
        self._busy: dict[Partition, None] = {}
        """The partitions that ticks check in turn. The others are idle, and nothing waits in them."""
        self._image: MetadataImage | None = None
        self._durabilities: dict[frozenset[int], int] = {}
        """Answers of `durability_of`, which hold for this image."""
        self._acted: dict[bytes, TopicInfo] = {}  # by topic id, the metadata that the replicas have acted on
        self._probes: dict[int, asyncio.Task[None]] = {}  # see `follower_disconnected`

    def on_damage(self, error: DamagedBlockError) -> None:
        """Report a damaged block."""
        self._dependencies.repairer().on_damage(error)

    async def until_repaired(self, error: DamagedBlockError) -> None:
        """Report a damaged block, and wait for its repair."""
        await self._dependencies.repairer().until_repaired(error)

    def is_leader_whole(self, key: PartitionKey, start: int) -> bool:
        """See ReplicaManagerDependencies."""
        return self._dependencies.is_leader_whole(key, start)

    # ---- for the broker and the API

    def find(self, key: PartitionKey) -> Partition | None:
        """Return the replica of this node, or None."""
        return self._partitions.get(key)

    def partitions(self) -> Iterable[Partition]:
        """All replicas of this node."""
        return self._partitions.values()

    def logs(self) -> list[Log]:
        """Return all logs in the store, including those of partitions that are not placed here."""
        return self._store.logs()

    def strays(self) -> list[PartitionKey]:
        """Return the logs of partitions that the metadata does not place here.

        An operator decides about them (rule 28).
        """
        accounted_for = self._partitions.keys() | self._to_create.keys() | self._deleting | self._undropped.keys()
        return [log.key for log in self._store.logs() if log.key not in accounted_for]

    def moved_logs(self, image: MetadataImage) -> list[Log]:
        """Return the logs of partitions that only other nodes have now. The next registration deletes them."""
        moved = []
        for key in self.strays():
            info, log = image.partition(key.topic_id, key.partition), self._store.log(key)
            if info is None or log is None or self.node_id in info.replicas:
                continue
            if log.state.acted_epoch <= info.leader_epoch:  # else the metadata is older than the log
                moved.append(log)
        return moved

    def handler(self) -> grpc.GenericRpcHandler:
        """The replication service, for the peer listener."""
        return self.source.handler()

    async def close(self) -> None:
        """End all roles and streams. The writer must be stopped after this."""
        self._stop_creating()
        for partition in self._partitions.values():
            partition.shell.stop()
        for task in self._probes.values():
            task.cancel()
        self.source.close()
        await self._proposals.close()
        await self._fetcher.close()

    # ---- metadata

    def apply(self, image: MetadataImage, node_epoch: int | None, deleted: Mapping[bytes, str] | None = None) -> None:
        """Act on newer metadata or a newer registration.

        `node_epoch` is the current registration, or None before the first. `deleted` has the names, by id, of the
        topics that were deleted before this image. It is needed for those that the former image did not have.

        All replicas that exist have acted on it when this returns. Of many new ones, some are created in later steps.
        """
        self._stop_creating()
        old_image, self._image = self._image, image
        self._durabilities.clear()
        self._copy_pace.override(image.copy_bytes_per_second)
        removed_topics = (
            {}
            if old_image is None
            else {key: old_image.topics[key].name for key in old_image.topics.keys() - image.topics}
        )
        self._drop_removed({**removed_topics, **(deleted or {})})
        if old_image is not None and old_image.nodes is not image.nodes:
            self._fetcher.restart(_started_again(old_image, image))  # a machine that loses power closes no stream
        node = image.nodes.get(self.node_id)
        if node_epoch is None or node is None or node.node_epoch != node_epoch:
            return  # rule 26: the metadata must include the command that gave this node its node_epoch
        is_new_registration = node_epoch != self.node_epoch
        if is_new_registration:
            self.node_epoch = node_epoch
            self._acted.clear()
            self._to_create.clear()
            self._fetcher.restart()  # rule 7: streams belong to one registration
        were_full, self._full = self._full, frozenset(one.node_id for one in image.nodes.values() if one.has_reserve)
        if not all(is_full(image.nodes, node_id) for node_id in were_full):
            self.letter_reserve.renew()
        for topic_id, topic in image.topics.items():
            if self._acted.get(topic_id) is not topic or were_full != self._full:
                self._acted[topic_id] = topic
                self._act_on(topic, node_epoch)
        self._create_some(node_epoch)
        if is_new_registration:
            self._drop_moved(image)

    def _act_on(self, topic: TopicInfo, node_epoch: int) -> None:
        moved = []
        for info in topic.partitions:
            key = PartitionKey(topic.topic_id, info.partition)
            partition = self._partitions.get(key)
            if self.node_id not in info.replicas:
                self._to_create.pop(key, None)
                if partition is not None:
                    self._release(partition)
                    moved.append(partition.name)
            elif partition is not None:
                partition.tier = None if self.tiers is None else self.tiers.tier_of(partition, topic)
                self._show(partition, topic, node_epoch)
            elif topic.internal:  # coordinators look for their partitions only when the metadata changes
                self._begin(key, node_epoch)
            else:
                self._to_create[key] = None
        if moved:
            more = f" and {len(moved) - 1} more" if len(moved) > 1 else ""
            LOG.info("partition %s%s moved to other nodes; this node keeps the data for now", moved[0], more)

    def _create_some(self, node_epoch: int) -> None:
        keys = list(islice(self._to_create, CREATED_AT_ONCE))
        if len(self._to_create) > len(keys):
            self._creating = asyncio.get_running_loop().call_soon(self._create_some, node_epoch)
        for key in keys:
            del self._to_create[key]
            self._begin(key, node_epoch)

    def _stop_creating(self) -> None:
        if self._creating is not None:
            self._creating.cancel()

    def _begin(self, key: PartitionKey, node_epoch: int) -> None:
        topic, partition = self._acted[key.topic_id], self._create(key)
        partition.topic_name = topic.name
        partition.tier = None if self.tiers is None else self.tiers.tier_of(partition, topic)
        partition.count_in(self.counters)
        self._show(partition, topic, node_epoch)

    def _show(self, partition: Partition, topic: TopicInfo, node_epoch: int) -> None:
        """Pass a partition's metadata to its replica."""
        view = _view_of(topic, topic.partitions[partition.key.partition], self._full)
        if (log := partition.shell.log) is not None:
            log.reserve_use = ReserveUse.ALL if topic.internal else _reserve_use(view, self.node_id)
        partition.shell.on_view(view, node_epoch)
        if (topic.config.key_index or partition.key_index is not None) and self._dependencies.indexer is not None:
            partition.key_index = self._dependencies.indexer.index_of(partition, topic)

    def _create(self, key: PartitionKey) -> Partition:
        partition = self._partitions[key] = Partition(key, self)
        self._undropped.pop(key, None)
        self._busy[partition] = None
        partition.shell.on_wake = partial(self._busy.__setitem__, partition, None)
        log = None if key in self._deleting else self._store.log(key)
        if log is None:
            self.submit(CreateLog(key))
        else:
            partition.shell.attach(log)
        return partition

    def _release(self, partition: Partition) -> None:
        del self._partitions[partition.key]
        self._fetcher.unfollow(partition.shell)
        if partition.key_index is not None and self._dependencies.indexer is not None:
            self._dependencies.indexer.remove(partition.key_index)
            partition.key_index = None
        partition.close()
        self._busy.pop(partition, None)

    def _drop_removed(self, removed: Mapping[bytes, str]) -> None:
        """Delete only the logs of topics that are known to be deleted, strays included (rule 28).

        Ids are never reused.
        """
        if not removed:
            return
        self._to_create = {key: None for key in self._to_create if key.topic_id not in removed}
        partitions = [partition for key, partition in self._partitions.items() if key.topic_id in removed]
        strays = [key for key in self.strays() if key.topic_id in removed]
        for partition in partitions:
            self._release(partition)
        keys = [*(partition.key for partition in partitions), *strays]
        for key in keys:
            self._drop(key)
        for topic_id, count in Counter(key.topic_id for key in keys).items():
            LOG.info("topic %r was deleted: deleting %d log%s", removed[topic_id], count, "s" * (count != 1))
        for topic_id, name in removed.items():
            if self._acted.pop(topic_id, None) is not None:
                self.counters.forget_topic(name)

    def _drop_moved(self, image: MetadataImage) -> None:
        """At a new registration, delete the logs of partitions that only other nodes have now (rule 28).

        What this node reported about such a log no longer counts, since that was in another registration (rule 7).
        Should the partition come back, it is as if the disk had been new.
        """
        logs = self.moved_logs(image)
        for log in logs:
            self._drop(log.key)
        if moved := len(logs):
            LOG.info("deleting the logs of %d partition%s that moved to other nodes", moved, "s" * (moved != 1))

    def _drop(self, key: PartitionKey) -> None:
        self._deleting.add(key)
        self.submit(DropLog(key))

    # ---- the outcomes of writes to the store, and timers

    def take_appended(self) -> bool:
        """Return whether records were written since the last call (rule 117)."""
        has_appended, self._has_appended = self._has_appended, False
        return has_appended

    def on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        """Pass on the outcomes of one commit. Called on the loop."""
        appended: dict[Partition, list[AppendOutcome]] = {}
        new_leaderships, partitions = 0, self._partitions
        for outcome in outcomes:
            write, log, error = outcome
            if type(write) is Append:  # nearly all
                if (partition := partitions.get(write.log.key)) is not None:
                    appended.setdefault(partition, []).append((write, log, error))
                continue
            if isinstance(write, DropLog | DiscardSeed | ExpireProducers | ForgetStarts):
                self._deleted(write, error)
                continue
            key = _key_of(write)
            partition = None if key is None else partitions.get(key)
            if partition is None:
                continue
            if partition in appended:
                partition.shell.on_appends(appended.pop(partition))
            if isinstance(write, CreateLog):
                self._created(partition, outcome)
                continue
            partition.on_outcome(outcome)
            new_leaderships += type(write) is ActIn and partition.is_leader
        self._has_appended |= bool(appended)
        for partition, appends in appended.items():
            partition.shell.on_appends(appends)
        if new_leaderships:
            LOG.info("this node leads %d more partition%s", new_leaderships, "s" * (new_leaderships != 1))

    def _deleted(self, write: Write, error: StorageError | None) -> None:
        """Handle a deletion's outcome. Only a log's deletion is retried; for other kinds, a later write catches up."""
        if not isinstance(write, DropLog):
            if error is not None:
                LOG.warning("%s failed: %s", type(write).__name__, error)
            return
        key = write.key
        self._deleting.discard(key)
        if error is None:
            self._undropped.pop(key, None)
        elif key not in self._partitions:
            if not self._undropped:
                LOG.warning("cannot delete the logs of removed partitions, will retry: %s", error)
            self._undropped[key] = None

    def _created(self, partition: Partition, outcome: Outcome) -> None:
        if outcome.log is not None and outcome.error is None:
            if partition.shell.log is None:
                partition.shell.attach(outcome.log)
                self._act_again(partition)
            return
        LOG.warning("partition %s: cannot create its log, will retry: %s", partition.name, outcome.error)

    def _act_again(self, partition: Partition) -> None:
        image, node_epoch = self._image, self.node_epoch
        if image is None or node_epoch is None:
            return
        topic = self._acted.get(partition.key.topic_id)
        if topic is not None and partition.key.partition < len(topic.partitions):
            self._show(partition, topic, node_epoch)

    def tick(self, now_ms: int) -> None:
        """Called every TICK_MS. Checks lag and deadlines, writes checkpoints, and retries what failed.

        An idle partition is checked only when it is its turn to write a checkpoint. If very many partitions are active,
        as after the failure of a node, they take turns.
        """
        self._ticks += 1
        for key in self._undropped if self._ticks % CHECKPOINT_TICKS == 0 else ():
            if key not in self._deleting:
                self._drop(key)
        due_for_checkpoint = dict.fromkeys(
            list(self._partitions.values())[self._ticks % CHECKPOINT_TICKS :: CHECKPOINT_TICKS]
        )
        for partition in due_for_checkpoint | dict.fromkeys(islice(self._busy, BUSY_PER_TICK)):
            self._busy.pop(partition, None)
            if partition.shell.log is None:
                self.submit(CreateLog(partition.key))
            partition.shell.tick(
                now_ms, checkpoint=partition in due_for_checkpoint, unfit=self.unfit, own_wait_ms=self.own_wait_ms
            )
            partition.expire(now_ms)
            if partition.is_waiting or not partition.shell.is_quiescent:
                self._busy[partition] = None  # behind the others

    def end_waits(self) -> None:
        """Time out the appends of clients now, and let readers find that the node does not serve.

        Appends of coordinators keep waiting: after an unknown outcome, a coordinator could recover only in a new leader
        epoch.
        """
        for partition in list(self._partitions.values()):
            if (topic := self._acted.get(partition.key.topic_id)) is not None and not topic.internal:
                if partition in self._busy:
                    partition.expire(sys.maxsize)
                partition.wake_readers()

    # ---- for replicas and streams

    def now_ms(self) -> int:
        """Return the monotonic time."""
        return self._dependencies.now_ms()

    def replica(self, key: PartitionKey) -> ReplicaShell | None:
        """Return the replica of a partition."""
        partition = self._partitions.get(key)
        return None if partition is None else partition.shell

    def durability_of(self, nodes: frozenset[int]) -> int:
        """Return the weakest v1.Durability of these nodes."""
        weakest = self._durabilities.get(nodes)
        if weakest is None:
            node_infos = self._image.nodes if self._image is not None else {}
            durabilities = (node_infos[node].durability for node in nodes if node in node_infos)
            weakest = self._durabilities[nodes] = min(durabilities, default=common_pb2.DURABILITY_OS)
        return weakest

    def propose(self, replica: ReplicaShell, proposal: IsrProposal) -> None:
        """Send an ISR change to the controller, repeatedly, until it is applied or refused."""
        self._proposals.propose(replica, proposal)

    def resign(self, replica: ReplicaShell, leader_epoch: int) -> None:
        """Ask the controller to elect another leader."""
        self._proposals.resign(replica, leader_epoch)

    def follow(self, replica: ReplicaShell, leader: int) -> None:
        """Open a session for the replica in the stream to `leader`."""
        self._fetcher.follow(replica, leader)

    def leave(self, replica: ReplicaShell, session: ReplicaSessionKey, *, retry: bool, at_once: bool = False) -> None:
        """A session has ended. With `retry`, open a new one, after a pause unless `at_once`."""
        self._fetcher.leave(replica, session, retry=retry, at_once=at_once)

    def dial(self, node_id: int) -> grpc.aio.Channel | None:
        """Open a new channel to a node."""
        return self._dependencies.dial(node_id)

    def connection_refused(self, node_id: int) -> None:
        """A leader's address refused the connection."""
        self._dependencies.connection_refused(node_id)

    def fatal(self, error: BaseException) -> None:
        """End the node after an unexpected exception."""
        self._dependencies.fatal(error)

    async def read_cold(self, log: Log, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """Read a log from the store in a thread. Damage that is not confined to blocks of batches ends the node."""
        return await self._read(log, partial(_before_damage, log.read, start, end, max_bytes))

    async def read_for_follower(self, follower: int, log: Log, start: int, max_bytes: int) -> list[LogBatch]:
        """Read a log for another node. If a reassignment adds that node, this waits for its turn."""
        info = None if self._image is None else self._image.partition(*log.key)
        if info is None or follower not in info.adding:
            return await self.read_cold(log, start, log.state.log_end_offset, max_bytes)
        await self._copy_pace.take_turn(max_bytes, self.now_ms)
        batches = await self.read_cold(log, start, log.state.log_end_offset, max_bytes)
        self._copy_pace.give_back(max_bytes - sum(len(batch.payload) for batch in batches))
        return batches

    async def read_seed(self, log: Log, first_id: int, limit: int) -> SeedPortion:
        """Read, in a thread, a portion of a *seed*: the state at the log start, from which a follower starts anew."""
        return await self._read(log, partial(log.seed_portion, first_id, limit))

    async def read_decided(
        self, log: Log, start: int, end: int, max_bytes: int
    ) -> tuple[list[LogBatch], frozenset[int]]:
        """Like `read_cold`. Also return the base offsets of the batches that are part of aborted transactions."""
        return await self._read(log, partial(_before_damage, log.read_decided, start, end, max_bytes))

    async def _read[Found](self, log: Log, read: Callable[[], Found]) -> Found:
        try:
            return await in_thread(Work.READ, read, key=log.key)
        except DamagedStoreError as error:
            if not isinstance(error, DamagedBlockError):
                self._dependencies.fatal(error)
            raise

    # ---- followers that disconnect

    def follower_disconnected(self, node_id: int) -> None:
        """A follower's stream ended. If its address refuses connections, it leaves the ISRs at once (rule 29)."""
        probe = self._probes.get(node_id)
        if probe is None or probe.done():
            self._probes[node_id] = asyncio.create_task(self._probe(node_id))

    def follower_connected(self, node_id: int) -> None:
        """A follower opened a stream.

        Cancel a running probe: it would mark the new process as unreachable because the previous one was.
        """
        probe = self._probes.pop(node_id, None)
        if probe is not None:
            probe.cancel()

    async def _probe(self, node_id: int) -> None:
        for _ in range(PROBES):
            if await self._dependencies.refuses(node_id):
                for count, partition in enumerate(list(self._partitions.values()), start=1):
                    partition.shell.on_unreachable(node_id)
                    if count % TOLD_AT_ONCE == 0:
                        await asyncio.sleep(0)  # if the follower is back meanwhile, this task is cancelled
                return
            await asyncio.sleep(PROBE_PAUSE_MS / 1000)


def _before_damage[Found](read: Callable[[int, int, int], Found], start: int, end: int, max_bytes: int) -> Found:
    """Read a range. If a later batch than the first is damaged, read up to it."""
    try:
        return read(start, end, max_bytes)
    except DamagedBlockError as error:
        if error.start <= start:
            raise
        return read(start, error.start, max_bytes)


def _started_again(old_image: MetadataImage, image: MetadataImage) -> set[int]:
    """Return the nodes of which another process has registered between two images."""
    both = old_image.nodes.keys() & image.nodes.keys()
    return {node_id for node_id in both if old_image.nodes[node_id].start_id != image.nodes[node_id].start_id}


def _reserve_use(view: LeaderAndIsr, node_id: int) -> ReserveUse:
    """Return what a user's partition gets of the reserve. A replica that markers need must catch up (rule 124)."""
    is_needed = node_id in view.full and (node_id in view.isr or view.needs_full(node_id))
    return ReserveUse.REPLICATION if is_needed else ReserveUse.MARKERS


def _view_of(topic: TopicInfo, info: PartitionInfo, full: frozenset[int] = frozenset()) -> LeaderAndIsr:
    return LeaderAndIsr(
        info.leader,
        info.leader_epoch,
        info.partition_epoch,
        info.replicas,
        frozenset(info.isr),
        info.leader_node_epoch,
        # While a replica moves within a machine, both ends count as one copy, so the ISR must be larger by that much.
        topic.config.min_insync_replicas + len(info.isr) - info.copies(info.isr),
        frozenset(info.elr),
        full and full.intersection(info.replicas),
        frozenset(info.target if full and set(info.adding).issubset(info.isr) else ()),
    )


def _key_of(write: Write) -> PartitionKey | None:
    if isinstance(write, RecordStart | ForgetStarts | ExpireProducers):
        return None
    return write.key if isinstance(write, CreateLog | DropLog) else write.log.key


class WriteOutcomeDispatcher:
    """A queue that passes on the outcomes of store commits in order, in portions if many create logs or begin roles.

    While outcomes wait, `receive` gets at most one portion per turn of the event loop. To the receiver, a portion looks
    like a smaller commit, and a delayed outcome like a slower disk. No outcome ends a replica's role as leader or
    follower, so the delay prolongs no role.
    """

    def __init__(self, receive: Callable[[Sequence[Outcome]], None]) -> None:
        self._receive = receive
        self._waiting: list[Outcome] = []
        """The outcomes not passed on yet. While there are any, a call of `_pass_on` is scheduled."""

    def on_commit(self, outcomes: Sequence[Outcome]) -> None:
        """Take the outcomes of one commit."""
        if self._waiting:
            self._waiting += outcomes
        elif len(outcomes) <= BEGUN_AT_ONCE:  # nearly always
            self._receive(outcomes)
        else:
            self._waiting += outcomes
            self._pass_on()

    def _pass_on(self) -> None:
        outcomes = self._waiting
        costly = (at for at, outcome in enumerate(outcomes) if type(outcome.write) in _COSTLY)
        end = next(islice(costly, BEGUN_AT_ONCE, None), len(outcomes))
        self._waiting = outcomes[end:]
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._pass_on)
        self._receive(outcomes[:end])

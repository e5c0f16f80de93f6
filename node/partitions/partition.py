"""One replica of one partition, as the API sees it: reads, offset lookups, appends, and the ends of transactions.

Owns the appends that wait for an acknowledgement. The replica core implements the protocol, and the replica shell
performs its effects. Runs in the loop thread only, without an await between a check and the action that relies on it.

The *durable end* is the offset up to which this replica has the log on disk. `core.acted_epoch` is the latest leader
epoch that it has durably recorded, so on a leader it is its own. To *trim* is Kafka's DeleteRecords. `new` builds a
named tuple, only faster.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from time import perf_counter
from typing import Protocol

from penstock.node.partitions.allowances import Charge, DeadLetterReserve
from penstock.node.partitions.compaction_bounds import CompactionBounds
from penstock.node.partitions.follower_reads import FollowerReader
from penstock.node.partitions.keys.index import KeyIndex
from penstock.node.partitions.participant import Ended, PartitionTransactionManager
from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.node.partitions.replication.events import NO_EPOCH, NO_LEADER, AppendRefusal
from penstock.node.partitions.replication.replica import ReplicaCore, ReplicaRole
from penstock.node.partitions.replication.shell import ReplicaDependencies, ReplicaShell
from penstock.node.partitions.requests import (
    AppendRequest,
    AppendResult,
    DeadLetterAppend,
    Done,
    FreeingLetterAppend,
    OffsetWaitQueue,
    PartitionReadRequest,
    PendingAppend,
    TimestampAndOffset,
)
from penstock.node.partitions.retention_hold import RetentionHold
from penstock.node.partitions.stored_bytes import ReachedQuota
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.node.partitions.transactions import has_transactions, visible
from penstock.node.process.clock import loop_s, monotonic_ms, wall_ms
from penstock.node.process.counters import NodeCounters, ReplicationWaitTimer, TopicTrafficCounters
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import NO_PRODUCER, NO_TIMESTAMP, BatchHeader, header_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.markers import marker
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import TopicInfo
from penstock.storage import (
    DamagedBlockError,
    Log,
    LogBatch,
    LogDroppedError,
    OffsetBelowStartError,
    Outcome,
    PartitionKey,
    ReserveUse,
    StorageError,
    StoreFullError,
    TransactionEnd,
)
from penstock.storage.layout import BATCH_ROW_BYTES, NO_MAXIMUM
from penstock.storage.producers import DuplicateBatch, ProducerBatch, ProducerState, SequenceRefusal
from penstock.v1 import common_pb2
from penstock.v1.common_pb2 import ACKS_ALL

WAITING_APPENDS = 100_000
"""Number of appends to one partition that may wait for an acknowledgement."""
SEARCH_STEPS = 32
"""The number of steps that a search takes before another search gets its turn."""

_REFUSALS = {
    AppendRefusal.NOT_LEADER: Reason.NOT_LEADER,
    AppendRefusal.RESIGNED: Reason.NOT_LEADER,
    AppendRefusal.RECOVERING: Reason.OVERLOADED,
    AppendRefusal.NOT_ENOUGH_REPLICAS: Reason.NOT_ENOUGH_REPLICAS,
}
_PRODUCER_REASONS = {
    SequenceRefusal.OUT_OF_ORDER: Reason.OUT_OF_ORDER_SEQUENCE,
    SequenceRefusal.UNKNOWN_PRODUCER: Reason.UNKNOWN_PRODUCER,
    SequenceRefusal.FENCED: Reason.PRODUCER_FENCED,
}


class TierPort(Protocol):
    """The part of the TierManager that replicas need."""

    def tier_of(self, partition: Partition, topic: TopicInfo) -> PartitionTier | None:
        """Return what a replica's `tier` must be with these settings."""
        ...

    async def raise_start(self, partition: Partition, start: int, timeout_s: float) -> None:
        """Raise the tier's start offset in the cluster's metadata, and wait until that has taken effect."""
        ...


class PartitionDependencies(ReplicaDependencies[ReplicaShell], Protocol):
    """The part of the node that a partition needs."""

    tiers: TierPort | None
    reached_quotas: Mapping[bytes, ReachedQuota]
    letter_reserve: DeadLetterReserve


class Partition:
    """This node's replica of one partition, to which the API appends and from which it reads.

    Refuses a request with PenstockError before it has any effect. The API adds details to NOT_LEADER.
    """

    traffic: TopicTrafficCounters
    """The topic's counters of written and read data, which its partitions on this node share."""

    def __init__(self, key: PartitionKey, dependencies: PartitionDependencies) -> None:
        self.key = key
        self.topic_name = ""
        """Taken from the metadata, for messages."""
        self._dependencies = dependencies
        self._watchers: dict[object, Callable[[], None]] = {}
        self.shell = ReplicaShell(key, dependencies, self)
        """The replica itself. Used by ReplicaManager and the streams, not by the API."""
        self.tier: PartitionTier | None = None
        """The tiered storage with the records below the local start, if the topic has or had `remote_storage`."""
        self.key_index: KeyIndex | None = None
        """The index of its keys, if the topic has `key_index`."""
        self.compaction = CompactionBounds()
        self._follower_reader = FollowerReader(self.shell)
        self._producers = ProducerStateManager(partial(_load_producer, self.shell), partial(_load_end, self.shell), key)
        # Appends with acks ALL wait in `_in_sync` for the high watermark, the others in `_local` for the durable end.
        self._in_sync: OffsetWaitQueue[PendingAppend] = OffsetWaitQueue()
        self._local: OffsetWaitQueue[PendingAppend] = OffsetWaitQueue()
        self.locally_acknowledged_end = 0
        """This leader has acknowledged nothing from this offset on before the high watermark had passed it."""
        self.participant = PartitionTransactionManager(self, dependencies.registrar)
        """The transaction manager of the current leadership. Outside a leadership it has no transactions."""
        self._own = frozenset({dependencies.node_id})  # without acks ALL, only this node's durability is reported
        self._trims = 0
        """Number of trims in progress."""
        self.finished_limit, self.kept_for = 0, ""
        """Kept for the task that deletes records which all queues have finished (rule 82): the offset limit of its
        current round, and the reason why its last round stopped."""
        self._retention_hold = RetentionHold()
        self.has_new_gap = False
        """Damaged records could not be repaired, or were given up (rule 77). A coordinator on this log resets it."""
        self.is_waiting = False
        """Whether something waited for an answer when `expire` was called last."""
        self.count_in(NodeCounters())

    def count_in(self, counters: NodeCounters) -> None:
        """Count in the node's counters from now on, under the present name of the topic."""
        self._counters = counters
        self.traffic = counters.topic(self.topic_name)
        self._acknowledging = counters.acknowledging
        self._replication_wait = ReplicationWaitTimer(counters.replicating)

    def close(self) -> None:
        """Stop for good, and end the cycles of references: a node rarely collects them, and a replica is large."""
        self.shell.close()
        self.participant = PartitionTransactionManager(weakref.proxy(self), self._dependencies.registrar)

    def on_outcome(self, outcome: Outcome) -> None:
        """Take the outcome of a write to the log, other than an append."""
        self.shell.on_outcome(outcome)
        if self.key_index is not None and outcome.error is None:
            self.key_index.on_written(outcome.write)

    # ---- state

    @property
    def name(self) -> str:
        """How messages name the partition: its number and its topic's name."""
        return f"{self.key.partition} of {self.topic_name!r}"

    @property
    def role(self) -> ReplicaRole:
        """The current role of this replica."""
        core = self.shell.core
        return ReplicaRole.IDLE if core is None else core.role

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the partition."""
        core = self.shell.core
        return core is not None and core.leader is not None

    @property
    def leader(self) -> int:
        """The leader according to the metadata that this replica acts on, or -1."""
        view = None if self.shell.core is None else self.shell.core.view
        return NO_LEADER if view is None else view.leader

    @property
    def leader_epoch(self) -> int:
        """The leader epoch of that metadata, or -1."""
        view = None if self.shell.core is None else self.shell.core.view
        return NO_EPOCH if view is None else view.leader_epoch

    @property
    def high_watermark(self) -> int:
        """Records below this offset are committed."""
        return 0 if self.shell.core is None else self.shell.core.log.high_watermark

    @property
    def last_stable_offset(self) -> int:
        """First offset of an undecided transaction, or else the high watermark (rule 38). The leader decides it."""
        core = self.shell.core
        if core is None:
            return 0
        if core.follower is not None:
            stable = core.follower.leader_stable or 0
        else:
            stable = self.participant.last_stable_offset if self.participant.is_used else core.log.high_watermark
        return max(stable, core.log.log_start_offset)

    @property
    def log_start_offset(self) -> int:
        """First offset that is kept, in the tier or on the disks. Clients see only this log start (rule 94)."""
        return self.local_start if self.tier is None else self.tier.log_start(self.local_start)

    @property
    def local_start(self) -> int:
        """First offset on the disks, which rule 22 replicates."""
        return 0 if self.shell.core is None else self.shell.core.log.log_start_offset

    @property
    def announced_start(self) -> int:
        """The local log start as it will be once the move that this leader has told its followers is complete."""
        leader = None if self.shell.core is None else self.shell.core.leader
        return self.local_start if leader is None else max(self.local_start, leader.announced_start)

    @property
    def log_end_offset(self) -> int:
        """Offset that the next record will get."""
        return 0 if self.shell.core is None else self.shell.core.log.log_end_offset

    @property
    def is_all_committed(self) -> bool:
        """Whether this leader takes appends, and all that it has taken is committed (rule 64).

        A leader that has resigned may have sent more to its followers than it has itself.
        """
        core = self.shell.core
        return core is not None and core.append_refusal() is None and self.high_watermark >= self.log_end_offset

    @property
    def waiting_appends(self) -> int:
        """How many appends with acks ALL wait for the high watermark."""
        return len(self._in_sync)

    @property
    def lacks_replicas(self) -> bool:
        """Whether this leader has too few in-sync replicas. Appends that it has taken wait until it has enough."""
        core = self.shell.core
        return core is not None and core.append_refusal() is AppendRefusal.NOT_ENOUGH_REPLICAS

    @property
    def is_short_of_room(self) -> bool:
        """Whether this node's store is full, or that of another replica which has a reserve."""
        view = None if self.shell.core is None else self.shell.core.view
        return self._dependencies.store_is_full() or bool(view and view.full)

    @property
    def passed_offset(self) -> int:
        """Every replica, in sync or not, has the records below this offset, as far as this node knows (rule 19)."""
        return 0 if self.shell.core is None else self.shell.core.passed_offset

    def begin_removal(self, tombstones_below: int) -> bool:
        """Return whether compaction may remove the tombstones below this offset now (rules 19, 110)."""
        if tombstones_below and self.compaction.limit(monotonic_ms()) is not None:
            return False
        return self.shell.core is not None and self.shell.core.begin_removal(tombstones_below)

    def end_removal(self) -> None:
        """Note that the write which `begin_removal` has allowed is over."""
        if self.shell.core is not None:
            self.shell.core.end_removal()

    def compacted_below(self) -> tuple[int, int]:
        """Return `compacted_below` and `tombstones_below` of v1.FoundOffset. Raises as `latest` does."""
        stable = self.latest(None, common_pb2.ISOLATION_READ_COMMITTED).offset
        return self.compaction.compacted_below(stable), self.tombstones_below

    @property
    def tombstones_below(self) -> int:
        """This replica's compaction may have removed the tombstones below this offset."""
        log = self.shell.log
        return 0 if log is None else log.state.tombstones_below

    def undecided_transactions(self) -> dict[int, int]:
        """See `PartitionTransactionTracker.undecided`."""
        return self.participant.undecided()

    def on_progress(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` on the loop whenever HW, log start or role changes. Returns a function that ends this."""
        token = object()
        self._watchers[token] = callback
        return partial(self._forget_watcher, token)

    def _forget_watcher(self, token: object) -> None:
        self._watchers.pop(token, None)

    def wake_readers(self) -> None:
        """Call the callbacks of `on_progress`, though nothing has changed here."""
        self._notify_watchers()

    def _notify_watchers(self) -> None:
        for callback in list(self._watchers.values()):
            callback()

    # ---- reads

    async def read(self, request: PartitionReadRequest) -> list[LogBatch]:
        """Return committed batches, from the one that contains `offset` on, or [] if there are none yet.

        Markers, and aborted batches under read_committed, are returned empty. Recent batches come from the tail
        cache, older ones are read from the store in a thread. Raises OFFSET_BELOW_START, OFFSET_ABOVE_END, DIVERGED,
        NOT_LEADER, STALE_LEADER_EPOCH; for damaged batches LEADER_NOT_AVAILABLE or RECORDS_LOST. A follower raises only
        NOT_LEADER.
        """
        if request.from_follower and not self.is_leader:
            return await self._follower_reader.read(request)
        end = self._readable_end(request)
        if end is None:
            return []
        if self.tier is not None and request.offset < self.local_start:
            return await self.tier.read(request, min(end, self.local_start))
        cached_batches = self.shell.tail.read(request.offset, end, request.max_bytes)
        if cached_batches is not None:
            if not has_transactions(cached_batches):
                return list(cached_batches)
            aborted_offsets = (
                self.participant.aborts.among(cached_batches) if is_committed(request.isolation) else frozenset()
            )
            if aborted_offsets is not None:  # None: only the store knows which of them were aborted
                return visible(cached_batches, aborted_offsets)
        return await self._read_stored(request, end)

    async def _read_stored(self, request: PartitionReadRequest, end: int) -> list[LogBatch]:
        try:
            batches, aborted = await self._repaired(
                partial(self.shell.read_decided, request.offset, end, request.max_bytes)
            )
            if not has_transactions(batches):
                return batches
            return visible(batches, aborted if is_committed(request.isolation) else frozenset())
        except OffsetBelowStartError:  # the records were removed during the read
            self._check_leading(None)  # rule 88: the next leader may still have them, in the tier
            if self.tier is not None and self.tier.log_start(end) <= request.offset:
                return await self.tier.read(request, request.offset + 1)
            raise self._below_start(request.offset) from None
        except LogDroppedError:
            raise PenstockError(Reason.NOT_LEADER, f"partition {self.name} was removed from this node") from None

    async def _repaired[Found](self, read: Callable[[], Awaitable[Found]]) -> Found:
        """Read the store. Where that meets a damaged block, wait a moment for its repair, and read again."""
        leader_epoch = self.leader_epoch
        while True:
            try:
                return await read()
            except DamagedBlockError as error:
                await self._dependencies.until_repaired(error)
                self._check_leading(leader_epoch)

    def check_position(self, request: PartitionReadRequest) -> None:
        """Raise what `read` would raise for a position, without reading."""
        if request.from_follower and not self.is_leader:
            self._follower_reader.readable_end(request)
        else:
            self._readable_end(request)

    def _readable_end(self, request: PartitionReadRequest) -> int | None:
        """Return the offset at which this read must end, or None if there is nothing to read yet."""
        if request.leader_epoch is not None and self.is_leader and request.leader_epoch > self.leader_epoch:
            return None  # rule 3: an unknown newer epoch waits until the metadata arrives
        self._check_leading(request.leader_epoch)
        log = self.shell.leading().log
        if request.last_fetched_epoch is not None:
            self._check_divergence(request.offset, request.last_fetched_epoch)
        if request.offset < log.log_start_offset and request.offset < self.log_start_offset:
            raise self._below_start(request.offset)  # rule 23: below and above are different errors
        if request.offset > log.log_end_offset:
            text = f"partition {self.name}: offset {request.offset} is above the log end {log.log_end_offset}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text, {"log_end_offset": str(log.log_end_offset)})
        if self.tier is not None and self.tier.is_being_attached:
            return None
        end = log.high_watermark
        if is_committed(request.isolation):
            end = self.last_stable_offset if self._knows_end() else log.log_start_offset
            if request.takes_undecided and self._knows_end():
                end = log.high_watermark
        return end if request.offset < end else None  # rule 12: reads between this and the log end wait

    def _below_start(self, offset: int) -> PenstockError:
        text = f"partition {self.name}: offset {offset} is below the log start {self.log_start_offset}"
        return PenstockError(Reason.OFFSET_BELOW_START, text, {"log_start_offset": str(self.log_start_offset)})

    def _check_divergence(self, offset: int, last_epoch: int) -> None:
        """Check that the record which the consumer read last is in this log (rule 3, KIP-320)."""
        epoch_end = self.shell.leading().log.epochs.end_for_consumer(last_epoch)
        if epoch_end is None or (epoch_end.leader_epoch == last_epoch and offset <= epoch_end.end_offset):
            return
        end = min(offset, epoch_end.end_offset)
        text = (
            f"partition {self.name}: the log diverges at offset {end} from what was read in leader epoch {last_epoch}"
        )
        metadata = {"end_offset": str(end), "leader_epoch": str(epoch_end.leader_epoch)}
        raise PenstockError(Reason.DIVERGED, text, metadata)

    def earliest(self, leader_epoch: int | None) -> TimestampAndOffset:
        """Return the log start."""
        self._check_leading(leader_epoch)
        return TimestampAndOffset(self.log_start_offset, None, self.leader_epoch)

    def latest(self, leader_epoch: int | None, isolation: int) -> TimestampAndOffset:
        """Return the log end for consumers.

        Raises LEADER_NOT_AVAILABLE while it is not known. Wait for `on_progress` and ask again.
        """
        self._check_leading(leader_epoch)
        if not self._knows_end():
            text = f"partition {self.name}: its new leader does not know yet how much is committed"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        end = self.last_stable_offset if is_committed(isolation) else self.high_watermark
        return TimestampAndOffset(end, None, self.leader_epoch)

    def epoch_for_position(self, offset: int, leader_epoch: int) -> int:
        """Return the `last_fetched_epoch` for a consumer that starts at an offset which it got in `leader_epoch`."""
        self._check_leading(leader_epoch)
        log = self.shell.leading().log
        if self.log_start_offset <= offset < log.log_start_offset:
            # The offset is in the tier. If its epoch is forgotten, 0 is safe: no batch has a lower one (rule 104).
            return max(0, log.epochs.epoch_below(offset + 1))
        epoch = log.epochs.epoch_for_position(offset, log.high_watermark)
        return leader_epoch if epoch == NO_EPOCH else epoch

    def _knows_end(self) -> bool:
        """Return whether the committed log end is known (rule 12). Until then, neither is the last stable offset."""
        leader = self.shell.leading().leader
        return leader is not None and leader.end_is_known

    def may_search_tier(self, *, offset: int = 0, timestamp_ms: int = NO_MAXIMUM) -> bool:
        """Return whether a search from this offset or time on may have to wait for the tier's location."""
        if self.tier is None or max(offset, self.log_start_offset) >= self.local_start:
            return False
        return timestamp_ms <= self.tier.pointer.max_timestamp_ms

    async def find_timestamp(self, timestamp_ms: int, leader_epoch: int | None, isolation: int) -> TimestampAndOffset:
        """Return the first record at or after a time. If there is none, return the same as `latest`."""
        latest = self.latest(leader_epoch, isolation)
        log = self.shell.log
        if log is None:
            return latest
        search = partial(log.search, 0, latest.offset, timestamp_ms=timestamp_ms, committed=is_committed(isolation))
        offset_and_time = await self._repaired(partial(self._search, search))
        offset_and_time = (
            await self._find_in_tier(
                log, 0, latest.offset if offset_and_time is None else offset_and_time[0], timestamp_ms
            )
            or offset_and_time
        )
        return (
            latest
            if offset_and_time is None
            else TimestampAndOffset(offset_and_time[0], offset_and_time[1], latest.leader_epoch)
        )

    async def find_offset(self, offset: int, leader_epoch: int | None, isolation: int) -> TimestampAndOffset:
        """Return the first record at or after an offset, with its time. If there is none, return the same as `latest`.

        While the tier cannot be read, an offset in it is returned as it is, without a time. Raises OFFSET_ABOVE_END.
        """
        latest = self.latest(leader_epoch, isolation)
        if offset < 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"partition {self.name}: offset {offset} is negative")
        high_watermark = self.high_watermark
        if offset > high_watermark:
            text = f"partition {self.name}: offset {offset} is above the end {high_watermark}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(high_watermark)})
        log = self.shell.log
        if log is None or offset >= latest.offset:  # later records are not decided yet
            return latest._replace(offset=max(offset, latest.offset))
        search = partial(log.search, offset, latest.offset, committed=is_committed(isolation))
        offset_and_time = await self._repaired(partial(self._search, search))
        try:
            offset_and_time = (
                await self._find_in_tier(
                    log, offset, latest.offset if offset_and_time is None else offset_and_time[0], NO_MAXIMUM
                )
                or offset_and_time
            )
        except PenstockError as error:  # the tier is unavailable, but readers and group lag still need an offset
            if error.reason is not Reason.LEADER_NOT_AVAILABLE:
                raise
            return latest._replace(offset=max(offset, self.log_start_offset))
        return (
            latest
            if offset_and_time is None
            else TimestampAndOffset(offset_and_time[0], offset_and_time[1], latest.leader_epoch)
        )

    async def _find_in_tier(self, log: Log, start: int, end: int, timestamp_ms: int) -> tuple[int, int] | None:
        """Search the tier after the log, so that records which leave the disk meanwhile are not missed (rule 101)."""
        if self.tier is None:
            return None
        local_start = log.state.log_start_offset
        return await self.tier.find(max(start, self.tier.log_start(local_start)), min(end, local_start), timestamp_ms)

    async def latest_time(self, leader_epoch: int | None, isolation: int) -> int | None:
        """Return the latest record timestamp according to the batch headers. None or -1 means that there is none."""
        end, log = self.latest(leader_epoch, isolation).offset, self.shell.log
        if log is None:
            return None
        search = partial(log.latest_time, end, committed=is_committed(isolation))
        latest_ms = await self._repaired(partial(self._search, search))
        if self.tier is not None and self.log_start_offset < log.state.log_start_offset:
            return max(NO_TIMESTAMP if latest_ms is None else latest_ms, self.tier.pointer.max_timestamp_ms)
        return latest_ms

    async def _search[Found](self, search: Callable[[], Iterator[Found]]) -> Found | None:
        """Return what the last step yields. A thread takes a few steps at a time, so a cancelled search stops soon."""
        steps, result, leader_epoch = search(), None, self.leader_epoch
        while True:
            step_results: list[Found] = await in_thread(Work.SEARCH, list, islice(steps, SEARCH_STEPS), key=self.key)
            result = step_results[-1] if step_results else result
            if len(step_results) < SEARCH_STEPS:
                return result
            self._check_leading(leader_epoch)

    # ---- checks

    def _check_leading(self, leader_epoch: int | None) -> ReplicaCore:
        """Return the core if this node leads in that epoch, or in any epoch if it is None."""
        core = self.shell.core
        if core is None or core.leader is None:
            raise PenstockError(Reason.NOT_LEADER, f"this node does not lead partition {self.name}")
        current_epoch = core.leader.leader_epoch
        if leader_epoch is None or leader_epoch == current_epoch:
            return core
        if leader_epoch < current_epoch:  # rule 3: a stale epoch is fenced
            text = (
                f"partition {self.name} is in leader epoch {current_epoch}, but the request names epoch {leader_epoch}"
            )
            raise PenstockError(Reason.STALE_LEADER_EPOCH, text, {"leader_epoch": str(current_epoch)})
        text = f"this node does not know leader epoch {leader_epoch} of partition {self.name} yet"
        raise PenstockError(Reason.NOT_LEADER, text)

    # ---- append

    async def recall_producer(self, *producer_ids: int, with_end: bool = False) -> None:
        """Load a few producers in a thread, so that their next batches (with `with_end`, `last_end` too) read no disk.

        Anything may happen meanwhile, so check afterwards.
        """
        with contextlib.suppress(StorageError):  # the log was dropped, or the next read meets the error too
            await self._producers.recall(*producer_ids, with_end=with_end)

    async def recall_producers(self, producer_ids: Sequence[int]) -> None:
        """Do the same as `recall_producer` for many."""
        with contextlib.suppress(StorageError):
            await self._producers.recall_all(producer_ids)

    def fence_producer(self, producer_id: int, producer_epoch: int) -> None:
        """Refuse a producer's earlier epochs from now on. Raises PRODUCER_FENCED if it has used a later one."""
        if not self._producers.fence(producer_id, producer_epoch):
            text = (
                f"partition {self.name}: producer {producer_id} epoch {producer_epoch}: {Reason.PRODUCER_FENCED.text}"
            )
            raise PenstockError(Reason.PRODUCER_FENCED, text)

    def original_of(self, header: BatchHeader, leader_epoch: int) -> DuplicateBatch | None:
        """Return the offsets of the batch that this one repeats, if any. Raises NOT_LEADER, STALE_LEADER_EPOCH."""
        self._check_leading(leader_epoch)
        verdict = self._producers.check(header)
        return verdict if type(verdict) is DuplicateBatch else None

    def latest_batch_of(self, producer_id: int, producer_epoch: int, leader_epoch: int) -> ProducerBatch | None:
        """Return a producer's latest batch of an epoch, committed or not. Raises as `original_of` does."""
        self._check_leading(leader_epoch)
        return self._producers.latest_batch(producer_id, producer_epoch)

    def append_batch(self, request: AppendRequest, done: Done) -> None:
        """Append a batch.

        `done` is called once, possibly before this returns: when its acks are met or it has failed.
        """
        (
            header,
            payload,
            acks,
            now_ms,
            deadline_ms,
            expected_offset,
            leader_epoch,
            timestamp_type,
            is_named,
            continues,
        ) = request
        core = self._check_leading(leader_epoch)
        if header.transactional and acks != ACKS_ALL:
            text = f"partition {self.name}: transactional batches need acks ALL"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        verdict = self._producers.check(header, continues=continues)
        if type(verdict) is DuplicateBatch:  # rule 14: a retry succeeds even if `expected_offset` is past
            self._answer_duplicate(request, verdict, done)
            return
        charge = self._reserve_for_letters(core, request) if isinstance(request, DeadLetterAppend) else None
        self._check_open(core, uses_reserve=charge is not None)
        if header.transactional or self.participant.is_used:
            self.participant.check(header)
        # This comes before the sequence, so that the batches behind a refused one are told the same reason.
        quotas = self._dependencies.reached_quotas
        if self.key.topic_id in quotas and verdict is not SequenceRefusal.FENCED and charge is None:
            charge = quotas[self.key.topic_id].check(request, self.name, _replicas_of(core))
        if type(verdict) is SequenceRefusal:
            raise self._out_of_sequence(header, verdict)
        self._check_offset_and_backlog(expected_offset)
        if charge is not None:
            charge()
        base, last, epoch, _, _, _, _ = self._append(core, header, payload, now_ms, timestamp_type)
        open_txn = self.participant.on_batch(header, base, is_named=is_named) if header.transactional else None
        item = new(PendingAppend, (base, epoch, now_ms, acks, False, done, perf_counter(), open_txn, deadline_ms))
        # Even a batch with acks NONE waits: until `done`, the caller counts its memory and slows its client down.
        (self._in_sync if acks == ACKS_ALL else self._local).add_waiter(last + 1, deadline_ms, item)

    def _append(
        self, core: ReplicaCore, header: BatchHeader, payload: bytes, now_ms: int, timestamp_type: int
    ) -> LogBatch:
        """Give a batch its offsets, and pass it to the writer and the followers. `timestamp_type`: v1.TimestampType."""
        count, traffic = header.record_count, self.traffic
        base = core.append_records(count)
        batch = new(LogBatch, (base, base + count - 1, core.acted_epoch, now_ms, header, payload, timestamp_type))
        self._producers.note(batch, core.log.durable_end)
        traffic.received_batches += 1
        traffic.received_records += count
        traffic.received_bytes += len(payload)
        self.shell.append_batch(batch)
        return batch

    def restore_batches(self, batches: Sequence[LogBatch], deadline_ms: int, done: Done) -> None:
        """Append batches of a backup at the offsets that they have, in one write and with one answer.

        They may have gaps, and the stamp of a request_id. Each begins where the one before it ends, and the first must
        continue the log: raises EXPECTED_OFFSET_MISMATCH. `done` is called as by `append_batch` with acks ALL.
        """
        core, base, end = self._check_leading(None), batches[0].base_offset, batches[-1].last_offset + 1
        self._check_open(core)
        self._check_offset_and_backlog(base)
        core.append_records(end - base)
        epoch = core.acted_epoch
        for batch in batches:
            self._producers.note(batch, core.log.durable_end)
        in_this_epoch = [
            new(LogBatch, (first, last, epoch, time_ms, header, payload, timestamp_type))
            for first, last, _, time_ms, header, payload, timestamp_type in batches
        ]
        self.shell.append_batches(tuple(in_this_epoch))
        item = PendingAppend(base, epoch, wall_ms(), ACKS_ALL, duplicate=False, done=done, since_s=perf_counter())
        self._in_sync.add_waiter(end, deadline_ms, item)

    def copy_batches(self, batches: Sequence[LogBatch], deadline_ms: int, done: Done) -> None:
        """Append a mirror's batches as `restore_batches` does, and count them as the topic's traffic."""
        self.restore_batches(batches, deadline_ms, done)
        traffic = self.traffic
        traffic.received_batches += len(batches)
        traffic.received_records += sum(batch.header.record_count for batch in batches)
        traffic.received_bytes += sum(len(batch.payload) for batch in batches)

    def _reserve_for_letters(self, core: ReplicaCore, request: DeadLetterAppend) -> Charge | None:
        """Return the charge for a queue's dead letters if they need the reserve and may use it (rule 124)."""
        log, node = self.shell.log, self._dependencies
        if node.store_is_full():
            uses_reserve = log is not None and log.reserve_use is ReserveUse.REPLICATION
        else:
            uses_reserve = bool(self._full_followers(core))
        if not uses_reserve:
            return None
        size_bytes, frees_records = BATCH_ROW_BYTES + len(request.payload), type(request) is FreeingLetterAppend
        return node.letter_reserve.admit(self.key.topic_id, size_bytes, frees_records=frees_records)

    def _full_followers(self, core: ReplicaCore) -> list[int]:
        view = core.view
        return [] if view is None else sorted((view.full & view.isr) - self._own)

    def _check_open(self, core: ReplicaCore, *, uses_reserve: bool = False) -> None:
        """Refuse an append that the store or the replicas would not take."""
        # Refuse before the batch gets an offset. If it failed after being sent to followers, this leader would resign.
        if self._dependencies.store_is_full() or (core.view is not None and core.view.full):
            self._check_reserve(core, uses_reserve=uses_reserve)
        refusal = core.append_refusal()
        if refusal is not None:
            raise PenstockError(_REFUSALS[refusal], f"partition {self.name}: {refusal.value}")

    def _check_reserve(self, core: ReplicaCore, *, uses_reserve: bool) -> None:
        """While a member of the ISR is full, refuse all but what the reserve is for (rule 124)."""
        log, node = self.shell.log, self._dependencies
        is_full = node.store_is_full()
        if uses_reserve or (log is not None and log.reserve_use is ReserveUse.ALL):
            if is_full and not node.store_has_reserve():
                text = f"partition {self.name}: the node's store is full, and its reserve is used up; make room"
                raise PenstockError(Reason.STORE_FULL, text)
        elif is_full:
            raise PenstockError(Reason.STORE_FULL, f"partition {self.name}: {Reason.STORE_FULL.text}")
        elif full := self._full_followers(core):
            text = f"partition {self.name}: the stores of its in-sync replicas {full} are full; reads continue"
            raise PenstockError(Reason.STORE_FULL, text)

    def _out_of_sequence(self, header: BatchHeader, refusal: SequenceRefusal) -> PenstockError:
        reason = _PRODUCER_REASONS[refusal]
        if refusal is SequenceRefusal.FENCED and header.transactional:
            reason = Reason.TRANSACTION_OVER
        stamp = f"producer {header.producer_id} epoch {header.producer_epoch} sequence {header.base_sequence}"
        metadata = {}
        if refusal is SequenceRefusal.OUT_OF_ORDER:
            metadata["next_sequence"] = str(self._producers.next_sequence(header))
        return PenstockError(reason, f"partition {self.name}: {stamp}: {reason.text}", metadata)

    def _check_offset_and_backlog(self, expected_offset: int | None) -> None:
        """Refuse an append that expects another offset, or for which the queue of waiting appends is too full."""
        if expected_offset is not None and expected_offset != (end := self.log_end_offset):
            text = f"partition {self.name}: the log ends at {end}, not at the expected offset {expected_offset}"
            raise PenstockError(Reason.EXPECTED_OFFSET_MISMATCH, text, {"log_end_offset": str(end)})
        if len(self._in_sync) + len(self._local) + self.participant.held >= WAITING_APPENDS:
            text = f"partition {self.name}: {WAITING_APPENDS} appends are already waiting for acknowledgement"
            raise PenstockError(Reason.OVERLOADED, text)

    def _answer_duplicate(self, request: AppendRequest, original: DuplicateBatch, done: Done) -> None:
        """Acknowledge a duplicate once the original is below the high watermark, whatever its acks (rule 14)."""
        core = self.shell.leading()
        item = PendingAppend(
            original.base_offset,
            core.acted_epoch,
            self._append_time_ms(request, original.base_offset),
            ACKS_ALL,
            duplicate=True,
            done=done,
            since_s=perf_counter(),
            transaction=self.participant.find(request.header),
            deadline_ms=request.deadline_ms,
        )
        if core.leader is not None and core.leader.may_answer_duplicate(original.last_offset):
            self._succeed([item])
        else:
            self._in_sync.add_waiter(original.last_offset + 1, request.deadline_ms, item)

    def _append_time_ms(self, duplicate: AppendRequest, offset: int) -> int:
        """Return when the original of a duplicate was appended, or the present time if the log no longer has it.

        The store is read on the loop, because batches are answered in order. A producer has only a few in flight.
        """
        batches, log = self.shell.tail.read(offset, offset + 1, 1), self.shell.log
        # Publish may repeat any number of old batches, and its answer has no time.
        if batches is None and log is not None and duplicate.header.producer_id > NO_PRODUCER:
            with contextlib.suppress(StorageError):
                batches = log.read(offset, offset + 1, 1)
        return batches[0].append_time_ms if batches else duplicate.now_ms

    def _succeed(self, items: list[PendingAppend]) -> None:
        """Answer batches whose acks are met. Transactional ones also wait for their registration (rule 33)."""
        core, own = self.shell.core, self._own
        if core is None:
            return
        start, isr = core.log.log_start_offset, own if core.leader is None else core.leader.isr
        if self.tier is not None:
            start = self.tier.log_start(start)
        now_s = perf_counter()
        for item in items:
            base_offset, leader_epoch, append_time_ms, acks, duplicate, done, since_s, transaction, _ = item
            if transaction is not None and not self.participant.lets_pass(item, transaction):
                continue
            durability = self._dependencies.durability_of(isr if acks == ACKS_ALL else own)
            self._acknowledging.add(now_s - since_s)
            done(new(AppendResult, (base_offset, leader_epoch, append_time_ms, start, durability, duplicate)))

    # ---- transactions

    def end_transaction(self, transaction: TransactionKey, committed: bool, done: Ended) -> None:
        """End a transaction as its coordinator has decided. May be repeated.

        `done` is called once, possibly before this returns: with None when the committed log shows the end (rule 36),
        else with the error because of which the coordinator must try again.
        """
        try:
            self._check_leading(None)
        except PenstockError as error:
            done(error)
            return
        self.participant.end(transaction, done, committed=committed)

    @property
    def open_transaction_count(self) -> int:
        """How many transactions are open here. 0 on a follower."""
        return self.participant.open_count

    def open_transaction(self, producer_id: int) -> TransactionKey | None:
        """Return the producer's transaction that is open here."""
        open_txn = self.participant.open_of(producer_id)
        return None if open_txn is None else open_txn.transaction

    def registered_transaction(self, producer_id: int) -> TransactionKey | None:
        """Like `open_transaction`, but None unless the transaction's coordinator knows of this partition."""
        open_txn = self.participant.open_of(producer_id)
        return (
            None
            if open_txn is None or open_txn.standing is not TransactionRegistrationStatus.REGISTERED
            else open_txn.transaction
        )

    def last_end(self, producer_id: int) -> TransactionEnd | None:
        """Return how the producer's last transaction ended here, or None if that is not known."""
        return self._producers.last_end(producer_id)

    def is_room_scarce(self) -> bool:
        """Return whether the topic is beyond its quota, and at the hard limit or on a nearly full store."""
        quota = self._dependencies.reached_quotas.get(self.key.topic_id)
        return quota is not None and bool(quota.overdraft.why_needed(quota.usage, _replicas_of(self.shell.leading())))

    def append_marker(self, transaction: TransactionKey, *, committed: bool) -> int:
        """Append a commit or abort marker, and return its offset. Raises PenstockError if no append is possible."""
        core, now_ms = self.shell.leading(), wall_ms()
        self._check_open(core, uses_reserve=True)
        batch = marker(*transaction, committed=committed, now_ms=now_ms)
        payload, created = batch.SerializeToString(), common_pb2.TIMESTAMP_TYPE_CREATE
        return self._append(core, header_of(batch), payload, now_ms, created).base_offset

    def producer_epoch(self, producer_id: int) -> int | None:
        """Return the epoch of a producer, as the log has it."""
        return self._producers.epoch_of(producer_id)

    def now_ms(self) -> int:
        """Return the monotonic time."""
        return self._dependencies.now_ms()

    def answer(self, items: list[PendingAppend]) -> None:
        """Answer batches that were held back for their transaction's registration."""
        self._succeed(items)

    # ---- deadlines

    def _fail(self, items: list[PendingAppend], reason: Reason, text: str) -> None:
        for item in items:
            item.done(PenstockError(reason, f"partition {self.name}: {text}"))

    def expire(self, now_ms: int) -> None:
        """Answer appends past their deadline with OUTCOME_UNKNOWN. `now_ms`: monotonic time."""
        for waiting in (self._in_sync, self._local):
            if waiting and (expired := waiting.expired(now_ms)):
                self._fail(expired, Reason.OUTCOME_UNKNOWN, "the replicas did not acknowledge the batch in time")
        participant = self.participant
        if participant.is_used:
            participant.tick(now_ms)
        if self._trims:
            self._notify_watchers()
        self.is_waiting = bool(
            self._in_sync or self._local or self._trims or (participant.is_used and participant.is_waiting)
        )

    # ---- removal of old records

    @property
    def retention_hold(self) -> RetentionHold:
        """How far a default retention may delete. Each leadership begins with nothing allowed."""
        if self._retention_hold.leader_epoch != self.leader_epoch:
            self._retention_hold = RetentionHold(self.leader_epoch)
        return self._retention_hold

    @property
    def why_kept(self) -> str:
        """Why the leader keeps records that the topic's settings would delete, or ""."""
        hold = self.retention_hold
        return self.kept_for or (hold.cause if hold.is_waiting else "")

    def move_start(self, log_start_offset: int) -> None:
        """As leader, move the log start, at most to the high watermark.

        Unless the store is full, this does nothing while a follower that starts anew is sent the state at the log
        start, because that state is valid for one log start only (RetentionPause).
        """
        if self._dependencies.store_is_full() or not self.shell.retention_pause.holds():
            self.shell.move_start(log_start_offset)

    async def trim(self, log_start_offset: int | None, leader_epoch: int | None, timeout_s: float) -> int:
        """Delete all records below an offset, or all committed records if it is None.

        Returns the new log start once every in-sync replica has it. Raises NOT_LEADER, STALE_LEADER_EPOCH,
        INVALID_ARGUMENT and OFFSET_ABOVE_END. Raises LEADER_NOT_AVAILABLE if a new leader does not know yet how much is
        committed. Raises OUTCOME_UNKNOWN if the leadership ends, or the in-sync replicas do not confirm in time; the
        call may be repeated.
        """
        self._check_leading(leader_epoch)
        core = self.shell.leading()
        if log_start_offset is None or log_start_offset > core.log.high_watermark:
            self.latest(leader_epoch, common_pb2.ISOLATION_READ_UNCOMMITTED)  # rule 12: raises if the end is not known
        start = core.log.high_watermark if log_start_offset is None else log_start_offset
        if start < 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"partition {self.name}: offset {start} is negative")
        if start > core.log.high_watermark:
            text = f"partition {self.name}: offset {start} is above the high watermark {core.log.high_watermark}"
            raise PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(core.log.high_watermark)})
        if self.tier is None or self._dependencies.tiers is None:
            return await self.trim_log(start, timeout_s)
        deadline_s, leader = loop_s() + timeout_s, core.leader
        await self._dependencies.tiers.raise_start(self, start, timeout_s)  # rule 98
        if leader is not core.leader:
            text = f"partition {self.name}: its leadership ended before the trim was confirmed"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text)
        local_start = await self.trim_log(start, deadline_s - loop_s())
        return min(local_start, max(start, self.log_start_offset))

    async def trim_log(self, start: int, timeout_s: float) -> int:
        """Do the part of `trim` that concerns the disks. Return the local start."""
        core = self._check_leading(None)
        start = max(start, core.log.log_start_offset)  # an earlier trim, too, must be confirmed before it is returned
        leader, changed = core.leader, asyncio.Event()
        unsubscribe = self.on_progress(changed.set)
        self._trims += 1
        try:
            async with asyncio.timeout(timeout_s):
                while leader is not None and leader is core.leader and not leader.has_trimmed(start):
                    changed.clear()
                    self.shell.move_start(start)
                    await changed.wait()
        except TimeoutError:
            text = f"partition {self.name}: not every in-sync replica confirmed the new log start {start} in time"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None
        finally:
            self._trims -= 1
            unsubscribe()
        if leader is None or leader is not core.leader:
            text = f"partition {self.name}: its leadership ended before the trim was confirmed"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text)
        return start

    # ---- the coordinator of an internal topic's partition

    def note_fault(self) -> None:
        """Count that the partition's coordinator failed."""
        self._counters.note_fault(self.topic_name, self.key.partition, monotonic_ms())

    def give_up(self, leader_epoch: int) -> None:
        """End this leadership. Another in-sync replica leads next, or this one in a new leader epoch."""
        if self.is_leader and self.leader_epoch == leader_epoch:
            self._dependencies.resign(self.shell, leader_epoch)

    # ---- callbacks from ReplicaShell

    def advanced(self) -> None:
        """The high watermark, the durable end or the log start has moved."""
        core = self.shell.core
        if core is None:
            return
        if core.leader is not None:  # nothing waits for an answer at a follower
            log = core.log
            high_watermark, durable_end = log.high_watermark, log.durable_end
            self._producers.durable_end = durable_end
            self._replication_wait.look(durable_end, high_watermark)
            if self._in_sync and (reached := self._in_sync.reached(high_watermark)):
                self._succeed(reached)
            if self._local and (reached := self._local.reached(durable_end)):
                self.locally_acknowledged_end = durable_end
                self._succeed(reached)
            if self.participant.is_used:
                self.participant.advanced(high_watermark)
        if self._watchers:
            self._notify_watchers()

    def role_ended(self) -> None:
        """The role has ended. Appends that are not below the high watermark have an unknown outcome."""
        self._replication_wait.stop()
        text = "the leadership ended before the batch was committed"
        self._finish_all(Reason.OUTCOME_UNKNOWN, text)
        self.participant.close(PenstockError(Reason.OUTCOME_UNKNOWN, f"partition {self.name}: {text}"))
        self._producers.clear()
        self._notify_watchers()

    def role_began(self) -> None:
        """A role has begun, on a log whose state is known."""
        self._producers.clear()
        log = self.shell.log
        self.locally_acknowledged_end = 0
        self.compaction.on_copied()
        open_transactions = log.open_transactions() if log is not None and self.is_leader else []
        self.participant = PartitionTransactionManager(self, self._dependencies.registrar, open_transactions)
        self._notify_watchers()

    def append_failed(self, error: StorageError, *, pushed: bool) -> None:
        """A local write failed, and the log was cut to what is durable.

        If batches had been sent to followers, all waiting appends have an unknown outcome (rule 26). Otherwise only
        those that were cut fail. Batches that are durable here keep waiting for the followers, and may still be
        committed.
        """
        self._producers.clear()
        reason = Reason.STORE_FULL if isinstance(error, StoreFullError) else Reason.INTERNAL
        self.participant.cut(PenstockError(reason, f"partition {self.name}: the marker was not written: {error}"))
        if pushed:
            self._finish_all(Reason.OUTCOME_UNKNOWN, f"the local write failed after replication had begun: {error}")
            return
        end = self.log_end_offset
        self._fail(self._in_sync.above(end) + self._local.above(end), reason, f"the batch was not written: {error}")

    def _finish_all(self, reason: Reason, text: str) -> None:
        """Answer every waiting append: successfully if HW or durable end has reached it, otherwise with the error."""
        core = self.shell.core
        high_watermark, durable = (core.log.high_watermark, core.log.durable_end) if core is not None else (0, 0)
        committed, uncommitted = self._in_sync.drain(high_watermark)
        written, lost = self._local.drain(durable)
        self._succeed(committed + written)
        self._fail(uncommitted + lost, reason, text)


def _replicas_of(core: ReplicaCore) -> tuple[int, ...]:
    return () if core.view is None else core.view.replicas


def _load_producer(shell: ReplicaShell, producer_id: int) -> ProducerState | None:
    return None if shell.log is None else shell.log.producer(producer_id)


def _load_end(shell: ReplicaShell, producer_id: int) -> TransactionEnd | None:
    try:
        return None if shell.log is None else shell.log.transaction_end(producer_id)
    except DamagedBlockError:
        return None


def is_committed(isolation: int) -> bool:
    """Whether a reader gets only records of committed transactions."""
    return isolation == common_pb2.ISOLATION_READ_COMMITTED

"""Manages tiered storage for the partitions that this node leads: applies backups, trims and retention to their tiers.

A partition's tier is its records in remote storage. Backups write them, with an index of their segments. The tier's
pointer is the entry in the cluster's metadata that names this index and the partition's start offset. Loop thread only.

Invariant (rule 94): in a tiered partition, records are deleted by raising the start offset in its pointer, and the
local log's start follows. Only local retention moves the log's start alone. So the records between the two starts are
never deleted: the tier still has them. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from copy import copy
from dataclasses import dataclass
from itertools import islice, takewhile

from penstock.backup.errors import BackupError
from penstock.backup.formats.tier_format import (
    MAX_INDEX_BYTES,
    SEGMENT_MS,
    IndexEntry,
    TierIndex,
    parse_name,
    sequence_of,
)
from penstock.internal.v1 import controller_pb2
from penstock.internal.v1.metadata_pb2 import SetTiers, TierChange
from penstock.node.cluster.forwarding import after_write
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.cleaner import (
    RetentionClock,
    allowed_by_queues,
    default_retention_of,
    named_retention_of,
)
from penstock.node.partitions.cleanup.policy import RetentionPolicy, choose_log_start
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import backup_service_pb2 as pb
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED

ROUND_MS = 400
CHANGE_TIMEOUT_S = 5.0
CHANGES_AT_ONCE = 500
"""The most pointers in one command, and the most partitions that are examined in one step of the event loop."""
CHECK_MS, FAILED_CHECK_MS = 300_000, 5_000
"""How often a node checks that it can read one of its tiers, and how often it checks one that has failed. Requests cost
money, so the others are checked that often only while one fails."""


@dataclass(frozen=True, slots=True)
class TierManagerDependencies:
    """What the manager needs from the rest of the node."""

    view: MetadataCache
    partitions: Callable[[], Iterable[Partition]]
    change: Callable[[controller_pb2.ChangeTiersRequest, float], Awaitable[controller_pb2.ChangeTiersResponse]]
    """Sends a change of pointers to the controller, with a timeout in seconds."""
    wall: RetentionClock
    is_serving: Callable[[], bool]
    spawn: Callable[[Coroutine[None, None, None]], None]
    """Runs a coroutine as a background task."""


class TierManager:
    """The owner of a node's tiers. `location` is the setting `tier.location`, or "". Methods raise PenstockError."""

    def __init__(self, location: str, cache: TierCache, dependencies: TierManagerDependencies) -> None:
        self.location = location
        self.cache = cache
        self._node = dependencies
        self._wanted: dict[Partition, TierChange] = {}
        """The changes that retention has decided on since the last round."""
        self._checks: dict[Partition, float] = {}
        """When the last check of each tier has ended. It is infinite while one runs."""
        self._check_ms = float("-inf")
        """When the last check of a tier without a failure has begun."""
        self._searches: dict[Partition, tuple[RetentionPolicy, int]] = {}
        """With which retention and when a segment of format 1 was last searched for expired records."""
        self._due_ms = 0.0

    def tier_of(self, partition: Partition, topic: TopicInfo) -> PartitionTier | None:
        """Return the value for a replica's `tier` under the topic's settings: None if the topic is not tiered."""
        view = self._node.view
        if not (topic.config.is_tiered or topic.topic_id in view.image.tiers):
            return None
        shell = partition.shell  # the tier must not hold the partition, or a removed one would stay in memory
        return partition.tier or PartitionTier(
            shell,
            lambda: shell.owner.wake_readers(),  # noqa: PLW0108  the owner changes
            lambda: view.image,
            self.cache,
        )

    # ---- the start offset

    def expire(self, partition: Partition, start: int) -> None:
        """Schedule the deletion of the records below `start`, on behalf of retention."""
        if partition.is_leader and start > self._start_of(partition):
            self._wanted[partition] = self._change_of(partition, self._with_start(partition, start))

    async def raise_start(self, partition: Partition, start: int, timeout_s: float) -> None:
        """Raise the pointer's start and wait for the commit (rule 98). Raises OUTCOME_UNKNOWN and NOT_LEADER."""

        def decide() -> pb.TierPointer | None:
            tier = partition.tier
            is_done = tier is None or (self._has_start(partition) and tier.pointer.start_offset >= start)
            return None if is_done else self._with_start(partition, start)

        await self._change(partition, decide, loop_s() + timeout_s)

    def _has_start(self, partition: Partition) -> bool:
        """Return whether a pointer exists (its version is not 0) whose start offset is valid for this log.

        It is valid if the local log starts at or after it, or has the pointer's leader epoch at that offset.
        """
        pointer = (tier := _tier(partition)).pointer
        is_passed = pointer.start_offset <= partition.local_start
        return bool(pointer.version) and (is_passed or tier.log_has(pointer.start_offset, pointer.start_epoch))

    def _start_of(self, partition: Partition) -> int:
        """Return the start for the next pointer. It falls only after an unclean election (rule 96)."""
        pointer, local_start = _tier(partition).pointer, partition.announced_start
        if self._has_start(partition):
            return pointer.start_offset
        return min(pointer.start_offset, local_start) if pointer.version else local_start

    def _with_start(self, partition: Partition, start: int) -> pb.TierPointer:
        """Return a copy of the partition's pointer with its start raised to `start`."""
        pointer = copy(_tier(partition).pointer)
        pointer.topic_id, pointer.partition = partition.key
        start = max(start, self._start_of(partition))
        # An unchanged start keeps its epoch, which the log may no longer know.
        if start != pointer.start_offset or not self._has_start(partition):
            pointer.start_offset, pointer.start_epoch = start, partition.shell.leading().log.epochs.epoch_below(start)
        return pointer

    # ---- calls of backups

    def describe(self, partition: Partition) -> pb.DescribeTierResponse:
        """Return what a backup needs to continue a tier."""
        pointer, log, failure = _tier(partition).pointer, partition.shell.leading().log, _tier(partition).failure
        return pb.DescribeTierResponse(
            last_stable_offset=partition.latest(None, ISOLATION_READ_COMMITTED).offset,
            location=self.location,
            tier=pointer if pointer.version else None,
            start_offset=self._start_of(partition),
            local_start_offset=log.log_start_offset,
            local_base_offset=min(log.first_offset, log.log_start_offset),
            log_end_offset=log.log_end_offset,
            epochs=[
                pb.LeaderEpochStart(leader_epoch=epoch, start_offset=start) for epoch, start in log.epochs.starts()
            ],
            unreadable_offset=None if failure is None else failure.offset,
        )

    async def attach(self, partition: Partition, request: pb.AttachTierRequest, timeout_s: float) -> None:
        """Make an index the partition's tier, if this node can read it and it continues the log (rules 95, 96)."""
        deadline_s = loop_s() + timeout_s
        _check_request(partition, request)
        index = await self._read_index(partition, request)
        await self._change(partition, lambda: self._with_index(partition, request, index), deadline_s)
        _tier(partition).keep_index(index)
        # A restore has filled the log with empty batches, which stand for the tier's records: drop them.
        if request.HasField("restored_start_offset"):
            await partition.trim_log(index.end, deadline_s - loop_s())

    async def _read_index(self, partition: Partition, request: pb.AttachTierRequest) -> TierIndex:
        try:
            return await _tier(partition).load_index(request.index, request.index_size_bytes)
        except BackupError as error:
            text = f"the leader cannot read the index from its tier.location {self.location!r}: {error}"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from None

    def _with_index(
        self, partition: Partition, request: pb.AttachTierRequest, index: TierIndex
    ) -> pb.TierPointer | None:
        """Return the new pointer that attaches an index, or None if the metadata has it already."""
        old_pointer = _tier(partition).pointer
        if old_pointer.index == request.index:
            pointer = _with_backup_status(old_pointer, request)
            return None if pointer == old_pointer else pointer
        partition.latest(None, ISOLATION_READ_COMMITTED)  # raises until a new leader knows its followers' log starts
        if request.HasField("restored_start_offset") and not self._topic(partition).config.restoring:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"topic {partition.topic_name!r} is not being restored")
        pointer = self._with_start(partition, request.restored_start_offset)
        if problem := self._stale_part(partition, pointer, request) or _misfit(partition, pointer, index):
            raise PenstockError(Reason.EXPECTED_OFFSET_MISMATCH, f"partition {partition.name}: {problem}")
        sequence = request.catalog_sequence or sequence_of(request.index)
        pointer.index, pointer.index_size_bytes, pointer.sequence = request.index, request.index_size_bytes, sequence
        pointer.end_offset, pointer.end_epoch = index.end, index.end_epoch
        pointer.size_bytes, pointer.max_timestamp_ms = index.size_between(0, index.end), index.max_time_ms
        return _with_backup_status(pointer, request)

    def _stale_part(self, partition: Partition, pointer: pb.TierPointer, request: pb.AttachTierRequest) -> str:
        """Return why the request comes too late, or "" (rules 96, 112)."""
        committed = self._node.view.image.tier_location.sequence
        if request.catalog_sequence > committed:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the leader has not heard of this catalog yet")
        if request.catalog_sequence < committed and not self._topic(partition).config.is_attaching:
            return "a later backup, or one of a later version, has been made"
        is_replaced = not request.catalog_sequence and pointer.sequence != request.former_sequence
        return "another backup has changed its tier" if is_replaced else ""

    # ---- changes of the metadata

    def _topic(self, partition: Partition) -> TopicInfo:
        topic = self._node.view.image.topics.get(partition.key.topic_id)
        if topic is None or not partition.is_leader:
            raise PenstockError(Reason.NOT_LEADER, f"this node does not lead partition {partition.name}")
        return topic

    def _change_of(self, partition: Partition, pointer: pb.TierPointer) -> TierChange:
        config_epoch = self._topic(partition).config_epoch
        return TierChange(tier=pointer, leader_epoch=partition.leader_epoch, config_epoch=config_epoch)

    async def _change(
        self, partition: Partition, decide: Callable[[], pb.TierPointer | None], deadline_s: float
    ) -> None:
        """Propose the pointer that `decide` returns, again and again until it returns None."""
        may_have_written = False
        while True:
            with after_write(may_have_written=may_have_written):
                self._topic(partition)
            if (pointer := decide()) is None:
                return
            with after_write(may_have_written=(may_have_written := True)):
                await self._propose([self._change_of(partition, pointer)], deadline_s - loop_s())
            partition.wake_readers()

    async def _propose(self, changes: Sequence[TierChange], timeout_s: float) -> None:
        """Propose changes, and wait until this node's metadata shows them, or the state that made them fail."""
        deadline_s = loop_s() + timeout_s
        request = controller_pb2.ChangeTiersRequest(change=SetTiers(changes=changes))
        try:
            async with asyncio.timeout_at(deadline_s):
                response = await self._node.change(request, timeout_s)
            await self._node.view.wait_for(response.metadata_version, deadline_s - loop_s())
        except TimeoutError:
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "there was no answer in time") from None

    # ---- rounds

    def tick(self, now_ms: int) -> None:
        """Begin a round of retention and checks if one is due. Called every few hundred ms, with the monotonic time."""
        self.cache.tick()
        if now_ms >= self._due_ms and (self._node.view.image.tiers or self._wanted or self._checks):
            self._due_ms = float("inf")
            self._node.spawn(self._timed_round())

    async def _timed_round(self) -> None:
        try:
            await self._round()
        finally:
            self._due_ms = monotonic_ms() + ROUND_MS

    async def _round(self) -> None:
        tiered = [one for one in self._node.partitions() if one.tier is not None]
        for count, partition in enumerate(tiered, 1):
            if partition.tier is not None and not partition.is_leader:
                partition.tier.forget()
            elif partition.tier is not None and self._node.is_serving():
                self._look(partition, partition.tier)
            if count % CHANGES_AT_ONCE == 0:
                await asyncio.sleep(0)
        self._checks = {one: ended_ms for one, ended_ms in self._checks.items() if one.is_leader}
        self._searches = {one: last for one, last in self._searches.items() if one.is_leader}
        if self._node.is_serving():
            self._start_checks([one for one in tiered if one.is_leader])
        while self._wanted:
            changes = {one: self._wanted.pop(one) for one in list(islice(self._wanted, CHANGES_AT_ONCE))}
            with contextlib.suppress(PenstockError):  # retention decides again
                await self._propose(list(changes.values()), CHANGE_TIMEOUT_S)
            for partition in changes:
                partition.wake_readers()

    def _look(self, partition: Partition, tier: PartitionTier) -> None:
        """Move the log start up to the pointer's, and apply retention."""
        if self._has_start(partition) and tier.pointer.start_offset > partition.local_start:
            partition.move_start(tier.pointer.start_offset)
        if partition.log_start_offset < partition.local_start:
            self._apply_retention(partition, tier)
            self._apply_retention(partition, tier, is_default=True)

    def _start_checks(self, led: Sequence[Partition]) -> None:
        """Check the tiers that have failed, and of the others the one whose turn it is."""
        now_ms, tiers = monotonic_ms(), {one: one.tier for one in led if one.tier is not None}

        def ended_ms(partition: Partition) -> float:
            return self._checks.get(partition, float("-inf"))

        failed = [one for one, tier in tiers.items() if tier.failure is not None]
        others = [one for one, tier in tiers.items() if tier.failure is None and one.log_start_offset < one.local_start]
        others = [one for one in others if now_ms >= ended_ms(one) + CHECK_MS]
        if not failed:
            others = sorted(others, key=ended_ms)[:1] if now_ms >= self._check_ms + CHECK_MS else []
        self._check_ms = now_ms if others else self._check_ms
        for partition in [*others, *(one for one in failed if now_ms >= ended_ms(one) + FAILED_CHECK_MS)]:
            self._checks[partition] = float("inf")
            self._node.spawn(self._check(partition, tiers[partition]))

    async def _check(self, partition: Partition, tier: PartitionTier) -> None:
        try:
            with contextlib.suppress(PenstockError):  # the leadership has ended
                await tier.check(partition.log_start_offset, partition.local_start)
        finally:
            self._checks[partition] = monotonic_ms()

    def _apply_retention(self, partition: Partition, tier: PartitionTier, *, is_default: bool = False) -> None:
        """Expire whole segments of the tier. Once only local records are left, the log cleaner applies retention."""
        retention_of = default_retention_of if is_default else named_retention_of
        retention, log = retention_of(self._topic(partition).config), partition.shell.log
        if retention.is_unlimited or log is None or (index := tier.loaded_index()) is None:
            return
        # `end` is the offset up to which the tier and the log have the same records.
        start, end = partition.log_start_offset, index.common_end(tier.epoch_end)
        if (first := tier.first_segments(index, start)) is None:
            return
        state, now_ms = log.state, self._node.wall.trusted_ms()
        segments = [*takewhile(lambda one: one.start < state.log_start_offset, first.segments)]

        def expire(below: int, other_bytes: int) -> None:
            size_bytes = max(0, index.size_between(start, below) - first.deleted_bytes) + other_bytes
            choice = choose_log_start(segments, size_bytes, below, retention, now_ms)
            if (offset := choice.log_start_offset) is not None:
                offset = allowed_by_queues(self._node.view.image, partition, offset) if is_default else offset
                if offset > start:
                    self.expire(partition, offset)

        # A record's size in a segment differs from its size in the log. So each of two totals counts a record only
        # once, and drops only segments that it has counted. The first is the size of the tier. The second includes the
        # records that still wait for a backup, and applies only if all of them are committed.
        expire(end, 0)
        if state.log_end_offset <= partition.high_watermark and partition not in self._wanted:
            expire(min(end, state.log_start_offset), state.size_bytes)
        if is_default:  # such a topic is newer than format 1
            return
        if segments and not segments[0].saved_ms and now_ms is not None and partition not in self._wanted:
            self._search_daily(partition, segments[0], retention, now_ms)

    def _search_daily(self, partition: Partition, segment: IndexEntry, retention: RetentionPolicy, now_ms: int) -> None:
        """Expire the old records of a segment of format 1, whose times may span years."""
        last_retention, last_ms = self._searches.get(partition, (None, 0))
        if retention.retention_ms is None or (last_retention == retention and now_ms < last_ms + SEGMENT_MS):
            return
        self._searches[partition] = retention, now_ms
        end = min(segment.end, partition.local_start)
        first_kept_ms = retention.pause.first_kept(now_ms - retention.retention_ms)

        async def search() -> None:
            leader_epoch = partition.leader_epoch
            try:
                found = await _tier(partition).find(partition.log_start_offset, end, first_kept_ms)
                is_unchanged = named_retention_of(self._topic(partition).config) == retention
                if partition.leader_epoch == leader_epoch and is_unchanged:
                    self.expire(partition, end if found is None else found[0])
            except PenstockError:
                self._searches[partition] = retention, now_ms - SEGMENT_MS + CHECK_MS

        self._node.spawn(search())


def _tier(partition: Partition) -> PartitionTier:
    if partition.tier is None:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"topic {partition.topic_name!r} does not have remote_storage")
    return partition.tier


def _with_backup_status(old_pointer: pb.TierPointer, request: pb.AttachTierRequest) -> pb.TierPointer:
    """Return a copy of a pointer with what the backup reports: lost segments, and whether backups fail."""
    pointer = copy(old_pointer)
    pointer.missing_end_offset, pointer.is_backup_failing = request.missing_end_offset, request.is_backup_failing
    return pointer


def _check_request(partition: Partition, request: pb.AttachTierRequest) -> None:
    """Raise INVALID_ARGUMENT unless a request names an index that may be the partition's. It may have none now."""
    if request.catalog_sequence and not request.index:
        return
    name = parse_name(request.index)
    is_own = name is not None and name.is_index and (name[:2] == partition.key or not name.topic_id)
    if (
        name is None
        or not is_own
        or not request.former_sequence < name.sequence <= (request.catalog_sequence or name.sequence)
    ):
        raise PenstockError(Reason.INVALID_ARGUMENT, "index is not the name of a later index of this partition")
    if not 0 < request.index_size_bytes <= MAX_INDEX_BYTES:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"index_size_bytes is not in 1..{MAX_INDEX_BYTES}")


def _misfit(partition: Partition, pointer: pb.TierPointer, index: TierIndex) -> str:
    """Return why an index cannot replace the attached one, or "". `pointer` already has its new start offset."""
    tier, start = _tier(partition), pointer.start_offset
    if index.start > start or max(index.end, start) < partition.announced_start:
        return f"the index lacks a part of offsets {start} to {partition.announced_start - 1}"
    if index.common_end(tier.epoch_end) < index.end:
        return "its log has other records than the index"
    # A shorter index is refused while the log agrees with the attached one up to its end.
    if max(index.end, start) < pointer.end_offset and tier.log_has(pointer.end_offset, pointer.end_epoch):
        return f"the index ends before its tier, which has offset {pointer.end_offset - 1}"
    return ""

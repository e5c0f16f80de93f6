"""Reads and searches one partition's records in tiered storage (its "tier"), on its leader. Loop thread only.

The tier's pointer in the metadata names an index, which lists segments and further indexes. A segment has blocks of
batches, and ends with a table of these blocks. The location is the bucket or folder that holds them all.

Invariants: a record is returned only if the log and the tier have the same leader epochs up to it (rule 102). A record
that cannot be read causes an error that clients retry; it is never skipped (rule 101). The rules are in
docs/internals/replication-rules.md.
"""

import asyncio
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import AsyncGenerator, Callable, Hashable, Sequence
from contextlib import aclosing
from functools import partial
from itertools import islice, takewhile
from typing import NamedTuple

from penstock.backup.errors import BackupError
from penstock.backup.formats import tier_format
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import StoredIndexes
from penstock.backup.formats.tier_format import (
    Block,
    IndexEntry,
    TierIndex,
    agreed_end,
    batches_of,
    blocks_of,
    checked_batches,
)
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.requests import PartitionReadRequest
from penstock.node.partitions.tier.cache import WINDOW, Part, TierCache, Wake
from penstock.node.process.clock import loop_s, monotonic_ms, wait_with_timeout
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import check_payload
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import LogBatch
from penstock.storage.search import records_of
from penstock.v1.backup_service_pb2 import TierPointer
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_CREATE

WAIT_S = 5.0
"""The timeout of a read that waits for a load. The load continues, and the next attempt finds its result."""
BATCH_BYTES, BLOCK_ROW_BYTES = 400, 200
"""The memory that a batch takes in addition to its payload, and the memory of one row of a table of blocks."""
SEARCH_ENTRIES = 1_000
"""How many index entries a search examines in one step of the event loop."""
ANSWERS = 32
"""How many answers of searches a partition remembers."""
FIRST_SEGMENTS = 32
"""How many segments from the start of a partition on are kept in memory for retention."""
NO_POINTER, NO_INDEX = TierPointer(), TierIndex()


class TierFailure(NamedTuple):
    """Why an offset cannot be read from the tier, and since when (monotonic ms)."""

    offset: int
    text: str
    since_ms: int


class FirstSegments(NamedTuple):
    """The next segments that retention may delete."""

    segments: Sequence[IndexEntry]
    deleted_bytes: int
    """The size of the segments before them that the attached index still counts."""


class PartitionTier:
    """The records of a replica's partition below the start of its log. `wake` wakes the partition's readers."""

    def __init__(self, shell: ReplicaShell, wake: Wake, image: Callable[[], MetadataImage], cache: TierCache) -> None:
        self._shell = shell
        self._wake = wake
        self._image = image
        self._cache = cache
        self._index = NO_INDEX
        """The attached index. The leader keeps it outside the cache, since retention uses it all the time."""
        self._first: tuple[IndexEntry, FirstSegments] | None = None
        """The first segments, with the entry of the attached index that stands for them."""
        self._answers: OrderedDict[tuple[int, int], tuple[int, int]] = OrderedDict()
        """What searches have found, by their first offset and their time."""
        self._answers_of: object = None
        """The leadership in which they were found. Another one may have other records."""
        self.failure: TierFailure | None = None
        """The first failure since `check` last succeeded."""

    # ---- the pointer and the log

    @property
    def pointer(self) -> TierPointer:
        """The tier's pointer in the metadata. Its version is 0 if there is none."""
        key = self._shell.key
        return self._image().tiers.get(key.topic_id, {}).get(key.partition, NO_POINTER)

    def log_start(self, local_start: int) -> int:
        """Return the first offset that clients can read (rule 94)."""
        pointer = self.pointer
        return min(pointer.start_offset, local_start) if pointer.version else local_start

    def log_has(self, offset: int, leader_epoch: int) -> bool:
        """Return whether the log's record before `offset` has this epoch.

        The epochs are known only for offsets from the log start on.
        """
        core = self._shell.core
        return (
            core is not None
            and offset <= core.log.log_end_offset
            and core.log.epochs.epoch_below(offset) == leader_epoch
        )

    def epoch_end(self, leader_epoch: int) -> int | None:
        """Return the log's end offset for a leader epoch, or None if it has no record of that epoch."""
        epoch_end = self._shell.leading().log.epochs.end_for_consumer(leader_epoch)
        return epoch_end.end_offset if epoch_end is not None and epoch_end.leader_epoch == leader_epoch else None

    def saved_end(self) -> int:
        """Return the offset below which the leader may delete records from the disks (rule 93)."""
        if self.failure is not None or self.lacks_segments:
            return 0
        index = self.loaded_index()
        return index.end if index is not None and self.log_has(index.end, index.end_epoch) else 0

    @property
    def lacks_segments(self) -> bool:
        """Whether the last backup has found that the location has lost records which are still kept."""
        return self.pointer.missing_end_offset > self.pointer.start_offset

    @property
    def is_being_attached(self) -> bool:
        """Whether the log has only the empty batches of a restore, which stand for the records of the tier."""
        topic, log = self._image().topics.get(self._shell.key.topic_id), self._shell.log
        if topic is None or not topic.config.is_attaching or log is None:
            return False
        return not log.state.record_count and log.state.log_start_offset < log.state.log_end_offset

    # ---- the index

    def loaded_index(self) -> TierIndex | None:
        """Return the attached index, or None if it is still being loaded or cannot be loaded."""
        try:
            return self._get_index(None)
        except BackupError:
            return None

    def keep_index(self, index: TierIndex) -> None:
        """Keep the index to which the pointer was just set, so that it need not be loaded again."""
        self._index = index

    async def load_index(self, path: str, size: int) -> TierIndex:
        """Return the partition's index in an object. Partitions share the load of a catalog. Raises BackupError."""
        if not path or path == self._index.path:
            return self._index if path else NO_INDEX
        return (await self._until(partial(self._cache.get, _indexes_part(path, size)))).index(LogId(*self._shell.key))

    def forget(self) -> None:
        """Drop what only a leader needs."""
        self._index, self._first, self.failure = NO_INDEX, None, None
        self._answers.clear()

    def _get_index(self, wake: Wake | None) -> TierIndex | None:
        pointer = self.pointer
        if pointer.index != self._index.path:
            if not pointer.index:
                return NO_INDEX
            stored = self._cache.get(_indexes_part(pointer.index, pointer.index_size_bytes), wake)
            if stored is None:
                return None
            self._index = stored.index(LogId(*self._shell.key))
        return self._index

    def _below(self, entry: IndexEntry, wake: Wake | None) -> TierIndex | None:
        """Return the index for which an entry stands, or None while it loads."""
        log = LogId(entry.topic_id, self._shell.key.partition)
        stored = self._cache.get(_indexes_part(entry.path(log.partition), entry.object_bytes), wake)
        return None if stored is None else stored.index(log)

    def _segment_at(self, offset: int, wake: Wake | None) -> IndexEntry | None:
        """Return an offset's segment, or None while an index loads. Raises BackupError unless it matches the log."""
        index = self._get_index(wake)
        while index is not None:
            entry = next(index.entries(offset), None)
            if (
                entry is None
                or offset < entry.start
                or (not entry.height and offset >= agreed_end(entry, self.epoch_end))
            ):
                raise BackupError(
                    "the tier and the log do not continue each other here; `penstock backup create` says more"
                )
            if not entry.height:
                return entry
            index = self._below(entry, wake)
        return None

    def first_segments(self, index: TierIndex, start: int) -> FirstSegments | None:
        """Return the segments of the attached index from an offset on, or None while they are not loaded."""
        top = next(index.entries(start), None)
        if top is None or not top.height:
            return FirstSegments(_segments_from(index, start), 0)
        if (
            self._first is None
            or self._first[0] != top
            or not self._first[1].segments[0].start <= start < self._first[1].segments[-1].end
        ):
            try:
                if (loaded := self._load_first(top, start)) is None:
                    return None
            except BackupError:  # `check` reports it
                return None
            self._first = top, loaded
        segments, deleted_bytes = self._first[1]
        deleted_bytes += sum(one.size_bytes for one in segments if one.end <= start)
        return FirstSegments([one for one in segments if one.end > start], deleted_bytes)

    def _load_first(self, entry: IndexEntry, start: int) -> FirstSegments | None:
        deleted_bytes = 0
        while (index := self._below(entry, None)) is not None:
            deleted_bytes, entry = deleted_bytes + index.size_between(0, start), next(index.entries(start))
            if not entry.height:
                return FirstSegments(_segments_from(index, start), deleted_bytes)
        return None

    # ---- reads

    async def read(self, request: PartitionReadRequest, end: int) -> list[LogBatch]:
        """Return the batches from the one with the requested offset up to `end`. Raises LEADER_NOT_AVAILABLE.

        A request that names its `reader` never waits. It gets [] while the batches are loaded, and is woken afterwards.
        """
        attempt = partial(self._read, request, end)
        try:
            return await self._until(attempt) if request.reader is None else attempt(self._wake) or []
        except BackupError as error:
            raise self._failed(request.offset, error) from None

    def _read(self, request: PartitionReadRequest, end: int, wake: Wake) -> list[LogBatch] | None:
        found = self._block_at(request.offset, wake)
        batches = None if found is None else self._cache.get(found.part, wake, request.reader)
        if found is None or batches is None:
            return None
        end, bytes_left, result = min(end, found.common_end), request.max_bytes, list[LogBatch]()
        for batch in batches[bisect_left(batches, request.offset, key=lambda one: one.last_offset) :]:
            bytes_left -= len(batch.payload)
            if batch.base_offset >= end or (result and bytes_left < 0):
                break
            if batch.leader_epoch == found.leader_epoch and batch.last_offset < found.common_end:
                result.append(batch)
            else:  # give it the index's epoch (rule 104), and end it at `common_end`, which only empty batches cross
                last_offset = min(batch.last_offset, found.common_end - 1)
                result.append(batch._replace(last_offset=last_offset, leader_epoch=found.leader_epoch))
        # If the reader is done with this block, the cache may evict it, and load the next ones.
        if result[-1].last_offset + 1 >= min(end, found.end):
            self._cache.release(found.part)
            if request.reader is not None:
                self._read_ahead(found.end, end, request.reader)
        return result

    def _read_ahead(self, offset: int, end: int, reader: Hashable) -> None:
        try:
            for _ in range(WINDOW):
                block = self._block_at(offset, None) if offset < end and self._cache.may_read_ahead(reader) else None
                if block is None:
                    return
                self._cache.get(block.part, None, reader)
                offset = block.end
        except BackupError:  # the reader gets the error when it reaches this block
            return

    def _block_at(self, offset: int, wake: Wake | None) -> _FoundBlock | None:
        """Find the block with this offset. Return None while its index or table is loading. Raises BackupError."""
        entry = self._segment_at(offset, wake)
        blocks = None if entry is None else self._blocks(entry, wake)
        if entry is None or blocks is None:
            return None
        block = blocks[bisect_right(blocks, offset, key=lambda one: one.end)]
        return _FoundBlock(
            self._block_part(entry, block), block.end, entry.leader_epoch, agreed_end(entry, self.epoch_end)
        )

    def _blocks(self, entry: IndexEntry, wake: Wake | None) -> list[Block] | None:
        """Return the table of a segment, or None while it loads. A small segment is read as one block."""
        if _is_small(entry):
            return [Block(entry.end, entry.max_time_ms, 0, entry.size_bytes, 0)]
        path, position = entry.path(self._shell.key.partition), entry.position + entry.size_bytes - entry.table_bytes
        return self._cache.get(
            Part(path, position, entry.table_bytes, partial(_parse_table, path), is_directory=True), wake
        )

    def _block_part(self, entry: IndexEntry, block: Block) -> Part[list[LogBatch]]:
        path = entry.path(self._shell.key.partition)
        read = partial(checked_batches, path, entry) if _is_small(entry) else partial(batches_of, path, block)
        return Part(path, entry.position + block.position, block.size, partial(_parse_block, read))

    # ---- searches

    async def find(self, start: int, end: int, timestamp_ms: int) -> tuple[int, int] | None:
        """Return offset and timestamp of the first record of [start, end) at or after a time.

        Raises LEADER_NOT_AVAILABLE.
        """
        if start >= end or (timestamp_ms > self.pointer.max_timestamp_ms and end <= self.pointer.end_offset):
            return None
        question, leader = (start, timestamp_ms), self._shell.leading().leader
        if self._answers_of is not leader:
            self._answers, self._answers_of = OrderedDict(), leader
        if (known := self._answers.get(question)) is not None:
            return known if known[0] < end else None
        try:
            offset_and_time = await self._search(start, end, timestamp_ms)
        except BackupError as error:
            raise self._failed(start, error) from None
        if offset_and_time is not None and self._answers_of is leader:
            self._answers[question] = offset_and_time
            if len(self._answers) > ANSWERS:
                self._answers.popitem(last=False)
        return offset_and_time

    async def _search(self, start: int, end: int, timestamp_ms: int) -> tuple[int, int] | None:
        index, offset_and_time = await self._until(self._get_index), None
        async with aclosing(self._candidates(index, start, end, timestamp_ms)) as entries:
            async for entry in entries:
                if offset_and_time := await self._find_in(entry, start, end, timestamp_ms):
                    break
        # No record before the answer may be missing. If the log has the last one, it has all before it.
        if start < index.start:
            await self._until(partial(self._segment_at, start))
        await self._until(partial(self._segment_at, end - 1 if offset_and_time is None else offset_and_time[0]))
        return offset_and_time

    async def _candidates(
        self, index: TierIndex, start: int, end: int, timestamp_ms: int
    ) -> AsyncGenerator[IndexEntry]:
        """Yield the segments of [start, end) that have a record at or after a time."""
        for count, entry in enumerate(takewhile(lambda one: one.start < end, index.entries(start)), 1):
            if entry.max_time_ms >= timestamp_ms and entry.height:
                below = await self._until(partial(self._below, entry))
                async with aclosing(self._candidates(below, start, end, timestamp_ms)) as entries:
                    async for segment in entries:
                        yield segment
            elif entry.max_time_ms >= timestamp_ms:
                yield entry
            if count % SEARCH_ENTRIES == 0:
                await asyncio.sleep(0)

    async def _find_in(self, entry: IndexEntry, start: int, end: int, timestamp_ms: int) -> tuple[int, int] | None:
        for block in await self._until(partial(self._blocks, entry)):
            if block.end <= start or block.max_time_ms < timestamp_ms:
                continue
            for batch in await self._until(partial(self._cache.get, self._block_part(entry, block))):
                if batch.last_offset >= start and batch.max_time_ms >= timestamp_ms and batch.header.record_count:
                    for offset, time_ms in records_of(self._shell.key, batch):
                        if start <= offset < min(end, entry.end) and time_ms >= timestamp_ms:
                            return offset, time_ms
        return None

    # ---- failures

    async def check(self, start: int, end: int) -> None:
        """Find out whether the offsets of [start, end) can be read, at the cost of a few small requests.

        It checks the index, the oldest segment, which a bucket's lifecycle rules delete first, and the offset that has
        failed.
        """
        failed_offset = None if self.failure is None or not start <= self.failure.offset < end else self.failure.offset
        offset = start
        try:
            if start < end:
                entry = await self._until(partial(self._segment_at, start))
                # Reading the last byte of an object proves that it exists and has its full size.
                await self._cache.fetch(entry.path(self._shell.key.partition), entry.stored_bytes - 1, 1)
                await self._cache.fetch(self.pointer.index, self.pointer.index_size_bytes - 1, 1)
                await self._until(partial(self._segment_at, offset := end - 1))
            if failed_offset is not None:
                await self._until(partial(self._read, PartitionReadRequest(offset := failed_offset, 1, 0), end))
        except BackupError as error:
            self.failure = TierFailure(
                offset, str(error), monotonic_ms() if self.failure is None else self.failure.since_ms
            )
        else:
            self.failure = None

    def _failed(self, offset: int, error: BackupError) -> PenstockError:
        self.failure = self.failure or TierFailure(offset, str(error), monotonic_ms())
        text = f"partition {self._shell.name}: offset {offset} cannot be read from the tier now: {error}"
        return PenstockError(Reason.LEADER_NOT_AVAILABLE, text)

    async def _until[Found](self, attempt: Callable[[Wake], Found | None]) -> Found:
        """Repeat `attempt` at each wake-up until it has a result. Raises BackupError after WAIT_S, and NOT_LEADER."""
        woken, began_s = asyncio.Event(), loop_s()
        deadline_s = began_s + (0 if self._cache.is_silent else WAIT_S)
        while True:
            if self._shell.core is None or self._shell.core.leader is None:
                raise PenstockError(Reason.NOT_LEADER, f"this node does not lead partition {self._shell.name}")
            if (result := attempt(woken.set)) is not None:
                return result
            if loop_s() >= deadline_s and self._cache.answered_s > began_s:  # other requests are ahead of this one
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"partition {self._shell.name}: its tier is loading")
            if loop_s() >= deadline_s:
                self._cache.is_silent = True
                raise BackupError("the location does not answer in time")
            await wait_with_timeout(woken, deadline_s - loop_s())
            woken.clear()


class _FoundBlock(NamedTuple):
    """A block with its end offset and leader epoch, and the offset up to which the tier matches the log."""

    part: Part[list[LogBatch]]
    end: int
    leader_epoch: int
    common_end: int


def is_of_deleted_topic(path: str, image: MetadataImage) -> bool:
    """Return whether the name of an object has a topic that the cluster lacks."""
    name = tier_format.parse_name(path)
    return name is not None and bool(name.topic_id) and name.topic_id not in image.topics


def _segments_from(index: TierIndex, start: int) -> list[IndexEntry]:
    return [*islice(takewhile(lambda one: not one.height, index.entries(start)), FIRST_SEGMENTS)]


def _is_small(entry: IndexEntry) -> bool:
    return entry.size_bytes <= tier_format.BLOCK_BYTES


def _indexes_part(path: str, size: int) -> Part[StoredIndexes]:
    """Return a whole catalog or index as a Part: a byte range of an object with its parser, which the cache loads."""

    async def parse(data: bytes) -> tuple[StoredIndexes, int]:
        stored = await in_thread(Work.CONVERT, StoredIndexes, path, data)
        return stored, stored.size_bytes

    return Part(path, 0, size, parse, is_directory=True)


async def _parse_table(path: str, data: bytes) -> tuple[list[Block], int]:
    blocks = blocks_of(path, data)
    return blocks, BLOCK_ROW_BYTES * len(blocks)


async def _parse_block(read: Callable[[bytes], Sequence[StoredBatch]], data: bytes) -> tuple[list[LogBatch], int]:
    batches = []
    for one in read(data):
        payload, timestamp_type = one.kafka_batch or one.batch, one.timestamp_type or TIMESTAMP_TYPE_CREATE
        position = one.base_offset, one.last_offset, one.leader_epoch, one.append_time_ms
        batches.append(LogBatch(*position, check_payload(payload), payload, timestamp_type))
    return batches, len(data) + BATCH_BYTES * len(batches)

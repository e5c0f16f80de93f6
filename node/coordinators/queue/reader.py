"""Reads the records that a queue delivers: fetches batches from the partition's leader, and splits them into records.

A batch may be far larger than a read has asked for, above all once it is decompressed. To bound the memory of a node,
there are two kinds of read:

- A *tail read* waits for new records at the end of a log. Every partition may have one at the same time, so a tail
  read stays small: it stops before a batch that is above its `max_bytes`, or that expands to more than AT_ONCE_BYTES.
  The reads that only ask where a log starts and ends are of this kind too.
- A *backlog read* fetches records that are known to be there, such as the batch that a tail read has left. It accepts
  a batch of any size, so only a few backlog reads run at a time.

Loop thread only.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from enum import Enum, auto

from penstock.internal.v1 import queues_pb2 as pb
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.coordinators.queue.contents import BatchSplitter, JobContent, without_content
from penstock.node.coordinators.queue.partition import NO_EPOCH
from penstock.node.coordinators.queue.reads import QueueRead, ReadResult
from penstock.node.partitions.batch_formats import AT_ONCE_BYTES
from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.transcoding import PIECE_RECORDS

KEPT_RECORDS = 20_000
KEPT_BYTES = 8 * 1024 * 1024
"""A read ends with the record that reaches one of these limits, even in the middle of a batch."""
TAIL_KEPT_BYTES = 256 * 1024
"""Takes the place of KEPT_BYTES in a tail read."""
RECORDS_BYTES = 256 * 1024
"""How many bytes of batches `QueueSourceReader.records` asks for."""
BACKLOG_READS_PER_LEADER = 4
"""The limit on concurrent backlog reads. Each leader has its own, so that a leader that hangs holds up no other.

A topic gets only a share of the limit, because its reads may hang too: in its tier, or on a damaged disk.
"""


class _Kept(Enum):
    """How much of a batch a read has kept."""

    ALL = auto()
    PART = auto()
    """The read has reached its limits within the batch."""
    NOTHING = auto()
    """The batch expands too much for a tail read."""


class QueueSourceReader:
    """The reader of all queues of a node. Its methods raise PenstockError, and do not retry.

    `ask` sends one request to a partition's leader. `leader_of` returns the leader of a topic's partition.
    """

    def __init__(
        self,
        ask: Callable[[pb.QueueReadRequest], Awaitable[pb.QueueReadResponse]],
        leader_of: Callable[[bytes, int], int] = lambda _topic_id, _partition: 0,
    ) -> None:
        self.ask = ask
        self._leader_of = leader_of
        self._large_batch_lock = asyncio.Lock()
        """Held while a large batch is decompressed and split, which may take 128 MiB."""
        self._slots_by_leader: dict[int, SharedSlots] = defaultdict(lambda: SharedSlots(BACKLOG_READS_PER_LEADER))

    async def read(self, read: QueueRead) -> ReadResult:
        """Make a read that the queue's `ReadPlanner` has planned."""
        topic_id, partition, offset = read.letter or (read.partition.topic_id, read.partition.index, read.offset)
        request = pb.QueueReadRequest(
            topic_id=topic_id,
            partition=partition,
            offset=offset,
            last_fetched_epoch=None if read.last_epoch == NO_EPOCH else read.last_epoch,
            max_bytes=read.max_bytes,
            wait_ms=read.wait_ms,
            known_start=read.known_start,
            known_end=read.known_end,
            peek=read.peeks,
        )
        if read.is_backlog:
            request.asks_again = True  # the planner repeats an empty read, so the leader need not wait for its tier
            return await self._read_backlog(request)
        return await self._read_tail(request)

    async def records(self, topic_id: bytes, partition: int, offset: int, *, restoring: bool = False) -> ReadResult:
        """Return some records from an offset on, or from the log start if that is higher.

        This is a backlog read that waits for records in a tier. With `restoring`, the topic may be in a restore.
        """
        request = pb.QueueReadRequest(topic_id=topic_id, partition=partition, offset=offset, max_bytes=RECORDS_BYTES)
        request.while_restoring = restoring
        return await self._read_backlog(request)

    async def records_at(self, topic_id: bytes, partition: int, offsets: Collection[int]) -> dict[int, JobContent]:
        """Return the records at these offsets, as far as the log has them."""
        contents: dict[int, JobContent] = {}
        missing = sorted(offsets)
        while missing:
            try:
                result = await self.records(topic_id, partition, missing[0])
            except PenstockError as error:
                if error.reason is not Reason.OFFSET_ABOVE_END:
                    raise
                break
            read_up_to = max(result.next_offset, result.log_start_offset)
            if read_up_to <= missing[0]:
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the record of a dead letter cannot be read yet")
            contents |= {content.offset: content for content in result.contents if content.offset in offsets}
            missing = [offset for offset in missing if offset >= read_up_to]
        return contents

    async def _read_tail(self, request: pb.QueueReadRequest) -> ReadResult:
        request.is_strict = True  # the leader sends no batch above `max_bytes`
        return await self._fetch(request, is_backlog=False)

    async def _read_backlog(self, request: pb.QueueReadRequest) -> ReadResult:
        slots = self._slots_by_leader[self._leader_of(request.topic_id, request.partition)]
        async with slots.slot(request.topic_id):
            return await self._fetch(request, is_backlog=True)

    async def _fetch(self, request: pb.QueueReadRequest, *, is_backlog: bool) -> ReadResult:
        """Ask the leader, and keep the records of its batches until the read reaches a limit."""
        response = await self.ask(request)
        first_offset = max(request.offset, response.log_start_offset)
        records = _KeptRecords(first_offset, KEPT_BYTES if is_backlog else TAIL_KEPT_BYTES)
        next_offset, last_epoch = -1, NO_EPOCH
        for batch in response.batches:
            kept = await self._keep_batch(batch, records, is_backlog=is_backlog)
            if kept is _Kept.NOTHING:
                break
            last_offset = batch.last_offset if kept is _Kept.ALL else records.contents[-1].offset
            next_offset, last_epoch = last_offset + 1, batch.leader_epoch
            if records.is_full:
                break
        peeked_ms = response.peeked_append_time_ms if response.HasField("peeked_append_time_ms") else None
        return ReadResult(
            log_start_offset=response.log_start_offset,
            end_offset=response.last_stable_offset,
            contents=records.contents,
            next_offset=next_offset,
            last_epoch=last_epoch,
            peeked_append_time_ms=peeked_ms,
            high_watermark=response.high_watermark,
        )

    async def _keep_batch(self, batch: StoredBatch, records: _KeptRecords, *, is_backlog: bool) -> _Kept:
        """Add a batch's records to `records`. A placeholder stands for what is not readable, so the queue goes on."""
        if not batch.batch:  # the leader sends no payload for a batch without records
            return _Kept.ALL
        try:
            splitter = BatchSplitter(batch)
            if (data := _decompress_if_small(splitter)) is not None:
                return await records.add_batch(splitter, data)
            if not is_backlog:
                return _Kept.NOTHING
            async with self._large_batch_lock:
                return await records.add_batch(splitter, await in_thread(Work.CONVERT, splitter.decompress))
        except InvalidBatchError as error:
            records.add_placeholder(batch, error)
            return _Kept.ALL


def _decompress_if_small(splitter: BatchSplitter) -> bytes | None:
    """Return the bytes of a batch's records, or None if there are too many to decompress them on the event loop.

    Damaged compression also gives None, because it raises the same error. Only an attempt without this limit tells.
    """
    try:
        return splitter.decompress(AT_ONCE_BYTES)
    except InvalidBatchError:
        return None


class _KeptRecords:
    """The records that one read returns: those from `first_offset` on, up to KEPT_RECORDS and `max_bytes`."""

    def __init__(self, first_offset: int, max_bytes: int) -> None:
        self.contents: list[JobContent] = []
        self._first_offset = first_offset
        self._max_bytes = max_bytes
        self._bytes = 0
        self._records_since_yield = 0

    @property
    def is_full(self) -> bool:
        """Whether the read has reached one of its limits."""
        return len(self.contents) >= KEPT_RECORDS or self._bytes >= self._max_bytes

    async def add_batch(self, splitter: BatchSplitter, data: bytes) -> _Kept:
        """Add the records of a decompressed batch as far as they fit. Other tasks may run between its pieces."""
        for piece in splitter.pieces(data, self._first_offset):
            if not self._add_piece(piece):
                return _Kept.PART
            self._records_since_yield += len(piece) or PIECE_RECORDS  # a piece that was skipped was decoded too
            if self._records_since_yield >= PIECE_RECORDS:
                self._records_since_yield = 0
                await asyncio.sleep(0)
        return _Kept.ALL

    def add_placeholder(self, batch: StoredBatch, error: InvalidBatchError) -> None:
        """Add a job without content at the last offset of an unreadable batch, unless a record has that offset."""
        if not self.contents or self.contents[-1].offset < batch.last_offset:
            text = f"the batch of offsets {batch.base_offset} to {batch.last_offset} is not readable: {error}"
            self.contents.append(without_content(batch, batch.last_offset, text))

    def _add_piece(self, piece: list[JobContent]) -> bool:
        """Add records as far as they fit, and return whether all did. A piece may go beyond KEPT_RECORDS as a whole."""
        size = sum(content.size for content in piece)
        if self._bytes + size < self._max_bytes and len(self.contents) < KEPT_RECORDS:
            self.contents += piece
            self._bytes += size
            return True
        for content in piece:
            if self.is_full:
                return False
            self.contents.append(content)
            self._bytes += content.size
        return True

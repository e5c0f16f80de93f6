"""Reads the records that a queue delivers: fetches batches from the partition's leader, and splits them.

A "strict" read returns no batch above its size limit; others return at least one. Loop thread only.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable

from penstock.internal.v1 import queues_pb2 as pb
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.coordinators.queue.contents import BatchSplitter, JobContent, without_content
from penstock.node.coordinators.queue.partition import NO_EPOCH
from penstock.node.coordinators.queue.reads import QueueRead, ReadResult
from penstock.node.partitions.batch_formats import AT_ONCE_BYTES
from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.transcoding import PIECE_RECORDS

KEPT_RECORDS = 20_000
KEPT_BYTES = 8 * 1024 * 1024
"""A read ends with the record that exceeds one of these, also within a batch."""
STRICT_BYTES = 256 * 1024
"""Replaces KEPT_BYTES for reads at the end of a log, since every partition may have such a read."""
RECORDS_BYTES = 256 * 1024
UNBOUNDED_READS = 4
"""The limit on concurrent reads that return at least one batch of any size. Per leader, as one may hang.

Topics have shares of it, since the reads of one may hang too: in its tier, or on a damaged disk.
"""


class QueueSourceReader:
    """The reader of all queues of a node. `ask` asks a partition's leader once. Methods raise PenstockError."""

    def __init__(
        self,
        ask: Callable[[pb.QueueReadRequest], Awaitable[pb.QueueReadResponse]],
        leader_of: Callable[[bytes, int], int] = lambda _topic_id, _partition: 0,
    ) -> None:
        self.ask = ask
        self._leader_of = leader_of
        self._large = asyncio.Lock()
        """Held while a large batch is decompressed and split, which may take 128 MiB."""
        self._unbounded: dict[int, SharedSlots] = defaultdict(lambda: SharedSlots(UNBOUNDED_READS))

    async def read(self, read: QueueRead) -> ReadResult:
        """Make a read that the core has planned."""
        request = pb.QueueReadRequest(
            topic_id=read.partition.topic_id,
            partition=read.partition.index,
            offset=read.offset,
            last_fetched_epoch=None if read.last_epoch == NO_EPOCH else read.last_epoch,
            max_bytes=read.max_bytes,
            wait_ms=read.wait_ms,
            known_start=read.known_start,
            known_end=read.known_end,
            peek=read.peeks,
            is_strict=not read.is_backlog,
            asks_again=read.is_backlog,
        )
        return await self._read(request)

    async def records(self, topic_id: bytes, partition: int, offset: int, *, restoring: bool = False) -> ReadResult:
        """Return some records from an offset on, or from the log start if that is higher."""
        request = pb.QueueReadRequest(topic_id=topic_id, partition=partition, offset=offset, max_bytes=RECORDS_BYTES)
        request.while_restoring = restoring
        return await self._read(request)

    async def _read(self, request: pb.QueueReadRequest) -> ReadResult:
        if request.is_strict:
            return await self._read_now(request)
        async with self._unbounded[self._leader_of(request.topic_id, request.partition)].slot(request.topic_id):
            return await self._read_now(request)

    async def _read_now(self, request: pb.QueueReadRequest) -> ReadResult:
        response = await self.ask(request)
        first_offset = max(request.offset, response.log_start_offset)
        kept = _KeptContents(STRICT_BYTES if request.is_strict else KEPT_BYTES)
        next_offset, last_epoch = -1, NO_EPOCH
        for batch in response.batches:
            is_whole = not batch.batch or await self._split(batch, first_offset, kept, is_strict=request.is_strict)
            if is_whole is None:
                break
            next_offset = batch.last_offset + 1 if is_whole else kept.contents[-1].offset + 1
            last_epoch = batch.leader_epoch
            if kept.is_full:
                break
        peeked_ms = response.peeked_append_time_ms if response.HasField("peeked_append_time_ms") else None
        ends = response.log_start_offset, response.last_stable_offset
        return ReadResult(*ends, kept.contents, next_offset, last_epoch, peeked_ms, response.high_watermark)

    async def _split(
        self, batch: StoredBatch, first_offset: int, kept: "_KeptContents", *, is_strict: bool
    ) -> bool | None:
        """Keep a batch's records. Return whether all fit, or None if it expands too much for a strict read.

        An unreadable batch gets a placeholder at the batch's last offset.
        """
        try:
            splitter = BatchSplitter(batch)
            try:
                data = splitter.decompress(AT_ONCE_BYTES)
            except InvalidBatchError:
                if is_strict:
                    return None
                async with self._large:
                    return await kept.take(splitter, await in_thread(Work.CONVERT, splitter.decompress), first_offset)
            return await kept.take(splitter, data, first_offset)
        except InvalidBatchError as error:
            if not kept.contents or kept.contents[-1].offset < batch.last_offset:
                text = f"the batch of offsets {batch.base_offset} to {batch.last_offset} is not readable: {error}"
                kept.contents.append(without_content(batch, batch.last_offset, text))
            return True


class _KeptContents:
    """The records of one read, up to its limits."""

    def __init__(self, most_bytes: int) -> None:
        self._most_bytes = most_bytes
        self.contents: list[JobContent] = []
        self._bytes = 0
        self._records_since_yield = 0

    @property
    def is_full(self) -> bool:
        return len(self.contents) >= KEPT_RECORDS or self._bytes >= self._most_bytes

    async def take(self, splitter: BatchSplitter, data: bytes, first: int) -> bool:
        """Keep the batch's records from offset `first` on. Return False if not all of them fit."""
        for piece in splitter.pieces(data, first):
            size = sum(content.size for content in piece)
            if self._bytes + size < self._most_bytes and len(self.contents) < KEPT_RECORDS:
                self.contents += piece
                self._bytes += size
            elif not self._take_some(piece):
                return False
            self._records_since_yield += len(piece) or PIECE_RECORDS
            if self._records_since_yield >= PIECE_RECORDS:
                self._records_since_yield = 0
                await asyncio.sleep(0)
        return True

    def _take_some(self, piece: list[JobContent]) -> bool:
        for content in piece:
            if self.is_full:
                return False
            self.contents.append(content)
            self._bytes += content.size
        return True

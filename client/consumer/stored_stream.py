"""Reads committed batches from one leader as they are stored, for backups and mirrors. Owns the stream's task.

A *cursor* is the position in one partition. The leader sends only as many bytes as it has *credit* for, and the
*window* is the credit that it gets at the start.

Invariants: all batches of a cursor arrived on the same call, and their CRCs are correct. The leader's unused credit
plus the buffered batches never exceed the window by more than one batch. The stream never follows a partition to
another leader.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from penstock.client.consumer.consume_stream import LeaderConsumeStream
from penstock.client.consumer.cursor import NO_EPOCH
from penstock.client.consumer.fetched import credit_of
from penstock.client.errors import UnavailableError
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.client.tasks import cancelled_afterwards, end_tasks, spawn
from penstock.internal.v1.data_pb2 import ConsumedPartition, ConsumeResponse, StoredBatch
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.copied_batch import strip_producer
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import check_payload
from penstock.protocol.reasons import Reason
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED, Isolation
from penstock.v1.consumer_service_pb2 import ConsumeStart

STREAM_ASSIGNMENTS = 10_000
"""The most assignments that a node accepts in one stream."""


@dataclass(eq=False, slots=True)
class StoredCursor:
    """A position in one partition, with the batches that were fetched beyond it."""

    topic_id: bytes
    partition: TopicPartition
    fetch_offset: int
    """The offset after the batches that were taken."""
    last_epoch: int = NO_EPOCH
    """The leader's log must have this epoch up to `fetch_offset`."""
    leader_epoch: int = NO_EPOCH
    """Only the leader of this epoch may answer. NO_EPOCH accepts any."""
    batches: deque[tuple[StoredBatch, int]] = field(default_factory=deque)
    """The fetched batches, each with the credit that it used."""
    bounds: tuple[int, int, int] = (0, 0, 0)
    """The log start, the last stable offset and the high watermark in the leader's latest answer."""
    error: PenstockError | None = None
    """An error that comes after the batches, and ends the cursor."""


class StoredBatchStream:
    """A Consume stream whose batches stay bytes. It reads in the background, so no cancelled caller can break it."""

    def __init__(  # noqa: PLR0913  the options of v1.ConsumeStart
        self,
        session: ClientSession,
        address: str,
        window_bytes: int,
        response_bytes: int = 0,
        *,
        strip: bool = False,
        takes_undecided: bool = False,
        isolation: Isolation.ValueType = ISOLATION_READ_COMMITTED,
    ) -> None:
        """With `response_bytes` 0, the node chooses the size of responses. `strip` removes producer fields."""
        self.address = address
        self.cursors: dict[TopicPartition, StoredCursor] = {}
        self.ready: dict[StoredCursor, None] = {}
        """The cursors with batches or an error, in the order in which they get their turn."""
        self._changed = asyncio.Event()
        self._strip = strip
        self._source: object = None
        """The call that has brought all batches that wait here."""
        start = ConsumeStart(
            isolation=isolation,
            max_response_bytes=response_bytes,
            takes_kafka_batches=True,
            takes_undecided=takes_undecided,
        )
        self._stream = LeaderConsumeStream(address, self, start, window_bytes, session.clock, ConsumeResponse)
        self.resize = self._stream.resize
        self.task = spawn(self._stream.run(session.connections, session.rng))
        self.task.add_done_callback(self._ended)

    def assign(self, cursor: StoredCursor) -> None:
        """Read from a cursor. It replaces an earlier cursor of its partition."""
        self.unassign(cursor.partition)
        self.cursors[cursor.partition] = cursor
        self._stream.assign(cursor)

    def unassign(self, partition: TopicPartition) -> None:
        """Stop reading a partition, and drop its batches."""
        if (cursor := self.cursors.pop(partition, None)) is not None:
            self._stream.unassign(cursor)
            self._stream.give_back(self._source, sum(size for _, size in cursor.batches))
            self.ready.pop(cursor, None)

    def take(self, cursor: StoredCursor, max_bytes: int) -> tuple[list[StoredBatch], int]:
        """Return the next batches, up to the one that reaches `max_bytes`, and their size. The cursor's turn ends."""
        batches: list[StoredBatch] = []
        taken = 0
        while cursor.batches and taken < max_bytes:
            batch, size = cursor.batches.popleft()
            batches.append(batch)
            taken += size
        if batches:
            cursor.fetch_offset = batches[-1].last_offset + 1
            cursor.last_epoch = max(cursor.last_epoch, batches[-1].leader_epoch)
            self._stream.give_back(self._source, taken)
            del self.ready[cursor]
            self._mark_ready(cursor)
        return batches, taken

    async def wait(self, most_ms: float | None = None) -> None:
        """Wait until a cursor gets batches or an error, but at most `most_ms`."""
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if most_ms is None else most_ms / 1000):
                await self._changed.wait()

    async def aclose(self) -> None:
        """End the call, and drop its batches."""
        for partition in list(self.cursors):
            self.unassign(partition)
        with cancelled_afterwards():
            await end_tasks([self.task])

    def received(self, cursor: StoredCursor, consumed: ConsumedPartition, source: object) -> None:
        """See ConsumeStreamListener."""
        self._source, count_before = source, len(cursor.batches)
        try:
            self._hold(cursor, consumed)
        except PenstockError as error:
            cursor.error = error
            self._stream.unassign(cursor)
            self._stream.give_back(source, credit_of(consumed.batches[len(cursor.batches) - count_before :]))
        self._mark_ready(cursor)

    def failed(self, cursor: StoredCursor, error: PenstockError, consumed: ConsumedPartition) -> None:
        """See ConsumeStreamListener."""
        if error.reason in {Reason.OFFSET_BELOW_START, Reason.OFFSET_ABOVE_END}:  # only the leader sends these
            cursor.bounds = _bounds_of(consumed)
        cursor.error = error
        self._mark_ready(cursor)

    def broken(self, address: str, _cursors: Sequence[StoredCursor], fault: PenstockError | None) -> None:
        """End all cursors, and drop their batches: the next call gets a whole window."""
        text = f"the stream from {address} has ended: {self._stream.last_break}"
        for cursor in self.cursors.values():
            self._stream.unassign(cursor)
            if cursor.batches or cursor.error is None:
                self._stream.give_back(self._source, sum(size for _, size in cursor.batches))
                cursor.batches.clear()
                cursor.error = fault or UnavailableError(Reason.NOT_SERVING, text)
                self._mark_ready(cursor)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._stream.last_break = "it was cancelled" if task.cancelled() else repr(task.exception())
        self.broken(self.address, (), None)

    def _mark_ready(self, cursor: StoredCursor) -> None:
        if cursor.batches or cursor.error is not None:
            self.ready[cursor] = None
            self._changed.set()

    def _hold(self, cursor: StoredCursor, consumed: ConsumedPartition) -> None:
        """Keep the batches. Raises PenstockError at the first that must not be taken."""
        if cursor.leader_epoch not in {NO_EPOCH, consumed.leader_epoch}:
            text = f"its leader is in epoch {consumed.leader_epoch}, not in epoch {cursor.leader_epoch}"
            raise PenstockError(Reason.STALE_LEADER_EPOCH, text)
        cursor.bounds = _bounds_of(consumed)
        for batch in consumed.batches:
            payload = batch.kafka_batch or batch.batch
            cursor.batches.append((self._checked(batch, payload), len(payload)))

    def _checked(self, batch: StoredBatch, payload: bytes) -> StoredBatch:
        """Check a batch, and copy it. As a part of its response, it would keep the whole response in memory."""
        try:
            header = check_payload(payload)
        except InvalidBatchError as error:
            text = f"the batch at offset {batch.base_offset} is damaged: {error}"
            raise PenstockError(Reason.CORRUPT_BATCH, text) from error
        if self._strip:
            strip_producer(batch, header)
        copy = StoredBatch()
        copy.CopyFrom(batch)
        return copy


def _bounds_of(consumed: ConsumedPartition) -> tuple[int, int, int]:
    return consumed.log_start_offset, consumed.last_stable_offset, consumed.high_watermark

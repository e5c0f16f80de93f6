"""What one Consume stream has been assigned, and what it has received that nobody has taken yet. Pure.

Invariants: the batches of a cursor continue its position, and all came from one leadership, in which the position was
checked. The credit that the node has, and the bytes that wait here, are together at most the window and one batch.
"""

from collections import deque
from collections.abc import Iterable, Sequence

from penstock.client.errors import error_of
from penstock.client.mirror.penstock_source.faults import epoch_of, fault_of, other_leadership, unavailable
from penstock.client.mirror.source import SourceBounds, SourceFault, SourceFaultKind, SourcePosition, SourceRead
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import ConsumedPartition, StoredBatch
from penstock.protocol.batch import NO_PRODUCER, InvalidBatchError
from penstock.protocol.payload import check_payload, plain
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb

HOLD_MS = 300
"""For so long the batches of a paused partition may keep others from being read. Then they are dropped."""
FORGET_MS = 60_000
"""A partition that is paused for so long is unassigned."""


class _Cursor:
    """An assignment."""

    __slots__ = ("batches", "bounds", "epoch", "fault", "id", "leader_epoch", "offset", "paused_ms", "position")

    def __init__(self, number: int, position: SourcePosition, leader_epoch: int) -> None:
        self.id = number
        self.position = position
        """As the caller named it last."""
        self.leader_epoch = leader_epoch
        self.offset, self.epoch = position.offset, epoch_of(position)
        """The position after the batches that were taken."""
        self.batches: deque[tuple[StoredBatch, int]] = deque()
        """Each with the credit that it took."""
        self.bounds: SourceBounds | None = None
        self.fault: SourceFault | None = None
        """It follows the batches, and ends the cursor."""
        self.paused_ms: int | None = None
        """Since when calls leave the partition out."""


class FetchWindow:
    """The state of one stream. Its shell sends what `requests` and `credit` return."""

    def __init__(self) -> None:
        self._cursors: dict[TopicPartition, _Cursor] = {}
        self._by_id: dict[int, _Cursor] = {}
        self._ready: dict[int, _Cursor] = {}
        """Those with batches or a fault, in the order in which they get their turn."""
        self._last_id = 0
        self._granted = 0
        """The node's credit, and what is on its way. A last batch may have overdrawn it."""
        self.held_bytes = 0
        self._unassign: list[int] = []
        self._pause: list[int] = []
        self._resume: list[int] = []
        self._assign: list[_Cursor] = []

    def __len__(self) -> int:
        return len(self._cursors)

    def select(self, positions: Sequence[SourcePosition], now_ms: int) -> list[SourcePosition]:
        """Go on with these positions, and pause all others. Return those that need `assign`."""
        fresh: list[SourcePosition] = []
        continued: set[int] = set()
        for position in positions:
            cursor = self._cursors.get(position.partition)
            if cursor is not None and _continues(cursor, position):
                cursor.position = position
                continued.add(cursor.id)
                if cursor.paused_ms is not None:
                    cursor.paused_ms = None
                    self._resume.append(cursor.id)
                continue
            if cursor is not None:
                self._drop(cursor)
            fresh.append(position)
        if len(continued) < len(self._cursors):
            self._leave_out([cursor for cursor in self._cursors.values() if cursor.id not in continued], now_ms)
        return fresh

    def assign(self, position: SourcePosition, leader_epoch: int) -> None:
        """Read from a position, which was checked in this leadership. The node ends the assignment with that."""
        if (former := self._cursors.get(position.partition)) is not None:
            self._drop(former)
        self._last_id += 1
        cursor = _Cursor(self._last_id, position, leader_epoch)
        self._cursors[position.partition] = self._by_id[cursor.id] = cursor
        self._assign.append(cursor)

    def receive(self, consumed: ConsumedPartition) -> None:
        """Take a part of a response."""
        payloads = [(batch, batch.kafka_batch or batch.batch) for batch in consumed.batches]
        self._granted -= sum(len(payload) for _, payload in payloads)
        cursor = self._by_id.get(consumed.assignment_id)
        if cursor is None or cursor.fault is not None:
            return
        bounds = SourceBounds(consumed.log_start_offset, consumed.last_stable_offset, consumed.high_watermark)
        if consumed.HasField("error"):
            error = error_of(consumed.error)
            cursor.fault = fault_of(error)
            if error.reason is Reason.OFFSET_BELOW_START:
                cursor.fault, cursor.bounds = SourceFault(SourceFaultKind.BELOW_START, error.message), bounds
        elif consumed.leader_epoch != cursor.leader_epoch:
            cursor.fault = other_leadership(consumed.leader_epoch, cursor.leader_epoch)
        else:
            cursor.bounds = bounds
            self._hold(cursor, payloads)
        if cursor.batches or cursor.fault is not None:
            self._ready.setdefault(cursor.id, cursor)

    def fail(self, fault: SourceFault) -> None:
        """End each cursor with a fault, after its batches."""
        for cursor in self._cursors.values():
            cursor.fault = cursor.fault or fault
            self._ready.setdefault(cursor.id, cursor)

    def take(self, max_bytes: int) -> list[SourceRead]:
        """Return the batches and faults of partitions that are not paused. Those that had their turn come last next."""
        reads: list[SourceRead] = []
        room = max(1, max_bytes)
        for cursor in [cursor for cursor in self._ready.values() if cursor.paused_ms is None]:
            if not cursor.batches:
                is_below = cursor.fault is not None and cursor.fault.kind is SourceFaultKind.BELOW_START
                reads.append(SourceRead(cursor.position, (), cursor.bounds if is_below else None, cursor.fault))
                self._drop(cursor)
            elif room > 0:
                before = self.held_bytes
                reads.append(SourceRead(cursor.position, self._take_from(cursor, room), cursor.bounds))
                room -= before - self.held_bytes
        return reads

    def make_room(self, window_bytes: int, now_ms: int) -> None:
        """Drop batches of paused partitions, if they have filled the window for too long. They are read again later."""
        for cursor in list(self._ready.values()) if self.held_bytes >= window_bytes else ():
            if self.held_bytes <= window_bytes // 2:
                break
            if cursor.paused_ms is not None and now_ms >= cursor.paused_ms + HOLD_MS:
                self._drop(cursor)

    def unassign_paused(self) -> None:
        """Make room for other assignments."""
        for cursor in [cursor for cursor in self._cursors.values() if cursor.paused_ms is not None]:
            self._drop(cursor)

    def credit(self, window_bytes: int) -> int:
        """Return the bytes to grant now. While the node has credit, small amounts wait."""
        free = window_bytes - self.held_bytes - self._granted
        if self.held_bytes >= window_bytes or free <= 0 or (self._granted > 0 and free < window_bytes // 4):
            return 0
        self._granted += free
        return free

    def requests(self) -> list[pb.ConsumeRequest]:
        """Return the requests that tell the node of the changes since the last call."""
        requests: list[pb.ConsumeRequest] = []
        if self._unassign:
            requests.append(pb.ConsumeRequest(unassign=pb.ConsumeUnassign(assignment_ids=self._unassign)))
        if self._assign:
            requests.append(pb.ConsumeRequest(assign=pb.ConsumeAssign(positions=map(_place, self._assign))))
        if self._pause:
            requests.append(pb.ConsumeRequest(pause=pb.ConsumePause(assignment_ids=self._pause)))
        if self._resume:
            requests.append(pb.ConsumeRequest(resume=pb.ConsumeResume(assignment_ids=self._resume)))
        self._unassign, self._assign, self._pause, self._resume = [], [], [], []
        return requests

    def _leave_out(self, cursors: Iterable[_Cursor], now_ms: int) -> None:
        for cursor in cursors:
            if cursor.paused_ms is None:
                cursor.paused_ms = now_ms
                self._pause.append(cursor.id)
            elif now_ms >= cursor.paused_ms + FORGET_MS:
                self._drop(cursor)

    def _hold(self, cursor: _Cursor, payloads: Iterable[tuple[StoredBatch, bytes]]) -> None:
        for batch, payload in payloads:
            try:
                cursor.batches.append((_without_producer(batch, payload), len(payload)))
            except InvalidBatchError as error:
                cursor.fault = unavailable(f"the batch at offset {batch.base_offset} is damaged: {error}")
                return
            self.held_bytes += len(payload)

    def _take_from(self, cursor: _Cursor, room: int) -> list[StoredBatch]:
        batches: list[StoredBatch] = []
        taken = 0
        while cursor.batches and taken < room:
            batch, size = cursor.batches.popleft()
            batches.append(batch)
            taken += size
        self.held_bytes -= taken
        cursor.offset, cursor.epoch = batches[-1].last_offset + 1, max(cursor.epoch, batches[-1].leader_epoch)
        del self._ready[cursor.id]
        if cursor.batches or cursor.fault is not None:
            self._ready[cursor.id] = cursor
        return batches

    def _drop(self, cursor: _Cursor) -> None:
        del self._cursors[cursor.position.partition], self._by_id[cursor.id]
        self._ready.pop(cursor.id, None)
        self.held_bytes -= sum(size for _, size in cursor.batches)
        self._unassign.append(cursor.id)


def _continues(cursor: _Cursor, position: SourcePosition) -> bool:
    return (
        position.offset == cursor.offset
        and (position.leader_epoch is None or position.leader_epoch == cursor.epoch)
        and position.topic_id == cursor.position.topic_id
    )


def _place(cursor: _Cursor) -> pb.ConsumePosition:
    return pb.ConsumePosition(
        assignment_id=cursor.id,
        topic_id=cursor.position.topic_id,
        partition=cursor.position.partition.partition,
        fetch_offset=cursor.offset,
        leader_epoch=cursor.leader_epoch,
        last_fetched_epoch=cursor.epoch if cursor.epoch >= 0 else None,
    )


def _without_producer(batch: StoredBatch, payload: bytes) -> StoredBatch:
    """Check a batch, and copy it: as a part of its response, it would keep all of that in memory."""
    has_producer = check_payload(payload).producer_id != NO_PRODUCER
    copy = StoredBatch()
    if has_producer:
        copy.base_offset, copy.last_offset, copy.leader_epoch = batch.base_offset, batch.last_offset, batch.leader_epoch
        copy.append_time_ms, copy.timestamp_type = batch.append_time_ms, batch.timestamp_type
        if batch.kafka_batch:
            copy.kafka_batch = plain(payload)
        else:
            copy.batch = plain(payload)
    else:
        copy.CopyFrom(batch)
    return copy

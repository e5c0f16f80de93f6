"""Models of the logs around a coordinator: the partitions that it reads, and its own partition of __queues."""

import asyncio
from types import SimpleNamespace

from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.node.partitions.retention_hold import RetentionHold
from penstock.protocol.batch import NO_PRODUCER, BatchHeader, header_of, parse, read, seal
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.markers import is_commit, marker
from penstock.protocol.payload import record_batch_of, to_kafka
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, PartitionKey
from penstock.v1 import record_pb2
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED
from tests.simulation.queues import counters

PRODUCER = 7
"""Of all transactions."""


class DataLog:
    """A partition at its leader, as LeaderReads uses it."""

    name = "data"

    def __init__(self, world, topic_id, index):
        self._world, self._place = world, (topic_id, index)
        self.batches = []
        self.log_start_offset = self.end = 0
        self.retention_hold = RetentionHold()
        self.compacted = set()
        self.open_from = None
        """Where the transaction that is open begins."""
        self._aborted = set()
        self._epoch_starts = [0]
        self._leaderless_until = 0.0
        self._watchers = {}
        self.request_ids, self.refused_ids = set(), set()

    @property
    def high_watermark(self):
        return self.end

    @property
    def stable_end(self):
        return self.end if self.open_from is None else max(self.open_from, self.log_start_offset)

    # ---- changes

    def append(self, records, *, is_transactional=False, compression=record_pb2.COMPRESSION_NONE, as_kafka=False):
        """Append record_pb2.Records, which get their offsets here."""
        for delta, record in enumerate(records):
            record.offset_delta = delta
        now_ms, stamp = self._world.wall_ms, (PRODUCER, 0, 0) if is_transactional else (NO_PRODUCER, -1, -1)
        header = BatchHeader(compression, len(records), 0, now_ms, now_ms, *stamp, is_transactional, control=False)
        if is_transactional and self.open_from is None:
            self.open_from = self.end
        self._add(*_sealed(records, header, len(records) - 1, as_kafka=as_kafka))

    def end_transaction(self, *, committed):
        if self.open_from is not None:
            batch = marker(PRODUCER, 0, committed=committed, now_ms=self._world.wall_ms)
            if not is_commit(header_of(batch)):
                undecided = (one for one in self.batches if one.header.transactional)
                self._aborted |= {one.base_offset for one in undecided if one.base_offset >= self.open_from}
            self.open_from = None
            self._add(header_of(batch), batch.SerializeToString())

    def _add(self, header, payload):
        last, epoch = self.end + max(1, header.record_count) - 1, len(self._epoch_starts) - 1
        self.batches.append(LogBatch(self.end, last, epoch, self._world.wall_ms, header, payload))
        self.end = last + 1
        self._world.audit.on_batch(*self._place, self.batches[-1])
        self._notify()

    def trim(self, offset):
        self.log_start_offset = max(self.log_start_offset, offset)
        self._notify()

    def compact(self, rng):
        """Take some records out of decided batches."""
        for at, batch in enumerate(self.batches):
            if batch.last_offset < self.stable_end and batch.header.record_count and rng.random() < 0.3:
                records = [] if batch.header.control else list(read(record_batch_of(batch.payload)))
                kept = [record for record in records if rng.random() < 0.6]
                self.compacted |= {batch.base_offset + one.offset_delta for one in records if one not in kept}
                header, payload = batch.header._replace(record_count=len(kept)), b""
                if kept:
                    span = batch.last_offset - batch.base_offset
                    header, payload = _sealed(kept, header, span, as_kafka=rng.random() < 0.5)
                self.batches[at] = batch._replace(header=header, payload=payload)

    def elect(self, lost_batches=0):
        """Another replica leads. After an unclean election it lacks some batches."""
        if lost_batches and self.batches:
            self.end = self.batches[-lost_batches:][0].base_offset
            del self.batches[-lost_batches:]
            self._epoch_starts = [min(start, self.end) for start in self._epoch_starts]
            self._world.audit.on_cut(*self._place, self.end)
        self._epoch_starts.append(self.end)
        self._leaderless_until = self._world.scheduler.now + 0.3 * self._world.rng.random()
        self._notify()

    def _notify(self):
        for callback in list(self._watchers):
            callback()

    # ---- as Partition

    def on_progress(self, callback):
        self._watchers[callback] = None
        return lambda: self._watchers.pop(callback)

    def latest(self, _, isolation):
        if self._world.scheduler.now < self._leaderless_until:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "a leader is being elected")
        return SimpleNamespace(offset=self.stable_end if isolation == ISOLATION_READ_COMMITTED else self.end)

    def check_position(self, request):
        epoch, offset = request.last_fetched_epoch, request.offset
        if epoch is not None and offset > (end := [*self._epoch_starts, self.end][epoch + 1]):
            raise PenstockError(Reason.DIVERGED, "diverged", {"end_offset": str(end), "leader_epoch": str(epoch)})
        if offset > self.end:
            raise PenstockError(Reason.OFFSET_ABOVE_END, "above the end", {"log_end_offset": str(self.end)})

    async def read(self, request):
        self.check_position(request)
        end, found, bytes_left = self.latest(0, request.isolation).offset, [], request.max_bytes
        for batch in self.batches if request.offset < end else ():
            if batch.last_offset >= request.offset and batch.base_offset < end and (not found or bytes_left > 0):
                bytes_left -= len(batch.payload)
                is_aborted = batch.base_offset in self._aborted and request.isolation == ISOLATION_READ_COMMITTED
                is_hidden = is_aborted or batch.header.control
                found.append(batch._replace(header=batch.header._replace(record_count=0)) if is_hidden else batch)
        return found


def _sealed(records, header, span, *, as_kafka):
    batch = seal(record_pb2.RecordSet(records=records).SerializeToString(), header)
    if not as_kafka:
        return header_of(batch), batch.SerializeToString()
    payload = to_kafka(batch.SerializeToString(), span).run()
    return header_of_kafka(payload), payload


class StateLog:
    """What is committed of a partition of __queues."""

    def __init__(self, world):
        self._world = world
        self.batches = []
        self.start = 0
        self.leader = None
        self.refuses_until = 0.0

    def commit(self, request):
        offset = len(self.batches)
        self.batches.append(LogBatch(offset, offset, 0, 0, request.header, request.payload))
        for value in _values(self.batches[-1:]):
            self._world.scheduler.trace("commit", offset, len(value))
            self._world.audit.on_step(0, value)

    def move_start(self, offset):
        self.start, trimmed, audit = offset, QueueLogTable(), self._world.audit
        for value in _values(self.batches[offset:]):
            trimmed.apply(value)
        audit.facts["trims of the state"] += 1
        self._world.guarded(counters.check_trimmed, trimmed, audit.tables[0], audit.image)


def _values(batches):
    return [record.value for batch in batches for record in read(parse(batch.payload)[1])]


class StateReplica:
    """That partition in one leadership, as QueueCoordinator uses it. A leader that was replaced is not told at once."""

    name = "__queues-0"
    key = PartitionKey(b"q" * 16, 0)
    has_new_gap = is_short_of_room = False

    def __init__(self, world, log):
        self._world, self._log = world, log
        self._under_way = None
        if log.leader is not None and log.leader._under_way is not None and world.rng.random() < 0.5:
            log.leader._commit(log.leader._under_way)
        log.leader = self
        self.log_start_offset, self.log_end_offset = log.start, len(log.batches)

    @property
    def lacks_replicas(self):
        return self._world.scheduler.now < self._log.refuses_until

    def on_progress(self, _):
        return lambda: None

    def latest(self, *_):
        return SimpleNamespace(offset=self.log_end_offset)

    async def read(self, request):
        await asyncio.sleep(self._world.lag_s())
        return self._log.batches[request.offset : min(self.log_end_offset, request.offset + 50)]

    def append_batch(self, request, done):
        world = self._world
        if self.lacks_replicas:
            world.audit.facts["refused batches"] += 1
            world.loop.call_soon(done, PenstockError(Reason.NOT_ENOUGH_REPLICAS, "too few replicas are in sync"))
            return
        self.log_end_offset += 1
        self._under_way = request, done
        world.loop.call_later(world.lag_s(), self._replicated, self._under_way)

    def _replicated(self, append):
        if self._under_way is not append:
            return
        if self._log.leader is self and self.lacks_replicas:
            self._world.audit.facts["waits for replicas"] += 1
            self._world.loop.call_later(0.1, self._replicated, append)
        elif self._log.leader is self:
            self._commit(append)
        else:
            unknown = PenstockError(Reason.OUTCOME_UNKNOWN, "the leadership has ended")
            self._world.loop.call_later(2 * self._world.rng.random(), append[1], unknown)

    def _commit(self, append):
        self._under_way = None
        self._log.commit(append[0])
        self._world.loop.call_later(self._world.lag_s() / 4, append[1], None)

    def move_start(self, offset):
        self.log_start_offset = offset
        if self._log.leader is self:
            self._log.move_start(offset)

    def note_fault(self):
        """The world hears of it by `QueueCoordinator.fail`."""

    def give_up(self, _):
        """The world has ended by then."""

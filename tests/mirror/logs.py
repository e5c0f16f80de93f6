"""A log in memory as a MirrorSource, which is compacted and trimmed while it is read."""

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.mirror.check.records import ComparedRecord
from penstock.mirror.source import (
    SourceBounds,
    SourceCluster,
    SourceFault,
    SourceFaultKind,
    SourceRead,
    SourceTopic,
)
from penstock.protocol.batch import header_of, seal
from penstock.protocol.empty_batch import EMPTY_HEADER, EMPTY_PAYLOAD
from penstock.protocol.payload import to_kafka
from penstock.v1 import record_pb2
from penstock.v1.topic_service_pb2 import TopicConfig


def record(offset, key=b"k", value=b"v", headers=(), timestamp_ms=1000):
    return ComparedRecord(offset, key, value, list(headers), timestamp_ms)


def batch_of(base, end, records, *, kafka=False):
    stored = StoredBatch(base_offset=base, last_offset=end - 1, batch=EMPTY_PAYLOAD)
    if not records:
        return stored
    base_ms, record_set = records[0].timestamp_ms, record_pb2.RecordSet()
    for offset, key, value, headers, timestamp_ms in records:
        added = record_set.records.add(
            offset_delta=offset - base, timestamp_delta_ms=timestamp_ms - base_ms, key=key, value=value
        )
        for name, content in headers:
            added.headers.add(key=name.decode(), value=content)
    latest_ms = max(one.timestamp_ms for one in records)
    header = EMPTY_HEADER._replace(record_count=len(records), base_timestamp_ms=base_ms, max_timestamp_ms=latest_ms)
    sealed = seal(record_set.SerializeToString(), header)
    assert header_of(sealed).record_count == len(records)
    stored.batch = sealed.SerializeToString()
    if kafka:
        stored.kafka_batch, stored.batch = to_kafka(stored.batch, end - 1 - base).run(), b""
    return stored


class MemoryLog:
    """Partition 0 of topic `t`. A fetch gives one batch, and `before_call` runs before each fetch and inspection."""

    def __init__(self, records=(), *, start=0, end=None, span=3, kafka=False):
        self.records = {one.offset: one for one in records}
        self.start, self.end = start, max(self.records, default=-1) + 1 if end is None else end
        self.span, self.kafka = span, kafka
        self.fault = None
        self.before_call = lambda: None
        self.change_batch = lambda _: None

    def append(self, key, value):
        self.records[self.end] = record(self.end, key, value)
        self.end += 1

    def compact(self, tombstones_below=0):
        last = {one.key: one.offset for one in self.records.values()}
        self.records = {
            offset: one
            for offset, one in self.records.items()
            if last[one.key] == offset and (one.value is not None or offset >= tombstones_below)
        }

    def trim(self, start):
        self.start = max(self.start, min(start, self.end))

    async def describe(self, is_wanted):
        return SourceCluster("c", {"t": SourceTopic("t", b"id", 1, 1, TopicConfig())} if is_wanted("t") else {})

    def leader_of(self, _partition):
        return 1

    async def inspect(self, positions):
        self.before_call()
        return [self._read(position) for position in positions]

    async def fetch(self, _leader, positions, _max_bytes, _wait_ms):
        self.before_call()
        (position,) = positions
        if self.fault is not None:
            return [SourceRead(position, fault=self.fault)]
        read = self._read(position)
        if read.fault is not None or position.offset >= self.end:
            return [read] if read.fault else []
        base = position.offset - position.offset % self.span
        while self.kafka and base + self.span < self.end and not self.records.keys() & range(base, base + self.span):
            base += self.span  # Kafka has no batch for such offsets
        end = min(self.end, base + self.span)
        batch = batch_of(
            base, end, [self.records[at] for at in range(base, end) if at in self.records], kafka=self.kafka
        )
        self.change_batch(batch)
        return [read._replace(batches=[batch])]

    def _read(self, position):
        fault = SourceFault(SourceFaultKind.BELOW_START, "below") if position.offset < self.start else None
        return SourceRead(position, (), SourceBounds(self.start, self.end, self.end), fault)

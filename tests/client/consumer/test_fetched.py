"""The records of a fetched batch: every field as it was written, whatever the others have."""

import copy
import gc
import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.fetched import fetched
from penstock.client.errors import LogDamagedError
from penstock.client.records import Record, TopicPartition
from penstock.protocol.batch import BatchHeader, NewRecord, build, seal
from penstock.protocol.columns import MIN_MERGED_RECORDS
from penstock.protocol.payload import to_kafka
from penstock.v1 import common_pb2, consumer_service_pb2
from penstock.v1 import record_pb2 as pb

pytestmark = pytest.mark.long

HERE = TopicPartition("orders", 3)
BASE = 7
contents = st.none() | st.binary(max_size=3)
headers = st.just(()) | st.lists(st.tuples(st.text(max_size=2), contents), max_size=2)
new_records = st.builds(NewRecord, contents, contents, st.integers(-5, 5), headers)
plain_records = st.builds(NewRecord, st.none(), contents, st.integers(-5, 5), st.just(()))
keyed_records = st.builds(NewRecord, contents, contents, st.integers(-5, 5), st.just(()))


def stored_as(batch: pb.RecordBatch, last_offset: int, *, kafka: bool) -> pb.StoredBatch:
    stored = pb.StoredBatch(base_offset=BASE, last_offset=last_offset, leader_epoch=4, append_time_ms=99)
    if kafka:
        stored.kafka_batch = to_kafka(batch.SerializeToString(), last_offset - BASE).run()
    else:
        stored.batch.CopyFrom(batch)
    return stored


@given(
    st.one_of([st.lists(kind, min_size=1, max_size=6) for kind in (new_records, plain_records, keyed_records)]),
    st.sampled_from((pb.COMPRESSION_NONE, pb.COMPRESSION_ZSTD)),
    st.integers(0, 5),
    st.booleans(),
    st.sampled_from((1, MIN_MERGED_RECORDS)),
)
def test_records_are_as_they_were_written(
    some: list[NewRecord], compression: pb.Compression.ValueType, skipped: int, kafka: bool, repeats: int
) -> None:
    written = some * repeats
    expected = [
        Record(*HERE, BASE + n, new.timestamp_ms, new.key, new.value, list(new.headers) or (), 4)
        for n, new in enumerate(written)
    ]
    made = build(written, compression)
    whole = fetched(HERE, stored_as(made, BASE + len(written) - 1, kafka=kafka), BASE, None)
    batch = whole.from_offset(BASE + skipped)
    batch.check_crc()
    assert (batch.record_count, batch.base_timestamp_ms) == (len(written), made.base_timestamp_ms)
    assert batch.to_records() == expected[skipped:]
    assert [BASE + record.offset_delta for record in batch.records] == [record.offset for record in expected[skipped:]]


@given(
    st.lists(st.tuples(st.integers(1, 3), st.integers(-2, 2), contents, contents), min_size=1, max_size=6),
    st.booleans(),
)
def test_records_of_a_batch_with_holes(rows: list[tuple[int, int, bytes | None, bytes | None]], kafka: bool) -> None:
    """As compaction leaves it: offsets rise by more than one; none of the fields need be there."""
    record_set, offset, expected = pb.RecordSet(), -1, []
    for step, delta_ms, key, value in rows:
        offset += step
        record_set.records.add(offset_delta=offset, timestamp_delta_ms=delta_ms, key=key, value=value)
        expected.append(Record(*HERE, BASE + offset, 50 + delta_ms, key, value, (), 4))
    header = BatchHeader(pb.COMPRESSION_NONE, len(rows), 0, 50, 52, -1, -1, -1, transactional=False, control=False)
    stored = stored_as(seal(record_set.SerializeToString(), header), BASE + offset, kafka=kafka)
    assert fetched(HERE, stored, BASE, None).to_records() == expected


@pytest.mark.parametrize("kafka", [True, False])
def test_where_the_leader_stamps_records_that_time_counts(kafka: bool) -> None:
    stored = stored_as(build([NewRecord(None, b"v", 5), NewRecord(b"k", b"v", 6)]), BASE + 1, kafka=kafka)
    stored.timestamp_type = common_pb2.TIMESTAMP_TYPE_APPEND
    assert [record.timestamp_ms for record in fetched(HERE, stored, BASE, None).to_records()] == [99, 99]


def test_a_damaged_kafka_batch_is_refused() -> None:
    stored = stored_as(build([NewRecord(None, b"v", 5)]), BASE, kafka=True)
    good = stored.kafka_batch
    stored.kafka_batch = good[:-1] + b"x"
    with pytest.raises(LogDamagedError, match="CRC"):
        fetched(HERE, stored, BASE, None).check_crc()
    stored.kafka_batch = good[:40]
    with pytest.raises(LogDamagedError, match="header"):
        fetched(HERE, stored, BASE, None)


def test_a_record_is_a_named_tuple_however_it_was_made() -> None:
    batch = fetched(HERE, stored_as(build([NewRecord(b"k", b"v", 5)]), BASE, kafka=False), BASE, None)
    (record,) = batch.to_records()
    same = Record("orders", 3, BASE, 5, b"k", b"v", (), 4)
    assert (type(record), record, hash(record), repr(record)) == (Record, same, hash(same), repr(same))
    assert (pickle.loads(pickle.dumps(record)), copy.copy(record), record._replace(offset=1).offset) == (same, same, 1)
    match record:
        case Record(topic="orders", key=key, value=value):
            assert (key, value) == (b"k", b"v")


def reading(count: int) -> PartitionCursor:
    """Return a cursor that has fetched one batch of this many records."""
    batch = build([NewRecord(b"k", b"%d" % number, number // 7) for number in range(count)])
    cursor = PartitionCursor(b"", HERE, BASE)
    consumed = consumer_service_pb2.ConsumedPartition(batches=[stored_as(batch, BASE + count - 1, kafka=False)])
    cursor.accept(consumed, None, check_crc=True)
    return cursor


def test_a_record_is_made_only_when_it_is_given_out() -> None:
    """Thousands of them at once would start the garbage collector."""

    def alive() -> int:
        return sum(type(one) is Record for one in gc.get_objects())

    cursor = reading(1000)
    before = alive()
    records, _ = cursor.take(10)
    assert alive() - before <= len(records) == 10


@pytest.mark.parametrize("count", [5, 100])
def test_the_position_follows_who_holds_the_rest_of_a_batch_until_a_seek(count: int) -> None:
    cursor = reading(count)
    cursor.take(2)
    left = cursor.left
    assert next(left) == Record(*HERE, BASE + 2, 0, b"k", b"2", (), 4)
    assert (cursor.position, cursor.has_data) == (BASE + 3, True)
    cursor.move(BASE)
    assert (list(left), cursor.position, cursor.has_data) == ([], BASE, False)


def test_what_cannot_be_read_is_told_after_what_comes_before_and_is_not_skipped() -> None:
    header = BatchHeader(pb.COMPRESSION_NONE, 1, 0, 0, 0, -1, -1, -1, transactional=False, control=False)
    good, bad = build([NewRecord(None, b"v", 0)]), seal(b"\xff", header)
    cursor = PartitionCursor(b"", HERE, 0)
    batches = [pb.StoredBatch(base_offset=n, last_offset=n, batch=batch) for n, batch in enumerate((good, bad, good))]
    cursor.accept(consumer_service_pb2.ConsumedPartition(batches=batches), None, check_crc=True)
    assert [record.offset for record in cursor.take(3)[0]] == [0]
    for _ in range(2):
        with pytest.raises(LogDamagedError, match="cannot be parsed"):
            cursor.take(3)
        assert cursor.position == 1

"""Which records a search finds in a batch, and what it shows of them."""

import pytest

from penstock.internal.v1 import data_pb2
from penstock.node.listeners.console.search_results import SHOWN_VALUE_BYTES, RecordFilter, search
from penstock.node.partitions.transactions import EMPTY_PAYLOAD
from penstock.protocol.batch import InvalidBatchError, NewRecord, build
from penstock.v1 import common_pb2

pytestmark = pytest.mark.long

RECORDS = [
    NewRecord(b"a", b"Alpha", 1_000),
    NewRecord(None, b"beta", 1_001, [("trace", b"x-77"), ("none", None)]),
    NewRecord(b"", None, 1_002),
    NewRecord(b"a", b"v" * 10_000, 1_003),
]


def stored(payload: bytes = b"", **fields: int) -> data_pb2.StoredBatch:
    return data_pb2.StoredBatch(
        base_offset=100,
        last_offset=103,
        append_time_ms=5_000,
        batch=payload or build(RECORDS).SerializeToString(),
        **fields,  # type: ignore[arg-type]  # an enum's number
    )


def offsets(wanted: RecordFilter) -> list[int]:
    return [record.offset for record in search(0, [stored()], wanted).found]


def test_a_key_is_compared_exactly() -> None:
    assert offsets(RecordFilter(0, 200, key=b"a")) == [100, 103]
    assert offsets(RecordFilter(0, 200, key=b"")) == [102]  # an empty key is no absent one
    assert offsets(RecordFilter(0, 200, key=b"A")) == []


def test_a_text_is_found_in_keys_values_and_headers() -> None:
    assert offsets(RecordFilter(0, 200, text=b"alpha")) == [100]
    assert offsets(RecordFilter(0, 200, text=b"x-77")) == [101]
    assert offsets(RecordFilter(0, 200, text=b"trace")) == [101]


def test_only_the_span_is_searched() -> None:
    assert offsets(RecordFilter(101, 103)) == [101, 102]


def test_long_values_are_cut_and_their_size_is_told() -> None:
    (found,) = search(0, [stored()], RecordFilter(103, 104)).found
    assert (len(found.value), found.value_size) == (SHOWN_VALUE_BYTES, 10_000)
    (whole,) = search(0, [stored()], RecordFilter(103, 104, is_whole=True)).found
    assert len(whole.value) == 10_000


def test_absent_is_not_empty() -> None:
    _, second, third, _ = search(0, [stored()], RecordFilter(0, 200)).found
    assert not second.HasField("key")
    assert third.HasField("key")
    assert not third.HasField("value")
    assert [header.HasField("value") for header in second.headers] == [True, False]


def test_the_time_is_by_the_topics_clock() -> None:
    assert search(0, [stored()], RecordFilter(101, 102)).found[0].timestamp_ms == 1_001
    by_leader = stored(timestamp_type=common_pb2.TIMESTAMP_TYPE_APPEND)
    assert search(0, [by_leader], RecordFilter(101, 102)).found[0].timestamp_ms == 5_000


def test_batches_that_readers_do_not_get_are_passed_over() -> None:
    assert search(0, [stored(EMPTY_PAYLOAD)], RecordFilter(0, 200)) == ([], 0, 0)


def test_a_damaged_batch_is_refused() -> None:
    payload = build(RECORDS).SerializeToString().replace(b"beta", b"bet4")
    with pytest.raises(InvalidBatchError, match="offset 100 does not match"):
        search(0, [stored(payload)], RecordFilter(0, 200))

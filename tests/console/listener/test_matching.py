"""Which records a search finds in a batch, and what it shows of them."""

import itertools
import json
from io import BytesIO

import fastavro
import pytest

from penstock.client.schemas.codec import head_of
from penstock.internal.v1 import console_records_pb2 as pb
from penstock.internal.v1 import data_pb2
from penstock.node.console.records.typed import partitions_of
from penstock.node.console.records.worker.main import answer
from penstock.node.console.records.worker.scan import SHOWN_VALUE_BYTES, scan
from penstock.node.console.records.worker.schemas import TaskSchemas
from penstock.node.partitions.transactions import EMPTY_PAYLOAD
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.columns import MIN_MERGED_RECORDS
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2

pytestmark = pytest.mark.long

RECORDS = [
    NewRecord(b"a", b"Alpha", 1_000),
    NewRecord(None, b"beta", 1_001, [("trace", b"x-77"), ("none", None)]),
    NewRecord(b"", None, 1_002),
    NewRecord(b"a", b"v" * 10_000, 1_003),
]
CITY = {"type": "record", "name": "C", "fields": [{"name": "city", "type": "string"}, {"name": "n", "type": "long"}]}
SCHEMAS = {7: pb.TaskSchema(name="t-value version 1", type="SCHEMA_TYPE_AVRO", text=json.dumps(CITY))}


def city(name, number):
    file = BytesIO()
    fastavro.schemaless_writer(file, CITY, {"city": name, "n": number})
    return head_of(7) + file.getvalue()


def task_of(records=RECORDS, payload=b"", timestamp_type=0, **fields):
    batch = data_pb2.StoredBatch(
        base_offset=100,
        last_offset=99 + len(records),
        append_time_ms=5_000,
        batch=payload or build(records).SerializeToString(),
        timestamp_type=timestamp_type,
    )
    return pb.ScanTask(**{"span": {"start": 0, "end": 200}, "limit": 50, "batches": [batch], **fields})


def scanned(records=RECORDS, schemas=SCHEMAS, **fields):
    return scan(task_of(records, **fields), TaskSchemas(schemas), clock=lambda: 0)


def offsets(records=RECORDS, **wanted):
    return [record.offset for record in scanned(records, filter=wanted).records]


def test_a_key_is_compared_exactly():
    assert offsets(key="a") == offsets(key="hex:61") == [100, 103]
    assert offsets(key="hex:") == [102]  # an empty key is no absent one
    assert offsets(key="A") == []


def test_a_key_with_a_schema_is_found_as_it_is_shown():
    records = [NewRecord(city("Bern", 1), b"", 0), NewRecord(city("Bern", 2), b"", 0)]
    assert offsets(records, key='{"city": "Bern", "n": 2}') == offsets(records, key='{"n":2,"city":"Bern"}') == [101]


def test_a_text_is_found_in_keys_values_and_headers():
    assert offsets(text="alpha") == [100]
    assert offsets(text="x-77") == offsets(text="trace") == [101]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("Zürich".encode(), "ZÜRICH"),
        ("Zu\u0308rich".encode(), "Zürich"),
        (json.dumps("Zürich").encode(), "ZÜRICH"),
        (b"two\n  lines", "two lines"),
        ("a\u202eb".encode(), r"a\u202eb"),
        (b"\x01\xde\xad\xbe\xef", "hex:DE AD BE EF"),
        (b"\x01\xde\xad\xbe\xef", "deadbeef"),
        (b"\xffname", "NAME"),
        (b'{"a":"x, y","b":[1,2]}', '"a": "x, y",\n  "b": [\n    1,'),
        (city("Zürich", 4711), '"city": "ZÜRICH", "n": 4711'),
    ],
)
def test_a_search_finds_what_the_list_shows(value, text):
    assert offsets([NewRecord(None, b"other", 0), NewRecord(None, value, 0)], text=text) == [101]


def test_a_range_of_time_is_exact_whatever_the_order_of_the_records():
    records = [NewRecord(None, b"", hour) for hour in (100, 120, 90, 130, 110)]
    assert offsets(records, since_ms=105, until_ms=115) == offsets(records, since_ms=110, until_ms=120) == [104]
    assert offsets(records, since_ms=115) == [101, 103]


def test_only_the_span_is_searched():
    assert [one.offset for one in scanned(span={"start": 101, "end": 103}).records] == [101, 102]


@pytest.mark.parametrize(("backwards", "found", "reached"), [(False, [100, 101], 102), (True, [103, 102], 102)])
def test_a_scan_says_where_its_limit_or_its_time_has_stopped_it(backwards, found, reached):
    by_time = scan(task_of(backwards=backwards), TaskSchemas({}), clock=itertools.count(0, 0.2).__next__)
    for result in (scanned(limit=2, backwards=backwards), by_time):
        assert ([one.offset for one in result.records], result.reached) == (found, reached)


def test_long_values_are_cut_and_their_size_is_told():
    (found,) = scanned(offsets=[103]).records
    assert (len(found.value.data), found.value.size, found.is_cut) == (SHOWN_VALUE_BYTES, 10_000, True)
    (whole,) = scanned(offsets=[103], is_whole=True).records
    assert (len(whole.value.data), whole.is_cut) == (10_000, False)


def test_a_long_value_with_a_schema_is_decoded_before_it_is_cut():
    (found,) = scanned([NewRecord(None, city("x" * 10_000, 1), 0)]).records
    assert (found.value.decoded[:12], found.value.schema, found.is_cut) == ('{"city": "xx', "t-value version 1", True)


def test_what_cannot_be_decoded_stays_bytes_and_a_search_says_so():
    records = [NewRecord(None, city("Bern", 1)[:-3], 0), NewRecord(None, head_of(8) + b"x", 0)]
    result = scanned(records)
    assert [bool(one.value.problem) for one in result.records] == [True, False]
    assert list(result.unknown_schemas) == [8]
    denied = scanned([NewRecord(None, city("Bern", 1), 0)], {7: pb.TaskSchema(problem="no")}, filter={"text": "city"})
    assert (len(denied.records), denied.undecoded.count, denied.undecoded.problem) == (0, 1, "no")


def test_absent_is_not_empty():
    _, second, third, _ = scanned().records
    assert (second.HasField("key"), third.HasField("key"), third.HasField("value")) == (False, True, False)
    assert [header.HasField("value") for header in second.headers] == [True, False]


def test_the_time_is_by_the_topics_clock():
    assert scanned().records[1].timestamp_ms == 1_001
    assert scanned(timestamp_type=common_pb2.TIMESTAMP_TYPE_APPEND).records[1].timestamp_ms == 5_000


def test_batches_that_readers_do_not_get_are_passed_over():
    assert scanned(payload=EMPTY_PAYLOAD) == pb.RecordAnswer(reached=200)


def test_a_damaged_batch_is_refused():
    payload = build(RECORDS).SerializeToString().replace(b"beta", b"bet4")
    error = answer(pb.RecordTask(scan=task_of(payload=payload))).error
    assert "offset 100: the CRC of the batch does not match" in error.message


@pytest.mark.parametrize(
    "wanted", [{"key": "hex:0"}, {"text": "hex:zz"}, {"text": "x" * 5_000}, {"since_ms": 2, "until_ms": 1}]
)
def test_a_bad_filter_is_refused(wanted):
    with pytest.raises(PenstockError, match=r"pairs of hexadecimal|at most 4,096|must be later"):
        scanned(filter=wanted)


def test_partitions_as_people_type_them():
    assert partitions_of(" 4 , 0-2,1,", 5) == [0, 1, 2, 4]
    assert partitions_of("", 2) == [0, 1]
    for text in ("5", "2-1", "x", "0," * 101):
        with pytest.raises(PenstockError, match="the partitions are 0 to 4"):
            partitions_of(text, 5)


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (NewRecord(b"The  KEY", b"", 0), "the key"),
        (NewRecord(None, "STRASSE e\u0301".encode(), 0), "straße é"),
        (NewRecord(None, b"\xff\xab", 0), "ffab"),
        (NewRecord(None, b"\x01\x02", 0), "hex:0102"),
        (NewRecord(None, city("Bern", 1), 0), '"city": "bern"'),
        (NewRecord(None, None, 0, [("Trace", None)]), "trace"),
        (NewRecord(None, None, 0, [("a", b"b"), ("c", b"x-77")]), "x-77"),
        (NewRecord(None, None, 0, [("a", b"\xff\xab")]), "ffab"),
    ],
)
def test_a_batch_that_is_searched_as_one_text_hides_no_match(record, text):
    others = [NewRecord(b"k", b"v", 0, [("n", b"1")])] * MIN_MERGED_RECORDS
    assert offsets([*others, record, *others], text=text) == [100 + len(others)]


def test_a_text_does_not_match_across_the_parts_of_records():
    assert offsets([NewRecord(b"k", b"v", 0, [("n", b"1")])] * MIN_MERGED_RECORDS, text="n\0001") == []


@pytest.mark.parametrize(("backwards", "reached", "reached_ms"), [(False, 110, 9), (True, 103, 3)])
def test_a_batch_without_a_match_moves_the_scan_to_the_end_of_its_span(backwards, reached, reached_ms):
    records = [NewRecord(None, b"v", ms) for ms in range(MIN_MERGED_RECORDS)]
    found = scanned(records, span={"start": 103, "end": 110}, backwards=backwards, filter={"text": "nowhere"})
    assert (len(found.records), found.reached, found.reached_ms) == (0, reached, reached_ms)

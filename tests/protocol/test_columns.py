"""Columns have what protobuf reads record by record, whichever records have a field and however it is encoded."""

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import columns_pb2
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.columns import MIN_MERGED_RECORDS, columns_of, read_columns
from penstock.protocol.varints import varint
from penstock.v1 import record_pb2 as pb

COUNT = MIN_MERGED_RECORDS + 2
CONTENT = st.binary(max_size=2)
HEADERS = st.lists(st.builds(pb.Header, key=st.text(max_size=1), value=st.none() | CONTENT), max_size=2)
FULL_HEADERS = st.lists(st.builds(pb.Header, key=st.just("name"), value=CONTENT), max_size=2)


def each(values):
    return st.lists(values, min_size=COUNT, max_size=COUNT)


CONTENTS = st.just([None] * COUNT) | each(CONTENT) | each(st.none() | CONTENT)
SETS = st.builds(
    lambda *columns: pb.RecordSet(
        records=[
            pb.Record(offset_delta=offset, timestamp_delta_ms=time, key=key, value=value, headers=headers)
            for offset, time, key, value, headers in zip(*columns, strict=True)
        ]
    ).SerializeToString(),
    st.just(range(COUNT)) | st.permutations(range(COUNT)) | each(st.integers(0, 40)).map(sorted),
    each(st.integers(0, 2)).map(sorted) | each(st.integers(-1, 1)),
    CONTENTS,
    CONTENTS,
    st.just([()] * COUNT) | each(FULL_HEADERS) | each(HEADERS),
)


def one_by_one(data):
    def optional(message, name):
        return getattr(message, name) if message.HasField(name) else None

    return [
        (
            record.offset_delta,
            record.timestamp_delta_ms,
            optional(record, "key"),
            optional(record, "value"),
            [(header.key, optional(header, "value")) for header in record.headers] or (),
        )
        for record in pb.RecordSet.FromString(data).records
    ]


def rows(columns):
    return list(zip(*columns, strict=True))


@pytest.mark.long
@given(SETS)
def test_each_record_has_its_own_fields(data):
    assert rows(read_columns(data)) == rows(columns_of(data, pb.RecordSet.FromString)) == one_by_one(data)


@pytest.mark.long
@given(SETS, st.lists(st.tuples(st.integers(0, 500), st.integers(0, 255)), min_size=1, max_size=2))
def test_changed_bytes_are_read_or_refused_as_by_protobuf(data, changes):
    changed = bytearray(data)
    for place, byte in changes:
        changed[place % len(changed)] = byte
    data = bytes(changed)
    try:
        expected = one_by_one(data)
    except DecodeError:
        with pytest.raises(InvalidBatchError):
            read_columns(data)
    else:
        assert rows(read_columns(data)) == expected


def with_records(unusual):
    """Return a set of records with values, some of which are replaced by these bytes."""
    records = [unusual.get(n) or pb.Record(offset_delta=n, value=b"v").SerializeToString() for n in range(COUNT)]
    return b"".join(b"\n" + varint(len(record)) + record for record in records)


@pytest.mark.parametrize(
    "unusual",
    [
        pytest.param({1: b'\x08\x01"\x01a"\x01b', 2: b"\x08\x02"}, id="two values, then none"),
        pytest.param({1: b"\x08\x01\x08\x02", 2: b'"\x01v'}, id="two offsets, then none"),
        pytest.param({0: b'\x08\x01"\x01v', 1: b'"\x01v'}, id="the zero is second"),
        pytest.param({1: b"\x08\x01\x10\x02"}, id="only an early record has a timestamp"),
        pytest.param({1: b"\x08\x01\x12\x01\x80"}, id="a broken packed list"),
        pytest.param({1: b"\x08\x01\x30\x07"}, id="an unknown field"),
    ],
)
def test_fields_stay_with_their_record(unusual):
    data = with_records(unusual)
    assert rows(read_columns(data)) == rows(columns_of(data, pb.RecordSet.FromString)) == one_by_one(data)


@pytest.mark.parametrize("record", [b"\x0a\x01\x11", b"\x08\x11\x12\x01\x02", b"\x08\x11\x12\x20" + b"\x02" * 32])
def test_a_packed_list_is_ignored_with_other_unknown_fields_and_never_changes_the_count(record):
    data = with_records({COUNT - 1: record})
    assert rows(read_columns(data)) == one_by_one(data)
    assert len(rows(columns_of(data, pb.RecordSet.FromString))) == COUNT


@pytest.mark.parametrize(
    ("merged", "message"),
    [
        (columns_pb2.RecordSetColumns, pb.RecordSet),
        (columns_pb2.RecordColumns, pb.Record),
        (columns_pb2.HeaderColumns, pb.Header),
    ],
)
def test_columns_have_the_fields_of_their_message(merged, message):
    def numbers(kind):
        return {field.name: field.number for field in kind.DESCRIPTOR.fields}

    assert numbers(merged) == numbers(message)

"""Kafka's batches: what Java writes is read as Java reads it, and both forms hold the same after each conversion."""

import base64
import json
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

import google_crc32c
import pytest
from aiokafka.record.default_records import DefaultRecordBatch
from hypothesis import given
from hypothesis import strategies as st

from penstock.protocol.batch import (
    NO_PRODUCER,
    CorruptBatchError,
    InvalidBatchError,
    NewRecord,
    ProducerStamp,
    build,
    header_of,
    parse,
    read,
    request_stamp,
)
from penstock.protocol.compression import COMPRESSIONS, DecompressionError
from penstock.protocol.kafka_batch import (
    HEADER_BYTES,
    PREFIX_BYTES,
    check_kafka,
    control_batch,
    fields_of_kafka,
    header_of_kafka,
    is_kafka,
    kafka_prefix,
    parse_kafka,
    with_append_time,
)
from penstock.protocol.kafka_compression import compress_for_kafka, decompress_from_kafka
from penstock.protocol.kafka_records import headers_of
from penstock.protocol.markers import marker
from penstock.protocol.payload import (
    check_payload,
    kafka_records,
    record_batch_of,
    times_of,
    to_kafka,
    to_record_batch,
)
from penstock.protocol.transcoding import PIECE_RECORDS
from penstock.v1 import record_pb2 as pb

pytestmark = pytest.mark.long

HERE = Path(__file__).parents[2] / "proto" / "conformance"
VECTORS = json.loads((HERE / "kafka_batches.json").read_text())["batches"]
BY_NAME = {vector["name"]: vector for vector in VECTORS}
OURS = json.loads((HERE / "batches.json").read_text())
ORDERS = base64.b64decode(BY_NAME["orders, none"]["batch"])
NAMES = {number: name for name, number in COMPRESSIONS.items()}
Row = tuple[int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]


def content(text: str | None) -> bytes | None:
    return None if text is None else base64.b64decode(text)


def as_java_reads(vector: dict[str, Any]) -> list[Row]:
    return [
        (offset, time_ms, content(key), content(value), [(name, content(own)) for name, own in headers])
        for offset, time_ms, key, value, headers in vector["records"]
    ]


def as_we_read(batch: pb.RecordBatch) -> list[Row]:
    return [
        (
            record.offset_delta,
            batch.base_timestamp_ms + record.timestamp_delta_ms,
            record.key if record.HasField("key") else None,
            record.value if record.HasField("value") else None,
            [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
        )
        for record in read(batch)
    ]


@pytest.mark.parametrize("vector", VECTORS, ids=list(BY_NAME))
def test_we_read_what_java_reads(vector: dict[str, Any]) -> None:
    whole = base64.b64decode(vector["batch"])
    payload = whole[PREFIX_BYTES:]
    header = check_payload(payload)
    assert [header.producer_id, header.producer_epoch, header.base_sequence] == vector["producer"]
    assert (header.transactional, header.control) == (vector["transactional"], vector["control"])
    assert (NAMES[header.compression], header.max_timestamp_ms) == (vector["compression"], vector["max_timestamp"])
    assert (header.record_count, fields_of_kafka(payload).last_offset_delta) == (
        len(vector["records"]),
        vector["last_offset"],
    )
    if header.control:
        return
    rows = as_java_reads(vector)
    converted = record_batch_of(payload)
    if fields_of_kafka(payload).append_time:  # of which a RecordBatch knows nothing
        assert {row[1] for row in rows} == {header.max_timestamp_ms}
        assert [row[2:] for row in as_we_read(converted)] == [row[2:] for row in rows]
        return
    assert parse_kafka(whole) == (header, payload)
    assert as_we_read(converted) == rows
    assert list(times_of(payload)) == [row[:2] for row in rows]
    assert parse(converted.SerializeToString())[0] == header._replace(records_size=converted.records_size)


@pytest.mark.parametrize("committed", [True, False])
def test_markers_become_the_control_batches_that_kafka_writes(committed: bool) -> None:
    expected = base64.b64decode(BY_NAME["marker, commit" if committed else "marker, abort"]["batch"])
    own = marker(7, 3, committed=committed, now_ms=1_700_000_000_000).SerializeToString()
    made = to_kafka(own, 0).run()
    assert made == control_batch(parse(own)[0])
    assert kafka_prefix(0, -1, len(made)) + made == expected


def test_the_bytes_before_a_payload_are_those_of_kafka() -> None:
    payload = ORDERS[PREFIX_BYTES:]
    assert kafka_prefix(0, -1, len(payload)) + payload == ORDERS
    assert struct.unpack(">qii", kafka_prefix(2**40, 7, 100)) == (2**40, 104, 7)


def test_append_times_are_set_as_kafka_does() -> None:
    payload = ORDERS[PREFIX_BYTES:]
    assert with_append_time(payload, 1_700_000_000_099) == content(BY_NAME["append time"]["batch"])[PREFIX_BYTES:]  # type: ignore[index]


def test_no_record_batch_looks_like_a_kafka_batch() -> None:
    assert is_kafka(ORDERS[PREFIX_BYTES:])
    assert not any(is_kafka(base64.b64decode(vector["batch"])) for vector in OURS)
    assert not is_kafka(pb.RecordBatch(compression=pb.COMPRESSION_NONE).SerializeToString())
    assert not is_kafka(b"")


def edited(place: int, form: str, value: int) -> bytes:
    """Return the batch with another number in its header, and the CRC that fits."""
    batch = bytearray(ORDERS)
    struct.pack_into(form, batch, place, value)
    struct.pack_into(">I", batch, 17, google_crc32c.value(bytes(batch[21:])))
    return bytes(batch)


INVALID: dict[str, Callable[[], bytes]] = {
    "nothing": lambda: b"",
    "half a header": lambda: ORDERS[:40],
    "cut": lambda: ORDERS[:-1],
    "two batches": lambda: ORDERS + ORDERS,
    "format 1": lambda: ORDERS[:16] + b"\x01" + ORDERS[17:],
    "another length": lambda: edited(8, ">i", 61),
    "negative length": lambda: edited(8, ">i", -1),
    "codec 5": lambda: edited(21, ">h", 5),
    "append time": lambda: edited(21, ">h", 8),
    "delete horizon": lambda: edited(21, ">h", 64),
    "transactional without a producer": lambda: edited(21, ">h", 16),
    "one record more": lambda: edited(57, ">i", 21),
    "one record less": lambda: edited(57, ">i", 19),
    "negative count": lambda: edited(57, ">i", -1),
    "no records": lambda: edited(57, ">i", 0),
    "producer -2": lambda: edited(43, ">q", -2),
    "half a producer": lambda: edited(43, ">q", 5),
}


@pytest.mark.parametrize("name", INVALID)
def test_malformed_batches_are_refused(name: str) -> None:
    with pytest.raises(InvalidBatchError):
        parse_kafka(INVALID[name]())


@pytest.mark.parametrize("place", [17, 30, 61, len(ORDERS) - 1])
def test_a_changed_bit_is_noticed(place: int) -> None:
    batch = bytearray(ORDERS)
    batch[place] ^= 1
    with pytest.raises(CorruptBatchError):
        parse_kafka(batch)


def test_epoch_and_sequence_of_no_producer_do_not_count() -> None:
    header, _ = parse_kafka(memoryview(edited(53, ">i", 0)))
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (NO_PRODUCER, -1, -1)


CONTENT = st.one_of(st.none(), st.binary(max_size=20), st.integers(60, 20_000).map(lambda size: b"x" * size))
HEADERS = st.lists(st.tuples(st.text(max_size=5), CONTENT), max_size=3)
STAMPS = st.one_of(st.integers(-70, 70), st.integers(-(2**40), 2**40))
RECORDS = st.lists(st.builds(NewRecord, CONTENT, CONTENT, STAMPS, HEADERS), min_size=1, max_size=12)
PRODUCERS = st.one_of(st.just(ProducerStamp(-1, -1, -1)), st.builds(ProducerStamp, *[st.integers(0, 2**15 - 1)] * 3))


@given(RECORDS, st.sampled_from(sorted(COMPRESSIONS.values())), PRODUCERS)
def test_records_are_the_same_there_and_back(records: list[NewRecord], codec: int, stamp: ProducerStamp) -> None:
    batch = build(records, codec, stamp)
    payload = to_kafka(batch.SerializeToString(), len(records) - 1).run()
    whole = kafka_prefix(0, 0, len(payload)) + payload
    header, _ = parse_kafka(whole)
    assert header == header_of(batch)._replace(records_size=0)
    back = record_batch_of(payload)
    assert as_we_read(back) == as_we_read(batch)
    assert header_of(back) == header_of(batch)


def as_aiokafka_reads(whole: bytes) -> list[Row]:
    batch = DefaultRecordBatch(whole)
    assert batch.validate_crc()
    return [(one.offset, one.timestamp, one.key, one.value, list(one.headers)) for one in batch]


@given(RECORDS, st.sampled_from(sorted(COMPRESSIONS.values())), PRODUCERS)
def test_aiokafka_reads_what_we_write(records: list[NewRecord], codec: int, stamp: ProducerStamp) -> None:
    payload = to_kafka(build(records, codec, stamp).SerializeToString(), len(records) - 1).run()
    assert as_aiokafka_reads(kafka_prefix(100, 3, len(payload)) + payload) == [
        (100 + number, one.timestamp_ms, one.key, one.value, [(name, own) for name, own in one.headers])
        for number, one in enumerate(records)
    ]


@given(st.lists(st.integers(0, 3), min_size=1, max_size=30), st.integers(0, 5), st.booleans())
def test_gaps_are_the_same_there_and_back(steps: list[int], behind: int, keyed: bool) -> None:
    """As compaction leaves them."""
    made = build([NewRecord(b"k" if keyed else None, b"%d" % step, step) for step in steps])
    record_set = pb.RecordSet.FromString(made.records)
    delta = -1
    for record, step in zip(record_set.records, steps, strict=True):
        delta += step + 1
        record.offset_delta = delta
    made.records = record_set.SerializeToString()
    made.records_size = len(made.records)
    payload = to_kafka(made.SerializeToString(), delta + behind).run()
    assert check_kafka(payload).record_count == len(steps)
    assert fields_of_kafka(payload).last_offset_delta == delta + behind
    assert list(times_of(payload)) == list(times_of(made.SerializeToString()))
    assert as_we_read(record_batch_of(payload)) == as_we_read(made)


@pytest.mark.parametrize("count", [PIECE_RECORDS, PIECE_RECORDS + 1, 3 * PIECE_RECORDS])
@pytest.mark.parametrize("codec", sorted(COMPRESSIONS.values()))
def test_many_records_are_converted_in_pieces(count: int, codec: int) -> None:
    batch = build([NewRecord(b"k%d" % (i % 9), b"value %d" % i, i // 7) for i in range(count)], codec)
    conversion = to_kafka(batch.SerializeToString(), count - 1)
    pieces = list(conversion.pieces(conversion.decompress()))
    assert len(pieces) == -(-count // PIECE_RECORDS)
    payload = conversion.seal(b"".join(pieces))
    assert as_we_read(record_batch_of(payload)) == as_we_read(batch)
    back = to_record_batch(payload)
    assert len(list(back.pieces(back.decompress()))) == len(pieces)


def test_an_empty_batch_stays_empty() -> None:
    empty = build([NewRecord(b"k", b"v", 5)])
    empty.record_count = empty.records_size = 0
    empty.records = b""
    payload = to_kafka(empty.SerializeToString(), 41).run()
    assert len(payload) == HEADER_BYTES
    assert (check_payload(payload).record_count, fields_of_kafka(payload).last_offset_delta) == (0, 41)
    back = record_batch_of(payload)
    assert (back.record_count, back.records) == (0, b"")
    assert check_payload(back.SerializeToString()).record_count == 0


def test_the_stamp_of_a_request_id_is_left_out() -> None:
    batch = build([NewRecord(b"k", b"v", 5)], stamp=request_stamp("order-4711"))
    assert header_of_kafka(to_kafka(batch.SerializeToString(), 0).run()).producer_id == NO_PRODUCER


def test_headers_that_are_not_utf_8_are_left_out_of_a_record_batch() -> None:
    batch = build([NewRecord(b"k", b"v", 5, [("aa", b"1"), ("bb", b"2")])])
    payload = bytearray(to_kafka(batch.SerializeToString(), 0).run())
    payload[payload.index(b"aa")] = 0xFF
    struct.pack_into(">I", payload, 1, google_crc32c.value(bytes(payload[5:])))
    assert headers_of(kafka_records(bytes(payload)).headers[0]) == [(b"\xffa", b"1"), (b"bb", b"2")]
    assert as_we_read(record_batch_of(bytes(payload))) == [(0, 5, b"k", b"v", [("bb", b"2")])]


@given(st.binary(max_size=60), st.integers(1, 3))
def test_records_that_make_no_sense_are_refused_by_readers(records: bytes, count: int) -> None:
    """A node does not look into them, so they may be in the log."""
    payload = bytearray(ORDERS[PREFIX_BYTES : PREFIX_BYTES + HEADER_BYTES] + records)
    struct.pack_into(">i", payload, 41, count)
    struct.pack_into(">I", payload, 1, google_crc32c.value(bytes(payload[5:])))
    try:
        kafka_records(bytes(payload))
    except InvalidBatchError:
        with pytest.raises(InvalidBatchError):
            read(record_batch_of(bytes(payload)))


def test_a_record_batch_that_is_not_readable_is_not_readable_for_kafka_either() -> None:
    batch = build([NewRecord(b"k", b"v", 5)])
    batch.records = b"\x0b"
    with pytest.raises(InvalidBatchError):
        kafka_records(to_kafka(batch.SerializeToString(), 0).run())


@pytest.mark.parametrize("codec", sorted(COMPRESSIONS.values()))
def test_decompression_is_bounded(codec: int) -> None:
    data = bytes(1_000_000)
    compressed = compress_for_kafka(data, codec)
    assert decompress_from_kafka(compressed, codec, len(data)) == data
    with pytest.raises(DecompressionError):
        decompress_from_kafka(compressed, codec, len(data) - 1)


@pytest.mark.parametrize("codec", sorted(set(COMPRESSIONS.values()) - {pb.COMPRESSION_NONE}))
def test_damaged_compression_is_refused(codec: int) -> None:
    data = compress_for_kafka(b"ab" * 50_000, codec)
    for damaged in (b"", data[:-1], data[: len(data) // 2], data + b"xyz"):
        with pytest.raises(DecompressionError):
            decompress_from_kafka(damaged, codec)


def test_snappy_without_frames_is_read() -> None:
    import cramjam  # noqa: PLC0415

    assert decompress_from_kafka(bytes(cramjam.snappy.compress_raw(b"ab" * 50)), pb.COMPRESSION_SNAPPY) == b"ab" * 50


def test_joined_streams_of_snappy_are_read() -> None:
    parts = [b"ab" * 50, b"", b"cd" * 40_000, b""]
    joined = b"".join(compress_for_kafka(part, pb.COMPRESSION_SNAPPY) for part in parts)
    assert decompress_from_kafka(joined, pb.COMPRESSION_SNAPPY) == b"".join(parts)
    for data, limit in ((joined, 80_099), (joined[:-1], 1 << 20)):
        with pytest.raises(ValueError, match="the records"):
            decompress_from_kafka(data, pb.COMPRESSION_SNAPPY, limit)

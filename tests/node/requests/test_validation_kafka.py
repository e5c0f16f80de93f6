"""Kafka's batches are accepted and refused as others are."""

import struct
from collections.abc import Callable
from dataclasses import replace

import google_crc32c
import pytest

from penstock.node.kafka.records.sequences import arrival_of
from penstock.node.requests import validation
from penstock.node.requests.validation import validate_batch, validate_kafka, validate_unread_kafka
from penstock.protocol.batch import NOT_STAMPED, NewRecord, ProducerStamp, build, header_of, seal
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import fields_of_kafka, header_of_kafka, kafka_prefix, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_records
from penstock.protocol.markers import marker
from penstock.protocol.payload import check_payload, to_kafka
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.v1 import common_pb2 as common
from penstock.v1 import record_pb2

NOW = 1_700_000_000_000
HOUR = 3_600_000
COMPACT = TopicConfig(cleanup_policy=common.CLEANUP_POLICY_COMPACT)
TIMED = TopicConfig(timestamp_before_max_ms=HOUR)
APPENDED = TopicConfig(timestamp_type=common.TIMESTAMP_TYPE_APPEND)


def topic(config: TopicConfig) -> TopicInfo:
    return TopicInfo(b"t" * 16, "t", config, ())


def as_sent(batch: record_pb2.RecordBatch) -> bytes:
    """The whole Kafka batch, as a client sends it."""
    payload = to_kafka(batch.SerializeToString(), batch.record_count - 1).run()
    return kafka_prefix(0, -1, len(payload)) + payload


def transactional(stamp: ProducerStamp) -> record_pb2.RecordBatch:
    plain = build([NewRecord(b"k", b"v", NOW)], stamp=stamp)
    return seal(plain.records, header_of(plain)._replace(transactional=True))


def one(key: bytes | None = b"k", value: bytes = b"v", time_ms: int = NOW) -> record_pb2.RecordBatch:
    return build([NewRecord(key, value, time_ms)])


SENT = {
    "plain": (one(), TopicConfig()),
    "without a key": (one(None), COMPACT),
    "with a key": (one(b""), COMPACT),
    "too large": (one(value=bytes(2000)), TopicConfig(max_batch_bytes=1024)),
    "ahead": (one(time_ms=NOW + HOUR + 1), TopicConfig()),
    "long ago": (one(time_ms=NOW - HOUR - 1), TIMED),
    "no time": (one(time_ms=-1), TIMED),
    "transactional": (transactional(ProducerStamp(7, 3, 0)), TopicConfig()),
    "no epoch above": (transactional(ProducerStamp(7, 32_767, 0)), TopicConfig()),
    "marker": (marker(7, 3, committed=True, now_ms=NOW), TopicConfig()),
}


def outcome(validated: Callable[[], object]) -> object:
    try:
        return validated()
    except PenstockError as error:
        return error.reason


@pytest.mark.parametrize("name", SENT)
def test_they_are_treated_as_others_are(name: str) -> None:
    sent, config = SENT[name]
    whole = as_sent(sent)
    ours = outcome(
        lambda: (validate_batch(sent.SerializeToString(), topic(config), NOW)._replace(records_size=0), whole[16:])
    )
    assert outcome(lambda: validate_kafka(whole, topic(config), NOW)) == ours


def test_clients_do_not_write_internal_topics() -> None:
    with pytest.raises(PenstockError, match="internal"):
        validate_kafka(as_sent(one()), replace(topic(COMPACT), internal=True), NOW)


def test_damaged_ones_are_told_from_malformed_ones() -> None:
    whole = as_sent(one())
    for sent, reason in ((whole[:-1] + b"x", Reason.CORRUPT_BATCH), (whole[:-1], Reason.INVALID_BATCH)):
        with pytest.raises(PenstockError) as caught:
            validate_kafka(sent, topic(TopicConfig()), NOW)
        assert caught.value.reason is reason


@pytest.mark.parametrize("compression", COMPRESSIONS)
def test_keys_are_found_in_every_compression(compression: str) -> None:
    keyed = [NewRecord(b"k%d" % index * 40, b"v" * index, NOW + index * 9) for index in range(200)]
    validate_kafka(as_sent(build(keyed, COMPRESSIONS[compression])), topic(COMPACT), NOW)
    with pytest.raises(PenstockError) as caught:
        validate_kafka(
            as_sent(build([*keyed, NewRecord(None, b"v", NOW)], COMPRESSIONS[compression])), topic(COMPACT), NOW
        )
    assert (caught.value.reason, caught.value.metadata) == (Reason.KEY_REQUIRED, {"topic": "t", "record": "200"})


@pytest.mark.parametrize("config", [COMPACT, TopicConfig(key_index=True)])
def test_a_compacted_or_indexed_topic_reads_each_batch_and_takes_smaller_ones(config: TopicConfig) -> None:
    sent = build([NewRecord(b"k", bytes(validation.MAX_COMPACTED_RECORDS_SIZE), NOW)], record_pb2.COMPRESSION_ZSTD)
    validate_kafka(as_sent(sent), topic(TopicConfig()), NOW)
    assert validate_unread_kafka(as_sent(sent), topic(config), NOW, lambda _: True) is None
    with pytest.raises(PenstockError) as caught:
        validate_kafka(as_sent(sent), topic(config), NOW)
    assert caught.value.reason is Reason.INVALID_BATCH


def test_the_leader_stamps_them_where_the_topic_says_so() -> None:
    header, payload = validate_kafka(as_sent(one(time_ms=5)), topic(APPENDED), NOW)
    assert check_payload(payload) == header
    assert (header.base_timestamp_ms, header.max_timestamp_ms) == (5, NOW)
    assert fields_of_kafka(payload).append_time
    assert header[5:8] == NOT_STAMPED


def claiming(times: list[int], compression: str = "none", data: bytes | None = None, **claims: int) -> bytes:
    """A whole batch of records with these times, or of `data`. `claims` replace the right fields of its header."""
    right = as_sent(build([NewRecord(b"k", b"v", time_ms) for time_ms in times]))[16:]
    header = header_of_kafka(right)._replace(compression=COMPRESSIONS[compression], **claims)
    records = compress_for_kafka(right[45:] if data is None else data, header.compression)
    payload = seal_kafka(header, header.record_count - 1, records)
    return kafka_prefix(0, -1, len(payload)) + payload


@pytest.mark.parametrize("compression", COMPRESSIONS)
@pytest.mark.parametrize("claimed", [-1, 0, NOW, NOW + 1, NOW + 10, NOW + 2 * HOUR])
def test_the_largest_timestamp_is_that_of_the_records(compression: str, claimed: int) -> None:
    times = [NOW, NOW + 9, -1, NOW + 1]
    header, payload = validate_kafka(claiming(times, compression, max_timestamp_ms=claimed), topic(TIMED), NOW)
    assert header == check_payload(payload)
    assert (header.max_timestamp_ms, payload) == (NOW + 9, claiming(times, compression)[16:])


@pytest.mark.parametrize("compression", ["none", "gzip"])
@pytest.mark.parametrize("time_ms", [NOW + HOUR + 1, NOW - HOUR - 1])
@pytest.mark.parametrize("claimed", [-1, NOW])
def test_the_limits_of_time_apply_to_each_record(compression: str, time_ms: int, claimed: int) -> None:
    sent = claiming([NOW, time_ms, NOW], compression, max_timestamp_ms=claimed)
    assert outcome(lambda: validate_kafka(sent, topic(TIMED), NOW)) is Reason.INVALID_TIMESTAMP


def numbered(*deltas: int, headers: bytes = b"\x00") -> bytes:
    count = len(deltas)
    return encode_records(KafkaRecords(deltas, [0] * count, [b"k"] * count, [b"v"] * count, {0: headers}))


UNREADABLE = {
    "fewer records": numbered(0),
    "more records": numbered(0, 1, 2),
    "a record that is cut off": numbered(0, 1)[:-1],
    "a header without a name": numbered(0, 1, headers=b"\x02\x01\x01"),
    "a missing header": numbered(0, 1, headers=b"\x02"),
    "a negative number of headers": numbered(0, 1, headers=b"\x01"),
    "bytes after the headers": numbered(0, 1, headers=b"\x00\x00"),
}


@pytest.mark.parametrize("compression", ["none", "zstd"])
@pytest.mark.parametrize("name", UNREADABLE)
def test_records_that_would_stop_consumers_are_refused(compression: str, name: str) -> None:
    sent = claiming([NOW, NOW], compression, UNREADABLE[name])
    assert outcome(lambda: validate_kafka(sent, topic(TopicConfig()), NOW)) is Reason.INVALID_BATCH


@pytest.mark.parametrize("compression", ["none", "lz4"])
@pytest.mark.parametrize("deltas", [(0, 0), (1, 0), (0, 7)])
@pytest.mark.parametrize("config", [TopicConfig(), COMPACT])
def test_records_get_the_offsets_that_their_batch_has(compression, deltas, config) -> None:
    _, payload = validate_kafka(claiming([NOW, NOW], compression, numbered(*deltas)), topic(config), NOW)
    assert payload == claiming([NOW, NOW], compression)[16:]


def with_field(batch, place, form, value):
    """Return the batch with another number in its header, and the CRC that fits."""
    changed = bytearray(batch)
    struct.pack_into(form, changed, place, value)
    struct.pack_into(">I", changed, 17, google_crc32c.value(bytes(changed[21:])))
    return bytes(changed)


IGNORED = {
    "append time": (22, ">B", 0x08),
    "delete horizon": (22, ">B", 0x40),
    "an unknown attribute": (21, ">B", 0x80),
    "producer -2": (43, ">q", -2),
}


@pytest.mark.parametrize("name", IGNORED)
@pytest.mark.parametrize("config", [TopicConfig(), COMPACT])
def test_fields_that_kafka_ignores_are_cleared(name, config) -> None:
    right = claiming([NOW, NOW + 1])
    sent = with_field(right, *IGNORED[name])
    expected = validate_kafka(right, topic(config), NOW)
    assert validate_kafka(sent, topic(config), NOW) == expected
    assert validate_unread_kafka(sent, topic(config), NOW, lambda _: True) in (expected, None)
    assert arrival_of("t", 0, sent, 1) is None


def test_a_topic_with_append_times_refuses_a_batch_that_claims_to_have_one() -> None:
    sent = with_field(claiming([NOW]), *IGNORED["append time"])
    assert outcome(lambda: validate_kafka(sent, topic(APPENDED), NOW)) is Reason.INVALID_TIMESTAMP


@pytest.mark.parametrize("name", IGNORED)
def test_clearing_such_fields_hides_no_other_fault(name) -> None:
    sent = with_field(claiming([NOW, NOW + 1]), *IGNORED[name])
    damaged, miscounted = sent[:-1] + b"\x01", with_field(sent, 23, ">i", 5)
    assert outcome(lambda: validate_kafka(damaged, topic(TopicConfig()), NOW)) is Reason.CORRUPT_BATCH
    for wrong in (miscounted, sent[:-1], sent + sent, sent[:40]):
        assert outcome(lambda wrong=wrong: validate_kafka(wrong, topic(TopicConfig()), NOW)) is Reason.INVALID_BATCH


def test_decompression_is_limited() -> None:
    sent = as_sent(build([NewRecord(b"k", bytes(validation.UNPACKED_IN_LOOP_BYTES), NOW)], record_pb2.COMPRESSION_ZSTD))
    validate_kafka(sent, topic(TopicConfig()), NOW)
    assert outcome(lambda: validate_kafka(sent, topic(TopicConfig()), NOW, in_loop=True)) is Reason.INVALID_BATCH


def test_an_uncompressed_batch_is_never_believed() -> None:
    assert validate_unread_kafka(claiming([NOW, NOW + 9]), topic(TopicConfig()), NOW, lambda _: True) is None


@pytest.mark.parametrize("config", [TopicConfig(), TIMED, APPENDED])
@pytest.mark.parametrize("claimed", [-1, NOW - 1, NOW + 9, NOW + 2 * HOUR])
def test_the_quick_check_believes_no_header_that_gives_a_reason_for_doubt(config, claimed) -> None:
    sent = claiming([NOW, NOW + 9], "snappy", max_timestamp_ms=claimed)
    quick = validate_unread_kafka(sent, topic(config), NOW, lambda _: True)
    assert quick in (None, validate_kafka(sent, topic(config), NOW))
    assert quick or claimed != NOW + 9 or config is TIMED

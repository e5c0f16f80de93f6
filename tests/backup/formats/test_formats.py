"""Manifests and segments as they are stored, and what a restore sends."""

import json
from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import (
    MAX_SPAN,
    BackupManifest,
    BackupSegment,
    BackupSegmentBuilder,
    GroupOffsetBackup,
    OffsetGap,
    PartitionBackup,
    TopicBackup,
    batches_in,
    decode_manifest,
    empty_batches,
    encode_manifest,
    name_at,
)
from penstock.backup.locations.s3_store import check_credentials
from penstock.backup.plans.restore_plan import (
    MAX_REQUEST_BYTES,
    TopicToRestore,
    config_of,
    missing,
    offsets_for,
    requests,
    targets,
)
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of, read, seal
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.payload import check_payload, plain, to_kafka
from penstock.v1 import record_pb2

pytestmark = pytest.mark.long

OFFSETS, TEXTS = st.integers(0, 2**62), st.text(max_size=5)
SEGMENTS = st.builds(BackupSegment, TEXTS, OFFSETS, OFFSETS, st.integers(0, 2**31 - 1), OFFSETS)
PARTITIONS = st.builds(PartitionBackup, OFFSETS, OFFSETS, st.lists(SEGMENTS, max_size=3).map(tuple))
CONFIGS = st.dictionaries(TEXTS, st.none() | st.booleans() | st.integers() | st.floats(0, 1) | TEXTS, max_size=3)
TOPICS = st.builds(TopicBackup, TEXTS, TEXTS, st.integers(1, 9), CONFIGS, st.lists(PARTITIONS, max_size=3).map(tuple))
COMMITTED = st.builds(GroupOffsetBackup, TEXTS, TEXTS, st.integers(0, 9), OFFSETS, TEXTS)
MANIFESTS = st.builds(
    BackupManifest,
    TEXTS,
    OFFSETS,
    TEXTS,
    TEXTS,
    st.lists(TOPICS, max_size=3).map(tuple),
    st.lists(COMMITTED).map(tuple),
)


@given(MANIFESTS)
def test_a_manifest_is_read_as_it_was_written(manifest) -> None:
    assert decode_manifest("m", encode_manifest(manifest)) == manifest


@given(MANIFESTS, st.data())
def test_a_damaged_manifest_is_never_taken_for_another_one(manifest, data) -> None:
    whole = encode_manifest(manifest)
    at = data.draw(st.integers(0, len(whole) - 2))
    changed = whole[:at] + data.draw(st.binary(max_size=3)) + whole[at + 1 :]
    with suppress(DamagedObjectError):
        assert decode_manifest("m", changed) == manifest


def test_a_manifest_of_a_later_version_says_so() -> None:
    with pytest.raises(DamagedObjectError, match="its format is 5, this version reads 4: upgrade"):
        decode_manifest("m", json.dumps({"format": 5}).encode())


def test_names_sort_by_time() -> None:
    assert name_at(0) == "1970-01-01T00-00-00.000Z" < name_at(1) < name_at(10**12)


def batch(base: int, last: int, payload: bytes = EMPTY_PAYLOAD, **fields) -> data_pb2.StoredBatch:
    return data_pb2.StoredBatch(base_offset=base, last_offset=last, batch=payload, **fields)


def test_a_segment_has_the_bytes_that_protobuf_writes_for_its_batches() -> None:
    batches = [batch(at, at, b"x" * size, leader_epoch=at) for at, size in enumerate([0, 1, 127, 128, 20_000])]
    cutter = BackupSegmentBuilder()
    assert [cutter.add(one) for one in batches] == [None] * len(batches)
    assert cutter.finish().content == data_pb2.RestoreBatchesRequest(batches=batches).SerializeToString()


def test_empty_batches_that_follow_each_other_are_one_however_they_were_read() -> None:
    cuts = []
    for borders in ([0, 3, 9], [0, 9]):
        cutter = BackupSegmentBuilder()
        for base, end in pairwise(borders):
            assert cutter.add(batch(base, end - 1)) is None
        assert cutter.add(batch(9, 9, leader_epoch=1)) is None
        cuts.append(cutter.finish())
    assert cuts[0] == cuts[1]
    assert [one.last_offset for one in batches_in(cuts[0].content)] == [8, 9]


@pytest.mark.parametrize("is_kafka", [False, True])
def test_batches_are_restored_without_their_producers_but_with_all_records(is_kafka) -> None:
    records = [NewRecord(b"k", None, 5, [("h", b"x")]), NewRecord(None, b"v", 7)]
    made = build(records, record_pb2.COMPRESSION_ZSTD, ProducerStamp(7, 1, 3))
    payload = seal(read_set(made), header_of(made)._replace(transactional=True)).SerializeToString()
    if is_kafka:
        payload = to_kafka(payload, 1).run()
    changed = plain(payload)
    header = check_payload(changed)
    assert (header.producer_id, header.producer_epoch, header.base_sequence, header.transactional) == (
        -1,
        -1,
        -1,
        False,
    )
    before = header_of_kafka(payload) if is_kafka else header_of(record_pb2.RecordBatch.FromString(payload))
    assert header[:5] == before[:5]
    assert changed[-10:] == payload[-10:]
    assert plain(changed) == changed


def read_set(made: record_pb2.RecordBatch) -> bytes:
    return record_pb2.RecordSet(records=read(made)).SerializeToString()


def test_a_gap_is_filled_with_empty_batches() -> None:
    start = 2 * MAX_SPAN + 5
    made = [(one.base_offset, one.last_offset) for one in empty_batches(OffsetGap(0, start))]
    assert made == [(0, MAX_SPAN - 1), (MAX_SPAN, 2 * MAX_SPAN - 1), (2 * MAX_SPAN, start - 1)]
    assert [*empty_batches(OffsetGap(start, start))] == []


def test_an_interrupted_restore_goes_on_where_the_log_ends() -> None:
    whole = [BackupSegment("a", 0, 10, 0, 1), BackupSegment("b", 10, 20, 0, 1)]
    partition = PartitionBackup(0, 20, tuple(whole))
    assert missing(partition, 0) == whole
    assert missing(partition, 10) == missing(partition, 15) == whole[1:]
    assert missing(partition, 20) == []
    (portion,) = requests([batch(10, 14), batch(15, 19)], 15)
    assert [one.base_offset for one in portion] == [15]


def test_large_batches_are_sent_alone() -> None:
    large = build([NewRecord(None, bytes(MAX_REQUEST_BYTES), 0)]).SerializeToString()
    small = build([NewRecord(None, b"", 0)]).SerializeToString()
    found = requests([batch(0, 0, small), batch(1, 1, large), batch(2, 2, small), batch(3, 3, small)], 0)
    assert [[one.base_offset for one in portion] for portion in found] == [[0], [1], [2, 3]]


def manifest_of(*names: str) -> BackupManifest:
    offsets = tuple(GroupOffsetBackup("g", name, 0, 5, "") for name in names)
    return BackupManifest("b", 0, "c", "m", tuple(TopicBackup(name, "", 3, {}, ()) for name in names), offsets)


def test_which_topics_are_restored_under_which_names() -> None:
    manifest = manifest_of("a", "b", "c")

    def names(patterns, renames):
        return [(topic.name, name) for topic, name in targets(manifest, patterns, renames)]

    assert names([], {}) == [("a", "a"), ("b", "b"), ("c", "c")]
    assert names(["[bc]"], {}) == [("b", "b"), ("c", "c")]
    assert names([], {"a": "x"}) == [("a", "x")]
    assert names(["b"], {"a": "x"}) == [("a", "x"), ("b", "b")]
    assert offsets_for(manifest.offsets, targets(manifest, [], {"a": "x"})) == {
        "g": [GroupOffsetBackup("g", "x", 0, 5, "")]
    }
    for patterns, renames, text in (
        (["x*"], {}, "no topic of backup b matches"),
        ([], {"x": "y"}, "has no topic 'x'"),
        (["a", "x"], {}, "has no topic 'x'"),
        (["b"], {"a": "b"}, "two topics would be named 'b'"),
    ):
        with pytest.raises(BackupError, match=text):
            targets(manifest, patterns, renames)


def test_settings_of_a_topic_with_fewer_replicas() -> None:
    topic = TopicBackup("t", "", 3, {"min_insync_replicas": 2, "retention_ms": None, "restoring": ""}, ())
    assert config_of(TopicToRestore(topic, "t"), 2, {"retention_ms": "5"}, "b") == {
        "min_insync_replicas": 2,
        "retention_ms": "5",
        "restoring": "b",
    }


def test_bytes_pass_at_the_rate_and_a_pause_is_not_made_up_for() -> None:
    pace = ByteRateLimiter(1000)
    assert [pace.wait_ms(500, 0), pace.wait_ms(500, 500), pace.wait_ms(100, 10_000)] == [500, 500, 100]
    assert ByteRateLimiter(None).wait_ms(10**12, 0) == 0


def test_credentials_are_asked_of_nobody_that_the_environment_does_not_name() -> None:
    for environment in ({}, {"AWS_ACCESS_KEY_ID": "a"}, {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": ""}):
        with pytest.raises(BackupError, match="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"):
            check_credentials(environment)
    check_credentials({"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"})

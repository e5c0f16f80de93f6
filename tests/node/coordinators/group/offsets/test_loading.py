"""What a new coordinator reads from __offsets, of which compaction has removed records."""

import pytest

from penstock.node.coordinators.group.offsets.offsets_log import build_table, records_of
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord, OffsetCommitValue, encode
from penstock.node.coordinators.internal_log.log import Latest, collect_latest
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.raft.metadata.image import GroupPartition
from penstock.storage import LogBatch

PARTITION = GroupPartition(bytes(15) + b"1", 0)


def log_batch(offset: int, committed: int) -> LogBatch:
    key, value = encode(OffsetCommitRecord("billing", PARTITION, OffsetCommitValue(committed)))
    message = build([NewRecord(key, value, 1_000)])
    return LogBatch(offset, offset, 0, 1_000, header_of(message), message.SerializeToString())


def test_a_compacted_log_is_loaded() -> None:
    """Compaction leaves batches without records, which keep the offsets of what was removed."""
    former = log_batch(0, 5)
    emptied = former._replace(last_offset=511, header=former.header._replace(record_count=0), payload=b"")
    latest: Latest = {}
    collect_latest(latest, [emptied, log_batch(512, 7)])
    commit = build_table(latest).committed("billing", PARTITION)
    assert commit is not None
    assert commit.offset == 7
    assert list(records_of(emptied)) == []


def test_a_record_that_cannot_be_read_costs_no_other_offset(caplog: pytest.LogCaptureFixture) -> None:
    """A kind of record from a later version is skipped in silence."""
    key, value = encode(OffsetCommitRecord("billing", PARTITION, OffsetCommitValue(7)))
    damaged_key, _ = encode(OffsetCommitRecord("mailing", PARTITION, None))
    pairs = [(damaged_key, b"\xff"), (b"\x7a\x01x", b""), (key, value)]
    message = build([NewRecord(*pair, 1_000) for pair in pairs])
    batch = LogBatch(4, 6, 0, 1_000, header_of(message), message.SerializeToString())
    latest: Latest = {}
    collect_latest(latest, [batch])
    expected = [OffsetCommitRecord("billing", PARTITION, OffsetCommitValue(7))]
    assert list(build_table(latest).records()) == expected
    assert [record for _, record in records_of(batch)] == expected
    loading, reading = caplog.messages
    assert damaged_key.hex() in loading
    assert "at offset 4" in reading

"""What a new coordinator reads from __offsets, of which compaction has removed records."""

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

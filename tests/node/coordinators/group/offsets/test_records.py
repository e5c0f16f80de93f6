"""Encoding and decoding records of __offsets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import offsets_pb2 as pb
from penstock.node.coordinators.group.offsets.records import (
    FormerCommit,
    InvalidOffsetsRecordError,
    MemberPartitionCount,
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    RebalanceHistoryEntry,
    RebalanceRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
    decode,
    encode,
    rebalance_of,
)
from penstock.protocol.tombstones import ReadingStart
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition

TEXTS = st.text(max_size=20)
UNSIGNED = st.integers(0, 2**63 - 1)
COMMITS = st.builds(
    OffsetCommitValue,
    UNSIGNED,
    st.none() | st.integers(0, 2**31 - 1),
    TEXTS,
    st.integers(-(2**63), 2**63 - 1),
    TEXTS,
    TEXTS,
    UNSIGNED,
    UNSIGNED,
    st.sampled_from(pb.CommitOrigin.values()),
    st.lists(st.builds(FormerCommit, TEXTS, UNSIGNED), max_size=2).map(tuple),
    UNSIGNED,
    st.none() | TEXTS,
    st.none() | st.tuples(UNSIGNED, st.integers(1, 2**63 - 1)),
    st.none() | st.builds(ReadingStart, st.integers(1, 2**63 - 1), UNSIGNED),
)
PARTITIONS = st.builds(GroupPartition, st.binary(min_size=16, max_size=16), st.integers(0, 2**32 - 1))
REBALANCES = st.builds(
    RebalanceHistoryEntry,
    UNSIGNED,
    TEXTS,
    st.lists(st.builds(MemberPartitionCount, TEXTS, TEXTS, st.integers(0, 99))).map(tuple),
)
STAGED = st.builds(
    StagedTransactionOffsets,
    st.integers(0, 32_766),
    st.lists(st.tuples(PARTITIONS, COMMITS), max_size=3).map(tuple),
    st.booleans(),
    st.integers(-(2**63), 2**63 - 1),
)
RECORDS = (
    st.builds(OffsetCommitRecord, TEXTS, PARTITIONS, st.none() | COMMITS)
    | st.builds(RebalanceRecord, TEXTS, UNSIGNED, st.none() | REBALANCES)
    | st.builds(StagedOffsetsRecord, TEXTS, UNSIGNED, st.none() | STAGED)
)


@given(record=RECORDS)
def test_a_record_comes_back_as_it_was(record: OffsetsRecord) -> None:
    assert decode(*encode(record)) == record


@given(record=RECORDS)
def test_equal_subjects_have_equal_keys_whatever_the_value(record: OffsetsRecord) -> None:
    gone = record._replace(**{record._fields[2]: None})
    assert encode(record)[0] == encode(gone)[0]
    assert encode(gone)[1] is None


def test_a_kind_of_a_later_version_is_left_out() -> None:
    assert decode(b"\x7a\x02\x0a\x00", b"x") is None  # field 15


def test_what_is_no_record_is_told() -> None:
    with pytest.raises(InvalidOffsetsRecordError):
        decode(b"\xff\xff", b"")
    key = pb.OffsetsKey(commit=pb.CommitKey(group_id="g", topic_id=bytes(16))).SerializeToString()
    with pytest.raises(InvalidOffsetsRecordError):
        decode(key, b"\xff\xff")


def test_the_history_keeps_who_is_to_have_how_much() -> None:
    members = {
        name: GroupMemberInfo(
            name, client_id=f"c-{name}", target=frozenset(GroupPartition(bytes(16), i) for i in range(n))
        )
        for name, n in (("a", 2), ("b", 1))
    }
    group = ConsumerGroupMetadata("g", group_epoch=9, generation=4, members=members, cause="b joined", rebalanced_ms=77)
    shares = (MemberPartitionCount("a", "c-a", 2), MemberPartitionCount("b", "c-b", 1))
    assert rebalance_of(group) == RebalanceRecord("g", 4, RebalanceHistoryEntry(77, "b joined", shares))

"""The table of committed offsets is a replay of its log; and which records are deleted."""

from collections.abc import Iterable

from hypothesis import given
from hypothesis import strategies as st

from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup
from penstock.node.coordinators.group.offsets.mirror_state import MirrorState, MirrorStateRecord
from penstock.node.coordinators.group.offsets.records import (
    ClientAssignedGroupRecord,
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    RebalanceHistoryEntry,
    RebalanceRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
)
from penstock.node.coordinators.group.offsets.table import GENERATIONS_KEPT, CommittedOffsetTable, is_stale
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition

ONE, OTHER = bytes(15) + b"1", bytes(15) + b"2"
NOTED = RebalanceHistoryEntry(1, "because")


def table_of(records: Iterable[OffsetsRecord]) -> CommittedOffsetTable:
    table = CommittedOffsetTable()
    for record in records:
        table.apply(record)
    return table


def committed(group_id: str, topic_id: bytes, partition: int, offset: int, time_ms: int = 0) -> OffsetCommitRecord:
    return OffsetCommitRecord(
        group_id, GroupPartition(topic_id, partition), OffsetCommitValue(offset, commit_time_ms=time_ms)
    )


@given(
    st.lists(
        st.builds(
            OffsetCommitRecord,
            st.sampled_from("ab"),
            st.builds(GroupPartition, st.sampled_from([ONE, OTHER]), st.integers(0, 2)),
            st.none() | st.builds(OffsetCommitValue, st.integers(0, 9)),
        )
    )
)
def test_the_table_is_the_last_value_of_each_key(records: list[OffsetCommitRecord]) -> None:
    last = {(record.group_id, record.partition): record.commit for record in records}
    table = table_of(records)
    for group_id in "ab":
        expected = {p: commit for (group, p), commit in last.items() if group == group_id and commit is not None}
        assert dict(table.of_group(group_id)) == expected
        assert all(table.committed(group_id, p) == last.get((group_id, p)) for _, p in last)
    for topic_id in (ONE, OTHER):
        left = {(group, p) for (group, p), commit in last.items() if commit is not None and p.topic_id == topic_id}
        assert table.tombstones_of_topics({topic_id}) == [
            OffsetCommitRecord(group, p, None) for group, p in sorted(left)
        ]


def test_the_table_gives_its_records_of_every_kind() -> None:
    partition = GroupPartition(ONE, 0)
    records: list[OffsetsRecord] = [
        StagedOffsetsRecord("a", 1, StagedTransactionOffsets(0, ((partition, OffsetCommitValue(9)),))),
        StagedOffsetsRecord("a", 2, StagedTransactionOffsets(3, ended=True)),
        committed("a", ONE, 0, 5),
        ClientAssignedGroupRecord("b", SavedClassicGroup(1, "consumer", "range", "", ()), 7),
        MirrorStateRecord(partition, MirrorState(source_epoch=4)),
    ]
    assert list(table_of(records).records()) == records


def test_a_record_that_the_table_gives_is_never_outdated() -> None:
    table = table_of(committed(group_id, ONE, index, 5) for group_id in "ab" for index in range(3))
    records = table.records()
    assert next(records) == committed("a", ONE, 0, 5)
    deleted = [OffsetCommitRecord("a", GroupPartition(ONE, 1), None), *table.tombstones_of_group("b")]
    for record in (*deleted, committed("a", ONE, 2, 6), committed("c", ONE, 0, 1)):
        table.apply(record)
    assert list(records) == [committed("a", ONE, 2, 6)]


def test_a_deleted_group_leaves_nothing() -> None:
    records: list[OffsetsRecord] = [
        committed("a", ONE, 0, 5),
        committed("a", OTHER, 1, 6),
        RebalanceRecord("a", 1, NOTED),
        committed("b", ONE, 0, 7),
    ]
    table = table_of(records)
    tombstones = table.tombstones_of_group("a")
    assert len(tombstones) == 3
    after = table_of([*records, *tombstones])
    assert not after.of_group("a")
    assert not after.generations("a")
    assert after.committed("b", GroupPartition(ONE, 0)) == OffsetCommitValue(7)
    assert after.tombstones_of_group("a") == []


def test_the_latest_rebalances_stay() -> None:
    table = table_of(RebalanceRecord("a", generation, NOTED) for generation in range(1, GENERATIONS_KEPT + 1))
    assert table.outdated_rebalances("a", GENERATIONS_KEPT) == []
    assert table.outdated_rebalances("a", GENERATIONS_KEPT + 1) == [RebalanceRecord("a", 1, None)]
    assert table.outdated_rebalances("a", GENERATIONS_KEPT + 2) == [
        RebalanceRecord("a", 1, None)
    ]  # +1 was not recorded
    assert table.outdated_rebalances("none", 5) == []


def test_offsets_of_deleted_topics_go() -> None:
    table = table_of([committed("a", ONE, 0, 5), committed("b", OTHER, 1, 6)])
    assert table.tombstones_of_topics({OTHER}) == [OffsetCommitRecord("b", GroupPartition(OTHER, 1), None)]


def test_the_table_tells_whose_offsets_it_has() -> None:
    table = table_of([committed("a", ONE, 0, 5), committed("a", OTHER, 1, 6), RebalanceRecord("b", 3, NOTED)])
    assert (set(table.group_ids()), set(table.topic_ids())) == ({"a", "b"}, {ONE, OTHER})
    for tombstone in table.tombstones_of_topics({OTHER}):
        table.apply(tombstone)
    assert (set(table.group_ids()), set(table.topic_ids())) == ({"a", "b"}, {ONE})


def test_offsets_of_deleted_topics_go_in_portions() -> None:
    table = table_of([committed(group_id, ONE, partition, 5) for group_id in "ab" for partition in range(3)])
    everything = table.tombstones_of_topics({ONE})
    assert len(everything) == 6
    assert table.tombstones_of_topics({ONE}, 4) == everything[:4]


def test_offsets_expire_after_the_group_became_empty_and_after_their_own_commit() -> None:
    table = table_of([committed("a", ONE, 0, 5, time_ms=100), committed("a", ONE, 1, 6, time_ms=300)])
    empty = ConsumerGroupMetadata("a", group_epoch=1, emptied_ms=200)
    first, second = (OffsetCommitRecord("a", GroupPartition(ONE, index), None) for index in range(2))
    assert table.expired_offsets(empty, now_ms=1_199, retention_ms=1_000) == []
    assert table.expired_offsets(empty, now_ms=1_200, retention_ms=1_000) == [first]
    assert table.expired_offsets(empty, now_ms=1_300, retention_ms=1_000) == [first, second]
    assert table.usage(empty).has_offsets
    for record in (first, second):
        table.apply(record)
    assert (table.usage(empty).has_offsets, table.usage(empty).last_ms) == (False, 200)


def test_a_group_with_members_keeps_its_offsets() -> None:
    table = table_of([committed("a", ONE, 0, 5)])
    members = {"m": GroupMemberInfo("m")}
    group = ConsumerGroupMetadata("a", group_epoch=1, members=members)
    assert table.expired_offsets(group, now_ms=10**12, retention_ms=1) == []
    assert table.usage(group) is None


def test_a_commit_that_another_one_of_its_member_overtook_is_stale() -> None:
    def commit(sequence: int, offset: int = 5, member_id: str = "m") -> OffsetCommitValue:
        return OffsetCommitValue(offset, member_id=member_id, sequence=sequence)

    assert is_stale(commit(3), commit(2))
    assert is_stale(commit(3), commit(3, offset=6))
    assert not is_stale(commit(3), commit(3))  # a repeat
    assert not is_stale(commit(3), commit(4))
    assert not is_stale(None, commit(1))
    assert not is_stale(commit(3), commit(2, member_id="other"))
    assert not is_stale(commit(3), commit(0))  # not checked
    assert not is_stale(commit(3, member_id=""), commit(2, member_id=""))

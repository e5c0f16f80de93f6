"""How client-assigned groups are kept in __offsets."""

from hypothesis import given
from hypothesis import strategies as st

from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup, SavedClassicMember
from penstock.node.coordinators.group.offsets.records import (
    ClientAssignedGroupRecord,
    OffsetCommitRecord,
    decode,
    encode,
)
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.raft.metadata.image import ConsumerGroupMetadata
from tests.node.coordinators.group.offsets.test_table import ONE, committed, table_of

TEXTS, TIMES, BYTES = st.text(max_size=9), st.integers(0, 2**40), st.binary(max_size=9)
MEMBERS = st.builds(SavedClassicMember, TEXTS, TEXTS, TEXTS, TEXTS, TIMES, TIMES, BYTES, BYTES)
GROUPS = st.builds(SavedClassicGroup, TIMES, TEXTS, TEXTS, TEXTS, st.lists(MEMBERS, max_size=3).map(tuple))
MEMBER = SavedClassicMember("m", "", "app", "host", 1, 1, b"", b"")
EMPTY = ConsumerGroupMetadata("a", group_epoch=1, emptied_ms=200)


@given(record=st.builds(ClientAssignedGroupRecord, TEXTS, GROUPS, TIMES))
def test_a_group_comes_back_as_it_was(record: ClientAssignedGroupRecord) -> None:
    key, value = encode(record)
    assert decode(key, value) == record
    assert encode(ClientAssignedGroupRecord(record.group_id, None)) == (key, None)
    assert decode(key, None) == ClientAssignedGroupRecord(record.group_id, None)


def table(*members: SavedClassicMember, saved_ms: int) -> CommittedOffsetTable:
    group = SavedClassicGroup(3, "connect", "p", "m", members)
    return table_of([committed("a", ONE, 0, 5, time_ms=100), ClientAssignedGroupRecord("a", group, saved_ms)])


def test_nothing_expires_while_such_a_group_has_members() -> None:
    assert table(MEMBER, saved_ms=300).expired_offsets(EMPTY, now_ms=10**9, retention_ms=1_000) == []
    left = table(saved_ms=300)
    assert left.expired_offsets(EMPTY, now_ms=1_299, retention_ms=1_000) == []
    assert left.expired_offsets(EMPTY, now_ms=1_300, retention_ms=1_000)


def test_a_deleted_group_leaves_nothing() -> None:
    deleted = table(MEMBER, saved_ms=300)
    tombstones = deleted.tombstones_of_group("a")
    assert {type(tombstone) for tombstone in tombstones} == {OffsetCommitRecord, ClientAssignedGroupRecord}
    for tombstone in tombstones:
        deleted.apply(tombstone)
    assert not deleted.group_ids()

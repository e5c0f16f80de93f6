"""What is left of damaged backups, and what is said to be lost."""

from hypothesis import example, given
from hypothesis import strategies as st

from penstock.backup.formats.backup_format import (
    LostOffsets,
    OffsetGap,
    batches_in,
    gaps,
    lost_in,
    merged,
    whole_batches,
    without_gaps,
)
from tests.backup.world import cut_of

WHOLE = cut_of(3, 1, 4, 1, 5, start=100)
PLACES = st.integers(0, len(WHOLE.content) - 1)


@given(PLACES, st.integers(0, 60), st.binary(max_size=60))
@example(0, len(WHOLE.content), b"")
def test_what_is_left_is_never_different_from_what_was_there(at, removed, added) -> None:
    damaged = WHOLE.content[:at] + added + WHOLE.content[at + removed :]
    before = [*batches_in(WHOLE.content)]
    if damaged != WHOLE.content:
        found = whole_batches(WHOLE.segment, damaged)
        assert len(found) < len(before)
        assert all(batch in before for batch in found)


@given(PLACES, st.integers(1, 255))
def test_a_wrong_byte_costs_its_batch_and_at_most_the_neighbours(at, change) -> None:
    damaged = bytearray(WHOLE.content)
    damaged[at] ^= change
    before = [*batches_in(WHOLE.content)]
    found = whole_batches(WHOLE.segment, bytes(damaged))
    assert len(found) >= len(before) - 3 or not found


def test_a_cut_segment_keeps_its_beginning() -> None:
    assert gaps(WHOLE.segment, whole_batches(WHOLE.segment, WHOLE.content[:-1])) == [OffsetGap(109, 114)]
    assert gaps(WHOLE.segment, whole_batches(WHOLE.segment, b"")) == [OffsetGap(100, 114)]


def test_batches_behind_a_destroyed_block_are_found() -> None:
    first, second, _, fourth, fifth = batches_in(WHOLE.content)
    at = WHOLE.content.index(second.SerializeToString())
    damaged = WHOLE.content[:at] + bytes(100) + WHOLE.content[at + 100 :]
    assert whole_batches(WHOLE.segment, damaged) == [first, fourth, fifth]


def test_the_offsets_of_lost_records_stay_empty() -> None:
    first, *_, last = batches_in(WHOLE.content)
    filled = without_gaps(WHOLE.segment, [first, last], 0)
    assert [(one.base_offset, one.last_offset) for one in filled] == [(100, 102), (103, 108), (109, 113)]
    assert [one.base_offset for one in without_gaps(WHOLE.segment, [first, last], 105)] == [100, 105, 109]
    assert [one.base_offset for one in without_gaps(WHOLE.segment, [], 114)] == []


def test_lost_offsets_are_named_once_and_only_if_readers_would_see_them() -> None:
    assert lost_in("t", 0, 5, [OffsetGap(0, 5), OffsetGap(3, 8), OffsetGap(9, 10)]) == [
        LostOffsets("t", 0, 5, 7),
        LostOffsets("t", 0, 9, 9),
    ]
    found = [
        LostOffsets("t", 1, 8, 9),
        LostOffsets("t", 0, 5, 7),
        LostOffsets("t", 0, 0, 6),
        LostOffsets("t", 1, 0, 7),
        LostOffsets("t", 1, 11, 12),
    ]
    assert merged(found) == [LostOffsets("t", 0, 0, 7), LostOffsets("t", 1, 0, 9), LostOffsets("t", 1, 11, 12)]

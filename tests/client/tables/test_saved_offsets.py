"""What the offsets of a piece mean in other topics."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from penstock.client import CommitPoint, InvalidRequestError, OffsetOutOfRangeError
from penstock.client.tables.saved_offsets import ScannedTopic
from penstock.protocol.lineage import NO_LINEAGE, LineageGap

pytestmark = pytest.mark.long

ORIGINAL = ScannedTopic("t", b"a" * 16, 3, NO_LINEAGE)
PLAIN = dict.fromkeys(range(3), CommitPoint(7, 4))
SAVED = ORIGINAL.saved(PLAIN)


def test_saved_offsets_equal_plain_ones_and_keep_their_epochs_in_their_topic():
    assert ORIGINAL.resolved(SAVED) == PLAIN == SAVED
    assert {SAVED[0]} == {PLAIN[0]}
    assert SAVED[0] != CommitPoint(7, 5)


@pytest.mark.parametrize(("partitions", "expected"), [(2, [7, 5]), (3, [7, 5, 0])])
def test_a_copy_goes_on_without_epochs_and_not_beyond_what_it_took_over(partitions, expected):
    copy = ScannedTopic("t", b"b" * 16, partitions, NO_LINEAGE.continued(ORIGINAL.topic_id, [9, 5]))
    assert copy.resolved(SAVED) == dict(enumerate(map(CommitPoint, expected)))


def test_an_unrelated_topic_takes_only_plain_offsets():
    other = ScannedTopic("t", b"b" * 16, 3, NO_LINEAGE)
    assert other.resolved(PLAIN) == PLAIN
    with pytest.raises(OffsetOutOfRangeError, match="of another topic"):
        other.resolved(SAVED)
    with pytest.raises(InvalidRequestError, match="damaged"):
        other.resolved({0: SAVED[0]._replace(metadata=SAVED[0].metadata + "x")})


def test_an_offset_that_a_program_has_moved_holds_in_its_topic():
    assert ORIGINAL.resolved({0: SAVED[0]._replace(offset=9)})[0].offset == 9


def restored(number, ends):
    return ScannedTopic("t", bytes([number]) * 16, len(ends), NO_LINEAGE.continued(ORIGINAL.topic_id, ends))


def test_offsets_outlast_restores_with_fewer_records_and_partitions():
    offsets, right = SAVED, restored(99, [9, 9, 9])
    for poll in range(40):
        older = restored(poll // 2, [3, 0])
        offsets = older.saved(older.resolved(offsets), offsets)
    assert right.resolved(offsets) == dict.fromkeys(range(3), CommitPoint(7))
    assert right.resolved({0: offsets[0]._replace(offset=1)}) == {0: CommitPoint(1)}


def lacking(number, end, *gaps):
    copy = restored(number, [end])
    return replace(copy, lineage=copy.lineage.lacking({0: gaps}))


def read(*steps):
    """Return the offsets after reading each topic up to an offset."""
    offsets = {}
    for topic, end in steps:
        topic.check_nothing_skipped(offsets, [0])
        offsets = topic.saved({0: CommitPoint(end)}, offsets)
    return offsets


OPEN, DAMAGED = lacking(1, 15, LineageGap(5, 15)), lacking(2, 15, LineageGap(5, 15, is_damage=True))
CHILD = ScannedTopic("t", b"c" * 16, 1, OPEN.lineage.continued(OPEN.topic_id, [30]))


@pytest.mark.parametrize(
    ("steps", "topic", "unread"),
    [
        ([(OPEN, 5)], ORIGINAL, None),
        ([(OPEN, 6)], ORIGINAL, 5),
        ([(OPEN, 20)], restored(3, [30]), 5),
        ([(OPEN, 20)], restored(3, [5]), None),
        ([(OPEN, 20)], lacking(3, 15, LineageGap(5, 15)), None),
        ([(OPEN, 20)], lacking(3, 9, LineageGap(5, 9)), None),
        ([(OPEN, 20)], lacking(3, 20, LineageGap(5, 20)), 5),
        ([(OPEN, 20)], CHILD, None),
        ([(CHILD, 30)], OPEN, None),
        ([(CHILD, 30)], ORIGINAL, 5),
        ([(OPEN, 15), (restored(3, [2]), 2)], ORIGINAL, 5),
        ([(ORIGINAL, 15), (OPEN, 20)], ORIGINAL, None),
        ([(ORIGINAL, 9), (OPEN, 12), (OPEN, 20)], ORIGINAL, 9),
        ([(DAMAGED, 15)], OPEN, 5),
        ([(OPEN, 15)], DAMAGED, 5),
        ([(DAMAGED, 15), (lacking(2, 15), 15)], ORIGINAL, None),  # the restore has ended, and has found no damage
    ],
)
def test_offsets_do_not_pass_records_that_the_copy_lacked(steps, topic, unread):
    offsets = read(*steps)
    topic.check_nothing_skipped(offsets, [1])
    with nullcontext() if unread is None else pytest.raises(OffsetOutOfRangeError, match=f"from offset {unread} on"):
        topic.check_nothing_skipped(offsets, [0])

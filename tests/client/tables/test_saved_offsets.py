"""What the offsets of a piece mean in other topics."""

import pytest

from penstock.client import CommitPoint, InvalidRequestError, OffsetOutOfRangeError
from penstock.client.tables.saved_offsets import ScannedTopic
from penstock.protocol.lineage import NO_LINEAGE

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


def test_older_nodes_may_have_restored_the_topic(caplog):
    assert ScannedTopic("t", b"b" * 16, 3, None).resolved(SAVED) == PLAIN
    assert "may skip records" in caplog.text


def restored(number, ends):
    return ScannedTopic("t", bytes([number]) * 16, len(ends), NO_LINEAGE.continued(ORIGINAL.topic_id, ends))


def test_offsets_outlast_restores_with_fewer_records_and_partitions():
    offsets, right = SAVED, restored(99, [9, 9, 9])
    for poll in range(40):
        older = restored(poll // 2, [3, 0])
        offsets = older.saved(older.resolved(offsets), offsets)
    assert right.resolved(offsets) == dict.fromkeys(range(3), CommitPoint(7))
    assert right.resolved({0: offsets[0]._replace(offset=1)}) == {0: CommitPoint(1)}

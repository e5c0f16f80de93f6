"""The positions of Live pass only records that were read, or that a gap names."""

from penstock.node.console.records.following import Follower
from penstock.v1.consumer_service_pb2 import FoundOffset


def turn(last, ends, topic_id=b"a", partitions=2, epoch=0):
    follower = Follower(topic_id, partitions, last and last.positions)
    found = {
        number: FoundOffset(offset=end + 5, last_stable_offset=end, leader_epoch=epoch) for number, end in ends.items()
    }
    return follower, sorted((span.partition, span.start, span.end) for span in follower.spans(found, 0))


def test_it_begins_at_the_ends_and_moves_only_by_reading():
    first, spans = turn(None, {0: 5, 1: 7})
    assert spans == []
    unread, spans = turn(first, {0: 8, 1: 9})
    assert spans == [(0, 5, 8), (1, 7, 9)]
    unread.advance(1, 9, range(0))
    last, spans = turn(unread, {0: 8, 1: 9})
    assert (spans, last.gaps) == ([(0, 5, 8)], [])


def test_an_added_partition_is_read_from_its_start_and_a_node_may_not_know_it_yet():
    added, spans = turn(turn(None, {0: 5, 1: 7})[0], {2: 3}, partitions=3)
    assert spans == [(2, 0, 3)]
    assert list(turn(added, {}, partitions=2)[0].positions.offsets) == [5, 7, 0]


def test_a_partition_whose_end_was_unknown_at_first_is_a_gap():
    late, spans = turn(turn(None, {0: 5})[0], {0: 5, 1: 7})
    assert (spans, late.gaps) == ([], ["Partition 1 did not answer at first. It is followed from offset 7 on."])


def test_deleted_records_are_a_gap():
    follower, _ = turn(turn(None, {0: 5, 1: 7})[0], {0: 20})
    follower.advance(0, 20, range(5, 12))
    assert follower.gaps == ["Offsets 5 to 11 of partition 0 were deleted before they were read."]


def test_a_lower_end_counts_only_from_a_newer_leader():
    first, _ = turn(None, {0: 5, 1: 7}, epoch=3)
    stale, _ = turn(first, {0: 2}, epoch=2)
    assert (stale.positions.offsets[0], stale.gaps) == (5, [])
    truncated, _ = turn(first, {0: 2}, epoch=4)
    assert (truncated.positions.offsets[0], len(truncated.gaps)) == (2, 1)


def test_a_topic_that_was_created_again_is_read_from_its_start():
    again, spans = turn(turn(None, {0: 5, 1: 7})[0], {0: 2}, topic_id=b"b", partitions=1)
    assert (spans, len(again.gaps)) == ([(0, 0, 2)], 1)


def test_partitions_take_turns():
    first, _ = turn(None, dict.fromkeys(range(4), 0), partitions=4)
    first.positions.next_partition = 2
    ends = {number: FoundOffset(last_stable_offset=number + 1) for number in range(4)}
    assert [span.partition for span in Follower(b"a", 4, first.positions).spans(ends, 0)] == [2, 3, 0, 1]

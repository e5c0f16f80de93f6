"""What a count of dead letters tells before it has ended, and what it spares a search."""

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.letter_counts import RANGE_OFFSETS, LetterCounts
from tests.node.coordinators.queue.test_letters import PLACE, with_letters

END = 4 * RANGE_OFFSETS


def test_a_search_reads_only_the_ranges_that_may_have_its_letters_or_are_not_counted():
    counts = LetterCounts()
    for one, end in counts.ranges(PLACE, "basis", 0, END)[:3]:
        counts.on_read(PLACE, one.first_offset, end, [(0, 10 + offset) for offset in range(one.first_offset, end)])
    counts.ranges(PLACE, "after a drop", 0, END)
    found = [counts.first_possible(PLACE, 0, [record]) for record in ((0, 10), (0, 10 + RANGE_OFFSETS), (1, 10))]
    assert found == [0, RANGE_OFFSETS, 3 * RANGE_OFFSETS]


def test_a_new_coordinator_says_that_it_is_counting():
    def is_counting():
        return operations.describe(stand.queue, 0, 0, with_details=False).summary.is_counting_dead

    stand = with_letters()
    stand.replace_coordinator()
    assert is_counting()
    stand.queue.letter_counts.conclude([PLACE])
    assert not is_counting()
    stand.queue.letter_counts.ranges(PLACE, "basis", 0, END)
    assert is_counting()

"""What may be committed when responses are acknowledged, in any order."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.services.subscriptions.deliveries import ResponseEndOffset, UnacknowledgedDeliveryTracker
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

A, B = ("orders", 0), ("orders", 1)


def sent(*offsets: dict[tuple[str, int], int]) -> UnacknowledgedDeliveryTracker:
    """Responses that end at these offsets, sent at 1, 2, 3..., with 10 records each."""
    deliveries = UnacknowledgedDeliveryTracker()
    for at, ends in enumerate(offsets, 1):
        assert deliveries.send({place: ResponseEndOffset(offset, 7) for place, offset in ends.items()}, 10, at) == at
    return deliveries


def test_an_acknowledged_response_may_be_committed() -> None:
    deliveries = sent({A: 5, B: 3})
    assert (deliveries.records, deliveries.due()) == (10, {})
    assert deliveries.acknowledge(1) == ()
    assert (deliveries.records, deliveries.due()) == (0, {A: ResponseEndOffset(5, 7), B: ResponseEndOffset(3, 7)})


def test_a_commit_never_passes_a_response_that_is_not_acknowledged() -> None:
    deliveries = sent({A: 5}, {A: 9, B: 3}, {A: 12})
    deliveries.acknowledge(3)
    deliveries.acknowledge(2)
    assert deliveries.due() == {B: ResponseEndOffset(3, 7)}
    deliveries.acknowledge(1)
    assert deliveries.due() == {A: ResponseEndOffset(12, 7), B: ResponseEndOffset(3, 7)}


def test_all_responses_before_one_can_be_acknowledged_with_it() -> None:
    deliveries = sent({A: 5}, {B: 3}, {A: 12})
    deliveries.acknowledge(2, all_before=True)
    assert (deliveries.records, deliveries.due()) == (10, {A: ResponseEndOffset(5, 7), B: ResponseEndOffset(3, 7)})


def test_what_was_not_committed_is_due_again() -> None:
    deliveries = sent({A: 5}, {A: 9})
    deliveries.acknowledge(1)
    first = deliveries.due()
    deliveries.acknowledge(2)
    deliveries.committed(first)  # meanwhile there is more
    assert deliveries.due() == {A: ResponseEndOffset(9, 7)}
    deliveries.committed(deliveries.due())
    assert deliveries.due() == {}


def test_repeating_an_acknowledgement_changes_nothing() -> None:
    deliveries = sent({A: 5}, {A: 9})
    deliveries.acknowledge(1)
    deliveries.committed(deliveries.due())
    assert deliveries.acknowledge(1) == ()
    assert (deliveries.records, deliveries.due()) == (10, {})


def test_who_acknowledges_records_of_a_lost_partition_is_told() -> None:
    deliveries = sent({A: 5, B: 3}, {B: 4})
    deliveries.lose([A])
    assert not deliveries.has([A])
    assert deliveries.acknowledge(1) == (A,)
    assert deliveries.due() == {B: ResponseEndOffset(3, 7)}


def test_a_partition_that_comes_back_begins_anew() -> None:
    deliveries = sent({A: 5})
    deliveries.lose([A])
    deliveries.send({A: ResponseEndOffset(2, 8)}, 1, 9)
    deliveries.acknowledge(1)
    assert (deliveries.due(), deliveries.has([A])) == ({}, True)
    deliveries.acknowledge(2)
    assert deliveries.due() == {A: ResponseEndOffset(2, 8)}


def test_the_oldest_response_is_the_one_that_waits_longest() -> None:
    deliveries = sent({A: 5}, {A: 9})
    assert deliveries.oldest_ms == 1
    deliveries.acknowledge(1)
    assert deliveries.oldest_ms == 2
    deliveries.acknowledge(2)
    assert deliveries.oldest_ms is None


@pytest.mark.parametrize("number", [0, 2])
def test_a_response_that_was_never_sent_is_refused(number: int) -> None:
    with pytest.raises(PenstockError) as refused:
        sent({A: 5}).acknowledge(number)
    assert refused.value.reason is Reason.INVALID_ARGUMENT


@given(
    st.lists(st.sets(st.sampled_from([A, B]), min_size=1), min_size=1, max_size=8).flatmap(
        lambda responses: st.tuples(
            st.just(responses), st.lists(st.integers(1, len(responses)), max_size=12), st.booleans()
        )
    )
)
def test_committed_is_exactly_what_is_acknowledged_without_a_gap(
    case: tuple[list[set[tuple[str, int]]], list[int], bool],
) -> None:
    responses, acknowledged, all_before = case
    deliveries = sent(*(dict.fromkeys(places, number) for number, places in enumerate(responses, 1)))
    done = set[int]()
    for number in acknowledged:
        deliveries.acknowledge(number, all_before=all_before)
        done |= set(range(1, number + 1)) if all_before else {number}
    for place in (A, B):
        with_it = [number for number, places in enumerate(responses, 1) if place in places]
        until = next((number for number in with_it if number not in done), len(responses) + 1)
        expected = max((number for number in with_it if number < until), default=None)
        assert deliveries.due().get(place) == (None if expected is None else ResponseEndOffset(expected, 7))
        assert deliveries.has([place]) == any(number >= until for number in with_it)

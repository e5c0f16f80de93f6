"""Which queue a channel asks, and which job it hands out, if it prefers some queues or priorities."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.celery.ordered_prefetch import SILENT_S, OrderedPrefetch
from penstock.client.celery.prefetch import SURPLUS_S, Held, Prefetch

Backlogs = dict[str, list[int]]
"""For each queue, the priorities of its jobs, the best first."""


def channel(strategy: str, queues: str, limit: int = 1) -> OrderedPrefetch[None]:
    prefetch = OrderedPrefetch[None](strategy)
    prefetch.limit = limit
    for queue in queues:
        prefetch.consume(queue)
    return prefetch


def answer(prefetch: Prefetch[None], queue: str, *tags: str, priority: int = 0, is_unasked: bool = False) -> None:
    for tag in tags:
        prefetch.add(Held(tag, queue, 0, None, priority=priority, is_unasked=is_unasked))
    prefetch.on_answer(queue, is_empty=not tags)


def work_off(prefetch: Prefetch[None], backlogs: Backlogs, answering: list[str]) -> list[str]:
    """Return the tags in the order in which they are handed out. Each is settled at once, and none goes back."""
    left, order = {queue: list(enumerate(jobs)) for queue, jobs in backlogs.items()}, []
    for _ in range(100):
        for queue in answering:
            if count := prefetch.wanted(queue):
                taken, left[queue] = left[queue][:count], left[queue][count:]
                for number, priority in taken:
                    prefetch.add(Held(f"{queue}{number}", queue, 0, None, priority=priority))
                prefetch.on_answer(queue, is_empty=not taken)
            while one := prefetch.hand_out(0):
                order.append(one.tag)
                prefetch.remove(one.tag)
    return order


@given(
    st.sampled_from(["priority", "sorted"]),
    st.fixed_dictionaries({queue: st.lists(st.sampled_from([0, -3, -6]), max_size=5) for queue in "cab"}),
    st.permutations("abc"),
    st.integers(0, 4),
)
def test_the_better_step_goes_first_and_then_the_earlier_queue(
    strategy: str, backlogs: Backlogs, answering: list[str], limit: int
) -> None:
    backlogs, places = {queue: sorted(jobs, reverse=True) for queue, jobs in backlogs.items()}, "cab"
    places = "abc" if strategy == "sorted" else places
    ranks = [(-one, places.index(name), f"{name}{at}") for name in places for at, one in enumerate(backlogs[name])]
    assert work_off(channel(strategy, "cab", limit), backlogs, answering) == [tag for *_, tag in sorted(ranks)]


def test_with_steps_alone_the_queues_of_one_step_take_turns() -> None:
    order = work_off(channel("round_robin", "ab"), {"a": [0, 0, -3], "b": [0, 0, 0]}, ["b", "a"])
    assert order == ["a0", "b0", "a1", "b1", "b2", "a2"]


def test_a_later_queue_is_not_asked_while_an_earlier_one_has_jobs() -> None:
    prefetch = channel("priority", "ab", limit=4)
    answer(prefetch, "a", "a0")
    assert (prefetch.wanted("b"), prefetch.hand_out(0).tag, prefetch.wanted("b")) == (0, "a0", 0)
    answer(prefetch, "a")
    assert prefetch.wanted("b") == 3


def test_a_queue_that_does_not_answer_stops_the_others_only_for_a_while() -> None:
    prefetch = channel("priority", "ab")
    prefetch.on_asking("a", 0, 1)
    prefetch.on_asking("a", SILENT_S / 2, 1)
    assert (prefetch.look(SILENT_S / 2), prefetch.wanted("b")) == (False, 0)
    assert (prefetch.look(SILENT_S), prefetch.wanted("b")) == (True, 1)


def test_a_job_that_loses_goes_back_after_a_while_although_a_slot_is_free() -> None:
    prefetch = channel("priority", "ab", limit=0)
    answer(prefetch, "a", "a0", priority=-3)
    assert prefetch.hand_out(0) is None
    assert prefetch.remove_unwanted("a", SURPLUS_S / 2) == []
    assert [one.tag for one in prefetch.remove_unwanted("a", SURPLUS_S)] == ["a0"]


@pytest.mark.parametrize("prefetch", [Prefetch[None](), OrderedPrefetch[None]("priority")], ids=["turns", "ordered"])
def test_a_job_that_was_asked_for_long_ago_does_not_wait_for_a_slot(prefetch: Prefetch[None]) -> None:
    prefetch.limit = 1
    for queue in "ab":
        prefetch.consume(queue)
    answer(prefetch, "a", "a0", is_unasked=True)
    assert (prefetch.remove_unwanted("a", 0), prefetch.hand_out(0).tag) == ([], "a0")
    answer(prefetch, "b", "b0", is_unasked=True)
    assert [one.tag for one in prefetch.remove_unwanted("b", 0)] == ["b0"]

"""How many jobs a channel takes, and how it keeps the suspects of several queues apart."""

import pytest

from penstock.client.celery.prefetch import MAX_READY, PAUSE_S, SURPLUS_S, Held, Prefetch, is_suspect
from tests.mutation import SourceMutant


def channel(limit: int) -> Prefetch[None]:
    prefetch = Prefetch[None]()
    prefetch.limit, prefetch.consumed = limit, {"a", "b"}
    return prefetch


def job(tag: str, deliveries: int = 1) -> Held[None]:
    """The tag's first letter is the queue."""
    return Held(tag, tag[0], is_suspect(deliveries, is_last=False), 0, None)


def hand_out(prefetch: Prefetch[None]) -> list[str]:
    return [one.tag for one in iter(lambda: prefetch.hand_out(0), None)]


def test_the_limit_counts_the_jobs_of_all_queues() -> None:
    prefetch = channel(3)
    prefetch.add(job("a1"))
    prefetch.add(job("b1"))
    assert [prefetch.wanted(queue, 0) for queue in "abc"] == [1, 1, 0]
    prefetch.add(job("a2"))
    prefetch.add(job("b2"))
    assert (hand_out(prefetch), prefetch.wanted("a", 0)) == (["a1", "b1", "a2"], 0)
    prefetch.remove("b1")
    assert hand_out(prefetch) == ["b2"]


def test_without_a_limit_only_so_many_are_ready() -> None:
    prefetch = channel(0)
    for number in range(MAX_READY):
        prefetch.add(job(f"a{number}"))
    assert prefetch.wanted("a", 0) == 0
    assert (len(hand_out(prefetch)), prefetch.wanted("a", 0)) == (MAX_READY, MAX_READY)


def test_a_job_without_room_goes_back_after_a_while() -> None:
    prefetch = channel(1)
    prefetch.add(job("b1"))
    prefetch.add(job("b2"))
    assert prefetch.remove_unwanted("b", SURPLUS_S / 2) == prefetch.remove_unwanted("a", SURPLUS_S) == []
    assert [one.tag for one in prefetch.remove_unwanted("b", SURPLUS_S)] == ["b2"]
    assert list(prefetch.held) == ["b1"]


def test_without_a_consumer_only_the_jobs_that_were_handed_out_stay() -> None:
    prefetch = channel(5)
    prefetch.add(job("a1"))
    hand_out(prefetch)
    prefetch.add(job("a2"))
    prefetch.consumed.remove("a")
    assert [one.tag for one in prefetch.remove_unwanted("a", 0)] == ["a2"]
    assert (prefetch.add(job("a3")), list(prefetch.held)) == (False, ["a1"])


def test_a_job_is_a_suspect_from_its_third_delivery_and_in_a_last_one_that_is_not_its_first() -> None:
    assert [is_suspect(deliveries, is_last=False) for deliveries in (1, 2, 3)] == [False, False, True]
    assert [is_suspect(deliveries, is_last=True) for deliveries in (1, 2, 3)] == [False, True, True]


def test_beside_a_suspect_no_job_of_another_queue_is_taken_however_long_it_runs() -> None:
    prefetch = channel(5)
    assert [prefetch.add(one) for one in (job("a1", 3), job("b1", 3), job("b2"))] == [True, False, False]
    assert (hand_out(prefetch), prefetch.wanted("b", 0)) == (["a1"], 0)
    assert prefetch.wanted("b", 1_000 * PAUSE_S) == 0
    prefetch.remove("a1")
    assert prefetch.wanted("b", 0) == 5
    assert prefetch.add(job("b1", 3))


def test_a_suspect_starts_when_no_job_of_another_queue_is_on_its_way() -> None:
    prefetch = channel(5)
    prefetch.add(job("a1", 3))
    prefetch.asked = {"a", "b"}
    assert hand_out(prefetch) == []
    prefetch.asked.remove("b")
    assert hand_out(prefetch) == ["a1"]


def test_a_suspect_goes_back_while_another_queues_job_runs_and_that_queue_pauses_half_of_the_time() -> None:
    """A suspect that waited here would die with that job. And the job may wait for another one of its queue."""
    prefetch, wanted = channel(5), []
    prefetch.add(job("b1"))
    for now_s in (0, PAUSE_S / 2, PAUSE_S, 1.5 * PAUSE_S, 2 * PAUSE_S):
        assert not prefetch.add(Held("a1", "a", is_suspect=True, arrived_s=now_s, job=None))
        wanted.append(prefetch.wanted("b", now_s))
    assert wanted == [0, 0, 4, 4, 0]
    prefetch.remove("b1")
    assert prefetch.add(job("a1", 3))
    prefetch.remove("a1")
    assert prefetch.wanted("b", 2 * PAUSE_S) == 5


TOGETHER = test_beside_a_suspect_no_job_of_another_queue_is_taken_however_long_it_runs
STARTS = test_a_suspect_starts_when_no_job_of_another_queue_is_on_its_way
GOES_BACK = test_a_suspect_goes_back_while_another_queues_job_runs_and_that_queue_pauses_half_of_the_time
MUTANTS = {
    "others are taken meanwhile": SourceMutant(TOGETHER, Prefetch, "_takes", "one.queue == queue", "True"),
    "a suspect does not wait for polls": SourceMutant(STARTS, Prefetch, "hand_out", "self.asked - {", "set() - {"),
    "a suspect stays beside others": SourceMutant(GOES_BACK, Prefetch, "add", "other.queue != one.queue", "False"),
    "the pause never ends": SourceMutant(GOES_BACK, Prefetch, "add", "until_s + PAUSE_S:", "until_s - PAUSE_S:"),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_noticed(name: str) -> None:
    MUTANTS[name].check()

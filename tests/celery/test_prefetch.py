"""How many jobs a channel takes, and which it hands out."""

from penstock.client.celery.prefetch import MAX_READY, SURPLUS_S, Held, Prefetch


def channel(limit: int) -> Prefetch[None]:
    prefetch = Prefetch[None]()
    prefetch.limit, prefetch.consumed = limit, {"a", "b"}
    return prefetch


def job(tag: str) -> Held[None]:
    """The tag's first letter is the queue."""
    return Held(tag, tag[0], 0, None)


def hand_out(prefetch: Prefetch[None]) -> list[str]:
    return [one.tag for one in iter(lambda: prefetch.hand_out(0), None)]


def test_the_limit_counts_the_jobs_of_all_queues() -> None:
    prefetch = channel(3)
    prefetch.add(job("a1"))
    prefetch.add(job("b1"))
    assert [prefetch.wanted(queue) for queue in "abc"] == [1, 1, 0]
    prefetch.add(job("a2"))
    prefetch.add(job("b2"))
    assert (hand_out(prefetch), prefetch.wanted("a")) == (["a1", "b1", "a2"], 0)
    prefetch.remove("b1")
    assert hand_out(prefetch) == ["b2"]


def test_without_a_limit_only_so_many_are_ready() -> None:
    prefetch = channel(0)
    for number in range(MAX_READY):
        prefetch.add(job(f"a{number}"))
    assert prefetch.wanted("a") == 0
    assert (len(hand_out(prefetch)), prefetch.wanted("a")) == (MAX_READY, MAX_READY)


def test_a_job_without_a_slot_goes_back_after_a_while() -> None:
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

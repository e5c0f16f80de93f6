"""Rule 51: a failing job holds its key, and a queue becomes ordered."""

from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.messages import AGAIN, GIVE_UP
from penstock.node.coordinators.queue.partition import MAX_HELD_MS, Total
from penstock.protocol.limits import DEFAULT_MAX_DELIVERIES, MAX_DELIVERIES
from tests.node.coordinators.queue.stand import Stand, offsets_of
from tests.node.coordinators.queue.test_rules import EXPIRED_MS
from tests.node.coordinators.queue.test_state import pages_of


def ordered(end=2, key=b"ada", **settings):
    return Stand(end, key_of=lambda offset: key if offset < 2 else b"bob", ordered=True, **settings)


def fail(stand, times, **more):
    for _ in range(times):
        stand.wait(MAX_HELD_MS + 10)
        taken = stand.take(1)
        assert offsets_of(taken) == [0]
        stand.settle(taken, AGAIN, **more)


def given_up(stand):
    return stand.partition.totals[Total.GIVEN_UP]


def test_rule_51_a_job_that_keeps_failing_holds_its_key_and_no_other():
    stand = ordered(3)
    fail(stand, 20)
    stand.replace_coordinator()
    other = stand.take()
    assert (offsets_of(other), [entry.offset for entry in stand.queue.context.failing]) == ([2], [0])
    stand.settle(other)
    stand.wait(MAX_HELD_MS + 10)
    taken = stand.take()
    assert [(job.offset, job.deliveries) for job in taken.jobs] == [(0, 21)]
    stand.settle(taken)
    assert (offsets_of(stand.take()), given_up(stand), stand.queue.context.failing) == ([1], 0, {})


@pytest.mark.parametrize(
    ("asked_ms", "delays_s"),
    [(0, [0, 0, 0, 0, 10, 20, 40, 60, 60]), (30_000, [30] * 6 + [40, 60, 60])],
)
def test_rule_51_a_job_that_holds_its_key_does_not_spin(asked_ms, delays_s):
    stand = ordered()
    for delay_s in delays_s:
        fail(stand, 1, delay_ms=asked_ms)
        assert stand.partition.entries[0].backoff_ms == 1000 * delay_s


@pytest.mark.parametrize(
    ("settings", "attempts"),
    [
        ({"dead_letter_topic": "dead"}, 5),
        ({"max_deliveries": 7}, 7),
        ({"default_deliveries_named": True}, 5),
        ({"key": None}, 5),
    ],
)
def test_a_failing_job_is_given_up_if_dead_letters_were_asked_for_or_it_has_no_key(settings, attempts):
    stand = ordered(**settings)
    fail(stand, attempts)
    assert given_up(stand) == 1


def test_a_job_that_holds_its_key_is_given_up_by_its_worker_or_by_a_limit_that_is_named_later():
    by_worker, by_limit = ordered(), ordered()
    for stand in (by_worker, by_limit):
        fail(stand, 6)
        stand.wait(MAX_HELD_MS + 10)
    by_worker.settle(by_worker.take(), GIVE_UP)
    by_limit.alter(default_deliveries_named=True)
    assert not by_limit.take().jobs
    assert (given_up(by_worker), given_up(by_limit)) == (1, 1)


@pytest.mark.parametrize("failures", [0, 9])
def test_rule_53_only_lost_deliveries_give_up_a_job_that_holds_its_key(failures):
    stand = ordered()
    fail(stand, failures)
    for number in range(DEFAULT_MAX_DELIVERIES):
        stand.wait(MAX_HELD_MS + 10)
        assert (offsets_of(stand.take(worker=f"worker {number}")), given_up(stand)) == ([0], 0)
    stand.wait(EXPIRED_MS)
    assert given_up(stand) == 1


def test_a_job_that_has_failed_for_months_is_restored_with_its_key():
    stand, restored = ordered(), ordered()
    fail(stand, 5)
    stand.partition.entries[0].deliveries = MAX_DELIVERIES - 2
    fail(stand, 5)
    for page in pages_of(stand):
        restored.operate(partial(operations.restore_state, page, {}))
    assert list(restored.queue.context.failing) == [restored.partition.entries[0]]
    restored.wait(stand.now_ms)
    fail(restored, 2)
    assert not given_up(restored)


@pytest.mark.parametrize("replaces", ["before", "after", "never"])
def test_rule_51_jobs_that_were_opened_as_the_queue_became_ordered_go_first(replaces):
    stand = Stand(3, key_of=lambda _: b"ada")
    first = stand.take(1)
    stand.alter(ordered=True)
    if replaces == "before":
        stand.replace_coordinator()
    stand.settle(first, AGAIN)
    if replaces == "after":
        stand.replace_coordinator()
    assert [reason for reason, _ in stand.queue.warnings()] == ["QUEUE_FULL"]
    for offset in range(3):
        taken = stand.take()
        assert (offsets_of(taken), stand.take().jobs) == ([offset], ())
        stand.settle(taken)
    assert not list(stand.queue.warnings())

"""The pure core of a worker: what it starts, extends, puts back and sends, and how many jobs it takes."""

import pytest

from penstock.client.consumer.queue.core import (
    AGAIN,
    CALL_SETTLEMENTS,
    DONE,
    EXTEND,
    GONE,
    LOST,
    OK,
    UNSTARTED_MS,
    UNTOUCHED,
    WorkerCore,
)
from penstock.client.consumer.queue.jobs import jobs_of
from penstock.v1 import queue_service_pb2 as pb

LEASE_MS = 10_000
HELD_MS = 9_800


def jobs(count, sent_ms=0, waited_ms=0):
    response = pb.TakeResponse(
        jobs=[pb.Job(topic="t", offset=n, receipt=b"%d-%d" % (sent_ms, n)) for n in range(count)]
    )
    response.lease.FromMilliseconds(LEASE_MS)
    response.waited.FromMilliseconds(waited_ms)
    return jobs_of("queue", response, sent_ms, "owner")


def holding(count):
    core = WorkerCore(1000)
    core.add(jobs(count), 1, 0)
    return core


def start(core, now_ms=0, extend_for_ms=None):
    job = core.first(now_ms)
    core.start(now_ms, extend_for_ms)
    return job.lease


def unsent(core):
    return [(one.lease.place[2], one.action) for one in core.to_send(with_extensions=True)]


def answer(core, result, sent_ms, now_ms=None):
    sent = core.to_send(with_extensions=True)
    return core.on_results(sent, [result] * len(sent), sent_ms, now_ms or sent_ms)


def test_a_lease_counts_from_the_sending_of_the_call_and_its_wait():
    (job,) = jobs(1, sent_ms=100, waited_ms=700)
    assert (job.lease.until_ms, job.timestamp_ms, job.key, job.value) == (800 + HELD_MS, -1, None, None)


@pytest.mark.parametrize("now_ms", [7_301, HELD_MS, 60_000])
def test_a_job_whose_lease_is_nearly_over_is_not_started(now_ms):
    core = WorkerCore(1000)
    core.add(jobs(2), 1, now_ms)  # the answer was slow
    core.add(jobs(1, sent_ms=now_ms), 1, now_ms)
    assert core.first(now_ms).lease.until_ms == now_ms + HELD_MS
    assert unsent(core) == [(0, UNTOUCHED), (1, UNTOUCHED)]


def test_unstarted_jobs_go_back_untouched():
    core = holding(3)
    start(core)
    assert core.due_ms == UNSTARTED_MS
    core.look(UNSTARTED_MS - 1)
    assert unsent(core) == []
    core.look(UNSTARTED_MS)
    assert (unsent(core), core.first(UNSTARTED_MS)) == ([(1, UNTOUCHED), (2, UNTOUCHED)], None)


def test_a_lease_is_extended_at_half_time_and_counts_from_the_sending():
    core = holding(1)
    lease = start(core, extend_for_ms=60_000)
    core.look(UNSTARTED_MS)
    assert (core.due_ms, core.has_unsent) == (HELD_MS - LEASE_MS // 2, False)
    core.look(core.due_ms)
    core.look(5_000)
    assert core.to_send(with_extensions=False) == []
    sent = core.to_send(with_extensions=True)
    assert [one.action for one in sent] == [EXTEND]
    core.on_results(sent, [OK], 5_000, 9_000)
    assert (lease.until_ms, core.look(HELD_MS)) == (5_000 + HELD_MS, [])


def test_a_lease_is_over_once_when_no_extension_is_answered_and_may_come_back():
    core = holding(1)
    lease = start(core, extend_for_ms=60_000)
    core.look(5_000)
    core.on_failure(core.to_send(with_extensions=True))
    assert core.due_ms == HELD_MS
    assert (core.look(HELD_MS - 1), core.look(HELD_MS), core.look(HELD_MS + 1)) == ([], [lease], [])
    assert answer(core, OK, 12_000) == []  # a new coordinator has begun it anew, and a thread still works on it
    assert (lease.is_over, lease.until_ms) == (False, 12_000 + HELD_MS)


@pytest.mark.parametrize("extend_for_ms", [None, 4_000])
def test_a_lease_is_not_extended_by_hand_or_beyond_its_limit(extend_for_ms):
    core = holding(1)
    lease = start(core, extend_for_ms=extend_for_ms)
    core.look(5_000)
    assert (core.look(HELD_MS), core.has_unsent, core.held) == ([lease], False, 0)


def test_a_refused_extension_loses_the_lease_unless_the_job_is_settled():
    core = holding(2)
    lost, settled = start(core, extend_for_ms=60_000), start(core, extend_for_ms=60_000)
    core.look(5_000)
    sent = core.to_send(with_extensions=True)
    core.settle(settled, DONE, 5_001)
    assert core.on_results(sent, [LOST, GONE], 5_000, 5_002) == [lost]


@pytest.mark.parametrize(
    ("action", "result", "now_ms", "is_lost"),
    [
        (DONE, OK, 20_000, False),
        (DONE, GONE, 100, False),  # a node has repeated it
        (AGAIN, LOST, 100, False),
        (DONE, LOST, 100, True),
        (DONE, GONE, 20_000, True),
        (AGAIN, LOST, 20_000, True),
        (UNTOUCHED, LOST, 20_000, False),
    ],
)
def test_which_results_are_a_loss(action, result, now_ms, is_lost):
    core = holding(1)
    lease = start(core)
    core.settle(lease, action, 1)
    assert answer(core, result, 1, now_ms) == [lease] * is_lost


@pytest.mark.parametrize(("result", "is_refused"), [(OK, False), (GONE, True), (LOST, True)])
def test_a_done_for_a_lost_lease_is_reported_only_if_it_is_refused(result, is_refused):
    core = holding(1)
    lease = core.extend(start(core))
    assert answer(core, LOST, 1) == [lease]
    core.settle(lease, DONE, 2)
    assert answer(core, result, 2) == [lease] * is_refused


def due_while_blocked(core, now_ms, renew_until_ms=60_000):
    return [(one.lease.place[2], one.action) for one in core.due_while_blocked(now_ms, lambda _: renew_until_ms)]


def test_a_blocked_worker_extends_started_jobs_up_to_their_limit():
    core = holding(1)
    lease = start(core)
    assert [due_while_blocked(core, now_ms) for now_ms in (3_000, 4_000)] == [[], [(0, EXTEND)]]
    lease.note_extended(4_000)
    assert [due_while_blocked(core, now_ms) for now_ms in (7_000, 59_999, 60_000)] == [[], [(0, EXTEND)], []]


def test_a_blocked_worker_sends_what_has_no_answer_and_the_first_answer_counts():
    core = holding(2)
    core.settle(start(core), DONE, 1)
    in_flight = core.to_send(with_extensions=False)
    core.settle(start(core), AGAIN, 2)
    assert due_while_blocked(core, 1_000) == [(0, DONE), (1, AGAIN)]
    assert core.on_results(core.due_while_blocked(1_000, None), [OK, OK], 1_000, 1_001) == []
    assert core.on_results(in_flight, [GONE], 1, 35_000) == answer(core, LOST, 35_000) == []
    assert (due_while_blocked(core, 35_000), core.held) == ([], 0)


@pytest.mark.parametrize("was_chosen", [False, True])
def test_no_job_is_started_that_was_put_back_for_a_blocked_worker(was_chosen):
    core = holding(2)
    assert due_while_blocked(core, UNSTARTED_MS - 1) == []
    if was_chosen:
        assert core.first(1) is not None
    assert due_while_blocked(core, UNSTARTED_MS) == [(0, UNTOUCHED), (1, UNTOUCHED)]
    if was_chosen:
        assert not core.start(1)
    assert (core.first(1), core.unstarted, core.started) == (None, 0, {})
    assert unsent(core) == [(0, UNTOUCHED), (1, UNTOUCHED)]


@pytest.mark.parametrize(
    ("holds_keys", "key", "lost", "is_last", "is_at_limit"),
    [
        (True, b"", 0, False, False),
        (True, b"ada", 3, False, False),
        (True, b"ada", 4, False, True),
        (True, None, 0, True, True),
        (False, b"ada", 0, True, True),
    ],
)
def test_a_job_that_holds_its_key_has_no_last_attempt(holds_keys, key, lost, is_last, is_at_limit):
    taken = pb.Job(key=key, deliveries=20, lost_deliveries=lost)
    (job,) = jobs_of("queue", pb.TakeResponse(jobs=[taken], max_deliveries=5, holds_keys=holds_keys), 0, "owner")
    assert (job.lease.is_last, job.lease.is_at_limit) == (is_last, is_at_limit)


def test_the_first_settlement_is_sent_until_it_is_answered():
    core = holding(2)
    one, two = start(core), start(core)
    core.settle(one, DONE, 1)
    core.settle(one, AGAIN, 1)
    number, failed = core.last_number, core.to_send(with_extensions=False)
    core.settle(two, AGAIN, 2)
    assert answer(core, OK, 2) == []
    core.on_failure(failed)
    assert not core.is_answered(number)
    assert core.to_send(with_extensions=False) == failed
    core.on_results(failed, [GONE], 3, 3)
    assert (core.is_answered(core.last_number), core.held) == (True, 0)


def test_a_call_has_a_limited_number_of_settlements():
    core = holding(CALL_SETTLEMENTS + 1)
    core.return_unstarted(0)
    assert [len(unsent(core)) for _ in range(3)] == [CALL_SETTLEMENTS, 1, 0]


def test_nothing_of_a_cluster_that_is_gone_is_sent_to_the_next():
    core = holding(3)
    settled, running = start(core), start(core)
    core.settle(settled, DONE, 1)
    failed = core.to_send(with_extensions=False)
    assert core.forget() == [running]
    core.on_failure(failed)
    assert (core.has_unsent, core.held, core.first(1)) == (False, 0, None)


def wanted_after(job_ms, count=200, most_held=1000):
    """Return how many jobs a worker with one handler takes that has needed so long for each."""
    core, now_ms = WorkerCore(1000), 0
    for _ in range(count):
        now_ms += 5_000  # idle time does not count
        core.add(jobs(1, sent_ms=now_ms), 1, now_ms)
        lease = start(core, now_ms)
        now_ms += job_ms
        core.settle(lease, DONE, now_ms)
        answer(core, OK, now_ms)
        core.wanted(1, most_held, now_ms)
    return core.wanted(1, most_held, now_ms)


def test_a_worker_takes_what_it_starts_in_a_tenth_of_a_second():
    assert WorkerCore(1000).wanted(8, 1000, 0) == 8
    assert [wanted_after(job_ms) for job_ms in (2_000, 101, 16, 2)] == [1, 1, 7, 51]
    assert [wanted_after(0, count) for count in (1, 10, 2_000)] == [3, 21, 1000]
    assert wanted_after(0, most_held=30) == 30


def test_a_worker_that_has_its_bytes_takes_no_more():
    core = WorkerCore(1000)
    core.add(jobs(1), 1000, 0)
    assert core.wanted(8, 1000, 0) == 0
    start(core)
    assert core.wanted(7, 1000, 0) == 7

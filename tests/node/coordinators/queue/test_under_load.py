"""What holds when steps are late or refused, and when the cache is small."""

from functools import partial

import pytest

from penstock.node.coordinators.queue import core, operations, queue, reads
from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.messages import AGAIN, DONE, GIVE_UP, OK, WorkerRequest
from penstock.node.coordinators.queue.reads import ReadKind
from penstock.protocol.reasons import Reason
from tests.node.coordinators.queue.stand import DEAD, MAILS, QUEUE, QUEUE_ID, WALL_MS, Stand, offsets_of, settlements
from tests.node.coordinators.queue.test_copies import refusal

LEASE_MS = 30_000


def test_settlements_that_came_in_time_count_although_their_steps_are_late(monkeypatch):
    monkeypatch.setattr(core, "STEP_CHANGES", 1)
    stand = Stand(3)
    taken = stand.take()
    requests = [WorkerRequest(QUEUE, QUEUE_ID, "ada", settlements(taken, DONE, [offset])) for offset in range(3)]
    answers = [stand.submit(request) for request in requests]
    stand.wait(2 * LEASE_MS)
    assert [answer.results for (answer,) in answers] == [[OK]] * 3


def test_too_many_waiting_calls_hold_up_no_settlement(monkeypatch):
    monkeypatch.setattr(queue, "WAITING_CALLS", 1)
    stand = Stand(1)
    taken, taking = stand.take(), WorkerRequest(QUEUE, QUEUE_ID, "ada", (), (MAILS,), max_jobs=1, wait_ms=60_000)
    stand.submit(taking)
    assert refusal(stand.call, taking) is Reason.OVERLOADED
    assert stand.call(taking._replace(settlements=settlements(taken, DONE))).results == [OK]


def test_a_call_that_a_reset_has_overtaken_is_refused_before_it_waits_in_a_forgotten_topic():
    stand = Stand(1)
    stand.operate(partial(operations.reset, (), ["mails"], {}, validate_only=False))
    assert refusal(stand.take) is Reason.COORDINATOR_LOADING


def test_leases_begin_anew_after_nobody_could_settle():
    stand = Stand(2)
    taken = stand.take()
    stand.now_ms += 2 * LEASE_MS
    stand.core.restart_leases()
    stand.core.on_committed(stand.now_ms)
    stand.wait(LEASE_MS)
    assert stand.settle(taken, offsets=[0]) == [OK]
    stand.wait(200)
    assert offsets_of(stand.take()) == [1]


def test_a_read_is_cut_to_the_cache_and_no_job_is_skipped():
    class Large(Stand):
        def _content(self, offset):
            return JobContent(offset, 0, None, b"", (), 0, 50_000, 0)

    stand, offsets = Large(100, cache_bytes=200_000), []
    while len(offsets) < 100:
        taken = stand.take(2)
        offsets += offsets_of(taken)
        assert stand.core.context.cached_bytes <= 200_000 + reads.SPARED_BYTES
        stand.settle(taken)
    assert offsets == list(range(100))


class Crowded(Stand):
    """Jobs for next week would fill the spare cache. Job 8000 is due in a minute, job 8500 in an hour."""

    def __init__(self):
        self.read_again = []
        super().__init__(9_000, cache_bytes=4_000_000)
        self.due_of = lambda offset: WALL_MS + {8_000: 60_000, 8_500: 3_600_000}.get(offset, 7 * 86_400_000)
        while self.partition.cursor < self.end:
            assert not self.take().jobs

    def _result(self, read):
        self.read_again += [read.max_bytes] * (read.kind is ReadKind.AGAIN)
        return super()._result(read)

    def work_for(self, ms):
        """A worker waits all the time."""
        answers = self.submit(WorkerRequest(QUEUE, QUEUE_ID, "ada", (), (MAILS,), max_jobs=9, wait_ms=2 * ms))
        self.run()
        self.wait(ms)
        return answers[0]


def test_jobs_for_next_week_leave_the_cache_to_those_that_are_due_soon():
    stand = Crowded()
    assert (offsets_of(stand.work_for(60_000)), stand.read_again) == ([8_000], [])


def test_with_a_crowded_cache_a_due_job_costs_a_read_of_its_own_size():
    stand = Crowded()
    stand.settle(stand.work_for(60_000))
    assert (offsets_of(stand.work_for(3_600_000)), stand.read_again) == ([8_500], [101])


def test_a_coordinator_with_many_partitions_watches_each_less_often():
    stand = Stand(0)
    stand.core.context.partitions += 999
    watches = []
    for _ in range(100):
        stand.end += 1
        stand.now_ms += 200
        stand.core.tick()
        watches += [read for read in stand.step().reads if read.kind is ReadKind.WATCH]
        stand.run()
    assert len(watches) == 2


def test_leases_are_spared_after_a_stall_but_end_however_slow_each_step_is():
    stalls = core.StallAllowance(0)
    assert [stalls.observe(now_ms) for now_ms in (200, 1_200, 1_400, 1_700, 2_000, 2_200)] == [0, *[2_000] * 4, 0]
    assert {stalls.observe(now_ms) for now_ms in range(60_000, 600_000, 60_000)} == {2 * 57_800, 2 * 60_000}


def test_leases_outlast_a_long_stall_until_their_workers_have_had_time_to_settle():
    stalls = core.StallAllowance(0)
    lags = [stalls.observe(now_ms) for now_ms in range(45_000, 50_400, 200)]
    assert lags == [90_000] * 25 + [0, 0]


def test_a_second_stall_is_allowed_for_although_it_is_shorter():
    stalls = core.StallAllowance(0)
    assert [stalls.observe(now_ms) for now_ms in (3_000, 5_900, 6_100)] == [6_000] * 3


def test_only_a_job_whose_lease_has_run_out_is_a_suspect():
    stand = Stand(2, max_deliveries=2)
    stand.settle(stand.take(), AGAIN, [0])
    stand.wait(2 * LEASE_MS)
    assert [(offsets_of(taken), taken.is_suspect) for taken in (stand.take(), stand.take())] == [
        ([1], True),
        ([0], False),
    ]


def test_a_retried_job_is_no_suspect_until_its_lease_runs_out():
    stand = Stand(2, max_deliveries=2, dead_letter_topic="dead")
    stand.settle(stand.take(), GIVE_UP)
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    letters = [operations.Letter(at, stand.queue.topics["mails"].source, 0, at, 100, 0) for at in range(2)]
    stand.operate(lambda queue: operations.retry(operations.RetryPiece((DEAD, 0), 0, letters, 2, 10), queue))
    stand.settle(stand.take(), AGAIN, [0])
    stand.wait(2 * LEASE_MS)
    stand.replace_coordinator()
    assert [(offsets_of(taken), taken.is_suspect) for taken in (stand.take(), stand.take())] == [
        ([1], True),
        ([0], False),
    ]


def test_a_lag_of_leases_moves_their_end_and_its_timer():
    stand = Stand(1)
    taken, began_ms = stand.take(), stand.now_ms
    times = began_ms + LEASE_MS + 900, 1, stand.is_clock_trusted
    late = core.StepInput(stand.image, *times, 0, 1 << 27, 100, lease_lag_ms=1_000)
    stand.core.step(late)
    assert stand.core.next_step_ms() == began_ms + LEASE_MS + core.LEASE_GRACE_MS + 1_000
    assert stand.settle(taken) == [OK]


@pytest.mark.parametrize(
    ("reason", "calls"),
    [
        ("", [[0, 1, 2], [], []]),
        ("no route to host", [[0, 1, 2], [], []]),
        ("its worker was closed before it had settled it", [[0], [1], [2]]),  # as released clients say it
    ],
)
def test_only_jobs_that_a_worker_has_left_unsettled_get_their_last_delivery_alone(reason, calls):
    stand = Stand(3, max_deliveries=3)
    stand.settle(stand.take(), AGAIN)
    stand.settle(stand.take(), AGAIN, reason=reason)
    stand.replace_coordinator()
    assert [offsets_of(stand.take(worker=worker)) for worker in ("ada", "bob", "eve")] == calls

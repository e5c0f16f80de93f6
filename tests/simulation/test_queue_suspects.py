"""What `process`, polls and Celery do after kills, and with jobs that kill."""

import asyncio
import contextlib
import random
from functools import partial

import pytest

from penstock.client import DeadLetter, Retry
from penstock.client.consumer.queue.core import DONE, UNTOUCHED, WorkerCore
from penstock.client.consumer.queue.suspects import ALONE_MS, Separation
from penstock.node.coordinators.queue.partition import QueuePartition
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.coordinators.queue.reads import ReadKind, ReadPlanner
from penstock.node.coordinators.queue.suspects import Suspects
from tests.mutation import SourceMutant
from tests.simulation.queues.killed_workers import (
    HOUR_MS,
    Worker,
    World,
    batches,
    celery,
    extended_pool,
    pool,
    process,
    reaper,
    scheduled,
)

HANDLERS = {"process": process, "celery": celery}
"""The programs in which a last delivery runs beside nothing."""
ALL = HANDLERS | {"auto_extend_ms": extended_pool, "pool": pool, "reaper": reaper}
SCHEDULED = {
    "polls until none is left": scheduled,
    "extends its leases": partial(scheduled, auto_extend_ms=HOUR_MS),
    "polls once": partial(scheduled, polls=1),
}
BATCHES = {
    "ends at an empty poll": batches,
    "waits for a full batch": partial(batches, timeout_s=0.1, at_empty="waits"),
    "iterates": partial(batches, timeout_s=None, at_empty="waits"),
}
WAITING = ["waits for a full batch", "iterates"]
pytestmark = pytest.mark.long


def with_suspects(count, lost, jobs=200, **settings):
    world = World({"a": jobs}, **settings)
    world.lose(count, lost)
    return world


# ---- scheduled workers


def run_nightly(world, program, new_jobs=10):
    world.run_once(program)
    world.run(45)
    world.restart()
    world.send(new_jobs)
    world.run(1)


@pytest.mark.parametrize("name", SCHEDULED)
@pytest.mark.parametrize("max_deliveries", [2, 3, 5, 20])
@pytest.mark.parametrize("deaths", [2, 4, 10])
def test_a_scheduled_worker_recovers_within_two_runs(name, max_deliveries, deaths):
    world = World({"a": 100}, max_deliveries=max_deliveries)
    for _ in range(deaths):
        run_nightly(world, partial(SCHEDULED[name], dies=True))
    run_nightly(world, SCHEDULED[name])
    world.run_once(SCHEDULED[name])
    assert (world.done, max(world.starts.values()), world.given_up) == (world.jobs, 1, set())


@pytest.mark.parametrize("deaths", [1, 6])
def test_it_does_so_again_if_the_outage_returns_after_one_good_run(deaths):
    world = World({"a": 100})
    for dies in [True] * 8 + [False] + [True] * deaths + [False]:
        run_nightly(world, partial(scheduled, dies=dies))
    world.run_once(scheduled)
    assert (world.done, world.given_up) == (world.jobs, set())


@pytest.mark.parametrize("name", SCHEDULED)
@pytest.mark.parametrize("max_deliveries", [2, 5])
@pytest.mark.parametrize("bad", [("a", 0), ("a", 99)], ids=str)
def test_it_finds_a_job_that_kills_it_although_new_jobs_keep_coming(name, max_deliveries, bad):
    world, runs = World({"a": 100}, fatal={bad: 0}, max_deliveries=max_deliveries), 0
    while not world.given_up and runs < 30:
        run_nightly(world, SCHEDULED[name])
        runs += 1
    for _ in range(3):
        run_nightly(world, SCHEDULED[name], new_jobs=0)
    assert (world.jobs - world.done, world.given_up) == ({bad}, {bad})


def test_it_does_so_if_each_run_that_is_trusted_takes_the_bad_job_and_a_new_one():
    async def two_jobs(worker):
        reader = worker.reader()
        jobs = await reader.poll(2, 2)
        for job in jobs:
            await worker.work(job)
        reader.settle_by_hand(jobs, DONE)
        await reader.finish()

    world = World({"a": 2}, fatal={("a", 1): 0}, max_deliveries=2)
    for _ in range(12):
        run_nightly(world, two_jobs, new_jobs=2)
    assert world.given_up == {("a", 1)}


@pytest.mark.parametrize("restarts", [False, True])
def test_it_does_so_if_old_jobs_take_longer_to_read_than_new_ones(restarts):
    world, began_ms = World({"a": 4}, fatal={("a", 0): 0}), {}
    stand = world.stands["a"]
    stand.is_slow = lambda read: (
        read.kind is ReadKind.AGAIN and stand.now_ms < began_ms.setdefault(world.calls, stand.now_ms) + 100
    )
    world.restart = world.restart if restarts else lambda: None
    for _ in range(20):
        run_nightly(world, scheduled, new_jobs=2)
    world.run_once(scheduled)
    assert (world.jobs - world.done, world.given_up) == ({("a", 0)}, {("a", 0)})


@pytest.mark.parametrize(("max_deliveries", "deaths"), [(2, 1), (3, 2), (5, 4), (5, 6)])
def test_so_does_a_scheduled_process_that_runs_for_a_fixed_time(max_deliveries, deaths):
    async def program(worker):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process(worker, slots=50), 55)

    world = World({"a": 100}, seconds=lambda _: 10, max_deliveries=max_deliveries)
    world.kill(program, deaths, after_s=2)
    run_nightly(world, program)
    world.run_once(program)
    assert (world.done, world.given_up) == (world.jobs, set())


@pytest.mark.parametrize("every", [pytest.param(7, marks=pytest.mark.nightly), 14])
def test_a_nightly_worker_with_a_bad_row_now_and_then_loses_no_good_job(every):
    world, rng = World({"a": 0}, seconds=lambda _: 0.01), random.Random(2)
    for night in range(40):
        if night % every == 0:
            world.fatal["a", 30 * night + rng.randrange(30)] = 0
        world.send(30)
        run_nightly(world, scheduled, new_jobs=0)
    for _ in range(200):
        if not world.is_finished:
            run_nightly(world, scheduled, new_jobs=0)
    assert (world.jobs - world.done, world.given_up) == (set(world.fatal), set(world.fatal))


# ---- workers that collect batches


@pytest.mark.parametrize("name", BATCHES)
@pytest.mark.parametrize("settings", [{}, {"keys": 100}], ids=str)
@pytest.mark.parametrize("kills", [2, 3])
def test_a_worker_that_collects_batches_does_all_jobs_after_kills(name, settings, kills):
    world = with_suspects(50, kills, **settings)
    usual_s = 4 + 5 * (name == "ends at an empty poll")
    assert world.run_once(BATCHES[name]) < usual_s + 0.5
    assert (world.done, max(world.starts.values()), world.is_finished) == (world.jobs, 1, True)


@pytest.mark.parametrize("name", WAITING)
@pytest.mark.parametrize("settings", [{}, {"keys": 200}], ids=str)
@pytest.mark.parametrize("max_deliveries", [2, 3, 5])
def test_one_that_waits_for_full_batches_gets_last_deliveries_within_a_lease(name, settings, max_deliveries):
    world = with_suspects(50, max_deliveries - 1, max_deliveries=max_deliveries, **settings)
    assert world.run_once(BATCHES[name]) < 4 + 30
    assert (world.done, max(world.starts.values()), world.is_finished) == (world.jobs, 1, True)


@pytest.mark.parametrize("settings", [{}, {"keys": 200}], ids=str)
@pytest.mark.parametrize("max_deliveries", [2, 3, 5])
def test_one_that_ends_at_an_empty_poll_does_all_within_two_runs(settings, max_deliveries):
    world = with_suspects(10, max_deliveries - 1, max_deliveries=max_deliveries, **settings)
    world.run_once(batches)
    assert world.done >= {("a", offset) for offset in range(10, 200)}
    world.run_once(batches)
    assert (world.done, max(world.starts.values()), world.is_finished) == (world.jobs, 1, True)


@pytest.mark.parametrize("auto_extend_ms", [None, HOUR_MS])
@pytest.mark.parametrize("timeout_s", [0, 1, 5])
@pytest.mark.parametrize("kills", [2, 3])
def test_no_poll_is_empty_before_a_last_delivery(kills, timeout_s, auto_extend_ms):
    world = with_suspects(50, kills)
    assert world.run_once(partial(batches, timeout_s=timeout_s, auto_extend_ms=auto_extend_ms)) < 7 + timeout_s
    assert world.done == world.jobs


@pytest.mark.parametrize("auto_extend_ms", [None, HOUR_MS])
@pytest.mark.parametrize("count", [50, 1_000])
def test_a_poll_gets_the_ordinary_jobs_behind_any_number_of_last_deliveries(count, auto_extend_ms):
    world = with_suspects(count, 2, jobs=count + 150, max_deliveries=3)

    async def program(worker):
        reader, jobs = worker.reader(auto_extend_ms=auto_extend_ms), []
        while more := await reader.poll(50, 0):
            jobs += more
        assert {job.offset for job in jobs} == {*range(-(-count // 4)), *range(count, count + 150)}

    assert world.run_once(program) < 1


@pytest.mark.parametrize("timeout_s", [0, 1.5, 20])
def test_a_poll_that_finds_only_suspects_beyond_its_limit_ends_at_its_timeout(timeout_s):
    world = with_suspects(80, 4, jobs=80)

    async def program(worker):
        reader = worker.reader()
        assert len(await reader.poll(50, timeout_s)) == 20
        began_s, calls = world.now_s, world.calls
        assert await reader.poll(30, timeout_s) == []
        assert world.now_s - began_s == pytest.approx(timeout_s, abs=0.3)
        assert world.calls - calls <= timeout_s + 2

    world.run_once(program)


@pytest.mark.parametrize("name", WAITING)
@pytest.mark.parametrize("lease_ms", [2_000, 30_000])
def test_a_batch_of_last_deliveries_alone_is_completed_and_has_its_lease_for_the_work(name, lease_ms):
    world = with_suspects(50, 4, jobs=50, lease_ms=lease_ms, seconds=lambda _: lease_ms / 2_500)
    assert world.run_once(BATCHES[name]) < 10 + 2 * lease_ms / 1000
    assert (world.done, world.stands["a"].partition.totals[:2]) == (world.jobs, [50, 0])


def test_a_program_that_extends_a_last_delivery_by_hand_gets_no_others_beside_it():
    world = with_suspects(80, 4, jobs=80)

    async def program(worker):
        reader = worker.reader()
        jobs = await reader.poll(50, 1)
        for _ in range(6):
            assert await reader.poll(30, 10) == []
            await reader.extend(jobs)

    world.run_once(program)


def test_a_worker_that_extends_its_leases_gets_its_batch_when_that_ends():
    world = with_suspects(50, 4, jobs=50)
    world.run_once(partial(batches, at_empty="waits", auto_extend_ms=60_000))
    assert world.stands["a"].partition.totals[:2] == [50, 0]


@pytest.mark.parametrize("timeout_s", [1, 5])
def test_a_job_that_makes_each_batch_fail_is_the_only_dead_letter(timeout_s):
    world, bad = World({"a": 30}), ("a", 7)
    assert world.supervise(partial(batches, timeout_s=timeout_s, at_empty="works", size=10, fails_at=bad)) == {bad}


def test_a_scheduled_job_with_a_bad_row_ends_well_in_its_sixth_run():
    world, bad = World({"a": 3}, lease_ms=12_000), ("a", 1)
    for _ in range(6):
        world.run_once(partial(batches, at_empty="drains", size=3, fails_at=bad))
        world.run(60)
    assert (world.jobs - world.done, world.is_finished) == ({bad}, True)


@pytest.mark.parametrize("jobs", [20, 100])
@pytest.mark.parametrize("timeout_s", [0.1, 1, 3.05, 5])
def test_a_job_that_kills_a_worker_of_batches_is_the_only_dead_letter(timeout_s, jobs):
    world = World({"a": jobs}, fatal={("a", 7): 0}, lease_ms=10_000)
    program = partial(batches, timeout_s=timeout_s, at_empty="works", size=20)
    assert world.supervise(program, restart_s=11) == {("a", 7)}


@pytest.mark.parametrize("count", [1, 100])
def test_the_jobs_that_a_program_always_leaves_unsettled_become_dead_letters(count):
    async def program(worker):
        reader = worker.reader(auto_extend_ms=1)
        while True:
            if (job := await reader.next()).offset >= count:
                await worker.work(job)
                reader.settle_by_hand([job], DONE)

    world = World({"a": count + 50}, seconds=lambda _: 0.01)
    assert world.supervise(program, limit_s=600) == {("a", offset) for offset in range(count)}


@pytest.mark.parametrize("program", [pool, reaper, partial(batches, at_empty="waits", size=1), process])
def test_a_job_that_outlasts_its_lease_runs_once_among_two_workers(program):
    world = World({"a": 1}, seconds=lambda _: 35)
    assert world.supervise(program, workers=2) == set()
    assert (world.starts, world.stands["a"].partition.totals[:3]) == ({("a", 0): 1}, [1, 0, 0])


def test_a_polled_job_that_hangs_comes_again_after_the_default_of_the_timeout():
    world = World({"a": 1}, seconds=lambda _: 3_600)
    worker = Worker(world, pool)
    world.run(330)
    assert world.starts["a", 0] == 1
    world.run(32)
    assert world.starts["a", 0] == 2
    worker.kill()


# ---- slots


@pytest.mark.parametrize("name", ALL)
@pytest.mark.parametrize("max_deliveries", [4, 5])
def test_after_two_kills_a_worker_uses_its_slots(name, max_deliveries):
    world = World({"a": 200}, seconds=lambda _: 6, max_deliveries=max_deliveries)
    world.kill(ALL[name], 2, after_s=3)
    worker = Worker(world, ALL[name])
    for _ in range(10):
        world.run(2.3)
        assert len(worker.running) >= 10
    worker.kill()


@pytest.mark.parametrize(("slots", "multiplier", "queues"), [(300, 4, "a"), (20, 1, "abc"), (100, 4, "abc")])
def test_after_two_kills_so_does_celery_with_many_slots_or_queues(slots, multiplier, queues):
    rng, program = random.Random(0), partial(celery, slots=slots, multiplier=multiplier)
    world = World(dict.fromkeys(queues, 6 * slots), seconds=lambda _: rng.uniform(4, 8))
    world.kill(program, 2, after_s=3)
    worker = Worker(world, program)
    world.run(2)
    for _ in range(10):
        world.run(1)
        assert len(worker.running) >= slots / 2
    worker.kill()


def test_after_three_kills_a_worker_runs_a_quarter_of_the_suspects_and_fills_its_slots_with_other_jobs():
    world = with_suspects(40, 3, seconds=lambda _: 4)
    worker = Worker(world, process)
    world.run(1)
    worker.kill()
    assert worker.running == {("a", offset) for offset in (*range(10), *range(40, 50))}


def test_a_worker_that_waits_to_be_idle_asks_rarely_and_goes_on_when_another_has_taken_the_job():
    world = World({"a": 200}, seconds=lambda job: 2 + job[1] % 20, max_deliveries=2)
    world.stands["a"].take(1, lease_ms=1_000)
    worker = Worker(world, process)
    world.run(10)
    assert (len(worker.running) < 15, world.starts["a", 0], world.calls < 60) == (True, 0, True)
    other = Worker(world, process)
    world.run(0.5)
    assert (len(worker.running), other.running) == (20, {("a", 0)})
    worker.kill()
    other.kill()


# ---- jobs that kill


def bad_day(program, seed):
    """Return the jobs that have met the wrong end on a day with deploys that kill, and with jobs that do."""
    rng = random.Random(seed)
    counts = {"a": 40, "b": 20} if program is celery and seed % 2 else {"a": 60}
    jobs = [(name, offset) for name, count in counts.items() for offset in range(count)]
    scale, max_deliveries = rng.choice([0.02, 0.5, 3, 8]), rng.choice([2, 3, 4, 5, 5, 5])
    seconds = {job: scale * rng.uniform(0.2, 2) for job in jobs}
    fatal = {job: rng.choice([0, 0.003, 0.05, 0.5, 3, 12]) for job in rng.sample(jobs, rng.randint(1, 3))}
    workers, program = rng.randint(1, 3), partial(program, slots=rng.choice([2, 8, 20]))
    keys = rng.choice([None, None, 15])
    settings = {"max_deliveries": max_deliveries, "keys": keys}
    world = World(counts, seed, seconds=seconds.get, fatal=fatal, **settings)
    world.kill(program, rng.randint(0, min(2, max_deliveries - 2)), scale / 2)
    for _ in range(rng.choice([0, 3, 10])):
        world.scheduler.after(rng.uniform(0, 300), world.restart)
    return world.supervise(program, workers) ^ fatal.keys()


@pytest.mark.parametrize("name", ALL)
@pytest.mark.parametrize(
    "seeds", [range(5), pytest.param(range(5, 200), marks=pytest.mark.nightly)], ids=["few", "many"]
)
def test_jobs_that_kill_their_workers_are_the_only_dead_letters(name, seeds):
    assert {seed: wrong for seed in seeds if (wrong := bad_day(ALL[name], seed))} == {}


@pytest.mark.parametrize("name", ALL)
@pytest.mark.parametrize("max_deliveries", [2, 5])
@pytest.mark.parametrize("seconds", [0.5, 12])
def test_how_many_workers_a_job_kills(name, max_deliveries, seconds):
    world = World({"a": 40}, seconds=lambda _: seconds, fatal={("a", 5): 0.05}, max_deliveries=max_deliveries)
    assert world.supervise(partial(ALL[name], slots=8)) == {("a", 5)}
    assert max_deliveries <= world.kills <= max_deliveries + (0 if name in HANDLERS else 2)


def test_the_jobs_beside_one_that_kills_keep_all_their_attempts():
    failures = {("a", offset): 4 for offset in range(301, 400)}
    world = World({"a": 400}, seconds=lambda _: 0.002, fatal={("a", 300): 0}, failures=failures, lease_ms=4_000)
    policy = Retry(attempts=5, backoff_ms=500, max_backoff_ms=1_000, then=DeadLetter("dead"))
    assert world.supervise(partial(process, slots=8, on_failure=policy)) == {("a", 300)}


def test_a_job_that_always_fails_has_all_its_attempts_after_any_number_of_lost_deliveries():
    world = with_suspects(20, 4, jobs=20, failures={("a", 0): 100})
    assert (world.supervise(process), world.starts["a", 0]) == ({("a", 0)}, 5)


@pytest.mark.parametrize("program", [process, partial(batches, timeout_s=None, size=1, at_empty="waits")])
def test_with_one_delivery_no_job_is_given_up_before_it_was_started(program):
    world = World({"a": 400}, seconds=lambda _: 0.002, fatal={("a", 300): 0}, max_deliveries=1)
    assert ("a", 300) in world.supervise(program)
    assert (world.starts.keys(), max(world.starts.values())) == (world.jobs, 1)


def test_a_last_delivery_outlives_a_new_job_that_kills_a_worker_that_polls():
    world = with_suspects(1, 4, jobs=2, fatal={("a", 1): 0.5})
    assert world.supervise(pool) == {("a", 1)}


@pytest.mark.parametrize("program", [extended_pool, process, celery], ids=["pool", "process", "celery"])
def test_a_long_job_outlives_any_number_of_new_jobs_that_kill(program):
    world = World({"a": 1}, seconds=lambda _: 280, fatal={("a", offset): 0.5 for offset in range(1, 7)})
    for number in range(6):
        world.scheduler.after(1 + 130 * number, partial(world.send, 1))
    world.jobs |= world.fatal.keys()
    assert world.supervise(program, limit_s=9_000) == world.fatal.keys()


@pytest.mark.parametrize("name", ["auto_extend_ms", "process"])
def test_a_job_that_kills_is_found_in_a_worker_that_is_never_without_jobs(name):
    world = World({"a": 100_000}, seconds=lambda job: 40 + job[1] % 3 * 35, fatal={("a", 0): 0.5})
    stand = world.stands["a"]
    world.lose(1, 3)
    stand.partition.entries[0].lost += 2
    taken, worker = stand.take(1), Worker(world, partial(ALL[name], slots=3))
    world.run(5)
    stand.settle(taken, UNTOUCHED)
    world.run(600, lambda: world.given_up)
    worker.kill()
    assert world.given_up == {("a", 0)}


def test_a_new_coordinator_blames_no_job_whose_lease_is_the_last_of_its_worker():
    world = with_suspects(1, 4, jobs=2)
    stand = world.stands["a"]
    stand.take(1, is_batch=True, lease_ms=20_000)
    stand.take(1, is_batch=True, lease_ms=5_000)
    world.run(10)
    world.restart()
    world.run(30)
    assert world.supervise(process) == set()


@pytest.mark.parametrize("acks_late", [False, True])
@pytest.mark.parametrize("after_s", [20, 60])
def test_a_prefetched_last_delivery_outlives_the_task_that_it_waits_for(acks_late, after_s):
    world = World({"a": 1, "b": 1}, fatal={("b", 0): after_s}, max_deliveries=3)
    world.lose(1, 1)
    world.stands["a"].take(lease_ms=8_000)
    world.done |= world.jobs  # an early ack ends a job before it is done
    assert world.supervise(partial(celery, slots=1, acks_late=acks_late), limit_s=600) <= {("b", 0)}
    assert world.starts["a", 0]


def test_a_last_delivery_that_postpones_itself_runs_alone_only_once():
    async def program(worker):
        async def work(job):
            if job.offset:
                await usual(job)
            else:
                reader.settle_by_hand([job], UNTOUCHED, 2_000)

        usual, worker.work, reader = worker.work, work, worker.reader()
        worker.reader = lambda: reader
        await process(worker)

    world = with_suspects(1, 4, jobs=1_000, seconds=lambda job: 1 + job[1] % 10)
    worker = Worker(world, program)
    for _ in range(10):
        world.run(3.3)
        assert len(worker.running) >= 15
    worker.kill()


def test_so_does_one_that_is_done_just_before_a_task_of_another_queue_kills():
    world = World({"a": 1, "b": 0}, fatal={("b", 0): 0}, max_deliveries=2)
    world.lose(1, 1)
    world.scheduler.after(0.5, partial(world.send, 1, "b"))
    assert world.supervise(celery) == {("b", 0)}


def test_the_last_deliveries_of_two_queues_are_not_leased_together():
    world = World({"a": 1, "b": 1}, fatal={("a", 0): 0}, max_deliveries=2)
    for queue in "ab":
        world.lose(1, 1, queue)
    assert world.supervise(celery) == {("a", 0)}


def test_a_last_delivery_is_not_leased_while_a_suspect_starts():
    """The good job has lost one delivery more than the one before it, which kills at once or soon."""
    for after_ms in (0, *range(100, 135, 3)):
        world = World({"a": 2}, fatal={("a", 0): after_ms / 1000}, max_deliveries=4, lease_ms=2_000)
        world.lose(2, 2)
        world.stands["a"].partition.entries[1].lost += 1
        assert world.supervise(process) == {("a", 0)}


def test_a_job_that_has_failed_until_its_last_attempt_outlives_a_suspect():
    for good, bad in (0, 1), (1, 0):
        world = World({"a": 2}, fatal={("a", bad): 0.5})
        world.lose(2, 2)
        entry = world.stands["a"].partition.entries[good]
        entry.deliveries, entry.lost, entry.is_suspect = 4, 0, False
        assert world.supervise(process) == {("a", bad)}


def test_a_last_delivery_runs_beside_no_task_of_another_queue():
    world = World({"a": 1, "b": 30}, seconds=lambda job: 3 if job[0] == "a" else 1, fatal={("b", 29): 0.5})
    world.lose(1, 4)
    assert world.supervise(celery) == {("b", 29)}


# ---- no suspect starves


PATIENT = HANDLERS | {"process": partial(process, job_timeout_ms=HOUR_MS)}


def accused_beside(program, seconds):
    """Return a world whose first job kills, and becomes accused while the worker runs others."""
    world = World({"a": 100_000}, seconds=seconds, fatal={("a", 0): 0.5})
    stand = world.stands["a"]
    world.lose(1, 3)
    stand.partition.entries[0].lost += 2
    taken, worker = stand.take(1), Worker(world, partial(program, slots=3))
    world.run(5)
    stand.settle(taken, UNTOUCHED)
    return world, worker


@pytest.mark.parametrize("name", HANDLERS)
def test_an_accused_job_does_not_stop_a_worker_that_has_a_long_job(name):
    world, worker = accused_beside(PATIENT[name], lambda job: 1_500 if job == ("a", 1) else 5)
    world.run(1_400)
    assert len(world.done) > 0.75 * 2 * 1_400 / 5
    world.run(2_000, lambda: world.given_up)
    worker.kill()
    assert (world.given_up, ("a", 1) in world.done) == ({("a", 0)}, True)


def test_nor_do_two_of_them_in_different_queues():
    fatal = {(queue, 0): 0.5 for queue in "ab"}
    world = World(dict.fromkeys("ab", 100_000), seconds=lambda job: 1_500 if job == ("a", 1) else 5, fatal=fatal)
    for queue, stand in world.stands.items():
        world.lose(1, 3, queue)
        stand.partition.entries[0].lost += 2
    taken, worker = {stand: stand.take(1) for stand in world.stands.values()}, Worker(world, partial(celery, slots=3))
    world.run(5)
    for stand, jobs in taken.items():
        stand.settle(jobs, UNTOUCHED)
    world.run(1_400)
    worker.kill()
    assert len(world.done) > 0.6 * 2 * 1_400 / 5


def test_it_gets_its_turn_in_a_worker_that_has_only_long_jobs():
    world, worker = accused_beside(PATIENT["process"], lambda job: 500 + job[1] % 3 * 170)
    world.run(20_000, lambda: world.given_up)
    worker.kill()
    assert world.given_up == {("a", 0)}


@pytest.mark.parametrize("lost", [2, 3, 4])
@pytest.mark.parametrize("task_s", [0.3, 20, 3_600])
@pytest.mark.parametrize("queue", "ab")
def test_a_suspect_starts_beside_a_stream_of_jobs_and_beside_long_ones(lost, task_s, queue):
    """Two jobs that wait are made suspects, as if the leases of another worker had just run out."""
    world = World({"a": 0, "b": 0}, seconds=lambda job: 1 if job in suspects else task_s * (1 + job[1] % 7 / 7))
    stand, suspects = world.stands["a"], [("a", 0), ("a", 1)]
    stand.end = 2
    world.lose(2, lost - 1)
    for _ in suspects:
        stand.take(1, lease_ms=8_000)
    world.stands[queue].end += 3 if task_s == 3_600 else 100_000
    worker = Worker(world, partial(celery, slots=4, multiplier=1))
    world.run(8 + 2 * ALONE_MS / 1000 + 10, lambda: world.done >= set(suspects))
    worker.kill()
    assert world.done >= set(suspects)


def test_a_suspect_starts_beside_a_stream_of_jobs_that_have_only_one_delivery():
    world = World({"a": 1, "b": 100_000}, seconds=lambda job: 1 + job[1] % 7 / 7)
    world.stands["b"].alter(max_deliveries=1)
    world.lose(1, 1)
    world.stands["a"].take(lease_ms=8_000)
    worker = Worker(world, partial(celery, slots=4))
    world.run(30)
    worker.kill()
    assert ("a", 0) in world.done


def test_a_suspect_that_runs_for_hours_holds_up_no_ordinary_jobs_for_a_last_delivery():
    world = World({"a": 50}, seconds=lambda job: 3_600 if job == ("a", 0) else 1)
    world.lose(2, 3)
    world.stands["a"].partition.entries[1].deliveries = 1
    worker = Worker(world, process)
    world.run(ALONE_MS / 1000 + 10)
    worker.kill()
    assert world.jobs - world.done == {("a", 0), ("a", 1)}


RECOVERS = partial(test_a_scheduled_worker_recovers_within_two_runs, "polls once", 2, 10)
MUTANTS = {
    "a lost delivery is an attempt": SourceMutant(
        test_the_jobs_beside_one_that_kills_keep_all_their_attempts,
        *(QueuePartition, "_lose", "entry.deliveries - 1", "entry.deliveries"),
    ),
    "no worker is trusted": SourceMutant(RECOVERS, Suspects, "on_new_worker", "self.has_survivor", "False"),
    "a batch of suspects is not filled up": SourceMutant(
        RECOVERS, Queue, "_serve_suspects", "delivery.jobs and delivery.jobs_left", "False"
    ),
    "it does not wait for a read": SourceMutant(RECOVERS, Queue, "_awaits_reads", "not has_others", "False"),
    "suspects take no turns": SourceMutant(RECOVERS, Suspects, "on_lost", "= loss.number,", "= 0,"),
    "an accused job loses its turn beside a new one": SourceMutant(
        test_it_does_so_if_each_run_that_is_trusted_takes_the_bad_job_and_a_new_one,
        *(Suspects, "on_lost", " or (was_accused and loss.jobs > 1)", ""),
    ),
    "a worker never waits longer to be idle": SourceMutant(
        test_it_gets_its_turn_in_a_worker_that_has_only_long_jobs, Separation, "ask", "2 * wait_ms", "wait_ms"
    ),
    "the search does not narrow": SourceMutant(
        partial(test_a_job_that_kills_a_worker_of_batches_is_the_only_dead_letter, 1, 20),
        *(Suspects, "on_lost", "together // PARTS", "together"),
    ),
    "a new job is never to blame": SourceMutant(
        test_a_last_delivery_outlives_a_new_job_that_kills_a_worker_that_polls,
        *(Suspects, "on_lost", "loss.jobs == 1", "True"),
    ),
    "new jobs join an accused one": SourceMutant(
        partial(test_a_job_that_kills_is_found_in_a_worker_that_is_never_without_jobs, "auto_extend_ms"),
        *(Suspects, "must_wait", "or request.worker in self.on_trial", ""),
    ),
    "no worker becomes idle for it": SourceMutant(
        partial(test_a_job_that_kills_is_found_in_a_worker_that_is_never_without_jobs, "auto_extend_ms"),
        *(Suspects, "must_wait", "is_next or ", ""),
    ),
    "new jobs are read before suspects": SourceMutant(
        partial(test_it_does_so_if_old_jobs_take_longer_to_read_than_new_ones, restarts=True),
        *(ReadPlanner, "_plan_backlog", "one.priority >= partition.priority", "False"),
    ),
    "a new coordinator trusts nobody": SourceMutant(RECOVERS, Suspects, "on_loaded", "), has_survivor", "), False"),
    "a task that was acknowledged early is overlooked": SourceMutant(
        partial(test_a_prefetched_last_delivery_outlives_the_task_that_it_waits_for, acks_late=False, after_s=20),
        *(Separation, "_is_empty", " or self._count_tasks()", ""),
    ),
    "jobs of other queues are never to blame": SourceMutant(
        partial(test_a_prefetched_last_delivery_outlives_the_task_that_it_waits_for, acks_late=True, after_s=60),
        *(Suspects, "on_lost", " and not holding.is_excused", ""),
    ),
    "others start beside a last delivery": SourceMutant(
        test_a_last_delivery_runs_beside_no_task_of_another_queue,
        *(Separation, "_is_alone", "self._alone is None", "True"),
    ),
    "each queue asks for a last delivery": SourceMutant(
        test_the_last_deliveries_of_two_queues_are_not_leased_together,
        *(Separation, "ask", "len(self._cores) > 1 or ", ""),
    ),
    "last deliveries come together early": SourceMutant(
        partial(test_a_job_that_kills_a_worker_of_batches_is_the_only_dead_letter, 5, 20),
        *(Separation, "ask_for_batch", "duration_ms // 4", "duration_ms"),
    ),
    "jobs with one delivery are taken ahead": SourceMutant(
        partial(test_with_one_delivery_no_job_is_given_up_before_it_was_started, process),
        *(WorkerCore, "ahead", "self.takes_ahead", "True"),
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_noticed(name):
    MUTANTS[name].check()

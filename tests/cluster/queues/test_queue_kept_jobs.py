"""process() loses no job of a queue without a dead-letter topic, and what PENSTOCK_COMPAT changes in a worker."""

import asyncio
import sys
import threading

import pytest

from penstock.client import HandlerError, Retry, Skip, Stop, blocking
from penstock.client.consumer.processing import policies, queue_run
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.cluster.queues.test_queue_bad_jobs import open_jobs, threads  # noqa: F401 - a fixture
from tests.cluster.queues.test_queue_workers import process_until, worker
from tests.nodes import formatted, running
from tests.released.released_code import unpack_code
from tests.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    plan = make_plan(free_ports(2), limits=CALM | FEW_PARTITIONS)
    with running(formatted(tmp_path_factory.mktemp("node"), plan)) as cluster:
        yield cluster


@pytest.fixture
def short_waits(monkeypatch):
    monkeypatch.setattr(policies, "QUEUE_BACKOFF_MS", 2)


@pytest.fixture
def as_0_12(monkeypatch):
    monkeypatch.setenv("PENSTOCK_COMPAT", "0.12")


def fail(_):
    raise ConnectionError("no database")


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize("most", [1, 2, 5])
@pytest.mark.parametrize("stage", ["handle", "parse"])
async def test_a_job_outlasts_an_outage_of_any_length(node, caplog, most, stage):
    async with raw_queue(node, letters=False, max_deliveries=most) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        seen = []

        def work(job):
            seen.append(job.deliveries)
            if len(seen) < 8:
                fail(job)

        handler, options = (id, {"parse": work}) if stage == "parse" else (work, {})
        statistics = await process_until(queue, consumer, handler, {"done": 1, "given_up": 0}, **options)
    assert seen == [min(number, most) for number in range(1, 9)]
    assert (statistics.retried, statistics.dead_lettered) == (7, 0)
    assert "With PENSTOCK_COMPAT=0.12, `process` of a queue without `on_failure` raises `HandlerError`" in caplog.text


async def test_a_kept_job_waits_while_the_blocking_worker_goes_on(node):
    async with raw_queue(node, letters=False, max_deliveries=1) as queue:
        await queue.send(b"bad", b"good")

        def work():
            with worker(queue, blocking.Consumer) as consumer:
                return consumer.process(
                    lambda job: fail(job) if job.value == b"bad" else consumer.stop(), concurrency=1
                )

        assert (await asyncio.to_thread(work)).failed == 1
        await queue.until(done=1, delayed=1, given_up=0)


@pytest.mark.usefixtures("short_waits")
async def test_a_kept_job_outlives_a_lease_that_runs_out(node):
    async with raw_queue(node, letters=False, max_deliveries=3) as queue:
        await queue.send(b"job")
        async with worker(queue) as consumer:
            working = asyncio.create_task(consumer.process(fail))
            await until(lambda: consumer.statistics().failed >= 4)
            consumer.stop()
            await working
        await queue.take_exactly(1, lease={"seconds": 1})  # by a worker that is killed
        await queue.until(expired=1, given_up=0, waiting=1)


@pytest.mark.parametrize("policy", [None, Skip(), Stop()])
async def test_a_job_that_exits_in_its_last_delivery_is_kept(node, policy):
    async with raw_queue(node, letters=False, max_deliveries=1) as queue:
        await queue.send(b"job")
        with pytest.raises(HandlerError):
            async with worker(queue) as consumer:
                await consumer.process(lambda _: sys.exit(1), on_failure=policy)
        await queue.until(delayed=1, given_up=0)


@pytest.mark.parametrize(("policy", "counts"), [(None, "delayed"), (Stop(), "delayed"), (Skip(), "given_up")])
async def test_a_job_that_times_out_is_kept_unless_the_policy_skips(node, policy, counts):
    async with raw_queue(node, letters=False, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        options = {"job_timeout_ms": 100, "on_failure": policy}
        await process_until(queue, consumer, lambda _: asyncio.Event().wait(), {counts: 1}, **options)


async def test_a_thread_that_hangs_keeps_its_job_until_it_ends(node, threads, caplog):  # noqa: F811
    async with raw_queue(node, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"hangs")
        working = asyncio.create_task(process_until(queue, consumer, threads, {"done": 1}, job_timeout_ms=100))
        await until(lambda: "still leased, and not given up" in caplog.text)
        threads.go_on.set()
        assert ((await working).dead_lettered, threads.begun) == (0, [0])


async def test_and_puts_it_back_if_the_worker_ends_first(node, threads):  # noqa: F811
    async with raw_queue(node, letters=False, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"hangs")
        with pytest.raises(HandlerError, match="1 of 1 handlers hang"):
            await consumer.process(threads, concurrency=1, job_timeout_ms=100)
        await queue.until(delayed=1, given_up=0)


async def test_a_job_is_kept_if_the_dead_letter_topic_is_removed_while_it_runs(node):
    async with raw_queue(node, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"job")

        async def handle(job):
            await queue.call("AlterQueue", settings={"dead_letter_topic": ""})
            fail(job)

        await process_until(queue, consumer, handle, {"delayed": 1, "given_up": 0}, concurrency=1)


@pytest.mark.usefixtures("short_waits")
async def test_a_kept_job_becomes_a_dead_letter_once_there_is_a_topic_for_it(node):
    async with raw_queue(node, max_deliveries=2) as queue, worker(queue) as consumer:
        await queue.call("AlterQueue", settings={"dead_letter_topic": ""})
        await queue.send(b"job")
        working = asyncio.create_task(process_until(queue, consumer, fail, {"given_up": 1}))
        await until(lambda: consumer.statistics().failed > 2)
        await queue.call("AlterQueue", settings={"dead_letter_topic": queue.dead})
        assert (await working).dead_lettered == 1
        assert (await queue.letters(1))[0].value == b"job"


async def test_a_node_of_0_12_loses_no_job_either_and_lets_no_worker_spin(tmp_path, monkeypatch):
    command = ("env", f"PYTHONPATH={unpack_code(tmp_path / 'released', 'ab8de40')}", *PENSTOCKD)
    with running(DevCluster.create(tmp_path / "node", make_plan(free_ports(2), limits=CALM), command)) as old:
        async with raw_queue(old, letters=False, max_deliveries=2) as queue, worker(queue) as consumer:
            await queue.send(b"bad", *[b"good"] * 20)

            def handle(job):
                return job.value == b"good" or fail(job)

            assert (await process_until(queue, consumer, handle, {"done": 20}, max_in_flight=1)).failed == 1
            await queue.until(waiting=1, put_back=0)
            monkeypatch.setattr(policies, "QUEUE_BACKOFF_MS", 2)
            await process_until(
                queue, consumer, lambda job: consumer.statistics().failed > 5 or fail(job), {"done": 21}
            )
        async with raw_queue(old, max_deliveries=2) as queue, worker(queue) as consumer:
            await queue.send(b"bad")
            await process_until(queue, consumer, fail, {"given_up": 1})


# ---- PENSTOCK_COMPAT=0.12


@pytest.mark.usefixtures("as_0_12")
@pytest.mark.parametrize("policy", [None, Stop()])
async def test_a_worker_for_0_12_raises_and_its_job_loses_no_delivery(node, policy):
    async with raw_queue(node, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        for _ in range(3):
            with pytest.raises(HandlerError):
                await consumer.process(fail, on_failure=policy)
        assert [(job.deliveries, job.due_ms) for job in await open_jobs(queue)] == [(0, 0)]


@pytest.mark.parametrize(
    ("variable", "policy", "longest_s"),
    [("", Retry(), 20), ("0.12", Retry(), 0.1), ("0.12", Retry(backoff_ms=4000), 4)],
)
async def test_the_first_wait_of_a_retry(node, monkeypatch, caplog, variable, policy, longest_s):
    monkeypatch.setenv("PENSTOCK_COMPAT", variable)
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        await consumer.process(lambda job: consumer.stop() or fail(job), on_failure=policy)
    line = next(one for one in caplog.messages if one.startswith("put back for "))
    assert longest_s / 2 <= float(line.split()[3]) <= longest_s
    assert ("PENSTOCK_COMPAT" in line) == (not variable)


@pytest.mark.parametrize(("variable", "given_ms", "finishes"), [("", None, 0), ("0.12", None, 1), ("0.12", 0, 0)])
async def test_a_handler_for_0_12_finishes_after_a_stop(node, monkeypatch, caplog, variable, given_ms, finishes):
    monkeypatch.setenv("PENSTOCK_COMPAT", variable)
    monkeypatch.setattr(queue_run, "STOP_TIMEOUT_MS", 0)
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        go_on, daemons = threading.Event(), []

        def handle(_):
            daemons.append(threading.current_thread().daemon)
            consumer.stop()
            go_on.wait(PATIENCE_S)

        working = asyncio.create_task(consumer.process(handle, stop_timeout_ms=given_ms))
        await until(lambda: daemons)
        await (queue.until(leased=1) if finishes else working)
        go_on.set()
        assert ((await working).processed, daemons) == (finishes, [not finishes])
    assert ("PENSTOCK_COMPAT" in caplog.text) == (not variable)


@pytest.mark.usefixtures("as_0_12")
async def test_a_thread_for_0_12_that_hangs_lets_its_job_run_again(node, threads):  # noqa: F811
    async with raw_queue(node) as queue, worker(queue, lease_ms=1000, max_poll_interval_ms=100) as consumer:
        await queue.send(b"hangs")
        working = asyncio.create_task(consumer.process(lambda job: job.deliveries > 1 or threads(job)))
        try:
            await queue.until(done=1, given_up=0)
        finally:
            threads.go_on.set()
            consumer.stop()
            await working

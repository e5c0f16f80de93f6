"""process() with jobs that fail, exit, hang or outlast a stop."""

import asyncio
import signal
import sys
import threading

import pytest

from penstock.client import Consumer, DeadLetter, HandlerError, Retry, Skip, Stop, blocking
from penstock.client.consumer.processing import policies
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.cluster.queues.test_queue_workers import nothing, numbers, process_until, told, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


class Threads:
    """A plain handler whose jobs named "hangs" run until `go_on` is set."""

    def __init__(self):
        self.go_on, self.begun = threading.Event(), []

    def __call__(self, job):
        if job.value == b"hangs":
            self.begun.append(job.offset)
            self.go_on.wait()


@pytest.fixture
def threads():
    handler = Threads()
    yield handler
    handler.go_on.set()


async def open_jobs(queue):
    (partition,) = (await queue.call("ReadQueueState")).state.partitions
    return partition.jobs


# ---- failures


@pytest.mark.parametrize(
    ("error", "policy"),
    [
        (ValueError(), lambda dead: Stop()),
        (ValueError(), lambda dead: Retry(attempts=2, backoff_ms=0, then=Stop())),
        (SystemExit(2), lambda dead: None),
        (SystemExit(2), lambda dead: Retry(then=DeadLetter(dead))),
    ],
)
async def test_a_job_that_ends_each_worker_becomes_a_dead_letter(node, monkeypatch, error, policy):
    monkeypatch.setattr(policies, "QUEUE_BACKOFF_MS", 0)
    async with raw_queue(node) as queue:
        await queue.send(b"bad", *numbers(50))
        seen = []

        def handle(job):
            if job.value == b"bad":
                seen.append(job.deliveries)
                raise error

        while seen[-1:] != [5] and len(seen) < 10:
            async with worker(queue) as consumer:
                with pytest.raises(HandlerError):
                    await consumer.process(handle, on_failure=policy(queue.dead))
        assert seen == [1, 2, 3, 4, 5]
        assert told((await queue.letters(1))[0], "message").startswith(type(error).__name__)
        async with worker(queue) as consumer:
            await process_until(queue, consumer, handle, {"done": 50, "given_up": 1})


async def test_a_job_that_exits_is_a_suspect(node):
    async with raw_queue(node) as queue:
        await queue.send(b"bad", b"good")

        def handle(job):
            if job.value == b"bad":
                sys.exit(1)

        with pytest.raises(HandlerError):
            async with worker(queue) as consumer:
                await consumer.process(handle)
        await queue.call("AlterQueue", settings={"max_deliveries": 2})
        answer = await queue.call("Take", topics=[queue.topic], max_jobs=2)
        assert (answer.suspect, [job.value for job in answer.jobs]) == (True, [b"bad"])


async def test_jobs_that_exit_for_the_fault_of_another_are_not_given_up(node):
    """As when a process of their pool has died."""
    async with raw_queue(node, max_deliveries=2) as queue:
        await queue.send(b"bad", b"good")
        together = threading.Barrier(2)

        def handle(job):
            if job.deliveries == 1:
                together.wait(PATIENCE_S)
            if job.deliveries == 1 or job.value == b"bad":
                sys.exit(1)

        for _ in range(2):
            with pytest.raises(HandlerError):
                async with worker(queue) as consumer:
                    await consumer.process(handle)
        async with worker(queue) as consumer:
            await process_until(queue, consumer, handle, {"done": 1, "given_up": 1})


async def test_an_exit_in_a_task_of_the_handler_counts(node):
    async def leave():
        sys.exit(3)

    async def handle(job):
        await asyncio.gather(leave(), asyncio.Event().wait())

    async def work():
        async with worker(queue) as consumer:
            await consumer.process(handle)

    def run():
        with pytest.raises(SystemExit):
            asyncio.run(work())

    async with raw_queue(node, max_deliveries=1) as queue:
        await queue.send(b"bad")
        await asyncio.to_thread(run)
        assert told((await queue.letters(1))[0], "message") == "SystemExit: 3"


@pytest.mark.parametrize("code", [0, 143])
async def test_an_exit_of_the_program_itself_costs_no_delivery(node, code):
    async def work():
        begun = asyncio.Event()

        async def handle(job):
            begun.set()
            await asyncio.Event().wait()

        async def leave():
            await begun.wait()
            sys.exit(code)

        async with worker(queue) as consumer:
            await asyncio.gather(consumer.process(handle), leave())

    def run():
        with pytest.raises(SystemExit):
            asyncio.run(work())

    async with raw_queue(node, max_deliveries=1) as queue:
        await queue.send(b"good")
        await asyncio.to_thread(run)
        assert [job.deliveries for job in await queue.take_exactly(1)] == [1]


@pytest.mark.parametrize(("stops", "error"), [(True, None), (True, ConnectionError), (False, None)])
@simulated(nodes=1)
async def test_a_job_whose_task_another_cancels_is_never_skipped(cluster, stops, error):
    async def handle(job):
        if stops:
            consumer.stop()
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        try:
            await asyncio.Event().wait()
        finally:
            if error:
                raise error

    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"good")
        if stops:
            await consumer.process(handle, on_failure=Skip())
        else:
            await process_until(queue, consumer, handle, {"delayed": 1}, on_failure=Skip())
        await queue.until(done=0, waiting=1, put_back=int(not stops))


@simulated(nodes=1)
async def test_under_stop_a_handler_that_cancels_its_own_task_ends_process(cluster):
    async def handle(job):
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    async with raw_queue(cluster, letters=False, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"good")
        with pytest.raises(HandlerError):
            await consumer.process(handle, on_failure=Stop())
        await queue.until(given_up=1)


@simulated(nodes=1)
async def test_a_handler_that_cancels_its_own_task_has_failed_and_the_worker_goes_on(cluster):
    async def handle(job):
        if job.value == b"bad":
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
            await asyncio.Event().wait()
        await asyncio.sleep(0)

    async with raw_queue(cluster, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"bad", b"good")
        await process_until(queue, consumer, handle, {"given_up": 1, "done": 1}, concurrency=1)


class Unusual(BaseException):
    """Like the timeouts of gevent."""


@pytest.mark.parametrize("stage", ["handle", "parse", "unusual"])
@simulated(nodes=1)
async def test_without_a_policy_a_failed_job_is_logged_and_waits_and_the_worker_goes_on(cluster, caplog, stage):
    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"bad", b"good")

        def fail(job):
            if job.value == b"bad":
                raise (Unusual if stage == "unusual" else ConnectionError)("no mail server")

        began_ms = 1000 * cluster.time()
        handler, options = (nothing, {"parse": fail}) if stage == "parse" else (fail, {})
        await process_until(queue, consumer, handler, {"done": 1, "delayed": 1}, **options)
        assert (await open_jobs(queue))[0].due_ms >= began_ms + 9_999
    line = next(one for one in caplog.records if "put back for" in one.message)
    assert (line.levelname, str(line.exc_info[1])) == ("WARNING", "no mail server")


async def test_without_a_policy_the_queue_says_when_a_job_is_given_up(node, caplog):
    async with raw_queue(node, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"bad")
        statistics = await process_until(queue, consumer, lambda job: 1 / 0, {"given_up": 1})
    assert (statistics.failed, statistics.retried, statistics.dead_lettered) == (1, 0, 1)
    assert "given up after its last attempt: the record at" in caplog.text


# ---- time limits


async def test_a_thread_that_hangs_is_started_once_and_given_up_while_the_others_work(node, threads):
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"hangs")
        running = asyncio.create_task(consumer.process(threads, concurrency=4, job_timeout_ms=500))
        assert "job_timeout_ms, and had not ended after 1.5 s" in told((await queue.letters(1))[0], "message")
        await queue.send(*numbers(20))
        await queue.until(done=20, given_up=1)
        consumer.stop()
        assert (await asyncio.wait_for(running, 20)).dead_lettered == 1  # before the deadline of a stop
        assert threads.begun == [0]


async def test_a_thread_that_is_only_slow_keeps_its_job_and_does_it_once(node, threads, caplog, monkeypatch):
    monkeypatch.setattr("penstock.client.consumer.processing.queue_run.HUNG_TIMEOUTS", 1000)
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"hangs")
        running = asyncio.create_task(process_until(queue, consumer, threads, {"done": 1}, job_timeout_ms=100))
        await until(lambda: "it cannot be cancelled" in caplog.text)
        assert not await queue.take()
        threads.go_on.set()
        assert ((await running).processed, threads.begun) == (1, [0])


async def test_a_worker_ends_when_most_of_its_threads_hang(node, threads):
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"hangs", b"hangs")
        with pytest.raises(HandlerError, match="2 of 3 handlers hang: start the program again"):
            await consumer.process(threads, concurrency=3, job_timeout_ms=100)
        await queue.until(given_up=2)


@simulated(nodes=1)
async def test_the_former_name_of_the_limit_still_sets_it(cluster):
    async with raw_queue(cluster, max_deliveries=1) as queue:
        await queue.send(b"hangs")
        async with worker(queue, lease_ms=1000, max_poll_interval_ms=100) as consumer:
            await process_until(queue, consumer, lambda job: asyncio.Event().wait(), {"given_up": 1})


async def test_a_job_does_not_run_beside_a_thread_of_an_earlier_delivery(node, threads, caplog):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(b"hangs")
        async with worker(queue, lease_ms=2000) as consumer:
            running = asyncio.create_task(consumer.process(threads, stop_timeout_ms=0))
            await until(lambda: threads.begun)
            consumer.stop()
            await running
        async with worker(queue) as consumer:
            running = asyncio.create_task(process_until(queue, consumer, threads, {"done": 1}))
            await until(lambda: "waits for the handler of an earlier delivery" in caplog.text)
            assert threads.begun == [0]
            threads.go_on.set()
            await running
        assert threads.begun == [0, 0]


@simulated(nodes=1)
async def test_a_suspect_starts_only_when_the_jobs_before_it_have_ended(cluster, monkeypatch):
    monkeypatch.setattr("penstock.client.consumer.queue.suspects.ALONE_MS", 1000 * PATIENCE_S)
    async with raw_queue(cluster, letters=False, max_deliveries=2) as queue, worker(queue) as consumer:
        await queue.send(b"suspect")
        events, go_on = [], asyncio.Event()

        async def handle(job):
            events.append(job.value)
            await go_on.wait()
            events.append("ended")

        async with worker(queue) as other:
            await anext(other)
            await queue.send(b"good")
            running = asyncio.create_task(process_until(queue, consumer, handle, {"done": 2}))
            await until(lambda: events)
        await until(lambda: consumer._runtime.queue.awaits_idle or len(events) > 1)
        go_on.set()
        await running
        assert events == [b"good", "ended", b"suspect", "ended"]


# ---- stopping


@pytest.mark.parametrize("kind", ["coroutine", "deaf coroutine", "thread"])
async def test_stop_has_a_deadline_and_the_job_loses_no_delivery(node, threads, caplog, kind):
    async with raw_queue(node, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"hangs")
        heard = asyncio.Event()

        async def coroutine(job):
            threads.begun.append(job.offset)
            try:
                await asyncio.Event().wait()
            finally:
                if kind == "deaf coroutine":
                    await heard.wait()

        running = asyncio.create_task(consumer.process(threads if kind == "thread" else coroutine, stop_timeout_ms=50))
        await until(lambda: threads.begun)
        consumer.stop()
        await asyncio.wait_for(running, PATIENCE_S)
        assert consumer.statistics().failed == 0
        heard.set()
        (job,) = await open_jobs(queue)
        assert (job.deliveries, job.due_ms > 0) == (0, kind != "coroutine")
        assert "has not ended within stop_timeout_ms" in caplog.text


@pytest.mark.parametrize("face", [Consumer, blocking.Consumer], ids=["asyncio", "blocking"])
async def test_a_stop_before_process_is_remembered_once(node, face):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(b"1")
        consumer = worker(queue, face)
        consumer.stop()

        def work_blocking():
            with consumer:
                return [consumer.process(lambda job: consumer.stop()) for _ in range(2)]

        if face is Consumer:
            async with consumer:
                runs = [await consumer.process(lambda job: consumer.stop()) for _ in range(2)]
        else:
            runs = await asyncio.to_thread(work_blocking)
        assert [statistics.processed for statistics in runs] == [0, 1]


@simulated(nodes=1)
async def test_a_stop_outlives_a_run_that_fails(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"1")

        async def handle(job):
            consumer.stop()
            raise ValueError

        with pytest.raises(HandlerError):
            await consumer.process(handle, on_failure=Stop())
        assert (await consumer.process(handle, on_failure=Stop())).failed == 0


PROGRAM = """
import asyncio, os, signal, sys
from penstock.client import Consumer

def render(job):
    print("begun", flush=True)
    os.read(0, 1)

async def main():
    async with Consumer(sys.argv[1], queue=sys.argv[2], topics=[sys.argv[2]]) as consumer:
        def leave():
            print("leaving", flush=True)
            {leave}()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, leave)
        await consumer.process(render, stop_timeout_ms={timeout_ms})

asyncio.run(main())
"""


@pytest.mark.parametrize("leave", ["sys.exit", "consumer.stop"])
@pytest.mark.parametrize("finishes", [True, False])
async def test_at_sigterm_a_thread_finishes_its_job_or_ends_with_the_program(node, leave, finishes):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(b"film")
        program, pipe = PROGRAM.format(leave=leave, timeout_ms=600_000 if finishes else 50), asyncio.subprocess.PIPE
        arguments = sys.executable, "-c", program, node.bootstrap, queue.name
        process = await asyncio.create_subprocess_exec(*arguments, stdin=pipe, stdout=pipe)
        try:
            async with asyncio.timeout(PATIENCE_S):
                await process.stdout.readline()
                process.send_signal(signal.SIGTERM)
                await process.stdout.readline()
                if finishes:
                    assert not await queue.take()
                    process.stdin.write(b"x")
                assert await process.wait() == 0
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()
        counts = (await queue.until()).counts
        assert (counts.done, counts.delayed, counts.leased, counts.put_back) == (finishes, not finishes, 0, 0)

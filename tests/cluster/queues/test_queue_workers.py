"""`Consumer(queue=...)` on real and simulated nodes: process(), settling by hand, and both faces."""

import asyncio
import pickle
import threading
from collections import Counter
from dataclasses import dataclass
from datetime import timedelta

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from penstock.client import (
    Admin,
    Consumer,
    DeadLetter,
    Deduplicator,
    HandlerError,
    InvalidRequestError,
    Job,
    LeaseLostError,
    Producer,
    Retry,
    Skip,
    Stop,
    UndecodableRecordError,
    UnknownQueueError,
    UnknownTopicError,
    blocking,
    not_before,
)
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


def numbers(count):
    return [b"%d" % number for number in range(count)]


def worker(queue, face=Consumer, **settings):
    return face(queue.cluster.bootstrap, queue=queue.name, topics=[queue.topic], **settings)


async def poll_exactly(consumer, count):
    jobs = []
    async with asyncio.timeout(PATIENCE_S):
        while len(jobs) < count:
            jobs += await consumer.poll(count - len(jobs))
    return jobs


async def process_until(queue, consumer, handler, counts, **options):
    """Run process() until the queue has these counts, and return its statistics."""
    running = asyncio.create_task(consumer.process(handler, **options))
    reached = asyncio.create_task(_counted(queue, counts))
    await asyncio.wait([running, reached], return_when=asyncio.FIRST_COMPLETED)
    consumer.stop()
    try:
        statistics = await running
        await reached
    finally:
        reached.cancel()
    return statistics


async def _counted(queue, counts):
    while queue.name not in [one.queue for one in (await queue.call("ListQueues", page_size=1000)).queues]:  # noqa: ASYNC110 - in a node
        await asyncio.sleep(0.02)
    await queue.until(**counts)


async def nothing(job):
    pass


def told(letter, name):
    return dict(letter.headers)[f"penstock.dead-letter.{name}"].decode()


# ---- process()


async def test_workers_share_the_jobs_and_each_is_done_once(node):
    async with raw_queue(node, 3, letters=False) as queue:
        await queue.send(*numbers(3000))
        seen = Counter()

        async def handle(job):
            seen[job.value, job.deliveries] += 1

        async with worker(queue) as one, worker(queue) as two:
            runs = [process_until(queue, consumer, handle, {"done": 3000}) for consumer in (one, two)]
            statistics = await asyncio.gather(*runs)
        assert seen == {(value, 1): 1 for value in numbers(3000)}
        assert sum(one.processed for one in statistics) == 3000
        assert [(one.in_flight, one.running, one.lost) for one in statistics] == [(0, 0, 0)] * 2


async def test_a_job_is_the_record_that_a_consumer_reads(node):
    async with raw_queue(node, create=False, letters=False) as queue:
        await queue.send(None, b"", key=b"", headers=[("a", None), ("a", b""), ("b", b"\xff")], timestamp_ms=1_234_567)
        await queue.send(b"plain")
        async with worker(queue) as consumer, Consumer(node.bootstrap, topics=[queue.topic]) as reader:
            jobs, records = await poll_exactly(consumer, 3), await poll_exactly(reader, 3)
            assert [(*job[:6], list(job.headers)) for job in jobs] == [(*one[:6], list(one.headers)) for one in records]
            assert [(type(job), job.deliveries) for job in jobs] == [(Job, 1)] * 3
            assert records[0].deliveries == 0
            consumer.done(pickle.loads(pickle.dumps(jobs)))
        await queue.until(done=3, open=0)


@pytest.mark.parametrize("way", ["plain", "coroutine", "transaction"])
async def test_a_deduplicator_skips_no_job_that_was_put_back_given_up_or_done_by_another_queue(node, tmp_path, way):
    def send(job):
        calls.append(job.deliveries)
        if len(calls) == 1:
            consumer.again(job)
        elif len(calls) == 2:
            consumer.give_up(job)

    async def send_later(job):
        send(job)

    def store(job):
        with marks.transaction(job) as database:
            if database is not None:
                database.execute("CREATE TABLE sent (mail)")  # fails if an earlier delivery has left it
                send(job)

    calls = []
    async with raw_queue(node) as queue:
        await queue.send(b"mail")
        with Deduplicator(tmp_path / "shop.db") as marks:
            handler = {"plain": marks.wrap(send), "coroutine": marks.wrap(send_later), "transaction": store}[way]
            async with worker(queue) as consumer:
                await process_until(queue, consumer, handler, {"given_up": 1, "dying": 0})
                await queue.call("RetryJobs")
                await process_until(queue, consumer, handler, {"done": 1})
            assert calls == [1, 2, 1]
            async with Consumer(node.bootstrap, queue=f"{queue.name}-2", topics=[queue.topic]) as other:
                (job,) = await poll_exactly(other, 1)
                assert not marks.seen(job)
                other.done(job)


@simulated(nodes=1)
async def test_retries_and_dead_letters_in_a_queue_that_is_made_for_them(cluster, caplog):
    caplog.set_level("CRITICAL", "penstock")  # xdist cannot report a log with a lone surrogate
    async with raw_queue(cluster, create=False) as queue:
        await queue.send(b"1", b"2", b"3", b"x", key=b"k")
        attempts = Counter()

        async def handle(number):
            attempts[number] += 1
            if number == 2 or (number == 3 and attempts[3] < 3):
                raise ValueError(f"not {number} \udcff")

        policy = Retry(attempts=7, backoff_ms=1, then=DeadLetter(queue.dead))
        async with worker(queue) as consumer:
            options = {"on_failure": policy, "parse": lambda job: int(job.value)}
            statistics = await process_until(queue, consumer, handle, {"done": 2, "given_up": 2}, **options)
        assert attempts == {1: 1, 2: 7, 3: 3}
        assert statistics[:6] == (2, 10, 8, 0, 2, 0)
        letters = {letter.value: letter for letter in await queue.letters(2)}
        assert (told(letters[b"2"], "message"), told(letters[b"2"], "attempts")) == (r"ValueError: not 2 \udcff", "7")
        assert told(letters[b"x"], "message").startswith("it cannot be parsed: ValueError: invalid literal")
        assert (await queue.until()).settings.max_deliveries == 7


@simulated(nodes=1)
async def test_skip_is_done_and_a_handler_may_settle_by_itself(cluster):
    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"fails", b"later", b"never")
        skipped, seen = [], []

        async def handle(job):
            seen.append((job.value, job.deliveries))
            if job.value == b"fails":
                raise KeyError
            if job.value == b"never":
                consumer.give_up(job, reason="no such customer")
            elif job.deliveries == 1:
                consumer.again(job, delay_ms=50)

        await process_until(queue, consumer, handle, {"done": 2, "given_up": 1}, on_failure=Skip(skipped.append))
        assert sorted(seen) == [(b"fails", 1), (b"later", 1), (b"later", 2), (b"never", 1)]
        assert [failure.record.value for failure in skipped] == [b"fails"]
        assert told((await queue.letters(1))[0], "message") == "no such customer"


@simulated(nodes=1)
async def test_stop_counts_the_failed_delivery_and_unstarted_jobs_go_back(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        await queue.send(*numbers(300))

        async def handle(job):
            if job.offset == 100:
                raise ValueError("no")

        with pytest.raises(HandlerError, match="offset 100 failed") as raised:
            await consumer.process(handle, concurrency=1, on_failure=Stop())
        assert isinstance(raised.value.__cause__, ValueError)
        done = consumer.statistics().processed
        counts = (await queue.until()).counts
        assert (counts.done, counts.leased, counts.put_back) == (done, 0, 1)
        again = await poll_exactly(consumer, 300 - done)
        assert [(job.offset, job.deliveries) for job in again if job.deliveries != 1] == [(100, 2)]


@simulated()
async def test_a_slow_worker_leaves_jobs_to_others(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as slow, worker(queue) as other:
        await queue.send(*numbers(1000))
        stuck, go_on, deliveries = asyncio.Event(), asyncio.Event(), Counter()

        async def stick(job):
            if job.offset >= 200:
                stuck.set()
                await go_on.wait()

        async def count(job):
            deliveries[job.deliveries] += 1

        running = asyncio.create_task(slow.process(stick, concurrency=2))
        await stuck.wait()
        await process_until(queue, other, count, {"done": 998, "leased": 2})
        slow.stop()
        go_on.set()
        await running
        assert set(deliveries) == {1}
        assert (await queue.until(done=1000)).counts.expired == 0


@simulated()
async def test_an_ordered_queue_keeps_each_key_in_order_through_retries(cluster):
    async with raw_queue(cluster, 2, create=False, letters=False) as queue:
        for key in (b"a", b"b", b"c"):
            await queue.send(*numbers(10), key=key)
        seen = {}

        async def handle(job):
            if job.value == b"3" and job.deliveries == 1:
                raise ValueError
            await asyncio.sleep(0)
            seen.setdefault(job.key, []).append(job.value)

        async with worker(queue, ordered=True) as one, worker(queue, ordered=True) as two:
            policy = Retry(backoff_ms=20)
            await asyncio.gather(
                *(process_until(queue, c, handle, {"done": 30}, on_failure=policy) for c in (one, two))
            )
        assert seen == dict.fromkeys((b"a", b"b", b"c"), numbers(10))


@simulated(nodes=1)
async def test_a_long_job_keeps_its_lease(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue, lease_ms=12_000) as consumer:
        await queue.send(b"long")

        async def handle(job):
            until_ms = job.lease.until_ms
            while consumer._runtime.queue.now_ms() < until_ms + 500:  # noqa: ASYNC110 - it is the time that counts
                await asyncio.sleep(0.05)

        statistics = await process_until(queue, consumer, handle, {"done": 1})
        assert (statistics.processed, statistics.lost, (await queue.until()).counts.expired) == (1, 0, 0)


@pytest.mark.parametrize("kind", ["coroutine", "lambda"])
@simulated(nodes=1)
async def test_a_handler_that_hangs_is_cancelled_and_its_delivery_counts(cluster, caplog, kind):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"hangs")
        events = []

        async def handle(job):
            events.append(job.deliveries)
            if len(events) == 1:
                try:
                    await asyncio.Event().wait()
                finally:
                    events.append("cancelled")

        async with worker(queue) as consumer:
            handler = handle if kind == "coroutine" else lambda job: handle(job)  # noqa: PLW0108 - it hides the coroutine
            options = {"job_timeout_ms": 1000, "on_failure": Retry(backoff_ms=1)}
            statistics = await process_until(queue, consumer, handler, {"done": 1}, **options)
        assert (events, statistics.lost, statistics.failed) == ([1, "cancelled", 2], 1, 0)
        assert "has run for 1 s (job_timeout_ms): it is cancelled, and the job is put back" in caplog.text


@pytest.mark.parametrize("whom", ["process", "all tasks"])
async def test_cancelling_puts_running_jobs_back(node, whom):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(*numbers(5))
        before, running = asyncio.all_tasks(), asyncio.Barrier(4)

        async def handle(job):
            await running.wait()
            await asyncio.Event().wait()

        async def work():
            async with worker(queue) as consumer:
                await consumer.process(handle, concurrency=3)

        task = asyncio.create_task(work())
        await running.wait()
        for one in [task] if whom == "process" else asyncio.all_tasks() - before:
            one.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
        assert not [one for one in asyncio.all_tasks() - before if "grpc" not in repr(one)]
        counts = (await queue.until()).counts
        assert (counts.leased, counts.put_back, counts.waiting) == (0, 0, 5)


@simulated(nodes=1)
async def test_a_queue_that_contradicts_the_worker_is_refused_before_any_job(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"1")
        for settings, policy, why in (
            ({}, DeadLetter(queue.dead), "it has no named dead-letter topic"),
            ({}, Retry(attempts=6), "gives a job up after 5 deliveries"),
            ({"ordered": True}, Skip(), "it is not ordered"),
        ):
            async with worker(queue, **settings) as consumer:
                with pytest.raises(InvalidRequestError, match=why):
                    await consumer.process(nothing, on_failure=policy)
        assert (await queue.until(waiting=1)).workers == 0


@simulated(nodes=1)
async def test_what_does_not_exist_is_named(cluster):
    async with raw_queue(cluster, create=False, letters=False) as queue:
        async with worker(queue) as consumer:
            with pytest.raises(UnknownTopicError, match=f"dead-letter topic '{queue.dead}' does not exist"):
                await consumer.process(nothing, on_failure=DeadLetter(queue.dead))
        async with Consumer(cluster.bootstrap, queue=queue.name, topics=["nowhere"]) as consumer:
            with pytest.raises(UnknownTopicError, match="nowhere"):
                await anext(consumer)


@simulated()
async def test_deleting_the_topic_ends_process(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"1")
        running = asyncio.create_task(consumer.process(nothing))
        await queue.until(done=1)
        async with Admin(cluster.bootstrap) as admin:
            await admin.delete_topic(queue.topic)
        with pytest.raises(UnknownTopicError):
            await running


@simulated()
async def test_a_busy_worker_does_not_make_its_deleted_queue_again(cluster):
    async with raw_queue(cluster, create=False) as queue, worker(queue) as consumer:
        await queue.send(b"1")
        seen, queue.node = [], await queue.coordinator()  # another node may not know the new queue yet

        async def handle(job):
            seen.append(job.value)
            await queue.call("DeleteQueue", force=True)

        with pytest.raises(UnknownQueueError):
            await asyncio.wait_for(consumer.process(handle, concurrency=1), PATIENCE_S)
        assert seen == [b"1"]
        assert queue.name not in [one.queue for one in (await queue.call("ListQueues", page_size=1000)).queues]


@pytest.mark.parametrize("is_made_again", [False, True])
@simulated()
async def test_a_worker_that_holds_nothing_notices_the_deletion_of_its_queue(cluster, is_made_again):
    async with raw_queue(cluster, create=False) as queue, worker(queue, ordered=True) as consumer:
        await queue.send(b"1", b"2", b"3", key=b"k")
        consumer.done(await poll_exactly(consumer, 1))
        await consumer.commit()
        queue.node = await queue.coordinator()
        changed = await queue.call("DeleteQueue", force=True)
        if is_made_again:
            changed = await queue.call("CreateQueue")
        for node_id in queue.stubs:
            queue.node = node_id
            await queue.call("ListQueues", min_metadata_version=changed.metadata_version)
        for _ in range(2):
            with pytest.raises(UnknownQueueError):
                await consumer.poll(10, PATIENCE_S)
        with pytest.raises(InvalidRequestError if is_made_again else UnknownQueueError):
            await asyncio.wait_for(consumer.process(nothing, on_failure=DeadLetter(queue.dead)), PATIENCE_S)


@simulated(nodes=1)
async def test_a_span_for_each_job(cluster, monkeypatch):
    spans, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(spans))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        async with Producer(cluster.bootstrap, tracing=True) as producer:
            await producer.send_and_wait(queue.topic, b"1")
        await process_until(queue, consumer, nothing, {"done": 1}, tracing=True)
    sent, processed = spans.get_finished_spans()
    assert processed.parent.span_id == sent.context.span_id
    assert processed.attributes["messaging.consumer.group.name"] == queue.name


@dataclass
class Mail:
    to: str


async def test_schemas_and_records_that_do_not_fit(node):
    async with raw_queue(node) as queue:
        async with Producer(node.bootstrap, value_schema=Mail) as producer:
            for to in ("ada", "bob"):
                await producer.send_and_wait(queue.topic, Mail(to))
                await queue.send(b"junk")
        async with worker(queue, value_schema=Mail) as consumer:
            job = await anext(consumer)
            assert (job.value, job.deliveries) == (Mail("ada"), 1)
            consumer.done(job)
            with pytest.raises(UndecodableRecordError) as raised:
                await anext(consumer)
            consumer.give_up(raised.value.record)
            seen = []
            policy = Retry(then=DeadLetter(queue.dead))
            await process_until(queue, consumer, seen.append, {"done": 2, "given_up": 2}, on_failure=policy)
        assert [(job.value, job.deliveries) for job in seen] == [(Mail("bob"), 1)]
        assert [(letter.value, told(letter, "attempts")) for letter in await queue.letters(2)] == [(b"junk", "1")] * 2


@pytest.mark.parametrize("face", [Consumer, blocking.Consumer], ids=["asyncio", "blocking"])
@pytest.mark.parametrize("kind", ["plain", "coroutine", "thread"])
async def test_each_kind_of_handler_may_settle_and_stop(node, face, kind):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(*numbers(3))
        consumer = worker(queue, face, request_timeout_ms=10_000)

        def plain(job):
            consumer.again(job, delay_ms=3_600_000)
            if job.offset == 2:
                consumer.stop()

        async def coroutine(job):
            plain(job)

        async def in_thread(job):
            """The loop does not turn in between, as with a quick `asyncio.to_thread`."""
            thread = threading.Thread(target=plain, args=(job,))
            thread.start()
            thread.join()

        handler = {"plain": plain, "coroutine": coroutine, "thread": in_thread}[kind]

        async def work():
            async with consumer, asyncio.timeout(PATIENCE_S):
                await consumer.process(handler, concurrency=1)

        def work_blocking():
            with consumer:
                consumer.process(handler, concurrency=1)

        # In debug mode, an event loop refuses calls from other threads.
        await asyncio.to_thread(work_blocking if face is blocking.Consumer else lambda: asyncio.run(work(), debug=True))
        counts = (await queue.until()).counts
        assert (counts.done, counts.delayed) == (0, 3)


async def test_the_policy_leaves_out_a_job_that_a_quick_thread_has_settled(node):
    async with raw_queue(node, letters=False) as queue:
        await queue.send(*numbers(1))
        consumer, skipped = worker(queue, Consumer), []

        async def handler(job):
            thread = threading.Thread(target=consumer.again, args=(job,), kwargs={"delay_ms": 3_600_000})
            thread.start()
            thread.join()
            consumer.stop()
            raise ValueError

        async with consumer, asyncio.timeout(PATIENCE_S):
            counts = await consumer.process(handler, on_failure=Skip(skipped.append))
        assert (counts.failed, counts.skipped, skipped) == (1, 0, [])


@simulated(nodes=1)
async def test_last_deliveries_after_another_workers_end_run_one_at_a_time(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.call("AlterQueue", settings={"max_deliveries": 2})
        await queue.send(*numbers(4))
        await queue.take_exactly(4, lease={"seconds": 1})
        await queue.until(expired=4)
        held = []

        async def handle(job):
            for _ in range(3):  # time enough for further Takes
                leases = (await queue.call("ListLeases")).leases
            held.append((job.deliveries, len(leases)))

        async with worker(queue) as consumer:
            await process_until(queue, consumer, handle, {"done": 4})
        assert held == [(2, 1)] * 4


@simulated(nodes=1)
async def test_last_deliveries_after_ordinary_failures_run_side_by_side(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.call("AlterQueue", settings={"max_deliveries": 2})
        await queue.send(*numbers(4))
        together = asyncio.Barrier(4)

        async def handle(job):
            async with asyncio.timeout(PATIENCE_S):
                await together.wait()
            if job.deliveries == 1:
                raise ConnectionError

        async with worker(queue) as consumer:
            await process_until(queue, consumer, handle, {"done": 4}, on_failure=Retry(attempts=2, backoff_ms=1))


# ---- by hand


@simulated(nodes=1)
async def test_a_bad_job_that_ends_each_worker_takes_no_others_along(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.call("AlterQueue", settings={"max_deliveries": 2})
        await queue.send(*numbers(5))
        for count in (5, 5, 2, 2):
            async with worker(queue) as consumer:
                assert len(await consumer.poll(5, PATIENCE_S)) == count
        await queue.until(given_up=0, waiting=5)
        async with worker(queue) as consumer:
            assert [job.offset for job in await consumer.poll(5, PATIENCE_S)] == [4]
        await queue.until(given_up=1, waiting=4)


@simulated(nodes=1)
async def test_a_job_that_goes_back_untouched_loses_no_delivery(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"1")
        job = await anext(consumer)
        with pytest.raises(InvalidRequestError, match="untouched"):
            consumer.again(job, untouched=True, reason="no")
        consumer.again(job, untouched=True)
        job = await anext(consumer)
        assert job.deliveries == 1
        consumer.again(job, untouched=True, delay_ms=3_600_000)
        await queue.until(delayed=1, put_back=0, leased=0)


async def test_each_way_to_settle(node):
    async with raw_queue(node) as queue:
        await queue.send(*numbers(5))
        async with worker(queue, client_id="ada") as consumer:
            done, again, later, bad, left = await poll_exactly(consumer, 5)
            consumer.done(done)
            consumer.give_up(done)
            consumer.again(again)
            consumer.again(later, delay_ms=3_600_000)
            consumer.give_up([bad], reason="é" * 2000)
            await consumer.extend(left)
            await consumer.commit()
            counts = (await queue.until()).counts
            assert (counts.done, counts.put_back, counts.delayed, counts.leased) == (1, 2, 1, 1)
            assert [one.worker for one in (await queue.call("ListLeases")).leases] == ["ada"]
            job = await anext(consumer)
            assert (job.offset, job.deliveries) == (1, 2)
            consumer.done(job)
        assert [(job.offset, job.deliveries) for job in await queue.take_exactly(1)] == [(4, 2)]
        assert told((await queue.letters(1))[0], "message") == "é" * 512


@simulated(nodes=1)
async def test_a_lease_that_has_ended_is_reported(cluster, caplog):
    settings = {"lease_ms": 2000, "auto_extend_ms": 1}
    async with raw_queue(cluster, letters=False) as queue, worker(queue, **settings) as consumer:
        await queue.send(b"1", b"2")
        one, two = await poll_exactly(consumer, 2)
        await queue.until(expired=2)
        assert "was not settled within its lease" in caplog.text
        with pytest.raises(LeaseLostError, match="offset 0 has ended"):
            await consumer.extend(one)
        await consumer.commit()
        consumer.again(two)
        with pytest.raises(LeaseLostError, match="offset 1 has ended"):
            await consumer.commit()
        await consumer.commit()


@simulated(nodes=1)
async def test_short_and_cancelled_polls_lose_no_delivery(cluster):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer:
        await queue.send(b"first")
        async with asyncio.timeout(PATIENCE_S):
            while not (jobs := await consumer.poll(timeout=0)):
                pass
        consumer.done(jobs)
        await consumer.commit()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(consumer), 0.05)
        await queue.send(b"second")
        assert [(job.value, job.deliveries) for job in await queue.take_exactly(1)] == [(b"second", 1)]


@simulated(nodes=1)
async def test_a_delay_and_a_start_at_the_end(cluster):
    async with raw_queue(cluster, create=False, letters=False) as queue:
        await queue.send(b"old")
        async with worker(queue, start="latest") as consumer:
            while not consumer._runtime.queue.is_fit or not (await queue.until()).workers:
                assert not await consumer.poll(timeout=0)
            await queue.send(b"never", headers=[not_before(timedelta(hours=1))])
            header = not_before(timedelta(milliseconds=700))
            await queue.send(b"soon", headers=[header])
            assert (await anext(consumer)).value == b"soon"
            assert cluster.time() * 1000 >= int(header[1])


# ---- blocking


async def test_the_blocking_consumer(node):
    async with raw_queue(node) as queue:
        await queue.send(*numbers(200))
        seen, lock = [], threading.Lock()

        def work():
            with worker(queue, blocking.Consumer) as consumer:
                for job in consumer:
                    consumer.extend(job)
                    consumer.again(job)
                    break
                while len(seen) < 50:
                    jobs = consumer.poll(50 - len(seen))
                    seen.extend(job.value for job in jobs)
                    consumer.done(jobs)
                consumer.commit()

                def handle(job):
                    with lock:
                        seen.append(job.value)
                        if len(seen) == 200:
                            consumer.stop()
                    if job.offset == 198:
                        consumer.give_up(job)
                    if job.offset == 199:
                        raise ValueError

                return consumer.process(handle, on_failure=DeadLetter(queue.dead))

        statistics = await asyncio.to_thread(work)
        assert sorted(seen, key=int) == numbers(200)
        assert (statistics.processed, statistics.dead_lettered) == (149, 1)
        await queue.until(done=198, given_up=2, open=0)

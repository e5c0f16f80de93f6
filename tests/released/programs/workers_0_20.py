# releases: 6604ffb
"""Workers of 0.20: extended leases, contexts, a policy that alters its queue, and a group that stops with a backlog."""

import asyncio
from contextvars import ContextVar

from cases import BOOTSTRAP, PATIENCE_S, deliver, eventually, has, new_topic, raises, run, take
from jobs import new_queue, summary, worker

from penstock.client import (
    Admin,
    Consumer,
    DeadLetter,
    InvalidRequestError,
    LeaseLostError,
    Producer,
    Retry,
    TopicPartition,
)

CONNECTION = ContextVar("connection", default=None)
LEASE_MS = 5000


async def case_a_polled_job_loses_its_lease_after_auto_extend_ms(name):
    await new_queue(name, b"job", lease_ms=LEASE_MS)
    async with worker(name, auto_extend_ms=1) as slow, worker(name) as other:
        (job,) = await take(slow, 1)
        has(await anext(other.jobs()), deliveries=2)
        with raises(LeaseLostError) as caught:
            await slow.extend(job)
        assert job[:3] in caught[0].jobs


async def case_auto_extend_ms_keeps_the_lease(name):
    await new_queue(name, b"job", lease_ms=LEASE_MS)
    async with worker(name, auto_extend_ms=3_600_000) as slow, worker(name) as other:
        (job,) = await take(slow, 1)
        assert await other.poll_jobs(timeout=1.5 * LEASE_MS / 1000) == []
        slow.done(job)
        await slow.commit()
    has((await summary(name)).counts, open=0, given_up=0)


async def case_more_attempts_need_alter_queue(name):
    async def max_deliveries():
        return (await summary(name)).settings.max_deliveries

    await new_queue(name, b"job", has_dead_letters=True, max_deliveries=2)
    policy = Retry(attempts=7, then=DeadLetter(f"{name}-dead"))
    async with worker(name) as consumer:
        with raises(InvalidRequestError):
            await consumer.process(lambda _: consumer.stop(), on_failure=policy)
    assert await max_deliveries() == 2
    async with worker(name) as consumer:
        has(await consumer.process(lambda _: consumer.stop(), on_failure=policy, alter_queue=True), processed=1)
    await eventually(max_deliveries, 7)


async def case_a_handler_finds_its_job_behind_parse(name):
    async def handler(number):
        consumer.give_up(consumer.current_job(), reason=f"no order {number}")
        consumer.stop()

    await new_queue(name, b"17", has_dead_letters=True)
    async with worker(name) as consumer, Consumer(BOOTSTRAP, topics=[f"{name}-dead"]) as letters:
        with raises(InvalidRequestError):
            consumer.current_job()
        await consumer.process(handler, parse=lambda job: int(job.value))
        has((await take(letters, 1))[0], value=b"17")


async def case_only_the_context_of_a_worker_outlives_a_call(name):
    async def found(**options):
        async def handler(record):
            values.append(CONNECTION.get())
            CONNECTION.set("open")
            if record.value == b"last":
                consumer.stop()

        values = []
        async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
            await consumer.process(handler, concurrency=1, **options)
        return values

    await new_topic(name, b"first", b"last")
    assert await found() == [None, None]
    assert await found(context="worker") == [None, "open"]


async def case_a_generator_is_no_handler(name):
    def handler(job):
        yield job

    await new_queue(name, b"job")
    async with worker(name) as consumer:
        with raises(InvalidRequestError):
            await consumer.process(handler)
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], deliveries=1)


async def case_a_stop_leaves_the_backlog_and_no_finished_record_comes_again(name):
    async def slow(record):
        if record.key == b"quick":
            quick_has_run.set()
        else:
            await asyncio.sleep(1)
        offsets.append(record.offset)

    async def quick(record):
        offsets.append(record.offset)
        if record.value == b"last":
            consumer.stop()

    offsets, quick_has_run = [], asyncio.Event()
    await new_topic(name)
    async with Producer(BOOTSTRAP) as producer:
        for key in [b"slow"] * 25 + [b"quick"]:
            await producer.send(name, b"", key=key)
        await deliver(producer, name, b"last", key=b"slow")
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer, Admin(BOOTSTRAP) as admin:
        working = asyncio.create_task(consumer.process(slow))
        await asyncio.wait_for(quick_has_run.wait(), PATIENCE_S)
        consumer.stop()
        await working
        committed = (await admin.group_offsets(name))[TopicPartition(name, 0)]
    assert committed.offset < 25, committed
    assert committed.metadata.startswith("penstock.finished."), committed
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        await consumer.process(quick)
    assert sorted(offsets) == list(range(27)), offsets


run(globals())

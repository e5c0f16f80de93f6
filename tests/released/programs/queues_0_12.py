# releases: 6604ffb
"""Defaults and exceptions of queues."""

import asyncio

from cases import BOOTSTRAP, eventually, has, new_topic, raises, run, take
from jobs import fail, new_queue, summary, worker

from penstock.client import (
    Admin,
    CommitFailedError,
    Consumer,
    DeadLetter,
    HandlerError,
    InvalidRequestError,
    LeaseLostError,
    PenstockError,
    QueueExistsError,
    QueueInUseError,
    Retry,
    Skip,
    Stop,
    UnknownQueueError,
)


async def case_the_first_worker_creates_the_queue(name):
    await new_topic(name, b"sent before")
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], value=b"sent before", deliveries=1)
    settings = (await summary(name)).settings
    has(settings, lease_ms=30_000, max_deliveries=5, max_open=100_000)
    has(settings, start="earliest", ordered=False, dead_letter_topic=None)
    async with Admin(BOOTSTRAP) as admin:
        assert await admin.create_queue(f"{name}-by-hand") == settings
    async with worker(name) as consumer:  # The end has put the job back, and that delivery counts.
        has((await take(consumer, 1))[0], deliveries=2)


async def case_eight_handlers_run_at_a_time(name):
    await new_queue(name, *[b"job"] * 12)
    started, may_end = [], asyncio.Event()

    async def handler(job):
        started.append(job)
        if len(started) == 8:
            asyncio.get_running_loop().call_later(1, lambda: (consumer.stop(), may_end.set()))
        await may_end.wait()

    async with worker(name) as consumer:
        has(await consumer.process(handler), processed=8)
    has((await summary(name)).counts, done=8)


async def case_errors_of_administration(name):
    await new_queue(name, b"job")
    async with Admin(BOOTSTRAP) as admin, worker(name) as consumer:
        with raises(QueueExistsError, PenstockError):
            await admin.create_queue(name)
        with raises(UnknownQueueError, PenstockError):
            await admin.describe_queue(f"{name}-none")
        await take(consumer, 1)
        with raises(QueueInUseError, PenstockError):
            await admin.delete_queue(name)
        await admin.delete_queue(name, force=True)
        with raises(UnknownQueueError):
            await take(consumer, 1)


async def case_errors_of_a_worker(name):
    await new_queue(name, b"job", max_deliveries=2)
    with raises(InvalidRequestError):
        Consumer(BOOTSTRAP, queue=name, group=name, topics=[name])
    async with worker(name) as consumer:
        with raises(InvalidRequestError):
            await consumer.lag()
        with raises(InvalidRequestError):  # The queue has too few deliveries.
            await consumer.process(fail, on_failure=Retry(attempts=5))


async def case_a_late_settlement(name):
    async def leased():
        return (await summary(name)).counts.leased

    await new_queue(name, b"job", lease_ms=1000, max_deliveries=100)
    async with worker(name, auto_extend_ms=1) as consumer, worker(name) as other:
        (job,) = await take(consumer, 1)
        other.done(await take(other, 1))
        await eventually(leased, 0)
        consumer.again(job)
        with raises(LeaseLostError, CommitFailedError):
            await consumer.commit()


async def case_stop_raises_and_the_job_comes_again(name):
    await new_queue(name, b"job")
    async with worker(name) as consumer:
        with raises(HandlerError) as caught:
            await consumer.process(fail, on_failure=Stop())
    assert isinstance(caught[0].__cause__, OSError)
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], value=b"job")


async def case_a_skipped_job_is_done(name):
    await new_queue(name, b"job")
    async with worker(name) as consumer:
        await consumer.process(fail, on_failure=Skip(lambda _: consumer.stop()))
    has((await summary(name)).counts, done=1, given_up=0)


async def case_five_attempts_and_then_a_dead_letter(name):
    await new_topic(name, b"job")
    await new_topic(f"{name}-dead")
    policy = Retry(backoff_ms=10, then=DeadLetter(f"{name}-dead"))
    async with worker(name) as consumer, Consumer(BOOTSTRAP, topics=[f"{name}-dead"]) as letters:
        working = asyncio.create_task(consumer.process(fail, on_failure=policy))
        has((await take(letters, 1))[0], value=b"job")
        consumer.stop()
        has(await working, failed=5, retried=4, dead_lettered=1)


run(globals())

# releases: 6604ffb
"""Workers with `process`: what happens by default when a job fails, takes too long, or is stopped."""

import asyncio
import threading
import time

from cases import BOOTSTRAP, PATIENCE_S, eventually, has, raises, run, take
from jobs import fail, is_not_lost, new_queue, summary, worker

from penstock.client import Admin, Consumer, HandlerError, Retry, Stop


async def case_a_failure_is_retried_after_10_to_20_seconds(name):
    async def check(name, policy):
        async def handler(job):
            times_ms.append(time.time() * 1000)
            consumer.stop()
            await fail(job)

        times_ms = []
        await new_queue(name, b"job")
        async with Admin(BOOTSTRAP) as admin:
            async with worker(name) as consumer:
                has(await consumer.process(handler, **policy), failed=1, retried=1)
            (job,) = await admin.list_leases(name, all_open=True)
        # After a stall the job may be due already, and then has no such time.
        now_ms = time.time() * 1000
        assert job.deliveries == 1
        assert times_ms[0] + 9_900 <= (job.due_ms or now_ms) <= now_ms + 20_100, (job, times_ms)

    await asyncio.gather(check(name, {}), check(f"{name}-retry", {"on_failure": Retry()}))


async def case_without_a_policy_the_last_failure_makes_a_dead_letter(name):
    await new_queue(name, b"job", has_dead_letters=True, max_deliveries=1)
    async with worker(name) as consumer, Consumer(BOOTSTRAP, topics=[f"{name}-dead"]) as letters:
        working = asyncio.create_task(consumer.process(fail))
        has((await take(letters, 1))[0], value=b"job")
        consumer.stop()
        has(await working, dead_lettered=1)


async def case_stop_costs_a_delivery(name):
    await new_queue(name, b"job")
    async with worker(name) as consumer:
        with raises(HandlerError):
            await consumer.process(fail, on_failure=Stop())
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], deliveries=2)


async def case_stop_keeps_a_job_without_a_dead_letter_topic(name):
    await new_queue(name, b"job", max_deliveries=1)
    async with worker(name) as consumer:
        with raises(HandlerError):
            await consumer.process(fail, on_failure=Stop())
    await is_not_lost(name)


async def case_a_handler_has_25_seconds_after_stop(name):
    async def handler(job):
        stopped_s = time.monotonic()
        consumer.stop()
        try:
            await asyncio.sleep(28)
            for _ in range(10):  # A stall must not end this wait together with the deadline.
                await asyncio.sleep(0.1)
        except asyncio.CancelledError:
            waits_s.append(time.monotonic() - stopped_s)
            raise

    waits_s = []
    await new_queue(name, b"job", lease_ms=300_000)
    async with worker(name) as consumer:
        has(await consumer.process(handler), processed=0)
    assert waits_s[0] >= 24.9, waits_s
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], deliveries=1)


async def case_a_stop_before_process_is_remembered(name):
    await new_queue(name, b"job")
    for consumer in (worker(name), Consumer(BOOTSTRAP, group=f"{name}-group", topics=[name])):
        async with consumer:
            consumer.stop()
            has(await asyncio.wait_for(consumer.process(fail), PATIENCE_S), processed=0, failed=0)


async def case_threads_that_hang_end_process(name):
    async def given_up():
        return (await summary(name)).counts.given_up

    await new_queue(name, b"job", has_dead_letters=True)
    async with worker(name) as consumer:
        with raises(HandlerError):  # The thread never ends, and the program exits all the same.
            await consumer.process(lambda _: threading.Event().wait(), concurrency=1, job_timeout_ms=100)
    await eventually(given_up, 1)


run(globals())

# releases: ab8de40
# today: PENSTOCK_COMPAT=0.12
"""Workers of 0.12, where 0.18 does the opposite."""

import asyncio
import time

from cases import PATIENCE_S, has, raises, run, take
from jobs import fail, new_queue, summary, worker

from penstock.client import HandlerError, Retry, Stop

LONG_S = 28
"""Longer than the 25 s that 0.18 leaves a handler after `stop`."""


async def case_a_failure_ends_process_and_costs_no_delivery(name):
    await new_queue(name, b"job", has_dead_letters=True, max_deliveries=2)
    for policy in ({}, {}, {"on_failure": Stop()}, {"on_failure": Stop()}):
        async with worker(name) as consumer:
            with raises(HandlerError):
                await asyncio.wait_for(consumer.process(fail, **policy), PATIENCE_S)
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], deliveries=1)


async def case_retries_come_soon(name):
    await new_queue(name, b"job")
    async with worker(name) as consumer:
        with raises(HandlerError):  # The four delays have 1.5 s at most, and in 0.18 at least 150 s.
            await asyncio.wait_for(consumer.process(fail, on_failure=Retry()), PATIENCE_S)
    async with worker(name) as consumer:
        has((await take(consumer, 1))[0], deliveries=5)


async def case_a_long_coroutine_finishes_after_stop(name):
    async def handler(job):
        consumer.stop()
        await asyncio.sleep(LONG_S)

    await new_queue(name, b"job", lease_ms=300_000)
    async with worker(name) as consumer:
        has(await consumer.process(handler), processed=1)
    has((await summary(name)).counts, done=1)


async def case_a_thread_that_outlasts_its_limit_is_not_given_up(name):
    def handler(job):
        loop.call_soon_threadsafe(consumer.stop)
        time.sleep(10)  # 0.18 gives the job up after three times the limit and the lease.

    loop = asyncio.get_running_loop()
    await new_queue(name, b"job", lease_ms=1000, max_deliveries=100)
    async with worker(name, max_poll_interval_ms=1000) as consumer:
        await consumer.process(handler, concurrency=1)
    has((await summary(name)).counts, given_up=0, dying=0)


run(globals())

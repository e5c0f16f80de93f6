# releases: 6604ffb
"""Workers that stop themselves: their failed jobs are kept, and `process` works again."""

import asyncio
from contextlib import suppress

from cases import BOOTSTRAP, has, run
from jobs import fail, is_not_lost, new_queue, worker

from penstock.client import Consumer, HandlerError


async def case_a_failed_job_is_kept(name):
    async def handler(job):
        consumer.stop()
        await fail(job)

    await new_queue(name, b"job", max_deliveries=1)
    async with worker(name) as consumer:
        with suppress(HandlerError):
            await consumer.process(handler)
    await is_not_lost(name)


async def case_a_job_that_cannot_be_parsed_is_kept(name):
    def parse(job):
        loop.call_soon_threadsafe(consumer.stop)
        raise ValueError("this is no JSON")

    loop = asyncio.get_running_loop()
    await new_queue(name, b"job", max_deliveries=1)
    async with worker(name) as consumer:
        with suppress(HandlerError):
            await consumer.process(fail, parse=parse)
    await is_not_lost(name)


async def work_twice(consumer):
    async def handler(record):
        consumer.stop()

    async with consumer:
        for _ in range(2):
            try:
                has(await consumer.process(handler, concurrency=1), processed=1)
            finally:
                consumer.stop()


async def case_process_works_again_after_stop_in_a_queue(name):
    await new_queue(name, b"first", b"second")
    await work_twice(worker(name))


async def case_process_works_again_after_stop_in_a_group(name):
    await new_queue(name, b"first", b"second")
    await work_twice(Consumer(BOOTSTRAP, group=f"{name}-group", topics=[name]))


run(globals())

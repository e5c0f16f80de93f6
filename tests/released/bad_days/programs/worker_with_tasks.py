# releases: 6604ffb
# fails on: bfca847
"""A worker iterates over its jobs, and starts a task for each, 20 at most. SIGTERM lets them finish."""

import asyncio
import signal

from shop import BOOTSTRAP, QUEUE, TOPIC, save_async

from penstock.client import Consumer


async def main():
    slots = asyncio.Semaphore(20)

    async def work(job):
        try:
            await save_async(job.value)
            consumer.done(job)
        except ConnectionError:
            consumer.again(job, delay_ms=1_000)
        finally:
            slots.release()

    async def receive():
        async for job in consumer:
            await slots.acquire()
            tasks.create_task(work(job))

    async with Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer, asyncio.TaskGroup() as tasks:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, tasks.create_task(receive()).cancel)


asyncio.run(main())

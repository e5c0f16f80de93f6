# releases: 6604ffb
# fails on: bfca847
"""The usual worker, with 20 slots."""

import asyncio
import signal

from shop import BOOTSTRAP, QUEUE, TOPIC, save_async

from penstock.client import Consumer, DeadLetter, Retry


async def work(job):
    await save_async(job.value)


async def main():
    async with Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        await consumer.process(work, concurrency=20, on_failure=Retry(attempts=5, then=DeadLetter(f"{TOPIC}.out")))


asyncio.run(main())

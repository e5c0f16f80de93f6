# releases: 6604ffb
"""A service fills a cache, so it reads each partition that it gets from the beginning."""

import asyncio
import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import Consumer, RebalanceListener


class Rewind(RebalanceListener):
    async def on_assigned(self, partitions):
        for partition in partitions:
            await consumer.seek(partition, "earliest")


consumer = Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], listener=Rewind())


async def handle(record):
    await save_async(record.value)


async def main():
    async with consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        await consumer.process(handle)


asyncio.run(main())

# releases: 6604ffb
# fails on: bfca847
"""A nightly job asks how far its group is behind, and ends when it has handled that many records."""

import asyncio
import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import Consumer


async def main():
    async with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        while not consumer.assignment():
            await consumer.poll(0, 0.2)
        left = sum((await consumer.lag()).values())

        async def handle(record):
            nonlocal left
            await save_async(record.value)
            left -= 1
            if left == 0:
                consumer.stop()

        if left:
            await consumer.process(handle)


asyncio.run(main())

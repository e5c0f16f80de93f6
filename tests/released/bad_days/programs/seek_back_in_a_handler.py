# releases: 6604ffb
# fails on: bfca847
"""A service was moved from a loop of polls to `process`, and still seeks back to a record that has failed."""

import asyncio
import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import Consumer, TopicPartition


async def main():
    async with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)

        async def handle(record):
            try:
                await save_async(record.value)
            except ConnectionError:
                await consumer.seek(TopicPartition(record.topic, record.partition), record.offset)

        await consumer.process(handle)


asyncio.run(main())

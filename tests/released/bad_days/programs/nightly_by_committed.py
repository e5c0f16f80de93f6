# releases: 6604ffb
"""A nightly job watches its group's commits, and stops when they have reached the ends that it saw at its start."""

import asyncio
import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import Admin, Consumer, TopicPartition


async def handle(record):
    await save_async(record.value)


async def stop_at(consumer, ends):
    while True:
        committed = await consumer.committed(ends)
        if all((committed[each].offset if committed[each] else 0) >= end for each, end in ends.items()):
            return consumer.stop()
        await asyncio.sleep(0.5)


async def main():
    async with Admin(BOOTSTRAP) as admin:
        ends = {TopicPartition(TOPIC, each.partition): each.offset for each in await admin.list_offsets(TOPIC)}
    async with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
        watching = asyncio.create_task(stop_at(consumer, ends))
        try:
            await consumer.process(handle)
        finally:
            watching.cancel()


asyncio.run(main())

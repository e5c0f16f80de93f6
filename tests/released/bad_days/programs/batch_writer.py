# releases: 6604ffb
"""A service collects 20 records or waits five seconds, inserts them together, and commits."""

import asyncio
import contextlib
import signal
import time

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import CommitFailedError, Consumer


async def main():
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], auto_commit=False) as consumer:
        batch, due = [], 0
        while not stopping.is_set():
            if not batch:
                due = time.monotonic() + 5
            batch += await consumer.poll(20 - len(batch))
            if len(batch) == 20 or (batch and time.monotonic() > due):
                await save_async(*(record.value for record in batch))
                batch = []
                with contextlib.suppress(CommitFailedError):
                    await consumer.commit()


asyncio.run(main())

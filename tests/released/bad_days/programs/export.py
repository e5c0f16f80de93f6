# releases: 6604ffb
"""A script publishes 60 orders in pages, and marks each page. After a failure, it is simply run again."""

import asyncio

from shop import BOOTSTRAP, TOPIC, save_async

from penstock.client import Producer


async def main():
    async with Producer(BOOTSTRAP) as producer:
        for first in range(0, 60, 10):
            page = [b"%d" % number for number in range(first, first + 10)]
            sent = [await producer.send(f"{TOPIC}.out", each, key=each, request_id=each.decode()) for each in page]
            await asyncio.gather(*sent)
            await save_async(*page)


asyncio.run(main())

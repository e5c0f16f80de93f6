# releases: 6604ffb
"""A job keeps its offsets with its rows in SQLite, seeks to them when it gets a partition, and ends without a lag."""

import asyncio
import sqlite3

from shop import BOOTSTRAP, GROUP, TOPIC, save_async

from penstock.client import Consumer, RebalanceListener

ledger = sqlite3.connect("ledger.db")
ledger.execute("CREATE TABLE IF NOT EXISTS orders (number INTEGER)")
ledger.execute("CREATE TABLE IF NOT EXISTS offsets (part INTEGER PRIMARY KEY, next INTEGER)")


class Resume(RebalanceListener):
    async def on_assigned(self, partitions):
        stored = dict(ledger.execute("SELECT part, next FROM offsets"))
        for each in partitions:
            await consumer.seek(each, stored.get(each.partition, 0))


consumer = Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], auto_commit=False, listener=Resume())


async def main():
    async with consumer:
        while not consumer.assignment() or any((await consumer.lag()).values()):
            records = await consumer.poll(max_records=10)
            with ledger:
                for record in records:
                    ledger.execute("INSERT INTO orders VALUES (?)", [int(record.value)])
                    await save_async(record.value)
                    ledger.execute("REPLACE INTO offsets VALUES (?, ?)", [record.partition, record.offset + 1])


asyncio.run(main())

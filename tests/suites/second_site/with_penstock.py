"""The program of `events` with Penstock's own client."""

import asyncio
import itertools
import logging
import signal
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from penstock.client import Consumer, PenstockError, Producer
from tests.suites.second_site.events import ORDERS, PARCELS, PARTITIONS, PAUSE_S, TIMEOUT_MS, Voice, new_order

CLIENT = "penstock"
MOST_RECORDS = 500


class Roles:
    """Each method runs until it is told to end, or fails."""

    def __init__(self, name: str, voice: Voice) -> None:
        self._name = name
        self._voice = voice

    async def run(self) -> None:
        """Run all roles."""
        await asyncio.gather(*map(self._keep, (self.send, self.ship, self.bill, self.mail)))

    async def _keep(self, role: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                await role()
            except PenstockError as error:
                self._voice.tell("failed", role.__name__, repr(error))
                await asyncio.sleep(PAUSE_S)
            else:
                self._voice.tell("ended", role.__name__)
                return

    async def send(self) -> None:
        turns = itertools.count()
        async with Producer(self._name) as producer:
            while self._voice.sends:
                order = new_order(CLIENT)
                delivery = await producer.send(ORDERS, order.encode(), partition=next(turns) % PARTITIONS)
                delivery.add_done_callback(lambda done, order=order: self._tell(done, order))
                await asyncio.sleep(PAUSE_S)

    def _tell(self, delivery: Any, value: str) -> None:
        if (error := delivery.exception()) is not None:
            self._voice.tell("failed", "record", repr(error))
        else:
            sent = delivery.result()
            self._voice.tell("acked", sent.topic, sent.partition, sent.offset, value)

    async def ship(self) -> None:
        times = dict.fromkeys(("transaction_timeout_ms", "delivery_timeout_ms"), TIMEOUT_MS)
        producer = Producer(self._name, transactional_id=f"ship-{CLIENT}", request_timeout_ms=TIMEOUT_MS // 2, **times)
        consumer = Consumer(
            self._name, group=f"ship-{CLIENT}", topics=[ORDERS], isolation="read_committed", auto_commit=False
        )
        async with producer, consumer:
            while self._voice.runs:
                parcels = []
                async with producer.transaction(consumer) as transaction:
                    for one in await consumer.poll(MOST_RECORDS, PAUSE_S):
                        value = f"{CLIENT}:{one.value.decode()}"
                        parcels.append(
                            (await transaction.send(PARCELS, value.encode(), partition=one.partition), value)
                        )
                for delivery, value in parcels:
                    self._tell(delivery, value)
                await asyncio.sleep(2 * PAUSE_S)

    async def bill(self) -> None:
        consumer = Consumer(self._name, group=f"bill-{CLIENT}", topics=[ORDERS], auto_commit_interval_ms=200)
        async with consumer:
            while self._voice.runs:
                for one in await consumer.poll(MOST_RECORDS, PAUSE_S):
                    self._voice.tell("bill", one.value.decode())
                await asyncio.sleep(PAUSE_S)

    async def mail(self) -> None:
        async with Consumer(self._name, queue=f"mail-{CLIENT}", topics=[ORDERS]) as consumer:
            while self._voice.runs:
                for job in await consumer.poll(MOST_RECORDS, PAUSE_S):
                    self._voice.tell("mail", job.value.decode())
                    consumer.done(job)
                await asyncio.sleep(PAUSE_S)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s: %(message)s")
    asyncio.run(Roles(sys.argv[1], Voice(sys.argv[2])).run())
    signal.pause()

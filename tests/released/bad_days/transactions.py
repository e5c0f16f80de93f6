"""Another producer, whose aborted and open transactions lie between and behind the orders of a story."""

import asyncio
import contextlib
from collections.abc import Iterable

from penstock.client import Producer
from tests.waiting import until

ABORTED = range(1000, 1004)
"""No program may ever save these orders."""
TIMEOUT_MS = 900_000
"""So a program that waits for an open transaction hangs."""


class OtherProducer:
    """It writes to both partitions of a topic, and has one transaction at a time."""

    def __init__(self, scene) -> None:
        self.open_from: dict[int, int] = {}
        """The first offset of the open transaction in each partition."""
        self._scene = scene
        self._producer = Producer(
            scene.stage.bootstrap, transactional_id=f"{scene.name}.other", transaction_timeout_ms=TIMEOUT_MS
        )
        self._open = contextlib.AsyncExitStack()

    async def start(self) -> None:
        await self._scene.cleanup.enter_async_context(self._producer)
        await self._scene.cleanup.enter_async_context(self._open)

    async def abort_some(self) -> None:
        await self.begin(ABORTED)
        await self._transaction.abort()
        await self.end()

    async def begin(self, orders: Iterable[int]) -> None:
        self._transaction = await self._open.enter_async_context(self._producer.transaction())
        sent = [await self._transaction.send(self._scene.name, b"%d" % each, partition=each % 2) for each in orders]
        self.open_from = {each.partition: each.offset for each in reversed(await asyncio.gather(*sent))}

    async def end(self) -> None:
        """Commit the transaction unless it was aborted, and wait for its markers."""

        async def ends(isolation: str) -> list[int]:
            return [each.offset for each in await self._scene.admin.list_offsets(self._scene.name, isolation=isolation)]

        async def is_stable() -> bool:
            return await ends("read_committed") == await ends("read_uncommitted")

        await self._open.aclose()
        await until(is_stable, what="the transaction has ended in all partitions")
        self.open_from = {}

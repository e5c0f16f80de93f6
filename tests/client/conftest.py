"""Fixtures: a reference cluster on the test's event loop, or in a thread of its own for the blocking face."""

import asyncio
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.client.clock import SystemClock
from tests.client.reference_server import Cluster, reference_cluster


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with reference_cluster() as made:
        yield made


def is_ours(task: asyncio.Task[object]) -> bool:
    """Whether it runs in the client, not in the reference cluster or gRPC."""
    code = getattr(task.get_coro(), "cr_code", None)
    return code is not None and "/client/" in code.co_filename and "/tests/" not in code.co_filename


class SkippingClock(SystemClock):
    """The machine's clock; where a test wants a timeout to be over, it skips it, and nothing else is short of time."""

    def __init__(self) -> None:
        self.skipped_ms = 0

    def skip(self, duration_ms: int) -> None:
        self.skipped_ms += duration_ms

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self.skipped_ms


HOUR_MS = 3_600_000
"""Longer than any timeout of a client."""


@asynccontextmanager
async def with_clock[C: (Admin, Consumer, Producer)](client: C) -> AsyncIterator[tuple[C, SkippingClock]]:
    """Open a client with a clock that the test controls."""
    clock = SkippingClock()
    client._dependencies = replace(client._dependencies, clock=clock)
    async with client:
        yield client, clock


class ServedCluster:
    """A reference cluster whose event loop runs in another thread; state is read from here when all is quiet."""

    def __init__(self) -> None:
        self.cluster: Cluster
        self.loop: asyncio.AbstractEventLoop
        self._ready = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

    def __enter__(self) -> ServedCluster:
        self._thread.start()
        self._ready.wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run this on the cluster's event loop."""
        return asyncio.run_coroutine_threadsafe(work, self.loop).result()

    async def _serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        async with reference_cluster() as self.cluster:
            self._ready.set()
            await self._stop.wait()


@pytest.fixture
def served() -> Iterator[ServedCluster]:
    with ServedCluster() as made:
        yield made

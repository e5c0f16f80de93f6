"""Writes the node's metrics as Prometheus reads them, and answers probes.

The values are taken on the event loop, which owns them, and at most once a second, however many ask. Writing them as
text takes longer, so a thread does it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import chain

from prometheus_client import Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from penstock.node.listeners.metrics.process import process
from penstock.node.network.http.pages import Page
from penstock.node.process.clock import loop_s

FRESH_S = 1.0
"""Values are shown again for this long."""

Source = Callable[[], Iterable[Metric]]


class _Taken(Collector):
    """Values that were taken already."""

    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        return iter(self._metrics)


class Exporter:
    """`sources` are called on the event loop, `slow` ones in a thread. `refresh` comes before both."""

    def __init__(
        self,
        sources: Sequence[Source],
        slow: Sequence[Source] = (),
        refresh: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._refresh = refresh
        self._sources = sources
        self._slow = (*slow, process)
        self._taken: list[Metric] = []
        self._taken_s = float("-inf")
        self._turn = asyncio.Lock()

    async def page(self, accept: str) -> Page:
        """Return all metrics, in the format that the header `Accept` prefers."""
        async with self._turn:
            if loop_s() - self._taken_s >= FRESH_S:
                if self._refresh is not None:
                    await self._refresh()
                self._taken = []
                for source in self._sources:
                    await asyncio.sleep(0)  # each takes a while in a large cluster
                    self._taken += source()
                self._taken += await asyncio.to_thread(lambda: list(chain.from_iterable(take() for take in self._slow)))
                self._taken_s = loop_s()
            encode, media_type = choose_encoder(accept)
            return Page(200, await asyncio.to_thread(encode, _Taken(self._taken)), media_type)


class Probes:
    """`is_serving`: whether clients can use the node now."""

    def __init__(self, is_serving: Callable[[], bool]) -> None:
        self._is_serving = is_serving

    async def live(self, _: str) -> Page:
        """Answer, which shows that the event loop runs. A node that cannot go on ends by itself."""
        return Page(200, b"live\n")

    async def ready(self, _: str) -> Page:
        """Say whether to send clients here."""
        if self._is_serving():
            return Page(200, b"ready\n")
        return Page(503, b"not ready: the node starts, stops, or has no contact with the controller\n")

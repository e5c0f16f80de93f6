"""Runs the searches of a request that may need tiered storage: side by side, and for a limited time. Loop thread only.

Each of them may wait for several requests to a bucket. A request gets the answers that are there in time, so that its
client asks again only for the others.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

AT_ONCE = 16
"""The most searches of one request that run at a time. Their blocks fit into the share that the cache has for them."""
MAX_LATE = 4 * AT_ONCE
"""The most searches that go on after their requests have ended."""
ANSWER_SHARE = 0.8
"""The share of a caller's time that a request may wait. The rest is for the answer's way."""
DEFAULT_TIMEOUT_S = 25.0
"""The time for the searches of a request that names no timeout. Kafka's clients wait for 30 s."""


class TierSearches:
    """The runner of searches.

    A search that has begun goes on after its request has ended, up to the tier's own timeout. So what it loads is not
    paid for twice, and the tier learns whether its location is silent.
    """

    def __init__(self) -> None:
        self._late: set[asyncio.Task[None]] = set()

    async def run[Found](
        self, searches: Sequence[Callable[[], Awaitable[Found]]], timeout_s: float
    ) -> list[Found | PenstockError]:
        """Return the result or the error of each search. It is LEADER_NOT_AVAILABLE for those that are late."""
        if not searches:
            return []
        late = PenstockError(Reason.LEADER_NOT_AVAILABLE, "the search in tiered storage has not ended yet; ask again")
        results: list[Found | PenstockError] = [late] * len(searches)
        waiting = deque(enumerate(searches))

        async def work() -> None:
            while waiting:
                index, search = waiting.popleft()
                try:
                    results[index] = await search()
                except PenstockError as error:
                    results[index] = error
                    await asyncio.sleep(0)  # a refusal may have awaited nothing

        tasks = [asyncio.create_task(work()) for _ in range(min(AT_ONCE, len(searches)))]
        try:
            await asyncio.wait(tasks, timeout=max(0.0, timeout_s))
        finally:
            waiting.clear()
            for task in tasks:
                self._let_end(task)
        for task in tasks:
            if task.done():
                task.result()
        return results.copy()

    def _let_end(self, task: asyncio.Task[None]) -> None:
        if len(self._late) >= MAX_LATE:
            task.cancel()
        elif not task.done():
            self._late.add(task)
            task.add_done_callback(self._late.discard)

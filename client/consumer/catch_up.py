"""Lets a consumer connect again and commit while its program blocks the event loop for each record.

Such a program gives the loop one turn for each poll, but a connection takes dozens. So after a block the consumer gets
a small share of that time. A program whose loop runs by itself never waits here.
"""

import asyncio
from collections.abc import Callable

from penstock.client.network.loop_watch import LATE_S, LoopWatch
from penstock.client.producer.catch_up import LONG_MS, MOST_WAIT_MS, SHARE
from penstock.client.tasks import let_loop_run

WATCH_S = 1.0
"""The interval of the timer that shows blocks. Shorter blocks are noticed when they delay it."""
LOOK_AGAIN_S = 0.005


class ConsumerCatchUp:
    """Yields to the event loop before the application gets more records. Used from that loop."""

    def __init__(self, is_behind: Callable[[], bool]) -> None:
        """`is_behind` says whether a connection or a commit is under way."""
        self._is_behind = is_behind
        self._loop = asyncio.get_running_loop()
        self._watch = LoopWatch(WATCH_S)
        self._seen_s = 0.0
        """The part of the watch's sum that was made up for."""
        self._until_s = 0.0
        """The end of the present wait, or 0. All callers wait, since any of them would block the loop again."""

    async def turn(self) -> None:
        """Yield once. After a block, yield until the consumer has caught up, or its share of the time is over."""
        await asyncio.sleep(0)
        if (blocked_s := self._watch.blocked_s - self._seen_s) > LATE_S:
            self._seen_s += blocked_s
            wait_s = min((blocked_s + WATCH_S) * SHARE, MOST_WAIT_MS / 1000) if 1000 * blocked_s >= LONG_MS else 0
            self._until_s = max(self._until_s, self._loop.time() + wait_s)
        while self._until_s:
            await let_loop_run()
            if self._is_behind() and self._loop.time() < self._until_s:
                await asyncio.sleep(LOOK_AGAIN_S)
            else:
                self._until_s = 0

    def close(self) -> None:
        """End the timer and any wait."""
        self._watch.close()
        self._until_s = 0

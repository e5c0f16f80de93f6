"""Spreads a health monitor's pass over many items (a "round") across ticks, so as not to block the event loop."""

from collections.abc import Callable, Iterator

from penstock.node.process.scheduling import TURN_ITEMS


class RoundRunner:
    """Runs a round at most every `every_ms`. No IO and no clock.

    `look` is a generator that makes one round, and yields the cost of each piece of work. A tick runs it until the
    costs add up to TURN_ITEMS.
    """

    def __init__(self, look: Callable[[], Iterator[int]], every_ms: int) -> None:
        self._look = look
        self._every_ms = every_ms
        self._round: Iterator[int] | None = None
        self._due_ms = 0
        self.now_ms = 0

    def tick(self, now_ms: int) -> None:
        """Go on with the round, or begin one if it is time."""
        self.now_ms = now_ms
        if self._round is None and now_ms < self._due_ms:
            return
        if self._round is None:
            self._round, self._due_ms = self._look(), now_ms + self._every_ms
        items_left = TURN_ITEMS
        for items in self._round:
            items_left -= items
            if items_left <= 0:
                return
        self._round = None

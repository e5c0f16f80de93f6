"""Keeps a node that fails and returns every few seconds from filling the log. Loop thread only.

A partition that needs a node for its minimum takes it back whenever it works (rule 72), so that may go on for as long
as a fault stays. The first failures and returns are logged one by one. Later ones are logged at the level DEBUG, and
summed up at growing intervals. A summary ends with the latest line, so the log's last word on a node is never wrong
for longer than CALM_MS once the node has stopped flapping. This module decides nothing but what is logged.
"""

import asyncio
import enum
import logging

from penstock.node.cluster.relapses import Relapses
from penstock.protocol.backoff import doubled

RELAPSES = 3
"""A node flaps from this many relapses on."""
CALM_MS = 30_000
"""A failure is a relapse if it comes this soon after a return. Flapping is over after this time without a line."""
FIRST_SUMMARY_MS, LONGEST_SUMMARY_MS = 60_000, 960_000
"""The time that a summary covers. It doubles with each one."""


class NodeEvent(enum.Enum):
    """What has happened to a node."""

    STARTED = enum.auto()
    """A new process has registered. It does not inherit the relapses of the former one."""
    FAILED = enum.auto()
    """The node was fenced, or has left an ISR."""
    RETURNED = enum.auto()
    """The same process has registered again, or has joined an ISR."""


class FlappingLog:
    """The log of one node's failures and returns."""

    def __init__(self, log: logging.Logger, node_id: int) -> None:
        self._log = log
        self._node_id = node_id
        self._relapses = Relapses(CALM_MS)
        self._timer: asyncio.TimerHandle | None = None
        """Not None exactly while the node flaps."""
        self._left_out = 0  # the number of lines since the last summary
        self._latest, self._latest_ms = "", 0
        self._since_ms = 0  # of the next summary
        self._summaries = 0

    def note(self, event: NodeEvent) -> None:
        """Note an event. Call this before `write`, if the event has a line."""
        now_ms = _loop_ms()
        if event is NodeEvent.STARTED:
            self.flush()
            self._relapses = Relapses(CALM_MS)
        if event is not NodeEvent.FAILED:
            self._relapses.on_back(now_ms)
            return
        self._relapses.on_failed(now_ms)
        if self._timer is None and self._relapses.count >= RELAPSES:
            self._log.warning("node %d keeps failing soon after it returns: further lines are summed up", self._node_id)
            self._since_ms, self._latest_ms, self._summaries = now_ms, now_ms, 0
            self._look()

    def write(self, level: int, text: str) -> None:
        """Log a line about a failure or a return, or leave it to the next summary."""
        if self._timer is not None:
            self._left_out += 1
            self._latest, self._latest_ms, level = text, _loop_ms(), logging.DEBUG
        self._log.log(level, "%s", text)

    def flush(self) -> None:
        """Sum up what was left out, and log each line again. No timer is left."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._sum_up(_loop_ms())

    def _look(self) -> None:
        now_ms = _loop_ms()
        if now_ms >= self._latest_ms + CALM_MS:
            self.flush()
            return
        if now_ms >= self._summary_due_ms():
            self._sum_up(now_ms)
            self._summaries += 1
        due_ms = min(self._latest_ms + CALM_MS, self._summary_due_ms())
        self._timer = asyncio.get_running_loop().call_later((due_ms - now_ms) / 1000, self._look)

    def _summary_due_ms(self) -> int:
        return self._since_ms + doubled(FIRST_SUMMARY_MS, LONGEST_SUMMARY_MS, self._summaries)

    def _sum_up(self, now_ms: int) -> None:
        if self._left_out:
            lines = f"{self._left_out} line{'s' * (self._left_out != 1)}"
            seconds, age_s = (now_ms - self._since_ms) // 1000, (now_ms - self._latest_ms) // 1000
            text = "left out %s about failures and returns of node %d in %d s; the last, %d s ago: %s"
            self._log.warning(text, lines, self._node_id, seconds, age_s, self._latest)
        self._left_out, self._since_ms = 0, now_ms


def _loop_ms() -> int:
    return round(asyncio.get_running_loop().time() * 1000)

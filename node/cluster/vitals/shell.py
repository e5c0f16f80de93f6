"""Monitors this node's health: takes measurements, and logs when each health condition begins and ends.

Loop thread only.
"""

import datetime as dt
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.cluster.vitals import conditions
from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.cluster.vitals.slowness import EventLoopLagDetector, SlowDiskDetector
from penstock.node.network.tls.credentials import CertificateFiles
from penstock.node.process.clock import agreed_ms, busy_ms
from penstock.protocol.count_limits import Count
from penstock.protocol.health_advice import CONDITIONS
from penstock.storage.durations import SlowCommitStats

_log = logging.getLogger("penstock.node.cluster.vitals.shell")

FILES_INTERVAL_MS = 10_000
"""How often certificates, open files and counts are checked while nobody asks for the node's health."""


@dataclass(frozen=True, slots=True)
class HealthMonitorDependencies:
    """The sources of the measurements."""

    node_id: int
    clock: ClockSkewDetector
    slow_commits: Callable[[], SlowCommitStats]
    certificates: Sequence[CertificateFiles]
    open_files: Callable[[], tuple[int, int]]
    """Returns the number of open files and its limit, with 0 for unknown."""
    counts: Callable[[], Sequence[Count]] = tuple
    """Returns at most one count for each limit."""
    others: Callable[[], Sequence[HealthCondition]] = tuple
    """What other monitors have found. Called at each tick."""
    of_store: Callable[[], Iterable[HealthCondition]] = tuple
    """Returns the store's conditions. Called with the other costly checks."""


class ActiveHealthCondition(NamedTuple):
    """A condition that holds, and since when."""

    condition: HealthCondition
    since_ms: int
    """When the condition began, by the monotonic clock."""


class NodeHealthMonitor:
    """The monitor of this node's own health. Created by the broker, which calls `tick`."""

    def __init__(self, dependencies: HealthMonitorDependencies, loop: EventLoopLagDetector) -> None:
        self._dependencies = dependencies
        self._loop = loop
        self.disk = SlowDiskDetector()
        self._costly_conditions: list[HealthCondition] = []
        """The conditions that are too expensive to check on every tick."""
        self._due_ms = 0
        self._lasting: dict[tuple[str, str], ActiveHealthCondition] = {}

    def tick(self, now_ms: int) -> None:
        """Take the measurements."""
        self._loop.observe(now_ms, busy_ms())
        if (stall := self._loop.stall()) is not None:
            _log.warning("%s", stall)
        self.disk.observe(now_ms, self._dependencies.slow_commits(), self._loop.frozen_ms)
        if now_ms >= self._due_ms:
            self._run_costly_checks(now_ms)
        self._follow(now_ms)

    def present(self, now_ms: int) -> list[ActiveHealthCondition]:
        """Return the current conditions, checked anew, so that a replaced certificate shows at once."""
        self._run_costly_checks(now_ms)
        self._follow(now_ms)
        return list(self._lasting.values())

    def _run_costly_checks(self, now_ms: int) -> None:
        sources, now = self._dependencies, dt.datetime.fromtimestamp(agreed_ms() / 1000, dt.UTC)
        self._due_ms = now_ms + FILES_INTERVAL_MS
        self._costly_conditions = [
            *conditions.of_certificates(sources.node_id, [files.in_use() for files in sources.certificates], now),
            *conditions.of_files(sources.node_id, *sources.open_files()),
            *sources.of_store(),
        ]
        reason_by_limit = {one.condition.limit: one.condition.reason for one in self._lasting.values()}
        for count in sources.counts():
            self._costly_conditions += conditions.of_count(count, reason_by_limit.get(count.limit.label, ""))

    def _conditions(self) -> Iterator[HealthCondition]:
        sources = self._dependencies
        yield from conditions.of_pace(sources.node_id, self._loop, self.disk)
        yield from conditions.of_clock(sources.node_id, sources.clock)
        yield from self._costly_conditions
        yield from sources.others()

    def _follow(self, now_ms: int) -> None:
        previous, current = self._lasting, {_key(one): one for one in self._conditions()}
        for key, condition in current.items():
            if key not in previous:
                _log.warning("%s: %s. For clients: %s", key[0], condition.message, CONDITIONS[condition.reason].effect)
        for key, ended in previous.items():
            if key not in current:
                _log.info("%s is over after %d s", " of ".join(filter(None, key)), (now_ms - ended.since_ms) // 1000)
        self._lasting = {
            key: ActiveHealthCondition(one, previous[key].since_ms if key in previous else now_ms - one.unreported_ms)
            for key, one in current.items()
        }


def _key(condition: HealthCondition) -> tuple[str, str]:
    """Return the reason, and what it is about as the log names it."""
    if condition.about:
        return condition.reason, " ".join(condition.about[0])
    return condition.reason, f"queue {condition.queue!r}" if condition.queue else condition.file or condition.limit

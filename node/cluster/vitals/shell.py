"""Watches this node: takes the measures, remembers since when each condition holds, and logs its beginning and end.

Loop thread only.
"""

import datetime as dt
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.cluster.clock_trust import ClockTrust
from penstock.node.cluster.vitals import conditions
from penstock.node.cluster.vitals.conditions import Condition
from penstock.node.cluster.vitals.pace import DiskPace, LoopPace
from penstock.node.network.tls.files import CertificateFiles
from penstock.node.process.clock import busy_ms, wall_ms
from penstock.protocol.health_advice import ADVICE
from penstock.storage.durations import SlowCommits

_log = logging.getLogger(__name__)

FILES_INTERVAL_MS = 10_000
"""How often certificates and open files are looked at while nobody asks."""


@dataclass(frozen=True, slots=True)
class VitalsDependencies:
    """What is measured."""

    node_id: int
    clock: ClockTrust
    slow_commits: Callable[[], SlowCommits]
    certificates: Sequence[CertificateFiles]
    open_files: Callable[[], tuple[int, int]]
    """How many the process has, and may have. 0: unknown."""


class Lasting(NamedTuple):
    """A condition that holds."""

    condition: Condition
    since_ms: int
    """By the monotonic clock."""


class Vitals:
    """Created by the broker, which calls `tick`."""

    def __init__(self, dependencies: VitalsDependencies, loop: LoopPace) -> None:
        self._dependencies = dependencies
        self._loop = loop
        self._disk = DiskPace()
        self._of_files: list[Condition] = []
        self._files_due_ms = 0
        self._lasting: dict[tuple[str, str], Lasting] = {}

    def tick(self, now_ms: int) -> None:
        """Take the measures."""
        self._loop.observe(now_ms, busy_ms())
        if (stall := self._loop.stall()) is not None:
            _log.warning("%s", stall)
        self._disk.observe(now_ms, self._dependencies.slow_commits(), self._loop.frozen_ms)
        if now_ms >= self._files_due_ms:
            self._look_at_files(now_ms)
        self._follow(now_ms)

    def present(self, now_ms: int) -> list[Lasting]:
        """Return what holds now. Whoever has just replaced a certificate sees the effect at once."""
        self._look_at_files(now_ms)
        self._follow(now_ms)
        return list(self._lasting.values())

    def _look_at_files(self, now_ms: int) -> None:
        parts, now = self._dependencies, dt.datetime.fromtimestamp(wall_ms() / 1000, dt.UTC)
        self._files_due_ms = now_ms + FILES_INTERVAL_MS
        self._of_files = [
            *conditions.of_certificates(parts.node_id, [files.in_use() for files in parts.certificates], now),
            *conditions.of_files(parts.node_id, *parts.open_files()),
        ]

    def _conditions(self) -> Iterator[Condition]:
        parts = self._dependencies
        yield from conditions.of_pace(parts.node_id, self._loop, self._disk)
        yield from conditions.of_clock(parts.node_id, parts.clock)
        yield from self._of_files

    def _follow(self, now_ms: int) -> None:
        former, present = self._lasting, {(one.reason, one.file): one for one in self._conditions()}
        for key, condition in present.items():
            if key not in former:
                _log.warning("%s: %s. For clients: %s", key[0], condition.message, ADVICE[condition.reason].effect)
        for key, ended in former.items():
            if key not in present:
                _log.info("%s is over after %d s", " of ".join(filter(None, key)), (now_ms - ended.since_ms) // 1000)
        self._lasting = {
            key: Lasting(condition, former[key].since_ms if key in former else now_ms)
            for key, condition in present.items()
        }

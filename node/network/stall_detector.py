"""Tells stalled partitions from busy ones. Pure.

A partition is stalled if it has no leader or too few in-sync replicas, or if its replicas acknowledge nothing. Time is
counted in checks, so that a pause of this node makes no partition seem stalled.
"""

from collections.abc import Hashable, Iterable, Mapping
from typing import NamedTuple

REPLICAS_CHECKS = 2
"""Replicas are stalled when none of the partitions that they have in common has moved for this many checks."""
PARTITION_CHECKS = 12
"""A partition is stalled when it has not moved for this many checks, whatever the others do."""

type Key = tuple[bytes, int]
"""A topic's id and a partition's number."""


class PartitionState(NamedTuple):
    """What this node knows about a partition that writes wait for."""

    topic: str
    replicas: Hashable
    """Its leader and in-sync replicas. Partitions that have the same ones stall together."""
    has_leader: bool
    lacks_replicas: bool
    """Whether its leader refuses new writes at once. Those that it has taken wait."""
    high_watermark: int | None
    """None unless this node is the leader."""


class StallDetector:
    """Notes which of the partitions that writes wait for move between checks."""

    def __init__(self) -> None:
        self._partitions: dict[Key, tuple[int | None, int]] = {}
        """For each awaited partition: its high watermark, and for how many checks it has not moved."""
        self._replicas: dict[Hashable, int] = {}

    def check(self, states: Mapping[Key, PartitionState], awaited: set[Key], answered: set[Key]) -> None:
        """Note which partitions writes wait for now, and for which ones other nodes have answered meanwhile.

        `states` also has the partitions of the last check: one that has got its answers shows that its replicas work.
        """
        before, self._partitions = self._partitions, {}
        moved, waiting = set[Hashable](), set[Hashable]()
        for key, state in states.items():
            mark, checks = before.get(key, (state.high_watermark, -1))
            if key in answered or mark != state.high_watermark:
                moved.add(state.replicas)
                checks = -1
            if key in awaited:
                waiting.add(state.replicas)
                self._partitions[key] = state.high_watermark, checks + 1
        self._replicas = {replicas: self._replicas.get(replicas, -1) + 1 for replicas in waiting - moved}

    def known(self) -> Iterable[Key]:
        """Return the partitions of the last check."""
        return self._partitions

    def silent_checks(self, key: Key) -> int:
        """Return for how many checks writes have waited for a partition without any answer."""
        return self._partitions.get(key, (None, 0))[1]

    def is_stalled(self, key: Key, state: PartitionState) -> bool:
        """Whether writes for a partition cannot expect an answer soon."""
        return (
            not state.has_leader
            or state.lacks_replicas
            or self._replicas.get(state.replicas, 0) >= REPLICAS_CHECKS
            or self.silent_checks(key) >= PARTITION_CHECKS
        )

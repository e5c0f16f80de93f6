"""Ends the connection of a client that keeps asking this node for the offsets of a partition that it does not lead.

A client should renew its metadata after such a refusal. Some, like aiokafka, do so only when a connection ends, and
would ask in vain for minutes. A lookup that names a leader epoch is never counted: that client follows leaders itself.
"""

from collections import Counter
from collections.abc import Iterable

from penstock.node.kafka.api import DisconnectError

MOST_REFUSALS = 3
"""How often a lookup in one partition is refused within PERIOD_S. That leaves a client time to renew its metadata."""
PERIOD_S = 60.0
MOST_PARTITIONS = 100
"""How many partitions are counted in a period. One is enough to notice a client that repeats itself."""


class RefusedLookups:
    """The recent lookups of one connection that were refused with NOT_LEADER_OR_FOLLOWER."""

    def __init__(self) -> None:
        self._counts = Counter[int]()  # by the hash of topic and partition, because a name may be long
        self._until_s = 0.0

    def note(self, partitions: Iterable[tuple[str, int]], now_s: float) -> None:
        """Count the refused partitions of one request. Raises DisconnectError if one was refused too often."""
        if not self._counts or now_s >= self._until_s:
            self._counts, self._until_s = Counter(), now_s + PERIOD_S
        for key in map(hash, dict.fromkeys(partitions)):
            if key in self._counts or len(self._counts) < MOST_PARTITIONS:
                self._counts[key] += 1
        if max(self._counts.values(), default=0) > MOST_REFUSALS:
            raise DisconnectError("it keeps asking for the offsets of a partition that this node does not lead")

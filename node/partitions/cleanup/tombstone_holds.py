"""What a node's compactor knows of how far groups and queues have read (rule 133). Loop thread only.

Invariant: a log about which nothing is known is held from its start. An old answer does no harm: a reader that has come
since has none of the values whose tombstones are due, as those went at least a day ago.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import NamedTuple

from penstock.node.partitions.cleanup.policy import PAUSE_MS
from penstock.node.partitions.replication.events import HIGHEST_OFFSET
from penstock.protocol.errors import PenstockError
from penstock.storage import PartitionKey

LOG = logging.getLogger("penstock.node.partitions.cleanup.tombstone_holds")


class TombstoneHold(NamedTuple):
    """The lowest offset of a partition that somebody has yet to read."""

    offset: int
    reader: str
    """Who that is, for the log."""


NO_HOLD = TombstoneHold(HIGHEST_OFFSET, "nobody")
UNKNOWN_HOLD = TombstoneHold(0, "any group or queue, whose coordinators did not all answer,")
type FindHolds = Callable[[Collection[bytes]], Awaitable[Mapping[PartitionKey, TombstoneHold]]]
"""Returns the holds in these topics, of the partitions that have readers. Raises PenstockError unless it knows all."""


class TombstoneHoldCache:
    """The holds in the topics whose tombstones are due, asked for at most once in PAUSE_MS for each topic."""

    def __init__(self, find: FindHolds) -> None:
        self._find = find
        self._asked_ms: dict[bytes, int] = {}
        self._holds: dict[bytes, Mapping[PartitionKey, TombstoneHold]] = {}
        """For each topic, the last answer about it, unless that was an error."""

    def hold(self, key: PartitionKey) -> TombstoneHold:
        """Return the hold on a log."""
        holds = self._holds.get(key.topic_id)
        return UNKNOWN_HOLD if holds is None else holds.get(key, NO_HOLD)

    async def refresh(self, topic_ids: Collection[bytes], now_ms: int) -> None:
        """Forget old answers, and ask about those of these topics that have none. `now_ms`: monotonic time."""
        self._asked_ms = {one: asked_ms for one, asked_ms in self._asked_ms.items() if now_ms - asked_ms < PAUSE_MS}
        self._holds = {one: holds for one, holds in self._holds.items() if one in self._asked_ms}
        if not (wanted := sorted(set(topic_ids) - self._asked_ms.keys())):
            return
        self._asked_ms |= dict.fromkeys(wanted, now_ms)
        try:
            self._holds |= dict.fromkeys(wanted, await self._find(wanted))
        except PenstockError as error:
            LOG.info("tombstones stay until the coordinators of all groups and queues answer: %s", error)

"""Appends the small batches of a crowd of producers in lists, so that they share commits and messages to followers.

Each batch stays a batch of its own, with its producer's sequence, its deadline and its answer. It only gets its offsets
a little later. A partition's list begins when what was appended before it is committed, or after MAX_WAIT_S. Nothing
waits while few batches of the partition are under way. See docs/internals/adr/0037-calls-that-share-a-batch.md.

Invariant: a connection has at most one batch in the lists, and that is appended before the connection's next one is
looked at, or when the connection ends. Loop thread only.
"""

import asyncio
from collections.abc import Callable

from penstock.node.partitions import Partition
from penstock.protocol.errors import PenstockError

MAX_BATCH_BYTES = 8 << 10
"""A larger batch does not wait: it gains little."""
CROWD = 4
"""A list opens only while at least this many appends to the partition wait for their acknowledgements."""
MAX_WAIT_S = 0.01
"""How long a list waits at most, so that a distant or stuck follower delays a producer by no more than this."""

type Key = tuple[bytes, int]
"""A topic's id and a partition's number."""
Target = Partition | PenstockError
"""The partition if it takes batches in this step of the loop, or else the refusal."""
type ListedAppend = Callable[[Target], None]
"""Appends one batch, or refuses it. It must not raise."""


class _AppendList:
    """The appends that wait for one partition."""

    __slots__ = ("appends", "find", "stop_watching", "timer")

    def __init__(self, find: Callable[[], Target]) -> None:
        self.find = find
        self.appends: dict[int, ListedAppend] = {}
        """By the id of the connection, in the order of their arrival."""
        self.stop_watching: Callable[[], None]
        self.timer: asyncio.Handle


class AppendLists:
    """The lists of a node's partitions."""

    def __init__(self) -> None:
        self.open: dict[Key, _AppendList] = {}
        """The lists that have not begun. Others only ask which there are."""
        self._by_connection: dict[int, _AppendList] = {}

    def open_for(self, key: Key, partition: Partition, find: Callable[[], Target]) -> None:
        """Open a list for a partition that has none. It calls `find` when it begins."""
        loop, end_offset = asyncio.get_running_loop(), partition.log_end_offset
        listed = self.open[key] = _AppendList(find)

        def on_progress() -> None:
            if partition.high_watermark >= end_offset or not partition.is_leader:
                listed.stop_watching()
                listed.timer.cancel()
                listed.timer = loop.call_soon(self._begin, key)  # the partition is in the middle of an event

        listed.stop_watching = partition.on_progress(on_progress)
        listed.timer = loop.call_later(MAX_WAIT_S, self._begin, key)

    def add(self, key: Key, connection_id: int, append: ListedAppend) -> None:
        """Add a batch to an open list."""
        listed = self._by_connection[connection_id] = self.open[key]
        listed.appends[connection_id] = append

    def make_way(self, connection_id: int) -> None:
        """Append the connection's batch now, if one waits. Call this before another batch of the connection begins."""
        if (listed := self._by_connection.pop(connection_id, None)) is not None:
            listed.appends.pop(connection_id)(listed.find())

    def _begin(self, key: Key) -> None:
        listed = self.open.pop(key)
        listed.stop_watching()
        target = listed.find()
        for connection_id, append in listed.appends.items():
            del self._by_connection[connection_id]
            append(target)

"""Appends the small batches of a crowd of producers in lists, so that they share commits and messages to followers.

Each batch stays a batch of its own, with its producer's sequence, its deadline and its answer. It only gets its offsets
a little later. A partition's list begins when what was appended before it is committed, or after MAX_WAIT_S. Nothing
waits while a partition has few producers. See docs/adr/0037-calls-that-share-a-batch.md.

Invariant: a connection has at most one batch in the lists, and that is appended before the connection's next one is
looked at. Loop thread only.
"""

import asyncio
from collections.abc import Callable

from penstock.node.partitions import Partition

MAX_BATCH_BYTES = 8 << 10
"""A larger batch does not wait: it gains little."""
CROWD = 4
"""A list forms only while at least this many appends to the partition wait for their acknowledgements."""
MAX_WAIT_S = 0.025
"""How long a list waits at most, so that a distant or stuck follower delays a producer by no more than this."""


class _AppendList:
    """The appends that wait for one partition."""

    __slots__ = ("appends", "end_offset", "partition", "stop_watching", "timer")

    def __init__(self, partition: Partition) -> None:
        self.partition = partition
        self.end_offset = partition.log_end_offset
        """The list waits until the high watermark has reached this."""
        self.appends: dict[int, Callable[[], None]] = {}
        """By the id of the connection, in the order of their arrival."""
        self.stop_watching: Callable[[], None]
        self.timer: asyncio.Handle


class AppendLists:
    """The lists of a node's partitions."""

    def __init__(self) -> None:
        self._lists: dict[Partition, _AppendList] = {}
        self._by_connection: dict[int, _AppendList] = {}

    def is_crowded(self, partition: Partition) -> bool:
        """Whether a small batch for this partition should wait in a list."""
        return partition in self._lists or partition.waiting_appends >= CROWD

    def add(self, partition: Partition, connection_id: int, append: Callable[[], None]) -> None:
        """Call `append` with the partition's next list. It must not raise."""
        listed = self._lists.get(partition) or self._open(partition)
        listed.appends[connection_id] = append
        self._by_connection[connection_id] = listed

    def make_way(self, connection_id: int) -> None:
        """Append the connection's batch now, if one waits. Call this before another batch of the connection begins."""
        if (listed := self._by_connection.pop(connection_id, None)) is not None:
            listed.appends.pop(connection_id)()

    def _open(self, partition: Partition) -> _AppendList:
        loop = asyncio.get_running_loop()
        listed = self._lists[partition] = _AppendList(partition)

        def on_progress() -> None:
            if partition.high_watermark >= listed.end_offset or not partition.is_leader:
                listed.stop_watching()
                listed.timer.cancel()
                listed.timer = loop.call_soon(self._begin, listed)  # the partition is in the middle of an event

        listed.stop_watching = partition.on_progress(on_progress)
        listed.timer = loop.call_later(MAX_WAIT_S, self._begin, listed)
        return listed

    def _begin(self, listed: _AppendList) -> None:
        listed.stop_watching()
        del self._lists[listed.partition]
        for connection_id, append in listed.appends.items():
            del self._by_connection[connection_id]
            append()

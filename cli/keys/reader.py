"""Reads a sample of a topic and counts its keys, for `penstock topic keys`.

The module `sampling` selects the *windows*: the ranges of offsets that are read of each partition.
"""

import asyncio
from collections.abc import Callable, Mapping

from penstock.cli.keys.sampling import PartitionSamplePlan
from penstock.cli.keys.sketches import KeyCounter
from penstock.client.consumer import Consumer, FetchedBatch
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.errors import RequestTimeoutError
from penstock.client.records import TopicPartition
from penstock.protocol.reasons import Reason

POLL_S = 0.5


async def count_keys(
    consumer: Consumer,
    topic: str,
    selections: Mapping[int, PartitionSamplePlan],
    timeout_s: float,
    on_read: Callable[[int], None],
) -> KeyCounter:
    """Read the selections with a consumer that has nothing else to do, and count what is in them.

    `on_read` is told how many offsets were passed. Records that were deleted in the meantime are left out. Raises
    RequestTimeoutError if nothing comes for `timeout_s` seconds.
    """
    reader = _KeySampleReader(consumer, topic, selections, timeout_s, on_read)
    for turn in range(max((len(one.windows) for one in selections.values()), default=0)):
        await reader.read({at: one.windows[turn] for at, one in selections.items() if turn < len(one.windows)})
    return reader.tally


class _KeySampleReader:
    """A reader of the sampled windows, one of each partition at a time."""

    def __init__(
        self,
        consumer: Consumer,
        topic: str,
        selections: Mapping[int, PartitionSamplePlan],
        timeout_s: float,
        on_read: Callable[[int], None],
    ) -> None:
        self.tally = KeyCounter()
        self._consumer = consumer
        self._topic = topic
        self._selections = selections
        self._timeout_s = timeout_s
        self._on_read = on_read

    async def read(self, windows: dict[int, range]) -> None:
        """Read these windows, at the same time."""
        clock = asyncio.get_running_loop().time
        ends = await self._ends_of(windows)
        await self._consumer.assign({TopicPartition(self._topic, at): one.start for at, one in windows.items()})
        last_batch_s = clock()
        while windows:
            batches = await self._consumer.poll_batches(timeout=POLL_S)
            unread = (TopicPartition(self._topic, at) for at in windows)
            reached = await ends.reached({one: self._consumer.position(one) for one in unread})
            for batch in batches:
                self._count(batch, ends.offsets[TopicPartition(self._topic, batch.partition)])
            for one in reached:
                self._consumer.pause(one)
                self._on_read(len(windows.pop(one.partition)))
            if batches:
                last_batch_s = clock()
            elif clock() > last_batch_s + self._timeout_s:
                silent_partitions = ", ".join(map(str, sorted(windows)))
                text = f"nothing came from partition {silent_partitions} of {self._topic!r} for {self._timeout_s:g} s"
                raise RequestTimeoutError(Reason.NOT_SERVING, f"{text}; see `penstock cluster health`")
        ends.warn()

    async def _ends_of(self, windows: Mapping[int, range]) -> EndOffsetTracker:
        """Return the ends of windows. Only that of a partition which is read whole follows compaction."""
        ends = EndOffsetTracker.of(self._consumer)
        stops = {TopicPartition(self._topic, at): one.stop for at, one in windows.items()}
        await ends.add(stops, {at: end for at, end in stops.items() if len(self._selections[at.partition].windows) > 1})
        return ends

    def _count(self, batch: FetchedBatch, end: int) -> None:
        if batch.base_offset >= end:
            return
        records = batch.to_records()
        if batch.last_offset >= end:
            records = [record for record in records if record.offset < end]
        self.tally.add(batch.partition, records, self._selections[batch.partition].weight)

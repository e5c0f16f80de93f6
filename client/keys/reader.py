"""Reads a sample of a topic and counts its keys, for `penstock topic keys`.

The module `sampling` selects the *windows*: the ranges of offsets that are read of each partition.
"""

import asyncio
from collections.abc import Callable, Mapping

from penstock.client.consumer import Consumer, FetchedBatch
from penstock.client.errors import RequestTimeoutError
from penstock.client.keys.sampling import PartitionSamplePlan
from penstock.client.keys.sketches import KeyCounter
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
        await self._consumer.assign({TopicPartition(self._topic, at): one.start for at, one in windows.items()})
        last_batch_s = clock()
        while windows:
            batches = await self._consumer.poll_batches(timeout=POLL_S)
            for batch in batches:
                self._count(batch, windows.get(batch.partition, range(0)))
            for partition in [at for at, one in windows.items() if self._position(at) >= one.stop]:
                self._consumer.pause(TopicPartition(self._topic, partition))
                self._on_read(len(windows.pop(partition)))
            if batches:
                last_batch_s = clock()
            elif clock() > last_batch_s + self._timeout_s:
                silent_partitions = ", ".join(map(str, sorted(windows)))
                text = f"nothing came from partition {silent_partitions} of {self._topic!r} for {self._timeout_s:g} s"
                raise RequestTimeoutError(Reason.NOT_SERVING, f"{text}; see `penstock cluster health`")

    def _position(self, partition: int) -> int:
        return self._consumer.position(TopicPartition(self._topic, partition))

    def _count(self, batch: FetchedBatch, window: range) -> None:
        if batch.base_offset >= window.stop:
            return
        records = batch.to_records()
        if batch.last_offset >= window.stop:
            records = [record for record in records if record.offset < window.stop]
        self.tally.add(batch.partition, records, self._selections[batch.partition].weight)

"""Readers: consumers of a chaos run that follow the logs. Now and then they seek back, or a new consumer takes over.

Errors of reads do not matter, except those which mean that the log has lost something: `reading` records them. After
any error a reader continues with a new consumer.
"""

from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common, Process
from penstock.chaos.workload.reading import Reading, is_anomaly
from penstock.client import Consumer, PenstockError, TopicPartition

POLL_TIMEOUT_S = 0.5
RETRY_S = 0.5
"""Pause after an error."""
BEGINNING_SHARE = 0.1
"""How often a reader that goes back goes to the very beginning, as a share."""


class Reader(Process):
    """A consumer that follows the logs, and now and then goes back or is replaced."""

    def __init__(self, common: Common, host: str, number: int, access: Access) -> None:
        super().__init__(common, host, "read", number, access)
        self._options = common.options.readers
        self._rack = common.options.rack(number)
        isolations = self._options.isolations
        self._reading = Reading(self, isolations[(number - 1) % len(isolations)])

    async def run(self) -> None:
        """See Process."""
        self._reading.begin(dict.fromkeys(self._choose(), 0))
        while not self.is_stopping:
            consumer = self._reading.consumer(self.access, self._rack)
            await consumer.open()
            try:
                await self._reading.resume(consumer)
                await self._read(consumer)
            except PenstockError as error:
                if is_anomaly(error):
                    self._reading.begin(dict.fromkeys(self._reading.positions, 0))
                await self.pause(RETRY_S)
            finally:
                await consumer.close()

    async def _read(self, consumer: Consumer) -> None:
        """Read with one consumer until it is replaced or the workload stops."""
        until_s = self.soon(self._options.reopen_every_s)
        seek_s = self.soon(self._options.seek_every_s)
        while await self.pause(self._options.pace_s) and self.recorder.now() < until_s:
            await self._reading.poll(consumer, self._options.most_records, POLL_TIMEOUT_S)
            if self.recorder.now() >= seek_s:
                seek_s = self.soon(self._options.seek_every_s)
                await self._go_back(consumer)

    async def _go_back(self, consumer: Consumer) -> None:
        """Choose a partition and move back to an earlier position."""
        partition = self.rng.choice(list(self._reading.positions))
        distance = self.rng.randint(0, self._options.seek_back)
        position = max(0, self._reading.positions[partition] - distance)
        if self.rng.random() < BEGINNING_SHARE:
            position = 0
        await consumer.seek(partition, position)
        self._reading.begin({partition: position})

    def _choose(self) -> list[TopicPartition]:
        partitions = self.common.partitions(self._options.topics)
        count = max(1, round(self._options.share * len(partitions)))
        return sorted(self.rng.sample(partitions, min(count, len(partitions))))

"""Readers of tiered topics, which compare each record with the truth."""

import asyncio

from penstock.client import Consumer, OffsetOutOfRangeError, PenstockError, TopicPartition
from penstock.storage import PartitionKey
from tests.simulation.cluster.process import ALLOWED, ClientProcess
from tests.simulation.cluster.workload import TOPICS
from tests.simulation.queues.queueing.clients import JOBS
from tests.violation import Violation


class CheckingReader(ClientProcess):
    """A consumer that must get each committed record at its offset, and no other."""

    def __init__(self, site, world):
        super().__init__(site)
        self._world = world
        self._consumer = None
        self.positions = {}
        """For each partition, the offset below which all was compared."""

    async def _open(self, isolation):
        options = {"isolation": isolation, "rack": self.site.rack, "prefetch_bytes": self.rng.choice((500, 1 << 20))}
        self._consumer, self._isolation = Consumer(self.site.bootstrap, start="error", **options), isolation
        self._consumer._dependencies, self.positions = self.dependencies(), {}
        await self._consumer.open()

    def key_of(self, place):
        return PartitionKey(self._consumer._runtime.fetcher.cursors[place].topic_id, place.partition)

    def _note_positions(self):
        self.positions = {place: self._consumer.position(place) for place in self._consumer.assignment()}
        self._keys = {place: self.key_of(place) for place in self.positions}

    async def _poll(self):
        for record in await self._consumer.poll(self.rng.choice((3, 500)), timeout=0.5):
            place = TopicPartition(record.topic, record.partition)
            self._pass(place, record.offset)
            self._compare(place, record)
            self.positions[place] = record.offset + 1
        for place in self.positions:
            self._pass(place, self._consumer.position(place))

    def _pass(self, place, offset):
        committed = self._world.backup_audit.records[self._keys[place]].jobs
        if offset < self.positions[place]:
            self._breach(f"goes back from {self.positions[place]} to {offset} in {place}")
        if skipped := [at for at in range(self.positions[place], offset) if at in committed]:
            self._breach(f"has not got {skipped} of {place}")
        self.positions[place] = offset

    def _compare(self, place, record):
        key = self._keys[place]
        truth, offset = self._world.checks.truth(key), record.offset
        found = offset, record.timestamp_ms, record.key, record.value
        if found != truth.records.get(offset, ())[:4] or record.leader_epoch != truth.epoch_at(offset):
            self._breach(f"has got {record}, and {truth.records.get(offset)} was committed")
        elif self._isolation == "read_committed" and offset not in self._world.backup_audit.records[key].jobs:
            self._breach(f"has got {record} of a transaction that is not committed")

    def _breach(self, text):
        self._world.fail(Violation(f"ReadsAreExact: {self.name} {text}"))


class HistoryReader(CheckingReader):
    """Reads all topics from the beginning to the end, again and again. After `finish` it does so once more."""

    async def work(self):
        while True:
            is_last = self.stopping.is_set()
            await self._open(self.rng.choice(("read_committed", "read_committed", "read_uncommitted")))
            try:
                await self._read_all(is_last=is_last)
                if is_last:
                    return
            except PenstockError as error:
                self._explain(error)
            finally:
                await self._consumer.close()
            await self.pause(5.0 if self._world.is_healed else 0.7)

    async def _read_all(self, *, is_last):
        await self._consumer.assign_topics(self._world.topics, "earliest")
        for place in () if is_last else self._consumer.assignment():
            if self.rng.random() < 0.2:
                start = self._consumer.position(place)
                end = self._world.checks.truth(self.key_of(place)).end
                await self._consumer.seek(place, self.rng.randint(start, max(start, end - 1)))
        self._note_positions()
        ends = await self._consumer.end_offsets(list(self.positions))
        while any(self.positions[place] < end for place, end in ends.items()):
            await self._poll()
        self.trace("has read", list(ends.values()))
        self._world.checks.count("readings to the end")

    def _explain(self, error):
        """An offset is out of range only if the start has passed it, or its topic was deleted."""
        self.trace(str(error))
        if not isinstance(error, OffsetOutOfRangeError):
            self.tolerate(error, ALLOWED, "reading")
            return
        checks = self._world.checks
        is_passed = (at < checks.truth(self._keys[place]).start for place, at in self.positions.items())
        if self.positions and not any(is_passed) and not any(map(self.history.is_ever_deleted, TOPICS)):
            self._breach(f"is at {self.positions}, and hears {error}")


class TailReader(CheckingReader):
    """Follows the ends of the plain topics. On the same streams it asks for the oldest jobs, which may not come."""

    async def work(self):
        await self._open("read_uncommitted")
        await self._consumer.assign_topics(self._world.topics, "latest")
        self._note_positions()
        while not self.stopping.is_set():
            try:
                await self._poll()
            except OffsetOutOfRangeError:
                await self._seek_all()
            if self._has_all_jobs():
                await self._seek_all()
                await asyncio.sleep(1.0)
        await self._consumer.close()

    def _has_all_jobs(self):
        ends = ((place, self._world.checks.truth(key).end) for place, key in self._keys.items())
        return all(self.positions[place] >= end for place, end in ends if place.topic == JOBS)

    async def _seek_all(self):
        for place, position in self.positions.items():
            if place.topic == JOBS or position < self._world.checks.truth(self._keys[place]).start:
                await self._consumer.seek(place, "earliest")
        self._note_positions()

"""The offsets at which a reader stops, moved on where compaction passes them (rule 110 of replication-rules.md).

Invariants: an end only rises, never above its limit, and at most MAX_MOVES times. It stays once it was reached. No
leader is asked about a topic that is not compacted.
"""

import logging
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Self

from penstock.client.consumer.base import ConsumerBase
from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.client.consumer.runtime import ConsumerRuntime
from penstock.client.consumer.unread import partition_names
from penstock.client.network.list_offsets import list_offsets
from penstock.client.records import Timestamp, TopicPartition
from penstock.protocol.tombstones import may_outlast_tombstones
from penstock.v1.consumer_service_pb2 import FoundOffset

MAX_MOVES = 10
"""A reader that is slower than the writers would never end without this limit."""
_LOG = logging.getLogger("penstock.client")


class EndOffsetTracker:
    """The ends of one consumer's partitions. Used on its event loop. The coroutines raise as `list_offsets` does."""

    def __init__(self, runtime: ConsumerRuntime) -> None:
        self.offsets: dict[TopicPartition, int] = {}
        """The present ends."""
        self.may_lack_tombstones: set[TopicPartition] = set()
        """The partitions in which the reader may have got a value and missed its tombstone."""
        self._runtime = runtime
        self._limits: dict[TopicPartition, int] = {}
        self._times: dict[TopicPartition, Timestamp] = {}
        self._began: dict[TopicPartition, tuple[CompactionProgress, int]] = {}
        """The progress before reading began, and the monotonic time of that."""
        self._moves: Counter[TopicPartition] = Counter()
        self._final: set[TopicPartition] = set()
        self._overtaken: set[TopicPartition] = set()
        """The partitions whose final end compaction may have passed."""

    @classmethod
    def of(cls, consumer: ConsumerBase[Any, Any]) -> Self:
        """Return a tracker for an open consumer."""
        return cls(consumer._runtime)  # noqa: SLF001 - the runtime is hidden only from applications

    async def add(
        self,
        ends: Mapping[TopicPartition, int],
        limits: Mapping[TopicPartition, int] | None = None,
        time: Timestamp | None = None,
    ) -> None:
        """Take the ends of partitions before they are read. `limits` has the ends that the user has named.

        If the limits stand for a `time`, they rise with the records that are written before that time.
        """
        await self._runtime.topics(dict.fromkeys(one.topic for one in ends))
        compacted, now_ms = self._compacted(ends), self._runtime.session.clock.monotonic_ms()
        if compacted:  # a leader does not know how far its followers have compacted
            self._runtime.fetcher.avoid_followers(compacted)
        self._began |= {one: (progress, now_ms) for one, progress in (await self.progress(compacted)).items()}
        self._limits |= limits or {}
        if time is not None:
            self._times |= dict.fromkeys(limits or (), time)
        self.offsets |= {one: min(end, self._limits.get(one, end)) for one, end in ends.items()}

    async def reached(self, positions: Mapping[TopicPartition, int]) -> list[TopicPartition]:
        """Return the partitions that are read to their ends, or have none.

        Ends may move, so call this after a poll, and before records beyond `offsets` are dropped.
        """
        arrived = [one for one in self._at_ends(positions) if one in self.offsets and one not in self._final]
        answers = await self.progress(self._compacted(arrived))
        await self._raise_limits(one for one, now in answers.items() if now.has_overtaken(self.offsets[one]))
        for partition, progress in answers.items():
            self._on_arrival(partition, progress)
        reached = self._at_ends(positions)
        self._final.update(one for one in reached if one in self.offsets)
        return reached

    def doubts(self, *, of_limits: bool = False) -> list[str]:
        """Say what the reader may lack. An end that the user has named counts only with `of_limits`."""
        doubts = []
        if overtaken := [one for one in self._overtaken if of_limits or self.offsets[one] != self._limits.get(one)]:
            text = "keys may be missing: compaction may have passed the end of reading"
            doubts.append(f"{text} in {partition_names(overtaken)}")
        if self.may_lack_tombstones:
            text = "deleted keys may have values: compaction may have removed tombstones before they were read"
            doubts.append(f"{text} in {partition_names(self.may_lack_tombstones)}")
        return doubts

    def warn(self, *, of_limits: bool = False) -> None:
        """Log the `doubts`."""
        for doubt in self.doubts(of_limits=of_limits):
            _LOG.warning("%s", doubt)

    def _at_ends(self, positions: Mapping[TopicPartition, int]) -> list[TopicPartition]:
        return [one for one, position in positions.items() if position >= self.offsets.get(one, 0)]

    async def _raise_limits(self, partitions: Iterable[TopicPartition]) -> None:
        if times := {one: self._times[one] for one in partitions if one in self._times}:
            for partition, offset in (await self._runtime.offsets(times)).items():
                self._limits[partition] = max(self._limits[partition], offset)

    def _on_arrival(self, partition: TopicPartition, now: CompactionProgress) -> None:
        if now.has_overtaken(self.offsets[partition]) and self._moves[partition] < MAX_MOVES:
            self._moves[partition] += 1
            self.offsets[partition] = min(now.compacted_below, self._limits.get(partition, now.compacted_below))
        if now.has_overtaken(self.offsets[partition]):
            self._overtaken.add(partition)
        if self._may_have_missed_tombstones(partition, now):
            self.may_lack_tombstones.add(partition)

    def _may_have_missed_tombstones(self, partition: TopicPartition, now: CompactionProgress) -> bool:
        session = self._runtime.session
        before, began_ms = self._began.get(partition, (CompactionProgress(), 0))
        if not now.tombstones_below or not now.may_hide_tombstones(before):
            return False
        topic = session.metadata.catalog.topics.get(partition.topic)
        if topic is None or now.leader_epoch != before.leader_epoch:
            return True
        return may_outlast_tombstones(session.clock.monotonic_ms() - began_ms, topic.delete_retention_ms)

    def _compacted(self, partitions: Iterable[TopicPartition]) -> list[TopicPartition]:
        topics = self._runtime.session.metadata.catalog.topics
        return [one for one in partitions if one.topic in topics and topics[one.topic].compacted]

    async def progress(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, CompactionProgress]:
        """Ask the leaders how far they have compacted these partitions."""
        progress: dict[TopicPartition, CompactionProgress] = {}

        def note(partition: TopicPartition, found: FoundOffset) -> None:
            progress[partition] = CompactionProgress(found.leader_epoch, found.compacted_below, found.tombstones_below)

        if partitions:
            session, timeout_ms = self._runtime.session, self._runtime.settings.config.request_timeout_ms
            await list_offsets(session, dict.fromkeys(partitions, "latest"), "read_committed", timeout_ms, note)
        return progress

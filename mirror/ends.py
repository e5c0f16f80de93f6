"""Compares a mirror's copies with their source's end offsets, and decides when group offsets may be copied.

"Here" is the target cluster. The *bounds* of a log are its start, last stable offset and high watermark.
See rules 61, 78 and 110 of docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from penstock.client.records import TopicPartition
from penstock.mirror.partition import open_transaction
from penstock.mirror.source import (
    MirrorSource,
    SourceBounds,
    SourceCluster,
    SourceFault,
    SourceFaultKind,
    SourcePosition,
)
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic, TopicSelection, copies_of, missing_topics, selections_of

CATCH_UP_MS = 300
"""A copy that keeps up reaches the source's ends in this time."""


class PartitionCopy(NamedTuple):
    """A mirrored partition as both sides have it now."""

    topic: TargetTopic
    token: str
    """The token in the topic's setting `mirror`, without which nobody may write to it."""
    end: int
    """The high watermark here."""
    bounds: SourceBounds | None
    """The source's bounds. None if it could not show that its log continues the copy; `fault` then says why."""
    fault: SourceFault | None
    position: SourcePosition
    """The position about which the source was asked."""
    has_caught_up: bool
    """The first copy of the partition is complete."""


async def compare_partitions(
    source: MirrorSource, target: MirrorTarget, topics: Collection[TargetTopic]
) -> dict[TopicPartition, PartitionCopy]:
    """Ask both sides about the partitions, by their names at the source. Those without a leader here are left out.

    No two topics may be copies of the same source topic.
    """
    if not topics:
        return {}
    ends = await target.log_ends(topics)
    mirrors = await target.list_mirrors([topic.name for topic in topics], include_partitions=True)  # after the ends
    states = {one.topic_id: one.partitions for one in mirrors}
    by_position: dict[SourcePosition, tuple[TargetTopic, str, bool]] = {}
    for topic in topics:
        setting = topic.setting
        for index, state in enumerate(states.get(topic.topic_id, ())):
            if (end := ends.get(TopicPartition(topic.name, index))) is not None:
                # If the copy ends with offsets that the source had deleted, the last copied epoch may have ended among
                # them. The source is then not asked to check it.
                is_after_gap = 0 < end == state.skipped_below
                epoch = state.source_epoch if state.HasField("source_epoch") and not is_after_gap else None
                partition = TopicPartition(setting.origin.topic, index)
                position = SourcePosition(partition, setting.origin.topic_id, end, epoch)
                by_position[position] = topic, setting.token, state.progress.has_caught_up
    copies = {}
    for position, _, bounds, fault in await source.inspect(list(by_position)) if by_position else ():
        continues = fault is None or fault.kind is SourceFaultKind.BELOW_START
        topic, token, has_caught_up = by_position[position]
        copies[position.partition] = PartitionCopy(
            topic, token, position.offset, bounds if continues else None, fault, position, has_caught_up
        )
    return copies


async def source_logs(
    source: MirrorSource, cluster: SourceCluster, names: Iterable[str]
) -> dict[TopicPartition, range | None]:
    """Return the offsets of these topics' partitions at the source, with None where the leader does not answer."""
    positions = [
        SourcePosition(TopicPartition(name, index), cluster.topics[name].topic_id, 0, None)
        for name in names
        for index in range(cluster.topics[name].partitions)
    ]
    reads = await source.inspect(positions) if positions else ()
    return {one.position.partition: one.bounds and range(one.bounds.start, one.bounds.high_watermark) for one in reads}


def with_distinct_origins(topics: Iterable[TargetTopic]) -> list[list[TargetTopic]]:
    """Split topics into as few lists as it takes for none to have two copies of the same topic."""
    lists: list[dict[str, TargetTopic]] = []
    for topic in topics:
        origin = topic.setting.origin.topic
        if all(origin in one for one in lists):
            lists.append({})
        next(one for one in lists if origin not in one)[origin] = topic
    return [list(one.values()) for one in lists]


def partition_name(partition: TopicPartition) -> str:
    """Name a partition in a sentence."""
    return f"partition {partition.partition} of {partition.topic}"


class OutputBarrier:
    """A barrier that is passed once all records that the source had at the first `look` are copied, in all topics.

    A program writes its outputs before it commits its offsets. So offsets that were read before the barrier's first
    check may be copied once it is passed: the output for all input below them is copied then (rule 78). An output that
    compaction has removed counts as copied only with the record that has replaced it (rule 110).
    """

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        selection: TopicSelection | None = None,
        ignored: Collection[str] = (),
    ) -> None:
        """Topics that are not here yet count if `selection` or a mirror wants them.

        `ignored` names topics whose copies the caller knows to be complete.
        """
        self.copies: dict[TopicPartition, PartitionCopy] = {}
        """The partitions of the `own` topics, as of the last `look`."""
        self._source = source
        self._target = target
        self._selections = [selection] if selection else []
        self._ignored = ignored
        self._ends: dict[TopicPartition, int] = {}
        """The first high watermark that the source has reported for each partition, by its name in the target."""
        self._passed: set[TopicPartition] = set()
        """The partitions whose copy has been at that offset and ahead of compaction. They lose nothing later."""

    async def look(self, own: Collection[TargetTopic] = ()) -> str:
        """Return a text that says what is not copied yet, or "" if the barrier is passed. Raises both clusters' errors.

        `own` has the topics that the caller writes, with its tokens. `copies` is filled for those.
        """
        target_topics = await self._target.topics()
        mirrored = {name: one for name, one in target_topics.items() if one.mirror and name not in self._ignored}
        own_topics = {
            one.name: one for one in own if one.name in mirrored and mirrored[one.name].topic_id == one.topic_id
        }
        origins = {one.setting.origin.topic for one in mirrored.values()}
        all_selections = [*self._selections, *selections_of(target_topics.values())]
        cluster = await self._source.outline(
            lambda name: name in origins or any(one.wants(name) for one in all_selections)
        )
        selections = [*self._selections, *selections_of(copies_of(cluster, target_topics.values()))]
        logs = await source_logs(self._source, cluster, missing_topics(cluster, target_topics, selections))
        # A topic that is missing here matters only if its log at the source is unknown or not empty.
        reasons = [f"topic {at.topic} is not copied" for at, log in sorted(logs.items()) if log is None or log]
        self.copies = {}
        for topics in with_distinct_origins(copies_of(cluster, (mirrored | own_topics).values())):
            copies = await compare_partitions(self._source, self._target, topics)
            self.copies |= {at: copy for at, copy in copies.items() if copy.topic.name in own_topics}
            reasons += [why for topic in topics for why in self._lacking(topic, cluster, copies)]
        return reasons[0] if reasons else ""

    async def settle(self, own: Collection[TargetTopic] = ()) -> str:
        """Call `look`, and call it again after CATCH_UP_MS if the barrier is not passed."""
        if not await self.look(own):
            return ""
        await self._target.clock.sleep_ms(CATCH_UP_MS)
        return await self.look(own)

    def _lacking(
        self, topic: TargetTopic, cluster: SourceCluster, copies: Mapping[TopicPartition, PartitionCopy]
    ) -> Iterable[str]:
        origin = topic.setting.origin.topic
        for index in range(cluster.topics[origin].partitions):
            copy, here = copies.get(TopicPartition(origin, index)), TopicPartition(topic.name, index)
            if copy is None:
                yield f"{partition_name(here)} is not here yet, or has no leader here"
            elif (bounds := copy.bounds) is None:
                yield f"{partition_name(here)} cannot be read at the source: {copy.fault and copy.fault.message}"
            elif copy.end < (end := min(self._ends.setdefault(here, bounds.high_watermark), bounds.high_watermark)):
                why = open_transaction(bounds) if bounds.stable_end < end else f"its copy has not reached offset {end}"
                yield f"in {partition_name(here)}, {why}"
            elif not bounds.compaction.has_overtaken(copy.end):
                self._passed.add(here)
            elif here not in self._passed:
                yield f"in {partition_name(here)}, compaction at the source is ahead of the copy, which may lack keys"

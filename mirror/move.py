"""`penstock mirror move-group`: hands one consumer group over from a mirror's source to its target ("here").

The group gets exactly the offsets with which it has stopped at the source.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from penstock.client.records import TopicPartition
from penstock.mirror.ends import (
    OutputBarrier,
    PartitionCopy,
    compare_partitions,
    partition_name,
    with_distinct_origins,
)
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.groups import GroupOffsetCopy, by_origin, copy_group, may_pass, origins_of, with_deletions
from penstock.mirror.source import MirrorSource, SourceFaultKind, SourceGroup, SourceOffset
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import uncopied_topics

MOVE_POLL_MS = 500


@dataclass(frozen=True, slots=True)
class MovedGroup:
    """The offsets with which a group goes on here."""

    group_id: str
    offsets: Sequence[GroupOffsetCopy]
    other_topics: Sequence[str]
    """It also has offsets in these topics of the source, which are not mirrored, or no longer."""
    uncopied_topics: Sequence[str] = ()
    """Those of `other_topics` that were never copied."""


class _NotYetError(Exception):
    """The group cannot move now. The message says why."""


async def move_group(
    source: MirrorSource,
    target: MirrorTarget,
    group_id: str,
    timeout_ms: int,
    tell: Callable[[str], None],
    *,
    has_outputs: bool = True,
) -> MovedGroup:
    """Wait until the group has stopped at the source and the copy has reached its offsets. Then copy them exactly.

    With `has_outputs` it also waits for all mirrored topics, because they may hold records that the group has written
    (rule 78 of replication-rules.md). `tell` gets each new reason to wait. Raises MirrorError and PenstockError.
    It may be repeated.
    """
    deadline_ms, last_reason = target.clock.monotonic_ms() + timeout_ms, ""
    stopped, barrier = None, None
    while True:
        try:
            if (group := await _stopped_group(source, group_id)) != stopped and has_outputs:
                stopped, barrier = group, OutputBarrier(source, target)
            return await _move(source, target, group, barrier)
        except (_NotYetError, SourceUnavailableError) as error:
            if target.clock.monotonic_ms() >= deadline_ms:
                raise MirrorError(f"group {group_id!r} has not moved: {error}") from None
            if str(error) != last_reason:
                tell(f"waiting: {(last_reason := str(error))}")
        await target.clock.sleep_ms(MOVE_POLL_MS)


async def _move(
    source: MirrorSource, target: MirrorTarget, group: SourceGroup, barrier: OutputBarrier | None
) -> MovedGroup:
    group_id, names = group.group_id, {partition.topic for partition in group.offsets}
    target_topics, target_offsets = await target.topics(), await target.committed_offsets(group_id)
    cluster, committed_topic_ids = await source.outline(names.__contains__), {one.topic_id for one in target_offsets}
    mirrored = [
        topic
        for topic in target_topics.values()
        if topic.mirror
        and topic.setting.origin.cluster_id == cluster.cluster_id
        and (topic.setting.origin.topic in names or topic.topic_id in committed_topic_ids)
    ]
    uncopied = uncopied_topics(cluster, target_topics)
    if not mirrored and len(uncopied) == len(cluster.topics):
        raise MirrorError(f"group {group_id!r} has no offsets in a mirrored topic")
    checked = []
    for topics in with_distinct_origins(mirrored):
        copies, origins = await compare_partitions(source, target, topics), origins_of(topics)
        for partition, committed in sorted(group.offsets.items()):
            if partition.topic in origins.values():
                _check_reached(partition, committed, copies.get(partition))
        checked.append((with_deletions(group, by_origin(target_offsets, origins), final=True), copies))
    if barrier is not None and checked and (why := await barrier.look()):
        raise _NotYetError(f"its outputs may not be here: {why}. If its programs write none, use --no-outputs")
    offsets = [
        one for full_group, copies in checked for one in await copy_group(target, full_group, copies, final=True)
    ]
    for error in (one.error for one in offsets if one.error is not None):
        raise _NotYetError(error.message) if may_pass(error) else MirrorError(f"in this cluster, {error.message}")
    if await _stopped_group(source, group_id) != group:
        raise _NotYetError("the group has committed at the source again")
    return MovedGroup(group_id, offsets, sorted(names - set(origins_of(mirrored).values())), uncopied)


async def _stopped_group(source: MirrorSource, group_id: str) -> SourceGroup:
    groups = await source.groups([group_id])
    if not groups:
        raise MirrorError(f"the source has no consumer group {group_id!r}. A queue moves with `promote`")
    group = groups[0]
    if group.members:
        raise _NotYetError(f"it has {group.members} member{'s' * (group.members > 1)} at the source; stop them")
    if not group.is_settled:
        raise _NotYetError("an open transaction at the source has offsets for it")
    return group


def _check_reached(partition: TopicPartition, committed: SourceOffset, copy: PartitionCopy | None) -> None:
    name = partition_name(partition)
    if copy is None:
        raise _NotYetError(f"{name} is not here yet, or has no leader here")
    if copy.bounds is None:
        why = "" if copy.fault is None else copy.fault.message
        if copy.fault is not None and copy.fault.kind is SourceFaultKind.DIVERGED:
            raise MirrorError(f"{name} differs from its copy, so its offsets do not hold here ({why})")
        raise _NotYetError(f"{name} cannot be read at the source: {why}")
    if copy.end < min(committed.offset, copy.bounds.high_watermark):  # Kafka takes offsets beyond the end
        raise _NotYetError(
            f"the copy of {name} has not reached offset {committed.offset}; see `penstock mirror status`"
        )
    if not copy.has_caught_up:  # until then the mirror may skip a gap without asking (rule 60)
        raise _NotYetError(f"the first copy of {name} is not complete; see `penstock mirror status`")

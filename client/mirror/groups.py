"""Copies the committed offsets of consumer groups: regularly while they run at the source, and exactly to move one.

An offset is copied only if its partition still has one history with the source after the offset was read (rule 61), and
at most as the copy's end (rule 65). The target keeps what was committed there (rule 66).
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.client.backup.concurrency import for_each
from penstock.client.errors import error_of, is_retriable, is_unknown
from penstock.client.mirror.errors import MirrorError, SourceUnavailableError
from penstock.client.mirror.source import (
    MirrorSource,
    SourceBounds,
    SourceFault,
    SourceFaultKind,
    SourceGroup,
    SourceOffset,
    SourcePosition,
)
from penstock.client.mirror.target import MirrorTarget
from penstock.client.mirror.topics import TargetTopic
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import mirror_service_pb2 as pb

GROUPS_AT_ONCE = 16
RENEW_MS = 600_000
"""An offset that has not changed is copied again after so long, or it would expire here."""
TOLERATED_ROUNDS = 3
MOVE_POLL_MS = 500


class PartitionCopy(NamedTuple):
    """A mirrored partition as both sides have it now."""

    topic: TargetTopic
    token: str
    end: int
    """The high watermark here."""
    bounds: SourceBounds | None
    """The source's. None: it could not show that it continues the copy, and `fault` says why."""
    fault: SourceFault | None
    position: SourcePosition
    """What the source was asked."""
    has_caught_up: bool


async def compare_partitions(
    source: MirrorSource, target: MirrorTarget, topics: Collection[TargetTopic]
) -> dict[TopicPartition, PartitionCopy]:
    """Ask both sides about the partitions, by their names at the source. Those without a leader here are left out.

    No two topics may be copies of the same one.
    """
    if not topics:
        return {}
    ends = await target.log_ends(topics)
    mirrors = await target.list_mirrors([topic.name for topic in topics], include_partitions=True)  # after the ends
    states = {one.topic_id: one.partitions for one in mirrors}
    asked: dict[SourcePosition, tuple[TargetTopic, str, bool]] = {}
    for topic in topics:
        setting = topic.setting
        for index, state in enumerate(states.get(topic.topic_id, ())):
            if (end := ends.get(TopicPartition(topic.name, index))) is not None:
                is_after_gap = 0 < end == state.skipped_below  # the epoch may have ended inside it
                epoch = state.source_epoch if state.HasField("source_epoch") and not is_after_gap else None
                partition = TopicPartition(setting.origin.topic, index)
                position = SourcePosition(partition, setting.origin.topic_id, end, epoch)
                asked[position] = topic, setting.token, state.progress.has_caught_up
    found = {}
    for position, _, bounds, fault in await source.inspect(list(asked)) if asked else ():
        continues = fault is None or fault.kind is SourceFaultKind.BELOW_START
        topic, token, has_caught_up = asked[position]
        found[position.partition] = PartitionCopy(
            topic, token, position.offset, bounds if continues else None, fault, position, has_caught_up
        )
    return found


@dataclass(frozen=True, slots=True)
class GroupOffsetCopy:
    """What has become of one offset of a group."""

    group_id: str
    partition: TopicPartition
    """With the topic's name here."""
    source: SourceOffset
    offset: int
    """What was sent: that of the source, or the end of the copy if that is lower."""
    is_kept: bool = False
    """The offset here stays, because the group has moved already."""
    error: PenstockError | None = None
    moved_offset: int | None = None
    """What is kept, if that is still the offset with which the group has moved."""


async def copy_group(
    target: MirrorTarget, group: SourceGroup, copies: dict[TopicPartition, PartitionCopy], *, final: bool
) -> list[GroupOffsetCopy]:
    """Copy the group's offsets of those partitions that the source continues. `copies` must be newer than `group`."""
    chosen = [
        (partition, committed, copy)
        for partition, committed in sorted(group.offsets.items())
        if (copy := copies.get(partition)) is not None and copy.bounds is not None
    ]
    offsets = [_clamped(partition, committed, copy) for partition, committed, copy in chosen]
    outcomes: list[tuple[bool, PenstockError | None, int | None]]
    try:
        results = await target.copy_offsets(group.group_id, offsets, final=final)
        outcomes = [_outcome(one) for one in results]
    except PenstockError as error:
        outcomes = [(False, error, None)] * len(offsets)
    return [
        GroupOffsetCopy(
            group.group_id, TopicPartition(copy.topic.name, sent.partition), committed, sent.offset, *outcome
        )
        for (_, committed, copy), sent, outcome in zip(chosen, offsets, outcomes, strict=True)
    ]


def _outcome(result: pb.CopiedOffsetResult) -> tuple[bool, PenstockError | None, int | None]:
    error = error_of(result.error) if result.HasField("error") else None
    return result.kept, error, result.final_offset if result.HasField("final_offset") else None


def _clamped(partition: TopicPartition, committed: SourceOffset, copy: PartitionCopy) -> pb.CopiedOffset:
    """The metadata belongs to the offset, and does not go with a lower one."""
    offset, metadata = committed if committed.offset <= copy.end else SourceOffset(copy.end)
    return pb.CopiedOffset(
        topic_id=copy.topic.topic_id, partition=partition.partition, token=copy.token, offset=offset, metadata=metadata
    )


async def copy_groups(
    target: MirrorTarget, groups: Iterable[SourceGroup], copies: dict[TopicPartition, PartitionCopy], *, final: bool
) -> list[GroupOffsetCopy]:
    """Do the same for several groups."""
    results: list[GroupOffsetCopy] = []

    async def copy(group: SourceGroup) -> None:
        results.extend(await copy_group(target, group, copies, final=final))

    await for_each(groups, copy, GROUPS_AT_ONCE)
    return results


async def raise_to_starts(
    target: MirrorTarget, topics: Mapping[str, TargetTopic], starts: Mapping[TopicPartition, int]
) -> list[PenstockError]:
    """Raise copied offsets that are below the log's start: they would send their groups to the end. Return errors."""
    errors: list[PenstockError] = []

    async def raise_group(group_id: str) -> None:
        try:
            errors.extend(await _raise_group(target, group_id, topics, starts))
        except PenstockError as error:
            if error.reason is not Reason.UNKNOWN_GROUP:
                errors.append(error)

    try:
        groups = await target.list_groups() if any(starts.values()) else []
    except PenstockError as error:
        return [error]
    await for_each([one.group_id for one in groups], raise_group, GROUPS_AT_ONCE)
    return errors


async def _raise_group(
    target: MirrorTarget, group_id: str, topics: Mapping[str, TargetTopic], starts: Mapping[TopicPartition, int]
) -> list[PenstockError]:
    """Only the offsets of a move are raised as final ones: after a refusal, the mirror still follows the others."""
    offsets = [
        pb.CopiedOffset(
            topic_id=topics[partition.topic].topic_id,
            partition=partition.partition,
            token=topics[partition.topic].setting.token,
            offset=starts[partition],
        )
        for partition, committed in (await target.group_offsets(group_id)).items()
        if committed.offset < starts.get(partition, 0)
    ]
    results = list(await target.copy_offsets(group_id, offsets, final=False))
    moved = [one for one, result in zip(offsets, results, strict=True) if result.HasField("final_offset")]
    results += await target.copy_offsets(group_id, moved, final=True)
    return [error_of(one.error) for one in results if one.HasField("error")]


def may_pass(error: PenstockError) -> bool:
    """Return whether the refusal of an offset may be gone at the next attempt."""
    passing = {Reason.MIRROR_FENCED, Reason.OFFSET_ABOVE_END, Reason.UNKNOWN_GROUP}
    return is_retriable(error) or is_unknown(error) or error.reason in passing


class GroupOffsetFollower:
    """The copier of all groups' offsets, which remembers what it has copied."""

    def __init__(self, source: MirrorSource, target: MirrorTarget) -> None:
        self._source = source
        self._target = target
        self._copied: dict[tuple[str, str, int], SourceOffset] = {}
        """By group, the topic's token, and partition. Under another token, a promotion may have copied others."""
        self._renew_ms = 0
        self._failed_rounds = 0

    async def follow(self, topics: Collection[TargetTopic]) -> dict[str, str]:
        """Copy the offsets that have changed. Return the groups that are not followed, and why.

        Raises the errors of both clusters, and a refusal that may pass if it has not for some calls.
        """
        if (now_ms := self._target.clock.monotonic_ms()) >= self._renew_ms:
            self._copied, self._renew_ms = {}, now_ms + RENEW_MS
        by_origin = {topic.setting.origin.topic: topic for topic in topics}
        tokens = {topic.name: topic.setting.token for topic in topics}
        by_source = {name: tokens[topic.name] for name, topic in by_origin.items()}
        groups = [self._changed(group, by_source) for group in await self._source.groups(None)] if topics else []
        names = sorted({partition.topic for group in groups for partition in group.offsets})
        copies = await compare_partitions(self._source, self._target, [by_origin[name] for name in names])
        for group in groups:  # whatever fails, they may be replaced here now, and the group may come back to them
            for at in group.offsets:
                self._copied.pop((group.group_id, by_source[at.topic], at.partition), None)
        results = await copy_groups(self._target, groups, copies, final=False)
        for one in results:
            if one.error is None and one.offset == one.source.offset:
                self._copied[one.group_id, tokens[one.partition.topic], one.partition.partition] = one.source
        passing = next((one.error for one in results if one.error is not None and may_pass(one.error)), None)
        self._failed_rounds = 0 if passing is None else self._failed_rounds + 1
        if passing is not None and self._failed_rounds >= TOLERATED_ROUNDS:
            raise passing
        running = {group.group_id for group in groups if group.members}
        why = "it has moved, but has members or other offsets at the source. Move it again, or delete it here"
        kept = [one for one in results if one.is_kept]
        return {
            one.group_id: why for one in kept if one.group_id in running or one.moved_offset not in {None, one.offset}
        } | {one.group_id: one.error.message for one in results if one.error is not None and not may_pass(one.error)}

    def _changed(self, group: SourceGroup, tokens: dict[str, str]) -> SourceGroup:
        offsets = {
            partition: committed
            for partition, committed in group.offsets.items()
            if (token := tokens.get(partition.topic)) is not None
            and self._copied.get((group.group_id, token, partition.partition)) != committed
        }
        return SourceGroup(group.group_id, group.members, offsets)


# ---- Moving one group


@dataclass(frozen=True, slots=True)
class MovedGroup:
    """The offsets with which a group goes on here."""

    group_id: str
    offsets: Sequence[GroupOffsetCopy]
    other_topics: Sequence[str]
    """It also has offsets in these topics of the source, which are not mirrored, or no longer."""


class _NotYetError(Exception):
    """The group cannot move now. The message says why."""


async def move_group(
    source: MirrorSource, target: MirrorTarget, group_id: str, timeout_ms: int, tell: Callable[[str], None]
) -> MovedGroup:
    """Wait until the group has stopped at the source and the copy has reached its offsets. Then copy them exactly.

    `tell` gets each new reason to wait. Raises MirrorError and PenstockError. It may be repeated.
    """
    deadline_ms, told = target.clock.monotonic_ms() + timeout_ms, ""
    cluster = await source.describe(lambda _: False)
    while True:
        try:
            return await _move(source, target, group_id, cluster.cluster_id)
        except (_NotYetError, SourceUnavailableError) as error:
            if target.clock.monotonic_ms() >= deadline_ms:
                raise MirrorError(f"group {group_id!r} has not moved: {error}") from None
            if str(error) != told:
                tell(f"waiting: {(told := str(error))}")
        await target.clock.sleep_ms(MOVE_POLL_MS)


async def _move(source: MirrorSource, target: MirrorTarget, group_id: str, cluster_id: str) -> MovedGroup:
    group = await _stopped_group(source, group_id)
    names, present = {partition.topic for partition in group.offsets}, await target.topics()
    mirrored = [
        topic
        for topic in present.values()
        if topic.mirror and topic.setting.origin.cluster_id == cluster_id and topic.setting.origin.topic in names
    ]
    others = sorted(names - {topic.setting.origin.topic for topic in mirrored})
    if not mirrored and present.keys().isdisjoint(names):
        raise MirrorError(f"group {group_id!r} has no offsets in a mirrored topic")
    offsets: list[GroupOffsetCopy] = []
    for topics in with_distinct_origins(mirrored):
        copies = await compare_partitions(source, target, topics)
        origins = {topic.setting.origin.topic for topic in topics}
        for partition, committed in sorted(group.offsets.items()):
            if partition.topic in origins:
                _check_reached(partition, committed, copies.get(partition))
        offsets += await copy_group(target, group, copies, final=True)
    for error in (one.error for one in offsets if one.error is not None):
        raise _NotYetError(error.message) if may_pass(error) else MirrorError(f"in this cluster, {error.message}")
    if await _stopped_group(source, group_id) != group:
        raise _NotYetError("the group has committed at the source again")
    return MovedGroup(group_id, offsets, others)


def with_distinct_origins(topics: Iterable[TargetTopic]) -> list[list[TargetTopic]]:
    """Split topics into as few lists as it takes for none to have two copies of the same topic."""
    lists: list[dict[str, TargetTopic]] = []
    for topic in topics:
        origin = topic.setting.origin.topic
        if all(origin in one for one in lists):
            lists.append({})
        next(one for one in lists if origin not in one)[origin] = topic
    return [list(one.values()) for one in lists]


async def _stopped_group(source: MirrorSource, group_id: str) -> SourceGroup:
    found = await source.groups([group_id])
    if not found:
        raise MirrorError(f"the source has no consumer group {group_id!r}")
    group = found[0]
    if group.members:
        raise _NotYetError(f"it has {group.members} member{'s' * (group.members > 1)} at the source; stop them")
    if not group.is_settled:
        raise _NotYetError("an open transaction at the source has offsets for it")
    return group


def _check_reached(partition: TopicPartition, committed: SourceOffset, copy: PartitionCopy | None) -> None:
    name = f"partition {partition.partition} of {partition.topic}"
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
    if not copy.has_caught_up:  # until then it goes on after a gap, unasked (rule 60)
        raise _NotYetError(f"the first copy of {name} is not complete; see `penstock mirror status`")

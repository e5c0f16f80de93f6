"""Copies the committed offsets of consumer groups from a mirror's source to its target, which is called "here".

The running mirror uses this, and so do a *move* (`move-group` hands one group over with its final offsets) and a
*promotion* (the copied topics become writable).

An offset is copied only if the partition has not diverged from the source, which is checked after the offset was read
(rule 61 of replication-rules.md). It is capped at the end of the copy (rule 65). An offset that was committed at
the target is never overwritten (rule 66). An offset is lowered or deleted at once, but raised only after the output
that its consumer had written is copied too (rule 78).

An offset's `origin` here says who wrote it: a mirror (COPIED), a move (FINAL), or a consumer or operator (HERE). A
source group is *settled* if no open transaction has offsets for it, so that its list of offsets is complete.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from penstock.backup.concurrency import for_each
from penstock.client.errors import error_of, is_retriable, is_unknown
from penstock.client.records import TopicPartition
from penstock.mirror.ends import PartitionCopy
from penstock.mirror.source import NO_OFFSET, MirrorSource, SourceGroup, SourceOffset
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TargetTopic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUPS
from penstock.protocol.reasons import Reason
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.group_service_pb2 import (
    OFFSET_ORIGIN_COPIED,
    OFFSET_ORIGIN_FINAL,
    OFFSET_ORIGIN_HERE,
    CommittedOffset,
    GroupOffset,
)

GROUPS_AT_ONCE = 16
COPIED_GROUPS = MAX_GROUPS * 9 // 10
"""Once the target has this many groups, further ones are created only by `move-group` or their own consumers."""
NAMED_GROUPS = 10
KEPT_ORIGINS = frozenset({OFFSET_ORIGIN_HERE, OFFSET_ORIGIN_FINAL})
"""The origins of offsets that a running mirror leaves as they are."""

type Offsets = Mapping[TopicPartition, CommittedOffset]
"""The offsets that a group has here, by the names of their topics at the source."""


class TargetOffsets:
    """The offsets that groups have here. Those of a group are read again after `forget`."""

    def __init__(self, target: MirrorTarget, selection: GroupSelection) -> None:
        self.free_slots = 0
        """How many more groups a copy may create, by the last read."""
        self._target = target
        self._selection = selection
        self._known: dict[str, Sequence[GroupOffset]] = {}

    async def read(self, topics: Collection[TargetTopic]) -> dict[str, Offsets]:
        """Return each chosen group that exists here, with its offsets in these topics. Raises PenstockError."""
        listed = [one.group_id for one in await self._target.list_groups()]
        self.free_slots, chosen = COPIED_GROUPS - len(listed), list(filter(self._selection.wants, listed))
        self._known = {group_id: self._known[group_id] for group_id in chosen if group_id in self._known}

        async def read(group_id: str) -> None:
            self._known[group_id] = await self._target.committed_offsets(group_id)

        await for_each([group_id for group_id in chosen if group_id not in self._known], read, GROUPS_AT_ONCE)
        origins = origins_of(topics)
        return {group_id: by_origin(self._known[group_id], origins) for group_id in chosen}

    def forget(self, group_id: str) -> None:
        """Forget a group's offsets, because they may change."""
        self._known.pop(group_id, None)


def origins_of(topics: Iterable[TargetTopic]) -> dict[bytes, str]:
    """Return the topics' names at the source, by their ids here."""
    return {topic.topic_id: topic.setting.origin.topic for topic in topics}


def by_origin(offsets: Iterable[GroupOffset], origins: Mapping[bytes, str]) -> Offsets:
    """Return the offsets in these topics, by the topics' names at the source. `origins` is from `origins_of`."""
    known = (one for one in offsets if one.topic_id in origins)
    return {TopicPartition(origins[one.topic_id], one.partition): one.committed for one in known}


def with_deletions(group: SourceGroup, here: Offsets, *, final: bool = False) -> SourceGroup:
    """Add NO_OFFSET for each offset that the source has deleted, and whose copy is still here.

    With `final`, that includes the copies that a move has made.
    """
    origins = {OFFSET_ORIGIN_COPIED, OFFSET_ORIGIN_FINAL} if final else {OFFSET_ORIGIN_COPIED}
    deleted = {at: NO_OFFSET for at, one in here.items() if one.origin in origins and group.is_settled}
    return replace(group, offsets={**deleted, **group.offsets})


async def read_groups(
    source: MirrorSource,
    selection: GroupSelection,
    topics: Collection[TargetTopic],
    here: Mapping[str, Offsets],
    *,
    exact: bool = False,
) -> list[SourceGroup]:
    """Return the chosen groups with their offsets in these topics, deletions included. `here` was read before.

    The list of all groups lacks those that the user may not see, so a deletion counts only for a group that was asked
    for by its id. With `exact`, all groups are asked for by id, which shows whether they are settled.
    """
    names = set(origins_of(topics).values())

    def in_topics(groups: Iterable[SourceGroup]) -> dict[str, SourceGroup]:
        return {
            one.group_id: replace(one, offsets=offsets)
            for one in groups
            if selection.wants(one.group_id)
            and (offsets := {at: offset for at, offset in one.offsets.items() if at.topic in names})
        }

    by_id = in_topics(await source.groups(None))
    listed_offsets = {one.group_id: one.offsets for one in by_id.values()}
    ids_to_reread = set(by_id if exact else ()) | {
        group_id
        for group_id, offsets in here.items()
        if any(
            one.origin == OFFSET_ORIGIN_COPIED and at not in listed_offsets.get(group_id, ())
            for at, one in offsets.items()
        )
    }
    answers = {one.group_id: one for one in await source.groups(ids_to_reread)} if ids_to_reread else {}
    reread = (with_deletions(answers.get(one) or SourceGroup(one, 0, {}), here.get(one, {})) for one in ids_to_reread)
    by_id = {group_id: one for group_id, one in by_id.items() if group_id not in ids_to_reread} | in_topics(reread)
    return [by_id[group_id] for group_id in sorted(by_id)]


def fitting(groups: Sequence[SourceGroup], here: Collection[str], free_slots: int) -> tuple[list[SourceGroup], str]:
    """Return the groups that are here or fit, running ones first, and a sentence about the others."""
    new = sorted((one for one in groups if one.group_id not in here), key=lambda one: not one.members)
    extra = {one.group_id for one in new[max(0, free_slots) :]}
    text = (
        f"{len(extra):,} groups do not fit here, such as {min(extra, default='')!r}: a mirror leaves a tenth of the "
        f"{MAX_GROUPS:,} free. Choose groups with --group or --exclude-group, or delete some on both sides"
    )
    return [one for one in groups if one.group_id not in extra], text if extra else ""


def named_like_queues(groups: Iterable[SourceGroup], queues: Collection[str]) -> list[str]:
    """Return a sentence for each group whose name one of these queues has here."""
    taken = sorted(one.group_id for one in groups if one.group_id in queues)
    return [f"group {name!r} cannot be copied: {name!r} is a queue. --exclude-group leaves it out" for name in taken]


def rises(group: SourceGroup, here: Offsets) -> bool:
    """Return whether copying would raise one of the group's offsets."""
    return any(
        at not in here or (here[at].origin not in KEPT_ORIGINS and one.offset > here[at].offset)
        for at, one in group.offsets.items()
    )


def set_back(
    groups: Iterable[SourceGroup], here: Mapping[str, Offsets], copies: Mapping[TopicPartition, PartitionCopy]
) -> Iterator[str]:
    """Yield a warning for each moved group whose offsets at the source were reset to below those of its move."""
    skipped = Counter[str]()
    for group in groups:
        topics = {at.topic for at, one in group.offsets.items() if one != NO_OFFSET}
        for at, moved in here.get(group.group_id, {}).items():
            copy = copies.get(at)
            if moved.origin == OFFSET_ORIGIN_FINAL and at.topic in topics and copy and copy.bounds:
                source_offset = max(group.offsets.get(at, NO_OFFSET).offset, copy.bounds.start)
                skipped[group.group_id] += max(0, moved.offset - source_offset)
    for group_id, count in sorted((+skipped).items()):  # `+` drops the counts of 0
        text = f"group {group_id!r} was set back at the source after its move, and would skip {count} offsets here"
        yield f"{text}. Stop it here and run `penstock mirror move-group` again, or delete it at the source"


def not_followed(here: Mapping[str, Offsets]) -> Iterator[str]:
    """Yield sentences about the groups whose offsets here may differ from the source's, however new the copy is."""
    if kept := sorted(name for name, some in here.items() if any(one.origin in KEPT_ORIGINS for one in some.values())):
        named = ", ".join(map(repr, kept[:NAMED_GROUPS])) + (
            f" and {len(kept) - NAMED_GROUPS:,} more" * bool(kept[NAMED_GROUPS:])
        )
        text = f"these groups have moved or committed here, and keep those offsets: {named}"
        yield f"{text}. One that has gone on at the source repeats or skips records here"


@dataclass(frozen=True, slots=True)
class GroupOffsetCopy:
    """What has become of one offset of a group."""

    group_id: str
    partition: TopicPartition
    """The partition, with the topic's name in the target."""
    source: SourceOffset
    offset: int
    """The offset that was sent: that of the source, or the end of the copy if that is lower."""
    is_kept: bool = False
    """The offset here stays, because the group has moved already."""
    error: PenstockError | None = None


async def copy_group(
    target: MirrorTarget, group: SourceGroup, copies: dict[TopicPartition, PartitionCopy], *, final: bool
) -> list[GroupOffsetCopy]:
    """Copy the group's offsets of the partitions that have not diverged. `copies` must be newer than `group`."""
    chosen = [
        (partition, committed, copy)
        for partition, committed in sorted(group.offsets.items())
        if (copy := copies.get(partition)) is not None and copy.bounds is not None
    ]
    offsets = [_clamped(partition, committed, copy) for partition, committed, copy in chosen]
    outcomes: list[tuple[bool, PenstockError | None]]
    try:
        results = await target.copy_offsets(group.group_id, offsets, final=final, single_run=group.single_run)
        outcomes = [(one.kept, error_of(one.error) if one.HasField("error") else None) for one in results]
    except PenstockError as error:
        outcomes = [(False, error)] * len(offsets)
    return [
        GroupOffsetCopy(
            group.group_id, TopicPartition(copy.topic.name, sent.partition), committed, sent.offset, *outcome
        )
        for (_, committed, copy), sent, outcome in zip(chosen, offsets, outcomes, strict=True)
    ]


def _clamped(partition: TopicPartition, committed: SourceOffset, copy: PartitionCopy) -> pb.CopiedOffset:
    """Limit an offset to the end of the copy. Its metadata is dropped if the offset is lowered."""
    offset, metadata = committed if committed.offset <= copy.end else SourceOffset(copy.end)
    return pb.CopiedOffset(
        topic_id=copy.topic.topic_id, partition=partition.partition, token=copy.token, offset=offset, metadata=metadata
    )


async def copy_groups(
    target: MirrorTarget, groups: Iterable[SourceGroup], copies: dict[TopicPartition, PartitionCopy], *, final: bool
) -> list[GroupOffsetCopy]:
    """Like `copy_group`, for several groups."""
    results: list[GroupOffsetCopy] = []

    async def copy(group: SourceGroup) -> None:
        results.extend(await copy_group(target, group, copies, final=final))

    await for_each(groups, copy, GROUPS_AT_ONCE)
    return results


async def raise_to_starts(
    target: MirrorTarget, topics: Mapping[str, TargetTopic], starts: Mapping[TopicPartition, int]
) -> list[PenstockError]:
    """Raise copied offsets to the log's start, as a consumer below it may reset to the end. Return errors."""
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
    """Raise a group's offsets. Only those of a move become final, so the mirror can still update the others."""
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
    run = await target.single_run(group_id) if offsets else None
    results = list(await target.copy_offsets(group_id, offsets, final=False, single_run=run))
    moved = [one for one, result in zip(offsets, results, strict=True) if result.HasField("final_offset")]
    results += await target.copy_offsets(group_id, moved, final=True, single_run=run)
    return [error_of(one.error) for one in results if one.HasField("error")]


def may_pass(error: PenstockError) -> bool:
    """Return whether the refusal of an offset may be gone at the next attempt."""
    temporary_reasons = {Reason.MIRROR_FENCED, Reason.OFFSET_ABOVE_END, Reason.UNKNOWN_GROUP}
    return is_retriable(error) or is_unknown(error) or error.reason in temporary_reasons

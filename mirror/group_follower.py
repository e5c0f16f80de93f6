"""Keeps copying the committed offsets of consumer groups that still run at a mirror's source.

An offset is raised only after the group's *outputs*, the records that it wrote before that commit, are copied too (rule
78 of replication-rules.md). "Here" is the target cluster. A group has *moved* once it was handed over to the
target with its final offsets. An offset's `origin` here says who wrote it: the mirror, a move (FINAL), or a consumer.
The mirror never overwrites the last two kinds (KEPT_ORIGINS).
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from penstock.client.records import TopicPartition
from penstock.mirror.ends import OutputBarrier, PartitionCopy
from penstock.mirror.groups import (
    KEPT_ORIGINS,
    Offsets,
    TargetOffsets,
    copy_groups,
    fitting,
    may_pass,
    read_groups,
    set_back,
)
from penstock.mirror.partition import NEVER_MS
from penstock.mirror.source import NO_OFFSET, MirrorSource, SourceGroup, SourceOffset
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TargetTopic, TopicSelection
from penstock.protocol.errors import PenstockError
from penstock.v1.group_service_pb2 import OFFSET_ORIGIN_FINAL

RENEW_MS = 600_000
"""An offset that has not changed is copied again after this long, or `offsets_retention_ms` could delete it here."""
TOLERATED_ROUNDS = 3
"""A temporary error is raised once this many calls of `follow` in a row have had one."""
RUNS_TWICE = (
    "it has moved or committed here, but has members or other offsets at the source. "
    "Move it again, delete it on the side where it is not needed, or use --exclude-group"
)


class _Waiting(NamedTuple):
    """Offsets that were read at the source, and wait for their outputs."""

    read_ms: int
    offsets: dict[tuple[str, TopicPartition], int]
    """By group id and partition."""
    barrier: OutputBarrier


class GroupOffsetFollower:
    """The copier of all chosen groups' offsets."""

    def __init__(
        self, source: MirrorSource, target: MirrorTarget, topics: TopicSelection, groups: GroupSelection
    ) -> None:
        self.complete_ms = NEVER_MS
        """The offsets that groups had at this time are here, except for the groups in `left_out`."""
        self.left_out: list[str] = []
        """Why groups are not followed."""
        self.moved: list[str] = []
        """Groups that go on at the source although they have moved."""
        self._source = source
        self._target = target
        self._topics = topics
        self._groups = groups
        self._here = TargetOffsets(target, groups)
        self._tokens: set[str] = set()
        """The topics' write tokens at the last call. A token changes when another process takes its topic."""
        self._waiting: _Waiting | None = None
        self._stopped: dict[str, dict[TopicPartition, int]] = {}
        """The offsets of groups at the source when they were moved, or first seen to have committed here."""
        self._renew_ms = NEVER_MS
        self._failed_rounds = 0

    async def follow(self, topics: Collection[TargetTopic]) -> str:
        """Copy the offsets that have changed. Return what offsets read by an earlier call still wait for, or "".

        Raises the errors of both clusters, and a temporary refusal that has lasted for several calls.
        """
        now_ms, tokens = self._target.clock.monotonic_ms(), {topic.setting.token for topic in topics}
        renews = now_ms >= self._renew_ms
        if renews or self._tokens - tokens:  # then another process may have changed the offsets here
            self._here = TargetOffsets(self._target, self._groups)
        self._tokens, here = tokens, await self._here.read(topics)
        groups, limit_note = fitting(
            await read_groups(self._source, self._groups, topics, here), here, self._here.free_slots
        )
        changed = _changes(groups, here, renews=renews)
        self.moved = [one.group_id for one in groups if self._goes_on(one, here.get(one.group_id, {}))]
        self._stopped = {one.group_id: self._stopped[one.group_id] for one in groups if one.group_id in self._stopped}
        waiting = self._wait(groups, now_ms)
        waits_for = await waiting.barrier.settle(topics) if changed or self.moved else ""
        copies, safe_offsets = waiting.barrier.copies, {} if waits_for else waiting.offsets
        allowed = [_held_back(one, here.get(one.group_id, {}), safe_offsets, copies) for one in changed]
        errors = await self._copy(_changes(allowed, here, renews=renews), copies)
        refused = [f"group {name!r} is left out: {one.message}" for name, one in errors.items() if not may_pass(one)]
        self.left_out = [*set_back(groups, here, copies), *filter(None, [limit_note]), *sorted(refused)]
        self.left_out += [f"offsets of group {group_id!r} are not copied: {RUNS_TWICE}" for group_id in self.moved]
        if not waits_for:
            self._waiting = None
        if not self._failed_rounds:
            self._renew_ms = now_ms + RENEW_MS if renews else self._renew_ms
            self.complete_ms = self.complete_ms if waits_for else waiting.read_ms
        return waits_for if waiting.read_ms < now_ms else ""

    def _goes_on(self, group: SourceGroup, here: Offsets) -> bool:
        """Return whether a group that has moved or committed here has members at the source, or commits there."""
        kept = {at: one for at, one in here.items() if one.origin in KEPT_ORIGINS}
        if not kept:
            self._stopped.pop(group.group_id, None)
            return False
        stopped = self._stopped.setdefault(group.group_id, {})
        source_offsets = {at: group.offsets.get(at, NO_OFFSET).offset for at in kept}
        stopped |= {at: one.offset for at, one in kept.items() if one.origin == OFFSET_ORIGIN_FINAL}
        return group.members > 0 or any(
            # The source has an offset, and it differs from the one at which the group had stopped.
            0 <= offset != stopped.setdefault(at, offset)
            for at, offset in source_offsets.items()
        )

    async def _copy(
        self, groups: Sequence[SourceGroup], copies: dict[TopicPartition, PartitionCopy]
    ) -> dict[str, PenstockError]:
        """Copy the groups' offsets. Return an error for each group that failed."""
        for group_id in (*self.moved, *(one.group_id for one in groups)):
            self._here.forget(group_id)
        results = await copy_groups(self._target, groups, copies, final=False)
        errors = {one.group_id: one.error for one in results if one.error is not None}
        retriable_error = next(filter(may_pass, errors.values()), None)
        self._failed_rounds = 0 if retriable_error is None else self._failed_rounds + 1
        if retriable_error is not None and self._failed_rounds >= TOLERATED_ROUNDS:
            raise retriable_error
        return errors

    def _wait(self, groups: Sequence[SourceGroup], now_ms: int) -> _Waiting:
        """Return the offsets that wait at a barrier.

        Newer offsets do not replace them, or a copy that always lags would never pass the barrier.
        """
        offsets = {(one.group_id, at): offset.offset for one in groups for at, offset in one.offsets.items()}
        if self._waiting is None:
            self._waiting = _Waiting(now_ms, offsets, OutputBarrier(self._source, self._target, self._topics))
        else:  # a group whose offsets were reset writes its outputs again
            lowest = {key: min(offset, offsets[key]) for key, offset in self._waiting.offsets.items() if key in offsets}
            self._waiting = self._waiting._replace(offsets=lowest)
        return self._waiting


def _changes(groups: Iterable[SourceGroup], here: Mapping[str, Offsets], *, renews: bool) -> list[SourceGroup]:
    """Leave out the offsets that the target has or would not take, and groups that have no others."""
    changed_groups = []
    for group in groups:
        offsets = {
            at: one
            for at, one in group.offsets.items()
            if (present := here.get(group.group_id, {}).get(at)) is None
            or (present.origin not in KEPT_ORIGINS and (renews or one != (present.offset, present.metadata)))
        }
        changed_groups += [replace(group, offsets=offsets)] if offsets else []
    return changed_groups


def _held_back(
    group: SourceGroup,
    here: Offsets,
    safe: Mapping[tuple[str, TopicPartition], int],
    copies: Mapping[TopicPartition, PartitionCopy],
) -> SourceGroup:
    """Lower each offset to the highest that is known to have its outputs here.

    If no offset is known to be safe, the log's start is used, because a group without an offset might begin at the end.
    """
    offsets = {}
    for at, source_offset in group.offsets.items():
        if (copy := copies.get(at)) is not None and copy.bounds is not None:
            present = SourceOffset(copy.bounds.start)
            if at in here:
                present = SourceOffset(here[at].offset, here[at].metadata)
            highest = max(present, SourceOffset(safe.get((group.group_id, at), -1)))
            offsets[at] = source_offset if source_offset.offset <= highest.offset else highest
    return replace(group, offsets=offsets)

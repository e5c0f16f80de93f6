"""Evicts this node's idle groups for the cluster's limit of groups, or a prefix's quota (ADRs 21, 49).

Groups without offsets go while a limit is near. A group with offsets goes only for a new one that the limit has
refused, when that group's coordinator asks (`node/requests/group_eviction.py`). The functions are pure, and the class
runs on the loop thread. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import batched
from typing import NamedTuple

from penstock.internal.v1.group_room_pb2 import GroupRoomRequest, GroupRoomResponse, IdleGroup
from penstock.node.cluster.vitals.conditions import HealthCondition, of_removed_groups
from penstock.node.coordinators.group.coordinator import (
    EXPIRING_GROUPS,
    GroupCoordinator,
    GroupCoordinatorDependencies,
)
from penstock.node.coordinators.group.membership.core import MEMBER_ITEMS
from penstock.node.coordinators.group.offsets.usage import CROWDED_RETENTION_MS, DAY_MS, GroupUsage, Runs
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.count_limits import excess
from penstock.protocol.limits import MAX_GROUPS
from penstock.protocol.prefix_quotas import QuotaKey, prefix_of
from penstock.raft.metadata.image import OFFSETS_TOPIC, MetadataImage, offsets_index
from penstock.raft.metadata.prefix_usage import limited_prefixes

LOG = logging.getLogger("penstock.node.coordinators.group.eviction")
CHECK_MS = 30_000
REPORTED_MS = DAY_MS
"""For how long health tells of a removal."""
CLUSTER = ""
"""The cluster's limit is treated as that of the prefix with which all names begin."""


class Shortage(NamedTuple):
    """How many groups of a prefix must go, so that one of its refused groups fits, and so that all do."""

    for_one: int
    for_all: int


def _counts(image: MetadataImage) -> dict[str, tuple[int, int]]:
    """Return the groups and the limit of each prefix that has one. CLUSTER comes last."""
    prefixes = limited_prefixes(image, QuotaKey.GROUPS)
    used = Counter(prefix_of(name, prefixes) for name in (image.groups if prefixes else ()))
    found = {one: (used[one], image.prefix_quotas[one].limits[QuotaKey.GROUPS]) for one in prefixes}
    return found | {CLUSTER: (len(image.groups), MAX_GROUPS)}


def crowded_prefixes(image: MetadataImage) -> tuple[str, ...]:
    """Return the prefixes that are near their limits."""
    return tuple(prefix for prefix, (used, most) in _counts(image).items() if excess(used, most))


def shortages(image: MetadataImage, refused: Mapping[str, bool]) -> dict[str, Shortage]:
    """Return the prefixes whose limits refuse these new groups. `refused` says whether each is exempt from quotas.

    A group that its own quota refuses costs the neighbours nothing: a free place in its prefix is one in the cluster
    too.
    """
    counts, waiting = _counts(image), Counter[str]()
    full = sorted(prefix for prefix, (used, most) in counts.items() if prefix != CLUSTER and used >= most)
    for name, is_exempt in refused.items():
        if name not in image.groups:
            waiting[(None if is_exempt else prefix_of(name, full)) or CLUSTER] += 1
    return {
        prefix: Shortage(used - most + 1, used - most + waiting[prefix])
        for prefix, (used, most) in counts.items()
        if waiting[prefix] and used >= most
    }


def may_remove(usage: GroupUsage, now_ms: int, retention_ms: int) -> bool:
    """Return whether a group may be evicted. The operator's `retention_ms`, if any, is the least time for offsets."""
    if not usage.has_offsets:
        return usage.last_ms + CROWDED_RETENTION_MS <= now_ms
    return usage.runs is Runs.ONE and usage.is_abandoned(now_ms) and usage.last_ms + retention_ms <= now_ms


def _in_order(groups: Iterable[IdleGroup]) -> list[IdleGroup]:
    return sorted(groups, key=lambda group: (group.has_offsets, group.last_used_ms, group.group_id))


def choose_removals(removable: Collection[IdleGroup], shortage: Shortage) -> list[str]:
    """Choose groups without offsets, and then those that were idle longest. None if no new group would fit even so."""
    if len(removable) < shortage.for_one:
        return []
    return [group.group_id for group in _in_order(removable)[: shortage.for_all]]


class _Report(NamedTuple):
    """Groups that were removed with their offsets."""

    at_ms: int
    groups: int
    last: str
    prefix: str


class GroupEvictor:
    """The remover of one node's groups. `coordinators` returns that node's coordinators."""

    def __init__(
        self, coordinators: Callable[[], Iterable[GroupCoordinator]], dependencies: GroupCoordinatorDependencies
    ) -> None:
        self._coordinators = coordinators
        self._dependencies = dependencies
        self._check_ms = 0
        self._round: asyncio.Task[None] | None = None
        self._reports: deque[_Report] = deque()
        self._removing: set[str] = set()
        """The groups whose removal is under way. Several nodes may have chosen the same one."""

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        while self._reports and self._reports[0].at_ms + REPORTED_MS <= now_ms:
            self._reports.popleft()
        if (self._round is None or self._round.done()) and now_ms >= self._check_ms:
            self._check_ms = now_ms + CHECK_MS
            self._round = asyncio.get_running_loop().create_task(self._remove_empty())

    def conditions(self, node_id: int) -> Iterator[HealthCondition]:
        """Yield a warning if groups were removed with their offsets lately."""
        if self._reports:
            count, latest = sum(report.groups for report in self._reports), self._reports[-1]
            yield from of_removed_groups(node_id, count, latest.last, _limit(latest.prefix))

    def close(self) -> None:
        """The node stops."""
        if self._round is not None:
            self._round.cancel()

    async def answer(self, request: GroupRoomRequest) -> GroupRoomResponse:
        """Name the groups that would go first for a new one, or remove those that the asking node has chosen."""
        if not request.remove:
            return GroupRoomResponse(groups=_in_order(await self._removable((request.prefix,)))[: request.count])
        await self._remove(request.remove, lambda _: True, request.prefix)
        return GroupRoomResponse(metadata_version=self._dependencies.image().version)

    async def _remove_empty(self) -> None:
        """Remove the groups without offsets of the prefixes that are near their limits."""
        if crowded := crowded_prefixes(self._dependencies.image()):
            empty = [group.group_id for group in _in_order(await self._removable(crowded)) if not group.has_offsets]
            await self._remove(empty, lambda usage: not usage.has_offsets)

    def _may_remove(self, usage: GroupUsage) -> bool:
        """Nothing goes while the clock is not trusted (rule 30)."""
        now_ms = self._dependencies.wall.trusted_ms()
        return now_ms is not None and may_remove(usage, now_ms, self._dependencies.retention_ms)

    def _active(self) -> list[GroupCoordinator]:
        return [one for one in self._coordinators() if one.state is CoordinatorState.ACTIVE]

    async def _removable(self, prefixes: tuple[str, ...]) -> list[IdleGroup]:
        image, found = self._dependencies.image(), []
        for coordinator in self._active():
            for name in [one.group_id for one in image.groups_of(coordinator.index) if not one.members]:
                if name.startswith(prefixes):
                    await self._dependencies.pace.admit(MEMBER_ITEMS + coordinator.offset_count(name))
                    usage = coordinator.usage(name)
                    # A mirror would bring its copy back at once.
                    if usage is not None and self._may_remove(usage) and not coordinator.is_being_copied(name):
                        found.append(
                            IdleGroup(group_id=name, has_offsets=usage.has_offsets, last_used_ms=usage.last_ms)
                        )
        return found

    async def _remove(self, names: Sequence[str], may_go: Callable[[GroupUsage], bool], prefix: str = CLUSTER) -> None:
        """Remove those of these groups that still may go, and report the ones with offsets for `prefix`."""
        for batch in batched(names, EXPIRING_GROUPS, strict=False):
            usages = await asyncio.gather(*(self._remove_one(name, may_go) for name in batch))
            self._report([name for name, was in zip(batch, usages, strict=True) if was and was.has_offsets], prefix)

    async def _remove_one(self, name: str, may_go: Callable[[GroupUsage], bool]) -> GroupUsage | None:
        """Return how the group was used if it is, or may be, removed."""
        image = self._dependencies.image()
        index = offsets_index(name, len(image.topics[image.topic_ids[OFFSETS_TOPIC]].partitions))
        owner = next((one for one in self._active() if one.index == index), None)
        if owner is None or name in self._removing or (usage := owner.usage(name)) is None:
            return None
        self._removing.add(name)
        try:
            return usage if await owner.delete_if(name, lambda now: may_go(now) and self._may_remove(now)) else None
        finally:
            self._removing.remove(name)

    def _report(self, names: Sequence[str], prefix: str) -> None:
        if names:
            text = "%s is reached, so groups that were used once and then idle for 7 days go with their offsets: %s"
            LOG.warning(text, _limit(prefix), ", ".join(map(repr, names)))
            self._reports.append(_Report(monotonic_ms(), len(names), names[-1], prefix))


def _limit(prefix: str) -> str:
    return "the cluster's limit of groups" if prefix == CLUSTER else f"the quota of groups of the prefix {prefix!r}"

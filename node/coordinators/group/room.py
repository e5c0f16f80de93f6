"""Removes groups to make room, while the cluster or a prefix is near its limit of groups (ADRs 21, 49).

Each node chooses among the groups that it coordinates, and removes only its share of the excess. `choose_removals` is
pure. The rest runs on the loop thread. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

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
from penstock.raft.metadata.image import OFFSETS_TOPIC, MetadataImage
from penstock.raft.metadata.prefix_usage import limited_prefixes

LOG = logging.getLogger("penstock.node.coordinators.group.room")
CHECK_MS = 30_000
FULL_CHECK_MS = 500
"""At a limit, a round also begins this soon after groups have come or gone. New groups wait for it."""
REPORTED_MS = DAY_MS
"""For how long health tells of a removal."""
CLUSTER = ""
"""The cluster's limit is treated as that of the prefix with which all names begin."""


class Removal(NamedTuple):
    """A group that makes room, and the prefix for which it does."""

    group_id: str
    prefix: str


def excesses(image: MetadataImage) -> dict[str, int]:
    """Return how many groups should go, for each prefix that is near its limit. CLUSTER comes last."""
    prefixes = limited_prefixes(image, QuotaKey.GROUPS)
    used = Counter(prefix_of(name, prefixes) for name in (image.groups if prefixes else ()))
    found = {one: excess(used[one], image.prefix_quotas[one].limits[QuotaKey.GROUPS]) for one in prefixes}
    found[CLUSTER] = excess(len(image.groups), MAX_GROUPS)
    return {prefix: count for prefix, count in found.items() if count}


def is_at_limit(image: MetadataImage) -> bool:
    """Return whether the cluster or a prefix has no room for another group."""
    prefixes = limited_prefixes(image, QuotaKey.GROUPS)
    used = Counter(prefix_of(name, prefixes) for name in (image.groups if prefixes else ()))
    is_full = any(used[one] >= image.prefix_quotas[one].limits[QuotaKey.GROUPS] for one in prefixes)
    return is_full or len(image.groups) >= MAX_GROUPS


def may_remove(usage: GroupUsage, now_ms: int, retention_ms: int) -> bool:
    """Return whether a group may make room. The operator's `retention_ms`, if any, is the least time for offsets."""
    if not usage.has_offsets:
        return usage.last_ms + CROWDED_RETENTION_MS <= now_ms
    return usage.runs is Runs.ONE and usage.is_abandoned(now_ms) and usage.last_ms + retention_ms <= now_ms


def choose_removals(removable: Mapping[str, GroupUsage], wanted: Mapping[str, int]) -> list[Removal]:
    """Choose all groups without offsets, and then those that were idle longest, until each prefix has its number."""
    ordered = sorted(removable, key=lambda name: (removable[name].has_offsets, removable[name].last_ms, name))
    chosen: dict[str, str] = {}
    for prefix, count in wanted.items():
        names = [name for name in ordered if name.startswith(prefix)]
        missing = count - sum(name in chosen for name in names)
        for place, name in enumerate([name for name in names if name not in chosen]):
            if place < missing or not removable[name].has_offsets:
                chosen[name] = prefix
    return [Removal(name, chosen[name]) for name in ordered if name in chosen]


class _Report(NamedTuple):
    """Groups that were removed with their offsets."""

    at_ms: int
    groups: int
    example: Removal


class GroupRoomMaker:
    """The remover of one node's groups. `coordinators` returns that node's coordinators."""

    def __init__(
        self, coordinators: Callable[[], Iterable[GroupCoordinator]], dependencies: GroupCoordinatorDependencies
    ) -> None:
        self._coordinators = coordinators
        self._dependencies = dependencies
        self._check_ms = self._full_check_ms = 0
        self._seen: object = None
        """The groups, quotas and coordinators at the last check for a limit that is reached."""
        self._round: asyncio.Task[None] | None = None
        self._reports: deque[_Report] = deque()

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        while self._reports and self._reports[0].at_ms + REPORTED_MS <= now_ms:
            self._reports.popleft()
        if (self._round is None or self._round.done()) and (now_ms >= self._check_ms or self._has_filled(now_ms)):
            self._check_ms = now_ms + CHECK_MS
            self._round = asyncio.get_running_loop().create_task(self._make_room())

    def _has_filled(self, now_ms: int) -> bool:
        """Return whether a limit is reached, and a round may find more than the last. Every node sees that itself."""
        if now_ms < self._full_check_ms:
            return False
        self._full_check_ms, image = now_ms + FULL_CHECK_MS, self._dependencies.image()
        active = [one.index for one in self._coordinators() if one.state is CoordinatorState.ACTIVE]
        former, self._seen = self._seen, (list(image.groups), image.prefix_quotas, active)
        return self._seen != former and is_at_limit(image)

    def conditions(self, node_id: int) -> Iterator[HealthCondition]:
        """Yield a warning if groups were removed with their offsets lately."""
        if self._reports:
            count, (group_id, prefix) = sum(report.groups for report in self._reports), self._reports[-1].example
            yield from of_removed_groups(node_id, count, group_id, _limit(prefix))

    def close(self) -> None:
        """The node stops."""
        if self._round is not None:
            self._round.cancel()

    async def _make_room(self) -> None:
        """Remove groups, unless the clock is not trusted (rule 30)."""
        image, now_ms = self._dependencies.image(), self._dependencies.wall.trusted_ms()
        coordinators = [one for one in self._coordinators() if one.state is CoordinatorState.ACTIVE]
        if now_ms is None or not coordinators or not (crowded := excesses(image)):
            return
        is_removable = partial(may_remove, now_ms=now_ms, retention_ms=self._dependencies.retention_ms)
        removable, owners, prefixes = {}, {}, tuple(crowded)
        for coordinator in coordinators:
            for name in [one.group_id for one in image.groups_of(coordinator.index) if not one.members]:
                if name.startswith(prefixes):
                    await self._dependencies.pace.admit(MEMBER_ITEMS + coordinator.offset_count(name))
                    usage = coordinator.usage(name)
                    # A mirror would bring its copy back at once.
                    if usage is not None and is_removable(usage) and not coordinator.is_being_copied(name):
                        removable[name], owners[name] = usage, coordinator
        partitions = len(image.topics[image.topic_ids[OFFSETS_TOPIC]].partitions)
        shares = {prefix: -(-count * len(coordinators) // partitions) for prefix, count in crowded.items()}
        removals = choose_removals(removable, shares)
        for first in range(0, len(removals), EXPIRING_GROUPS):
            crowded = excesses(self._dependencies.image())
            batch = [one for one in removals[first : first + EXPIRING_GROUPS] if one.prefix in crowded]
            are_gone = await asyncio.gather(*(owners[name].delete_if(name, is_removable) for name, _ in batch))
            gone = [one for one, is_gone in zip(batch, are_gone, strict=True) if is_gone]
            self._report([one for one in gone if removable[one.group_id].has_offsets])

    def _report(self, removals: Sequence[Removal]) -> None:
        for prefix in sorted({one.prefix for one in removals}):
            names = ", ".join(repr(one.group_id) for one in removals if one.prefix == prefix)
            text = (
                "%s is near, so groups that were used once and then idle for 7 days are removed with their offsets: %s"
            )
            LOG.warning(text, _limit(prefix), names)
        if removals:
            self._reports.append(_Report(monotonic_ms(), len(removals), removals[-1]))


def _limit(prefix: str) -> str:
    return "the cluster's limit of groups" if prefix == CLUSTER else f"the quota of groups of the prefix {prefix!r}"

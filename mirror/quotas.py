"""Makes the quotas of prefixes follow those of a Penstock source. "Here" is the target.

A copy remembers its origin: the source's id and the prefix there. A change by anybody else ends that, and the metadata
lets a mirror change only quotas of its own origin. So a quota that was set here is never overwritten or removed. What
cannot be copied is said, and stops nothing else.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic, TopicSelection
from penstock.protocol.errors import PenstockError
from penstock.protocol.prefix_quotas import overlapping_prefix
from penstock.protocol.wording import some
from penstock.v1.quota_service_pb2 import ListPrefixQuotasResponse

_PARTIAL = (
    "the source hides the quotas of some prefixes from this user. They are not copied, and no copied quota is removed. "
    "To change that, give the user DESCRIBE_CONFIGS on the cluster there"
)


class MirroredTopics(NamedTuple):
    """What a mirror knows of the topics of both clusters."""

    cluster_id: str
    """The source's."""
    selection: TopicSelection
    names: Mapping[str, str]
    """The topics that are copied: their names here, by their names at the source."""
    present: Mapping[str, TargetTopic]
    """All topics here."""


class PrefixLimits(NamedTuple):
    """A prefix's quota. As a change, one without limits is a removal."""

    prefix: str
    limits: dict[str, int]
    origin: str


@dataclass(slots=True)
class QuotaPlan:
    """The changes here, removals first, and a sentence for each thing that is not copied."""

    changes: list[PrefixLimits] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class QuotaFollower:
    """The task that copies the quotas after each comparison of the topics. `tell` hears of each problem once."""

    def __init__(self, source: MirrorSource, target: MirrorTarget, tell: Callable[[str], None]) -> None:
        self.is_possible = isinstance(source, PenstockSource)
        self._source = source
        self._target = target
        self._tell = tell
        self._latest: asyncio.Queue[MirroredTopics] = asyncio.Queue(1)

    def follow_soon(self, topics: MirroredTopics) -> None:
        """Have the quotas compared, without waiting for it."""
        if self._latest.full():
            self._latest.get_nowait()
        self._latest.put_nowait(topics)

    async def run(self) -> None:
        """Follow until it is cancelled."""
        told: list[str] = []
        while True:
            done = await copy_quotas(self._source, self._target, await self._latest.get(), validate_only=False)
            for text in (*map(_change_text, done.changes), *(note for note in done.notes if note not in told)):
                self._tell(text)
            told = done.notes


def _change_text(change: PrefixLimits) -> str:
    limits = " ".join(f"{key}={limit}" for key, limit in change.limits.items())
    return f"the quota of prefix {change.prefix!r} is {limits or 'removed'}, as at the source"


async def copy_quotas(
    source: MirrorSource, target: MirrorTarget, topics: MirroredTopics, *, validate_only: bool
) -> QuotaPlan:
    """Make the changes, and return those that were made. The errors of both clusters become notes."""
    try:
        plan = await _plan(source, target, topics)
    except PenstockError as error:
        return QuotaPlan(notes=[f"cannot compare the quotas of prefixes; trying again: {error.message}"])
    done = QuotaPlan(notes=plan.notes)
    for change in plan.changes:
        try:
            await target.copy_quota(*change, validate_only=validate_only)
        except PenstockError as error:
            done.notes.append(f"the quota of prefix {change.prefix!r} is not copied: {error.message}")
        else:
            done.changes.append(change)
    return done


async def _plan(source: MirrorSource, target: MirrorTarget, topics: MirroredTopics) -> QuotaPlan:
    if not isinstance(source, PenstockSource):
        return QuotaPlan()
    return plan_quotas(await source.admin.prefix_quotas(), await target.prefix_quotas(), topics)


# ---- Which quotas the target needs. Pure.


def plan_quotas(there: ListPrefixQuotasResponse, here: ListPrefixQuotasResponse, topics: MirroredTopics) -> QuotaPlan:
    """Compare the quotas of both clusters. A prefix with a promoted topic is in use here, and stays as it is.

    A copy follows its origin whatever the selection is, because several processes may share the source's topics.
    """
    source = {f"{topics.cluster_id} {one.prefix}": one for one in _by_prefix(there).values()}
    present, plan = _by_prefix(here), QuotaPlan(notes=[_PARTIAL] if there.is_partial else [])
    promoted = [name for name, topic in topics.present.items() if topic.is_promoted]
    for copy in present.values():
        limits = source[copy.origin].limits if copy.origin in source else {}
        is_known = copy.origin.startswith(f"{topics.cluster_id} ") and (limits or not there.is_partial)
        if is_known and limits != copy.limits and not any(name.startswith(copy.prefix) for name in promoted):
            plan.changes.append(copy._replace(limits=limits))
    taken = present.keys() - {change.prefix for change in plan.changes if not change.limits}
    for origin, quota in source.items():
        for prefix in _prefixes_here(quota.prefix, topics, plan.notes):
            wanted = PrefixLimits(prefix, quota.limits, origin)
            if prefix in present:
                plan.notes += _difference(present[prefix], wanted)
            elif why := _obstacle(prefix, taken, topics):
                plan.notes.append(f"the quota of prefix {prefix!r} is not copied: {why}")
            else:
                plan.changes.append(wanted)
                taken.add(prefix)
    plan.changes.sort(key=lambda change: bool(change.limits))
    return plan


def _by_prefix(answer: ListPrefixQuotasResponse) -> dict[str, PrefixLimits]:
    quotas: dict[str, PrefixLimits] = {}
    for one in answer.quotas:
        quotas.setdefault(one.prefix, PrefixLimits(one.prefix, {}, one.mirror_origin)).limits[one.key] = one.limit
    return quotas


def _prefixes_here(prefix: str, topics: MirroredTopics, notes: list[str]) -> list[str]:
    """Return the prefixes that get a quota of the source. Text that is put in front of a topic is put before it."""
    prefixes, lost = {prefix} if topics.selection.wants(prefix) else set(), []
    for name, here in topics.names.items():
        if not name.startswith(prefix):
            continue
        if here.startswith(prefix):
            prefixes.add(prefix)
        elif here.endswith(name):
            prefixes.add(here.removesuffix(name) + prefix)
        else:
            lost.append(here)
    if lost:
        notes.append(f"the quota of prefix {prefix!r} does not cover these renamed topics: {some(sorted(lost))}")
    return sorted(prefixes)


def _difference(existing: PrefixLimits, wanted: PrefixLimits) -> Iterator[str]:
    if existing.origin != wanted.origin and existing.limits != wanted.limits:
        how = "copied from elsewhere" if existing.origin else "set here"
        yield f"the quota of prefix {existing.prefix!r} differs from the source's. It was {how}, and stays as it is"


def _obstacle(prefix: str, taken: set[str], topics: MirroredTopics) -> str:
    """Return why a prefix gets no quota. A new one must not stop programs that write to this cluster's own topics."""
    if prefix in taken:
        return "it is the name here of two prefixes of the source"
    if other := overlapping_prefix(prefix, taken):
        return f"it overlaps {other!r}, which has a quota here"
    own = sorted(name for name, topic in topics.present.items() if name.startswith(prefix) and not topic.mirror)
    return f"it would limit topics that are not mirrored: {some(own)}. `penstock quota set` does that" if own else ""

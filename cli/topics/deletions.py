"""Estimates how much a topic's new retention or compaction settings would delete, so `penstock topic alter` can warn.

The estimate is an upper bound. It reads no records, and only asks the leaders for offsets and sizes.
"""

from dataclasses import asdict, dataclass, field, replace
from math import inf
from typing import Any, NamedTuple

from penstock.cli.common.times import offsets_at
from penstock.cli.topics.readers import RecordDeletion
from penstock.client import Admin, PenstockError, Timestamp, TopicConfig, TopicDescription
from penstock.client.checks import MAX_OFFSET
from penstock.client.clock import SystemClock
from penstock.client.places import Place
from penstock.protocol.limits import MAX_DURATION_MS
from penstock.protocol.retention_limits import WRONG_STATES, RetentionLimits, is_event_store, loses_events

MARGIN_MS = 60_000
"""Records that expire within this time count too, because an answer takes a while and clocks differ."""


class DeletionWarning(NamedTuple):
    """A warning of what a change of settings deletes, as text and as a JSON object."""

    text: str
    document: dict[str, Any]


def _binding(present: TopicDescription, planned: TopicDescription) -> TopicConfig:
    """Return the present settings without the defaults that the change names. Those have kept what queues need."""
    named = set(present.default_retention.settings).difference(planned.default_retention.settings)
    config = replace(present.config, retention_ms=None) if "retention_ms" in named else present.config
    return replace(config, retention_bytes=0) if "retention_bytes" in named else config


def _limits(config: TopicConfig) -> RetentionLimits:
    return RetentionLimits.of(asdict(config))


def _cutoff_ms(age_ms: float) -> int:
    """Return the time before which records have this age, or will have soon."""
    return max(0, SystemClock().wall_ms() - int(min(age_ms, MAX_DURATION_MS)) + MARGIN_MS)


async def _has_records(admin: Admin, topic: TopicDescription) -> bool:
    partitions = [one.partition for one in topic.partitions]
    starts = await offsets_at(admin, topic.name, "earliest", partitions)
    return starts != await offsets_at(admin, topic.name, "latest", partitions, "read_uncommitted")


@dataclass(slots=True)
class DeletionEstimate:
    """What the `planned` settings of a topic delete beyond what its present ones do."""

    planned: TopicDescription
    _lines: list[str] = field(default_factory=list)
    _stats: dict[str, int | None] = field(default_factory=lambda: {"records": None, "bytes": None})
    _why_unknown: str = ""
    _before: dict[int, int] = field(default_factory=dict)
    _finished: bool = False
    has_finishable: bool = False
    """Whether the topic has records that go sooner once its queues have finished them."""
    deletes_events: bool = False
    """Whether records of an event store may go, at once or in time. It does not matter who has read them."""

    @classmethod
    async def of(cls, admin: Admin, planned: TopicDescription) -> DeletionEstimate:
        """Make the estimate. Errors of the cluster are not raised: the warning then says that the amount is unknown."""
        estimate = cls(planned)
        if _limits(replace(planned.config, mirror="", restoring="")).keeps_all:
            return estimate
        try:
            present = _binding(await admin.describe_topic(planned.name), planned)
        except PenstockError as error:
            estimate._why_unknown, estimate.deletes_events = error.message, planned.config.key_index
            return estimate
        estimate.deletes_events = loses_events(asdict(present), asdict(planned.config)) or (
            is_event_store(asdict(present)) and _limits(planned.config).keeps_less_than(_limits(present))
        )
        try:
            await estimate._compare(admin, present)
            if estimate.deletes_events and all(one.leader is not None for one in planned.partitions):
                estimate.deletes_events = await _has_records(admin, planned)
        except PenstockError as error:
            estimate._why_unknown = error.message
        return estimate

    @property
    def warning(self) -> DeletionWarning | None:
        """The warning, or None if nothing more is deleted."""
        name, why = self.planned.name, self._why_unknown
        lines = [f"this change deletes from topic {name} {line}" for line in self._lines]
        lines += [f"it is not known how much this change deletes from topic {name}: {why}"] if why else []
        if self.deletes_events:
            lines.append(f"topic {name} has key_index: once records are deleted or compacted, {WRONG_STATES}")
        return DeletionWarning("\n".join(lines), {"deletes": {**self._stats, "is_known": not why}}) if lines else None

    @property
    def deletes_any(self) -> bool:
        """Whether records may go that the topic has, whatever its queues do."""
        return bool(self._why_unknown or self._stats["records"] or self._stats["bytes"])

    @property
    def records(self) -> RecordDeletion:
        """The records that may go."""
        return RecordDeletion(None if self._why_unknown else self._before, self._finished)

    async def _compare(self, admin: Admin, present: TopicConfig) -> None:
        new, old = _limits(self.planned.config), _limits(present)
        if not new.keeps_less_than(old):
            return
        ms, old_ms, lag_ms = new.age_ms, old.age_ms, new.shortened_lag_ms(old)
        self._finished = new.finished_ms < old.finished_ms
        self._lines += ["what its queues have finished, even if a group has not read it"] * self._finished
        leaders = {one.partition: one.leader for one in self.planned.partitions if one.leader is not None}
        if offline := len(self.planned.partitions) - len(leaders):
            self._why_unknown = f"{offline} partition(s) have no leader, and may lose all records"
        if self._finished:
            starts = await offsets_at(admin, self.planned.name, "earliest", leaders)
            self.has_finishable = starts != await offsets_at(admin, self.planned.name, "latest", leaders)
        if new.compacts and not old.compacts:
            await self._count_records(admin, leaders, "latest", "all but the latest of each key")
        elif ms < old_ms or lag_ms < inf:
            cutoff_ms = self.planned.retention_pause.first_kept(_cutoff_ms(ms)) if ms < old_ms else 0
            how = "by their age" if _cutoff_ms(lag_ms) <= max(0, cutoff_ms) else "by compacting them sooner"
            await self._count_records(admin, leaders, Timestamp(max(cutoff_ms, _cutoff_ms(lag_ms))), how)
        if new.size < old.size:
            await self._count_bytes(admin, leaders, int(new.size), has_age_limit=ms < inf)

    async def _count_records(self, admin: Admin, leaders: dict[int, int], first_kept: Place, how: str) -> None:
        positions: tuple[Place, ...] = "earliest", first_kept, "latest"
        starts, self._before, ends = [await offsets_at(admin, self.planned.name, at, leaders) for at in positions]
        count = self._stats["records"] = sum(self._before[index] - starts[index] for index in leaders)
        if count > 0:
            self._lines.append(f"up to {count:,} of {sum(ends.values()) - sum(starts.values()):,} records, {how}")

    async def _count_bytes(self, admin: Admin, leaders: dict[int, int], limit: int, *, has_age_limit: bool) -> None:
        nodes = await admin.list_logs(leaders.values(), topics=[self.planned.name])
        logs = [log for one in nodes for log in one.logs if leaders.get(log.partition) == one.node_id]
        sizes = {log.partition: log.total_bytes for log in logs}
        # Sizes tell no offsets, so any record of a partition that is too large may go.
        self._before |= {index: MAX_OFFSET for index, size in sizes.items() if size > limit}
        count = self._stats["bytes"] = sum(max(0, size - limit) for size in sizes.values())
        if count > 0:
            more = ", and what is older than retention_ms behind them" if has_age_limit else ""
            self._lines.append(f"up to {count:,} of {sum(sizes.values()):,} bytes, by the size of the partitions{more}")
        if len(sizes) < len(leaders):
            self._why_unknown = f"no leader tells the size of {len(self.planned.partitions) - len(sizes)} partition(s)"

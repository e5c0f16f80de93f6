"""Estimates how much a topic's new retention or compaction settings would delete, so `penstock topic alter` can warn.

The estimate is an upper bound. It reads no records, and only asks the leaders for offsets and sizes.
"""

from math import inf
from typing import Any, NamedTuple

from penstock.client import Admin, PenstockError, Timestamp, TopicConfig, TopicDescription
from penstock.client.cli.common.times import offsets_at
from penstock.client.clock import SystemClock
from penstock.client.places import Place
from penstock.protocol.limits import MAX_DURATION_MS

MARGIN_MS = 60_000
"""Records that expire within this time count too, because an answer takes a while and clocks differ."""


class DeletionWarning(NamedTuple):
    """A warning of what a change of settings deletes, as text and as a JSON object."""

    text: str
    document: dict[str, Any]


def _limits(config: TopicConfig) -> tuple[float, float, float, bool]:
    """Return the effective retention_ms, retention_bytes and finished_retention_ms, and whether compaction is on."""
    policy = "" if config.restoring else config.cleanup_policy
    if "delete" not in policy or config.mirror:
        return inf, inf, inf, "compact" in policy
    finished_ms = inf if config.finished_retention_ms is None else config.finished_retention_ms
    return config.retention_ms or inf, config.retention_bytes or inf, finished_ms, "compact" in policy


async def deletions_by(admin: Admin, planned: TopicDescription) -> DeletionWarning | None:
    """Return a warning of what the `planned` settings delete, or None if they delete no more than the present ones.

    Errors of the cluster are not raised: the warning then says that the amount is not known.
    """
    (ms, size, finished_ms, compacts), name = _limits(planned.config), planned.name
    if (ms, size, finished_ms, compacts) == (inf, inf, inf, False):
        return None
    leaders = {one.partition: one.leader for one in planned.partitions if one.leader is not None}
    lines: list[str] = []
    figures: dict[str, Any] = {"records": None, "bytes": None, "is_known": len(leaders) == len(planned.partitions)}
    why = f"{len(planned.partitions) - len(leaders)} partition(s) have no leader, and may lose all records"
    try:
        old_ms, old_size, old_finished_ms, was_compacted = _limits((await admin.describe_topic(name)).config)
        lines += ["what its queues have finished, even if a group has not read it"] * (finished_ms < old_finished_ms)
        if not ((starts_compacting := compacts and not was_compacted) or ms < old_ms or size < old_size or lines):
            return None
        if starts_compacting or ms < old_ms:
            cutoff = Timestamp(max(0, SystemClock().wall_ms() - int(min(ms, MAX_DURATION_MS)) + MARGIN_MS))
            positions: tuple[Place, ...] = "earliest", "latest" if starts_compacting else cutoff, "latest"
            starts, kept, ends = [await offsets_at(admin, name, position, leaders) for position in positions]
            count = figures["records"] = sum(kept[index] - starts[index] for index in leaders)
            how = "all but the latest of each key" if starts_compacting else "by their age"
            lines += [f"up to {count:,} of {sum(ends.values()) - sum(starts.values()):,} records, {how}"] * (count > 0)
        if size < old_size:
            nodes = await admin.list_logs(leaders.values(), topics=[name])
            logs = [log for one in nodes for log in one.logs if leaders.get(log.partition) == one.node_id]
            sizes = [log.size_bytes + log.tier_bytes for log in logs]
            count = figures["bytes"] = sum(max(0, one - int(size)) for one in sizes)
            more = ", and what is older than retention_ms behind them" if ms < inf else ""
            lines += [f"up to {count:,} of {sum(sizes):,} bytes, by the size of the partitions{more}"] * (count > 0)
            if len(sizes) < len(leaders):
                unsized = len(planned.partitions) - len(sizes)
                figures["is_known"], why = False, f"no leader tells the size of {unsized} partition(s)"
    except PenstockError as error:
        figures["is_known"], why = False, error.message
    lines = [f"this change deletes from topic {name} {line}" for line in lines]
    lines += [] if figures["is_known"] else [f"it is not known how much this change deletes from topic {name}: {why}"]
    return DeletionWarning("\n".join(lines), {"deletes": figures}) if lines else None

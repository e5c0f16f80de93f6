"""Formats consumer groups for `penstock group`, as table rows, lines and JSON documents. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import Any

from penstock.cli.common.output import Cell, OutputTable, error_document, printable
from penstock.cli.common.times import duration_text, time_text
from penstock.client import (
    GroupDescription,
    GroupLag,
    GroupPartitionDescription,
    GroupSummary,
    MemberDescription,
    MemberPartitionDescription,
    OffsetReset,
)
from penstock.protocol.wording import counted

SHORT_ID = 8
"""Length to which a member's id is shortened where it follows the client's name."""
PARTITION_COLUMNS = ("topic", "partition", "owner", "committed", "end", "lag", "lag_time", "note")

MEMBER_COLUMNS = (
    *("member", "instance", "client", "host", "joined", "subscribed"),
    *("partitions", "coming", "giving_up"),
)
LAG_COLUMNS = ("group", "state", "topic", "partitions", "unknown", "lag", "lag_time", "held_back")
GROUP_COLUMNS = ("group", "state", "members", "generation", "assignor", "coordinator")


def named(member_id: str, client_id: str, instance_id: str | None = None) -> str:
    """Return a short name for a member: its instance id, or else its client id and the start of its member id."""
    if instance_id:
        return instance_id
    return f"{client_id}/{member_id[:SHORT_ID]}" if client_id else member_id


def ranges(partitions: Iterable[tuple[str, int]]) -> str | None:
    """Return partitions as `orders[0-3,7] refunds[1]`; None if there are none."""
    by_topic: dict[str, list[int]] = {}
    for topic, partition in sorted(partitions):
        by_topic.setdefault(topic, []).append(partition)
    return " ".join(f"{topic}[{_runs(indexes)}]" for topic, indexes in by_topic.items()) or None


def _runs(indexes: Sequence[int]) -> str:
    runs: list[list[int]] = []
    for index in indexes:
        if runs and index == runs[-1][-1] + 1:
            runs[-1][1:] = [index]
        else:
            runs.append([index])
    return ",".join("-".join(map(str, run)) for run in runs)


def lag_text(lag: GroupLag) -> str:
    """Return a group's lag as text."""
    if not lag.partitions:
        return "no partitions"
    if lag.offsets is None:
        return "lag unknown"
    time = f" ({duration_text(lag.time_ms)})" if lag.time_ms else ""
    unknown = f", unknown in {lag.unknown} of its partitions" if lag.unknown else ""
    held_back = f", {lag.held_back:,} more held back by open transactions" if lag.held_back else ""
    return f"lag {lag.offsets:,}{time}{held_back}{unknown}"


def groups_table(groups: Sequence[GroupSummary]) -> OutputTable:
    """Return a table with a row for each group."""
    return OutputTable(GROUP_COLUMNS, [tuple(summary_document(group).values()) for group in groups])


def summary_document(group: GroupSummary | GroupDescription) -> dict[str, Any]:
    """Return a group as a JSON object for a list."""
    members = group.members if isinstance(group, GroupSummary) else len(group.members)
    return {
        "group_id": group.group_id,
        "state": group.state,
        "members": members,
        "generation": group.generation,
        "assignor": group.assignor,
        "coordinator": group.coordinator,
    }


def head_lines(group: GroupDescription) -> list[str]:
    """Return the lines that are shown above a group's tables."""
    coordinator = "no coordinator" if group.coordinator is None else f"coordinator node {group.coordinator}"
    facts = [printable(group.group_id), group.state, counted(len(group.members), "member")]
    facts += [f"generation {group.generation}"]
    facts += [group.assignor] if group.assignor is not None else []
    lines = ["  ".join([*facts, coordinator, lag_text(group.lag)])]
    if group.last_rebalance_ms is not None:
        lines.append(f"  last rebalance {time_text(group.last_rebalance_ms)}: {printable(group.last_rebalance_cause)}")
    return lines


def members_table(members: Sequence[MemberDescription], *, exact: bool) -> OutputTable:
    """Return a table with a row for each member. With `exact`, times are in ms, for programs."""
    rows: list[Sequence[Cell]] = []
    for one in members:
        subscribed = " ".join([*one.topics, *([f"/{one.pattern}/"] if one.pattern is not None else [])])
        joined: Cell = one.joined_ms if exact else time_text(one.joined_ms)
        if not one.joined_ms and not subscribed:  # a member that assigns the work itself: neither is known
            joined = None
        held = [part for part in one.partitions if part.owned and not part.revoked]
        incoming = [part for part in one.partitions if not part.owned]
        revoked = [part for part in one.partitions if part.owned and part.revoked]
        range_cells = [ranges((part.topic, part.partition) for part in some) for some in (held, incoming, revoked)]
        names = (one.member_id, one.instance_id, one.client_id or None, one.host or None)
        rows.append((*names, joined, subscribed or None, *range_cells))
    return OutputTable(MEMBER_COLUMNS, rows)


def partitions_table(group: GroupDescription, *, exact: bool) -> OutputTable:
    """Return a table with a row for each partition of a group. With `exact`, ids are complete and times are in ms."""
    names = {one.member_id: named(one.member_id, one.client_id, one.instance_id) for one in group.members}
    moves = _moves(group.members)
    rows: list[Sequence[Cell]] = []
    for one in group.partitions:
        note = str(one.error) if one.error is not None else None
        next_owner = moves.get((one.topic_id, one.partition))
        if note is None and next_owner is not None:
            note = f"to {next_owner if exact else names[next_owner]}"
        if note is None and one.held_back:
            note = f"{one.held_back} held back by an open transaction"
        owner = one.member_id if exact or one.member_id is None else names.get(one.member_id, one.member_id)
        time: Cell = one.lag_time_ms if exact or one.lag_time_ms is None else duration_text(one.lag_time_ms)
        committed = None if one.committed is None else one.committed.offset
        rows.append((one.topic, one.partition, owner, committed, one.log_end_offset, one.lag, time, note))
    return OutputTable(PARTITION_COLUMNS, rows)


def _moves(members: Sequence[MemberDescription]) -> dict[tuple[bytes, int], str]:
    """Return the next owner of each partition that is being moved."""
    return {(p.topic_id, p.partition): one.member_id for one in members for p in one.partitions if not p.owned}


def by_topic(group: GroupDescription) -> dict[str, GroupLag]:
    """Return the group's lag in each topic."""
    topics: dict[str, list[GroupPartitionDescription]] = {}
    for one in group.partitions:
        topics.setdefault(one.topic, []).append(one)
    return {topic: GroupLag.of(partitions) for topic, partitions in topics.items()}


def lag_table(groups: Sequence[GroupDescription], *, exact: bool) -> OutputTable:
    """Return a table with a row for each topic of each group. With `exact`, times are in ms, for programs."""
    rows: list[Sequence[Cell]] = []
    for group in groups:
        for topic, lag in by_topic(group).items():
            time: Cell = lag.time_ms if exact or lag.time_ms is None else duration_text(lag.time_ms)
            rows.append(
                (group.group_id, group.state, topic, lag.partitions, lag.unknown, lag.offsets, time, lag.held_back)
            )
    return OutputTable(LAG_COLUMNS, rows)


def lag_document(group: GroupDescription) -> dict[str, Any]:
    """Return a group's lag as a JSON object."""
    topics = [{"topic": topic, **_lag_fields(lag)} for topic, lag in by_topic(group).items()]
    return {"group_id": group.group_id, "state": group.state, **_lag_fields(group.lag), "topics": topics}


def _lag_fields(lag: GroupLag) -> dict[str, Any]:
    return {
        "partitions": lag.partitions,
        "partitions_unknown": lag.unknown,
        "lag": lag.offsets,
        "lag_time_ms": lag.time_ms,
        "held_back": lag.held_back,
    }


def member_document(member: MemberDescription) -> dict[str, Any]:
    """Return a member as a JSON object."""
    document = asdict(member)
    document["topics"] = list(member.topics)
    document["partitions"] = [_member_partition_document(one) for one in member.partitions]
    return document


def _member_partition_document(one: MemberPartitionDescription) -> dict[str, Any]:
    return {"topic": one.topic, "partition": one.partition, "owned": one.owned, "revoked": one.revoked}


def partition_document(one: GroupPartitionDescription) -> dict[str, Any]:
    """Return a partition of a group as a JSON object."""
    document: dict[str, Any] = {
        "topic": one.topic,
        "partition": one.partition,
        "member_id": one.member_id,
        "committed": None if one.committed is None else one.committed._asdict(),
        "log_start_offset": one.log_start_offset,
        "log_end_offset": one.log_end_offset,
        "lag": one.lag,
        "lag_time_ms": one.lag_time_ms,
        "held_back": one.held_back,
    }
    if one.error is not None:
        document["error"] = error_document(one.error)
    return document


def group_document(group: GroupDescription) -> dict[str, Any]:
    """Return a group as a JSON object."""
    return {
        **summary_document(group),
        "last_rebalance_cause": group.last_rebalance_cause,
        "last_rebalance_ms": group.last_rebalance_ms,
        "members": [member_document(one) for one in group.members],
        "partitions": [partition_document(one) for one in group.partitions],
        "total": _lag_fields(group.lag),
    }


def reset_document(one: OffsetReset) -> dict[str, Any]:
    """Return a moved offset as a JSON object."""
    document: dict[str, Any] = {
        "topic": one.topic,
        "partition": one.partition,
        "former_offset": one.previous_offset,
        "offset": one.offset,
    }
    if one.error is not None:
        document["error"] = error_document(one.error)
    return document

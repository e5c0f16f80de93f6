"""`penstock group`: consumer groups with their members, lag and history; deletes them, and resets their offsets."""

import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from enum import StrEnum
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Annotated, Any, NamedTuple, cast

import typer
from typer.core import TyperGroup

from penstock.cli.common.arguments import confirm, delete_each, each, finish, with_errors
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, ask, say, show
from penstock.cli.common.times import parse_time, place_option, time_text
from penstock.cli.copying.gaps import is_copy
from penstock.cli.groups.group_text import (
    PARTITION_COLUMNS,
    group_document,
    groups_table,
    head_lines,
    lag_document,
    lag_table,
    member_document,
    members_table,
    named,
    partitions_table,
    reset_document,
    summary_document,
)
from penstock.cli.settings import Format, Settings, command
from penstock.client import (
    Admin,
    CommittedOffset,
    GroupDescription,
    GroupEvent,
    GroupRebalanced,
    OffsetReset,
    OffsetsCommitted,
    PenstockError,
    ResetPoint,
    Shift,
    Timestamp,
    TopicPartition,
    UnknownGroupError,
)
from penstock.client.admin.groups import GroupState, commit_resets
from penstock.client.consumer.finished import is_note
from penstock.protocol.wording import counted

ASKED_AT_ONCE = 8
"""How many groups are described in parallel."""


class _GroupCommands(TyperGroup):
    """The verbs of `penstock group`. As in Kafka's tool, `--delete-offsets` may stand anywhere in place of its verb."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if "--delete-offsets" in args and args[0].startswith("-"):
            args = ["delete-offsets", *(one for one in args if one != "--delete-offsets")]
        return super().parse_args(ctx, args)


app = typer.Typer(
    cls=_GroupCommands,
    help="Inspect consumer groups, move and delete their offsets.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

Name = Annotated[str | None, typer.Argument(metavar="GROUP", help="The group's id.", show_default=False)]
Names = Annotated[list[str] | None, typer.Argument(metavar="GROUP", help="Ids of groups.", show_default=False)]
GroupOption = Annotated[str | None, typer.Option("--group", help="The same, as in Kafka's tools.")]
GroupsOption = Annotated[list[str] | None, typer.Option("--group", help="The same, as in Kafka's tools.")]
All = Annotated[bool, typer.Option("--all", "--all-groups", help="All groups.")]


class GroupStateChoice(StrEnum):
    """States of a group."""

    EMPTY = "empty"
    """It has no members."""
    REBALANCING = "rebalancing"
    """Partitions are being moved between members."""
    STABLE = "stable"


def one_group(positional: str | None, option: str | None) -> str:
    """Return the one group that was named, by position or with --group."""
    names = [name for name in (positional, option) if name is not None]
    if len(names) != 1:
        raise typer.BadParameter("name one group, as in `billing` or `--group billing`")
    return names[0]


def some_groups(positional: Sequence[str] | None, option: Sequence[str] | None, *, every: bool) -> list[str] | None:
    """Return the groups that were named; None with --all."""
    names = list(dict.fromkeys([*(positional or ()), *(option or ())]))
    if every is bool(names):
        raise typer.BadParameter("name the groups, or give --all")
    return None if every else names


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
    settings: Settings,
    state: Annotated[list[GroupStateChoice] | None, typer.Option(help="Only groups in this state. Repeatable.")] = None,
) -> int:
    """List the groups.

    \b
    Example: penstock group list --state rebalancing --watch
    """

    async def once(admin: Admin) -> int:
        groups = await admin.list_groups(cast("list[GroupState]", [one.value for one in state]) if state else None)
        show(settings, {"groups": [summary_document(group) for group in groups]}, groups_table(groups))
        return EXIT_OK

    return ask(settings, once)


@command(app, "describe", "bootstrap", "timeout", "watch")
def describe(settings: Settings, names: Names = None, group: GroupsOption = None, every: All = False) -> int:
    """Show groups with their members and partitions: the owner, committed offset and lag of each partition.

    The lag is shown in offsets and in time. The time is the age of the first record after the committed offset.

    \b
    Example: penstock group describe billing --watch
    """
    group_ids = some_groups(names, group, every=every)

    async def once(admin: Admin) -> int:
        groups, errors = await _described(admin, group_ids)
        document = with_errors({"groups": [group_document(one) for one in groups]}, errors)
        show(settings, document, *_shown(settings, groups))
        return finish(settings, errors)

    return ask(settings, once)


@command(app, "lag", "bootstrap", "timeout", "watch")
def lag(settings: Settings, names: Names = None, group: GroupsOption = None, every: All = False) -> int:
    """Show the lag of groups, a line for each topic. Works for groups without members too.

    The lag ends at an open transaction. The offsets from there on are held back until it ends.

    Exit code 1 if the leader of a partition did not answer.

    \b
    Example: penstock group lag --all --format tsv
    """
    group_ids = some_groups(names, group, every=every)

    async def once(admin: Admin) -> int:
        groups, errors = await _described(admin, group_ids)
        unanswered = [(one, part, part.error) for one in groups for part in one.partitions if part.error is not None]
        errors |= {f"{one.group_id}: {part.topic}[{part.partition}]": error for one, part, error in unanswered}
        document = with_errors({"groups": [lag_document(one) for one in groups]}, errors)
        show(settings, document, lag_table(groups, exact=settings.format is Format.TSV))
        return finish(settings, errors)

    return ask(settings, once)


@command(app, "members", "bootstrap", "timeout", "watch")
def members(settings: Settings, name: Name = None, group: GroupOption = None) -> int:
    """Show the members of a group, and the partitions that each owns, will get, or is giving up.

    \b
    Example: penstock group members billing
    """
    group_id = one_group(name, group)

    async def once(admin: Admin) -> int:
        description = await admin.describe_group(group_id, lag=False)
        document = {"group_id": group_id, "members": [member_document(one) for one in description.members]}
        exact = settings.format is Format.TSV
        if description.members or exact:
            show(settings, document, members_table(description.members, exact=exact))
        else:
            show(settings, document, f"group {group_id} has no members")
        return EXIT_OK

    return ask(settings, once)


@command(app, "delete", "bootstrap", "timeout", "dry_run", "yes")
def delete(
    settings: Settings,
    names: Names = None,
    group: GroupsOption = None,
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Ignore groups that do not exist.")] = False,
) -> int:
    """Delete groups and their committed offsets. The groups must have no members.

    \b
    Example: penstock group delete billing --yes
    """
    group_ids = list(dict.fromkeys([*(names or ()), *(group or ())]))
    if not group_ids:
        raise typer.BadParameter("name the groups to delete")
    if not settings.dry_run:
        confirm(settings, f"Delete {', '.join(group_ids)} with all committed offsets?")

    async def once(admin: Admin) -> int:
        _, errors = await delete_each(
            settings,
            group_ids,
            lambda name: admin.delete_group(name, validate_only=settings.dry_run),
            ignored=(UnknownGroupError,) if if_exists else (),
            label=lambda name: f"group {name}",
        )
        return finish(settings, errors)

    return ask(settings, once)


async def _described(
    admin: Admin, wanted: Sequence[str] | None
) -> tuple[list[GroupDescription], dict[str, PenstockError]]:
    """Describe the wanted groups, or all, in order. Also return the error of each named group that failed."""
    names = [group.group_id for group in await admin.list_groups()] if wanted is None else wanted
    descriptions: dict[str, GroupDescription] = {}

    async def add(name: str) -> None:
        try:
            descriptions[name] = await admin.describe_group(name)
        except UnknownGroupError:
            if wanted is not None:
                raise  # otherwise it was deleted after it was listed

    errors = await each(names, add, at_once=ASKED_AT_ONCE)
    return [descriptions[name] for name in names if name in descriptions], errors


def _shown(settings: Settings, groups: Sequence[GroupDescription]) -> list[OutputTable | str]:
    """Return the output of `describe`; for TSV one table with all partitions."""
    if settings.format is Format.TSV:
        tables = [(one.group_id, partitions_table(one, exact=True)) for one in groups]
        rows = [(group_id, *row) for group_id, table in tables for row in table.rows]
        return [OutputTable(("group", *PARTITION_COLUMNS), rows)]
    parts: list[OutputTable | str] = []
    for one in groups:
        parts += [*([""] if parts else []), *head_lines(one)]
        parts += [members_table(one.members, exact=False)] if one.members else []
        parts += [partitions_table(one, exact=False)] if one.partitions else []
    return parts


# ---- `penstock group seek`: moves the committed offsets of a group.

SHOWN_BEFORE = 20
"""How many partitions are listed before the confirmation."""
_SHIFT = re.compile(r"[+-]\d+")


class OffsetResetScope(NamedTuple):
    """The topics and partitions whose offsets are moved. If both are None, all with a committed offset are."""

    topics: list[str] | None
    partitions: list[TopicPartition] | None


def parse_topics(texts: Sequence[str] | None) -> OffsetResetScope:
    """Parse `orders` (all its partitions) and, as in Kafka's tools, `orders:0,1,2`."""
    if not texts:
        return OffsetResetScope(None, None)
    topics: list[str] = []
    partitions: list[TopicPartition] = []
    for text in texts:
        topic, separator, indexes = text.partition(":")
        if not separator:
            topics.append(topic)
            continue
        try:
            partitions += [TopicPartition(topic, int(index)) for index in indexes.split(",")]
        except ValueError as error:
            raise typer.BadParameter(f"{text!r} is not like orders or orders:0,1", param_hint="--topic") from error
    return OffsetResetScope(topics or None, partitions or None)


def parse_point(text: str) -> ResetPoint:
    """Parse +N and -N, which are relative to the committed offset, and otherwise any position."""
    return Shift(int(text)) if _SHIFT.fullmatch(text) else place_option(text, "--to")


class _KafkaResetOptions(NamedTuple):
    """The options of Kafka's tools that mean the same as --to."""

    to_earliest: bool
    to_latest: bool
    to_offset: int | None
    to_datetime: str | None
    shift_by: int | None

    def points(self) -> list[ResetPoint]:
        points: list[ResetPoint] = ["earliest"] if self.to_earliest else []
        points += ["latest"] if self.to_latest else []
        points += [] if self.to_offset is None else [self.to_offset]
        points += [] if self.to_datetime is None else [Timestamp(parse_time(self.to_datetime, "--to-datetime"))]
        return [*points, *([] if self.shift_by is None else [Shift(self.shift_by)])]


def seek(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    group: GroupOption = None,
    topic: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TOPIC[:P,...]",
            help="A topic, or some of its partitions. Repeatable. Default: all that have a committed offset.",
        ),
    ] = None,
    to: Annotated[
        str | None,
        typer.Option(
            metavar="WHERE",
            help="earliest, latest, an offset, latest-100, -2h, ISO 8601, @ and ms since 1970; or +N, -N.",
        ),
    ] = None,
    to_earliest: Annotated[bool, typer.Option("--to-earliest", help="As in Kafka's tools.")] = False,
    to_latest: Annotated[bool, typer.Option("--to-latest", help="As in Kafka's tools.")] = False,
    to_offset: Annotated[int | None, typer.Option(min=0, help="As in Kafka's tools.")] = None,
    to_datetime: Annotated[str | None, typer.Option(metavar="TIME", help="As in Kafka's tools.")] = None,
    shift_by: Annotated[int | None, typer.Option(help="As in Kafka's tools.")] = None,
) -> int:
    """Move the committed offsets of a group. Stop the group's members first.

    A time selects the first record with that timestamp or a later one. +N and -N are relative to the committed offset,
    and stop at the start and the end of the log. A time and `latest` stop at an open transaction. With --topic,
    `--to latest` creates a group that does not exist.

    \b
    Examples:
      penstock group seek billing --to earliest --dry-run
      penstock group seek billing --topic orders:0,1 --to 2026-01-31T00:00:00Z
      penstock group seek billing --topic orders --to -100 --yes
      penstock group seek billing --topic orders --to latest-100
    """
    group_id, selection = one_group(name, group), parse_topics(topic)
    points = [parse_point(to)] if to is not None else []
    points += _KafkaResetOptions(to_earliest, to_latest, to_offset, to_datetime, shift_by).points()
    if len(points) != 1:
        raise typer.BadParameter("give exactly one target, for example `--to earliest`")

    async def plan(admin: Admin) -> tuple[list[OffsetReset], bool]:
        """Return what would change, and whether the group is new."""
        try:
            return await admin.reset_offsets(
                group_id, points[0], topics=selection.topics, partitions=selection.partitions, validate_only=True
            ), False
        except UnknownGroupError:
            if not topic or points[0] != "latest":
                raise
        resets = await _ends_of(admin, selection)
        say(f"penstock: {group_id} is a new group")
        return resets, True

    async def once(admin: Admin) -> int:
        planned, is_new = await plan(admin)
        changes = [one for one in planned if one.error is None and one.offset != one.previous_offset]
        await _warn_of_open_transactions(admin, changes)
        if settings.dry_run:
            return _show(settings, group_id, planned, "could move")
        if not changes:
            return _show(settings, group_id, await _forget_finished(admin, group_id, planned), "moves")
        _ask(settings, group_id, changes)
        if is_new:
            moved = await commit_resets(planned, partial(admin.alter_offsets, group_id))
        else:
            moved = await admin.apply_resets(group_id, planned)
        return _show(settings, group_id, moved, "moved")

    return ask(settings, once)


async def _ends_of(admin: Admin, scope: OffsetResetScope) -> list[OffsetReset]:
    """Return the resets that move a group without offsets to "latest"."""
    chosen: dict[str, list[int] | None] = {
        topic: [one.partition for one in some] for topic, some in groupby(sorted(scope.partitions or ()), itemgetter(0))
    }
    resets = []
    for topic, partitions in sorted((chosen | dict.fromkeys(scope.topics or ())).items()):
        topic_id = (await admin.describe_topic(topic)).topic_id
        ends = await admin.list_offsets(topic, partitions=partitions, isolation="read_committed")
        resets += [OffsetReset(topic_id, topic, one.partition, None, one.offset) for one in ends]
    return resets


async def _forget_finished(admin: Admin, group: str, unmoved: list[OffsetReset]) -> list[OffsetReset]:
    """Commit again those offsets that list finished records after them, so that the group gets these records too.

    The group of a `topic copy` forgets its gaps and its pause in the same way, and any group the deletions that it has
    missed in a compacted topic (rule 133 of replication-rules.md).
    """
    resets = {TopicPartition(one.topic, one.partition): one for one in unmoved}
    wanted = [partition for partition, one in resets.items() if one.error is None]
    committed = await admin.group_offsets(group, wanted) if wanted else {}
    topics = [await admin.describe_topic(name) for name in dict.fromkeys(partition.topic for partition in committed)]
    renewed = {topic.name for topic in topics if is_copy(group) or "compact" in topic.config.cleanup_policy}
    if noted := [resets[at] for at, one in committed.items() if is_note(one.metadata) or at.topic in renewed]:
        for one in await commit_resets(noted, partial(admin.alter_offsets, group)):
            resets[TopicPartition(one.topic, one.partition)] = one
    return list(resets.values())


def register_seek(app: typer.Typer) -> None:
    """Add the command to `penstock group`."""
    command(app, "seek", "bootstrap", "timeout", "dry_run", "yes")(seek)


async def _warn_of_open_transactions(admin: Admin, changes: Sequence[OffsetReset]) -> None:
    """Warn where the group moves past the last stable offset: it skips an open transaction, which may still commit."""
    ahead = {
        (one.topic, one.partition): one.offset for one in changes if (one.offset or 0) > (one.previous_offset or 0)
    }
    for topic in dict.fromkeys(topic for topic, _ in ahead):
        partitions = [partition for name, partition in ahead if name == topic]
        try:
            stable = await admin.list_offsets(topic, partitions=partitions, isolation="read_committed")
        except PenstockError as error:
            say(f"penstock: cannot tell whether topic {topic} has an open transaction: {error}")
            continue
        for end in stable:
            if (ahead[topic, end.partition] or 0) > end.offset:
                say(
                    f"penstock: {topic}-{end.partition}: this passes a transaction that is open since offset "
                    f"{end.offset}. If it commits, the group skips its records so far; `--to {end.offset}` keeps them"
                )


def _ask(settings: Settings, group: str, changes: Sequence[OffsetReset]) -> None:
    """List the changes, if there is a terminal, and ask for confirmation."""
    if not settings.yes and sys.stdin.isatty():
        for one in changes[:SHOWN_BEFORE]:
            former = "none" if one.previous_offset is None else one.previous_offset
            say(f"  {one.topic}[{one.partition}]  {former} -> {one.offset}")
        if len(changes) > SHOWN_BEFORE:
            say(f"  and {len(changes) - SHOWN_BEFORE} more")
    confirm(settings, f"Move group {group} in {counted(len(changes), 'partition')}?")


def _show(settings: Settings, group: str, resets: Sequence[OffsetReset], verb: str) -> int:
    rows: list[Sequence[Cell]] = [
        (*(one.topic, one.partition, one.previous_offset, one.offset, _change(one)), _reason(one)) for one in resets
    ]
    failed = [one for one in resets if one.error is not None]
    moved = sum(one.error is None and one.offset != one.previous_offset for one in resets)
    summary = f"group {group} {verb} in {counted(moved, 'partition')}" if moved else f"group {group} does not move"
    table = OutputTable(("topic", "partition", "former", "offset", "change", "error"), rows)
    document = {
        "group_id": group,
        "partitions": [reset_document(one) for one in resets],
        "moved": moved,
        "dry_run": settings.dry_run,
    }
    parts = [summary, table] if rows else [f"group {group} has no committed offsets"]
    show(settings, document, *([table] if settings.format is Format.TSV else parts))
    if not settings.is_json:
        for one in failed:
            say(f"penstock: {one.topic}-{one.partition}: {one.error}")
    return EXIT_FAILED if failed else EXIT_OK


def _change(one: OffsetReset) -> str | None:
    if one.offset is None or one.previous_offset is None:
        return None
    change = one.offset - one.previous_offset
    return f"{change:+}" if change else "0"


def _reason(one: OffsetReset) -> str | None:
    return None if one.error is None else one.error.reason.name


# ---- `penstock group delete-offsets`: deletes a group's offsets of some topics.


@command(app, "delete-offsets", "bootstrap", "timeout", "dry_run", "yes")
def delete_offsets(
    settings: Settings,
    name: Name = None,
    group: GroupOption = None,
    topic: Annotated[
        list[str] | None, typer.Option(metavar="TOPIC[:P,...]", help="A topic, or some of its partitions. Repeatable.")
    ] = None,
) -> int:
    """Delete a group's committed offsets of some topics. No member may subscribe to these topics.

    \b
    Examples:
      penstock group delete-offsets billing --topic orders --dry-run
      penstock group --delete-offsets --group billing --topic orders:0,1 --yes
    """
    group_id, scope = one_group(name, group), parse_topics(topic)
    if not topic:
        raise typer.BadParameter("name a topic; `penstock group delete` deletes all offsets", param_hint="--topic")

    async def once(admin: Admin) -> int:
        deleting = partial(admin.delete_offsets, group_id, topics=scope.topics, partitions=scope.partitions)
        offsets = await deleting(validate_only=True)
        if offsets and not settings.dry_run:
            topics = ", ".join(dict.fromkeys(one.topic for one in offsets))
            where = f"{counted(len(offsets), 'partition')} of {topics}"
            confirm(settings, f"Delete the offsets of group {group_id} in {where}?")
            offsets = await deleting()
        _show_deleted(settings, group_id, offsets)
        return EXIT_OK

    return ask(settings, once)


def _show_deleted(settings: Settings, group: str, offsets: Mapping[TopicPartition, CommittedOffset]) -> None:
    rows = [(*partition, committed.offset) for partition, committed in offsets.items()]
    listed = [dict(zip(("topic", "partition", "former_offset"), row, strict=True)) for row in rows]
    table = OutputTable(("topic", "partition", "former"), rows)
    verb = "could delete" if settings.dry_run else "deleted"
    summary = f"group {group}: {verb} the offsets of {counted(len(rows), 'partition')}"
    parts: list[OutputTable | str] = [summary, table] if rows else [f"group {group} has no offsets there"]
    document = {"group_id": group, "partitions": listed, "dry_run": settings.dry_run}
    show(settings, document, *([table] if settings.format is Format.TSV else parts))


# ---- `penstock group history`: a group's commits and its rebalances with their causes.

DEFAULT_LIMIT = 100
SHARES_SHOWN = 5
"""How many members of a rebalance are shown in the table format."""
COLUMNS = ("time", "generation", "event", "member", "topic", "partition", "offset", "detail")


def history(
    settings: Settings,
    name: Name = None,
    group: GroupOption = None,
    limit: Annotated[int, typer.Option(min=1, help="Number of events to show, the latest ones.")] = DEFAULT_LIMIT,
) -> int:
    """Show a group's commits (member, time, generation) and its rebalances with their causes, the latest last.

    A commit is kept for some minutes after it was replaced by a later one. Rebalances are kept for 100 generations.

    \b
    Example: penstock group history billing --limit 20
    """
    group_id = one_group(name, group)

    async def once(admin: Admin) -> int:
        events = await admin.group_history(group_id, limit)
        rows = [_row(event, exact=settings.format is Format.TSV) for event in events]
        document = {"group_id": group_id, "events": [event_document(event) for event in events]}
        has_table = bool(rows) or settings.format is Format.TSV
        show(settings, document, OutputTable(COLUMNS, rows) if has_table else f"group {group_id} has no history")
        return EXIT_OK

    return ask(settings, once)


def register_history(app: typer.Typer) -> None:
    """Add the command to `penstock group`."""
    command(app, "history", "bootstrap", "timeout", "watch")(history)


def event_document(event: GroupEvent) -> dict[str, Any]:
    """Return an event as a JSON object."""
    if isinstance(event, GroupRebalanced):
        members = [asdict(share) for share in event.members]
        return {
            "event": "rebalance",
            "time_ms": event.time_ms,
            "generation": event.generation,
            "cause": event.cause,
            "members": members,
        }
    document = asdict(event)
    removed = document.pop("removed")
    return {"event": "removal" if removed else "commit", **document, "topic_id": event.topic_id.hex()}


def _row(event: GroupEvent, *, exact: bool) -> Sequence[Cell]:
    time: Cell = event.time_ms if exact else time_text(event.time_ms)
    if isinstance(event, GroupRebalanced):
        return (time, event.generation, "rebalance", None, None, None, None, _shares(event, exact=exact))
    return (time, *_commit(event, exact=exact))


def _commit(event: OffsetsCommitted, *, exact: bool) -> Sequence[Cell]:
    where = (event.topic or event.topic_id.hex(), event.partition)
    if event.removed:
        return (None, "removal", None, *where, None, None)
    who: Cell = event.member_id
    if event.member_id is not None and not exact:
        who = named(event.member_id, event.client_id)
    return (event.generation or None, "commit", who, *where, event.offset, event.metadata or None)


def _shares(event: GroupRebalanced, *, exact: bool) -> str:
    shown = event.members if exact else event.members[:SHARES_SHOWN]
    shares = ", ".join(f"{named(one.member_id, one.client_id)} {one.partitions}" for one in shown)
    more = len(event.members) - len(shown)
    return f"{event.cause} [{shares or 'no members'}{f' and {more} more' if more else ''}]"


register_seek(app)
register_history(app)

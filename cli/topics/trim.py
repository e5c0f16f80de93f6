"""`penstock topic trim`: deletes the oldest records of a topic."""

from collections.abc import Sequence
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import Name, TopicOption, confirm, one_topic
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, ask, error_document, say, show
from penstock.cli.common.times import offsets_at, parse_time, place_option
from penstock.cli.settings import Format, Settings, command
from penstock.cli.topics.readers import AffectedReaders, RecordDeletion, affected_by
from penstock.client import Admin, PartitionOffset, Timestamp, TrimmedPartition
from penstock.client.places import PLACES, Place
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


def trim(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    topic: TopicOption = None,
    partition: Annotated[
        list[int] | None, typer.Option(min=0, help="Only this partition. Repeatable. Default: all.")
    ] = None,
    before: Annotated[
        str | None, typer.Option(metavar="WHERE", help=f"Delete the records before this place: {PLACES}.")
    ] = None,
    before_offset: Annotated[
        int | None, typer.Option(min=0, metavar="OFFSET", help="Delete the records below this offset.")
    ] = None,
    before_time: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Delete the records before the first one of this time: -2h, ISO 8601, or ms since 1970.",
        ),
    ] = None,
    everything: Annotated[bool, typer.Option("--everything", help="Delete all committed records.")] = False,
) -> int:
    """Delete the oldest records of a topic permanently. Safe to repeat.

    It first names the groups and queues that would lose something.

    \b
    Examples:
      penstock topic trim orders --before 2026-01-31 --dry-run
      penstock topic trim orders --before -7d
      penstock topic trim orders --partition 0 --before-offset 1200 --yes
    """
    topic_name = one_topic(name, topic)
    point = _point(before, before_offset, before_time, everything=everything)

    async def once(admin: Admin) -> int:
        old_starts = await admin.list_offsets(topic_name, "earliest", partitions=partition)
        topic_id = (await admin.describe_topic(topic_name)).topic_id  # it may be created anew during the question
        points = await offsets_at(admin, topic_name, point, [one.partition for one in old_starts], "read_uncommitted")
        new_starts = list(points.values())
        affected = await affected_by(settings, admin, {topic_name: RecordDeletion(points)})
        affected.warn(settings)
        if settings.dry_run:
            # The ends come after the goals, since they grow.
            latest = await admin.list_offsets(topic_name, "latest", partitions=points, isolation="read_uncommitted")
            return _show(
                settings,
                old_starts,
                [_dry_run_result(new_start, one) for new_start, one in zip(new_starts, latest, strict=True)],
                affected,
            )
        deleted_count = sum(
            max(0, new_start - one.offset) for new_start, one in zip(new_starts, old_starts, strict=True)
        )
        confirm(
            settings, f"Permanently delete {deleted_count} offsets from {len(new_starts)} partition(s) of {topic_name}?"
        )
        trimmed = await admin.trim_topic(topic_name, points, topic_id=topic_id)
        if any(one.log_start_offset is not None and one.log_start_offset < points[one.partition] for one in trimmed):
            say("retried jobs need some of these dead letters, so those and the later ones stay in the topic for now")
            say("no retry opens them any more. To free their space, trim again when those jobs are finished")
        return _show(settings, old_starts, trimmed, affected)

    return ask(settings, once)


def register(app: typer.Typer) -> None:
    """Add the command to `penstock topic`."""
    command(app, "trim", "bootstrap", "timeout", "dry_run", "yes")(trim)


def _point(before: str | None, before_offset: int | None, before_time: str | None, *, everything: bool) -> Place:
    """Return the position before which records are deleted. Exactly one of the options must give it."""
    given: list[Place] = [] if before is None else [place_option(before, "--before")]
    given += [] if before_offset is None else [before_offset]
    given += [] if before_time is None else [Timestamp(parse_time(before_time, "--before-time"))]
    given += ["latest"] if everything else []
    if len(given) != 1:
        raise typer.BadParameter("give exactly one of --before, --before-offset, --before-time and --everything")
    return given[0]


def _dry_run_result(goal: int, latest: PartitionOffset) -> TrimmedPartition:
    """Return the result that trimming up to `goal` would have, for --dry-run."""
    if goal <= latest.offset:
        return TrimmedPartition(latest.topic, latest.partition, goal)
    text = f"partition {latest.partition} of {latest.topic!r}: offset {goal} is above the end {latest.offset}"
    return TrimmedPartition(latest.topic, latest.partition, None, PenstockError(Reason.OFFSET_ABOVE_END, text))


def _show(
    settings: Settings, before: Sequence[PartitionOffset], after: Sequence[TrimmedPartition], affected: AffectedReaders
) -> int:
    documents: list[dict[str, Any]] = []
    rows: list[Sequence[Cell]] = []
    deleted_count = 0
    for old_start, one in zip(before, after, strict=True):
        start = None if one.log_start_offset is None else max(old_start.offset, one.log_start_offset)
        deleted_count += 0 if start is None else start - old_start.offset
        document: dict[str, Any] = {"partition": one.partition, "former_start_offset": old_start.offset}
        document["log_start_offset"] = start
        if one.error is not None:
            document["error"] = error_document(one.error)
        documents.append(document)
        rows.append((one.topic, one.partition, old_start.offset, start, one.error.reason.name if one.error else None))
    errors = [one.error for one in after if one.error is not None]
    verb = "could be trimmed" if settings.dry_run else "trimmed"
    head = f"topic {before[0].topic} {verb}: {deleted_count} offsets" if before else "there are no partitions to trim"
    table = OutputTable(("topic", "partition", "former_start", "start", "error"), rows)
    document = {"partitions": documents, "offsets": deleted_count, "dry_run": settings.dry_run, **affected.document}
    show(settings, document, *([table] if settings.format is Format.TSV else [head, table]))
    if not settings.is_json:
        for error in errors:
            say(f"penstock: {error}")
    return EXIT_FAILED if errors else EXIT_OK

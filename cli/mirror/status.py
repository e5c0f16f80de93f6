"""`penstock mirror status`: shows how far mirrored topics are behind their source. It asks only the target cluster.

The mirror sends a report for each partition (`progress`). Its `behind_ms` is the lag when the report was made, and
`age_ms` the time since it arrived. Their sum bounds the lag now.
"""

import asyncio
import re
from collections.abc import Iterator, Sequence
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import Names
from penstock.cli.common.output import (
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_UNHEALTHY,
    Cell,
    OutputTable,
    printable,
    repeat,
    say,
    show,
)
from penstock.cli.common.times import duration_text
from penstock.cli.mirror.access_status import AccessStatus, access_status
from penstock.cli.mirror.clusters import with_target
from penstock.cli.settings import Format, Settings, command
from penstock.mirror.errors import MirrorError
from penstock.mirror.target import MirrorTarget
from penstock.protocol.printable import command_line
from penstock.v1 import mirror_service_pb2 as pb

POLL_S = 0.5
COLUMNS = ("topic", "source", "source_topic", "status", "partitions", "behind_records", "behind")
PARTITION_COLUMNS = ("topic", "partition", "end", "source_end", "behind_records", "behind", "stopped")
_UUID = re.compile(r"/[0-9a-f-]{36}$")
"""Matches the UUID that follows the name of a Penstock cluster."""
_HEALTHY = frozenset({pb.MIRROR_STATUS_FOLLOWING, pb.MIRROR_STATUS_FIRST_COPY})
_RUNNING = _HEALTHY | {pb.MIRROR_STATUS_INCOMPLETE}
"""INCOMPLETE means that a mirror runs, but leaves something out or is more than a minute behind."""


def status(
    settings: Settings,
    topics: Names = None,
    *,
    partitions: Annotated[bool, typer.Option("--partitions", help="Show each partition too.")] = False,
    wait: Annotated[
        bool,
        typer.Option("--wait", help="Wait until all that the source has now is here; at most for --timeout."),
    ] = False,
) -> int:
    """Show how far mirrored topics are behind their source, and each problem with its next step.

    With access control, it also says whether the source's users could log in here and would have their rights.

    It needs no source. Exit code 10: a topic is stopped or incomplete, no mirror copies it, or --wait has timed out.

    \b
    Examples:
      penstock mirror status
      penstock mirror status orders --partitions
      penstock mirror status --wait --timeout 600
    """
    if wait and settings.watch:
        raise typer.BadParameter("--wait and --watch cannot be used together")
    names = list(dict.fromkeys(topics or ()))

    async def once(target: MirrorTarget) -> int:
        has_caught_up = await _wait(target, names, settings.timeout) if wait else True
        mirrors = await target.list_mirrors(names, include_partitions=partitions or wait)
        if not (partitions or wait) and any(one.status == pb.MIRROR_STATUS_INCOMPLETE for one in mirrors):
            mirrors = await target.list_mirrors(names, include_partitions=True)  # these tell what is left out
        for name in sorted(set(names) - {one.name for one in mirrors}):
            await target.describe_topic(name)  # it may not exist
            raise MirrorError(f"topic {name} is not mirrored: it was promoted, or is no copy")
        access = await access_status(target, mirrors, is_all=not names)
        _show(settings, mirrors, access, with_partitions=partitions)
        if not has_caught_up:
            say("penstock: the mirror has not caught up")
        is_healthy = all(one.status in (_RUNNING if wait else _HEALTHY) for one in mirrors)
        return EXIT_OK if has_caught_up and is_healthy and not left_out_of(mirrors) else EXIT_UNHEALTHY

    if settings.watch:
        return with_target(settings, lambda target: repeat(settings, target, once), code_at_signal=EXIT_OK)
    return with_target(settings, once, code_at_signal=EXIT_INTERRUPTED)


async def _wait(target: MirrorTarget, names: Sequence[str], timeout_s: float | None) -> bool:
    """Wait until the topics have all that the source has now. Return False if one is stopped, or on a timeout.

    Missing topics are waited for too, because a mirror that is starting has none yet.
    """
    began_ms, has_printed = target.clock.monotonic_ms(), False
    while True:
        waited_ms = target.clock.monotonic_ms() - began_ms
        mirrors = await target.list_mirrors(names, include_partitions=True)
        if len(mirrors) >= max(1, len(names)) and all(has_all_of(one, waited_ms) for one in mirrors):
            return True
        if any(one.stopped_partitions for one in mirrors) or (timeout_s and waited_ms >= timeout_s * 1000):
            return False
        is_idle = len(mirrors) < max(1, len(names)) or any(one.status not in _RUNNING for one in mirrors)
        if is_idle and waited_ms and not has_printed:
            say("waiting for `penstock mirror run`")
            has_printed = True
        await asyncio.sleep(POLL_S)


def has_all_of(topic: pb.MirroredTopic, ago_ms: int) -> bool:
    """Return whether the topic has everything that its source had committed `ago_ms` ago."""
    reports = [one.progress for one in topic.partitions]
    is_here = all(one.has_caught_up and one.age_ms + one.behind_ms <= ago_ms for one in reports)
    return topic.status in _RUNNING and is_here


def left_out_of(mirrors: Sequence[pb.MirroredTopic]) -> list[str]:
    """Return what the mirrors of these topics should copy and cannot. `mirrors` must include the partitions."""
    return list(filter(None, dict.fromkeys(one.progress.left_out for topic in mirrors for one in topic.partitions)))


def _show(
    settings: Settings, mirrors: Sequence[pb.MirroredTopic], access: AccessStatus | None, *, with_partitions: bool
) -> None:
    exact = settings.format is Format.TSV
    document: dict[str, Any] = {"topics": [_document(one, with_partitions=with_partitions) for one in mirrors]}
    if access is not None:
        document["switch"] = access.document()
    if not mirrors and not exact:
        show(settings, document, "no topic is mirrored")
        return
    parts: list[OutputTable | str] = [_table(COLUMNS, [_row(one) for one in mirrors], exact=exact)]
    if with_partitions:
        rows = [_partition_row(one, index) for one in mirrors for index in range(len(one.partitions))]
        # TSV has only one table, so there the partitions replace the topics.
        parts = [*([] if exact else [*parts, ""]), _table(PARTITION_COLUMNS, rows, exact=exact)]
    problems = [printable(line) for line in (*problem_lines(mirrors), *(access.lines() if access else ()))]
    show(settings, document, *parts, *([""] if problems else []), *problems)
    for line in problems if exact else ():
        say(line)


def _table(columns: tuple[str, ...], rows: Sequence[dict[str, Any]], *, exact: bool) -> OutputTable:
    """Return the table. With `exact`, ids are complete and times are in ms, for programs."""

    def cell(row: dict[str, Any], column: str) -> Cell:
        value: Cell = row["behind_ms" if column == "behind" else column]
        if exact or value is None:
            return value
        if column == "source":
            return _UUID.sub("", str(value))
        return duration_text(int(value)) if column == "behind" else value

    names = tuple("behind_ms" if exact and one == "behind" else one for one in columns)
    return OutputTable(names, [[cell(row, one) for one in columns] for row in rows])


def _row(topic: pb.MirroredTopic) -> dict[str, Any]:
    return {
        "topic": topic.name,
        "source": topic.source_cluster,
        "source_topic": topic.source_topic,
        "status": _word(pb.MirrorStatus, topic.status, "MIRROR_STATUS_"),
        "partitions": topic.partition_count,
        "behind_records": None if topic.is_behind_records_unknown else topic.behind_records,
        "behind_ms": None if topic.is_behind_ms_unknown else topic.behind_ms,
    }


def _partition_row(topic: pb.MirroredTopic, index: int) -> dict[str, Any]:
    state = topic.partitions[index]
    report = state.progress
    stats = {
        "end": report.end_offset,
        "source_end": report.source_end_offset,
        "behind_records": state.lag.records if state.lag.HasField("records") else None,
        "behind_ms": state.lag.ms if state.HasField("lag") else None,
    }
    return {
        "topic": topic.name,
        "partition": index,
        **(stats if state.HasField("progress") else dict.fromkeys(stats)),
        "stopped": _word(pb.MirrorStopCause, report.stop_cause, "MIRROR_STOP_CAUSE_") if report.stop_cause else None,
        "problem": report.problem or None,
        "offsets_behind_ms": report.offsets_behind_ms + report.age_ms if report.offsets_have_caught_up else None,
        "may_lack_tombstones": state.may_lack_tombstones,
        "skipped_below": state.skipped_below,
    }


def _word(kind: Any, number: int, prefix: str) -> str:
    """Return an enum value as a word. A newer cluster may send values that this version does not know."""
    name: str = kind.Name(number) if number in kind.values() else str(number)
    return name.removeprefix(prefix).lower().replace("_", "-")


def _document(topic: pb.MirroredTopic, *, with_partitions: bool) -> dict[str, Any]:
    document = _row(topic) | {"stopped_partitions": topic.stopped_partitions, "problem": topic.problem or None}
    if with_partitions:
        document["by_partition"] = [_partition_row(topic, index) for index in range(len(topic.partitions))]
    return document


def problem_lines(mirrors: Sequence[pb.MirroredTopic]) -> Iterator[str]:
    """Yield each problem with its next step. If partitions are listed, yield all their problems, not only the first."""
    idle = [one for one in mirrors if one.status == pb.MIRROR_STATUS_NOT_RUNNING]
    if idle:
        which = f"topic {idle[0].name}" + (f" and {len(idle) - 1:,} more" if len(idle) > 1 else "")
        yield f"no mirror reports on {which}: start `penstock mirror run`, or see its output"
    yield from (left_out := left_out_of(mirrors))
    for topic in mirrors:
        if topic.status == pb.MIRROR_STATUS_PROMOTING:
            again = command_line("penstock mirror promote", topic.name)
            yield f"topic {topic.name} is being promoted. If that was interrupted, run it again: {again}"
        by_problem: dict[str, list[int]] = {}
        for index, state in enumerate(topic.partitions):
            if state.progress.problem:
                by_problem.setdefault(state.progress.problem, []).append(index)
        for problem, indexes in by_problem.items():
            more = f" and {len(indexes) - 1:,} more" if len(indexes) > 1 else ""
            yield f"topic {topic.name}, partition {indexes[0]}{more}: {problem}"
        if topic.problem and topic.problem not in by_problem and topic.problem not in left_out:
            count = topic.stopped_partitions
            stopped = f", {count:,} of {topic.partition_count:,} partitions stopped" if count else ""
            yield f"topic {topic.name}{stopped}: {topic.problem}"


def register(app: typer.Typer) -> None:
    """Add the command to `penstock mirror`."""
    command(app, "status", "bootstrap", "timeout", "watch")(status)

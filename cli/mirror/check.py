"""`penstock mirror check`: compares mirrored topics with the originals in the source cluster, record by record."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import Names
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, printable, say, show
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.mirror.clusters import open_source, with_target
from penstock.cli.mirror.mirror import Memory, memory_bytes, renames_option
from penstock.cli.mirror.source_options import GivenSource, with_source
from penstock.cli.mirror.status import left_out_of
from penstock.cli.settings import Format, Settings, command
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.check import CheckVerdict, PartitionCheck, check_partitions, pairs_of
from penstock.mirror.errors import MirrorError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.target import MirrorTarget
from penstock.protocol.wording import counted

COLUMNS = ("topic", "partitions", "result", "equal_records", "differences", "behind_records")
_WORST_LAST = tuple(map(CheckVerdict, ("equal", "behind", "late", "unchecked", "diverged", "different")))


@with_source
def check(
    settings: Settings,
    given: GivenSource,
    topics: Names = None,
    *,
    rename: Annotated[
        list[str] | None,
        typer.Option(metavar="OLD=NEW", help="As given to `run`, for topics that were promoted since. Repeatable."),
    ] = None,
    memory: Memory = None,
) -> int:
    """Compare topics with their source, record by record. Default: all that are mirrored from it.

    Both sides stay in use. A promoted topic can be named too. Exit code 1: a record differs, the source has records
    that a promoted topic lacks, a partition could not be read, or the mirror leaves something out.

    \b
    Example: penstock mirror check orders --from-kafka kafka-1:9092
    """
    origins, limit = {new: old for old, new in renames_option(rename).items()}, memory_bytes(memory)
    options, names = given.resolve(), [*(topics or ()), *origins]

    async def work(target: MirrorTarget) -> int:
        async with AsyncExitStack() as stack:
            source = await stack.enter_async_context(open_source(settings, options, target))
            pairs = await pairs_of(source.records, target, names, origins)
            if not pairs:
                raise MirrorError("no topic is mirrored. To compare one that was promoted, name it")
            if source.is_target and any(one.source == one.copy for one in pairs):
                raise MirrorError("the source is this cluster, so a topic would be compared with itself")
            copy = PenstockSource(await stack.enter_async_context(settings.admin(MirrorAdmin)))
            stack.push_async_callback(copy.close)
            done = 0
            bar = ProgressBar(lambda: (done, f"{done:,} offsets compared"), 1)

            def on_progress(compared: int, total: int) -> None:
                nonlocal done
                done, bar.size = compared, total

            with bar:
                results = await check_partitions(
                    source.records, copy, pairs, memory_bytes=limit, on_progress=on_progress
                )
        copied = {one.copy.topic for one in pairs}
        left_out = [] if names else left_out_of(await target.list_mirrors(copied, include_partitions=True))
        _show(settings, results, left_out)
        return EXIT_OK if all(one.is_ok for one in results) and not left_out else EXIT_FAILED

    return with_target(settings, work)


def _show(settings: Settings, results: Sequence[PartitionCheck], left_out: Sequence[str]) -> None:
    by_topic: dict[str, list[PartitionCheck]] = {}
    for one in results:
        by_topic.setdefault(one.pair.copy.topic, []).append(one)
    rows = [_row(name, checks) for name, checks in by_topic.items()]
    document = {
        "topics": [
            dict(zip(COLUMNS, row, strict=True)) | {"by_partition": [_document(one) for one in checks]}
            for row, checks in zip(rows, by_topic.values(), strict=True)
        ],
        "left_out": list(left_out),
        "ok": all(one.is_ok for one in results) and not left_out,
    }
    problems = [*_problem_lines(results), *map(printable, left_out)]
    show(settings, document, OutputTable(COLUMNS, rows), "", *problems, _summary(results))
    for line in problems if settings.format is Format.TSV else ():
        say(line)


def _row(name: str, checks: Sequence[PartitionCheck]) -> tuple[str | int, ...]:
    return (
        name,
        len(checks),
        max((one.verdict for one in checks), key=_WORST_LAST.index).value,
        sum(one.equal_records for one in checks),
        sum(one.difference_count for one in checks),
        sum(one.behind_offsets + one.late_records for one in checks),
    )


def _document(result: PartitionCheck) -> dict[str, Any]:
    return {
        "partition": result.pair.copy.partition,
        "result": result.verdict.value,
        "start": result.start,
        "end": result.end,
        "equal_records": result.equal_records,
        "differences": result.difference_count,
        "behind_records": result.behind_offsets,
        "late_records": result.late_records,
        "diverged_at": result.diverged_at,
        "problems": result.sentences(),
    }


def _problem_lines(results: Sequence[PartitionCheck]) -> Iterator[str]:
    for one in results:
        topic, index = one.pair.copy
        yield from (printable(f"topic {topic}, partition {index}: {sentence}") for sentence in one.sentences())


def _summary(results: Sequence[PartitionCheck]) -> str:
    counts = Counter(one.verdict for one in results if not one.is_ok)
    if counts:
        kinds = ", ".join(f"{count:,} {verdict.value}" for verdict, count in counts.items())
        return f"Of {counted(len(results), 'partition')}: {kinds}."
    records = counted(sum(one.equal_records for one in results), "record")
    return f"No differences in {records} of {counted(len(results), 'partition')}."


def register(app: typer.Typer) -> None:
    """Add the command to `penstock mirror`."""
    command(app, "check", "bootstrap", "timeout")(check)

"""`penstock consume`: prints records to standard output until it is stopped."""

import asyncio
import os
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from enum import StrEnum
from typing import Annotated, Any, Literal, cast

import typer

from penstock.client import Record, Schema, Timestamp
from penstock.client.cli.consume_group import GroupJob, read_in_group
from penstock.client.cli.consume_topics import TopicJob, read_topics
from penstock.client.cli.csv_format import CSV_COLUMNS, csv_formatter
from penstock.client.cli.decoded import in_json, in_text
from penstock.client.cli.formats import (
    TSV_COLUMNS,
    Encoding,
    Formatter,
    json_formatter,
    tsv_formatter,
    value_formatter,
)
from penstock.client.cli.lines import PropertyError
from penstock.client.cli.output import EXIT_OK
from penstock.client.cli.places import place_option
from penstock.client.cli.settings import Format, Settings, command
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.places import PLACES, Place

_ISOLATIONS = ("read_uncommitted", "read_committed")
_FORMATTERS: Mapping[Format | None, Callable[[Encoding], Formatter]] = {
    Format.JSON: json_formatter,
    Format.JSONL: json_formatter,
    Format.TSV: tsv_formatter,
    Format.CSV: csv_formatter,
}
_HEADS: Mapping[Format | None, bytes] = {
    Format.TSV: "\t".join(TSV_COLUMNS).encode() + b"\n",
    Format.CSV: ",".join(CSV_COLUMNS).encode() + b"\n",
}
"""First lines of the output."""


class Commit(StrEnum):
    """What is committed with --group."""

    AUTO = "auto"
    """The records that were printed."""
    NONE = "none"
    """Nothing: the next member of the group starts at the same offsets."""


def register(app: typer.Typer) -> None:
    """Add the command."""
    command(app, "consume", "bootstrap", "timeout", records=True)(consume)


def consume(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    names: Annotated[list[str] | None, typer.Argument(metavar="TOPIC", show_default=False)] = None,
    topic: Annotated[list[str] | None, typer.Option("--topic", help="The same, as in Kafka's tools.")] = None,
    from_beginning: Annotated[bool, typer.Option("--from-beginning", help="Start at the first record.")] = False,
    offset: Annotated[
        str | None,
        typer.Option(metavar="WHERE", help=f"Where to start: {PLACES}. Default: latest; with --until earliest."),
    ] = None,
    until: Annotated[
        str | None,
        typer.Option(metavar="WHERE", help="Where to stop, named in the same way. The record there is left out."),
    ] = None,
    partition: Annotated[list[int] | None, typer.Option(min=0, help="Only this partition. Repeatable.")] = None,
    exit_at_end: Annotated[
        bool, typer.Option("--exit-at-end", help="Stop at the end that the log has when the command starts.")
    ] = False,
    max_records: Annotated[
        int | None, typer.Option("--max-records", "--max-messages", min=1, help="Stop after this many records.")
    ] = None,
    prop: Annotated[
        list[str] | None,
        typer.Option("--property", metavar="KEY=VALUE", help="print.key, print.offset, key.separator, null.literal, …"),
    ] = None,
    output_encoding: Annotated[Encoding, typer.Option(help="Encoding of keys and values.")] = Encoding.RAW,
    group: Annotated[
        str | None,
        typer.Option(
            help="Join this group: share the partitions with its members, and start at its committed offsets."
        ),
    ] = None,
    commit: Annotated[
        Commit, typer.Option(help="With --group: commit the records that were printed, or nothing.")
    ] = Commit.AUTO,
    decode: Annotated[
        bool, typer.Option("--decode", help="Show keys and values that have a schema as JSON, not as bytes.")
    ] = False,
    defaults: Annotated[
        bool, typer.Option("--defaults", help="As --decode, also with Protobuf's fields that have their default.")
    ] = False,
    isolation: Annotated[
        str, typer.Option("--isolation", "--isolation-level", help="read_uncommitted or read_committed.")
    ] = "read_uncommitted",
) -> int:
    """Print the records of topics until stopped by Ctrl-C.

    \b
    Examples:
      penstock consume orders --from-beginning --property print.key=true
      penstock consume orders --from-beginning --exit-at-end --format json
      penstock consume orders --offset -100 --exit-at-end --format csv
      penstock consume orders --offset 2026-01-31 --until 2026-02-01
      penstock consume orders --group billing --from-beginning
      penstock consume orders --from-beginning --decode
    """
    topics = tuple(dict.fromkeys([*(names or ()), *(topic or ())]))
    if not topics:
        raise typer.BadParameter("name the topics to read")
    if isolation not in _ISOLATIONS:
        raise typer.BadParameter(f"{isolation!r} is not one of {', '.join(_ISOLATIONS)}", param_hint="--isolation")
    if partition and len(topics) != 1:
        raise typer.BadParameter("--partition can be used with one topic only")
    if group is None and commit is not Commit.AUTO:
        raise typer.BadParameter("can be used with --group only", param_hint="--commit")
    if group is not None and (partition or offset is not None or until is not None):
        text = "--partition, --offset and --until cannot be used with --group: the group decides what is read"
        raise typer.BadParameter(text)
    timeout_ms, addresses = int(settings.timeout_s * 1000), settings.addresses
    options = cast(
        ConsumerOptions, {"isolation": isolation, "request_timeout_ms": timeout_ms, "address_map": addresses}
    )
    formatter = _formatter(settings, prop or (), output_encoding)
    if decode or defaults:
        if output_encoding is not Encoding.RAW:
            raise typer.BadParameter("cannot be used with --decode", param_hint="--output-encoding")
        options["key_schema"] = options["value_schema"] = Schema.as_written()
        decoding = in_json if settings.format in {Format.JSON, Format.JSONL} else in_text
        formatter = decoding(formatter, defaults=defaults)
    servers = settings.servers()
    job: TopicJob | GroupJob
    if group is not None:
        begin: Literal["earliest", "latest"] = "earliest" if from_beginning else "latest"
        job = GroupJob(servers, group, topics, begin, commit is Commit.AUTO, exit_at_end, max_records, options)
    else:
        start, stop = _range(offset, until, partition, from_beginning=from_beginning)
        job = TopicJob(servers, topics, tuple(partition or ()), start, stop, exit_at_end, max_records, options)
    output = _Output(formatter)
    if settings.format in _HEADS:
        output.write(_HEADS[settings.format])
    return _follow(_read_checked(settings, job, output))


def _range(
    offset: str | None, until: str | None, partitions: Sequence[int] | None, *, from_beginning: bool
) -> tuple[Place, Place | None]:
    """Return where to start, and where to stop."""
    if from_beginning and offset is not None:
        raise typer.BadParameter("--offset and --from-beginning cannot be used together")
    stop = None if until is None else _place(until, "--until", partitions)
    if offset is None:
        return "earliest" if from_beginning or until is not None else "latest", stop
    start = _place(offset, "--offset", partitions)
    if _is_backwards(start, stop):
        raise typer.BadParameter(f"{until!r} is not after --offset {offset!r}", param_hint="--until")
    return start, stop


def _is_backwards(start: Place, stop: Place | None) -> bool:
    if isinstance(start, Timestamp) and isinstance(stop, Timestamp):
        return start.ms >= stop.ms
    return isinstance(start, int) and isinstance(stop, int) and start >= stop


def _place(text: str, option: str, partitions: Sequence[int] | None) -> Place:
    place = place_option(text, option)
    if isinstance(place, int) and not partitions:
        raise typer.BadParameter("an offset needs --partition: each partition has its own", param_hint=option)
    return place


def _formatter(settings: Settings, properties: Sequence[str], encoding: Encoding) -> Formatter:
    if settings.format in _FORMATTERS:
        if properties:
            raise typer.BadParameter(f"does not apply to --format {settings.format}", param_hint="--property")
        return _FORMATTERS[settings.format](encoding)
    try:
        return value_formatter(properties, encoding)
    except PropertyError as error:
        raise typer.BadParameter(str(error), param_hint="--property") from error


class _Output:
    """Standard output in bytes, flushed after each poll."""

    def __init__(self, formatter: Formatter) -> None:
        self._format = formatter

    def write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()

    def records(self, records: Sequence[Record]) -> None:
        self.write(b"".join(map(self._format, records)))


def _follow(reading: Coroutine[Any, Any, None]) -> int:
    """Read to the end, until SIGINT or SIGTERM, or until the output is closed. All of these are a success."""
    try:
        asyncio.run(reading)
    except (KeyboardInterrupt, asyncio.CancelledError):
        return EXIT_OK
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or Python reports an error at exit
    return EXIT_OK


async def _read_checked(settings: Settings, job: TopicJob | GroupJob, output: _Output) -> None:
    await settings.check_cluster()
    if isinstance(job, GroupJob):
        await read_in_group(job, output.records)
    else:
        await read_topics(job, output.records)

"""`penstock consume`: prints records to standard output until it is stopped."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Literal, cast

import typer

from penstock.client import (
    Admin,
    Consumer,
    OffsetOutOfRangeError,
    Record,
    RequestTimeoutError,
    Timestamp,
    TopicPartition,
)
from penstock.client.cli.common.output import EXIT_OK, OutputError
from penstock.client.cli.common.times import offsets_at, place_option
from penstock.client.cli.records.consume_queue import QueueConsumeJob, work_off
from penstock.client.cli.records.consume_range import remark_on_late_records
from penstock.client.cli.records.formatters import (
    CSV_COLUMNS,
    TSV_COLUMNS,
    BytesEncoding,
    Formatter,
    ShownSchema,
    csv_formatter,
    in_json,
    in_text,
    json_formatter,
    tsv_formatter,
    value_formatter,
)
from penstock.client.cli.records.lines import PropertyError
from penstock.client.cli.settings import Format, Settings, command
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.consumer.unread import warn_of_deleted, warn_of_transactions
from penstock.client.places import PLACES, Place
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason

# ---- `penstock consume --group`: reads as a member of a group, and commits the records that were printed.

POLL_RECORDS = 5_000
POLL_TIMEOUT_S = 0.5
CLIENT_ID = "penstock-consume"


@dataclass(frozen=True, slots=True)
class GroupConsumeJob:
    """The topics to read as a member of a group, and when to stop."""

    servers: str
    group: str
    topics: tuple[str, ...]
    start: Literal["earliest", "latest"]
    """Where to start in partitions without a committed offset."""
    commits: bool
    exit_at_end: bool
    max_records: int | None
    options: ConsumerOptions


async def read_in_group(job: GroupConsumeJob, write: Callable[[Sequence[Record]], None]) -> None:
    """Read until done or cancelled, commit what was written, and leave the group.

    If writing fails, only the records that were written before are committed: the consumer commits records that it has
    moved past, and it does not poll again.
    """
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    ends = await _ends(job) if job.exit_at_end else None
    options: ConsumerOptions = {
        **job.options,
        "group": job.group,
        "topics": job.topics,
        "client_id": CLIENT_ID,
        # None also starts at the earliest offset. But "earliest" would silently skip records deleted before the read.
        "start": None if job.start == "earliest" else job.start,
        "auto_commit": job.commits,
    }
    async with Consumer(job.servers, **options) as consumer:
        try:
            await _follow_group(job, consumer, ends, write)
        except asyncio.CancelledError:
            await _commit(job, consumer)
            raise
        except OffsetOutOfRangeError as error:
            raise _with_remedy(job, error) from error
        await _commit(job, consumer)


async def _follow_group(
    job: GroupConsumeJob,
    consumer: Consumer,
    ends: Mapping[TopicPartition, int] | None,
    write: Callable[[Sequence[Record]], None],
) -> None:
    records_left, has_joined = job.max_records, False
    tracker = EndOffsetTracker.of(consumer)
    await tracker.add(ends or {})
    join_deadline = asyncio.get_running_loop().time() + job.options["request_timeout_ms"] / 1000
    while records_left != 0 and (ends is None or not await _at_end(consumer, tracker)):
        records = await consumer.poll(
            POLL_RECORDS if records_left is None else min(records_left, POLL_RECORDS), POLL_TIMEOUT_S
        )
        if records:
            write(records)
        has_joined = has_joined or _has_joined(consumer)
        if not has_joined and asyncio.get_running_loop().time() > join_deadline:
            text = f"cannot join group {job.group!r} within {job.options['request_timeout_ms']} ms"
            raise RequestTimeoutError(Reason.NOT_SERVING, f"{text}; see `penstock cluster health`")
        if records_left is not None:
            records_left -= len(records)
    tracker.warn()


def _has_joined(consumer: Consumer) -> bool:
    member = consumer.group_member
    return member is not None and member.joined


async def _commit(job: GroupConsumeJob, consumer: Consumer) -> None:
    """Commit all polled records, because all were written. `close()` would commit only those before the last poll."""
    if job.commits:
        await consumer.commit()


def _with_remedy(job: GroupConsumeJob, error: OffsetOutOfRangeError) -> OffsetOutOfRangeError:
    """Add a remedy to the message: every member that gets the partition would fail with the same error."""
    to = "earliest" if error.reason is Reason.OFFSET_BELOW_START else "latest"
    seek = command_line("penstock group seek", job.group, options=f"--topic TOPIC:PARTITION --to {to}")
    remedy = f"stop the group's members, then move its offsets: {seek}"
    return OffsetOutOfRangeError(error.reason, f"{error.message}; {remedy}", error.metadata)


async def _ends(job: GroupConsumeJob) -> dict[TopicPartition, int]:
    """Return the end offsets of the topics, before the consumer joins the group."""
    options = job.options
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        offsets = [one for topic in job.topics for one in await admin.list_offsets(topic)]
    return {TopicPartition(one.topic, one.partition): one.offset for one in offsets}


async def _at_end(consumer: Consumer, ends: EndOffsetTracker) -> bool:
    """Return whether the member has partitions and has reached the end of all of them."""
    member, reading = consumer.group_member, set(consumer.assignment())
    assigned = () if member is None else member.assignment
    reached = await ends.reached({one: consumer.position(one) for one in assigned if one in reading})
    return 0 < len(assigned) == len(reached)


# ---- `penstock consume` without a group: finds where to begin and where to stop, and reads what is in between.


@dataclass(frozen=True, slots=True)
class StandaloneConsumeJob:
    """The partitions to read without a group, and when to stop."""

    servers: str
    topics: tuple[str, ...]
    partitions: tuple[int, ...]
    """The partitions to read if there is a single topic. Empty means all."""
    start: Place
    until: Place | None
    """The first record that is not read. An offset may be ahead of the log: then reading waits for it."""
    exit_at_end: bool
    max_records: int | None
    options: ConsumerOptions


async def read_topics(job: StandaloneConsumeJob, write: Callable[[Sequence[Record]], None]) -> None:
    """Read until done or cancelled. Raises OffsetOutOfRangeError if the log does not have the offset to start at."""
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    options = job.options
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        starts = await _find(admin, job, job.start)
        if isinstance(job.start, int):
            _check_in_log(starts, await _find(admin, job, "earliest"), await _find(admin, job, "latest"))
        limits = None if job.until is None or job.until == "latest" else await _find(admin, job, job.until)
        stops = await _find(admin, job, "latest") if job.exit_at_end or job.until == "latest" else limits
        log_ends = await _warn_of_unread(admin, job, starts, stops)
    async with Consumer(job.servers, **job.options) as consumer:
        ends = None
        if stops is not None:
            ends = EndOffsetTracker.of(consumer)
            time = job.until if isinstance(job.until, Timestamp) else None
            await ends.add({partition: stops[partition] for partition in starts}, limits, time)
        await consumer.assign(starts)
        await _follow_topics(job, consumer, ends, write)
        is_at_end = ends is not None and all(consumer.position(one) >= end for one, end in ends.offsets.items())
    if ends is not None and is_at_end and isinstance(job.until, Timestamp):
        unread = {one: range(max(end, starts[one]), log_ends[one]) for one, end in ends.offsets.items()}
        since = job.start if isinstance(job.start, Timestamp) else None
        await remark_on_late_records(job.servers, job.options, unread, (since, job.until))


async def _warn_of_unread(
    admin: Admin,
    job: StandaloneConsumeJob,
    starts: Mapping[TopicPartition, int],
    stops: Mapping[TopicPartition, int] | None,
) -> dict[TopicPartition, int]:
    """Warn of the records that the range will lack. If it has stops, return the ends that can be read now."""
    if isinstance(job.start, Timestamp):
        warn_of_deleted(starts, await _find(admin, job, "earliest"))
    if stops is None:
        return {}
    if job.options["isolation"] != "read_committed":
        return await _find(admin, job, "latest") if isinstance(job.until, Timestamp) else {}
    written = await _find(admin, replace(job, options={"isolation": "read_uncommitted"}), "latest")
    stable = await _find(admin, job, "latest")
    if isinstance(job.until, int):  # without --exit-at-end, reading waits for this offset
        written = {one: min(end, job.until) for one, end in written.items() if job.exit_at_end}
    warn_of_transactions(
        {one: max(start, stable[one]) for one, start in starts.items()},
        {one: written[one] for one in starts if one in written},
    )
    return stable


async def _follow_topics(
    job: StandaloneConsumeJob,
    consumer: Consumer,
    ends: EndOffsetTracker | None,
    write: Callable[[Sequence[Record]], None],
) -> None:
    records_left = job.max_records
    is_at_end = ends is not None and await _is_at_end(consumer, ends)
    while records_left != 0 and not is_at_end:
        records = await consumer.poll(
            POLL_RECORDS if records_left is None else min(records_left, POLL_RECORDS), POLL_TIMEOUT_S
        )
        if ends is not None:
            is_at_end = await _is_at_end(consumer, ends)
            records = [one for one in records if one.offset < ends.offsets[TopicPartition(one.topic, one.partition)]]
        if records:
            write(records)
        if records_left is not None:
            records_left -= len(records)
    if ends is not None:
        ends.warn()


async def _is_at_end(consumer: Consumer, ends: EndOffsetTracker) -> bool:
    """Return whether all partitions were read to their ends. Finished ones are paused, so that the others go on."""
    done = await ends.reached({partition: consumer.position(partition) for partition in ends.offsets})
    consumer.pause(*done)
    return len(done) == len(ends.offsets)


async def _find(admin: Admin, job: StandaloneConsumeJob, position: Place) -> dict[TopicPartition, int]:
    """Return the offset of a position, such as "earliest" or a time, in each partition that is read."""
    isolation = job.options["isolation"]
    return {
        TopicPartition(topic, partition): offset
        for topic in job.topics
        for partition, offset in (await offsets_at(admin, topic, position, job.partitions or None, isolation)).items()
    }


def _check_in_log(
    starts: Mapping[TopicPartition, int], log_starts: Mapping[TopicPartition, int], ends: Mapping[TopicPartition, int]
) -> None:
    """Raise OffsetOutOfRangeError, with the log's range, for a start outside it. The log end is a valid start."""
    for partition, offset in starts.items():
        begin, end = log_starts[partition], ends[partition]
        if begin <= offset <= end:
            continue
        reason = Reason.OFFSET_BELOW_START if offset < begin else Reason.OFFSET_ABOVE_END
        range_text = f"has the offsets {begin} to {end - 1}" if begin < end else f"is empty; its next offset is {end}"
        text = f"offset {offset} is outside the log: {partition.topic}-{partition.partition} {range_text}"
        raise OffsetOutOfRangeError(reason, text, {"log_start_offset": str(begin), "high_watermark": str(end)})


# ---- The command and its options.

_ISOLATIONS = ("read_uncommitted", "read_committed")
_FORMATTERS: Mapping[Format | None, Callable[[BytesEncoding], Formatter]] = {
    Format.JSON: json_formatter,
    Format.JSONL: json_formatter,
    Format.TSV: tsv_formatter,
    Format.CSV: csv_formatter,
}
_HEADER_LINES: Mapping[Format | None, bytes] = {
    Format.TSV: "\t".join(TSV_COLUMNS).encode() + b"\n",
    Format.CSV: ",".join(CSV_COLUMNS).encode() + b"\n",
}
"""The header line of each format that has one."""


class OffsetCommitMode(StrEnum):
    """The choices of what is committed with --group."""

    AUTO = "auto"
    """The records that were printed."""
    NONE = "none"
    """Nothing: the next member of the group starts at the same offsets."""


class TableFormat(StrEnum):
    """The choices of how keys or values are read with --output."""

    AUTO = "auto"
    SCHEMA = "schema"
    JSON = "json"
    TEXT = "text"
    BYTES = "bytes"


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
        bool,
        typer.Option(
            "--exit-at-end",
            help="Stop at the end that the log has when the command starts. With --queue: when no job is ready.",
        ),
    ] = False,
    max_records: Annotated[
        int | None, typer.Option("--max-records", "--max-messages", min=1, help="Stop after this many records.")
    ] = None,
    prop: Annotated[
        list[str] | None,
        typer.Option("--property", metavar="KEY=VALUE", help="print.key, print.offset, key.separator, null.literal, …"),
    ] = None,
    output_encoding: Annotated[BytesEncoding, typer.Option(help="Encoding of keys and values.")] = BytesEncoding.RAW,
    group: Annotated[
        str | None,
        typer.Option(
            help="Join this group: share the partitions with its members, and start at its committed offsets."
        ),
    ] = None,
    commit: Annotated[
        OffsetCommitMode, typer.Option(help="With --group: commit the records that were printed, or nothing.")
    ] = OffsetCommitMode.AUTO,
    queue: Annotated[
        str | None, typer.Option(help="Take the records as jobs of this queue. Those that were printed are done.")
    ] = None,
    decode: Annotated[
        bool, typer.Option("--decode", help="Show keys and values that have a schema as JSON, not as bytes.")
    ] = False,
    defaults: Annotated[
        bool, typer.Option("--defaults", help="As --decode, also with Protobuf's fields that have their default.")
    ] = False,
    isolation: Annotated[
        str | None,
        typer.Option("--isolation", "--isolation-level", help="read_uncommitted (the default) or read_committed."),
    ] = None,
    rack: Annotated[
        str | None, typer.Option("--rack", "--client-rack", help="Read from replicas in this rack where there are any.")
    ] = None,
    file: Annotated[
        Path | None,
        typer.Option(
            "--output",
            metavar="FILE.parquet",
            help="Write the committed records into this file, decoded; by default from the first to the present end.",
        ),
    ] = None,
    latest: Annotated[bool, typer.Option("--latest", help="With --output: only the last value of each key.")] = False,
    key_format: Annotated[TableFormat, typer.Option(help="With --output: what keys are.")] = TableFormat.AUTO,
    value_format: Annotated[TableFormat, typer.Option(help="With --output: what values are.")] = TableFormat.AUTO,
    column: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=TYPE", help="With --output: the type of a column, as in price=float64. Repeatable."),
    ] = None,
) -> int:
    """Print the records of topics until stopped by Ctrl-C.

    \b
    Examples:
      penstock consume orders --from-beginning --property print.key=true
      penstock consume orders --from-beginning --exit-at-end --format json
      penstock consume orders --offset -100 --exit-at-end --format csv
      penstock consume orders --offset 2026-01-31 --until 2026-02-01
      penstock consume orders --group billing --from-beginning
      penstock consume mails --queue mailing --max-records 10
      penstock consume orders --from-beginning --decode
      penstock consume orders --offset -1d --output orders.parquet
    """
    topics = tuple(dict.fromkeys([*(names or ()), *(topic or ())]))
    isolation = isolation if isolation is not None else "read_uncommitted" if file is None else "read_committed"
    _check_reading(topics, isolation, partition)
    has_range = bool(partition) or offset is not None or until is not None
    _check_sharing(group, queue, commit, has_range=has_range, from_beginning=from_beginning)
    if file is not None:
        from penstock.client.cli.records.consume_parquet import to_parquet  # noqa: PLC0415  only this option needs it

        conflicting = {"several topics": len(topics) > 1, "--group": group, "--queue": queue, "--property": prop}
        conflicting |= {"--output-encoding": output_encoding is not BytesEncoding.RAW}
        _refuse(conflicting | {"read_uncommitted": isolation != "read_committed"}, "cannot be used with --output")
        start, stop = _range(offset, until, partition, from_beginning=from_beginning or offset is None)
        table_options: Any = {
            "since": start,
            "until": "latest" if stop is None else stop,
            "partitions": partition or None,
            "columns": _column_types(column or ()),
        }
        table_options |= {"latest": latest, "key_format": key_format.value, "value_format": value_format.value}
        return to_parquet(settings, topics[0], file, table_options | {"rack": rack}, max_records)
    formats = {"--key-format": key_format != "auto", "--value-format": value_format != "auto"}
    _refuse({"--latest": latest, "--column": column, **formats}, "can be used with --output only")
    timeout_ms, addresses = int(settings.timeout_s * 1000), settings.addresses
    options = cast(
        ConsumerOptions,
        {"isolation": isolation, "request_timeout_ms": timeout_ms, "address_map": addresses, "rack": rack},
    )
    formatter = _formatter(settings, prop or (), output_encoding)
    if decode or defaults:
        if output_encoding is not BytesEncoding.RAW:
            raise typer.BadParameter("cannot be used with --decode", param_hint="--output-encoding")
        options["key_schema"] = options["value_schema"] = ShownSchema(defaults=defaults)
        decoding = in_json if settings.format in {Format.JSON, Format.JSONL} else in_text
        formatter = decoding(formatter, defaults=defaults)
    servers = settings.servers()
    job: StandaloneConsumeJob | GroupConsumeJob | QueueConsumeJob
    if queue is not None:
        job = QueueConsumeJob(servers, queue, topics, exit_at_end, max_records, options)
    elif group is not None:
        begin: Literal["earliest", "latest"] = "earliest" if from_beginning else "latest"
        job = GroupConsumeJob(
            servers, group, topics, begin, commit is OffsetCommitMode.AUTO, exit_at_end, max_records, options
        )
    else:
        start, stop = _range(offset, until, partition, from_beginning=from_beginning)
        job = StandaloneConsumeJob(
            servers, topics, tuple(partition or ()), start, stop, exit_at_end, max_records, options
        )
    output = _RecordPrinter(formatter)
    if settings.format in _HEADER_LINES:
        output.write(_HEADER_LINES[settings.format])
    return _run_until_stopped(_read_checked(settings, job, output))


def _column_types(texts: Sequence[str]) -> dict[str, str]:
    for text in texts:
        if "=" not in text:
            raise typer.BadParameter(f"{text!r} is not like price=float64", param_hint="--column")
    return {name: kind for name, _, kind in (text.rpartition("=") for text in texts)}


def _check_reading(topics: Sequence[str], isolation: str, partitions: Sequence[int] | None) -> None:
    if not topics:
        raise typer.BadParameter("name the topics to read")
    if isolation not in _ISOLATIONS:
        raise typer.BadParameter(f"{isolation!r} is not one of {', '.join(_ISOLATIONS)}", param_hint="--isolation")
    if partitions and len(topics) != 1:
        raise typer.BadParameter("--partition can be used with one topic only")


def _refuse(options: Mapping[str, object], why: str) -> None:
    """Refuse the first of these options that was given."""
    for name, given in options.items():
        if given:
            raise typer.BadParameter(f"{name} {why}")


def _check_sharing(
    group: str | None, queue: str | None, commit: OffsetCommitMode, *, has_range: bool, from_beginning: bool
) -> None:
    """Refuse the options that conflict with --group or --queue."""
    if group is None and commit is not OffsetCommitMode.AUTO:
        raise typer.BadParameter("can be used with --group only", param_hint="--commit")
    if group is not None and queue is not None:
        raise typer.BadParameter("--group and --queue cannot be used together")
    if group is not None and has_range:
        text = "--partition, --offset and --until cannot be used with --group: the group decides what is read"
        raise typer.BadParameter(text)
    if queue is not None and (has_range or from_beginning):
        text = "--partition, --offset, --until and --from-beginning cannot be used with --queue"
        raise typer.BadParameter(
            f"{text}: a new queue begins at the first record, and `penstock queue reset` moves one"
        )


def _range(
    offset: str | None, until: str | None, partitions: Sequence[int] | None, *, from_beginning: bool
) -> tuple[Place, Place | None]:
    """Return where to start, and where to stop."""
    if from_beginning and offset is not None:
        raise typer.BadParameter("--offset and --from-beginning cannot be used together")
    stop = None if until is None else _position_option(until, "--until", partitions)
    if offset is None:
        return "earliest" if from_beginning or until is not None else "latest", stop
    start = _position_option(offset, "--offset", partitions)
    if _is_backwards(start, stop):
        raise typer.BadParameter(f"{until!r} is not after --offset {offset!r}", param_hint="--until")
    return start, stop


def _is_backwards(start: Place, stop: Place | None) -> bool:
    if isinstance(start, Timestamp) and isinstance(stop, Timestamp):
        return start.ms >= stop.ms
    return isinstance(start, int) and isinstance(stop, int) and start >= stop


def _position_option(text: str, option: str, partitions: Sequence[int] | None) -> Place:
    position = place_option(text, option)
    if isinstance(position, int) and not partitions:
        raise typer.BadParameter("an offset needs --partition: each partition has its own", param_hint=option)
    return position


def _formatter(settings: Settings, properties: Sequence[str], encoding: BytesEncoding) -> Formatter:
    if settings.format in _FORMATTERS:
        if properties:
            raise typer.BadParameter(f"does not apply to --format {settings.format}", param_hint="--property")
        return _FORMATTERS[settings.format](encoding)
    try:
        return value_formatter(properties, encoding)
    except PropertyError as error:
        raise typer.BadParameter(str(error), param_hint="--property") from error


class _RecordPrinter:
    """Standard output in bytes, flushed after each poll."""

    def __init__(self, formatter: Formatter) -> None:
        self._format = formatter

    def write(self, data: bytes) -> None:
        try:
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
        except BrokenPipeError:
            raise
        except OSError as error:
            raise OutputError(f"the output cannot be written: {error.strerror or error}") from error

    def records(self, records: Sequence[Record]) -> None:
        self.write(b"".join(map(self._format, records)))


def _run_until_stopped(reading: Coroutine[Any, Any, None]) -> int:
    """Read to the end, until SIGINT or SIGTERM, or until the output is closed. All of these are a success."""
    try:
        asyncio.run(reading)
    except (KeyboardInterrupt, asyncio.CancelledError):
        return EXIT_OK
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or Python reports an error at exit
    return EXIT_OK


async def _read_checked(
    settings: Settings, job: StandaloneConsumeJob | GroupConsumeJob | QueueConsumeJob, output: _RecordPrinter
) -> None:
    await settings.check_cluster()
    if isinstance(job, QueueConsumeJob):
        await work_off(job, output.records)
    elif isinstance(job, GroupConsumeJob):
        await read_in_group(job, output.records)
    else:
        await read_topics(job, output.records)

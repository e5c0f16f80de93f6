"""`penstock consume`: prints records to standard output, up to an end or until it is stopped."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Literal, cast

import typer

from penstock.cli.common.output import EXIT_INTERRUPTED, EXIT_OK, EXIT_UNHEALTHY, say
from penstock.cli.common.times import offsets_at, place_option
from penstock.cli.records.consume_ends import await_shared, log_ends, report_blocked
from penstock.cli.records.consume_queue import QueueConsumeJob, work_off
from penstock.cli.records.printing import (
    DecodeOption,
    DefaultsOption,
    OutputEncodingOption,
    PropertyOption,
    RecordPrinter,
    printer_of,
)
from penstock.cli.settings import Settings, command
from penstock.client import (
    Admin,
    Consumer,
    OffsetOutOfRangeError,
    Record,
    RequestTimeoutError,
    Timestamp,
    TopicPartition,
    UnknownTopicError,
)
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.consumer.open_transactions import (
    MAX_RUNS,
    Tail,
    WantedRange,
    await_transactions,
    in_time,
    read_past,
)
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.consumer.unread import warn_of_deleted
from penstock.client.places import PLACES, Place
from penstock.client.records import BeforeEnd, Isolation
from penstock.client.text.lines import BytesEncoding
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
lazy from penstock.cli.records.consume_parquet import to_parquet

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
    transaction_wait_ms: int | None = None


async def read_in_group(job: GroupConsumeJob, write: Callable[[Sequence[Record]], None]) -> bool:
    """Read until done or cancelled, commit what was written, and leave the group. Return whether nothing is missing.

    If writing fails, only the records that were written before are committed: the consumer commits records that it has
    moved past, and it does not poll again.
    """
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    ends, blocked = await _ends(job) if job.exit_at_end else (None, {})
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
            is_whole = await _follow_group(job, consumer, ends, blocked, write)
        except asyncio.CancelledError:
            await _commit(job, consumer)
            raise
        except OffsetOutOfRangeError as error:
            raise _with_remedy(job, error) from error
        await _commit(job, consumer)
    return is_whole


async def _follow_group(
    job: GroupConsumeJob,
    consumer: Consumer,
    ends: Mapping[TopicPartition, int] | None,
    blocked: Mapping[TopicPartition, int],
    write: Callable[[Sequence[Record]], None],
) -> bool:
    records_left, has_joined = job.max_records, False
    tracker = EndOffsetTracker.of(consumer)
    await tracker.add(ends or {})
    topic_ids = {} if ends is None else {topic: _topic_id(consumer, topic) for topic in job.topics}
    join_deadline = asyncio.get_running_loop().time() + job.options["request_timeout_ms"] / 1000
    while records_left != 0 and (ends is None or not await _at_end(consumer, tracker)):
        records = await consumer.poll(
            POLL_RECORDS if records_left is None else min(records_left, POLL_RECORDS), POLL_TIMEOUT_S
        )
        if records:
            write(records)
        for topic, topic_id in topic_ids.items():
            if _topic_id(consumer, topic) != topic_id:  # a group only takes its partitions away
                raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {topic!r} was deleted while it was read")
        has_joined = has_joined or _has_joined(consumer)
        if not has_joined and asyncio.get_running_loop().time() > join_deadline:
            text = f"cannot join group {job.group!r} within {job.options['request_timeout_ms']} ms"
            raise RequestTimeoutError(Reason.NOT_SERVING, f"{text}; see `penstock cluster health`")
        if records_left is not None:
            records_left -= len(records)
    tracker.warn()
    held_back = [one for one in consumer.assignment() if consumer.position(one) < blocked.get(one, 0)]
    return (records_left == 0 or not report_blocked(held_back)) and not tracker.doubts()


def _topic_id(consumer: Consumer, topic: str) -> bytes | None:
    """Return the present id of a topic, or None if it is deleted. `Consumer.topic_id` keeps the last one."""
    return consumer._runtime.topic_id(topic)  # noqa: SLF001 - it is hidden only from applications


def _has_joined(consumer: Consumer) -> bool:
    member = consumer.group_member
    return member is not None and member.joined


async def _commit(job: GroupConsumeJob, consumer: Consumer) -> None:
    """Commit all polled records, because all were written. `close()` would commit only those before the last poll."""
    if job.commits:
        await consumer.commit()


def _with_remedy(job: GroupConsumeJob, error: OffsetOutOfRangeError) -> OffsetOutOfRangeError:
    """Add a remedy to the message: every member that gets the partition would fail with the same error."""
    if error.reason is Reason.TOMBSTONES_REMOVED:  # it has its own
        return error
    to = "earliest" if error.reason is Reason.OFFSET_BELOW_START else "latest"
    seek = command_line("penstock group seek", job.group, options=f"--topic TOPIC:PARTITION --to {to}")
    remedy = f"stop the group's members, then move its offsets: {seek}"
    return OffsetOutOfRangeError(error.reason, f"{error.message}; {remedy}", error.metadata)


async def _ends(job: GroupConsumeJob) -> tuple[dict[TopicPartition, int], dict[TopicPartition, int]]:
    """Return the end offsets of the topics, and the result of `await_shared`, before the consumer joins the group."""
    options, blocked = job.options, {}
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        if options["isolation"] == "read_committed":
            blocked = await await_shared(admin, Consumer(job.servers, **options), job.topics, job.transaction_wait_ms)
        return await log_ends(admin, job.topics, options["isolation"]), blocked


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
    """A time, or the first offset that is not read. That may be ahead of the log: then reading waits for it."""
    exit_at_end: bool
    max_records: int | None
    options: ConsumerOptions
    transaction_wait_ms: int | None = None

    @property
    def has_range(self) -> bool:
        """Whether reading ends at some place of the log."""
        return self.exit_at_end or self.until is not None

    @property
    def times(self) -> tuple[Timestamp | None, Timestamp | None]:
        """The times between which the records of a range lie."""
        since = self.start if isinstance(self.start, Timestamp) and self.has_range else None
        return since, self.until if isinstance(self.until, Timestamp) else None


class _RecordLimit:
    """Passes records on until `--max-records` is reached."""

    def __init__(self, write: Callable[[Sequence[Record]], None], max_records: int | None) -> None:
        self._write = write
        self.left = max_records

    def write(self, records: Sequence[Record]) -> None:
        if self.left is not None:
            records = records[: self.left]
            self.left -= len(records)
        if records:
            self._write(records)


async def read_topics(job: StandaloneConsumeJob, write: Callable[[Sequence[Record]], None]) -> bool:
    """Read until done or cancelled, and return whether nothing is missing.

    Raises OffsetOutOfRangeError if the log does not have the offset to start at.
    """
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    options, output = job.options, _RecordLimit(write, job.max_records)
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        # A time names no offset to stop at: timestamps may be out of order, so all records are looked at.
        until = None if job.until == "latest" or isinstance(job.until, Timestamp) else job.until
        limits = {} if until is None else await _find(admin, job, until, "read_uncommitted")
        tails = await _await_transactions(admin, job, limits)
        starts = await _starts(admin, job, tails)
        stops = await _stops(admin, job, limits, tails) if job.has_range else None
    async with Consumer(job.servers, **job.options) as consumer:
        ends = None
        if stops is not None:
            ends, time = EndOffsetTracker.of(consumer), job.times[1]
            await ends.add({one: stops[one] for one in starts}, limits if time is None else stops, time)
        await consumer.assign(starts)
        await _follow_topics(job, consumer, ends, output)
    if ends is None:
        return True
    async with aclosing(read_past(consumer, tails, ends.offsets)) as batches:
        while output.left != 0 and (records := await anext(batches, None)) is not None:
            output.write(records)
    ends.warn()
    blocked = [one for one, tail in tails.items() if tail.is_blocked]
    return (output.left == 0 or not report_blocked(blocked)) and not ends.doubts()


async def _await_transactions(
    admin: Admin, job: StandaloneConsumeJob, limits: Mapping[TopicPartition, int]
) -> dict[TopicPartition, Tail]:
    """Wait for the transactions that are open within the range, and return the tails of those that stay open."""
    if not job.has_range or job.start == "latest" or job.options["isolation"] != "read_committed":
        return {}
    written, stable = await _find(admin, job, "latest", "read_uncommitted"), await _find(admin, job, "latest")
    ends = {one: min(end, limits.get(one, end)) for one, end in written.items() if one in stable}
    if _waits_for_offset(job):
        ends = {one: end for one, end in ends.items() if end == job.until}
    if not (ends := {one: end for one, end in ends.items() if stable[one] < end}):
        return {}
    firsts, is_named = await _find(admin, job, job.start, "read_uncommitted"), job.until not in {None, "latest"}
    # Who gives an offset may take the next one from the output, and would then skip the transaction.
    max_runs = 0 if isinstance(job.start, int) and not is_named else MAX_RUNS
    before_end = job.start.offsets if isinstance(job.start, BeforeEnd) else None
    wanted = {
        one: WantedRange(range(firsts[one], end), *job.times, is_named, max_runs, before_end)
        for one, end in ends.items()
        if firsts[one] < end
    }
    return await await_transactions(Consumer(job.servers, **job.options), wanted, job.transaction_wait_ms)


def _waits_for_offset(job: StandaloneConsumeJob) -> bool:
    return isinstance(job.until, int) and not job.exit_at_end


async def _starts(
    admin: Admin, job: StandaloneConsumeJob, tails: Mapping[TopicPartition, Tail]
) -> dict[TopicPartition, int]:
    starts = await _find(admin, job, job.start)
    if isinstance(job.start, int):
        _check_in_log(
            starts, await _find(admin, job, "earliest"), await _find(admin, job, "latest", "read_uncommitted")
        )
    elif isinstance(job.start, Timestamp):
        warn_of_deleted(starts, await _find(admin, job, "earliest"))
    elif isinstance(job.start, BeforeEnd):  # it counts from the end up to which a partition is read
        starts |= {one: tail.wanted.offsets.start for one, tail in tails.items() if tail.runs}
    return starts


async def _stops(
    admin: Admin, job: StandaloneConsumeJob, limits: Mapping[TopicPartition, int], tails: Mapping[TopicPartition, Tail]
) -> dict[TopicPartition, int]:
    stops = dict(limits) if _waits_for_offset(job) else await _find(admin, job, "latest")
    return stops | {one: tail.stable for one, tail in tails.items()}


async def _follow_topics(
    job: StandaloneConsumeJob, consumer: Consumer, ends: EndOffsetTracker | None, output: _RecordLimit
) -> None:
    done = 0 if ends is None else await _pause_finished(consumer, ends)
    while output.left != 0 and (ends is None or done < len(ends.offsets)):
        count = POLL_RECORDS if output.left is None or any(job.times) else min(output.left, POLL_RECORDS)
        records = in_time(await consumer.poll(count, POLL_TIMEOUT_S), *job.times)
        if ends is not None:
            before, done = done, await _pause_finished(consumer, ends)
            if done > before:  # only the poll in which a partition reaches its end can have records beyond it
                records = [one for one in records if one.offset < ends.offsets[TopicPartition(*one[:2])]]
        output.write(records)


async def _pause_finished(consumer: Consumer, ends: EndOffsetTracker) -> int:
    """Pause the partitions that were read to their ends, so that the others go on. Return how many these are."""
    done = await ends.reached({partition: consumer.position(partition) for partition in ends.offsets})
    consumer.pause(*done)
    return len(done)


async def _find(
    admin: Admin, job: StandaloneConsumeJob, position: Place, isolation: Isolation | None = None
) -> dict[TopicPartition, int]:
    """Return the offset of a position, such as "earliest" or a time, in each partition that is read."""
    isolation = isolation or job.options["isolation"]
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

type ConsumeJob = StandaloneConsumeJob | GroupConsumeJob | QueueConsumeJob
EXIT_OUTPUT_CLOSED = 141
"""What a shell reports of a program that SIGPIPE has ended."""
_ISOLATIONS = ("read_uncommitted", "read_committed")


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
        typer.Option(
            metavar="WHERE", help=f"Where to start: {PLACES}. Default: latest; with --until or --exit-at-end earliest."
        ),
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
    prop: PropertyOption = None,
    output_encoding: OutputEncodingOption = BytesEncoding.RAW,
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
    decode: DecodeOption = False,
    defaults: DefaultsOption = False,
    isolation: Annotated[
        str,
        typer.Option(
            "--isolation", "--isolation-level", help="With read_uncommitted, also open and aborted transactions."
        ),
    ] = "read_committed",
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
    """Print the committed records of topics, up to an end or until stopped by Ctrl-C.

    \b
    Examples:
      penstock consume orders --from-beginning --property print.key=true
      penstock consume orders --exit-at-end --format json
      penstock consume orders --offset -100 --exit-at-end --format csv
      penstock consume orders --offset 2026-01-31 --until 2026-02-01
      penstock consume orders --group billing --from-beginning
      penstock consume mails --queue mailing --max-records 10
      penstock consume orders --from-beginning --decode
      penstock consume orders --offset -1d --output orders.parquet
    """
    topics = tuple(dict.fromkeys([*(names or ()), *(topic or ())]))
    _check_reading(topics, isolation, partition)
    has_range = bool(partition) or offset is not None or until is not None
    _check_sharing(group, queue, commit, has_range=has_range, from_beginning=from_beginning)
    if file is not None:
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
    output = printer_of(settings, prop, output_encoding, decode=decode, defaults=defaults)
    if output.schema is not None:
        options["key_schema"] = options["value_schema"] = output.schema
    servers, wait_ms = settings.servers(), None if settings.timeout is None else timeout_ms
    job: ConsumeJob
    if queue is not None:
        job = QueueConsumeJob(servers, queue, topics, exit_at_end, max_records, options, wait_ms)
    elif group is not None:
        begin: Literal["earliest", "latest"] = "earliest" if from_beginning or exit_at_end else "latest"
        commits = commit is OffsetCommitMode.AUTO
        job = GroupConsumeJob(servers, group, topics, begin, commits, exit_at_end, max_records, options, wait_ms)
    else:
        from_beginning |= exit_at_end and offset is None
        start, stop = _range(offset, until, partition, from_beginning=from_beginning)
        job = StandaloneConsumeJob(
            servers, topics, tuple(partition or ()), start, stop, exit_at_end, max_records, options, wait_ms
        )
    has_end = exit_at_end or until is not None or max_records is not None
    return _run(settings, job, output, has_end=has_end)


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


def _run(settings: Settings, job: ConsumeJob, output: RecordPrinter, *, has_end: bool) -> int:
    """Read, and return the exit code. Only without an end is it a success if a signal or a closed output stops it."""
    try:
        output.begin()
        return EXIT_OK if asyncio.run(_read_checked(settings, job, output)) else EXIT_UNHEALTHY
    except KeyboardInterrupt, asyncio.CancelledError:
        if has_end:
            say("penstock: stopped before the end")
        return EXIT_INTERRUPTED if has_end else EXIT_OK
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or Python reports an error at exit
        return EXIT_OUTPUT_CLOSED if has_end else EXIT_OK


async def _read_checked(settings: Settings, job: ConsumeJob, output: RecordPrinter) -> bool:
    await settings.check_cluster()
    if isinstance(job, QueueConsumeJob):
        return await work_off(job, output.records)
    if isinstance(job, GroupConsumeJob):
        return await read_in_group(job, output.records)
    return await read_topics(job, output.records)

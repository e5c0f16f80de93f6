"""`penstock produce`: publishes the lines, rows or objects of standard input or a file as records."""

import asyncio
import base64
import contextlib
import os
import signal
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import tzinfo
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NamedTuple, cast

import typer

from penstock.cli.bench.machine import patient_gc
from penstock.cli.common.arguments import ACKS, COMPRESSIONS, Name, TopicOption, one_topic
from penstock.cli.common.output import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_OK,
    OutputTable,
    error_document,
    say,
    show,
)
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.common.times import time_text
from penstock.cli.records.input.files import STDIN, size_of
from penstock.cli.records.input.source import InputFormat, InputSource, ahead
from penstock.cli.records.input.text import BINARY, check_encoding
from penstock.cli.settings import Settings, command
from penstock.client import Admin, BufferFullError, Delivery, PenstockError, Producer
from penstock.client.date_formats import DateError, parse_zone
from penstock.client.producer.options import ProducerOptions
from penstock.client.schemas.field_values import EpochUnit, Notation, Point
from penstock.client.tasks import let_loop_run
from penstock.client.text.encoding import Encoders, encoded, encoders_of, latest_ids, refusing_plain
from penstock.client.text.entries import (
    ColumnMapping,
    InputError,
    InputProgress,
    InputRecord,
    batches,
)
from penstock.client.text.lines import ESCAPES, LineParser, PropertyError
from penstock.protocol.reasons import Outcome

# ---- Sends entries of an input to a topic, and counts what became of them.

FAILURES_SHOWN = 10
MAX_FAILURES = 1_000
"""After this many failures in a row the rest of a file would fail too, so it is not read. What a pipe or a terminal
sends cannot be read again, so it is read to its end."""


class InputPosition(NamedTuple):
    """The line and the number of a record in the input."""

    line: int
    """The line where the record begins."""
    number: int
    """The record's number among those that were sent, from 1. Several records may begin on one line."""


@dataclass(slots=True)
class DeliveryCounters:
    """Outcomes of the records so far."""

    sent: int = 0
    acknowledged: Counter[int] = field(default_factory=Counter)
    """The number of acknowledged records, by partition."""
    failures: Counter[str] = field(default_factory=Counter)
    """Number of failed records by reason, without those whose outcome is unknown."""
    unknown: int = 0
    shown: list[tuple[int, PenstockError]] = field(default_factory=list)
    """The first errors with their line numbers."""
    last_line: int = 0
    """The line where the last record that was sent begins."""
    first_failed: InputPosition | None = None
    """The first record that was not acknowledged."""
    failed_in_a_row: int = 0
    last_acknowledged: int = 0
    """Number of the last record that was acknowledged."""

    @property
    def next(self) -> InputPosition:
        """The first record that was not sent."""
        return InputPosition(self.last_line + 1, self.sent + 1)

    def deliver(self, line: int, number: int, delivery: Delivery | None, error: PenstockError | None) -> None:
        """Count the outcome of a record."""
        if delivery is not None:
            self.acknowledged[delivery.partition] += 1
            self.failed_in_a_row = 0
            if number > self.last_acknowledged:  # noqa: PLR1730 - `max` would take as long as all the rest
                self.last_acknowledged = number
        elif error is not None:
            self.failed_in_a_row += 1
            failed = InputPosition(line, number)
            self.first_failed = min(failed, self.first_failed or failed)
            if error.outcome is Outcome.UNKNOWN:
                self.unknown += 1
            else:
                self.failures[error.reason.name] += 1
            if len(self.shown) < FAILURES_SHOWN:
                self.shown.append((line, error))

    @property
    def failed(self) -> int:
        """Records that were definitely not appended."""
        return self.failures.total()


class InputStoppedError(Exception):
    """Reading the input stopped early; the message says why and where."""

    def __init__(
        self, message: str, position: InputPosition | None, *, is_interrupted: bool = False, is_refused: bool = False
    ) -> None:
        super().__init__(message)
        self.is_interrupted = is_interrupted
        self.is_refused = is_refused
        """Whether a line was refused, so that the same command would stop there again."""
        self.position = position
        """Where to resume, or None if nothing was sent."""


@dataclass(frozen=True, slots=True)
class ProduceDestination:
    """The topic and partition that records go to, with the producer's options."""

    settings: Settings
    topic: str
    partition: int | None
    """If set, it overrides the partition of an entry."""
    options: ProducerOptions
    checks_schemas: bool = False
    """Whether to refuse keys and values that are not encoded, if the topic has a schema for them."""

    def placed(self, entry: InputRecord) -> InputRecord:
        """Return the entry with the partition that it goes to, if one was named."""
        return entry if self.partition is None else entry._replace(partition=self.partition)


class ConsoleProducer:
    """The producer that sends the input to a topic once, and counts what became of its records."""

    def __init__(
        self,
        target: ProduceDestination,
        entries: Iterator[InputRecord | None],
        reading: InputProgress,
        size: int | None,
    ) -> None:
        self.tally = DeliveryCounters()
        """The counts of sent, acknowledged and failed records."""
        self._target = target
        self._entries = entries
        self._reading = reading
        self._size = size
        """The size of the input in bytes, or None if it is not known, as for a pipe."""

    def run(self) -> InputStoppedError | None:
        """Send everything and wait for all acknowledgements. Returns why reading stopped early, or None."""
        try:
            with patient_gc():
                asyncio.run(self._run())
        except InputStoppedError as reason:
            return reason
        except asyncio.CancelledError:  # SIGTERM, before sending or while waiting for the last acknowledgements
            raise KeyboardInterrupt from None
        return None

    async def _run(self) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        settings = self._target.settings
        with contextlib.suppress(RuntimeError):  # only the main thread handles signals, and not on Windows
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        await settings.check_cluster(self._look_for_schemas if self._target.checks_schemas else None)
        async with Producer(settings.servers(), **self._target.options) as producer:
            try:
                with ProgressBar(self._progress, self._size):
                    await self._send_all(producer)
                    await producer.flush()
            except (asyncio.CancelledError, InputError, InputStoppedError) as reason:
                if isinstance(reason, asyncio.CancelledError):
                    task.uncancel()  # Ctrl-C or SIGTERM: read no more, but wait for the records that were sent
                await producer.flush()
                raise self._stopped(reason) from reason

    async def _look_for_schemas(self, admin: Admin) -> None:
        if parts := await latest_ids(admin, self._target.topic):
            self._entries = refusing_plain(self._entries, parts)

    def _stopped(self, reason: BaseException) -> InputStoppedError:
        counters = self.tally
        if isinstance(reason, InputStoppedError):
            return reason
        position = counters.next if counters.sent else None
        if isinstance(reason, InputError) and reason.line is not None:
            text = f"{self._reading.place(reason.line)} {reason.message}; this line and the rest were not sent"
            return InputStoppedError(text, position, is_refused=True)
        why = str(reason) if isinstance(reason, InputError) else "interrupted"
        location = f" after {self._reading.place(counters.last_line)}" if counters.last_line else ""
        return InputStoppedError(why + location, position, is_interrupted=not isinstance(reason, InputError))

    def _progress(self) -> tuple[int, str]:
        done = self.tally.acknowledged.total()
        return self._reading.bytes_read, f"{self.tally.sent:,} sent, {done:,} acknowledged"

    async def _send_all(self, producer: Producer) -> None:
        async for entries in ahead(batches(self._entries)):
            taken = 0
            while (taken := taken + self._send_some(producer, entries[taken:])) < len(entries):
                await producer.wait_for_room()
            await (producer.wait_for_room() if producer.must_wait() else let_loop_run())
            if self._size is not None and self.tally.failed_in_a_row >= MAX_FAILURES:
                text = f"stopped reading after {MAX_FAILURES:,} records failed in a row"
                raise InputStoppedError(text, self.tally.first_failed)

    def _send_some(self, producer: Producer, entries: Sequence[InputRecord]) -> int:
        """Send records while the producer has capacity. Return how many were sent."""
        tally, topic, named = self.tally, self._target.topic, self._target.partition
        deliver, sent_before = tally.deliver, tally.sent
        for line, key, value, headers, partition, timestamp_ms, _ in entries:
            on_delivery = partial(deliver, line, tally.sent + 1)
            try:
                producer.send_nowait(
                    topic,
                    value,
                    key=key,
                    headers=headers,
                    partition=partition if named is None else named,
                    timestamp_ms=timestamp_ms,
                    on_delivery=on_delivery,
                )
            except BufferFullError:
                break
            except PenstockError as error:  # refused immediately, for example because it is too large
                on_delivery(None, error)
            tally.sent += 1
            tally.last_line = line
        return tally.sent - sent_before


# ---- Says what became of the records of `penstock produce`, and how to go on if it stopped early.


def summarize(
    settings: Settings, tally: DeliveryCounters, topic: str, stopped: InputStoppedError | None, progress: InputProgress
) -> None:
    """Write the summary: JSON to standard output, or text to standard error."""
    done = tally.acknowledged.total()
    if settings.is_json:
        document: dict[str, Any] = {"topic": topic, "records": tally.sent, "acknowledged": done}
        document |= {"failed": tally.failed, "outcome_unknown": tally.unknown, "failures": dict(tally.failures)}
        document |= {"partitions": {str(one): count for one, count in sorted(tally.acknowledged.items())}}
        document |= {"skipped_blank": progress.skipped}
        if tally.shown or stopped:
            document["error"] = _error_of(tally, stopped, progress)
        show(settings, document)
        return
    for text in _failure_lines(tally, progress):
        say(f"penstock: {text}")
    if stopped:
        say(f"penstock: {stopped}")
        say(how_to_go_on(tally, stopped, progress))
    where = f" in {len(tally.acknowledged)} partition{'s' * (len(tally.acknowledged) != 1)}" if done else ""
    failed = f", {tally.failed:,} failed" if tally.failed else ""
    unknown = f", {tally.unknown:,} with unknown outcome (they may be in the log)" if tally.unknown else ""
    say(f"{done:,} of {tally.sent:,} records acknowledged{where}{failed}{unknown}{skipped_text(progress)}")


def skipped_text(progress: InputProgress) -> str:
    """Return a clause about the input that was skipped, to continue a sentence."""
    blank = f", {progress.skipped:,} blank line{'s' * (progress.skipped != 1)} skipped" if progress.skipped else ""
    titles = f", {progress.titles} above the names of the columns" if progress.titles else ""
    headers, totals = progress.repeated_headers, progress.totals
    repeated = f", {headers:,} repeated row{'s' * (headers != 1)} of names skipped" if headers else ""
    left_out = f", {totals:,} row{'s' * (totals != 1)} without key and time skipped" if totals else ""
    return blank + titles + repeated + left_out


def how_to_go_on(tally: DeliveryCounters, stopped: InputStoppedError, progress: InputProgress) -> str:
    """Return the advice for an input of which only a part was sent."""
    position, failed = stopped.position, tally.first_failed
    if position is None:
        return "Nothing was sent."
    if progress.files and position.line > len(progress.files):
        text = "There was nothing more to send"
    else:
        first = "correct that and " if stopped.is_refused else ""
        text = f"To go on, {first}repeat the command with {_rest(position, progress)}"
    if failed is not None and failed < position:
        text += f"; to repeat also what was not acknowledged, with {_rest(failed, progress)}"
        position = failed
    has_duplicates = position.number <= tally.last_acknowledged
    return text + (
        "; some records after it are in the topic already, and will be there twice." if has_duplicates else "."
    )


def _rest(position: InputPosition, progress: InputProgress) -> str:
    """Return the command-line options that select the input from `position` on."""
    if progress.shares_lines:
        return f"--from-record {progress.passed_by + position.number}"
    instead = " instead of --from-record" if progress.passed_by else ""
    if progress.files:
        return f"the files from {progress.place(position.line)} on{instead}"
    return f"--from-line {position.line}{instead}"


def _failure_lines(counters: DeliveryCounters, progress: InputProgress) -> Iterable[str]:
    for line, error in counters.shown:
        yield f"{progress.place(line)}: {error}"
    hidden = counters.failed + counters.unknown - len(counters.shown)
    if hidden:
        yield f"and {hidden:,} more"


def _error_of(counters: DeliveryCounters, stopped: InputStoppedError | None, progress: InputProgress) -> dict[str, Any]:
    if stopped:
        location = {} if stopped.position is None else _location_fields(stopped.position, progress)
        return {"reason": "INPUT", "message": str(stopped), "metadata": location}
    line, error = counters.shown[0]
    document = error_document(error)
    return document | {"metadata": document["metadata"] | {"line": str(line)}}


def _location_fields(position: InputPosition, progress: InputProgress) -> dict[str, str]:
    if progress.shares_lines:
        return {"from_record": str(progress.passed_by + position.number)}
    return {"from_line": str(position.line)}


# ---- `penstock produce --dry-run`: reads all of the input, and shows the first records as they would be written.

SHOWN = 10
SHOWN_CHARACTERS = 1_000
"""A table shows this much of a value; JSON shows it whole."""


def show_first(target: ProduceDestination, entries: Iterable[InputRecord | None], progress: InputProgress) -> int:
    """Show the first records, and what is wrong with the input. Nothing is sent."""
    settings = target.settings
    first_records: list[InputRecord] = []
    count, problem = 0, None
    try:
        for entry in entries:
            if entry is None:
                continue
            count += 1
            if count <= SHOWN:
                first_records.append(target.placed(entry))
            if count == SHOWN and not settings.is_json:
                show(settings, {}, _table(first_records))  # at once, because the rest may take minutes
    except InputError as error:
        problem = str(error)
    if settings.is_json:
        document = {"topic": target.topic, "dry_run": True, "records": count, "skipped_blank": progress.skipped}
        error_fields = {"error": {"reason": "INPUT", "message": problem, "metadata": {}}} if problem else {}
        show(settings, document | {"first": [_document(entry) for entry in first_records]} | error_fields)
    else:
        if count < SHOWN:
            show(settings, {}, _table(first_records))
        if problem:
            say(f"penstock: {problem}")
        would = "before it " if problem else ""
        say(f"{count:,} record{'s' * (count != 1)} {would}would be sent{skipped_text(progress)}")
    return EXIT_FAILED if problem else EXIT_OK


def _table(entries: Sequence[InputRecord]) -> OutputTable:
    return OutputTable(("line", "partition", "timestamp", "headers", "key", "value"), list(map(_row, entries)))


def _row(entry: InputRecord) -> tuple[str | int | None, ...]:
    headers = ", ".join(f"{name}={_text(value)}" for name, value in entry.headers)
    when = None if entry.timestamp_ms is None else time_text(entry.timestamp_ms)
    return entry.line, entry.partition, when, headers or None, _text(entry.key), _text(entry.value)


def _text(data: bytes | None) -> str | None:
    if data is None:
        return None
    text = data[: SHOWN_CHARACTERS * 4].decode(errors="backslashreplace")
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}… ({len(data):,} bytes)"


def _document(entry: InputRecord) -> dict[str, Any]:
    headers = [{"name": name, **_field("value", value)} for name, value in entry.headers]
    location = {"line": entry.line, "partition": entry.partition, "timestamp_ms": entry.timestamp_ms}
    return location | {"headers": headers} | _field("key", entry.key) | _field("value", entry.value)


def _field(name: str, data: bytes | None) -> dict[str, str | None]:
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data or b"").decode()}


# ---- The command and its options.

_MAY_BE_CSV = (InputFormat.CSV, InputFormat.AUTO)


def register(app: typer.Typer) -> None:
    """Add the command."""
    command(app, "produce", "bootstrap", "timeout", "dry_run", changes=False)(produce)


def produce(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    files: Annotated[
        list[Path] | None, typer.Argument(metavar="FILE", help="What to read instead of standard input.")
    ] = None,
    topic: TopicOption = None,
    prop: Annotated[
        list[str] | None,
        typer.Option("--property", metavar="KEY=VALUE", help="parse.key, key.separator, parse.headers, null.marker, …"),
    ] = None,
    key: Annotated[
        list[str] | None,
        typer.Option(help="Key of every record; with --input, a column or field of the key, as in customer.id."),
    ] = None,
    form: Annotated[
        InputFormat | None,
        typer.Option("--input", help="Default: lines. Of the others, each row or object becomes a record in JSON."),
    ] = None,
    value_column: Annotated[
        str | None, typer.Option(metavar="COLUMN", help="Is the value, instead of the whole row or object as JSON.")
    ] = None,
    partition_column: Annotated[str | None, typer.Option(metavar="COLUMN", help="Has each record's partition.")] = None,
    timestamp_column: Annotated[str | None, typer.Option(metavar="COLUMN", help="Has each record's time.")] = None,
    header_column: Annotated[
        list[str] | None, typer.Option(metavar="COLUMN", help="Becomes a header too. Repeatable.")
    ] = None,
    whole_file: Annotated[
        bool, typer.Option("--whole-file", help="Each FILE is one record, exact to the byte.")
    ] = False,
    delimiter: Annotated[
        str | None,
        typer.Option(
            metavar="TEXT", help=r"What separates records instead of a line's end, as in '\0'; in CSV, cells."
        ),
    ] = None,
    encoding: Annotated[
        str | None, typer.Option(help=f"Encoding of the input, as in cp1252; {BINARY} if it is no text.")
    ] = None,
    skip_lines: Annotated[
        int | None,
        typer.Option(min=0, metavar="N", help="In CSV, N lines such as a title are above the columns' names."),
    ] = None,
    given: Annotated[str | None, typer.Option("--columns", metavar="A,B", help="Names, if CSV has none.")] = None,
    quoting: Annotated[
        bool | None,
        typer.Option("--quoting/--no-quoting", help="In CSV's data, quotes enclose cells, or are only text."),
    ] = None,
    same_columns: Annotated[
        bool, typer.Option("--same-columns", help="In CSV, a later row with only some of the columns' names is data.")
    ] = False,
    skip_totals: Annotated[
        bool | None,
        typer.Option(
            "--skip-totals/--no-skip-totals", help="In CSV, leave out rows without key and time, or send them."
        ),
    ] = None,
    from_line: Annotated[int, typer.Option(min=1, metavar="N", help="Leave out what comes before line N.")] = 1,
    from_record: Annotated[int, typer.Option(min=1, metavar="N", help="Leave out the first N-1 records.")] = 1,
    encode: Annotated[
        bool | None,
        typer.Option(
            "--encode/--no-encode",
            help="Encode JSON or CSV with the topic's latest schemas, or store plain records although it has some.",
        ),
    ] = None,
    decimal_comma: Annotated[
        bool, typer.Option("--decimal-comma", help="With --encode, the numbers of CSV are like 19,99 or 1.234,50.")
    ] = False,
    point: Annotated[Point | None, typer.Option(help="With --encode, what the point in 1.250 is in CSV.")] = None,
    epoch_unit: Annotated[
        EpochUnit | None, typer.Option(help="What numbers count in --timestamp-column and in Avro's timestamps.")
    ] = None,
    local_zone: Annotated[
        str | None, typer.Option(metavar="ZONE", help="With --encode, the zone of Avro's fields that hold none.")
    ] = None,
    partition: Annotated[int | None, typer.Option(min=0, help="Send all records to this partition.")] = None,
    acks: Annotated[
        str,
        typer.Option(
            "--acks",
            "--request-required-acks",
            help="Replicas that must acknowledge a record: all, leader or none.",
        ),
    ] = "all",
    compression: Annotated[
        str, typer.Option("--compression", "--compression-codec", help="none, gzip, snappy, lz4 or zstd.")
    ] = "none",
    linger_ms: Annotated[float, typer.Option(min=0, help="How long a batch waits for more records.")] = 5,
) -> int:
    """Publish each line of standard input, or of a file, as a record. Exit code 0 only if all of them are stored.

    \b
    Examples:
      echo hello | penstock produce orders
      penstock produce orders --property parse.key=true --property key.separator=, < orders.csv
      penstock produce orders orders.csv --input csv --key customer
      penstock produce pictures --whole-file one.jpg two.jpg
    """
    if topic is not None and name is not None:  # with --topic, the first argument is a file already
        files = [Path(name), *(files or ())]
        name = None
    topic_name = one_topic(name, topic)
    for option, value, choices in (("--acks", acks, ACKS), ("--compression", compression, COMPRESSIONS)):
        if value not in choices:
            raise typer.BadParameter(f"{value!r} is not one of {', '.join(choices)}", param_hint=option)
    if key and files and form is None and not whole_file:
        message = (
            f"is {key[0]!r} a column? Then add --input csv or json. With --input lines, it is the key of all records"
        )
        raise typer.BadParameter(message, param_hint="--key")
    form = form or InputFormat.LINES
    notation = Notation(decimal_comma or point is Point.THOUSANDS, point, epoch_unit, _zone(local_zone))
    _check_notation(notation, form, encode=bool(encode), has_timestamps=timestamp_column is not None)
    parser = _parser(prop or (), key[-1] if key and form is InputFormat.LINES else None, encoding)
    null = None if parser.null_marker is None else parser.null_marker.decode()
    names = () if given is None else [one.strip() for one in given.split(",")]
    parts = key or (), partition_column, timestamp_column, header_column or (), value_column
    progress = InputProgress()
    columns = ColumnMapping(*parts, null, names, quoting, epoch_unit, same_columns, skip_totals)
    source = InputSource(
        _readable(files or (), whole_files=whole_file),
        parser,
        columns,
        form,
        whole_file,
        encoding,
        None if delimiter is None else ESCAPES.get(delimiter, delimiter),
        from_line,
        from_record,
        skip_lines,
    )
    if problem := source.problem():
        raise typer.BadParameter(problem[1], param_hint=problem[0])
    options = cast(
        ProducerOptions,  # acks and compression were checked above
        {
            "acks": ACKS[acks],
            "compression": compression,
            "linger_ms": linger_ms,
            "delivery_timeout_ms": int(settings.timeout_s * 1000),
            "address_map": settings.addresses,
        },
    )
    is_binary_lines = encoding == BINARY and not whole_file
    target = ProduceDestination(settings, topic_name, partition, options, encode is None and not is_binary_lines)
    entries = source.entries(progress)
    if encode:
        encoders = asyncio.run(_encoders(settings, topic_name, notation))
        is_bare = form is InputFormat.LINES and not (whole_file or key or parser.has_parts)
        entries = encoded(entries, encoders, progress, has_value_column=value_column is not None, skips_blank=is_bare)
    if settings.dry_run:
        return show_first(target, entries, progress)
    producer = ConsoleProducer(target, entries, progress, size_of(source.files))
    stopped = producer.run()
    summarize(settings, producer.tally, topic_name, stopped, progress)
    if stopped and stopped.is_interrupted and (files or not os.isatty(STDIN)):
        return EXIT_INTERRUPTED
    return EXIT_FAILED if stopped or producer.tally.failed or producer.tally.unknown else EXIT_OK


def _zone(name: str | None) -> tzinfo | None:
    try:
        return None if name is None else parse_zone(name)
    except DateError as error:
        message = f"{name!r} {str(error) or 'is no zone'}: name one like Europe/Berlin or +01:00"
        raise typer.BadParameter(message, param_hint="--local-zone") from error


def _check_notation(notation: Notation, form: InputFormat, *, encode: bool, has_timestamps: bool) -> None:
    """Refuse the options about numbers and times where they have no effect."""
    if (notation.decimal_comma or notation.point) and not (encode and form in _MAY_BE_CSV):
        message = "it needs --input csv and --encode. Without --encode, cells stay text"
        raise typer.BadParameter(message, param_hint="--point" if notation.point else "--decimal-comma")
    if notation.decimal_comma and notation.point is Point.DECIMAL:
        raise typer.BadParameter("with --decimal-comma, the point is no decimal mark", param_hint="--point")
    if notation.epoch_unit and not (encode or has_timestamps):
        raise typer.BadParameter("it needs --encode or --timestamp-column", param_hint="--epoch-unit")
    if notation.local_zone and not encode:
        raise typer.BadParameter("it needs --encode", param_hint="--local-zone")


async def _encoders(settings: Settings, topic: str, notation: Notation) -> Encoders:
    async with settings.admin() as admin:
        await settings.check_identity(admin)
        return await encoders_of(admin, topic, notation)


def _readable(paths: Sequence[Path], *, whole_files: bool) -> Sequence[Path | None]:
    """Open each file once, so that a missing one is noticed before anything is sent. A pipe can be opened only once."""
    if len(paths) > 1 and not whole_files:
        raise typer.BadParameter("give one file, or --whole-file if each file is a record", param_hint="FILE")
    try:
        for path in paths:
            if path.is_dir() or not path.exists() or path.is_file():
                path.open("rb").close()
    except OSError as error:
        message = f"{error.filename}: {error.strerror}. The topic comes first, then the files"
        raise typer.BadParameter(message, param_hint="FILE") from error
    return paths or [None]


def _parser(properties: Sequence[str], key: str | None, encoding: str | None) -> LineParser:
    try:
        check_encoding(encoding or BINARY)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--encoding") from error
    try:
        return LineParser.of(properties, key, binary_keys=encoding == BINARY)
    except PropertyError as error:
        raise typer.BadParameter(str(error), param_hint="--property") from error

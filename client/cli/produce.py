"""`penstock produce`: publishes the lines, rows or objects of standard input or a file as records."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, cast

import typer

from penstock.client.cli.input.columns import Columns
from penstock.client.cli.input.entries import ENTRIES_A_BATCH, Reading
from penstock.client.cli.input.reading import CHUNK_BYTES as CHUNK_BYTES
from penstock.client.cli.input.reading import CHUNKS_AHEAD as CHUNKS_AHEAD
from penstock.client.cli.input.reading import size_of
from penstock.client.cli.input.source import Form, Source
from penstock.client.cli.input.text import BINARY, check_encoding
from penstock.client.cli.lines import ESCAPES, LineParser, PropertyError
from penstock.client.cli.output import EXIT_FAILED, EXIT_OK
from penstock.client.cli.produce_summary import summarize
from penstock.client.cli.produce_trial import show_first
from penstock.client.cli.sending import FAILURES_SHOWN as FAILURES_SHOWN
from penstock.client.cli.sending import Sending, Target
from penstock.client.cli.sending import Tally as Tally
from penstock.client.cli.settings import Settings, command
from penstock.client.cli.topic import Name, TopicOption, one_topic
from penstock.client.producer.options import ProducerOptions

RECORDS_A_TURN = ENTRIES_A_BATCH
"""How many records are sent before the event loop runs other tasks."""
ACKS = {"none": "none", "0": "none", "leader": "leader", "1": "leader", "all": "all", "-1": "all"}
COMPRESSIONS = ("none", "gzip", "snappy", "lz4", "zstd")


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
        Form | None,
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
    from_line: Annotated[int, typer.Option(min=1, metavar="N", help="Leave out what comes before line N.")] = 1,
    from_record: Annotated[int, typer.Option(min=1, metavar="N", help="Leave out the first N-1 records.")] = 1,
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
    """Publish each line of standard input, or of a file, as a record. Exit code 1 if a record was not acknowledged.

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
    wanted = one_topic(name, topic)
    for option, value, choices in (("--acks", acks, ACKS), ("--compression", compression, COMPRESSIONS)):
        if value not in choices:
            raise typer.BadParameter(f"{value!r} is not one of {', '.join(choices)}", param_hint=option)
    if key and files and form is None and not whole_file:
        message = (
            f"is {key[0]!r} a column? Then add --input csv or json. With --input lines, it is the key of all records"
        )
        raise typer.BadParameter(message, param_hint="--key")
    form = form or Form.LINES
    parser = _parser(prop or (), key[-1] if key and form is Form.LINES else None, encoding)
    null = None if parser.null_marker is None else parser.null_marker.decode()
    columns = Columns(key or (), partition_column, timestamp_column, header_column or (), value_column, null)
    source = Source(
        _readable(files or (), whole_files=whole_file),
        parser,
        columns,
        form,
        whole_file,
        encoding,
        None if delimiter is None else ESCAPES.get(delimiter, delimiter),
        from_line,
        from_record,
    )
    if problem := source.problem():
        raise typer.BadParameter(problem[1], param_hint=problem[0])
    options = cast(
        ProducerOptions,  # the two texts were checked above
        {
            "acks": ACKS[acks],
            "compression": compression,
            "linger_ms": linger_ms,
            "delivery_timeout_ms": int(settings.timeout_s * 1000),
            "address_map": settings.addresses,
        },
    )
    reading = Reading()
    target = Target(settings, wanted, partition, options)
    if settings.dry_run:
        return show_first(target, source.entries(reading), reading)
    sending = Sending(target, source.entries(reading), reading, size_of(source.files))
    stopped = sending.run()
    summarize(settings, sending.tally, wanted, stopped, reading)
    return EXIT_FAILED if stopped or sending.tally.failed or sending.tally.unknown else EXIT_OK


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

"""Prints records to standard output in the format that the options choose, for `penstock consume` and `get`."""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated

import typer

from penstock.cli.common.output import OutputError
from penstock.cli.settings import Format, Settings
from penstock.client import Record
from penstock.client.text.formatters import (
    CSV_HEAD,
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
from penstock.client.text.lines import PropertyError

PropertyOption = Annotated[
    list[str] | None,
    typer.Option("--property", metavar="KEY=VALUE", help="print.key, print.offset, key.separator, null.literal, …"),
]
OutputEncodingOption = Annotated[BytesEncoding, typer.Option(help="Encoding of keys and values.")]
DecodeOption = Annotated[
    bool, typer.Option("--decode", help="Show keys and values that have a schema as JSON, not as bytes.")
]
DefaultsOption = Annotated[
    bool, typer.Option("--defaults", help="As --decode, also with Protobuf's fields that have their default.")
]
_FORMATTERS: Mapping[Format | None, Callable[[BytesEncoding], Formatter]] = {
    Format.JSON: json_formatter,
    Format.JSONL: json_formatter,
    Format.TSV: tsv_formatter,
    Format.CSV: csv_formatter,
}
_HEADER_LINES: Mapping[Format | None, bytes] = {
    Format.TSV: "\t".join(TSV_COLUMNS).encode() + b"\n",
    Format.CSV: CSV_HEAD,
}
"""The header line of each format that has one."""


class RecordPrinter:
    """Standard output in bytes, flushed after each list of records."""

    def __init__(self, formatter: Formatter, header_line: bytes = b"", schema: ShownSchema | None = None) -> None:
        self._format, self._header_line = formatter, header_line
        self.schema = schema
        """The schema with which keys and values must be decoded before they are printed, if there is one."""

    def begin(self) -> None:
        """Write the header line, if the format has one."""
        if self._header_line:
            self.write(self._header_line)

    def write(self, data: bytes) -> None:
        """Write and flush. Raises BrokenPipeError and OutputError."""
        try:
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
        except BrokenPipeError:
            raise
        except OSError as error:
            raise OutputError(f"the output cannot be written: {error.strerror or error}") from error

    def records(self, records: Sequence[Record]) -> None:
        """Write records. Raises as `write`."""
        self.write(b"".join(map(self._format, records)))


def printer_of(
    settings: Settings, properties: Sequence[str] | None, encoding: BytesEncoding, *, decode: bool, defaults: bool
) -> RecordPrinter:
    """Return the printer for these options. Raises typer.BadParameter if they do not go together."""
    formatter = _formatter(settings, properties or (), encoding)
    header_line = _HEADER_LINES.get(settings.format, b"")
    if not (decode or defaults):
        return RecordPrinter(formatter, header_line)
    if encoding is not BytesEncoding.RAW:
        raise typer.BadParameter("cannot be used with --decode", param_hint="--output-encoding")
    decoding = in_json if settings.format in {Format.JSON, Format.JSONL} else in_text
    return RecordPrinter(decoding(formatter, defaults=defaults), header_line, ShownSchema(defaults=defaults))


def _formatter(settings: Settings, properties: Sequence[str], encoding: BytesEncoding) -> Formatter:
    if settings.format in _FORMATTERS:
        if properties:
            raise typer.BadParameter(f"does not apply to --format {settings.format}", param_hint="--property")
        return _FORMATTERS[settings.format](encoding)
    try:
        return value_formatter(properties, encoding)
    except PropertyError as error:
        raise typer.BadParameter(str(error), param_hint="--property") from error

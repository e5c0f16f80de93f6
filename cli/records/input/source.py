"""Reads files and standard input as the options of `penstock produce` say, and picks the parser for their format.

An "entry" is a record to publish, with its line number. A None among the entries means that the next read may block,
so the records so far should be sent.
"""

import asyncio
import re
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import chain
from pathlib import Path

from penstock.cli.records.input import by_line, csv_rows, json_objects
from penstock.cli.records.input.csv_rows import SEPARATORS, column_index
from penstock.cli.records.input.files import chunks_of, unpacked, whole
from penstock.cli.records.input.text import BINARY, as_utf8
from penstock.client.text.entries import (
    ColumnMapping,
    InputError,
    InputProgress,
    InputRecord,
    later,
)
from penstock.client.text.lines import LineParser

CHUNKS_AHEAD = 4
"""How many chunks of input are read ahead of the producer."""


async def ahead[T](items: Iterator[T]) -> AsyncIterator[T]:
    """Read ahead in a daemon thread, so that the program does not wait at exit for more input from a terminal."""
    loop = asyncio.get_running_loop()
    ready: asyncio.Queue[tuple[T | None, Exception | None]] = asyncio.Queue()
    credit = threading.Semaphore(CHUNKS_AHEAD)

    def post(item: T | None, error: Exception | None = None) -> None:
        loop.call_soon_threadsafe(ready.put_nowait, (item, error))

    def read() -> None:
        try:
            try:
                for item in items:
                    credit.acquire()
                    post(item)
            except Exception as error:  # noqa: BLE001  raised where the items are awaited, which would wait forever
                post(None, error)
            else:
                post(None)
        except RuntimeError:  # the event loop is closed: reading has stopped
            return

    threading.Thread(target=read, name="input", daemon=True).start()
    while True:
        item, error = await ready.get()
        if error is not None:
            raise error
        if item is None:
            return
        yield item
        credit.release()


HEAD_BYTES = 1 << 16
"""At most this much is read to detect the format."""
_JSON = re.compile(rb'\s*(\{\s*["}]|\[\s*([\[{"\]0-9-]|true|false|null))')


class InputFormat(StrEnum):
    """The formats that the input may have."""

    LINES = "lines"
    CSV = "csv"
    JSON = "json"
    """One array, JSON Lines, or objects one after another."""
    PENSTOCK = "penstock"
    """What `penstock consume --format jsonl` writes."""
    AUTO = "auto"
    """JSON if the input begins like JSON, otherwise CSV."""


@dataclass(frozen=True, slots=True)
class InputSource:
    """The input files, with the options that say how they are read."""

    files: Sequence[Path | None]
    """The files, with None for standard input. There is only one, unless each whole file is an entry."""
    parser: LineParser
    """The parser for input that consists of lines."""
    columns: ColumnMapping = field(default_factory=ColumnMapping)
    """The columns to use in the other formats."""
    form: InputFormat = InputFormat.LINES
    whole_files: bool = False
    encoding: str | None = None
    delimiter: str | None = None
    """A custom delimiter of lines or cells."""
    from_line: int = 1
    from_record: int = 1
    skip_lines: int | None = None
    """The number of lines above the header row, or None if it was not given."""

    def entries(self, reading: InputProgress) -> Iterator[InputRecord | None]:
        """Read the entries as they arrive."""
        all_entries = self._all(reading)
        return all_entries if self.from_record == 1 else later(all_entries, self.from_record, reading)

    def _all(self, progress: InputProgress) -> Iterator[InputRecord | None]:
        if self.whole_files:
            progress.files = [str(path or "standard input") for path in self.files]
            return whole(self.files, self.parser.key, progress)
        if self.form is not InputFormat.LINES:
            return self._structured(unpacked(self.files[0], progress), progress)
        return by_line.entries(self._lines(self.files[0], progress), self.parser, progress, self.from_line)

    def _lines(self, path: Path | None, progress: InputProgress) -> Iterator[list[bytes]]:
        if self.encoding == BINARY:  # a carriage return may be data
            return by_line.separated(chunks_of(path, progress), (self.delimiter or "\n").encode())
        if self.delimiter is None:
            return by_line.lines(as_utf8(unpacked(path, progress), self.encoding, must_be_text=False))
        # These are not decompressed: each record may be a compressed value by itself.
        text = as_utf8(chunks_of(path, progress), self.encoding, must_be_text=False, allows_zero="\0" in self.delimiter)
        return by_line.separated(text, self.delimiter.encode())

    def _structured(self, chunks: Iterator[bytes], progress: InputProgress) -> Iterator[InputRecord | None]:
        text = as_utf8(chunks, self.encoding, must_be_text=True)
        form = self.form
        if form is InputFormat.AUTO:
            form, text = (InputFormat.CSV, text) if self._option_of_csv() else _found(text)
        if form is InputFormat.PENSTOCK:
            yield from by_line.entries(by_line.lines(text), by_line.JsonLineParser(), progress, self.from_line)
        elif form is InputFormat.JSON:
            progress.shares_lines = True
            yield from json_objects.entries(text, self.columns, self.from_line)
        else:
            groups = by_line.lines_with_ends(text)
            yield from csv_rows.entries(
                groups, self.columns, progress, self.delimiter, self.from_line, skip_lines=self.skip_lines
            )

    def problem(self) -> tuple[str, str] | None:
        """Return an option that has no effect or a wrong value, and what is wrong."""
        is_lines = self.form is InputFormat.LINES and not self.whole_files
        columns = self.columns
        has_non_key_columns = len(columns.names) > len(columns.key)
        if self.whole_files and self.form is not InputFormat.LINES:
            return "--input", "does not apply to --whole-file"
        if self.encoding == BINARY and self.form is not InputFormat.LINES:
            return "--encoding", f"{self.form} is text, not {BINARY}"
        if self.form is InputFormat.PENSTOCK and columns.names:
            return "--key", "and columns do not apply to --input penstock: each record has its own"
        if self.parser.has_parts and not is_lines:
            return "--property", "applies to lines only; --key names the column of the key"
        if self.parser.null_marker is not None and not is_lines and (self.whole_files or not columns.names):
            return "--property", "null.marker applies to lines, and to columns such as that of --value-column"
        if has_non_key_columns and self.form is InputFormat.LINES:
            return "--value-column and the like", "need --input csv, json or auto"
        if self.whole_files and (
            self.delimiter is not None or self.from_line > 1 or self.encoding not in {None, BINARY}
        ):
            return "--whole-file", "sends files as they are: --delimiter, --encoding and --from-line do not apply"
        return self._problem_of_csv() or self._problem_of_delimiter()

    def _option_of_csv(self) -> str | None:
        """Return the name of a given option that only CSV has, or None."""
        columns = self.columns
        used = {
            "--columns": columns.given,
            "--quoting": columns.quoting,
            "--no-quoting": columns.quoting is False,
            "--same-columns": columns.same_columns,
            "--skip-totals": columns.skip_totals,
            "--no-skip-totals": columns.skip_totals is False,
        }
        return "--skip-lines" if self.skip_lines is not None else next(filter(used.get, used), None)

    def _problem_of_csv(self) -> tuple[str, str] | None:
        if (option := self._option_of_csv()) and self.form not in {InputFormat.CSV, InputFormat.AUTO}:
            hint = "; --from-line leaves out the first lines of other input" * (self.skip_lines is not None)
            return option, f"applies to --input csv{hint}"
        if self.columns.skip_totals is not None and not self.columns.key_and_time:
            return "--skip-totals", "needs --key and --timestamp-column: a row of totals is one that has neither"
        given = self.columns.given
        if "" in given or len(set(given)) < len(given):
            return "--columns", "needs a name of its own for each column, as in id,day,price"
        missing = [name for name in self.columns.names if given and column_index(given, name) is None]
        return ("--columns", f"has no column {missing[0]!r}") if missing else None

    def _problem_of_delimiter(self) -> tuple[str, str] | None:
        if self.delimiter == "":
            return "--delimiter", "must not be empty"
        if self.delimiter is not None and self.form in {InputFormat.JSON, InputFormat.PENSTOCK}:
            return "--delimiter", f"does not apply to --input {self.form}"
        if self.delimiter is not None and self.form is not InputFormat.LINES and not _can_separate(self.delimiter):
            return "--delimiter", "must be one character between the cells of a row, and no quote"
        return None


def _can_separate(text: str) -> bool:
    return len(text) == 1 and text not in '"\r\n '


def _found(chunks: Iterator[bytes]) -> tuple[InputFormat, Iterator[bytes]]:
    """Detect the format from the beginning of the text. Return the complete text with it."""
    head = b""
    for chunk in chunks:
        head += chunk
        begun = head.lstrip()
        if _JSON.match(head) or b"\n" in begun or b"\r" in begun or len(head) > HEAD_BYTES:
            break
    if _JSON.match(head):
        return InputFormat.JSON, chain((head,), chunks)
    if head.strip() and not any(separator.encode() in head for separator in SEPARATORS):
        raise InputError(1, "begins neither JSON nor rows of several cells: say --input lines, csv or json")
    return InputFormat.CSV, chain((head,), chunks)

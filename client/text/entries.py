"""What the input formats of `penstock produce` share: the "entry", errors, progress and column mapping. Pure.

An entry is a record to publish, with its line number: an `InputRecord`.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import NamedTuple

from penstock.client.date_formats import DateError, parse_date
from penstock.client.places import AmbiguousTimeError, PositionSyntaxError, parse_moment
from penstock.client.schemas.field_values import EpochUnit, since_1970
from penstock.client.text.lines import Export, Headers
from penstock.protocol.limits import MAX_RECORDS_SIZE
from penstock.protocol.tuples import new

MAX_ENTRY_BYTES = MAX_RECORDS_SIZE
"""Longest line, row, JSON value or file that is read into memory. No topic takes a record as large as this."""
ENTRIES_A_BATCH = 1_000


class InputRecord(NamedTuple):
    """A record to publish, and where it is in the input."""

    line: int
    """The line where the record begins, from 1. For whole files, it is the number of the file."""
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None
    export: Export | None = None
    """How `penstock consume` has written it, if it has."""


class InputError(ValueError):
    """The input cannot be read further. `message` completes "line N ..."."""

    def __init__(self, line: int | None, message: str) -> None:
        super().__init__(f"line {line} {message}" if line else message)
        self.message = message
        self.line = line
        """The line at which to resume, or None if the input itself failed."""


@dataclass(slots=True)
class InputProgress:
    """The bytes and files read so far, and what was skipped. One thread writes it, others only read it."""

    bytes_read: int = 0
    skipped: int = 0
    """Blank lines that are no records."""
    passed_by: int = 0
    """Records that were read and skipped."""
    shares_lines: bool = False
    """Whether several records may begin on one line, so that a line number does not say where to resume."""
    titles: int = 0
    """The number of rows above the header row."""
    repeated_headers: int = 0
    """The number of rows that repeat the header row, as in files that were joined."""
    totals: int = 0
    """The number of rows that --skip-totals has left out."""
    files: Sequence[str] = ()
    """Names of the files, if each is an entry."""
    separator: str | None = None
    """What separates the cells, once the input is known to be CSV."""

    def place(self, line: int) -> str:
        """Return an entry's location for messages: its line, or its file."""
        return self.files[line - 1] if self.files else f"line {line}"


def later(
    entries: Iterable[InputRecord | None], from_record: int, progress: InputProgress
) -> Iterator[InputRecord | None]:
    """Skip the records before number `from_record`, counted from 1."""
    for entry in entries:
        if entry is not None and progress.passed_by < from_record - 1:
            progress.passed_by += 1
        else:
            yield entry


def batches(entries: Iterable[InputRecord | None]) -> Iterator[list[InputRecord]]:
    """Group entries into batches. A None among them means that all input so far was read, and ends the batch.

    What comes before an error is returned before the error is raised.
    """
    batch: list[InputRecord] = []
    try:
        for entry in entries:
            if entry is not None:
                batch.append(entry)
            if batch and (entry is None or len(batch) == ENTRIES_A_BATCH):
                yield batch
                batch = []
    except InputError:
        if batch:
            yield batch
        raise
    if batch:
        yield batch


# ---- Which columns or fields of the input become a record's key, partition, timestamp and headers.
#
# Text is taken as it is: numbers keep every digit.

MIN_TIMESTAMP_MS = 100_000_000_000
MAX_TIMESTAMP_MS = 99_999_999_999_999
"""A number outside this range (the years 1973 to 5138) is not a time in ms, but one in seconds or µs."""
_EPOCH, _MS = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)
_NUMBER = re.compile(r" *-?[0-9]+(?:\.[0-9]+)? *")

type Cell = Callable[[str], str | None]
"""A function that returns the text of a column, or None if it is null. It raises ColumnError."""


class ColumnError(ValueError):
    """A column is missing, or its text is not a valid value. The message completes "line N ..."."""


@dataclass(frozen=True, slots=True)
class ColumnMapping:
    """The columns or fields that become the parts of a record. `customer.id` is the field `id` in `customer`."""

    key: Sequence[str] = ()
    partition: str | None = None
    timestamp: str | None = None
    headers: Sequence[str] = ()
    value: str | None = None
    """The column of the value. None means the whole row or object."""
    null_marker: str | None = None
    """A column with this text is null."""
    given: Sequence[str] = ()
    """The column names for a CSV file without a header row."""
    quoting: bool | None = None
    """If False, a quote in CSV is an ordinary character. None means that quotes enclose cells, unless in doubt."""
    epoch_unit: EpochUnit | None = None
    """What a number in the column of the time counts. None means ms, unless in doubt."""
    same_columns: bool = False
    """Whether a later row of CSV with most of the names of the columns is data. If not, it is refused."""
    skip_totals: bool | None = None
    """Whether a row of CSV with neither a key nor a time is left out. None means that it is refused."""

    @property
    def key_and_time(self) -> Sequence[str]:
        """The columns of the key and the time, if records have both."""
        return (*self.key, self.timestamp) if self.key and self.timestamp is not None else ()

    @property
    def names(self) -> list[str]:
        """All columns that are wanted."""
        single_columns = [name for name in (self.partition, self.timestamp, self.value) if name is not None]
        return [*self.key, *single_columns, *self.headers]

    def entry(self, line: int, whole: bytes, cell: Cell) -> InputRecord:
        """Make an entry of a row or an object. Raises ColumnError."""
        if self.null_marker is not None:
            cell = partial(self._marked, cell)
        value = whole if self.value is None else _encoded(cell(self.value))
        partition = None if self.partition is None else _partition(self.partition, cell(self.partition))
        timestamp = None if self.timestamp is None else self._time(self.timestamp, cell(self.timestamp))
        headers = [(name, _encoded(cell(name))) for name in self.headers]
        return new(InputRecord, (line, self._key(cell), value, headers, partition, timestamp, None))

    def _time(self, name: str, text: str | None) -> int | None:
        if text is None or self.epoch_unit is None or not _NUMBER.fullmatch(text):
            return _timestamp(name, text)
        try:
            return since_1970(Decimal(text), self.epoch_unit, EpochUnit.MILLISECONDS)
        except ValueError as error:
            raise ColumnError(f"has the {name} {text!r}, which {error}") from error

    def _marked(self, cell: Cell, name: str) -> str | None:
        text = cell(name)
        return None if text == self.null_marker else text

    def _key(self, cell: Cell) -> bytes | None:
        """Return the key: the text of one column, or a JSON array of several, so that different keys never collide."""
        if len(self.key) > 1:
            texts = [cell(name) for name in self.key]
            return _encoded(json.dumps(texts, ensure_ascii=False, separators=(",", ":")))
        return _encoded(cell(self.key[0])) if self.key else None


def _encoded(text: str | None) -> bytes | None:
    try:
        return None if text is None else text.encode()
    except UnicodeEncodeError as error:  # half of a surrogate pair, which JSON can escape
        raise ColumnError(f"has {text!r} where text is needed") from error


def _partition(name: str, text: str | None) -> int | None:
    if not text:
        return None
    if not re.fullmatch(" *[0-9]{1,9} *", text):
        raise ColumnError(f"has the {name} {text!r}, which is no number of a partition")
    return int(text)


def _timestamp(name: str, text: str | None) -> int | None:
    """Return the ms since 1970. Finer digits are cut."""
    time = (text or "").strip()
    if not time:
        return None
    cause = ""
    digits = time.removesuffix(".0")  # pandas writes this in a column that has gaps
    try:
        if not digits.isdecimal():
            return (parse_date(time) - _EPOCH) // _MS
        if MIN_TIMESTAMP_MS <= (ms := parse_moment(f"@{digits}", 0)) <= MAX_TIMESTAMP_MS:
            return ms
    except DateError as error:
        cause = f", which {error}" if str(error) else ""
    except AmbiguousTimeError as error:
        cause = f", which {error.cause}"
    except PositionSyntaxError:
        pass
    forms = "times must be in ms since 1970, or like 2026-01-31T12:00:00Z"
    advice = "; --epoch-unit says what another number counts" if _NUMBER.fullmatch(time) else ""
    raise ColumnError(f"has the {name} {text!r}{cause}; {forms}{advice}")

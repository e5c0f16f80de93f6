"""Reads CSV for `penstock produce`: each row becomes a record (an "entry"), with its cells as a JSON object. Pure.

The header row (`head`) has the names of the columns, and rows above it are "titles". All cells become JSON strings, and
may contain line breaks in quotes. A None among the entries means that the next read may block. A row with two meanings
is refused, with the option that says which is meant.
"""

import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from json.encoder import encode_basestring
from typing import NamedTuple

from penstock.client.text.entries import ColumnError, ColumnMapping, InputError, InputProgress, InputRecord
from penstock.protocol.printable import shell_word

# ---- Finds the row of a CSV file that names the columns, and what separates them.

SEPARATORS = ",;\t"
MAX_TITLES = 20
"""At most this many rows above the header row, such as a title, are examined."""
MAX_LINES = 100
"""The most lines that the header row may span."""
_OR_TEXT = "; if quotes in this input are only text, add --no-quoting"
NO_END = "begins a cell in quotes that does not end"
_OR_DATA = "if this row is data, name the columns with --columns"
_OR_TITLE = "; if it is a title, leave it out with --skip-lines"


class CsvHeader(NamedTuple):
    """The column names and the separator that the top of a file shows."""

    names: list[str]
    separator: str
    is_spaced: bool
    """Whether a space after a separator belongs to the separator."""
    line: int
    """The number of the line where the header row begins, from 1. It is 0 if --columns gave the names."""
    lines: int
    """The number of lines before the first row of data."""


def column_index(names: Sequence[str], wanted: str) -> int | None:
    """Return where the column with this name is, or else the only one that has it in other letter case."""
    if wanted in names:
        return names.index(wanted)
    alike = [index for index, name in enumerate(names) if name.casefold() == wanted.casefold()]
    return alike[0] if len(alike) == 1 else None


def find_head(
    lines: Iterator[str], wanted: Sequence[str], separator: str | None, progress: InputProgress, skip_lines: int = 0
) -> CsvHeader | None:
    """Read up to the first row that has the wanted columns. Returns None if there is no row. Raises InputError."""
    lines, lines_read, separator = _after_sep_line(lines, separator)
    titles: dict[int, str] = {}
    problem: InputError | None = None
    while len(titles) < MAX_TITLES and (line := next(lines, "")):
        if (is_blank := not line.strip().strip(SEPARATORS)) or lines_read < skip_lines:
            lines_read += 1
            progress.skipped += is_blank
            progress.titles += not is_blank
            continue
        try:
            head = _head(line, lines, separator, lines_read)
        except InputError as error:  # a title need not be CSV
            # An open quote may have used up further lines, and a line with all wanted names is no title.
            if line.count('"') % 2 or all(name in line for name in wanted):
                raise
            problem, lines_read = problem or error, lines_read + 1
            titles[lines_read] = line
            continue
        missing = next((name for name in wanted if column_index(head.names, name) is None), None)
        if missing is None:
            if problem and any(_may_be_row(title, head) for title in titles.values()):
                raise InputError(problem.line, f"{problem.message}; {_if_names(head.line)}")
            progress.titles += len(titles)
            return _checked(head)
        columns = ", ".join(map(repr, head.names))
        problem = problem or InputError(head.line, f"has no column {missing!r}; its columns are {columns}")
        lines_read, titles[head.line] = head.lines, line
    if problem or progress.titles:
        raise problem or InputError(None, f"no row with the names of columns follows --skip-lines {skip_lines}")
    return None


def _may_be_row(text: str, head: CsvHeader) -> bool:
    """Return whether a line above the header row fills as many cells as that, and so is not left out unasked."""
    try:
        filled = [cell for cell in _cells(text, head.separator) if cell.strip()]
    except csv.Error:  # a cell is too long
        return False
    return len(filled) >= max(2, len([name for name in head.names if name]))


def _if_names(line: int) -> str:
    """Say how to read a file whose header row is in this line. It is the answer to every doubt about titles."""
    return f"if line {line} names the columns, add --skip-lines {line - 1}"


def _after_sep_line(lines: Iterator[str], separator: str | None) -> tuple[Iterator[str], int, str | None]:
    """Read Excel's first line `sep=;`, if it is there. Returns the other lines, how many were read, the separator."""
    first = next(lines, "")
    if mark := re.fullmatch("sep=(.)", first.rstrip("\r\n")):
        return lines, 1, separator or mark[1]
    return chain((first,) if first else (), lines), 0, separator


def width_of(text: str, separator: str) -> int:
    """Return the number of cells in a line, without empty ones at its end."""
    try:
        return len(_names(_cells(text, separator)))
    except csv.Error:  # a cell is too long, which is reported when its row is read
        return 1


def _head(text: str, lines: Iterator[str], separator: str | None, lines_read: int) -> CsvHeader:
    """Parse `text` as the header row. While a quoted cell is open, add further `lines`."""
    for count in range(1, MAX_LINES):
        row_separator = separator or _separator(text, lines_read + 1)
        try:
            cells = _cells(text, row_separator, strict=True)
        except csv.Error as error:
            if "end of data" not in str(error):
                raise InputError(
                    lines_read + 1, f"is not CSV: {error}; quotes within a cell are written twice{_OR_TITLE}"
                ) from error
        else:
            is_spaced = len(cells) > 1 and all(cell.startswith(" ") for cell in cells[1:])
            return CsvHeader(_names(cells), row_separator, is_spaced, lines_read + 1, lines_read + count)
        line = next(lines, "")
        if not line:
            break
        text += line
    raise InputError(lines_read + 1, NO_END)


def _names(cells: Iterable[str]) -> list[str]:
    names = [cell.strip() for cell in cells]
    while names and not names[-1]:
        names.pop()
    return names


def _checked(head: CsvHeader) -> CsvHeader:
    for name in head.names if len(set(head.names)) < len(head.names) else ():
        if head.names.count(name) > 1:
            what = f"two columns {name!r}" if name else "two columns without a name"
            raise InputError(head.line, f"has {what}: rename one of them; {_OR_DATA}")
    return head


def _separator(text: str, line: int, columns: int = 0) -> str:
    """Return the separator that gives this number of columns, or else the one that gives the most."""
    if columns == 1:
        return "\x1f"  # the reader needs a separator, and texts do not hold this one
    cell_counts = [(len(_cells(text, one)), one) for one in SEPARATORS]
    fitting = [(columns, one) for cells, one in cell_counts if columns and width_of(text, one) <= columns <= cells]
    # Take the two best candidates. The (0, "") stands in if there is only one.
    (most, separator), (next_most, other), *_ = *sorted(fitting or cell_counts, reverse=True), (0, "")
    if most == next_most > 1:
        raise InputError(
            line, f"can be separated by {separator!r} and by {other!r}: name one with --delimiter{_OR_TITLE}"
        )
    return separator if most > 1 else SEPARATORS[0]


def _cells(text: str, separator: str, *, strict: bool = False) -> list[str]:
    lines = (line.decode() for line in text.encode().splitlines(keepends=True))  # str would split at more characters
    return next(csv.reader(lines, delimiter=separator, strict=strict))


# ---- Detects a file that seems to have one column, but whose rows hold a separator: its header is probably a title.
#
# The file may really have one column, so it is never read in another way. It is refused if the first rows show a
# separator.

ROWS_AHEAD = 2 * MAX_TITLES
_USUAL = SEPARATORS + "|\x01\x1f"
_RARE = ":^~¦§\N{FULLWIDTH COMMA}\N{FULLWIDTH SEMICOLON}"
"""These also occur in ordinary text, so they count only if the column's name, or a header-like first row, has them."""
_NOT_IN_NAMES = re.compile(r"\d\d|/")  # a row with two adjacent digits or a slash counts as data, not as a header
_OPENS = re.compile(f'(?:^|[{SEPARATORS}])"')  # a quote that begins a cell
_SHOWN = 40


def possible_separators(name: str, first_row: str = "") -> str:
    """Return the characters that might be separators in a file whose header has only this one name."""
    names = name if _NOT_IN_NAMES.search(first_row) else name + first_row
    return _USUAL + "".join(one for one in _RARE if one in names)


def first_rows(lines: Iterator[tuple[str, bool]], separators: str) -> list[str]:
    """Read the lines that have arrived, and wait for more only while they are blank or the last holds a separator.

    Each of `lines` comes with a flag that says whether reading the next one may block.
    """
    rows: list[str] = []
    is_plain = False
    for line, is_last_yet in lines:
        rows.append(line)
        if line.strip():
            is_plain = not any(one in line for one in separators)
        if len(rows) == ROWS_AHEAD or (is_last_yet and is_plain):
            break
    return rows


def check_single_column(head: CsvHeader, lines: Sequence[str], given_separator: str | None) -> None:
    """Raise InputError if, from some line on, at least half of these lines have several cells."""
    rows = {number: row for number, row in _numbered_rows(lines, head.lines + 1) if row.strip().strip(SEPARATORS)}
    separators = given_separator or possible_separators(head.names[0], next(iter(rows.values()), ""))
    for separator in sorted(separators, key=lambda one: -sum(one in line for line in lines)):
        # The rows with several cells. The first of them must be near enough to the top to be the real header.
        cells_by_line = {number: width for number, line in rows.items() if (width := width_of(line, separator)) > 1}
        from_first_wide = [number for number in rows if cells_by_line and number >= min(cells_by_line)]
        is_near = len(rows) - len(from_first_wide) < MAX_TITLES
        if cells_by_line and is_near and len(cells_by_line) >= max(min(2, len(rows)), len(from_first_wide) / 2):
            ((width, _),) = Counter(reversed(cells_by_line.values())).most_common(1)
            line = next(number for number in cells_by_line if cells_by_line[number] == width)
            raise InputError(line, f"has {width} cells instead of 1; {_advice(head, line, width, separator)}")


def _numbered_rows(lines: Sequence[str], first: int) -> Iterator[tuple[int, str]]:
    """Return each row with the number of its first line. A cell in quotes may have several."""
    row, begins = "", first
    for number, line in enumerate(lines, first):
        row += line
        if not (row.count('"') % 2 and _OPENS.search(row)):
            yield begins, row
            row, begins = "", number + 1


def _advice(head: CsvHeader, line: int, width: int, separator: str) -> str:
    option = f"--delimiter {shell_word(separator)}"
    if width_of(head.names[0], separator) == width:
        several_columns = f"if {separator!r} separates the cells, add {option}"
    else:
        several_columns = _if_names(line) + ("" if separator in SEPARATORS else f" {option}")
    one_column = "put its texts in quotes" if separator == head.separator else f"add --skip-lines {head.line - 1}"
    return f"{several_columns}. If there is only one column, and {separator!r} is in its texts, {one_column}"


# ---- The rows, as entries.

MAX_CELL_CHARACTERS = 16 * 1024 * 1024
"""A longer cell is assumed to lack its closing quote."""
_DATE = re.compile(r"\d{4}-\d\d-\d\d|\d\d?[./]\d\d?[./]\d\d")
_YEAR = re.compile(r"(1[89]|2[01])\d\d")
_NUMBER = r"[-+]?[$€£]?\.?\d[\d.,]*(e[-+]?\d+| ?€)?"
_VALUE = re.compile(rf"(?i){_NUMBER}|({_DATE.pattern}|\d\d?:\d\d).*|[^@ ]+@[^@ .]+\.\S+|[\da-f-]{{36}}")
"""Matches a number, a price, a date, a time of day, an e-mail address or a UUID."""


def entries(
    groups: Iterable[list[bytes]],
    columns: ColumnMapping,
    progress: InputProgress,
    separator: str | None = None,
    from_line: int = 1,
    *,
    skip_lines: int | None = None,
) -> Iterator[InputRecord | None]:
    """Read the rows that begin at `from_line` or later. A group is the lines that arrived together, with line ends.

    `skip_lines` is the number of lines above the header row, or None if it was not given.
    """
    csv.field_size_limit(MAX_CELL_CHARACTERS)
    lines = _CsvLineIterator(groups)
    if columns.given:
        head = _given_head(lines, columns, separator, progress, skip_lines or 0)
    else:
        head = find_head(iter(lines), columns.names, separator, progress, skip_lines or 0)
    if head is None:
        return
    progress.separator = head.separator
    is_guess = not columns.given and skip_lines is None
    is_named = any(not _VALUE.fullmatch(name) for name in columns.names)  # the user knows a name in this row
    if is_guess and not is_named and (data_like := _like_data(head.names)):
        example = ",".join(f"c{number}" for number in range(1, len(head.names) + 1))
        as_data = f"if it is data, name the columns, as in --columns {example}"
        what = f"should name the columns, but has {data_like[:_SHOWN]!r}"
        raise InputError(head.line, f"{what}: {as_data}; {_if_names(head.line)}")
    if is_guess and len(head.names) == 1:
        lines.ahead = first_rows(
            ((line, lines.is_last_yet) for line in lines), separator or possible_separators(head.names[0])
        )
        check_single_column(head, lines.ahead, separator)
    yield from _rows(lines, head, _CsvRowConverter(head, columns), progress, from_line)


def _given_head(
    lines: _CsvLineIterator, columns: ColumnMapping, separator: str | None, progress: InputProgress, skip_lines: int
) -> CsvHeader | None:
    """Build the header for a file without one. The first row shows the separator, and is then read again as data."""
    rest, sep_lines, separator = _after_sep_line(iter(lines), separator)
    for lines_read, line in enumerate(rest, sep_lines):
        if lines_read >= skip_lines and line.strip():
            lines.ahead, text = [line], line.replace('"', "'") if columns.quoting is False else line
            separator = separator or _separator(text, lines_read + 1, len(columns.given))
            return CsvHeader(list(columns.given), separator, is_spaced=False, line=0, lines=lines_read)
        progress.skipped += not line.strip()
    return None


def _like_data(names: Sequence[str]) -> str:
    """Return a column name that looks like data, or "".

    A series of years, dates or 0, 1, 2 is a usual header, if it follows a label or fills the whole row. One year is no
    series, and neither is 0, 1 beside a label.
    """
    values = [name for name in names if _VALUE.fullmatch(name)]
    is_numbered = values == [str(number) for number in range(max(2, len(values)))]
    if not values or (is_numbered and len(values) > 2):
        return ""
    is_years = len(values) > 1 and all(map(_YEAR.fullmatch, values))
    is_dates = len(values) > 2 and all(map(_DATE.match, values))
    is_series = is_years or is_dates or (is_numbered and values == list(filter(None, names)))
    return "" if is_series and (values[0] != names[0] or len(values) == len(names) > 1) else values[0]


def _rows(
    lines: _CsvLineIterator, head: CsvHeader, converter: _CsvRowConverter, progress: InputProgress, from_line: int
) -> Iterator[InputRecord | None]:
    header_lines, quoting = head.lines, converter.columns.quoting
    quote = None if quoting is False else '"'
    rows = csv.reader(lines, delimiter=head.separator, skipinitialspace=head.is_spaced, strict=True, quotechar=quote)
    row_line = header_lines + 1
    names = frozenset(head.names if len(head.names) > 1 else ()) - {""}  # a single column may well hold its own name
    folded = frozenset(map(str.casefold, names))
    try:
        for row in rows:
            has_names = bool(row) and (row[0].strip().casefold() in folded or not names.isdisjoint(row))
            is_header = has_names and converter.takes_header(row)
            last_line = header_lines + rows.line_num
            # These checks also cover rows before `from_line` that decide how the lines after it are read.
            if has_names and not is_header:
                converter.check_no_other_header(row_line, row)
            if last_line > row_line and last_line >= from_line and quoting is None and not is_header:
                _check_not_joined(row, head, row_line)
            if row_line < from_line:
                pass
            elif is_header:
                progress.repeated_headers += 1
            elif not any(map(str.strip, row)):
                progress.skipped += 1
            elif entry := converter.entry(row_line, row):
                yield entry
            else:
                progress.totals += 1
            row_line = last_line + 1
            if lines.is_last_yet:
                yield None
    except csv.Error as error:
        raise InputError(row_line, _problem(error) + _OR_TEXT * (quoting is None)) from error


def _check_not_joined(row: Sequence[str], head: CsvHeader, line: int) -> None:
    """Refuse a row of several lines if most of them would be whole rows without the quotes, which may be stray ones."""
    separator = head.separator
    if separator != "\t" and any('"' in cell for cell in row if "\n" in cell or "\r" in cell):
        return  # the writer has doubled these quotes, so it knows what quotes mean; tabs are rare in any text
    widths = [text.count(separator) + 1 for text in re.findall("[^\r\n]+", separator.join(row))]
    if len(head.names) > 1 and sum(width in (len(row), len(head.names)) for width in widths) >= max(2, len(widths) / 2):
        what = f"has a quote that makes one record of what looks like {len(widths):,} rows"
        raise InputError(line, f"{what}{_OR_TEXT}; if they enclose cells, add --quoting")


class _CsvLineIterator:
    """An iterator over the lines of the input as text, for the CSV reader."""

    def __init__(self, groups: Iterable[list[bytes]]) -> None:
        self.is_last_yet = False
        """Whether reading the next line may block until more input arrives."""
        self.ahead: list[str] = []
        """Lines that were peeked at, and will be returned again."""
        self._lines = self._texts(groups)

    def __iter__(self) -> Iterator[str]:
        return chain(self.ahead, self._lines) if self.ahead else self._lines

    def _texts(self, groups: Iterable[list[bytes]]) -> Iterator[str]:
        for group in groups:
            if group:
                self.is_last_yet = False
                for line in group[:-1]:
                    yield line.decode()
                self.is_last_yet = True
                yield group[-1].decode()


class _CsvRowConverter:
    """A converter of rows to records, by the columns of one file."""

    def __init__(self, head: CsvHeader, columns: ColumnMapping) -> None:
        self._names = names = head.names
        self._head = head
        self._order: list[int] | None = None
        """Where each column is in the present rows, if a later header row has changed that."""
        self._column_indexes = {
            name: index for name in columns.names if (index := column_index(names, name)) is not None
        }
        self.columns = columns
        fields = (encode_basestring(name).replace("%", "%%") + ":%s" for name in names)
        self._form = "{" + ",".join(fields) + "}"
        """The JSON of a row, without its cells."""
        wants_only_key = len(columns.names) == len(columns.key) == 1 and columns.null_marker is None
        self._only_key = self._column_indexes[columns.key[0]] if wants_only_key else None
        """The index of the key's column, if no other column is wanted. This is a fast path for most files."""
        key_and_time = () if columns.skip_totals is False else columns.key_and_time
        self._key_and_time = [self._column_indexes[name] for name in key_and_time]
        """The indexes of the columns of the key and the time, if a record must have one of them."""

    def takes_header(self, row: list[str]) -> bool:
        """Return whether a row has the names of the columns, as in joined files. Later rows are read in its order."""
        names, known = self._compared(row)
        if sorted(names) != sorted(known):
            return False
        self._order = None if names == known else [names.index(name) for name in known]
        return True

    def check_no_other_header(self, line: int, row: list[str]) -> None:
        """Refuse a row with most of the names of the columns: a file with other columns may begin there."""
        names, known = self._compared(row)
        # A name counts for more in another column than its own, where data is less likely to have it.
        shared = sum(2 + (known.index(name) != index) for index, name in enumerate(names) if name and name in known)
        if shared > len(known) and not self.columns.same_columns and not any(map(_VALUE.fullmatch, names)):
            as_names = _if_names(line) + " and leave out --columns" * bool(self.columns.given)
            advice = f"{as_names}; if it is data, add --same-columns"
            raise InputError(line, f"may name other columns, as in files that were joined: {advice}")

    def _compared(self, row: list[str]) -> tuple[list[str], list[str]]:
        """Return a row as names, and the names of the columns. Letter case counts only if it tells columns apart."""
        names, known = _names(row), self._names
        if len(set(map(str.casefold, known))) == len(known):
            return list(map(str.casefold, names)), list(map(str.casefold, known))
        return names, known

    def entry(self, line: int, row: list[str]) -> InputRecord | None:
        """Make an entry of a row. Returns None for a row of totals that is to be left out."""
        if len(row) != len(self._names):
            row = self._fitted(line, row)
        if self._order is not None:
            row = [row[index] for index in self._order]
        value = (self._form % tuple(map(encode_basestring, row))).encode()
        if self._only_key is not None:
            return InputRecord(line, row[self._only_key].encode(), value)
        if self._key_and_time and not any(row[index].strip() for index in self._key_and_time):
            if self.columns.skip_totals:
                return None
            advice = "add --skip-totals to leave out such rows, or --no-skip-totals to send them"
            raise InputError(line, f"has neither a key nor a time, like a row of totals or units: {advice}")
        try:
            return self.columns.entry(line, value, lambda name: row[self._column_indexes[name]])
        except ColumnError as error:
            raise InputError(line, str(error)) from error

    def _fitted(self, line: int, row: list[str]) -> list[str]:
        """Leave out empty cells after the last column, as spreadsheets write them."""
        width = len(self._names)
        if len(row) < width or any(row[width:]):
            hint = "cells that contain separators or line breaks need quotes"
            if not self.columns.names and not self.columns.given and line - self._head.lines <= MAX_TITLES:
                hint += f"; {_if_names(line)}"
            raise InputError(line, f"has {len(row)} cells instead of {width}; {hint}")
        return row[:width]


def _problem(error: csv.Error) -> str:
    is_open = "end of data" in str(error) or "field limit" in str(error)
    return NO_END if is_open else f"is not CSV: {error}; quotes within a cell are written twice"

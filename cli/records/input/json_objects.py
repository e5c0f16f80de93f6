"""Reads JSON for `penstock produce`: each object becomes a record to publish (an "entry"). Pure.

The objects are the elements of one array, or follow one another. An object keeps its original text, so numbers keep all
their digits. The only change is that several lines are joined into one. Memory is needed for the longest object, not
for the whole array. A None among the entries means that the next read may block, so the records so far should be sent.
"""

import codecs
import json
import re
from collections.abc import Generator, Iterable, Iterator
from typing import Any

from penstock.client.text.entries import (
    MAX_ENTRY_BYTES,
    ColumnError,
    ColumnMapping,
    InputError,
    InputRecord,
)

LONG = 1 << 20
"""A value above this length is parsed again only when the text has doubled, so long ones take no quadratic time."""
ENDS = ("}\n", "}\r\n", "]\n", "]\r\n")
"""After one of these endings, the value may be complete and the writing program may pause. Few chunks end with one."""
LONGEST_TOKEN = 16
"""An error this close to the end of the text so far may only mean that the rest has not arrived."""
SHOWN = 20
_DECODER = json.JSONDecoder(parse_int=str.encode, parse_float=str.encode, parse_constant=str.encode)
"""The decoder keeps numbers as their text, in bytes to tell them from strings."""
_SPACE = re.compile(r"[ \t\r\n]*")
_STRING_OR_SPACE = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|[ \t\r\n]+')


def entries(chunks: Iterable[bytes], columns: ColumnMapping, from_line: int = 1) -> Iterator[InputRecord | None]:
    """Read the objects that begin at `from_line` or later. `chunks` are UTF-8."""
    text = _JsonTextBuffer(chunks)
    yield from text.skip_space()
    in_array = text.take("[")
    if not in_array:
        yield from text.skip_lines(from_line)
    while True:
        yield from text.skip_space()
        if in_array and text.take("]"):
            yield from text.skip_space()
            if text.is_at_end:
                return
            raise InputError(text.line, f"has more after the end of the array, {text.here()}")
        if text.is_at_end:
            if in_array:
                raise InputError(text.line, "ends before the array does: the file is not complete")
            return
        line = text.line
        value, raw = yield from text.value()
        if line >= from_line:
            yield _entry(line, value, raw, columns)
        if in_array:
            yield from text.skip_space()
            if not (text.take(",") or text.next == "]" or text.is_at_end):
                raise InputError(text.line, f"is not JSON: ',' or ']' expected {text.here()}")


def _entry(line: int, value: Any, raw: str, columns: ColumnMapping) -> InputRecord:
    one_line = _STRING_OR_SPACE.sub(r"\1", raw) if "\n" in raw or "\r" in raw else raw
    try:
        return columns.entry(line, one_line.encode(), lambda name: _field(value, name, columns))
    except ColumnError as error:
        raise InputError(line, str(error)) from error
    except RecursionError as error:
        raise InputError(line, "has too many values within each other") from error


def _field(value: Any, name: str, columns: ColumnMapping) -> str | None:
    """Return the text of a field. `a.b` means the field `b` in `a`, unless the object has a field with that name."""
    current = value
    for part in [name] if isinstance(value, dict) and name in value else name.split("."):
        if not isinstance(current, dict) or part not in current:
            raise ColumnError(f"has no field {name!r}")
        current = current[part]
    if current is None or isinstance(current, str):
        return current
    if isinstance(current, (dict, list)) and name != columns.value:
        raise ColumnError(f"has more than one value in {name!r}: name a field in it, as in customer.id")
    return _json(current)


def _json(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_json(name)}:{_json(part)}" for name, part in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_json, value)) + "]"
    return value.decode() if isinstance(value, bytes) else json.dumps(value, ensure_ascii=False)


class _JsonTextBuffer:
    """The text that has arrived and was not read yet. Its generators yield None before they wait for more."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.line = 1
        """The line of the next character."""
        self._chunks = iter(chunks)
        self._decoder = codecs.getincrementaldecoder("utf-8")()
        self._text = ""
        self._at = 0
        self._is_all = False
        """Whether the input has ended, so that no more text will come."""

    @property
    def next(self) -> str:
        """The next character."""
        return self._text[self._at : self._at + 1]

    @property
    def is_at_end(self) -> bool:
        """Whether everything was read."""
        return self._is_all and self._at == len(self._text)

    def here(self) -> str:
        """Return the next characters, for a message."""
        return f"at {self._text[self._at : self._at + SHOWN]!r}"

    def take(self, character: str) -> bool:
        """Skip this character if it is the next one."""
        if self.next != character:
            return False
        self._at += 1
        return True

    def skip_space(self) -> Iterator[None]:
        """Go to the next character that is no white space."""
        while True:
            match = _SPACE.match(self._text, self._at)
            self._go_to(match.end() if match else self._at)
            if self._at < len(self._text) or self._is_all:
                return
            yield None
            self._more()

    def skip_lines(self, line: int) -> Iterator[None]:
        """Go to the start of a line, whatever is before it."""
        while self.line < line and not self.is_at_end:
            end = self._text.find("\n", self._at)
            self._go_to(end + 1 if end >= 0 else len(self._text))
            if end < 0:
                yield None
                self._more()

    def value(self) -> Generator[None, None, tuple[Any, str]]:
        """Read a value. Returns it, with numbers as bytes, and its own text."""
        while True:
            try:
                value, end = _DECODER.raw_decode(self._text, self._at)
            except json.JSONDecodeError as error:
                if not self._may_go_on(error):
                    line = self.line + self._text.count("\n", self._at, error.pos)
                    where = f"at {self._text[error.pos : error.pos + SHOWN]!r}" if error.pos < len(self._text) else ""
                    raise InputError(line, f"is not JSON: {error.msg} {where}".rstrip()) from error
            except RecursionError as error:
                raise InputError(self.line, "has too many values within each other") from error
            else:
                if end < len(self._text) or self._text[end - 1] in '}]"' or self._is_all:  # else a number may go on
                    raw = self._text[self._at : end]
                    self._go_to(end)
                    return value, raw
            yield None
            self._more()

    def _may_go_on(self, error: json.JSONDecodeError) -> bool:
        is_cut = error.msg.startswith("Unterminated string") or error.pos >= len(self._text) - LONGEST_TOKEN
        return is_cut and not self._is_all

    def _go_to(self, position: int) -> None:
        self.line += self._text.count("\n", self._at, position)
        self._at = position

    def _more(self) -> None:
        """Drop the text that was read, and append at least one chunk. See LONG and ENDS for how many."""
        rest = self._text[self._at :]
        if len(rest) > MAX_ENTRY_BYTES:
            raise InputError(self.line, f"begins a value of more than {MAX_ENTRY_BYTES:,} bytes, which no topic takes")
        parts, characters_wanted = [rest], len(rest) if len(rest) > LONG else 1
        while characters_wanted > 0 and not self._is_all and not (len(parts) > 1 and parts[-1].endswith(ENDS)):
            chunk = next(self._chunks, None)
            self._is_all = chunk is None
            parts.append(self._decoder.decode(chunk or b"", self._is_all))
            characters_wanted -= len(parts[-1])
        self._text, self._at = "".join(parts), 0

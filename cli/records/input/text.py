"""Turns the input of `penstock produce` into UTF-8. Pure.

A byte-order mark says what the encoding is, and is never part of the text. Without one, bytes pass as they are unless
an encoding was named, or the caller needs text.
"""

import codecs
import re
from collections.abc import Iterable, Iterator
from itertools import chain

import webencodings

from penstock.client.text.entries import InputError

BINARY = "binary"
"""The pseudo-encoding of bytes that are not text. Nothing is decoded, checked or removed."""
SHOWN_BEFORE = 20
"""How many characters of a line an error shows before the first invalid byte."""
HEAD_CHARACTERS = 8_000
"""A zero among so many first characters shows that the input is no text. Later ones pass, as in a log after a crash."""
_UNCHANGED = webencodings.Encoding("latin-1", codecs.lookup("latin-1"))
"""Makes a character of each byte, so that encoding the text gives the same bytes."""
_LATER_MARKS = re.compile("([\r\n])\ufeff+")
_NAME_IT = f"name its encoding, as in --encoding cp1252 or utf-16-le, or add --encoding {BINARY} if it is no text"
_BY_ITS_MARK = f"its byte-order mark says that it is, so save it again, or add --encoding {BINARY} for lines of bytes"
_NO_TEXT = (
    "has zero bytes, so the input is no text, or UTF-16 without its mark. Save a spreadsheet as CSV, unpack an archive "
    "or a compressed file, or add --encoding utf-16-le. If they belong to the text, add --encoding utf-8. To publish "
    f"bytes as they are, use --whole-file, or --encoding {BINARY} for lines"
)


def check_encoding(name: str) -> str:
    """Return the name if text can be read in this encoding. Raises ValueError."""
    if name == BINARY:
        return name
    try:
        known = isinstance(codecs.getincrementaldecoder(name)().decode(b""), str)
    except LookupError, TypeError, ValueError:
        known = False
    if not known:
        raise ValueError(f"there is no encoding {name!r}; some are utf-8, utf-16-le, cp1252 (Windows) and mac-roman")
    return name


def as_utf8(
    chunks: Iterable[bytes], encoding: str | None, *, must_be_text: bool, allows_zero: bool = False
) -> Iterator[bytes]:
    """Return the text in UTF-8, without byte-order marks. Raises InputError after yielding the valid part."""
    unmarked = _UNCHANGED
    if encoding or must_be_text:
        codec = codecs.lookup(encoding or "utf-8")
        unmarked = webencodings.Encoding(codec.name, codec)
    decoder, position = webencodings.IncrementalDecoder(unmarked, errors="strict"), _TextPosition()
    for text in _decoded(chunks, decoder, unmarked, position):
        if position.is_at_start and not allows_zero and (zero := text.find("\0", 0, HEAD_CHARACTERS)) >= 0:
            is_said_to_be_text = encoding and unmarked.name == decoder.encoding.name == "utf-8"
            if not is_said_to_be_text:
                position.pass_by(text[:zero])
                raise InputError(position.line, _NO_TEXT)
        cleaned = text
        if "\ufeff" in text:  # each of several joined files has its mark
            cleaned = _LATER_MARKS.sub(r"\1", position.last_character + text)[1:]
        position.pass_by(cleaned)
        yield cleaned.encode("latin-1" if decoder.encoding is _UNCHANGED else "utf-8")


class _TextPosition:
    """The position that decoding has reached."""

    def __init__(self) -> None:
        self._newlines = self._returns = 0
        self._last = ""

    def pass_by(self, text: str) -> None:
        self._newlines += text.count("\n")
        self._returns += 0 if self._newlines else text.count("\r")
        self._last = (self._last + text[-SHOWN_BEFORE:])[-SHOWN_BEFORE:]

    @property
    def is_at_start(self) -> bool:
        return not self._last

    @property
    def last_character(self) -> str:
        return self._last[-1:] or "\n"

    @property
    def line(self) -> int:
        return 1 + (self._newlines or self._returns)

    def before(self) -> str:
        text = self._last.replace("\r", "\n").rpartition("\n")[2]
        return f" after {text!r}" if text else ""


def _decoded(
    chunks: Iterable[bytes],
    decoder: webencodings.IncrementalDecoder,
    unmarked: webencodings.Encoding,
    position: _TextPosition,
) -> Iterator[str]:
    for chunk in chain(filter(None, chunks), (b"",)):
        # The decoder holds back a first line that is shorter than a mark, unless it is told that no more will come.
        is_short_line = decoder.encoding is None and len(chunk) < len(codecs.BOM_UTF8) and chunk.endswith(b"\n")
        try:
            yield decoder.decode(chunk, final=is_short_line or not chunk)
        except UnicodeDecodeError as error:
            name = decoder.encoding.name
            yield error.object[: error.start].decode(name)
            what = f"is not {name.upper()} (byte 0x{error.object[error.start]:02x}{position.before()})"
            raise InputError(
                position.line, f"{what}; {_NAME_IT if decoder.encoding is unmarked else _BY_ITS_MARK}"
            ) from error
        except UnicodeError as error:  # `--encoding utf-16` needs a mark
            raise InputError(1, f"is not {decoder.encoding.name.upper()}: {error}; {_NAME_IT}") from error

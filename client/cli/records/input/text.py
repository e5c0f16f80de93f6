"""Turns the input of `penstock produce` into text: decompresses it, and converts its encoding to UTF-8. Pure."""

import codecs
import re
import zlib
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from penstock.client.cli.records.input.entries import InputError
from penstock.protocol.file_kinds import BZIP2, GZIP, XZ, Kind, kind_of, may_become_known
from penstock.protocol.text_files import MARKS, encoding_of

# ---- Decompresses input as it arrives, and refuses other binary formats with an error that names the format.
#
# The first bytes decide, never the name of a file, so standard input is treated like a file.

PIECE_BYTES = 1 << 20
"""The most bytes that are decompressed at a time."""
MAX_XZ_MEMORY_BYTES = 256 << 20
"""Four times the memory that decompressing `xz -9` needs."""
_AS_IT_IS = "To publish its bytes as they are, use --whole-file, or --encoding binary for lines"


def unpacked(chunks: Iterable[bytes], *, decompresses: bool = True) -> Iterator[bytes]:
    """Return the input, decompressed if necessary. Raises InputError after yielding what could be read."""
    kind, stream = _recognized(iter(chunks))
    where = "the input"
    if decompresses and kind is not None and kind in {GZIP, BZIP2, XZ}:
        where = f"the input is {kind.name}, and what it has"
        kind, stream = _recognized(_decompressed(stream, kind))
    if kind is not None:
        raise InputError(None, f"{where} is {kind}. {_AS_IT_IS}")
    yield from stream


def _recognized(chunks: Iterator[bytes]) -> tuple[Kind | None, Iterator[bytes]]:
    """Detect compression from as few bytes as possible, as a terminal sends line by line. Return all input too."""
    head = b""
    for chunk in chunks:
        head += chunk
        if not may_become_known(head):
            break
    return kind_of(head), chain((head,), chunks)


def _decompressed(chunks: Iterator[bytes], kind: Kind) -> Iterator[bytes]:
    """Decompress all members, so that concatenated files read as one. Zero bytes between members are padding."""
    decompressor, failure = _decompressor(kind)
    for chunk in chunks:
        data = chunk
        while data := data.lstrip(b"\0") if decompressor.eof else data:
            if decompressor.eof:
                decompressor, _ = _decompressor(kind)
            try:
                yield from _pieces(decompressor, data)
            except failure as error:
                raise InputError(None, f"the input is {kind.name}, but damaged: {error}. {_AS_IT_IS}") from error
            data = decompressor.unused_data if decompressor.eof else b""
    if not decompressor.eof:
        raise InputError(None, f"the input is {kind.name}, but its end is missing: the file is not complete")


def _pieces(decompressor: Any, data: bytes) -> Iterator[bytes]:
    while piece := decompressor.decompress(data, PIECE_BYTES):
        yield piece
        if decompressor.eof:
            return
        data = getattr(decompressor, "unconsumed_tail", b"")  # only zlib hands back what it has not read


def _decompressor(kind: Kind) -> tuple[Any, type[Exception]]:
    """Return a decompressor, and the exceptions that it raises."""
    try:
        if kind is BZIP2:
            import bz2  # noqa: PLC0415  a Python may be built without it

            return bz2.BZ2Decompressor(), OSError
        if kind is XZ:
            import lzma  # noqa: PLC0415  likewise

            return lzma.LZMADecompressor(lzma.FORMAT_XZ, MAX_XZ_MEMORY_BYTES), lzma.LZMAError
    except ImportError as error:
        raise InputError(None, f"the input is {kind}") from error
    # Adding 16 to the window bits makes zlib expect gzip's header and trailer.
    return zlib.decompressobj(zlib.MAX_WBITS | 16), zlib.error


# ---- Turns input in any encoding into UTF-8.
#
# A byte-order mark says what the encoding is, and is never part of the text. Without one, bytes pass as they are
# unless an encoding was named, or the caller needs text.

BINARY = "binary"
"""The pseudo-encoding of bytes that are not text. Nothing is decoded, checked or removed."""
SHOWN_BEFORE = 20
"""How many characters of a line an error shows before the first invalid byte."""
_LATER_MARKS = re.compile(rb"([\r\n])(?:\xef\xbb\xbf)+")
_WITHOUT_MARK = "name the input's encoding, for example --encoding cp1252"
_AFTER_A_MARK = f"its byte-order mark says so; if it is no text, add --encoding {BINARY}"


def check_encoding(name: str) -> str:
    """Return the name if text can be read in this encoding. Raises ValueError."""
    if name == BINARY:
        return name
    try:
        known = isinstance(codecs.getincrementaldecoder(name)().decode(b""), str)
    except (LookupError, TypeError, ValueError):
        known = False
    if not known:
        raise ValueError(f"there is no encoding {name!r}; some are utf-8, utf-16-le, cp1252 (Windows) and mac-roman")
    return name


def as_utf8(chunks: Iterable[bytes], encoding: str | None, *, must_be_text: bool) -> Iterator[bytes]:
    """Return the text in UTF-8, without a byte-order mark. Raises InputError after yielding the valid part."""
    if encoding == BINARY:
        yield from chunks
        return
    rest = iter(chunks)
    head = _head(rest)
    mark = next((mark for mark in MARKS if head.startswith(mark)), b"")
    codec = MARKS[mark] if mark else encoding or "utf-8"
    if must_be_text and not mark:
        _check_head(head, encoding)
    unmarked = chain((head[len(mark) :],), rest)
    is_unchanged = not must_be_text and codec == "utf-8" and encoding is None
    text = unmarked if is_unchanged else _recoded(unmarked, codec, _AFTER_A_MARK if mark else _WITHOUT_MARK)
    yield from text if is_unchanged and not mark else _without_later_marks(text)


def _without_later_marks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Remove byte-order marks at the beginnings of lines. Concatenated files have one each."""
    previous_byte, partial_mark = b"\n", b""
    for chunk in chunks:
        text = previous_byte + partial_mark + chunk
        if codecs.BOM_UTF8 in text:
            text = _LATER_MARKS.sub(rb"\1", text)
        partial_mark = next((part for part in (codecs.BOM_UTF8[:2], codecs.BOM_UTF8[:1]) if text.endswith(part)), b"")
        text = text.removesuffix(partial_mark)
        yield text[1:]
        previous_byte = text[-1:]
    if partial_mark:
        yield partial_mark


def without_unmarked_text(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Pass bytes on, unless they begin as text in UTF-16 or UTF-32, whose lines would be cut within characters."""
    rest = iter(chunks)
    head = next(rest, b"")
    if codec := encoding_of(head):
        advice = f"add --encoding {codec}, or --encoding {BINARY} if it is no text"
        raise InputError(1, f"looks like {codec.upper()} without its mark: {advice}")
    yield head
    yield from rest


def _check_head(head: bytes, encoding: str | None) -> None:
    if kind := kind_of(head):
        raise InputError(None, f"the input is {kind}")
    if encoding is None and b"\0" in head[:4]:
        raise InputError(1, "is no text, or UTF-16 without its mark: then name it, as in --encoding utf-16-le")


def _head(chunks: Iterator[bytes]) -> bytes:
    """Read until it is clear whether the input begins with a byte-order mark. One byte can be enough."""
    head = b""
    for chunk in chunks:
        head += chunk
        if not any(mark.startswith(head) and mark != head for mark in MARKS):
            break
    return head


def _recoded(chunks: Iterable[bytes], codec: str, hint: str) -> Iterator[bytes]:
    decoder = codecs.getincrementaldecoder(codec)()
    position = _TextPosition()
    for chunk, is_last in chain(((chunk, False) for chunk in chunks), ((b"", True),)):
        before = decoder.getstate()
        try:
            text = decoder.decode(chunk, is_last)
        except UnicodeError as error:
            if not isinstance(error, UnicodeDecodeError) or "BOM" in error.reason:  # UTF-16 without a mark, for example
                raise InputError(1, f"is not {codec}: {error}; name it exactly, as in --encoding utf-16-le") from error
            decoder.setstate(before)
            good = decoder.decode(chunk[: max(0, error.start - len(before[0]))])
            yield good.encode()
            position.pass_by(good)
            what = f"is not {codec.upper()} (byte 0x{error.object[error.start]:02x}{position.before()})"
            raise InputError(position.line, f"{what}; {hint}") from error
        position.pass_by(text)
        yield text.encode()


class _TextPosition:
    """The position that decoding has reached, for error messages."""

    def __init__(self) -> None:
        self._newlines = self._returns = 0
        self._last = ""

    def pass_by(self, text: str) -> None:
        self._newlines += text.count("\n")
        self._returns += text.count("\r")
        self._last = (self._last + text[-SHOWN_BEFORE:])[-SHOWN_BEFORE:]

    @property
    def line(self) -> int:
        return 1 + (self._newlines or self._returns)

    def before(self) -> str:
        text = self._last.replace("\r", "\n").rpartition("\n")[2]
        return f" after {text!r}" if text else ""

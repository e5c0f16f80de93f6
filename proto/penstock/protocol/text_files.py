"""Reads the files that people write: settings, passwords, tokens, schemas, and certificates in PEM.

UTF-8, UTF-16 and UTF-32 are read, with or without a byte-order mark, and with any ends of lines. Other encodings cannot
be told apart, so they are never guessed: invalid bytes are tolerated only where they do not matter, as in a comment.
"""

import codecs
import re
import tomllib
import unicodedata
from pathlib import Path
from typing import IO, Any

from penstock.protocol.file_kinds import kind_of

MAX_FILE_BYTES = 16 << 20
MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32-le",  # begins as the mark of UTF-16 does, so it comes first
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_MARK = "\ufeff"
_UNMARKED = {
    re.compile(rb"(?:[\t-\r -\xff]\0\0\0){2}"): "utf-32-le",
    re.compile(rb"(?:\0\0\0[\t-\r -\xff]){2}"): "utf-32-be",
    re.compile(rb"(?:[\t-\r -\xff]\0){4}"): "utf-16-le",
    re.compile(rb"(?:\0[\t-\r -\xff]){4}"): "utf-16-be",
}
_LINE_END = re.compile(r"\r\r\n|\r\n?")
"""Matches line ends. A second conversion for Windows makes the first form."""
_NOT_IN_PEM = bytes((0, *range(0x80, 0x100)))
"""With these bytes removed, PEM is the same in each encoding, even if files of several encodings were joined."""
_DER = re.compile(rb"\x30[\x80-\x83]")


class FileError(ValueError):
    """A file cannot be read. The message names the file and the cause."""

    def __init__(self, name: str | Path, problem: str) -> None:
        super().__init__(f"{name} {problem}")
        self.problem = problem
        """The message without the file's name."""


class EncodingError(FileError):
    """A file is text in an encoding that cannot be known. The message shows one of its bytes."""


def read_text(path: Path, max_bytes: int = MAX_FILE_BYTES) -> str:
    r"""Return the text of a file, without a byte-order mark, and with \n at the ends of lines. Raises FileError."""
    return _with_newlines(decode(read_bytes(path, max_bytes), path))


def read_toml(path: Path) -> dict[str, Any]:
    """Return the table in a TOML file. Its comments may be in any encoding. Raises FileError."""
    data = read_bytes(path)
    try:
        return _table(decode(data, path), path)
    except EncodingError:
        table = _table(decode(data, path, errors="replace"), path)
        if table != _table(decode(data, path, errors="ignore"), path):
            raise
        return table


def read_pem(path: Path) -> bytes:
    """Return a PEM file as every library reads it: in ASCII, without indentation and empty lines. Raises FileError."""
    data = read_bytes(path)
    if _DER.match(data):
        advice = "convert it with `openssl x509 -inform der`, `openssl pkey -inform der` or `openssl pkcs12`"
        raise FileError(path, f"is in DER or PKCS #12, not in the format PEM: {advice}")
    if kind := kind_of(data):
        raise FileError(path, f"is {kind}")
    text = data.translate(None, _NOT_IN_PEM)
    lines = text.replace(b"----------BEGIN", b"-----\n-----BEGIN").splitlines()
    pem = b"".join(line.strip() + b"\n" for line in lines if line.strip())
    return re.sub(rb"(?m)^DEK-Info:.*\n", rb"\g<0>\n", pem)  # an empty line must end the headers of an encrypted key


def read_bytes(path: Path, max_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Return what a file or a pipe has. Raises FileError."""
    try:
        with path.open("rb") as file:
            return read_stream(file, path, max_bytes)
    except OSError as error:
        raise FileError(path, f"cannot be read: {error.strerror or error}") from error


def read_stream(file: IO[bytes], name: str | Path, max_bytes: int) -> bytes:
    """Read to the end. Raises FileError if that is more than `max_bytes` away, and OSError."""
    data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise FileError(name, f"has more than {max_bytes} bytes")
    return data


def decode(data: bytes, name: str | Path, errors: str = "strict") -> str:
    """Return the text without its mark, and with the ends of lines that it has. Raises FileError.

    `errors` is as in `bytes.decode`.
    """
    codec = encoding_of(data) or "utf-8"
    text = data.decode(codec, "replace")
    if ("\0" in text or "\ufffd" in text) and (kind := kind_of(data)):
        raise FileError(name, f"is {kind}")
    if "\0" in text:
        raise FileError(name, "is no text, as it has zero bytes: save it as plain text in UTF-8")
    try:
        return data.decode(codec, errors).lstrip(_MARK)
    except UnicodeDecodeError as error:
        if codec != "utf-8":
            raise FileError(name, f"begins as {codec.upper()}, but does not go on so: save it as UTF-8") from None
        line = len(data[: error.start + 1].splitlines())
        what = f"has a byte 0x{data[error.start]:02x} in line {line}, as in Latin-1"
        raise EncodingError(name, f"{what}: save it as UTF-8") from None


def encoding_of(head: bytes) -> str | None:
    """Return the encoding that a text's mark shows, or the zero bytes in its first characters."""
    marked = next((codec for mark, codec in MARKS.items() if head.startswith(mark)), None)
    return marked or next((codec for pattern, codec in _UNMARKED.items() if pattern.match(head)), None)


def _with_newlines(text: str) -> str:
    return _LINE_END.sub("\n", text)


def _table(text: str, path: Path) -> dict[str, Any]:
    text = _with_newlines(text)
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # ValueError: also a number with thousands of digits
        raise FileError(path, f"is not valid TOML: {error}{_pasted(text, str(error))}") from error


def _pasted(text: str, problem: str) -> str:
    """Name the character at an error if it only looks like one of TOML, as in what was copied from a web page."""
    location = re.search(r"line (\d+), column (\d+)", problem)
    character = text.split("\n")[int(location[1]) - 1][int(location[2]) - 1 :][:1] if location else ""
    return "" if character.isascii() else f"; there is a {unicodedata.name(character, 'special character').lower()}"

"""Reads the files that people write: settings, passwords, tokens, schemas, and certificates in PEM.

They may be in UTF-8, or in UTF-16 with its byte-order mark, and have any ends of lines. Other encodings cannot be told
apart, so they are refused.
"""

import re
import tomllib
import unicodedata
from pathlib import Path
from typing import IO, Any

import webencodings

MAX_FILE_BYTES = 16 << 20
_NO_TEXT = "is no text in UTF-8 or marked UTF-16, as it has zero bytes: save it as plain text in UTF-8"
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
    return _LINE_END.sub("\n", decode(read_bytes(path, max_bytes), path))


def read_toml(path: Path) -> dict[str, Any]:
    """Return the table in a TOML file. Raises FileError."""
    text = read_text(path)
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # ValueError: also a number with thousands of digits
        raise FileError(path, f"is not valid TOML: {error}{_pasted(text, str(error))}") from error


def read_pem(path: Path) -> bytes:
    """Return a PEM file as every library reads it: in ASCII, without indentation and empty lines. Raises FileError."""
    data = read_bytes(path)
    if _DER.match(data):
        advice = "convert it with `openssl x509 -inform der`, `openssl pkey -inform der` or `openssl pkcs12`"
        raise FileError(path, f"is in DER or PKCS #12, not in the format PEM: {advice}")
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


def decode(data: bytes, name: str | Path) -> str:
    """Return the text without its mark, and with the ends of lines that it has. Raises FileError."""
    try:
        text: str = webencodings.decode(data, "utf-8", errors="strict")[0]
    except UnicodeDecodeError as error:
        if b"\0" in data:
            raise FileError(name, _NO_TEXT) from None
        line = len(error.object[: error.start + 1].splitlines())
        what = f"has a byte 0x{error.object[error.start]:02x} in line {line}, as in Latin-1"
        raise EncodingError(name, f"{what}: save it as UTF-8") from None
    if "\0" in text:
        raise FileError(name, _NO_TEXT)
    return text.lstrip("\ufeff")


def _pasted(text: str, problem: str) -> str:
    """Name the character at an error if it only looks like one of TOML, as in what was copied from a web page."""
    location = re.search(r"line (\d+), column (\d+)", problem)
    character = text.split("\n")[int(location[1]) - 1][int(location[2]) - 1 :][:1] if location else ""
    return "" if character.isascii() else f"; there is a {unicodedata.name(character, 'special character').lower()}"

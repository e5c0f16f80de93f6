"""Reads the files or the standard input of `penstock produce` as their data arrives, and unpacks them."""

import contextlib
import io
import os
import select
import stat
from collections.abc import Buffer, Iterable, Iterator
from pathlib import Path

lazy from xopen import xopen

from penstock.client.text.entries import MAX_ENTRY_BYTES, InputError, InputProgress, InputRecord

CHUNK_BYTES = 1 << 20
STDIN = 0
_AS_IT_IS = "To publish its bytes as they are, use --whole-file, or --encoding binary for lines"


def chunks_of(path: Path | None, progress: InputProgress) -> Iterator[bytes]:
    """Read a file of any kind, or standard input. Raises InputError."""
    with _opened(path, progress) as file:
        while chunk := file.read1(CHUNK_BYTES):
            yield chunk


def unpacked(path: Path | None, progress: InputProgress) -> Iterator[bytes]:
    """Like `chunks_of`, but decompress the input if its first bytes say so. Raises InputError.

    Decompressors work in blocks, so the last of them waits for more input, and is lost with an error.
    """
    with _opened(path, progress) as file:
        try:
            with xopen(file, "rb", threads=0) as content:
                while chunk := content.read1(CHUNK_BYTES):  # type: ignore[attr-defined]  # all are buffered
                    yield chunk
        except InputError:
            raise
        except EOFError as error:
            raise InputError(None, "the input is compressed, but its end is missing: it is not complete") from error
        except Exception as error:  # each decompressor has its own
            raise InputError(None, f"the input is compressed, but damaged: {error}. {_AS_IT_IS}") from error
        if file.has_rest:
            raise InputError(None, f"the input is compressed, but damaged: other data follows. {_AS_IT_IS}")


def whole(paths: Iterable[Path | None], key: bytes | None, progress: InputProgress) -> Iterator[InputRecord | None]:
    """Read each file as one entry, exact to the byte."""
    for number, path in enumerate(paths, start=1):
        content = bytearray()
        for chunk in chunks_of(path, progress):
            content += chunk
            if len(content) > MAX_ENTRY_BYTES:
                raise InputError(None, f"{path} is larger than {MAX_ENTRY_BYTES:,} bytes; no topic takes it")
        yield InputRecord(number, key, bytes(content))
        yield None


def size_of(paths: Iterable[Path | None]) -> int | None:
    """Return the size of all files together, or None if one of them is a terminal, a pipe or closed."""
    try:
        states = [os.stat(STDIN if path is None else path) for path in paths]
    except OSError:
        return None
    return sum(state.st_size for state in states) if all(stat.S_ISREG(state.st_mode) for state in states) else None


class _CountedFile(io.RawIOBase):
    """Counts what is read. It has no name, so that no extension decides how it is unpacked."""

    def __init__(self, file: io.FileIO, path: Path | None, progress: InputProgress) -> None:
        self._file, self._path, self._progress = file, path, progress
        self._has_ended = False  # a terminal tells its end only once

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        if self._has_ended:
            return 0
        with _reading(self._path):
            while (count := self._file.readinto(buffer)) is None:  # another program made it non-blocking
                select.select([self._file], [], [])
        self._progress.bytes_read += count
        self._has_ended = not count
        return count


class _BufferedFile(io.BufferedReader):
    """Notes if a decompressor stops before the end. Those of bzip2 and xz do, silently, at a part that is damaged."""

    has_rest = False

    def read(self, size: int | None = -1, /) -> bytes:
        data = super().read(size)
        self.has_rest = bool(data)
        return data


@contextlib.contextmanager
def _opened(path: Path | None, progress: InputProgress) -> Iterator[_BufferedFile]:
    with _reading(path):
        file = io.FileIO(STDIN if path is None else path, closefd=path is not None)
    with file:
        yield _BufferedFile(_CountedFile(file, path, progress), CHUNK_BYTES)


@contextlib.contextmanager
def _reading(path: Path | None) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InputError(None, f"{path or 'standard input'} cannot be read: {error.strerror}") from error

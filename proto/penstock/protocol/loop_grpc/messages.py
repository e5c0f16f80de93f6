"""Splits the data of an HTTP/2 stream into gRPC's length-prefixed messages, and decompresses them. No IO.

Data stays as it has arrived until a message is asked for, so tiny messages take no more memory than their bytes.
"""

import struct
import zlib
from collections import deque

from penstock.protocol.loop_grpc.headers import CallError, Code

PREFIX = struct.Struct(">BI")
"""Whether a message is compressed, and its size."""
PREFIX_BYTES = PREFIX.size
SMALL_BYTES = 1_024
"""Data is appended to a preceding chunk smaller than this: an object per byte would take forty times the memory."""
_WINDOW_BITS = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
ENCODINGS = frozenset({b"", b"identity", *_WINDOW_BITS})


class Inbox:
    """The data that has arrived on a stream, from which messages are taken."""

    __slots__ = ("_at", "_chunks", "_parts", "is_compressed", "max_bytes", "missing", "size", "unread_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._chunks: deque[bytes] = deque()
        self._at = 0  # the read position in the first chunk
        self._parts: list[bytes] = []  # the pieces of the message that was begun
        self.missing = -1
        """How many bytes of that message `take` still lacks, or -1 if no message was begun."""
        self.size = 0
        """The size of that message."""
        self.is_compressed = False
        """Whether the message that was taken last is compressed."""
        self.unread_bytes = 0
        """The bytes that `take` has not reached yet."""

    @property
    def is_empty(self) -> bool:
        """Whether nothing is left, not even a part of a message."""
        return not self._chunks and self.missing < 0

    @property
    def head(self) -> bytes:
        """The first bytes of the message that was begun."""
        return self._parts[0] if self._parts else b""

    def add(self, data: bytes) -> None:
        """Append data that has arrived."""
        self.unread_bytes += len(data)
        _append(self._chunks, data)

    def take(self) -> bytes | None:
        """Return the next message, or None if it is not complete yet. Raises CallError."""
        chunks = self._chunks
        while chunks:
            if self.missing < 0 and not self._begin():
                return None
            chunk, at = chunks[0], self._at
            end = min(at + self.missing, len(chunk))
            self.unread_bytes -= end - at
            self.missing -= end - at
            self._at = end
            if end == len(chunk):
                chunks.popleft()
                self._at = 0
            if self.missing:
                _append(self._parts, chunk[at:end])
                continue
            self.missing = -1
            if not self._parts:
                return chunk[at:end]
            parts, self._parts = self._parts, []
            return b"".join((*parts, memoryview(chunk)[at:end]))
        return None

    def _begin(self) -> bool:
        """Read a prefix, if it is there."""
        chunks = self._chunks
        while len(chunks[0]) - self._at < PREFIX_BYTES:
            if len(chunks) == 1:
                return False
            begun = chunks.popleft()[self._at :]
            chunks[0], self._at = begun + chunks[0], 0
        flag, size = PREFIX.unpack_from(chunks[0], self._at)
        if flag > 1:
            raise CallError(Code.INTERNAL, f"a message begins with the unknown flags {flag:#x}")
        if size > self.max_bytes:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"Received message larger than max ({size} vs. {self.max_bytes})")
        self.is_compressed, self.missing, self.size = flag == 1, size, size
        self._at += PREFIX_BYTES
        self.unread_bytes -= PREFIX_BYTES
        return True


def _append(pieces: deque[bytes] | list[bytes], data: bytes) -> None:
    if pieces and len(pieces[-1]) < SMALL_BYTES and len(data) < SMALL_BYTES:
        pieces[-1] += data
    else:
        pieces.append(data)


def decompress(message: bytes, encoding: bytes, max_bytes: int) -> bytes | None:
    """Decompress a message. Return None, without reading on, if it exceeds `max_bytes`. Raises CallError."""
    if encoding not in _WINDOW_BITS:
        raise CallError(Code.INTERNAL, "a message is compressed, but grpc-encoding names no known compression")
    reader = zlib.decompressobj(_WINDOW_BITS[encoding])
    try:
        plain = reader.decompress(message, max_bytes + 1)
    except zlib.error as error:
        raise CallError(Code.INTERNAL, f"a message cannot be decompressed: {error}") from None
    if len(plain) > max_bytes:
        return None
    if not reader.eof or reader.unused_data:
        raise CallError(Code.INTERNAL, "a message cannot be decompressed: it ends too early or too late")
    return plain

"""Finds the frames of HTTP/2 in the bytes of a connection, and limits how much of them is held. Pure.

h2 would hold a frame until it is whole, and a frame may have megabytes. Here DATA and frames of unknown kinds are
passed on in pieces as they arrive, each as a frame of its own. All other frames are refused if they are large. What a
frame means is left to h2.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

HEADER_BYTES = 9
LAST_STREAM = (1 << 31) - 1
MAX_HELD_BYTES = 128 << 10
"""The limit on a header block with all its frames, and on any other frame that must arrive whole."""
MAX_CONTINUATIONS = 8
_HEADER = struct.Struct(">IBI")
"""The length in three bytes and the kind in one, the flags, and the stream (RFC 9113, 4.1)."""
ACK, _END_HEADERS, _PADDED = 1, 4, 8
_GOAWAY_BYTES = 8


class Kind(IntEnum):
    """The types of frames (RFC 9113, 6)."""

    DATA = 0
    HEADERS = 1
    PRIORITY = 2
    RST_STREAM = 3
    SETTINGS = 4
    PUSH_PROMISE = 5
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8
    CONTINUATION = 9


_OF_HEADER_BLOCKS = frozenset((Kind.HEADERS, Kind.PUSH_PROMISE, Kind.CONTINUATION))


class Frame(NamedTuple):
    """A frame, with its payload unread."""

    kind: int
    flags: int
    stream: int
    payload: bytes | memoryview

    def serialize(self) -> bytes:
        """Return the frame's bytes."""
        return _HEADER.pack(len(self.payload) << 8 | self.kind, self.flags, self.stream) + self.payload


class FrameReader:
    """The frames of one peer, from its first SETTINGS on."""

    def __init__(self, frame_bytes: int) -> None:
        """`frame_bytes` is the largest payload that this side has announced."""
        self._frame_bytes = frame_bytes
        self._held = bytearray()
        """What has arrived of a frame's header, or after that of its payload, and was not passed on."""
        self._header: tuple[int, int, int] | None = None  # the kind, flags and stream of the frame that is arriving
        self._missing = 0  # the bytes of its payload that have not arrived
        self._block_frames = self._block_bytes = 0  # of a header block that has not ended
        self._is_greeted = False

    def take(self, data: memoryview) -> tuple[Frame | None, int]:
        """Read to the end of a frame or of the data. Return what can be passed on, and how many bytes were read.

        The frame may refer to `data`. Raises ConnectionError if the peer has broken a rule or a limit.
        """
        at = 0
        if self._header is None:
            at = HEADER_BYTES - len(self._held)
            self._held += data[:at]
            if len(self._held) < HEADER_BYTES:
                return None, len(data)
            self._header = self._read_header()
        piece = data[at : at + self._missing]
        self._missing -= len(piece)
        frame = self._unfinished(*self._header, piece) if self._missing else self._finished(*self._header, piece)
        return frame, at + len(piece)

    def _read_header(self) -> tuple[int, int, int]:
        first, flags, stream = _HEADER.unpack(self._held)
        self._held.clear()
        self._missing, kind = divmod(first, 256)
        stream &= LAST_STREAM
        self._check(kind, stream, self._missing)
        if kind in _OF_HEADER_BLOCKS and not flags & _END_HEADERS:
            self._block_frames, self._block_bytes = self._block_frames + 1, self._block_bytes + self._missing
        else:
            self._block_frames = self._block_bytes = 0
        return kind, flags, stream

    def _check(self, kind: int, stream: int, size: int) -> None:
        if not self._is_greeted and kind != Kind.SETTINGS:
            raise ConnectionError("the first frame is not SETTINGS")
        self._is_greeted = True
        if size > self._frame_bytes:
            raise ConnectionError(f"a frame has {size} bytes, of {self._frame_bytes} at most")
        if (kind == Kind.CONTINUATION) != bool(self._block_frames):
            raise ConnectionError("a header block is interrupted, or has no beginning")
        if self._block_frames > MAX_CONTINUATIONS:
            raise ConnectionError("a header block has too many frames")
        if self._block_bytes + size > MAX_HELD_BYTES and Kind.DATA < kind <= Kind.CONTINUATION:
            raise ConnectionError(f"a header block or a control frame has more than {MAX_HELD_BYTES} bytes")
        if kind == Kind.GOAWAY and (size < _GOAWAY_BYTES or stream):
            raise ConnectionError("a GOAWAY is malformed")

    def _finished(self, kind: int, flags: int, stream: int, piece: memoryview) -> Frame:
        self._header = None
        if not self._held:
            return Frame(kind, flags, stream, piece)
        payload = b"".join((self._held, piece))
        self._held.clear()
        return Frame(kind, flags, stream, payload)

    def _unfinished(self, kind: int, flags: int, stream: int, piece: memoryview) -> Frame | None:
        """Return a piece without flags, if the kind allows that. The flags and the padding stay with the last one."""
        if not piece:
            return None
        if kind > Kind.CONTINUATION or (kind == Kind.DATA and not flags & _PADDED):
            return Frame(kind, 0, stream, piece)
        self._held += piece
        if kind != Kind.DATA:
            return None
        end = len(self._held) - max(0, self._held[0] - self._missing)  # the first byte is the length of the padding
        if end <= 1:
            return None
        data = bytes(self._held[1:end])
        del self._held[1:end]
        return Frame(kind, 0, stream, data)

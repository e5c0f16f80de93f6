"""A server's HTTP/2 session by the library h2, with the limits that compiled_session.c sets for nghttp2 (ADR 56).

It does no IO, and reads the clock only for the rates of frames. It writes GOAWAY itself, since h2 would answer no
stream after that. A client that breaks a rule gets GOAWAY with the error's code, and then the session is over.
"""

import time
from collections import deque
from typing import override

from h2.exceptions import H2Error

from penstock.protocol.http2.frames import ACK, LAST_STREAM, Frame, Kind
from penstock.protocol.http2.h2_connection import LeanConnection, ServerConnection
from penstock.protocol.http2.h2_session import CONNECTION_WINDOW_BYTES, H2Session, Stream
from penstock.protocol.http2.session import GOAWAY, ErrorCode, Events, SessionLimits

PREFACE_BYTES = 24  # RFC 9113, 3.4
MAX_QUEUED_PINGS = 1_000
"""The most answers to pings that wait for `output`."""
SETTINGS_BURST, SETTINGS_PER_SECOND = 1_000, 100
"""SETTINGS take h2 so long that a turn of the loop never has many. So their rate is limited instead of their queue."""
MAX_SENT_BLOCK_BYTES = 64 << 10
"""A stream is reset instead of sending a larger header block, for which clients end the whole connection."""
RESET_BURST, RESETS_PER_SECOND = 10_000, 1_000
GLITCH_BURST, GLITCHES_PER_SECOND = 100_000, 10_000
"""These limit the DATA that is discarded. A cancelled call may have 256 frames on their way."""
REMEMBERED_ENDS = 16
"""DATA is refused, and not just discarded, on so many of the streams that the client itself has ended last."""
FRAME_US, BLOCK_US, FIELD_US, SETTINGS_US, STREAM_US = 15, 50, 4, 60, 1
"""The estimated work for any frame; for a header block and each field; and for SETTINGS and each stream they change."""
BYTES_PER_US, BLOCK_BYTES_PER_US = 512, 4
"""The estimated speed for any payload, and for that of a header block."""
PORTION_US = 5_000
"""`receive` takes no further frame after this much work."""


class TokenBucket:
    """A limit on the rate of something, which allows a burst."""

    def __init__(self, burst: int, per_second: int) -> None:
        self._burst, self._per_second = burst, per_second
        self._tokens, self._filled_s = float(burst), time.monotonic()

    def take(self) -> bool:
        """Take a token. False: there is none."""
        now_s = time.monotonic()
        self._tokens = min(self._burst, self._tokens + (now_s - self._filled_s) * self._per_second)
        self._filled_s = now_s
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class H2ServerSession(H2Session):
    """The server's end of a connection. See `session.ServerSession` for the methods."""

    def __init__(self, events: Events, limits: SessionLimits) -> None:
        super().__init__(events, limits)
        self._preface_left = PREFACE_BYTES
        self._last_seen = self._last_taken = 0  # the highest stream that was opened, and that was not refused
        self._queued_pings = self._discarded_bytes = 0
        self._knows_limits = False  # whether the client has acknowledged the settings
        self._ended_by_client = deque[int](maxlen=REMEMBERED_ENDS)
        self._resets = TokenBucket(RESET_BURST, RESETS_PER_SECOND)
        self._settings = TokenBucket(SETTINGS_BURST, SETTINGS_PER_SECOND)
        self._glitches = TokenBucket(GLITCH_BURST, GLITCHES_PER_SECOND)

    @override
    def _connect(self, limits: SessionLimits) -> LeanConnection:
        return ServerConnection(limits, is_client=False)

    def __del__(self) -> None:
        """Free h2's buffers and streams now. Its connection refers to itself, and would wait for a collection."""
        vars(self._h2).clear()

    # ---- receiving

    @override
    def receive(self, data: bytes | memoryview, most_frames: int, /) -> tuple[int, int]:
        rest, work_us = memoryview(data), 0
        try:
            rest = self._after_preface(rest)
            while rest and most_frames and work_us < PORTION_US and not self._has_left:
                frame, size = self._reader.take(rest)
                rest, most_frames = rest[size:], most_frames - 1
                work_us += FRAME_US + size // BYTES_PER_US
                if frame is not None:
                    work_us += self._take(frame)
        except H2Error:  # h2 has written its GOAWAY
            work_us += PORTION_US  # it may have given up in the middle of a large header block
            self._collect()
            self._leave()
        except ConnectionError as error:
            self._write_goaway(self._last_taken, ErrorCode.PROTOCOL_ERROR, str(error).encode())
            self._leave()
        return len(data) if self._has_left else len(data) - len(rest), work_us

    def _after_preface(self, data: memoryview) -> memoryview:
        if not self._preface_left or self._has_left:
            return data
        preface = bytes(data[: self._preface_left])
        self._preface_left -= len(preface)
        self._h2.receive_data(preface)
        return data[len(preface) :]

    def _take(self, frame: Frame) -> int:
        """Take a frame, and return the work that it has cost beyond an ordinary one."""
        match frame.kind:
            case Kind.DATA if self._is_late(frame.stream):
                self._discard(len(frame.payload))
                return 0
            case Kind.HEADERS | Kind.CONTINUATION:
                self._on_frame(frame)
                fields, self._h2.decoder.fields = self._h2.decoder.fields, []
                return BLOCK_US + len(frame.payload) // BLOCK_BYTES_PER_US + FIELD_US * len(fields)
            case Kind.RST_STREAM:
                self._count_reset(frame.stream)
            case Kind.PING if not frame.flags & ACK:
                self._count_ping()
            case Kind.SETTINGS:
                self._count_settings(is_ack=bool(frame.flags & ACK))
                self._on_frame(frame)  # a wider window lets each waiting stream send a frame
                return SETTINGS_US + STREAM_US * len(self._streams) + FRAME_US * len(self._flowing)
        self._on_frame(frame)
        return 0

    def _is_late(self, number: int) -> bool:
        """Whether the client may not know yet that this stream is closed. h2 would answer each frame with a reset."""
        is_closed = number not in self._streams and number % 2 == 1 and number <= self._last_seen
        return is_closed and number not in self._ended_by_client

    def _discard(self, size: int) -> None:
        if not self._glitches.take():
            raise ConnectionError("too many frames are for streams that have ended")
        self._discarded_bytes += size
        if self._discarded_bytes > CONNECTION_WINDOW_BYTES // 4:  # h2 has not taken these from its window
            self._queued.append(Frame(Kind.WINDOW_UPDATE, 0, 0, self._discarded_bytes.to_bytes(4)).serialize())
            self._discarded_bytes = 0

    def _count_reset(self, number: int) -> None:
        self._ended_by_client.append(number)
        if not self._resets.take() and not self._is_leaving:
            self._is_leaving = True
            self._write_goaway(self._last_taken, ErrorCode.ENHANCE_YOUR_CALM, b"too many resets")

    def _count_ping(self) -> None:
        self._queued_pings += 1
        if self._queued_pings > MAX_QUEUED_PINGS:
            raise ConnectionError("too many pings wait for their answers")

    def _count_settings(self, *, is_ack: bool) -> None:
        self._knows_limits |= is_ack
        if not self._settings.take():
            raise ConnectionError("too many SETTINGS have come")

    @override
    def _on_goaway(self, last_taken: int) -> None:
        """A client's GOAWAY ends no stream: its number is about those that a server has pushed."""
        self._is_leaving = True
        self._events.append((GOAWAY, 0, 0))

    @override
    def _on_headers(self, number: int, *, is_last: bool) -> None:
        if number > self._last_seen:
            self._last_seen = number
            is_full = len(self._streams) >= self._h2.local_settings.max_concurrent_streams
            if is_full and self._knows_limits:
                raise ConnectionError("there are more streams than the settings allow")
            if is_full or self._is_leaving:
                self._h2.reset_stream(number, ErrorCode.REFUSED_STREAM)
                self._h2.drop_closed_streams(len(self._streams))
                return
            self._streams[number], self._last_taken = Stream(), number
        super()._on_headers(number, is_last=is_last)

    @override
    def _close_if_ended(self, number: int, stream: Stream) -> None:
        """Close a stream that is answered in full. A client that still sends is told to stop (RFC 9113, 8.1)."""
        if stream.has_ended:
            if stream.peer_has_ended:
                self._ended_by_client.append(number)
            else:
                self._h2.reset_stream(number, ErrorCode.NO_ERROR)
            self._close(number, ErrorCode.NO_ERROR)

    # ---- sending

    @override
    def output(self) -> bytes:
        self._queued_pings = 0
        return super().output()

    def respond(self, stream: int, block: bytes, is_last: bool, /) -> None:
        """See ServerSession."""
        if is_last:
            self.end(stream, block)
        elif len(block) > MAX_SENT_BLOCK_BYTES:
            self.reset(stream, ErrorCode.ENHANCE_YOUR_CALM)
        elif (found := self._streams.get(stream)) is not None:
            found.headers = block
            self._mark(stream, found)

    @override
    def end(self, stream: int, trailers: bytes = b"", /) -> None:
        if len(trailers) > MAX_SENT_BLOCK_BYTES:
            self.reset(stream, ErrorCode.ENHANCE_YOUR_CALM)
        else:
            super().end(stream, trailers)

    def announce_goaway(self) -> None:
        """See ServerSession."""
        if not self._is_leaving:
            self._write_goaway(LAST_STREAM, ErrorCode.NO_ERROR, b"")

    @override
    def goaway(self, reason: bytes, /) -> None:
        """See Session. The open streams may finish."""
        self._is_leaving = True
        self._write_goaway(self._last_taken, ErrorCode.NO_ERROR, reason)

    def _write_goaway(self, last_taken: int, code: ErrorCode, reason: bytes) -> None:
        if not self._has_left:
            payload = last_taken.to_bytes(4) + code.to_bytes(4) + reason
            self._queued.append(Frame(Kind.GOAWAY, 0, 0, payload).serialize())

"""The interface of an HTTP/2 library: one end of a connection, without IO.

A header block is bytes: for each field a line feed, its name, a NUL byte and its value. Methods that name a stream do
nothing if it is closed. Nothing is sent before `output`.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Protocol

HEADERS, LAST_HEADERS, DATA, END, CLOSED, SENT, SETTINGS, PING_ACK, GOAWAY = range(9)
"""The kinds of events, as in compiled_session.c."""
FULL_OUTPUT_BYTES = 256 << 10
"""If `output` returns less than this, the session has nothing left to send."""

type Events = list[tuple[int, int, Any]]
"""A session appends the kind, the stream and the value of each event."""
type SessionLimits = tuple[int, int, int, int]
"""The bytes of a stream's window, of a frame and of a header list, and the number of streams."""


class ErrorCode(IntEnum):
    """The codes of RST_STREAM that have a meaning here (RFC 9113, 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    REFUSED_STREAM = 7
    CANCEL = 8
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12


class Session(Protocol):
    """What a client needs of a session."""

    def receive(self, data: bytes | memoryview, most_frames: int, /) -> tuple[int, int]:
        """Take bytes of the peer, of so many frames at most. Return how many, and the work in estimated microseconds.

        Raises ConnectionError if the connection must end without a word.
        """

    def output(self) -> bytes:
        """Return the next frames, about FULL_OUTPUT_BYTES at most. Raises ConnectionError."""

    def request(self, block: bytes, /) -> int:
        """Open a stream, as soon as the server allows another one, and return its number."""

    def send(self, stream: int, head: bytes, body: bytes, /) -> None:
        """Send both as DATA. The former ones must have been sent."""

    def end(self, stream: int, /) -> None:
        """End the stream after its data."""

    def watch_unsent(self, stream: int, /) -> int:
        """Return how many bytes of the stream wait. If some do, the event SENT comes when none do."""

    def window(self, stream: int, /) -> int:
        """Return how many bytes the peer may still send on the stream. -1: it is not open."""

    def widen(self, stream: int, size: int, /) -> None:
        """Let the peer send so many bytes more."""

    def reset(self, stream: int, code: int, /) -> None:
        """Send RST_STREAM. What the stream has yet to send is dropped now, however long that frame waits."""

    def ping(self) -> None:
        """Send PING."""

    def goaway(self, reason: bytes, /) -> None:
        """Send GOAWAY, and take no more streams. A client closes the connection next."""

    def is_over(self) -> bool:
        """Return whether nothing is left to read or to write."""


class ServerSession(Session, Protocol):
    """What a server needs besides."""

    def respond(self, stream: int, block: bytes, is_last: bool, /) -> None:
        """Begin the response, once."""

    def end(self, stream: int, trailers: bytes = ..., /) -> None:
        """End the stream after its data, with these trailers."""

    def announce_goaway(self) -> None:
        """Tell the client to open no more streams. Those that are on their way are still taken."""


type NewSession[S: Session = Session] = Callable[[Events, SessionLimits], S]

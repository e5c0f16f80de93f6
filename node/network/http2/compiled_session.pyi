# One end of an HTTP/2 connection, without IO. A header block is bytes: for each field "\n", its name, "\0", its value.
# Methods that name a stream do nothing if it is closed. Nothing is sent before `output`.

from typing import Any, final

def load(path: str, /) -> str:
    """Load libnghttp2, unless that was done, and return its version. Raises OSError."""

@final
class Session:
    def __new__(
        cls, events: list[tuple[int, int, Any]], is_server: bool, limits: tuple[int, int, int, int], /
    ) -> Session:
        """`events` gets kind, stream and value. `limits`: bytes of a window, a frame and a header list; streams."""

    def receive(self, data: bytes | memoryview, most_frames: int, /) -> tuple[int, int]:
        """Take bytes of the peer, up to so many frames. Return how many, and the work in estimated microseconds.

        Raises ConnectionError if the connection must end without a word.
        """

    def output(self) -> bytes:
        """Return the next frames, about 256 KiB at most. Raises ConnectionError."""

    def request(self, block: bytes, /) -> int:
        """Open a stream, as soon as the server allows another one, and return its number."""

    def respond(self, stream: int, block: bytes, is_last: bool, /) -> None:
        """Begin the response, once."""

    def send(self, stream: int, head: bytes, body: bytes, /) -> None:
        """Send both as DATA. The former ones must have been sent."""

    def end(self, stream: int, trailers: bytes = ..., /) -> None:
        """End the stream after its data."""

    def watch_unsent(self, stream: int, /) -> int:
        """Return how many bytes of the stream wait. If some do, the event SENT comes when none do."""

    def window(self, stream: int, /) -> int:
        """Return how many bytes the peer may still send on the stream. -1: it is closed."""

    def widen(self, stream: int, size: int, /) -> None:
        """Let the peer send so many bytes more."""

    def reset(self, stream: int, code: int, /) -> None:
        """Send RST_STREAM. What the stream has yet to send is dropped now, however long that frame waits."""

    def ping(self) -> None:
        """Send PING."""

    def announce_goaway(self) -> None:
        """Tell the client to open no more streams. Those that are on their way are still taken."""

    def goaway(self, reason: bytes, /) -> None:
        """Send GOAWAY, and take no more streams."""

    def is_over(self) -> bool:
        """Return whether nothing is left to read or to write."""

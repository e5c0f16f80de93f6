"""Encodes the responses of a Kafka connection, sends them, and counts those that its client has yet to take."""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from penstock.node.kafka.api import (
    ConnectionState,
    EncodedResponse,
)
from penstock.node.kafka.server import authentication, frames
from penstock.node.kafka.server.requests import QueuedRequest
from penstock.node.kafka.server.versions import API_VERSIONS
from penstock.node.kafka.shared_limits import (
    MAX_RESPONSES_BYTES,
    Holdings,
)
from penstock.node.kafka.wire import Buffer

MAX_UNSENT_BYTES = 1 << 20
"""Unsent responses above this size are sent at once. No request begins while the socket cannot take them."""
PIECE_BYTES = 256 << 10  # with TLS, responses are written in pieces of this size (see `send`)


class AnsweredConnection(Protocol):
    """A connection, as far as its writer needs it."""

    info: ConnectionState

    def refuse(self, problem: str) -> None:
        """End the connection, which stops its writer."""
        ...


class ResponseWriter:
    """The responses of one connection, from when they are in order until the socket has them. Loop thread only."""

    def __init__(
        self,
        transport: asyncio.Transport,
        connection: AnsweredConnection,
        memory: Holdings,
        blocked: dict[ResponseWriter, None],
    ) -> None:
        """`blocked` has the writers whose responses count in `memory`. Its first has made no progress for longest."""
        self._transport, self.connection, self._memory, self._blocked = transport, connection, memory, blocked
        self._is_encrypted = connection.info.is_encrypted
        self.unsent: list[Buffer] = []
        """What the next `send` takes."""
        self.pieces: deque[list[Buffer]] = deque()
        """Pieces of responses that wait to be encrypted."""
        self.may_write = True
        """False while the transport has asked for a pause."""
        self.blocked_s = 0.0
        """When the client was last seen to take responses, while some wait."""
        self._unread = 0  # the bytes of responses that waited at `blocked_s`
        self._has_sent_first_byte = False  # of the next response
        self._is_stopped = False

    def send(self) -> None:
        """Send what was answered in this iteration of the loop.

        TLS makes an encrypted copy of all that is written, at once. So it gets a piece at a time, and the others wait
        here.
        """
        unsent, self.unsent = self.unsent, []
        if unsent and not self._is_stopped:
            if self._has_sent_first_byte:
                unsent[0], self._has_sent_first_byte = unsent[0][1:], False
            if self._is_encrypted:
                self.pieces += _pieces(unsent)
                self.write_pieces()
            else:
                self._transport.writelines(unsent)
            if not self.may_write:
                self._hold(sum(map(len, unsent)))

    def write_pieces(self) -> None:
        """Pass on as many pieces as the transport takes."""
        while self.pieces and self.may_write and not self._transport.is_closing():
            self._transport.writelines(self.pieces.popleft())

    def flush(self) -> None:
        """Pass everything to the transport, which is about to be closed."""
        self.send()
        while self.pieces:
            self._transport.writelines(self.pieces.popleft())

    def send_first_byte(self) -> None:
        """Send the first byte of the next response in advance, once. That response must be shorter than 16 MiB."""
        if not self._has_sent_first_byte:
            self._has_sent_first_byte = True
            self._transport.write(b"\0")

    def _hold(self, size: int) -> None:
        """Count responses that the socket cannot take."""
        memory, blocked = self._memory, self._blocked
        memory.hold(self, memory.held.get(self, 0) + size)
        blocked[self], self._unread = None, self.unread_bytes()
        while memory.used > MAX_RESPONSES_BYTES and len(blocked) > 1:
            slowest = next(iter(blocked)).connection
            slowest.refuse("the memory for responses is full, and this client is the slowest to take them")

    def release(self) -> None:
        """Stop counting the responses, because the client has taken them."""
        self._memory.hold(self, 0)
        self._blocked.pop(self, None)

    def stop(self) -> None:
        """Send and count nothing more."""
        self._is_stopped = True
        self.release()

    def unread_bytes(self) -> int:
        """Return about how much was sent that the socket has not taken."""
        return self._transport.get_write_buffer_size() + PIECE_BYTES * len(self.pieces)

    def unread_s(self, now_s: float) -> float:
        """Return for how long the client has read none of its waiting responses, as sampled by calls of this method."""
        if (unread := self.unread_bytes()) < self._unread:
            self._unread, self.blocked_s = unread, now_s
            self._blocked[self] = self._blocked.pop(self)
        return now_s - self.blocked_s


def _pieces(buffers: Sequence[Buffer]) -> Iterator[list[Buffer]]:
    """Yield the buffers in pieces of about PIECE_BYTES."""
    piece: list[Buffer] = []
    size = 0
    for buffer in buffers:
        for at in range(0, len(buffer), PIECE_BYTES):
            part = memoryview(buffer)[at : at + PIECE_BYTES]
            piece.append(part)
            size += len(part)
            if size >= PIECE_BYTES:
                yield piece
                piece, size = [], 0
    yield piece


def encoded(request: QueuedRequest, message: Any) -> Sequence[Buffer]:
    """Return the frame of a response. `message` is None if the request gets none."""
    if message is None:
        return ()
    if request.correlation is None:
        return authentication.as_token(message)
    api, version = request.api, request.version
    # The response of ApiVersions has the old header always: the client does not know yet what the node speaks.
    flexible = version >= api.response.flexible and api.key != API_VERSIONS
    out = frames.begin(request.correlation, flexible=flexible)
    if isinstance(message, EncodedResponse):
        out += message
    else:
        api.response.writers[version](out, message)
    return frames.end(out)

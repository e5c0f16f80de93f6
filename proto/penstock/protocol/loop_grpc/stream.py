"""The messages of one call in both directions, with flow control: what a server's and a client's calls have in common.

The flow-control window is replenished only for data that a reader has asked for, and a write returns only when its
message has been passed to the transport. Neither blocks the loop for long, however much data is ready. Loop thread
only.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable

import grpc

from penstock.protocol.http2.connection import Http2Connection
from penstock.protocol.http2.session import Session
from penstock.protocol.loop_grpc.headers import CallError, Code
from penstock.protocol.loop_grpc.messages import PREFIX, PREFIX_BYTES, Inbox, decompress
from penstock.protocol.loop_grpc.options import GrpcLimits

TURN_BYTES = 256 << 10
"""A task that has read or written this much without waiting yields to the others."""
MESSAGE_COST_BYTES = TURN_BYTES // 16
"""What each message counts for beyond its size."""
LOOP_DECOMPRESS_BYTES = 256 << 10
"""A server decompresses larger messages in a thread."""


class MessageStream[S: Session = Session](ABC):
    """The HTTP/2 stream of one call, which reads and writes whole gRPC messages."""

    __slots__ = (
        "__weakref__",
        "_ahead",
        "_connection",
        "_encoding",
        "_has_all",
        "_held_bytes",
        "_inbox",
        "_limits",
        "_number",
        "_read_bytes",
        "_reader",
        "_sending",
        "_written_bytes",
    )

    def __init__(self, limits: GrpcLimits) -> None:
        self._limits = limits
        self._connection: Http2Connection[S] | None = None
        """The stream's connection, or None before it is open and after it has closed."""
        self._number = 0
        self._inbox = Inbox(limits.receive_bytes)
        self._encoding = b""
        self._has_all = False
        """Whether all data has arrived."""
        self._held_bytes = 0  # this stream's part of the connection's `held_bytes`
        self._reader: asyncio.Future[None] | None = None
        self._sending: asyncio.Event | None = None  # while a message waits for the peer
        self._ahead = limits.connection.window_bytes
        """How much the peer may send beyond the message that is being read."""
        self._read_bytes = self._written_bytes = 0  # since the last wait

    @abstractmethod
    def fail(self, code: grpc.StatusCode, details: str) -> None:
        """End the call now, at both ends, unless it has ended. What has arrived is dropped."""

    @abstractmethod
    def _overflow_code(self) -> grpc.StatusCode:
        """Return the status for a call whose connection holds too much."""

    def _attach(self, connection: Http2Connection[S], number: int) -> None:
        self._connection, self._number = connection, number

    def _detach(self) -> None:
        """Leave the connection, and wake the tasks that wait on this stream."""
        if self._held_bytes:
            self._hold(-self._held_bytes)
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.streams.pop(self._number, None)
        if self._sending is not None:
            self.on_sent()
        if not self._has_all:
            self._end_reading()

    def _drop_unread(self) -> None:
        if not self._inbox.is_empty:
            self._inbox = Inbox(0)
        self._hold(-self._held_bytes)
        if not self._has_all:
            self._end_reading()

    # ---- reading

    def on_data(self, data: bytes) -> None:
        """See StreamListener."""
        connection = self._connection
        if connection is None or self._has_all:
            return
        self._inbox.add(data)
        self._hold(len(data))
        if connection.held_bytes > self._limits.held_bytes:
            self.fail(self._overflow_code(), f"the connection has more than {self._limits.held_bytes} unread bytes")
        elif (reader := self._reader) is not None and not reader.done():
            reader.set_result(None)

    def _end_reading(self) -> None:
        self._has_all = True
        if (reader := self._reader) is not None and not reader.done():
            reader.set_result(None)

    async def _receive(self) -> bytes | None:
        """Return the next message, or None if no more follow or the call has failed."""
        if self._read_bytes > TURN_BYTES:
            self._read_bytes = 0
            await asyncio.sleep(0)
        try:
            while (message := self._take()) is None:
                if self._has_all:
                    return None
                if self._reader is not None and not self._reader.done():
                    raise grpc.aio.UsageError("another task reads from this call")
                await self._wait_for_data()
            plain = await self._decompress(message) if self._inbox.is_compressed else message
        except CallError as error:
            self._on_bad_message(error.code, error.details)
            return None
        self._on_taken(len(message) + PREFIX_BYTES)
        self._read_bytes += len(plain) + MESSAGE_COST_BYTES
        return plain

    def _on_bad_message(self, code: grpc.StatusCode, details: str) -> None:
        self.fail(code, details)

    def _take(self) -> bytes | None:
        inbox, connection = self._inbox, self._connection
        message = inbox.take()
        if message is None and self._has_all and not inbox.is_empty:  # an earlier error status is kept
            raise CallError(Code.INTERNAL, "the stream has ended in the middle of a message")
        if connection is not None and not self._has_all:
            self._widen(connection, inbox.missing if inbox.missing > 0 else 0)
        return message

    def _widen(self, connection: Http2Connection[S], missing: int) -> None:
        """Widen the window for a message's missing bytes plus read-ahead, if it is too small or half used."""
        allowed_bytes = connection.session.window(self._number) + self._inbox.unread_bytes
        if allowed_bytes < missing or allowed_bytes * 2 < self._ahead:
            self._renew_ahead()
            if allowed_bytes < missing + self._ahead:
                connection.session.widen(self._number, missing + self._ahead - allowed_bytes)
                connection.flush()

    def _renew_ahead(self) -> None:
        """Decide anew how much the peer may send ahead."""

    def _wait_for_data(self) -> Awaitable[None]:
        self._reader, self._read_bytes = asyncio.get_running_loop().create_future(), 0
        return self._reader

    def _on_taken(self, size: int) -> None:
        self._hold(-size)

    def _hold(self, size: int) -> None:
        """Count more bytes, or fewer. A stream that has left its connection, or dropped its data, counts nothing."""
        if self._connection is not None and self._held_bytes + size >= 0:
            self._held_bytes += size
            self._connection.held_bytes += size

    async def _decompress(self, message: bytes) -> bytes:
        max_bytes, plain = self._inbox.max_bytes, None
        if len(message) <= LOOP_DECOMPRESS_BYTES:
            plain = decompress(message, self._encoding, min(max_bytes, LOOP_DECOMPRESS_BYTES))
        if plain is None:
            plain = await self._decompress_large(message, max_bytes)
        if plain is None:
            raise CallError(
                Code.RESOURCE_EXHAUSTED, f"Received message larger than max ({max_bytes}) when decompressed"
            )
        return plain

    async def _decompress_large(self, message: bytes, max_bytes: int) -> bytes | None:
        return decompress(message, self._encoding, max_bytes)

    # ---- writing

    def _submit(self, connection: Http2Connection[S], message: bytes) -> bool:
        """Hand a message to the session, which must hold no other of this stream. False: that fails the call."""
        if len(message) > self._limits.send_bytes:
            text = f"Sent message larger than max ({len(message)} vs. {self._limits.send_bytes})"
            self.fail(Code.RESOURCE_EXHAUSTED, text)
            return False
        connection.session.send(self._number, PREFIX.pack(0, len(message)), message)
        return True

    async def _send(self, message: bytes) -> bool:
        """Send a message. False: the call has ended before all of it was sent."""
        while self._sending is not None:
            await self._sending.wait()
        connection = self._connection
        if connection is None or not self._may_send() or not self._submit(connection, message):
            return False
        connection.flush()
        if self._connection is not None and connection.session.watch_unsent(self._number):
            self._sending, self._written_bytes = asyncio.Event(), 0
            sent = self._sending.wait()
            self._on_unsent(len(message))
            await sent
            return self._connection is not None
        self._written_bytes += len(message) + MESSAGE_COST_BYTES
        if self._written_bytes > TURN_BYTES:
            self._written_bytes = 0
            await asyncio.sleep(0)
        return True

    def _on_unsent(self, size: int) -> None:
        """Note that a message waits until the peer can take it."""

    @abstractmethod
    def _may_send(self) -> bool:
        """Return whether this side has not ended its messages."""

    def on_sent(self) -> None:
        """See StreamListener."""
        if self._sending is not None:
            self._sending.set()
            self._sending = None

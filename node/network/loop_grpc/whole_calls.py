"""Serves small unary calls as lists, without a task for each (ADR 37).

The first call with some headers on a connection gets a handler, and passes the interceptors. That handler may cache
its authorization for further ones with the same headers. Those are *whole calls*: once their one small request has
arrived, all of a turn of the event loop go to their method's fast path together. A call that is unusual in any way is
*served alone* after all, by a handler, as if it had just arrived. The calls of a connection are taken in the order in
which their requests arrive. Loop thread only.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Any, NamedTuple, Protocol

import grpc

from penstock.protocol.http2.connection import Http2Connection
from penstock.protocol.http2.session import ServerSession
from penstock.protocol.loop_grpc.headers import OK, RESPONSE, Code, Pairs, Request, metadata_block, status_block
from penstock.protocol.loop_grpc.messages import PREFIX, PREFIX_BYTES

MAX_BYTES = 8 << 10
MAX_CALLS = 2_048
"""The limits on the size of a whole call, and on their number at a server. The memory of further calls is counted."""
ARRIVAL_S = 0.25
"""At this interval, the calls whose requests are incomplete get handlers, which end those that are too slow."""
_CLOCK_STEP_S = 0.002  # the loop's timers may ring this much before its clock shows their time


class ListedCall(Protocol):
    """A whole call, as its fast path sees it. Exactly one of its methods must be called, unless it leaves first."""

    authorization: Any
    message: bytes
    deadline_s: float
    """On the loop's clock. Infinite if there is none."""
    on_leave: Callable[[], None] | None
    """Called if the client cancels the call, or its connection ends."""

    def respond(self, message: bytes) -> None:
        """End the call with its response."""

    def refuse(self, code: grpc.StatusCode, details: str, trailers: Pairs) -> None:
        """End the call with an error, or with DEADLINE_EXCEEDED once its deadline has passed."""

    def serve_alone(self) -> None:
        """Give the call a handler."""


class CallAuthorization(Protocol):
    """What a handler has decided for further calls with its headers on its connection."""

    @property
    def take(self) -> Callable[[list[ListedCall]], None]:
        """What gets the calls. Those of all authorizations with the same function are one list."""


class AuthorizedHeaders(NamedTuple):
    """A header block whose calls have a cached authorization."""

    authorization: CallAuthorization
    block: bytes
    request: Request
    trailers: bytes
    """The metadata that goes with the status OK."""


class WholeCall:
    """One call: see ListedCall and StreamListener."""

    __slots__ = (
        "_calls",
        "_connection",
        "_data",
        "_headers",
        "_number",
        "authorization",
        "deadline_s",
        "has_arrived",
        "message",
        "on_leave",
    )

    def __init__(
        self, calls: WholeCalls, connection: Any, number: int, headers: AuthorizedHeaders, timeout_s: float | None
    ) -> None:
        """`connection` is one of LoopServer."""
        self._calls, self._connection, self._number, self._headers = calls, connection, number, headers
        self.authorization = headers.authorization
        self.deadline_s: float = inf if timeout_s is None else connection.loop.time() + timeout_s
        self._data = b""
        self.message: bytes
        self.has_arrived = False
        self.on_leave: Callable[[], None] | None = None

    def respond(self, message: bytes) -> None:
        """See ListedCall."""
        session, number, self.on_leave = self._connection.session, self._number, None
        session.respond(number, RESPONSE, False)  # noqa: FBT003  compiled: no keywords
        session.send(number, PREFIX.pack(0, len(message)), message)
        session.end(number, OK + self._headers.trailers)
        self._calls.flush_soon(self._connection)

    def refuse(self, code: grpc.StatusCode, details: str, trailers: Pairs) -> None:
        """See ListedCall."""
        if self._connection.loop.time() + _CLOCK_STEP_S >= self.deadline_s:
            code, details, trailers = Code.DEADLINE_EXCEEDED, "Deadline Exceeded", ()
        self.on_leave = None
        block = RESPONSE + status_block(code, details) + metadata_block(trailers)
        self._connection.session.respond(self._number, block, True)  # noqa: FBT003  as above
        self._calls.flush_soon(self._connection)

    def serve_alone(self) -> None:
        """See ListedCall."""
        connection = self._connection
        if self not in self._calls.open:
            return
        del self._calls.open[self]
        timeout_s = None if self.deadline_s == inf else max(0.0, self.deadline_s - connection.loop.time())
        connection.serve_alone(self._number, self._headers, timeout_s, self._data, has_all=self.has_arrived)

    def stop(self, details: str) -> None:
        """End the call because the server stops, unless it has its answer."""
        if (leave := self.on_leave) is not None:
            leave()
            self.refuse(Code.UNAVAILABLE, details, ())

    def on_data(self, data: bytes) -> None:
        """See StreamListener."""
        self._data += data
        if len(self._data) > MAX_BYTES:
            self.serve_alone()

    def on_end(self) -> None:
        """See StreamListener."""
        self.has_arrived, self.message = True, self._data[PREFIX_BYTES:]
        if self._data.startswith(PREFIX.pack(0, len(self.message))):  # one message, which is not compressed
            if self._connection.is_handler_ahead:
                self._connection.let_handlers_go_first()
            self._calls.add(self)
        else:
            self.serve_alone()

    def on_headers(self, block: bytes, is_last: bool) -> None:
        """See StreamListener."""
        self.serve_alone()
        if (call := self._connection.streams.get(self._number)) is not None:
            call.on_headers(block, is_last)

    def on_sent(self) -> None:
        """Do nothing: no writer waits for this."""

    def on_closed(self, _: object) -> None:
        """The answer was sent, the client has cancelled the call, or the connection has ended."""
        del self._calls.open[self]
        if (leave := self.on_leave) is not None:
            self.on_leave = None
            leave()

    on_lost = on_closed


class WholeCalls:
    """The whole calls of a server."""

    def __init__(self) -> None:
        self.open: dict[WholeCall, None] = {}
        """The calls whose streams are open."""
        self._arrived: list[WholeCall] = []
        self._unflushed: dict[Http2Connection[ServerSession], None] = {}
        self._arrival_check: asyncio.TimerHandle | None = None

    def begin(
        self,
        connection: Http2Connection[ServerSession],
        number: int,
        headers: AuthorizedHeaders,
        timeout_s: float | None,
    ) -> None:
        """Listen to a new stream."""
        call = connection.streams[number] = WholeCall(self, connection, number, headers, timeout_s)
        self.open[call] = None
        if self._arrival_check is None:
            self._arrival_check = connection.loop.call_later(ARRIVAL_S, self._check_arrivals)

    def _check_arrivals(self) -> None:
        self._arrival_check = None
        for call in [call for call in self.open if not call.has_arrived]:
            call.serve_alone()

    def add(self, call: WholeCall) -> None:
        """Put a call on this turn's list."""
        if not self._arrived:
            asyncio.get_running_loop().call_soon(self._pass_on, self._arrived)
        self._arrived.append(call)

    def end_list(self) -> None:
        """Pass further calls on only after all that the event loop has been given so far."""
        self._arrived = []

    def _pass_on(self, arrived: list[WholeCall]) -> None:
        if arrived is self._arrived:
            self.end_list()
        lists: dict[Callable[[list[ListedCall]], None], list[ListedCall]] = {}
        for call in arrived:
            if call in self.open:
                lists.setdefault(call.authorization.take, []).append(call)
        for take, calls in lists.items():
            take(calls)

    def flush_soon(self, connection: Http2Connection[ServerSession]) -> None:
        """Write to a connection in the next turn: once for all its answers, and when their calls have been settled."""
        if not self._unflushed:
            connection.loop.call_soon(self._flush)
        self._unflushed[connection] = None

    def _flush(self) -> None:
        connections, self._unflushed = self._unflushed, {}
        for connection in connections:
            connection.flush()

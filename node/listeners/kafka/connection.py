"""One connection of a Kafka client: requests in, responses out.

Requests are begun in order and answered in order. Produce and OffsetCommit run side by side, so that a client with
several of them in flight does not wait for each commit; anything else begins when all before it is answered. Produce
also waits for its turn in a busy node (see turns). Reading stops while too much is unanswered, here or in the whole
node, or while the client does not take its responses. What is no request of Kafka's ends the connection, and a gRPC
connection is passed on.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from penstock.node.guard.quotas.addresses import admit
from penstock.node.guard.quotas.measuring import Caller
from penstock.node.listeners.kafka import frames, sasl, throttling
from penstock.node.listeners.kafka.api import Api, Connection, Context, DisconnectError, Encoded, Services
from penstock.node.listeners.kafka.gathering import Gathering
from penstock.node.listeners.kafka.guard import Guard
from penstock.node.listeners.kafka.memory import STALLED_S, RequestMemory
from penstock.node.listeners.kafka.request_counts import RequestCounts
from penstock.node.listeners.kafka.turns import Turns
from penstock.node.listeners.kafka.versions import API_VERSIONS, APIS
from penstock.node.listeners.kafka.wire import Buffer, MalformedError
from penstock.node.network.tls.subject import subject_of_connection
from penstock.node.process.clock import wall_ms
from penstock.node.process.complaints import Complaints

_log = logging.getLogger(__name__)

MAX_WAITING = 100
"""Requests of a connection that have not begun. Above this number, reading stops."""
MAX_UNSENT_BYTES = 1 << 20
"""Of responses. Above this size no further request begins until the client has taken them."""
PIECE_BYTES = 256 << 10
LITTLE_SHARE = 1 / 64
"""Of the node's memory for requests. A client that holds no more may be slow to take responses, as consumers are."""
SLOW_S = 60.0
"""A request is slow if it takes longer than this to arrive, at the pace that it has had for at least STALLED_S."""
CLOSE_S = 10.0
"""How long a connection that is closed waits until the client has taken its responses."""


class Shared:
    """What the connections of a listener have in common."""

    def __init__(self, services: Services, pass_on: Callable[[asyncio.Transport, bytes], None]) -> None:
        self.services = services
        self.guard = Guard(services.access, wall_ms)
        self.counts = RequestCounts(services.locator.counters)
        self.pass_on = pass_on
        """Takes over a gRPC connection, of which these bytes were read."""
        self.room = memoryview(bytearray(frames.ROOM_BYTES))
        self.connections: dict[int, KafkaConnection] = {}
        self.opened = 0
        self.memory: RequestMemory[KafkaConnection] = RequestMemory(services.config.limits.produce_node_bytes)
        self.stopping = False
        self._complaints = Complaints(_log)

    def complain(self, text: str) -> None:
        """Log what is wrong with a client."""
        self._complaints.say(text)


class Request(NamedTuple):
    """A request that waits for its turn."""

    api: Api
    version: int
    correlation: int | None
    """None: it came as a bare token of SASL, and is answered so."""
    message: Any
    client_id: str
    size: int


class _Answer:
    """The place of a response in the order."""

    __slots__ = ("buffers", "future", "is_little", "request")

    def __init__(self, request: Request, *, is_little: bool) -> None:
        self.request = request
        self.is_little = is_little
        """How a Produce counts in the node (see turns)."""
        self.future: asyncio.Future[Any] | None = None
        self.buffers: Sequence[Buffer] | None = None


class KafkaConnection(asyncio.BufferedProtocol):
    """Loop thread only."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._frames = frames.Frames(shared.room)
        self._waiting: deque[Request] = deque()
        self._running: deque[_Answer] = deque()
        self._turns = Turns(shared.services.unanswered, self._proceed)
        self._unsent: list[Buffer] = []
        self._bytes = 0  # of unanswered requests, and of what has arrived of the next ones
        self._held = 0  # the second part of it
        self._may_write = True
        self._may_read = True
        self._is_open = False
        self._pause: asyncio.TimerHandle | None = None  # while the client is above a limit
        self._transport: asyncio.Transport
        self._gathering: Gathering
        self.info: Connection
        self.used_s = 0.0
        """When something arrived last, by the loop's clock."""
        self._resumed_s = 0.0  # when reading went on after a stop
        self._arriving_s = 0.0  # for how long the request that is arriving was read, until `used_s`
        self._blocked_s = 0.0  # when the client stopped to take its responses

    # ---- of asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, or refuse it."""
        stream = self._transport = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass
        shared = self._shared
        self._gathering = Gathering(stream)
        shared.opened += 1
        peer = transport.get_extra_info("peername") or ("",)
        self.info = Connection(shared.opened, str(peer[0]), subject_of_connection(transport))
        self.info.is_encrypted = transport.get_extra_info("sslcontext") is not None
        limit = shared.services.config.limits.kafka_connections
        if len(shared.connections) >= limit or shared.stopping:
            shared.complain(
                f"refused a Kafka client at {self.info.host}: {len(shared.connections)} connections are open"
            )
            stream.abort()
            return
        self._loop = asyncio.get_running_loop()
        hosts = (other.info.host for other in shared.connections.values())
        pause_s = admit(shared.services.quotas, self.info.host, hosts)
        if pause_s is None:
            shared.complain(
                f"refused a Kafka client at {self.info.host}: the address has as many connections as it may"
            )
            stream.abort()
            return
        stream.set_write_buffer_limits(MAX_UNSENT_BYTES)
        shared.connections[self.info.id] = self
        shared.services.quotas.connected.add(self)
        self._is_open = True
        if shared.guard.must_log_in(self.info):
            self._frames.limit = frames.MAX_LOGIN_BYTES
        self.used_s = self._loop.time()
        self._pause_for(pause_s)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return where to receive."""
        del sizehint
        return self._frames.room()

    def buffer_updated(self, nbytes: int) -> None:
        """Something was received."""
        now_s = self._loop.time()
        self._arriving_s = self._arriving_s + self._silent_s(now_s) if self._held else 0.0
        self.used_s = now_s
        self._frames.received(nbytes)
        self._take_all()

    def eof_received(self) -> bool:
        """The client sends nothing more. Kafka's clients never close half a connection."""
        return False

    def pause_writing(self) -> None:
        """The client does not take its responses."""
        self._may_write = False
        self._blocked_s = self._loop.time()

    def resume_writing(self) -> None:
        """The client has taken them."""
        self._may_write = True
        self._proceed()

    def connection_lost(self, exc: Exception | None) -> None:
        """End what runs for this client. Batches that were appended stay so."""
        del exc
        self._is_open = False
        self._forget()
        self._count(-self._bytes)
        self._turns.close()
        self._waiting.clear()
        for answer in self._running:
            if answer.future is not None:
                answer.future.cancel()
        self._running.clear()
        if self._pause is not None:
            self._pause.cancel()
        for callback in self.info.on_close:
            callback()

    # ---- requests

    def _take_all(self) -> None:
        """Take the requests that have arrived, and stop reading if there is no room for more."""
        self._frames.has_headers = not self.info.sends_bare_tokens
        try:
            while len(self._waiting) < MAX_WAITING and (frame := self._frames.following()) is not None:
                self._take(frame)
                if not self._is_open:
                    return
        except frames.GrpcError:
            self._pass_on()
            return
        except MalformedError as error:
            self.refuse(str(error))
            return
        self._frames.keep()
        self._gathering.expect(self._frames.missing_bytes)
        held, self._held = self._held, self._frames.held_bytes
        self._count(self._held - held)
        if not self._held:
            self._shared.memory.arrived(self)
        self.check_room()

    def _take(self, frame: memoryview) -> None:
        if not self._frames.has_headers:
            self._enqueue(Request(sasl.AUTHENTICATE, 0, None, sasl.as_request(frame), self.info.client_id, len(frame)))
            return
        header = frames.header_of(frame)
        api = APIS.get(header.key)
        if api is None or not api.first <= header.version <= api.last:
            if header.key != API_VERSIONS:
                raise MalformedError(f"API {header.key} in version {header.version} is not offered")
            self._enqueue(Request(APIS[API_VERSIONS], 0, header.correlation, None, "", len(frame)))
            return
        client_id, at = frames.client_id_of(frame, flexible=header.version >= api.request.flexible)
        if self._waiting or not self._may_begin(api, len(frame)):
            frame = self._frames.lasting(frame)  # its records are read when it begins
        message = api.request.read(header.version, frame, at)
        self._enqueue(Request(api, header.version, header.correlation, message, client_id, len(frame)))

    def _enqueue(self, request: Request) -> None:
        self._count(request.size)
        self._waiting.append(request)
        self._begin_next()
        if self._waiting and self.info.on_next is not None:
            self.info.on_next()

    def _may_begin(self, api: Api, size: int) -> bool:
        """Whether the next request may begin now. A Produce that only lacks room in the node gets in line for it."""
        if not self._may_write or self.info.is_held or self._pause is not None:
            return False
        if self._running and not (api.side_by_side and self._running[-1].request.api.side_by_side):
            return False
        return api.key != throttling.PRODUCE or self._turns.may_begin(size)

    def _proceed(self) -> None:
        """What the connection has waited for has happened."""
        self._begin_next()
        self._go_on()

    def _begin_next(self) -> None:
        while self._waiting and self._is_open and self._may_begin(self._waiting[0].api, self._waiting[0].size):
            self._begin(self._waiting.popleft())
        self.info.queued = len(self._waiting)

    def _begin(self, request: Request) -> None:
        answer = _Answer(request, is_little=self._turns.begin())
        self._running.append(answer)
        shared, info = self._shared, self.info
        shared.counts.begin(request.api.name)
        try:
            rights = shared.guard.rights(info, request.api.name)
            context = Context(request.version, request.client_id, info, shared.services, rights)
            info.client_id = request.client_id
            quotas = shared.services.quotas
            noted = quotas.measures or quotas.table()
            work = throttling.begin(request, context) if noted else request.api.handle(request.message, context)
            answer.future = asyncio.ensure_future(work)
        except DisconnectError as error:
            self.refuse(str(error))
            return
        except Exception:  # noqa: BLE001  the boundary
            self._fail(request)
            return
        answer.future.add_done_callback(partial(self._answered, answer))

    # ---- responses

    def _answered(self, answer: _Answer, future: "asyncio.Future[Any]") -> None:
        if future.cancelled() or not self._is_open:
            return
        request = answer.request
        if request.api.key == throttling.PRODUCE:
            self._turns.answered(request.size, is_little=answer.is_little)
        if self.is_stranger and self.info.identity is not None:
            self._frames.limit = frames.MAX_FRAME_BYTES
        try:
            response = future.result()
            answer.buffers = self._written(request, response)
            self._shared.counts.look(request.api.name, response)
        except DisconnectError as error:
            self.refuse(str(error))
            return
        except Exception:  # noqa: BLE001  the boundary
            self._fail(request)
            return
        while self._running and self._running[0].buffers is not None:
            done = self._running.popleft()
            if not self._unsent:
                self._loop.call_soon(self._send)
            self._unsent += done.buffers or ()
            self._count(-done.request.size)
        if sum(map(len, self._unsent)) > MAX_UNSENT_BYTES:
            self._send()  # so that the next request begins only if the client takes this
        self._proceed()

    def _written(self, request: Request, message: Any) -> Sequence[Buffer]:
        """Write a response. It says how long the client must pause, if it is above a limit."""
        buffers, quotas = _encoded(request, message), self._shared.services.quotas
        if not (quotas.measures or quotas.table()):
            return buffers
        pause_s = throttling.pause_after(request, quotas, self.info, sum(map(len, buffers)))
        if not pause_s:
            return buffers
        self._pause_for(pause_s)
        return _encoded(request, throttling.with_pause(message, pause_s))

    def _fail(self, request: Request) -> None:
        """Log the current exception, and let the client look for another node."""
        _log.exception("unexpected error in %s of Kafka's protocol, version %d", request.api.name, request.version)
        self._transport.abort()

    def _send(self) -> None:
        """Send what was answered in this turn of the loop.

        With TLS, asyncio sees only what waits to be encrypted. It encrypts a piece as soon as the one before is almost
        sent, so large ones would wait unseen.
        """
        unsent, self._unsent = self._unsent, []
        if unsent and self._is_open:
            for piece in _pieces(unsent) if self.info.is_encrypted else (unsent,):
                self._transport.writelines(piece)

    # ---- room

    def _count(self, size: int) -> None:
        self._bytes += size
        self._shared.memory.count(size)

    def _go_on(self) -> None:
        """Take what has arrived already, then read on if there is room."""
        if self._is_open and self._frames.is_behind and len(self._waiting) < MAX_WAITING:
            self._take_all()
        else:
            self.check_room()

    def check_room(self) -> None:
        """Stop reading, or go on with it."""
        if not self._is_open:
            return
        has_room = self._may_go_on()
        if has_room and self._bytes:
            has_room = self._shared.memory.may_read(self, has_unanswered=self._bytes > self._held)
        else:
            self._shared.memory.step_out(self)
        if has_room and not self._may_read:
            self._may_read, self._resumed_s = True, self._loop.time()
            self._transport.resume_reading()
        elif not has_room and self._may_read:
            self._may_read = False
            self._transport.pause_reading()

    @property
    def needed_bytes(self) -> int:
        """The memory that the request which is arriving has yet to take."""
        return self._frames.needed_bytes

    @property
    def is_slow(self) -> bool:
        """Whether that request will take more than SLOW_S to arrive. The time in which it was not read is left out."""
        return self._arriving_s > max(STALLED_S, SLOW_S * self._frames.arrived_share)

    def stalled_s(self, now_s: float) -> float:
        """Return for how long the client has held memory and done nothing that would free it."""
        if not self._may_write and self._bytes > LITTLE_SHARE * self._shared.memory.limit:
            return now_s - self._blocked_s
        return self._silent_s(now_s) if self._held and self._may_read else 0.0

    def _silent_s(self, now_s: float) -> float:
        return now_s - max(self.used_s, self._resumed_s)

    def _may_go_on(self) -> bool:
        """Whether this connection's own limits let it read. A request that has begun must be able to arrive whole."""
        if self._pause is not None or self._frames.is_behind or len(self._waiting) >= MAX_WAITING:
            return False
        return self._bytes == self._held or self._bytes <= self._shared.services.config.limits.produce_stream_bytes

    # ---- limits

    def _pause_for(self, pause_s: float) -> None:
        """Begin and read nothing for so long."""
        if not pause_s:
            return
        if self._pause is not None:
            self._pause.cancel()
            pause_s = max(pause_s, self._pause.when() - self._loop.time())  # each response knows one kind of limit
        self._pause = self._loop.call_later(pause_s, self._resume)
        self.check_room()

    def _resume(self) -> None:
        self._pause = None
        self._proceed()

    # ---- ends

    def refuse(self, problem: str) -> None:
        """End the connection because of what the client sent."""
        self._shared.complain(f"closed the connection of a Kafka client at {self.info.host}: {problem}")
        self._transport.abort()

    def _pass_on(self) -> None:
        if self.info.on_close or self._running or self._waiting:
            self.refuse("it continued with gRPC")
            return
        self._is_open = False
        self._forget()
        self._count(-self._bytes)
        self._shared.pass_on(self._transport, self._frames.rest())

    def _forget(self) -> None:
        self._shared.connections.pop(self.info.id, None)
        self._shared.memory.leave(self)
        self._shared.services.quotas.connected.discard(self)

    @property
    def caller(self) -> Caller:
        """Whose connection it is."""
        return throttling.caller_at(self.info, self.info.client_id)

    @property
    def is_stranger(self) -> bool:
        """Whether the client must log in before it may do anything else."""
        return self._frames.limit == frames.MAX_LOGIN_BYTES

    @property
    def is_idle(self) -> bool:
        """Whether nothing is unanswered."""
        return not self._running and not self._waiting and not self._unsent

    def idle_s(self) -> float:
        """Return for how long the client has asked for nothing, or has not taken what it asked for."""
        if not self._may_write:
            return self._loop.time() - self._blocked_s
        return self._loop.time() - self.used_s if self.is_idle else 0.0

    def close(self) -> None:
        """Close the connection after what was answered is sent. A client that does not take it has CLOSE_S."""
        if self._transport.is_closing():
            return
        self._send()
        self._transport.close()
        self._loop.call_later(CLOSE_S, self._transport.abort)

    def abort(self) -> None:
        """End the connection at once."""
        self._transport.abort()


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


def _encoded(request: Request, message: Any) -> Sequence[Buffer]:
    if message is None:
        return ()
    if request.correlation is None:
        return sasl.as_token(message)
    api, version = request.api, request.version
    # The response of ApiVersions has the old header always: the client does not know yet what the node speaks.
    flexible = version >= api.response.flexible and api.key != API_VERSIONS
    out = frames.begin(request.correlation, flexible=flexible)
    if isinstance(message, Encoded):
        out += message
    else:
        api.response.writers[version](out, message)
    return frames.end(out)

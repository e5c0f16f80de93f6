"""One connection of a Kafka client: when it is read, when its requests begin, and how it ends.

reading.py pauses the socket and times what arrives, frames.py and requests.py decode that, and responses.py sends the
answers. listener_state.py has what all connections share.

Requests are begun in order and answered in order. Produce and OffsetCommit run side by side, so that a client with
several of them in flight does not wait for each commit; anything else begins when all before it is answered. Produce
also waits for admission in a busy node (produce_admission.py), and any request for its quotas (throttling.py). Reading
stops while too much is unanswered, here or in the whole node, or while the client does not take its responses. Anything
but a Kafka request ends the connection, and a gRPC connection is passed on.

A request is parsed only when the loop has time for it (ADR 45). A client that has yet to log in is called a *stranger*,
and may have one request at a time. Reading is never paused for a stranger: if it sends too much, its connection is
closed.

Memory is counted in three places: a stranger's in the node's *budget* (network/budget.py), which also shares out the
loop's time; other clients' requests in the *pool* (request_memory.py); long polls and responses in shared_limits.py.
While a connection waits for a stalled partition, its requests count in network/stalled_writes.py instead of the pool.
"""

import asyncio
import logging
import socket
import weakref
from collections import deque
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, cast

from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.identity import ANONYMOUS_USER
from penstock.node.guard.quotas.throttling import admit
from penstock.node.guard.quotas.usage import MeteredCaller
from penstock.node.kafka import throttling
from penstock.node.kafka.api import (
    ConnectionState,
    DisconnectError,
    HandlerState,
    KafkaApi,
    RequestContext,
)
from penstock.node.kafka.authorization import FOR_EVERYBODY, NEVER_INTERRUPTED, RULES
from penstock.node.kafka.listener_view import MAIN_LISTENER, ListenerView
from penstock.node.kafka.records.produce import awaited_by
from penstock.node.kafka.server import authentication, frames
from penstock.node.kafka.server.listener_state import KafkaListenerState
from penstock.node.kafka.server.produce_admission import ProduceAdmission
from penstock.node.kafka.server.reading import SocketReader
from penstock.node.kafka.server.request_memory import ConnectionMemory
from penstock.node.kafka.server.requests import ITEM_BYTES, QueuedRequest, is_unacknowledged, read_unusual
from penstock.node.kafka.server.responses import MAX_UNSENT_BYTES, ResponseWriter, encoded
from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.shared_limits import (
    ITEM_US,
    LARGE_POLLS_BYTES,
    LIGHT_ITEMS,
    MAX_FRAME_BYTES,
    MAX_POLLS_BYTES,
)
from penstock.node.kafka.wire import Buffer, KafkaDecodeError, TooManyItemsError
from penstock.node.network.budget import REQUEST_US, ConnectionAccount
from penstock.node.network.in_flight_limit import Reservation
from penstock.node.network.stall_detector import Key
from penstock.node.network.tls.subject import subject_of_connection
from penstock.protocol.address import unmapped
from penstock.protocol.errors import PenstockError
from penstock.protocol.tuples import new

_log = logging.getLogger(__name__)

MAX_WAITING = 100
"""Reading stops when this many requests of a connection have not begun."""
COPIED_BYTES = 16 << 10
"""Up to this size, copying a request out of the receive buffer costs less than finding out whether it must wait."""
THROTTLED_BYTES = 256 << 10
"""While the next request waits for its quotas, reading stops once the connection's requests exceed this size."""
SMALL_SHARE = 1 / 64
"""A client with at most this share of the request pool does not count as stalled if it reads responses slowly."""
CLOSE_S = 10.0
"""How long a connection that is closed waits until the client has taken its responses."""
FULL_POOL_READ_BYTES = 32 << 10
"""How much is received at once while the node's memory for requests is full."""
FREE_ITEMS = REQUEST_US // ITEM_US
"""How many items the time estimate for a request already covers."""
STRANGER_REQUESTS = 20
STRANGER_BYTES = 2 * frames.MAX_LOGIN_BYTES
"""All that a client may send until it has logged in. This also bounds its responses."""
STRANGER_COPIES = 4
"""SCRAM keeps this many copies of the bytes that it receives."""
FETCHES = frozenset({1, 78})
"""Fetch and ShareFetch, which can be answered early."""
LONG_POLLS = FETCHES | {11, 14}
"""The fetches, JoinGroup and SyncGroup, which wait for as long as their clients wish."""
LONG_POLL_BYTES = 128 << 10
"""A long poll above this size is large. A waiting connection may not keep this much of a full pool for long."""


class _Phase(Enum):
    """The phase of a connection's life. OPEN leads to CLOSED, directly or through ABORTED or DRAINING."""

    OPEN = auto()
    ABORTED = auto()
    """The node has aborted the transport, and waits for `connection_lost`."""
    DRAINING = auto()
    """The transport is lost, but Produce requests with acks=0 may still have to begin."""
    CLOSED = auto()
    """The connection has not been accepted, has ended, or was passed on to gRPC."""


_OPEN, _ABORTED, _DRAINING, _CLOSED = _Phase.OPEN, _Phase.ABORTED, _Phase.DRAINING, _Phase.CLOSED
"""Aliases, because looking up a member of an enum costs as much as a call."""


class _PendingResponse:
    """The response to a request that has begun. It is sent when all before it are."""

    __slots__ = ("buffers", "future", "request", "reservation")

    def __init__(self, request: QueuedRequest, reservation: Reservation | None) -> None:
        self.request = request
        self.reservation = reservation  # only a Produce has one
        self.future: asyncio.Future[Any] | None = None
        self.buffers: Sequence[Buffer] | None = None


class _EndedTransport(asyncio.Transport):
    """The transport of a connection that has ended."""

    def is_closing(self) -> bool:
        return True

    def abort(self) -> None:
        """Do nothing."""


class KafkaConnection(asyncio.BufferedProtocol):
    """A connection of a Kafka client: reads requests, calls their handlers, answers in order. Loop thread only."""

    def __init__(self, shared: KafkaListenerState[KafkaConnection], listener: ListenerView = MAIN_LISTENER) -> None:
        self._shared, self._listener = shared, listener
        self._frames = frames.FrameReader(shared.receive_buffer)
        self._waiting: deque[QueuedRequest] = deque()
        self._running: deque[_PendingResponse] = deque()
        self._admission = ProduceAdmission(shared.services.in_flight, self._proceed)
        self._throttle = throttling.QuotaThrottle(shared.services.quotas, self, self._proceed)
        self._memory = ConnectionMemory(shared.memory, shared.stalled)
        self._phase = _CLOSED
        self._has_shed = False  # `shed` has dropped its waiting requests
        self._awaits_loop_time = False  # its next request is not parsed until the loop has time for it
        self.is_stranger = False
        """Whether the client must log in before it may do anything else. Then it counts in the budget, not the pool."""
        self._stranger_bytes = self._stranger_requests = 0
        self._is_beyond_limit = False  # it came when the node was full, and its user's share is not checked yet
        self._account: ConnectionAccount  # its share of the node's budget
        self._pause: asyncio.TimerHandle | None = None  # a delay for the connection quota or `info.rest_s`
        self._transport: asyncio.Transport
        self._writer: ResponseWriter
        self._reader: SocketReader
        self.info: ConnectionState

    # ---- asyncio's callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, or refuse it."""
        stream = self._transport = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass
        shared = self._shared
        self._loop = asyncio.get_running_loop()
        self._reader = SocketReader(stream, self._frames, self._loop.time)
        shared.opened += 1
        peer = transport.get_extra_info("peername") or ("",)
        self.info = ConnectionState(shared.opened, unmapped(str(peer[0])), subject_of_connection(transport))
        self.info.limits, self._account = shared.limits, ConnectionAccount(shared.budget, transport)
        self.info.listener = self._listener
        self.info.is_encrypted = transport.get_extra_info("sslcontext") is not None
        self._writer = self._new_writer()
        self._is_beyond_limit = len(shared.connections) >= shared.services.config.limits.kafka_connections
        problem = "the node is stopping" if shared.stopping else None
        if problem is None and self._is_beyond_limit:
            problem = shared.share_problem(self, shared.authenticator.user_at_start(self.info))
        if problem is not None:
            shared.complain(f"refused a Kafka client at {self.info.host}: {problem}")
            stream.abort()
            return
        hosts = (other.info.host for other in shared.connections.values())
        pause_s = admit(shared.services.quotas, self.info.host, hosts)
        if pause_s is None:
            shared.complain(
                f"refused a Kafka client at {self.info.host}: the address has as many connections as it may"
            )
            stream.abort()
            return
        stream.set_write_buffer_limits(1, 0)  # a response keeps all its memory until its last byte is sent
        shared.connections[self.info.id] = self
        shared.services.quotas.connected.add(self)
        self._phase = _OPEN
        if shared.authenticator.must_log_in(self.info):
            self.is_stranger, self._frames.limit = True, frames.MAX_STRANGER_BYTES
            self._memory.leave_pool()
            self._account.expect_login(self.abort, partial(self.refuse, "it has not logged in in time"))
        if pause_s:
            self._pause = self._loop.call_later(pause_s, self._resume)
            self.update_reading()

    def _new_writer(self) -> ResponseWriter:
        return ResponseWriter(self._transport, weakref.proxy(self), self.info.limits.responses, self._shared.blocked)

    @property
    def user(self) -> str | None:
        """The client's user. None while it must still log in."""
        if self.info.identity is not None:
            return self.info.identity.user
        return None if self.is_stranger else ANONYMOUS_USER

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer to receive into."""
        del sizehint
        memory = self._shared.memory
        if memory.used > memory.limit and not self._memory.arriving:
            return self._frames.free_space()[:FULL_POOL_READ_BYTES]
        return self._frames.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        """Process the bytes that were received."""
        self._reader.received(nbytes, self._memory.arriving)
        self._frames.received(nbytes)
        self._take_all()
        if self.is_stranger and self._phase is not _CLOSED:
            self._stranger_bytes += nbytes
            if self._stranger_bytes > STRANGER_BYTES:
                self.refuse(f"it has sent {self._stranger_bytes} bytes without a login")
            else:
                self._account.hold(max(self._memory.arriving, STRANGER_COPIES * self._stranger_bytes))

    def eof_received(self) -> bool:
        """Close the connection at the client's EOF. Kafka's clients never half-close."""
        return False

    def pause_writing(self) -> None:
        """Note that the client is not reading its responses."""
        self._writer.may_write, self._writer.blocked_s = False, self._loop.time()

    def resume_writing(self) -> None:
        """Continue, now that the client has read its responses."""
        self._writer.may_write = True
        self._loop.call_soon(self._write_on)  # TLS must not be entered again from here

    def _write_on(self) -> None:
        self._writer.write_pieces()
        if self._writer.may_write:
            self._writer.release()
            self._proceed()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel this client's work. Appended batches stay, and Produce requests with acks=0 are still processed."""
        del exc
        may_go_on = self._phase is _OPEN and not self.is_stranger
        self._writer.pieces.clear()
        self._writer.stop()
        # `is_behind`: some received requests are not parsed yet. `is_unacknowledged`: a Produce with acks=0.
        if may_go_on and (self._frames.is_behind or any(map(is_unacknowledged, self._waiting))):
            self._phase, self._writer.may_write = _DRAINING, True
            self._shared.memory.leave(self)
            if self._waiting and not is_unacknowledged(self._waiting[0]):
                self._throttle.close()
            self._proceed()
        else:
            self._end()

    def _end(self) -> None:
        self._phase = _CLOSED
        self._forget()
        self._admission.close()
        self._throttle.close()
        self._waiting.clear()
        self._shared.limits.append_lists.make_way(self.info.id)  # a batch that has arrived whole is appended
        for pending in self._running:
            if pending.future is not None:
                pending.future.cancel()
        self._running.clear()
        if self._pause is not None:
            self._pause.cancel()
        for callback in self.info.on_close:
            callback()
        # Cycles of references are collected rarely. Nor must what is large wait for whoever still holds the connection.
        services = self._shared.services
        self._admission = ProduceAdmission(services.in_flight, lambda: None)
        self._throttle = throttling.QuotaThrottle(services.quotas, weakref.proxy(self), lambda: None)
        self._frames, self._transport = frames.FrameReader(self._shared.receive_buffer), _EndedTransport()
        self._reader = SocketReader(self._transport, self._frames, self._loop.time)
        self._writer = self._new_writer()
        self.info.state = HandlerState()
        self._account = ConnectionAccount(self._shared.budget, self._transport)

    # ---- requests

    def _take_all(self) -> None:
        """Take the requests that have arrived, and stop reading if no more may come."""
        self._frames.has_headers = not self.info.sends_bare_tokens
        try:
            may_take = not (self._running or self._waiting or self._awaits_loop_time) or self._may_take()
            while may_take and (frame := self._frames.following()) is not None:
                if not self._take(frame):
                    self._awaits_loop_time = True
                    self._frames.put_back(frame)
                if self._phase is _CLOSED or self._phase is _ABORTED:
                    return
                may_take = bool(self._frames.untaken) and self._may_take()
        except frames.GrpcPrefaceError:
            self._pass_on()
            return
        except (KafkaDecodeError, DisconnectError) as error:
            self.refuse(str(error))
            return
        held_before, held = self._memory.arriving, self._frames.keep()
        if held_before or held:
            if self._phase is not _DRAINING:
                self._reader.low_watermark.expect(self._frames.missing_bytes)
            self._memory.count(held - held_before, held - held_before)
        if not held:
            self._shared.memory.arrived(self)
        self.update_reading()

    def _may_take(self) -> bool:
        if self._awaits_loop_time:
            return False
        if not self._running and not self._waiting:
            return True
        pool, memory = self._shared.memory, self._memory
        is_full = not memory.has_budget if memory.is_stalled else pool.used > pool.limit
        # A request that arrives in pieces is always taken, or the next piece would find no buffer.
        return len(self._waiting) < MAX_WAITING and not self.is_stranger and not (is_full and self._frames.is_behind)

    def _on_loop_time(self) -> None:
        self._awaits_loop_time = False
        self._proceed()

    def _take(self, frame: memoryview) -> bool:
        """Parse and queue a request. Return False if the loop has no time for it until `_on_loop_time`."""
        if not self._account.may_work():
            self._account.wait(self._on_loop_time)
            return False
        if not self._frames.has_headers:
            return self._take_unusual(frame)
        size, (key, version, correlation) = len(frame), frames.header_of(frame)
        api = APIS.get(key)
        if api is None or not api.first <= version <= api.last:
            return self._take_unusual(frame)
        if self.is_stranger and RULES.get(api.name) is not FOR_EVERYBODY:
            # This raises DisconnectError if the API needs a login.
            self._shared.authenticator.permissions(self.info, api.name)  # the ACLs may allow it by now
        client_id, at = frames.client_id_of(frame, flexible=version >= api.request.flexible)
        is_borrowed = not (
            size <= COPIED_BYTES
            or self._waiting
            or self._throttle.may_hold(client_id)
            or not self._may_begin(api, size)
        )
        if not is_borrowed:
            frame = self._frames.lasting(frame)  # its records are read when it begins
        try:
            message, items = api.request.read_within(LIGHT_ITEMS, version, frame, at)
            # The estimated time in microseconds: a fixed part, one for each KiB, and more if there are many items.
            self._account.spend(REQUEST_US + (size >> 10) + (items * ITEM_US if items > FREE_ITEMS else 0))
        except TooManyItemsError:
            if (parsed := self._parse_heavy(api, version, frame, at)) is None:
                return False
            message, items = parsed
        sent_s, weight = self._reader.sent_s(), size + ITEM_BYTES * (1 + items)
        self._enqueue(new(QueuedRequest, (api, version, correlation, message, client_id, size, sent_s, weight)))
        if is_borrowed and self._waiting:  # it has not begun after all, and other connections will use the buffer
            message, _ = api.request.read_within(self._shared.most_items, version, self._frames.lasting(frame), at)
            self._waiting[0] = self._waiting[0]._replace(message=message)
        return True

    def _parse_heavy(self, api: KafkaApi, version: int, frame: memoryview, at: int) -> tuple[Any, int] | None:
        """Parse a request with many items; return it and their number. None if it must wait, as in `_take`."""
        heavy, max_items = self.info.limits.heavy, self._shared.most_items
        self._account.spend(REQUEST_US)
        if self.is_stranger:
            raise KafkaDecodeError(f"{api.name} has more than {LIGHT_ITEMS} items before a login")
        if not heavy.has_capacity:
            heavy.wait(self._on_loop_time)
            return None
        try:
            message, items = api.request.read_within(max_items, version, frame, at)
        except KafkaDecodeError:
            heavy.spend(min(max_items, len(frame)))  # an item is read in about a microsecond
            raise
        heavy.spend(items * ITEM_US)
        return message, items

    def _take_unusual(self, frame: memoryview) -> bool:
        """Take a bare token of SASL, or a request in a version that is not offered."""
        self._account.spend(REQUEST_US)
        self._enqueue(read_unusual(frame, self.info.client_id, has_header=self._frames.has_headers))
        return True

    def _enqueue(self, request: QueuedRequest) -> None:
        self._memory.count(request.weight)
        self._waiting.append(request)
        self._begin_next()
        if self._waiting and self.info.on_next is not None:
            self.info.on_next()

    def _may_begin(self, api: KafkaApi, size: int, request: QueuedRequest | None = None) -> bool:
        """Whether the next request may begin now. If only quotas or admission hold it back, it is queued there.

        `request` is None if it is not parsed yet and no quota can hold it back.
        """
        if not self._writer.may_write or self._writer.pieces or self.info.is_held or self._pause is not None:
            return False
        if self._memory.is_stalled and self._running and not self._memory.has_budget:
            return False
        if self._running and not (api.side_by_side and self._running[-1].request.api.side_by_side):
            return False
        if self.info.identity is None and self.info.certificate_subject is not None:
            self._shared.authenticator.identify(self.info, api.name)  # to know whose quotas apply
        if request is not None and not self.is_stranger and not self._throttle.may_begin(request):
            return False
        return api.key != throttling.PRODUCE or self._admission.may_begin(size)

    def _proceed(self) -> None:
        """Continue after something that the connection waited for has happened."""
        self._begin_next()
        self._go_on()
        if self._phase is _DRAINING and not self._running and not self._waiting and not self._awaits_loop_time:
            self._end()

    def _begin_next(self) -> None:
        waiting = self._waiting
        while waiting and self._phase is not _CLOSED:
            if self._phase is _DRAINING and not is_unacknowledged(waiting[0]):
                self._memory.count(-waiting.popleft().weight)
            elif self._may_begin(waiting[0].api, waiting[0].size, waiting[0]):
                self._begin(waiting.popleft())
            else:
                break
        self.info.queued = len(waiting)

    def _as_long_poll(self, request: QueuedRequest) -> QueuedRequest:
        """Count a request as a long poll if it fits there, since its wait in the request pool would block producers."""
        polls, weight = self.info.limits.polls, request.weight
        self.info.may_wait = polls.used + weight <= (LARGE_POLLS_BYTES if weight > LONG_POLL_BYTES else MAX_POLLS_BYTES)
        if not self.info.may_wait:
            return request
        polls.hold(self, weight)
        self._memory.count(-weight)
        return request._replace(weight=0)

    def _begin(self, request: QueuedRequest) -> None:
        if request.api.key in LONG_POLLS:
            request = self._as_long_poll(request)
        pending = _PendingResponse(request, self._admission.begin())
        is_metered = self._throttle.begin()
        shared, info, api = self._shared, self.info, request.api
        is_timed = is_metered and (shared.services.quotas.measures or self._throttle.may_hold(request.client_id))
        info.may_be_listed = not (is_timed or self._running or self._waiting)
        self._running.append(pending)
        shared.counts.begin(api.name)
        try:
            permissions = shared.authenticator.permissions(info, api.name)
            context = new(RequestContext, (request.version, request.client_id, info, shared.services, permissions))
            info.client_id = request.client_id
            work = throttling.begin(request, context) if is_metered else api.handle(request.message, context)
            pending.future = work if isinstance(work, asyncio.Future) else asyncio.ensure_future(work)
        except DisconnectError as error:
            self.refuse(str(error))
            return
        except Exception:  # noqa: BLE001  the boundary
            self._fail(request)
            return
        pending.future.add_done_callback(partial(self._answered, pending))
        if not permissions.caller.is_open and api.name not in NEVER_INTERRUPTED:
            self._watch(permissions.caller, pending.future)
        if shared.stalled.is_active and not self._memory.is_stalled and not pending.future.done():
            self._transfer(self._awaited_by(request))

    def _watch(self, caller: CallerPermissions, work: asyncio.Future[Any]) -> None:
        """End the connection if the request loses a right. The client then connects again, and is refused as usual."""

        def end(loss: PenstockError) -> None:
            work.cancel()
            self.refuse(f"{caller.call}: {loss.message}")

        reauthorizer = self._shared.services.access.reauthorizer
        reauthorizer.watch(caller, end)
        work.add_done_callback(lambda _: reauthorizer.release(caller))

    # ---- responses

    def _answered(self, pending: _PendingResponse, future: asyncio.Future[Any]) -> None:
        if future.cancelled() or self._phase is _CLOSED:
            return
        request = pending.request
        if pending.reservation is not None:
            self._admission.answered(pending.reservation)
        try:
            response = future.result()
            if self.is_stranger:
                self._follow_login()
            pending.buffers = self._written(request, response)
            self._shared.counts.look(request.api.name, response)
        except DisconnectError as error:
            self.refuse(str(error))
            return
        except Exception:  # noqa: BLE001  the boundary
            self._fail(request)
            return
        if self.info.rest_s > 0:
            self._pause, self.info.rest_s = self._loop.call_later(self.info.rest_s, self._resume), 0.0
            self.update_reading()
        self._deliver()
        if self._is_beyond_limit and self.info.identity is not None:
            self._check_share()
        if self._memory.used or not self._reader.is_reading or self._phase is _DRAINING:
            self._proceed()  # in any other case, nothing waits for this answer

    def _check_share(self) -> None:
        """Close a connection beyond its user's share. The login is answered, or clients would blame the password."""
        self._is_beyond_limit = False
        if problem := self._shared.share_problem(self, self.user):
            self._shared.complain(f"refused a Kafka client at {self.info.host}: {problem}")
            self.close()

    def _follow_login(self) -> None:
        """Set the limits of a stranger after one of its requests. Raises DisconnectError if it has had too many."""
        self._stranger_requests += 1
        if self.info.identity is not None:
            self.is_stranger, self._frames.limit = False, MAX_FRAME_BYTES
            self._account.authenticated()
            self._memory.join_pool()
        elif self._stranger_requests < STRANGER_REQUESTS:
            self._frames.limit = authentication.largest_request(self.info)
        else:
            raise DisconnectError(f"it has sent {STRANGER_REQUESTS} requests without a login")

    def _deliver(self) -> None:
        """Send the responses that are next: at once, unless others may join them in this iteration of the loop."""
        running, writer = self._running, self._writer
        is_send_scheduled = bool(writer.unsent)
        while running and running[0].buffers is not None:
            done = running.popleft()
            writer.unsent += done.buffers or ()
            if done.request.weight:
                self._memory.count(-done.request.weight)
            else:
                self.info.limits.polls.hold(self, 0)
        # Send a large response now, so that the next request begins only if the client reads it.
        if not self._memory.used or sum(map(len, writer.unsent)) > MAX_UNSENT_BYTES:
            writer.send()
        elif writer.unsent and not is_send_scheduled:
            self._loop.call_soon(writer.send)

    def _written(self, request: QueuedRequest, message: Any) -> Sequence[Buffer]:
        """Encode a response, with a throttle time if the client is above a quota."""
        quotas = self._shared.services.quotas
        # The table is empty if no quotas are set.
        if quotas.table() and (pause_s := throttling.pause_after(request, quotas, self.info)):
            message = throttling.with_pause(message, pause_s)
        return encoded(request, message)

    def _fail(self, request: QueuedRequest) -> None:
        """Log the current exception, and let the client look for another node."""
        _log.exception("unexpected error in %s of Kafka's protocol, version %d", request.api.name, request.version)
        self.abort()

    # ---- stalled partitions

    def awaited(self) -> Iterator[Key]:
        """Yield the partitions of the Produce requests that wait for all in-sync replicas."""
        for pending in self._running:
            if pending.buffers is None:
                yield from self._awaited_by(pending.request)

    def _awaited_by(self, request: QueuedRequest) -> Iterator[Key]:
        if request.api.name == "Produce":
            yield from awaited_by(request.message, request.version, self._shared.services.image)

    def on_check(self, stalled: set[Key]) -> None:
        """Count among the stalled writes while a request waits for one of these partitions, and go on if it may."""
        if not self._memory.is_stalled:
            if not (self._running and self._transfer(filter(stalled.__contains__, self.awaited()))):
                return
        elif stalled.isdisjoint(self.awaited()):
            self._memory.join_pool()
            self._admission.resume()
        self._proceed()

    def _transfer(self, partitions: Iterator[Key]) -> bool:
        """Leave the shared limits if one of these partitions is stalled, and the budget allows. Return whether so."""
        identity = self.info.identity
        if not self._memory.transfer(partitions, identity.known_user if identity else ""):
            return False
        self._shared.memory.leave(self)
        self._admission.suspend()
        return True

    # ---- flow control

    def _go_on(self) -> None:
        """Parse the requests that have already arrived, then resume reading if the limits allow."""
        if self._frames.is_behind and self._phase in (_OPEN, _DRAINING) and self._may_take():
            self._take_all()
        else:
            self.update_reading()

    def update_reading(self) -> None:
        """Pause or resume reading, as the limits require."""
        if self._phase is _CLOSED or self._phase is _DRAINING or self.is_stranger:
            return
        may_read = self._may_go_on()
        if self._memory.is_stalled:
            may_read = may_read and self._memory.has_budget
        elif may_read and self._memory.used:
            may_read = self._shared.memory.may_read(self, has_unanswered=self._memory.used > self._memory.arriving)
        else:
            self._shared.memory.dequeue(self)
        if may_read and not self._reader.is_reading:
            self._reader.resume()
        elif not may_read and self._reader.is_reading:
            self._reader.pause()

    @property
    def needed_bytes(self) -> int:
        """The memory that the arriving request still needs."""
        return self._frames.needed_bytes

    @property
    def is_slow(self) -> bool:
        """See `SocketReader.is_slow`."""
        return self._reader.is_slow

    @property
    def is_overdue(self) -> bool:
        """See `SocketReader.is_overdue`."""
        return self._reader.is_overdue

    def stalled_s(self, now_s: float) -> float:
        """Return for how long the client has held memory and done nothing that would free it."""
        if not self._writer.may_write and self._memory.used > SMALL_SHARE * self._shared.memory.limit:
            return now_s - self._writer.blocked_s
        oldest_request = self._running[0].request if self._running else None
        if oldest_request is not None and oldest_request.api.key in LONG_POLLS:
            # A fetch is answered early when another request queues up behind it; JoinGroup and SyncGroup are not.
            freed_soon = oldest_request.weight if oldest_request.api.key in FETCHES else 0
            if self._memory.used - freed_soon > LONG_POLL_BYTES:
                return now_s - self._reader.received_s
        return self._reader.silent_s(now_s) if self._memory.arriving and self._reader.is_reading else 0.0

    def _may_go_on(self) -> bool:
        """Whether this connection's own limits let it read. A request that has begun must be able to arrive whole."""
        if self._pause is not None or self._frames.is_behind or len(self._waiting) >= MAX_WAITING:
            return False
        # `is_paying`: a request began above its quota, and the client's delay for that has not passed yet.
        if self._throttle.is_active and (
            self._throttle.is_paying
            or self._has_shed
            or self._waits_unacknowledged
            or self._memory.used > THROTTLED_BYTES
        ):
            return False
        memory = self._memory  # `used` equals `arriving` if no parsed request is unanswered
        return memory.used == memory.arriving or memory.used <= self._shared.services.config.limits.produce_stream_bytes

    # ---- quotas

    @property
    def _waits_unacknowledged(self) -> bool:
        """Whether the throttled request has acks=0, so that its client counts it as sent and may disconnect."""
        return self._throttle.is_waiting and bool(self._waiting) and is_unacknowledged(self._waiting[0])

    @property
    def throttled_bytes(self) -> int:
        """The memory of requests that wait for their client's quotas."""
        return self._memory.used if self._throttle.is_waiting else 0

    @property
    def is_crowded(self) -> bool:
        """Whether requests that wait for their clients' quotas take half of the node's memory for requests."""
        return self._shared.is_crowded

    def shed(self) -> bool:
        """Drop the waiting requests if the node `is_crowded`, and return whether it was.

        If so, nothing more is read, and the connection must end.
        """
        if not self.is_crowded:
            return False
        self._has_shed = True
        while self._waiting:
            self._memory.count(-self._waiting.pop().weight)
        self.update_reading()
        return True

    @property
    def has_answered(self) -> bool:
        """Whether the responses of all requests that have begun are sent."""
        return not self._running and not self._writer.unsent and not self._writer.unread_bytes()

    def probe(self) -> None:
        """Find out whether the client has closed the connection, although its EOF would wait behind unread requests.

        If the client has closed its socket, any byte that is sent to it causes a reset. The response to the waiting
        Produce is shorter than 16 MiB, so the first byte of its size prefix is 0, and can be sent in advance.
        """
        if not self._reader.is_reading and self.has_answered:
            self._writer.send_first_byte()

    @property
    def is_reset(self) -> bool:
        """Whether the client's machine has reset the connection. The loop notices that only while it reads."""
        try:
            return bool(self._transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
        except OSError, ValueError, AttributeError:  # it is closed; with TLS, the transport has no socket then
            return True

    def _resume(self) -> None:
        self._pause = None
        self._proceed()

    # ---- closing

    def refuse(self, problem: str) -> None:
        """End the connection because of what the client sent."""
        self._shared.complain(f"closed the connection of a Kafka client at {self.info.host}: {problem}")
        self.abort()

    def _pass_on(self) -> None:
        is_used = self.info.on_close or self._running or self._waiting or self._writer in self._shared.blocked
        if is_used or self._phase is _DRAINING:
            self.refuse("it continued with gRPC")
            return
        self._phase = _CLOSED
        self._forget()
        self._transport.set_write_buffer_limits(MAX_UNSENT_BYTES)
        self._shared.pass_on(self._transport, self._frames.rest())

    def _forget(self) -> None:
        self._shared.connections.pop(self.info.id, None)
        self._shared.memory.leave(self)
        self._shared.services.quotas.connected.discard(self)
        self._shared.limits.sessions.hold(self.info.id, 0)
        self._shared.limits.polls.hold(self, 0)
        self._account.close()
        self._memory.close()
        self._writer.stop()

    @property
    def caller(self) -> MeteredCaller:
        """The client to which the connection belongs."""
        return throttling.caller_at(self.info, self.info.client_id)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is unanswered."""
        return not self._running and not self._waiting and not self._writer.unsent

    def idle_s(self) -> float:
        """Return for how long the client has asked for nothing, or has not taken what it asked for."""
        if not self._writer.may_write:
            return self._loop.time() - self._writer.blocked_s
        if not self.is_idle or self._throttle.is_paying:
            return 0.0
        return self._reader.silent_s(self._loop.time())

    def close(self) -> None:
        """Close the connection once the finished responses are sent. Abort it if that takes longer than CLOSE_S."""
        if self._transport.is_closing():
            return
        self._writer.flush()
        self._transport.close()
        self._loop.call_later(CLOSE_S, self._transport.abort)

    def abort(self) -> None:
        """End the connection at once."""
        if self._phase is _DRAINING:
            self._end()
        else:
            if self._phase is _OPEN:
                self._phase = _ABORTED
            self._writer.stop()
            self._transport.abort()

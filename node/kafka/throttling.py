"""Quotas of Kafka's clients: what a connection's client uses, and when its next request may begin (ADR 29).

As in Kafka since 2.0 (KIP-219), a response is sent at once and says how long the client should wait. Many clients do
not, so the node also delays a request until the client's earlier usage fits its quota. The time until then is its
*debt*, and to *pay* is to wait that long. A *meter* counts one client's usage. `quotas.table()` is empty if no quotas
are set, and `quotas.measures` is empty unless somebody is measuring the clients' usage.

Invariant: a delayed Produce is not started if its client may have timed it out, because the client sends it again. The
connection is closed instead, once all requests in progress are answered.
"""

import asyncio
from collections.abc import Awaitable, Callable
from math import ceil, inf
from time import perf_counter
from typing import Any, Protocol

from penstock.node.guard.access.identity import ANONYMOUS_USER
from penstock.node.guard.quotas.accounts import LONGEST_PAUSE_S
from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter, timed
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS
from penstock.node.guard.quotas.throttling import LOOK_S, PATIENCE_S, debt_of, in_line, paid
from penstock.node.guard.quotas.usage import KAFKA, MeteredCaller, caller_of
from penstock.node.kafka.api import ConnectionState, DisconnectError, KafkaApi, RequestContext
from penstock.node.kafka.authorization import FOR_EVERYBODY, RULES

PRODUCE, FETCH = 0, 1
PAUSE_THEMSELVES = frozenset({78, 79})
"""ShareFetch and ShareAcknowledge throttle themselves: leases would expire while acknowledgements are held back."""
LONGEST_WAIT_S = 5.0
"""The longest wait of a request other than Produce, below any client's timeout. Beyond it, a Fetch gets no records."""
TIMEOUT_SHARE = 0.75
"""The share of its `timeout_ms` that a Produce may wait. No client gives up earlier; the rest is for the commit."""
LONGEST_TIMEOUT_S = 40.0
"""The cap on `timeout_ms`: librdkafka gives up after 60 s, whatever it has asked for."""
PROBE_S = 0.05
"""How long to wait for the TCP reset with which a closed socket answers a probe."""
LAST_ANSWERS_S = 1.0
"""How long the client has to read its responses before the connection ends."""


class ThrottledRequest(Protocol):
    """A request, as far as the throttle needs it."""

    @property
    def api(self) -> KafkaApi:
        """The request's API."""
        ...

    @property
    def message(self) -> Any:
        """The request itself."""
        ...

    @property
    def client_id(self) -> str:
        """The client id in the request's header."""
        ...

    @property
    def size(self) -> int:
        """The request's size on the wire, in bytes."""
        ...

    @property
    def sent_s(self) -> float:
        """The earliest time at which the client may have sent it, by the loop's clock."""
        ...


class ThrottledConnection(Protocol):
    """A connection, as far as the throttle needs it."""

    info: ConnectionState

    @property
    def has_answered(self) -> bool:
        """Whether the responses of all requests that have begun are sent."""
        ...

    @property
    def is_crowded(self) -> bool:
        """Whether others need the memory that waiting requests take."""
        ...

    def shed(self) -> bool:
        """Drop the waiting requests if others need their memory. Return whether they were dropped."""
        ...

    def probe(self) -> None:
        """Provoke a TCP reset if the client has closed the connection."""
        ...

    @property
    def is_reset(self) -> bool:
        """Whether the client's machine has reset the connection."""
        ...

    def refuse(self, problem: str) -> None:
        """End the connection."""
        ...


class QuotaThrottle:
    """A throttle that holds a connection's next request back while its client is above a quota. Loop thread only."""

    def __init__(self, quotas: QuotaManager, connection: ThrottledConnection, on_turn: Callable[[], None]) -> None:
        """`on_turn` is called when a request that had to wait may begin."""
        self._quotas = quotas
        self._connection = connection
        self._on_turn = on_turn
        self._granted = False  # the next request has passed its quotas, and may begin
        self._waiting: asyncio.Task[None] | None = None
        self._paying: asyncio.Task[None] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the next request is held back."""
        return self._waiting is not None

    @property
    def is_active(self) -> bool:
        """Whether the throttle `is_waiting` or `is_paying`."""
        return self._waiting is not None or self._paying is not None

    @property
    def is_paying(self) -> bool:
        """Whether a request began above its quota, and its delay has not passed yet. Nothing may be read meanwhile."""
        return self._paying is not None

    def may_hold(self, client_id: str) -> bool:
        """Whether requests of this client may have to wait."""
        if not self._quotas.table():
            return False
        info = self._connection.info
        meter = meter_of(self._quotas, info, client_id)
        is_unidentified = info.identity is None and info.certificate_subject is not None
        return is_unidentified or meter.has_limit(PRODUCED) or meter.has_limit(REQUESTS)

    def may_begin(self, request: ThrottledRequest) -> bool:
        """Return whether the client's quotas let its next request begin. If not, it waits. May be called again."""
        if self._granted or self._waiting is not None:
            return self._granted
        if not (self._quotas.measures or self._quotas.table()):
            return True
        meter = meter_of(self._quotas, self._connection.info, request.client_id)
        if request.api.key == PRODUCE:
            debt_s = debt_of(meter, PRODUCED)[0]
            # A debt below LOOK_S, the interval at which a waiting request checks its quota again, counts as short.
            if debt_s > LOOK_S and not request.message.acks and self._connection.is_crowded:
                self._pay_afterwards(meter)
            elif debt_s:
                self._waiting = asyncio.create_task(self._wait_to_write(meter, request))
                return False
            meter.charge(PRODUCED, request.size)
        elif (pause_s := meter.pause_s(REQUESTS)) and _waits_for_quota(request.api):
            self._waiting = asyncio.create_task(self._wait(min(pause_s, LONGEST_WAIT_S)))
            return False
        self._granted = True
        return True

    def begin(self) -> bool:
        """Note that the request has begun. Return whether its usage must be metered."""
        is_metered, self._granted = self._granted, False
        return is_metered

    def close(self) -> None:
        """Stop waiting, because the connection has ended and its next request will not begin."""
        for task in filter(None, (self._waiting, self._paying)):
            task.cancel()
        self._waiting, self._paying, self._granted = None, None, False

    def _pay_afterwards(self, meter: QuotaMeter) -> None:
        """Let an acks=0 request begin, and delay its client afterwards.

        The request cannot wait, because others need its memory. Nor can it be dropped, because it is never resent.
        """
        if self._paying is not None:
            self._paying.cancel()
        self._paying = asyncio.create_task(self._pay(meter))

    async def _pay(self, meter: QuotaMeter) -> None:
        await paid(meter, PRODUCED)
        self._paying = None
        self._on_turn()

    async def _wait(self, pause_s: float) -> None:
        await asyncio.sleep(pause_s)
        self._grant()

    async def _wait_to_write(self, meter: QuotaMeter, request: ThrottledRequest) -> None:
        """Hold a Produce back until its quota lets it begin, or close the connection if that takes too long."""
        deadline_s, now_s = _last_beginning_s(request), asyncio.get_running_loop().time
        min_wait_s, debt = 0.0, debt_of(meter, PRODUCED)  # `debt`: seconds to wait, and the exceeded quota's key
        if debt[0] > LOOK_S and request.message.acks and self._connection.shed():
            del request  # it was dropped, so free its memory before the wait
            await asyncio.sleep(min(debt[0], deadline_s - now_s()))
            await self._give_up(meter, debt[1])
            return
        # Poll until the debt can be paid by the deadline, and within PATIENCE_S, the longest queue for a quota.
        while (debt := debt_of(meter, PRODUCED))[0] > min(PATIENCE_S, deadline_s - now_s()):
            if now_s() >= deadline_s:
                await self._give_up(meter, debt[1])
                return
            await asyncio.sleep(min(LOOK_S, deadline_s - now_s()))
            min_wait_s = PROBE_S  # after such a wait, probe the client even if no debt is left
        try:
            with in_line(meter, request.size):  # charges the bytes now, and refunds them if the wait fails
                await (self._watch(max(debt[0], min_wait_s)) if request.message.acks else asyncio.sleep(debt[0]))
        except DisconnectError as error:
            self._connection.refuse(str(error))
        else:
            self._grant()

    async def _watch(self, pause_s: float) -> None:
        """Wait. Raises DisconnectError if the client has given up by then: its timeouts may be shorter than it says."""
        if pause_s >= PROBE_S:
            await asyncio.sleep(pause_s - PROBE_S)
            self._connection.probe()
        await asyncio.sleep(min(pause_s, PROBE_S))
        if self._connection.is_reset:
            raise DisconnectError("it has given up requests that waited for its limits")

    async def _give_up(self, meter: QuotaMeter, key: str) -> None:
        """Close the connection, LAST_ANSWERS_S after its last response was sent. `key` names the exceeded quota."""
        while True:
            had_answered = self._connection.has_answered
            await asyncio.sleep(LAST_ANSWERS_S)
            if had_answered:
                break
        self._connection.refuse(
            f"user {meter.user!r} with client id {meter.client_id!r} has sent more than its {key} lets it write "
            "within its timeout; it will send the rest again"
        )

    def _grant(self) -> None:
        self._waiting, self._granted = None, True
        self._on_turn()


def _waits_for_quota(api: KafkaApi) -> bool:
    return RULES.get(api.name) is not FOR_EVERYBODY and api.key not in PAUSE_THEMSELVES


def _last_beginning_s(request: ThrottledRequest) -> float:
    """Return the latest time at which a Produce may begin. With acks=0 it is never resent, so there is no limit."""
    if not request.message.acks:
        return inf
    timeout_s: float = min(max(LOOK_S, request.message.timeout_ms / 1000), LONGEST_TIMEOUT_S)
    return request.sent_s + TIMEOUT_SHARE * timeout_s


def meter_of(quotas: QuotaManager, connection: ConnectionState, client_id: str) -> QuotaMeter:
    """Return the meter of a connection's client, which the connection keeps."""
    meter = connection.meter
    user = user_of(connection)
    if meter is None or (meter.user, meter.client_id) != (user, client_id):
        meter = connection.meter = quotas.meter(user, client_id, caller_at(connection, client_id))
    return meter


def caller_at(connection: ConnectionState, client_id: str) -> MeteredCaller:
    """Return the caller that usage measurements list for a connection."""
    return caller_of(user_of(connection), client_id, KAFKA, connection.host, str(connection.id))


def user_of(connection: ConnectionState) -> str:
    """Return the name of the connection's user."""
    return ANONYMOUS_USER if connection.identity is None else connection.identity.user


async def fetch_bytes(context: RequestContext, most: int) -> int | None:
    """Wait until a client may read. Return how many bytes: `most`, or less if that is far above its quota.

    None means that it gets no records now.
    """
    quotas = context.services.quotas
    if not quotas.table():
        return most
    meter = meter_of(quotas, context.connection, context.client_id)
    pause_s = meter.pause_s(CONSUMED)
    if pause_s > LONGEST_WAIT_S:
        return None
    if pause_s:
        await asyncio.sleep(pause_s)
    return meter.at_once(CONSUMED, most)


async def pause_for_requests(context: RequestContext) -> None:
    """Throttle a share request that has acknowledged nothing. Otherwise empty requests would escape the quota."""
    quotas = context.services.quotas
    if quotas.table() and (pause_s := meter_of(quotas, context.connection, context.client_id).pause_s(REQUESTS)):
        await asyncio.sleep(min(pause_s, LONGEST_WAIT_S))


def begin(request: ThrottledRequest, context: RequestContext) -> Awaitable[Any]:
    """Call the handler of a request, and charge its processing time to the client's quota."""
    meter = meter_of(context.services.quotas, context.connection, request.client_id)
    meter.count_request()
    began_s = perf_counter()
    work: Any = request.api.handle(request.message, context)
    meter.charge_time(perf_counter() - began_s)
    return timed(work, meter.charge_time) if hasattr(work, "send") else work  # only a coroutine has more work to time


def charge_fetched(context: RequestContext, size: int) -> None:
    """Charge the bytes of the records in a response. Nothing else counts, or empty fetches would add to a debt."""
    quotas = context.services.quotas
    if quotas.measures or quotas.table():
        meter_of(quotas, context.connection, context.client_id).charge(CONSUMED, size)


def pause_after(request: ThrottledRequest, quotas: QuotaManager, connection: ConnectionState) -> float:
    """Return how many seconds the client should pause after this response, even if its quota is raised meanwhile."""
    if request.api.key in PAUSE_THEMSELVES:
        return 0.0
    meter = meter_of(quotas, connection, request.client_id)
    if request.api.key == PRODUCE:
        return min(debt_of(meter, PRODUCED)[0], LONGEST_PAUSE_S)
    return min(debt_of(meter, CONSUMED if request.api.key == FETCH else REQUESTS)[0], LONGEST_WAIT_S)


def with_pause(message: Any, pause_s: float) -> Any:
    """Return a response that tells the client how long to pause, if it has a field for that."""
    if "throttle_time_ms" not in getattr(message, "_fields", ()):
        return message
    return message._replace(throttle_time_ms=ceil(1000 * pause_s))

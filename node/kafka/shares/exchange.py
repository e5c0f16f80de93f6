"""Serves one ShareFetch or ShareAcknowledge: checks its session and calls the queue's coordinator. Loop thread only.

Penstock implements a share group as a *queue*. A *job* is one of its records, a *lease* is Kafka's acquisition lock,
and a *settlement* is an acknowledgement. To the queue the member is a *worker*, and to *take* jobs is to acquire them.

Invariants:

- Acknowledgements wait neither for jobs nor for quotas, and are passed on also if their client leaves meanwhile, or if
  this node no longer leads their partition.
- A client above its quota pauses before it gets leases, never after.
- Jobs that cannot be sent are put back, and that delivery does not count.
- No error of the queue's coordinator is reported as a partition's fetch error: Java's `poll` would throw it.
"""

import asyncio
import contextlib
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from penstock.node.coordinators.queue.messages import (
    ANSWER_BYTES,
    OK,
    UNTOUCHED,
    Job,
    Settlement,
    TopicPartition,
    WorkerRequest,
    WorkerResponse,
    unknown_queue,
)
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.guard.quotas.rules import CONSUMED, REQUESTS
from penstock.node.kafka.api import RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode, expected
from penstock.node.kafka.shares.acknowledgements import AcknowledgedRange, Refusal, actions_of, refusals_of
from penstock.node.kafka.shares.lookup import check_ids
from penstock.node.kafka.shares.session import (
    CLOSES,
    MAX_SESSION_PARTITIONS,
    OPENS,
    SessionKey,
    SessionRequest,
    ShareSessions,
)
from penstock.node.kafka.shares.settings import SHARE_DEFAULTS
from penstock.node.kafka.throttling import charge_fetched, meter_of, pause_for_requests, user_of
from penstock.node.kafka.topic_lookup import code_for, topic_of
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.node.process.scheduling import shielded
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SETTLEMENTS
from penstock.protocol.reasons import Reason

SETTLE_TIMEOUT_S = 11.0
"""Long enough to retry acknowledgements for 10 s while the queue's coordinator moves."""
TAKE_TIMEOUT_S = 4.0
"""The time allowed for taking jobs, on top of the fetch's wait. franz-go gives up a fetch 5 s after its wait."""
PAUSE_S = 0.1
"""The minimum duration of a fetch that fails or is throttled, because clients retry at once."""

_SESSIONS = StateKey[ShareSessions]()
_UNAWAITED = StateKey[set[asyncio.Task[Any]]]()  # the tasks of `_unawaited`
_HAS_FETCHED = StateKey[bool]()  # whether a connection has carried a ShareFetch


class ShareRequest(NamedTuple):
    """The fields that ShareFetch and ShareAcknowledge have in common."""

    queue: str
    member_id: str
    epoch: int  # the share session's epoch
    named: Mapping[TopicPartition, Sequence[AcknowledgedRange]]  # the request's partitions, with acknowledgements
    is_fetch: bool = False
    forgotten: Sequence[TopicPartition] = ()  # the partitions to remove from the session


class Demand(NamedTuple):
    """How many jobs a fetch wants, and how long it waits for them."""

    max_jobs: int = 0
    max_bytes: int = ANSWER_BYTES
    wait_s: float = 0.0
    yield_ms: int | None = None  # after this time, stop waiting if other partitions of its topics have jobs


class ShareExchange:
    """A request in its session. The constructor raises SessionError, or PenstockError for the whole request."""

    def __init__(self, request: ShareRequest, context: RequestContext) -> None:
        self._request, self._context, self._services = request, context, context.services
        self._began_s = loop_s()
        self._sessions = context.services.state.get_or_create(_SESSIONS, ShareSessions)
        self._key = SessionKey(request.queue, request.member_id, user_of(context.connection))
        queue = context.services.image.queues.get(request.queue)
        # The template of all calls to the coordinator; by itself it takes no jobs. Queue id 0: the queue is unknown.
        self._call = WorkerRequest(request.queue, queue.queue_id if queue else 0, self._key.worker(context.client_id))
        self.lease_ms = (queue.settings if queue else SHARE_DEFAULTS).lease_ms
        self.jobs: Sequence[Job] = ()
        self.fetch_refusals: dict[TopicPartition, Refusal] = {}
        self.acknowledge_refusals: dict[TopicPartition, Refusal] = {}
        self._has_settled = False
        self._enter()

    def _enter(self) -> None:
        """Enter the session. A refusal that is not about the session still advances its epoch, as in Java's client."""
        request, connection = self._request, self._context.connection
        is_checked_first = request.epoch == OPENS or not self._sessions.has(self._key)
        if is_checked_first:
            self._check()
        if request.is_fetch:
            connection.state[_HAS_FETCHED] = True
        origin = connection.id, request.is_fetch, connection.state.get(_HAS_FETCHED) is True
        changes = request.named if request.is_fetch else (), request.forgotten
        session_request = SessionRequest(self._key, request.epoch, self._call.queue_id, *origin, *changes)
        self._session = self._sessions.enter(session_request, monotonic_ms())
        self._opening = self._session.openings  # see `_is_awaited`
        if not is_checked_first:
            self._check()

    def _check(self) -> None:
        request = self._request
        self._context.permissions.check(GROUP, request.queue)
        check_ids(request.queue, request.member_id)
        if len(request.named) > MAX_SESSION_PARTITIONS:
            text = f"the request names {len(request.named)} partitions, the limit is {MAX_SESSION_PARTITIONS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if request.is_fetch and request.epoch == OPENS and any(request.named.values()):
            raise PenstockError(Reason.INVALID_ARGUMENT, "a fetch that opens a share session can acknowledge nothing")

    async def run(self, demand: Demand) -> None:
        """Make the settlements, and take jobs."""
        settlements, releases = self._settlements(), self._releases()
        partitions = self._led() if self._request.is_fetch and self._request.epoch != CLOSES else ()
        wait_s = min(demand.wait_s, PAUSE_S) if self.fetch_refusals else demand.wait_s
        pause_s, max_bytes = self._allowance(demand.max_bytes)
        take = self._call._replace(partitions=partitions, max_bytes=max_bytes, yield_ms=demand.yield_ms, is_batch=True)
        take = take._replace(max_jobs=demand.max_jobs if partitions and self._call.queue_id else 0)
        if settlements or releases:
            await self._settle(self._call if pause_s else take, settlements, releases)
        if demand.max_jobs and not self.jobs and self._request.epoch != CLOSES:
            await self._wait_for_jobs(take, pause_s, self._began_s + wait_s)
        elif not self.jobs and not self._has_settled:
            await pause_for_requests(self._context)

    # ---- acknowledgements

    def _settlements(self) -> list[Settlement]:
        settlements: list[Settlement] = []
        for partition, ranges in self._request.named.items():
            if not ranges:
                continue
            try:
                topic_of(self._context, partition[0])
                self._services.locator.known(*partition)
                actions = actions_of(partition, ranges, MAX_SETTLEMENTS - len(settlements))
            except PenstockError as error:
                self.acknowledge_refusals[partition] = _acknowledge_refusal(error)
            else:
                settlements += self._sessions.numbered(self._session, actions)
        return settlements

    def _releases(self) -> list[Settlement]:
        """Close the session if the request says so, and return settlements that release its unacknowledged jobs."""
        if self._request.epoch != CLOSES:
            return []
        topics, may = self._services.image.topics, self._context.permissions.may
        releases = self._sessions.close(self._key)
        return [one for one in releases if one.topic_id in topics and may(TOPIC, topics[one.topic_id].name)]

    async def _settle(self, take: WorkerRequest, settlements: list[Settlement], releases: list[Settlement]) -> None:
        """Send the settlements, and take jobs that are ready in the same commit."""
        work = self._unawaited(self._work(take._replace(settlements=settlements + releases)))
        try:
            response = await shielded(work)
        except PenstockError as error:
            # `one[:2]` is a settlement's topic id and partition.
            self.acknowledge_refusals |= dict.fromkeys((one[:2] for one in settlements), _acknowledge_refusal(error))
        except asyncio.CancelledError:
            self._unawaited(self._put_back_after(work))
            raise
        else:
            self.acknowledge_refusals |= refusals_of(settlements, response)
            self._has_settled = OK in response.results
            self._deliver(response)

    async def _work(self, call: WorkerRequest) -> WorkerResponse:
        self._services.locator.check_serving()
        if not call.queue_id:
            raise unknown_queue(call.queue)
        try:
            return await self._services.queues.router.work(call, SETTLE_TIMEOUT_S)
        except PenstockError as error:
            if not call.max_jobs or error.reason not in {Reason.INVALID_ARGUMENT, Reason.QUEUE_LIMIT}:
                raise
        return await self._work(self._call._replace(settlements=call.settlements))  # retry without taking jobs

    # ---- jobs

    def _led(self) -> tuple[TopicPartition, ...]:
        """Return the session's partitions that the member may read here, and refuse the others."""
        led = []
        for partition in sorted(self._session.partitions):
            try:
                topic_of(self._context, partition[0])
                self._services.locator.leader_of(*partition)
            except PenstockError as error:
                code = expected("ShareFetch", error, code_for(error, by_id=True))
                self.fetch_refusals[partition] = Refusal(code, error.message)
            else:
                led.append(partition)
        return tuple(led)

    def _allowance(self, max_bytes: int) -> tuple[float, int]:
        """Return how many seconds the client must pause for its quotas, and how many bytes it may take then."""
        if not self._services.quotas.table():
            return 0.0, max_bytes
        meter = meter_of(self._services.quotas, self._context.connection, self._context.client_id)
        return max(meter.pause_s(CONSUMED), meter.pause_s(REQUESTS)), max(1, meter.at_once(CONSUMED, max_bytes))

    async def _wait_for_jobs(self, take: WorkerRequest, pause_s: float, deadline_s: float) -> None:
        """Wait for jobs. A quota's pause is cut to the fetch's wait time, or it would hold up acknowledgements."""
        end_s = max(deadline_s, self._began_s + PAUSE_S)
        if take.max_jobs and self._began_s + pause_s <= end_s:
            if pause_s:
                await asyncio.sleep(self._began_s + pause_s - loop_s())
            with contextlib.suppress(PenstockError, TimeoutError):
                self._deliver(await self._take(take, max(0.0, deadline_s - loop_s())))
                return
        if self._is_awaited:
            await asyncio.sleep(end_s - loop_s())

    async def _take(self, take: WorkerRequest, wait_s: float) -> WorkerResponse:
        """Take jobs, waiting up to `wait_s`. Raises TimeoutError if the session is closed or reopened meanwhile."""
        if not self._is_awaited:
            raise TimeoutError
        session, call = self._session, take._replace(wait_ms=int(1000 * wait_s))
        async with asyncio.timeout(None) as waiting:
            end_wait = session.end_wait = lambda: waiting.reschedule(0)
            try:
                return await self._services.queues.router.work(call, wait_s + TAKE_TIMEOUT_S)
            finally:
                if session.end_wait is end_wait:
                    session.end_wait = None

    @property
    def _is_awaited(self) -> bool:
        """Whether the client still awaits this response: its session was neither closed nor reopened since."""
        return self._session.openings == self._opening

    def _deliver(self, response: WorkerResponse) -> None:
        if not response.jobs:
            return
        if not self._is_awaited:
            self._unawaited(self._put_back(response))
            return
        self.jobs, self.lease_ms = response.jobs, response.lease_ms
        self._sessions.note_sent(self._session, response.jobs, response.lease, response.lease_ms)
        charge_fetched(self._context, sum(job.size for job in response.jobs))

    async def _put_back_after(self, work: asyncio.Task[WorkerResponse]) -> None:
        with contextlib.suppress(PenstockError):
            await self._put_back(await work)

    async def _put_back(self, response: WorkerResponse) -> None:
        """Return jobs that cannot be sent to the queue. If this fails, their leases expire."""
        # `job[:3]` is topic id, partition and offset. With UNTOUCHED, the delivery does not count.
        if releases := [Settlement(*job[:3], response.lease, UNTOUCHED) for job in response.jobs]:
            with contextlib.suppress(PenstockError):
                await self._work(self._call._replace(settlements=releases))

    def _unawaited[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Start a task that outlives the connection, and keep a reference to it: the loop's own is weak."""
        tasks, task = self._services.state.get_or_create(_UNAWAITED, set), asyncio.create_task(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task


def _acknowledge_refusal(error: PenstockError) -> Refusal:
    code = ErrorCode.INVALID_RECORD_STATE if error.reason is Reason.UNKNOWN_QUEUE else code_for(error, by_id=True)
    return Refusal(expected("ShareAcknowledge", error, code), error.message)

"""The calls of a queue's worker: finds the queue's coordinator, avoids failing nodes, and creates or checks the queue.

The call Take leases jobs, and Settle reports their results. Any node forwards calls to the coordinator. So calls need
not wait until the coordinator is found, and they succeed even if the client cannot reach it directly. Owns the tasks
that look for the coordinator and that keep the worker known to it.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

from penstock.client.checks import invalid
from penstock.client.consumer.queue.options import QueueConfig, QueueNeeds, check_fits
from penstock.client.consumer.queue.take_stream import STREAM_WAIT_S, TakeStream
from penstock.client.errors import (
    AccessDeniedError,
    QueueExistsError,
    UnknownQueueError,
    is_retriable,
    is_unknown,
    naming,
)
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.address import address_text
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

FIND_INTERVAL_MS = 10_000
"""How long a failed node is avoided, and how often the coordinator is looked up. A former coordinator forwards calls
silently, so no error shows that it has moved."""
FIND_ATTEMPT_MS = 3_000
ATTEND_MS = 2_000
"""How often a worker that takes no jobs makes itself known. The queue forgets it after 10 s."""
SAY_AFTER_MS = 10_000
"""When calls have failed for this long, one warning is logged."""
CREATE_ATTEMPTS = 8
"""Creating takes several attempts, because one node may say that the queue exists while the next does not know it."""
_SETTLE = attrgetter("queues.Settle")
_FIND, _DESCRIBE = attrgetter("queues.FindQueueCoordinator"), attrgetter("queues.DescribeQueue")
_CREATE, _ALTER = attrgetter("queues.CreateQueue"), attrgetter("queues.AlterQueue")
_RESUME = "penstock queue resume"
_LOG = logging.getLogger("penstock.client")


def may_pass(error: PenstockError) -> bool:
    """Return whether the error may be temporary, so that a later call may succeed."""
    return is_retriable(error) or is_unknown(error)


class QueueCoordinatorClient:
    """A worker's client for its queue's coordinator. Used from one event loop. Calls raise PenstockError."""

    def __init__(self, config: QueueConfig, session: ClientSession, timeout_ms: int) -> None:
        """`timeout_ms` applies to each call of `prepare`."""
        self.failing_since_ms: int | None = None
        """The time of the first failure since the last Take or Settle that succeeded."""
        self.last_error: PenstockError | None = None
        self.is_paused = False
        """Whether the queue is paused, by the latest answer. Any thread may read it."""
        self._config = config
        self._session = session
        self._timeout_ms = timeout_ms
        self._address: str | None = None
        self._answering = ""
        """The address that has answered the last call."""
        self._find_at_ms = 0
        self._finding: asyncio.Task[None] | None = None
        self._attend_at_ms = 0
        self._attending: asyncio.Task[None] | None = None
        self._failed_ms: dict[str, int] = {}
        """When calls to these addresses have last failed."""
        self._has_warned = False
        self._stream = TakeStream(session.clock.monotonic_ms)

    async def close(self) -> None:
        """End the tasks and the stream."""
        await self._stream.close()
        await end_tasks([task for task in (self._finding, self._attending) if task is not None])

    # -- before the first job

    async def prepare(self, needs: QueueNeeds, *, may_create: bool) -> int:
        """Check that the topics exist and that the queue has the needed settings. Create the queue if it is missing.

        Returns the queue's id. If the defaults will do, it may return 0: the first Take then finds or creates the
        queue.
        """
        await self._session.metadata.topics(self._config.topics, self._timeout_ms)
        try:
            await self._find(CallRetryPolicy(self._timeout_ms, attempt_timeout_ms=FIND_ATTEMPT_MS))
        except AccessDeniedError as error:
            raise naming("READ", error) from None
        return 0 if needs == QueueNeeds() else await self._fit(needs, may_create=may_create)

    async def _fit(self, needs: QueueNeeds, *, may_create: bool) -> int:
        name, settings, backoff = self._config.queue, needs.settings(), Backoff(self._session.rng)
        request, policy = pb.DescribeQueueRequest(queue=name), CallRetryPolicy(self._timeout_ms, FIND_ATTEMPT_MS)
        for _ in range(CREATE_ATTEMPTS):
            with contextlib.suppress(UnknownQueueError):
                described = await self._session.caller.call(_DESCRIBE, request, pb.DescribeQueueResponse, policy)
                if needs.may_alter and needs.deliveries > described.summary.settings.max_deliveries:
                    check_fits(
                        self._config, needs._replace(deliveries=1), described.summary
                    )  # if more is amiss, nothing changes
                    await self._raise_deliveries(needs.deliveries)
                else:
                    check_fits(self._config, needs, described.summary)
                return described.summary.queue_id
            if may_create:
                if settings is None:
                    return 0
                if created := await self._create(needs, settings):
                    return created.queue_id
            await self._session.clock.sleep_ms(backoff.next_ms())
        if not may_create:
            text = f"queue {name!r} was deleted since this worker began"
            raise UnknownQueueError(Reason.UNKNOWN_QUEUE, text, {"queue": name})
        raise invalid(f"queue {name!r} is being created and deleted by others: try again")

    async def _raise_deliveries(self, deliveries: int) -> None:
        """Set the queue's `max_deliveries`. The call may be repeated."""
        request = pb.AlterQueueRequest(queue=self._config.queue, settings=pb.QueueSettings(max_deliveries=deliveries))
        await self._session.caller.call(_ALTER, request, pb.AlterQueueResponse, CallRetryPolicy(self._timeout_ms))
        _LOG.info("max_deliveries of queue %r was raised to %d, for the worker's policy", request.queue, deliveries)

    async def _create(self, needs: QueueNeeds, settings: pb.QueueSettings) -> pb.CreateQueueResponse | None:
        """Create the queue. Return None if it exists already."""
        name = self._config.queue
        request = pb.CreateQueueRequest(queue=name, settings=settings)
        policy = CallRetryPolicy(self._timeout_ms, write=True)
        try:
            return await self._session.caller.call(_CREATE, request, pb.CreateQueueResponse, policy)
        except QueueExistsError:
            return None
        except AccessDeniedError as error:
            text = f"queue {name!r} does not exist, and cannot be created as this worker needs it: {error.message}"
            advice = f"An administrator can run `{needs.command(name)}`"
            raise AccessDeniedError(error.reason, f"{text}. {advice}", error.metadata) from None
        except PenstockError as error:
            if is_unknown(error):
                return None
            raise

    # -- jobs

    async def take(self, request: pb.TakeRequest, timeout_ms: int) -> pb.TakeResponse:
        """Make one attempt."""
        if request.wait.seconds > STREAM_WAIT_S and not self._failed_ms:  # so rare a call may as well be forwarded
            self._find_at_ms = max(self._find_at_ms, self._session.clock.monotonic_ms() + FIND_ATTEMPT_MS)
        response = await self._call(self._stream.rpc, request, pb.TakeResponse, timeout_ms)
        self._attend_at_ms = self._session.clock.monotonic_ms() + ATTEND_MS
        return response

    def attend(self, worker: str) -> None:
        """Have the queue count this worker, unless a call has just done so."""
        now_ms = self._session.clock.monotonic_ms()
        if now_ms >= self._attend_at_ms and (self._attending is None or self._attending.done()):
            self._attend_at_ms, self._attending = now_ms + ATTEND_MS, spawn(self._attend(worker))

    async def _attend(self, worker: str) -> None:
        with contextlib.suppress(PenstockError):  # a lasting error shows at the next Take
            await self.settle(pb.SettleRequest(queue=self._config.queue, worker=worker), FIND_ATTEMPT_MS)

    async def settle(self, request: pb.SettleRequest, timeout_ms: int) -> pb.SettleResponse:
        """Make one attempt."""
        return await self._call(_SETTLE, request, pb.SettleResponse, timeout_ms)

    async def _call[T: (pb.TakeResponse, pb.SettleResponse)](
        self, rpc: Callable[[Any], Any], request: object, returns: type[T], timeout_ms: int
    ) -> T:
        address = self._choose(self._session.clock.monotonic_ms())
        try:
            answer = await self._session.caller.once(rpc, request, returns, address, timeout_ms)
        except PenstockError as error:
            if may_pass(error):
                self._on_failure(address, error)
            raise
        self.failing_since_ms, self.last_error, self._has_warned, self._answering = None, None, False, address
        if answer.paused != self.is_paused:
            self._on_pause(is_paused=answer.paused)
        return answer

    def _on_pause(self, *, is_paused: bool) -> None:
        """Say it, or a program that ends after an empty poll would pass the queue off as empty."""
        self.is_paused, name = is_paused, self._config.queue
        if is_paused:
            _LOG.warning("queue %r is paused, and gives no jobs until `%s`", name, command_line(_RESUME, name))
        else:
            _LOG.info("queue %r is resumed", name)

    def _choose(self, now_ms: int) -> str:
        """Return the coordinator, or another node if it has failed lately. If all have, the one that failed first."""
        if now_ms >= self._find_at_ms and (self._finding is None or self._finding.done()):
            self._find_at_ms = now_ms + FIND_INTERVAL_MS
            self._finding = spawn(self._find_again())
        failed = self._failed_ms
        if failed:
            failed = self._failed_ms = {at: ms for at, ms in failed.items() if now_ms - ms < FIND_INTERVAL_MS}
        is_usable = self._address not in failed and not self._session.connections.is_out_of_reach(self._address or "")
        if self._address is not None and is_usable:
            return self._address
        return min(self._session.metadata.addresses(), key=lambda address: failed.get(address, -1))

    def addresses(self) -> list[str]:
        """Return the address that has answered last, and then the other nodes'. Any thread may ask."""
        return list(dict.fromkeys((self._answering, *self._session.metadata.catalog.live)))

    def avoid(self, addresses: Iterable[str]) -> None:
        """Treat these nodes as if calls to them had just failed."""
        self._failed_ms |= dict.fromkeys(addresses, self._session.clock.monotonic_ms())
        self._find_at_ms = 0

    def _on_failure(self, address: str, error: PenstockError) -> None:
        now_ms = self._failed_ms[address] = self._session.clock.monotonic_ms()
        self._find_at_ms, self.last_error = 0, error
        if self.failing_since_ms is None:
            self.failing_since_ms = now_ms
        should_warn = not self._has_warned and now_ms - self.failing_since_ms >= SAY_AFTER_MS
        self._has_warned = self._has_warned or should_warn
        level = logging.WARNING if should_warn else logging.DEBUG
        _LOG.log(level, "queue %r does not answer, and the worker keeps trying: %s", self._config.queue, error)

    async def _find(self, policy: CallRetryPolicy) -> None:
        request = pb.FindQueueCoordinatorRequest(queue=self._config.queue)
        answer = await self._session.caller.call(_FIND, request, pb.FindQueueCoordinatorResponse, policy)
        self._address = address_text(answer.host, answer.port)
        is_doubtful = self._address in self._failed_ms  # it may be about to be replaced
        self._find_at_ms = self._session.clock.monotonic_ms() + (FIND_ATTEMPT_MS if is_doubtful else FIND_INTERVAL_MS)

    async def _find_again(self) -> None:
        with contextlib.suppress(PenstockError):  # calls go to other nodes meanwhile, and have their own errors
            await self._find(CallRetryPolicy(FIND_INTERVAL_MS, attempt_timeout_ms=FIND_ATTEMPT_MS))

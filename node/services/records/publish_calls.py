"""A call of Publish from its check until its answer: its parts, its outcome, and how it counts in the node's limits.

The calls of clients (`publish`) and those of other nodes (`publish_forwarded`) have this in common. Loop thread only.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import nullcontext
from typing import Protocol, cast

from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.network import in_flight_limit
from penstock.node.network.in_flight_limit import InFlightLimit, Reservation
from penstock.node.network.loop_grpc.budgeted_call import BudgetedCall
from penstock.node.network.loop_grpc.memory import LEAST_REQUEST_BYTES
from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import StalledWrites
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.publish_delivery import time_left_s
from penstock.node.services.records.publish_messages import merged, response_of
from penstock.node.services.records.shared_batches import PublishBatchAccumulator, Published, PublishPart
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.v1 import producer_service_pb2 as pb

CALL_BYTES = 4 << 10
RECORD_BYTES = 80
"""A call takes CALL_BYTES of memory plus its size, or plus RECORD_BYTES for each record if that is more."""

CallOutcome = pb.PublishResponse | PenstockError


def in_flight_limit_of(locator: PartitionLocator, limits: NodeLimits) -> InFlightLimit:
    """Return a new limit of `produce_node_bytes`, with its budget for stalled writes."""
    most = limits.produce_node_bytes
    memory_bytes = 4 * max(most, LEAST_REQUEST_BYTES)  # as much as gRPC's server lets its calls hold
    return InFlightLimit(most, stalled=StalledWrites(most, locator.state_of, memory_bytes))


def deadline_of(time_remaining_s: float | None) -> float:
    """Return the caller's deadline, on the loop's clock."""
    return math.inf if time_remaining_s is None else loop_s() + time_remaining_s


def limited(deadline: float, limit_s: float) -> float:
    """Return until when this node works on a call: for at most `limit_s`. Raises OVERLOADED after the deadline."""
    time_left_s(deadline)
    return min(deadline, loop_s() + limit_s)


def key_of(part: PublishPart) -> Key:
    """Return the partition of a part."""
    return part.topic.topic_id, part.partition


def _memory_of(reservation: Reservation, parts: Iterable[PublishPart]) -> int:
    """Return the memory that a call or a forwarded batch takes while it waits for a stalled partition."""
    return CALL_BYTES + max(reservation.size, RECORD_BYTES * sum(len(part.records) for part in parts))


class PublishCall(ABC):
    """A call of Publish, from its check until its answer. A subclass knows where the answer goes."""

    __slots__ = ("groups", "outcomes", "parts")

    def __init__(self) -> None:
        self.parts: list[PublishPart] = []
        """One for each partition. It is empty once the call has ended."""
        self.groups: dict[int, list[int]] | None = None
        """The indexes of the records by partition, if there are several."""
        self.outcomes: dict[int, Published | PenstockError]
        """The outcomes so far by partition, if there are several."""

    @abstractmethod
    def answer(self, outcome: CallOutcome) -> None:
        """Tell the caller the outcome. It is called once, unless the call has left."""

    def placed(self, part: PublishPart, offset: int, is_duplicate: bool) -> None:
        """See PartCaller."""
        if self.groups is None:
            self._end(response_of(part.partition, offset, len(part.records), is_duplicate))
        else:
            self._settle(self.groups, part, Published(offset, is_duplicate))

    def failed(self, part: PublishPart, error: PenstockError) -> None:
        """See PartCaller."""
        if self.groups is None:
            self._end(error)
        else:
            self._settle(self.groups, part, error)

    def _settle(self, groups: dict[int, list[int]], part: PublishPart, outcome: Published | PenstockError) -> None:
        self.outcomes[part.partition] = outcome
        if len(self.outcomes) == len(groups):
            is_in_doubt = any(one.batch is not None and one.batch.is_in_doubt for one in self.parts)
            self._end(merged(groups, self.outcomes, is_in_doubt=is_in_doubt))

    def _end(self, outcome: CallOutcome) -> None:
        self.parts = []
        self.answer(outcome)

    def leave(self) -> None:
        """End the call without an answer. What is not on its way yet is not sent."""
        parts, self.parts = self.parts, []
        for part in parts:
            part.leave()


class AwaitedCall(PublishCall):
    """A call whose task waits for it."""

    __slots__ = ("_answered", "_outcome", "_permissions", "reservation", "served")

    def __init__(self, reservation: Reservation, served: BudgetedCall | None = None) -> None:
        PublishCall.__init__(self)
        self.reservation, self.served, self._permissions = reservation, served, PERMISSIONS.get()
        self._outcome: CallOutcome
        self._answered: asyncio.Future[None] | None = None

    @property
    def user(self) -> str:
        """See _CountedCaller."""
        return self._permissions.identity.known_user

    def answer(self, outcome: CallOutcome) -> None:
        """See PublishCall."""
        self._outcome = outcome
        if self._answered is not None:
            self._answered.set_result(None)

    async def wait_for_budget(self, deadline: float, limit_s: float, *, only_if_led: bool = False) -> None:
        """If the call would wait for a stalled partition, wait until it is admitted as such. Raises OVERLOADED.

        It is called before the parts are queued. `deadline` and `limit_s` are as for `limited`.
        """
        reservation, stalled, served = self.reservation, self.reservation.limit.stalled, self.served
        key = next((key for key in map(key_of, self.parts) if stalled.would_wait(key, only_if_led=only_if_led)), None)
        if key is None:
            return
        if served is not None and served.is_crowded and stalled.silent_s(key) >= limit_s:
            raise stalled.refusal(key)  # such calls fail anyway by now, and would take all streams of the connection
        memory = _memory_of(reservation, self.parts)
        admitted = reservation.queue_as_stalled(key, self.user, memory, only_if_led=only_if_led)
        if served is not None:
            served.count_as_stalled()
        if not admitted.done():
            await self._wait_in_queue(admitted, deadline)
            deadline = limited(deadline, limit_s)
            for part in self.parts:
                part.deadline = deadline

    async def _wait_in_queue(self, admitted: asyncio.Future[bool], deadline: float) -> None:
        """Meanwhile gRPC leaves large calls for the same topic unread, which is the backpressure on unary calls."""
        head = pb.PublishRequest(topic=self.parts[0].topic.name).SerializeToString()
        with nullcontext() if self.served is None else self.served.holding_back(head):
            await asyncio.wait((admitted,), timeout=min(in_flight_limit.PATIENCE_S, deadline - loop_s()))
        await self.reservation.leave_queue(admitted)

    async def response(self) -> pb.PublishResponse:
        """Return the response of a call that has entered. Raises PenstockError."""
        if self.parts:
            self._answered = _LeavingFuture(self)
            try:
                await self._answered
            finally:
                self._answered = None  # it refers to this call
        if isinstance(outcome := self._outcome, PenstockError):
            raise PenstockError(outcome.reason, outcome.message, outcome.metadata)
        return outcome


class _LeavingFuture(asyncio.Future[None]):
    """The wait of a call, which leaves as soon as its task is cancelled: that task runs only in a later iteration."""

    __slots__ = ("_call",)

    def __init__(self, call: PublishCall) -> None:
        super().__init__()
        self._call = call

    def cancel(self, msg: object = None) -> bool:
        self._call.leave()
        return super().cancel(msg)


class _CountedCaller(Protocol):
    """A call or a forwarded batch, as it counts at this node."""

    reservation: Reservation
    user: str
    """Empty if the caller is not known."""
    served: BudgetedCall | None
    """What holds its request in gRPC's memory."""


class PublishSender:
    """The calls and forwarded batches that count in one limit, as a `stalled_writes.Sender`."""

    def __init__(self, limit: InFlightLimit, *accumulators: PublishBatchAccumulator) -> None:
        self._limit, self._accumulators = limit, accumulators

    def awaited(self) -> set[Key]:
        """See Sender."""
        return {(part.topic.topic_id, part.partition) for one in self._accumulators for part in one.parts()}

    def on_check(self, stalled: set[Key]) -> None:
        """See Sender."""
        waiting = {part.caller: part for one in self._accumulators for part in one.parts() if key_of(part) in stalled}
        for caller, part in waiting.items():
            self._transfer(cast("_CountedCaller", caller), part)

    def _transfer(self, caller: _CountedCaller, part: PublishPart) -> None:
        reservation = caller.reservation
        if reservation.limit is self._limit and reservation.is_in_limit:
            memory = _memory_of(reservation, caller.parts if isinstance(caller, PublishCall) else [part])
            if reservation.transfer(key_of(part), caller.user, memory) and caller.served is not None:
                caller.served.count_as_stalled()

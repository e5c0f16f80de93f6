"""Deliberate bugs in what the client tells its application; the rules of `history`, or the clients, must notice each.

(Those in its retries are in the table of the whole system.)
"""

from typing import Any

from penstock.client import PenstockError, RequestTimeoutError
from penstock.client.admin.calls import AdminCaller
from penstock.client.consumer.cursor import NO_EPOCH, PartitionCursor
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.network import retry
from penstock.client.producer.accumulator import PendingBatch
from penstock.client.producer.deliveries import DeliveryReporter
from penstock.client.producer.sequencing import BatchSendResult, InFlightBatchWindow
from penstock.client.records import Delivery
from penstock.protocol.reasons import Reason
from penstock.v1 import producer_service_pb2 as pb
from tests.mutation import Mutant, failures
from tests.simulation.cluster.world import World


def _mutant(name, rule, what, *patch, budget=60, first_seed=0):
    worlds = failures(lambda seed: World(seed).run())
    return Mutant(name, rule, what, (patch,), worlds=worlds, budget=budget, first_seed=first_seed)


# ---- the producer


def _lost_is_appended(self: Any, error: PenstockError, now_ms: float, last_read: int | None = None) -> list[Any]:
    lost = [flight for flight in self.flights if flight.attempt is not None]
    for flight in lost:
        self.flights.remove(flight)
    return [BatchSendResult(flight.batch, None, None) for flight in lost]


def _refusals_are_final(self: Any, attempt: int, error: PenstockError, now_ms: float) -> list[Any]:
    flight = self._landed(attempt)
    if flight is None:
        return []
    self.flights.remove(flight)
    return [BatchSendResult(flight.batch, None, error)]


def _never_given_up(self: Any, now_ms: float, trouble: PenstockError | None = None, stopped_ms: int = 0) -> list[Any]:
    return []


def _one_offset_a_batch(_: Any, batch: PendingBatch, answer: pb.BatchAppended, *, append_time: bool) -> None:
    for waiter, stamp in zip(batch.waiters, batch.stamps, strict=True):
        delivery = Delivery(batch.lane.topic, batch.lane.partition, answer.base_offset, stamp)
        if callable(waiter):
            waiter(delivery, None)
        elif waiter is not None and not waiter.done():
            waiter.set_result(delivery)


def _no_answer_is_a_failure(*_: object, unknown: bool) -> PenstockError:
    return RequestTimeoutError(Reason.NOT_SERVING, "not served")


# ---- the consumer


def _move_keeps_records(self: Any, offset: int) -> list[FetchedBatch]:
    dropped = list(self._fetched)
    self._fetched.clear()
    self._end = self.fetch_offset = offset
    self.last_epoch = self._given_epoch = NO_EPOCH
    self.stopped = False
    self.above_end = self._faults = 0
    return dropped


_rewind = PartitionCursor.rewind


def _rewind_loses_records(self: Any) -> list[FetchedBatch]:
    fetch_offset = self.fetch_offset
    dropped = _rewind(self)
    self.fetch_offset = fetch_offset
    return dropped


# ---- the admin client


async def _version_forgotten(self: Any, rpc: Any, request: Any, returns: Any, *, repeatable: bool) -> Any:
    policy = retry.CallRetryPolicy(self.timeout_ms, write=True, repeatable=repeatable)
    return await self.open_session().caller.call(rpc, request, returns, policy)


MUTANTS = (
    _mutant(
        "client: lost is appended",
        "acknowledgement",
        "a broken stream counts as an acknowledgement",
        InFlightBatchWindow,
        "lost",
        _lost_is_appended,
    ),
    _mutant(
        "client: refusals are final",
        "retries",
        "a retriable refusal reaches the application",
        InFlightBatchWindow,
        "failed",
        _refusals_are_final,
    ),
    _mutant(
        "client: never given up",
        "delivery timeout",
        "nothing is given up at the delivery timeout",
        InFlightBatchWindow,
        "expire",
        _never_given_up,
    ),
    _mutant(
        "client: one offset a batch",
        "acknowledgement",
        "every record of a batch is told the first one's offset",
        DeliveryReporter,
        "_tell_success",
        _one_offset_a_batch,
    ),
    _mutant(
        "client: no answer is a failure",
        "outcome unknown",
        "a call whose answer was lost is reported as failed",
        retry,
        "_given_up",
        _no_answer_is_a_failure,
    ),
    _mutant(
        "client: a seek keeps records",
        "reads",
        "records that were fetched before a seek are given out after it",
        PartitionCursor,
        "move",
        _move_keeps_records,
        first_seed=7,
    ),
    _mutant(
        "client: a pause loses records",
        "reads",
        "what was fetched and not given out when a partition paused is never read",
        PartitionCursor,
        "rewind",
        _rewind_loses_records,
        first_seed=120,
    ),
    _mutant(
        "client: the version is forgotten",
        "read your writes",
        "a read does not name the metadata version that a change was answered with",
        AdminCaller,
        "change",
        _version_forgotten,
        first_seed=100,
    ),
)

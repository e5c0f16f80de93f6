"""Users whom the cluster does not know, or who may not do what they ask for."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from penstock.client import (
    AccessDeniedError,
    Admin,
    Consumer,
    OutcomeUnknownError,
    Producer,
    TopicPartition,
    UnauthenticatedError,
)
from penstock.client.network.failures import fault_of_stream
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.client.reference_server import Cluster, fail, reference_cluster

pytestmark = pytest.mark.long

ERRORS = {Reason.UNAUTHENTICATED: UnauthenticatedError, Reason.ACCESS_DENIED: AccessDeniedError}


class Guard(grpc.aio.ServerInterceptor):
    """Refuses the calls whose method is named, as a node does."""

    def __init__(self) -> None:
        self.refused: set[str] = set()
        self.reason = Reason.UNAUTHENTICATED

    async def intercept_service(self, continuation: Any, call: Any) -> Any:
        handler = await continuation(call)
        if call.method.rpartition("/")[2] not in self.refused:
            return handler

        async def refuse(_: object, context: Any) -> None:
            await fail(context, PenstockError(self.reason, "no user has this token"))

        async def refuse_stream(_: object, context: Any) -> AsyncIterator[bytes]:
            await fail(context, PenstockError(self.reason, "no user has this token"))
            yield b""

        kinds = {
            (False, False): (grpc.unary_unary_rpc_method_handler, refuse),
            (False, True): (grpc.unary_stream_rpc_method_handler, refuse_stream),
            (True, True): (grpc.stream_stream_rpc_method_handler, refuse_stream),
        }
        make, behaviour = kinds[handler.request_streaming, handler.response_streaming]
        return make(behaviour, handler.request_deserializer, handler.response_serializer)


NEVER_MS = 3_600_000
EVERYTHING = {"ListTopics", "GetMetadata", "WatchMetadata", "Produce", "Consume", "InitProducer", "ListOffsets"}


@pytest.fixture
def guard() -> Guard:
    return Guard()


@pytest.fixture
async def guarded(guard: Guard) -> AsyncIterator[Cluster]:
    async with reference_cluster(1, None, guard) as cluster:
        cluster.create("orders")
        yield cluster


@pytest.mark.parametrize("reason", ERRORS)
async def test_an_unknown_user_is_told_by_each_client(guard: Guard, guarded: Cluster, reason: Reason) -> None:
    guard.refused, guard.reason = EVERYTHING, reason
    bootstrap, error = guarded.bootstrap(), ERRORS[reason]
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer, Consumer(bootstrap) as consumer:
        with pytest.raises(error, match="no user has this token"):
            await admin.list_topics()
        with pytest.raises(error, match="no user has this token"):
            await producer.send_and_wait("orders", b"x")
        with pytest.raises(error, match="no user has this token"):
            await consumer.assign([TopicPartition("orders", 0)], "earliest")


@pytest.mark.parametrize("reason", ERRORS)
async def test_a_reader_whose_rights_end_is_told(guard: Guard, guarded: Cluster, reason: Reason) -> None:
    """But not by the first refusal: its token may have expired, and the next one is there already."""
    guarded.log("orders").append(build([NewRecord(None, b"x", 1)]))
    async with Consumer(guarded.bootstrap(), topics="orders") as consumer:
        assert (await anext(consumer)).value == b"x"
        guard.refused, guard.reason = {"Consume"}, reason
        guarded.brokers[1].cut_streams()
        with pytest.raises(ERRORS[reason], match="failed 8 times in a row; the last time: no user has this token"):
            await anext(consumer)


async def test_a_reader_is_told_although_grpc_loses_most_refusals(
    guard: Guard, guarded: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As grpcio 1.76 does when the refusal comes during a write."""
    lost = PenstockError(Reason.INTERNAL, "INTERNAL: Internal error from Core")
    refusals = [UnauthenticatedError(Reason.UNAUTHENTICATED, "no user has this token")]

    def fault_of(failure: Any) -> PenstockError | None:
        return fault_of_stream(failure) and (refusals.pop() if refusals else lost)

    monkeypatch.setattr("penstock.client.consumer.consume_stream.fault_of_stream", fault_of)
    monkeypatch.setattr("penstock.client.consumer.fetcher.MAX_FAULTS", 3)
    guard.refused = {"Consume"}
    async with Consumer(guarded.bootstrap(), topics="orders") as consumer:
        with pytest.raises(UnauthenticatedError, match="the last time: no user has this token"):
            await anext(consumer)


async def test_a_reader_is_told_if_each_refusal_comes_before_it_has_named_its_partitions(
    guard: Guard, guarded: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(*_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr("penstock.client.consumer.consume_stream.LeaderConsumeStream._write", never)
    monkeypatch.setattr("penstock.client.consumer.fetcher.MAX_FAULTS", 3)
    guard.refused = {"Consume"}
    async with Consumer(guarded.bootstrap(), topics="orders") as consumer, asyncio.timeout(60):
        with pytest.raises(UnauthenticatedError, match="no user has this token"):
            await anext(consumer)


@pytest.mark.parametrize("reason", ERRORS)
async def test_a_writer_is_told_at_once_and_for_certain(guard: Guard, guarded: Cluster, reason: Reason) -> None:
    """Only the streams of writers are refused: a gateway, or a node that has learned of a change before the others."""
    guard.refused, guard.reason = {"Produce"}, reason
    async with Producer(guarded.bootstrap(), linger_ms=0, delivery_timeout_ms=NEVER_MS) as producer:
        for _ in range(3):
            with pytest.raises(ERRORS[reason], match="no user has this token"):
                await producer.send_and_wait("orders", b"never")
        guard.refused = set()
        assert (await producer.send_and_wait("orders", b"x")).offset == 0


async def test_a_writer_that_cannot_learn_the_new_leader_is_told_why(guard: Guard) -> None:
    async with reference_cluster(2, None, guard) as cluster:
        cluster.create("orders")
        async with Producer(cluster.bootstrap(), linger_ms=0, delivery_timeout_ms=NEVER_MS) as producer:
            await producer._session.metadata.topic("orders", 60_000)
            guard.refused = EVERYTHING
            await cluster.brokers[1].stop()
            # If the producer has not noticed yet that its connection has ended, it has sent the batch.
            with pytest.raises((UnauthenticatedError, OutcomeUnknownError), match="no user has this token"):
                await producer.send_and_wait("orders", b"never")

"""A request with many fields is counted in slices, between which the event loop does other work."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from itertools import groupby
from typing import Any

import grpc
import pytest

from penstock.node.network.budget import TURN_US, ConnectionAccount, NodeBudget
from penstock.node.network.loop_grpc.memory import CallMemory
from penstock.node.network.loop_grpc.server import SharedLimits
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.server import new_server
from penstock.protocol import object_count
from penstock.protocol.calls import from_call
from penstock.protocol.reasons import Reason
from penstock.v1.producer_service_pb2 import ProduceRequest, PublishRequest
from tests.nghttp2 import LIBRARIES, needs_nghttp2

SERVICE = "penstock.v1.ProducerService"
MOST_OBJECTS = 10_000
FIELD = b"\xf8\x07\x01"
"""An unknown field. Its tag is long, so `_field` reads it."""


async def publish(request: PublishRequest, _: Any) -> bytes:
    return request.topic.encode()


async def produce(_: Any, context: Any) -> None:
    while (request := await context.read()) is not grpc.aio.EOF:
        await context.write(b"%d" % request.ByteSize())


async def produce_by_iterator(requests: Any, _: Any) -> AsyncIterator[bytes]:
    async for request in requests:
        yield b"%d" % request.ByteSize()


@contextlib.asynccontextmanager
async def serving(library: str, stream: Any = produce) -> AsyncIterator[grpc.aio.Channel]:
    server: Any = new_server((RequestReader(MOST_OBJECTS),), on_loop=library == "nghttp2")
    if library == "nghttp2":
        server.share_limits(SharedLimits(NodeBudget(), lambda _: True, CallMemory(64 << 20, 64 << 20), 100))
    methods = {
        "Publish": grpc.unary_unary_rpc_method_handler(publish, PublishRequest.FromString),
        "Produce": grpc.stream_stream_rpc_method_handler(stream, ProduceRequest.FromString),
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, methods),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with asyncio.timeout(60), grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            yield channel
    finally:
        await server.stop(None)


class FieldsByTurn:
    """Notes in which turn of the event loop each FIELD is counted."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._turn, self._is_due, self._turns = 0, False, []
        self._field = object_count._field
        monkeypatch.setattr(object_count, "_field", self._note)

    def _note(self, data: bytes, at: int) -> Any:
        self._turns.append(self._turn)
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._next_turn)
        return self._field(data, at)

    def _next_turn(self) -> None:
        self._turn, self._is_due = self._turn + 1, False

    @property
    def counts(self) -> list[int]:
        return [len(list(fields)) for _, fields in groupby(self._turns)]


@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_turn_counts_only_some_fields_of_a_request(library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    fields = FieldsByTurn(monkeypatch)
    async with serving(library) as channel:
        request = PublishRequest(topic="t").SerializeToString() + FIELD * 150_000
        assert await channel.unary_unary(f"/{SERVICE}/Publish")(request) == b"t"
    assert sum(fields.counts) == 150_000
    assert max(fields.counts) < 70_000


@pytest.mark.parametrize("stream", [produce, produce_by_iterator])
@pytest.mark.parametrize("library", LIBRARIES)
async def test_so_it_is_on_a_stream_whose_requests_keep_their_order(
    library: str, stream: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields, requests = FieldsByTurn(monkeypatch), [FIELD, FIELD * 100_000, FIELD * 2]
    async with serving(library, stream) as channel:
        sizes = [int(size) async for size in channel.stream_stream(f"/{SERVICE}/Produce")(iter(requests))]
    assert sizes == [len(request) for request in requests]
    assert max(fields.counts) < 70_000


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(
    ("data", "reason"),
    [(b"\x1a\0" * (MOST_OBJECTS + 1), Reason.REQUEST_TOO_LARGE), (FIELD * 20_000 + b"\x0a", Reason.INVALID_ARGUMENT)],
    ids=["too many", "malformed"],
)
async def test_a_request_is_refused_in_a_later_slice_too(library: str, data: bytes, reason: Reason) -> None:
    async with serving(library) as channel:
        with pytest.raises(grpc.RpcError) as refused:
            await channel.unary_unary(f"/{SERVICE}/Publish")(data)
    assert from_call(refused.value).reason is reason


@needs_nghttp2
async def test_a_connection_pays_for_counting_a_refused_request(monkeypatch: pytest.MonkeyPatch) -> None:
    spent, spend = [], ConnectionAccount.spend
    monkeypatch.setattr(ConnectionAccount, "spend", lambda self, us: (spent.append(us), spend(self, us)))
    async with serving("nghttp2") as channel:
        with pytest.raises(grpc.RpcError):
            await channel.unary_unary(f"/{SERVICE}/Publish")(b"\x78\x01" * 17 * MOST_OBJECTS)
    assert sum(spent) > 2 * TURN_US

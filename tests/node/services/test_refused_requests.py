"""What a node refuses it forgets at once. Its garbage collector runs rarely, so cycles would fill the memory."""

import gc
from types import SimpleNamespace

import grpc
import pytest
from google.protobuf.message import Message

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.services.records.producer_service import ProduceStreamHandler, read_request
from penstock.node.services.rpc.status import ErrorStatusInterceptor
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import common_pb2
from penstock.v1.producer_service_pb2 import ProduceResponse
from tests.node.requests.locators import lone_locator

pytestmark = pytest.mark.long

LARGE = 1_000_000


def size_of(value):
    if isinstance(value, Message):
        return value.ByteSize()
    return len(value) if isinstance(value, bytes) else 0


@pytest.fixture
def left():
    """Return the large values that only a garbage collection would free."""
    gc.collect()
    gc.disable()
    gc.set_debug(gc.DEBUG_SAVEALL)

    def found():
        gc.collect()
        values = [value for owner in gc.garbage for value in gc.get_referents(owner)]
        return [type(value) for value in values if size_of(value) >= LARGE]

    yield found
    gc.set_debug(0)
    gc.garbage.clear()
    gc.enable()


async def refuse(request, context):
    payload = request + b"!"
    raise PenstockError(Reason.OVERLOADED, f"not {len(payload)} bytes")


async def refuse_all(request, context):
    await refuse(request, context)
    yield b""


@pytest.mark.parametrize(("kind", "handler"), [("unary_unary", refuse), ("unary_stream", refuse_all)])
async def test_a_refused_call_leaves_nothing_large(kind, handler, left):
    service = getattr(grpc, f"{kind}_rpc_method_handler")(handler)
    server = grpc.aio.server(interceptors=(ErrorStatusInterceptor(),))
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("t.T", {"Call": service}),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = getattr(channel, kind)("/t.T/Call")(bytes(LARGE))
        with pytest.raises(grpc.aio.AioRpcError):
            await (call if kind == "unary_unary" else call.read())
        del call
    await server.stop(None)
    assert left() == []


class Stream:
    """A client that sends one large batch."""

    def __init__(self):
        batch = twin.PartitionBatch(batch_number=1, topic_id=b"t" * 16, batch=bytes(LARGE))
        self.requests = [
            grpc.aio.EOF,
            read_request(twin.ProduceRequest(acks=common_pb2.ACKS_ALL, batches=[batch]).SerializeToString()),
        ]
        self.results = []

    async def read(self):
        return self.requests.pop()

    async def write(self, response):
        self.results += ProduceResponse.FromString(response).results


@pytest.mark.parametrize(("serves", "reason"), [(False, Reason.NOT_SERVING), (True, Reason.UNKNOWN_TOPIC)])
async def test_a_refused_batch_leaves_nothing_large(serves, reason, left):
    locator = lone_locator(1, SimpleNamespace(image=MetadataImage()), None, lambda: serves)
    stream, unanswered = Stream(), InFlightLimit(LARGE)
    await ProduceStreamHandler(stream, locator, unanswered, NodeLimits(), UNLIMITED.meter("", "")).run()
    (result,) = stream.results
    assert from_status(result.error).reason is reason
    assert unanswered.used == 0
    assert left() == []

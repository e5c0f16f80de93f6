"""Asks other nodes for their stage, and answers them, on the port for peers and with its TLS.

The question is a consensus stream without messages. A running node ends that without an error. One that has not started
refuses every consensus stream, and names its stage in the trailing metadata.
"""

import contextlib
from collections.abc import AsyncIterator, Callable

import grpc

from penstock.internal.v1 import raft_pb2, raft_pb2_grpc
from penstock.node.founding.decision import Stage
from penstock.node.network.tls.credentials import InterNodeTls
from penstock.node.services.rpc.callee_check import at_both_paths
from penstock.node.services.rpc.server import GrpcListener
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import Endpoint
from penstock.protocol.connecting import plain_reason
from penstock.raft.callee import CONSENSUS_PATH, Callee, metadata_for, refusal
from penstock.raft.transport import grpcio_channel

STAGE_KEY = "penstock-stage"
TIMEOUT_S = 10.0
MAX_CALLS = 64
STOP_GRACE_S = 1.0


class NoAnswerError(Exception):
    """The node does not answer, or something else does at its address."""


async def ask(node: Callee, address: Endpoint, tls: InterNodeTls | None) -> Stage:
    """Return the stage of a node. Raises NoAnswerError."""
    async with grpcio_channel(str(address), None if tls is None else tls.channel()) as channel:
        call = raft_pb2_grpc.RaftServiceStub(channel).Exchange(metadata=metadata_for(node), timeout=TIMEOUT_S)
        with contextlib.suppress(grpc.aio.AioRpcError, grpc.aio.InternalError):  # the call's status says why
            await call.wait_for_connection()
            await call.done_writing()
        if await call.code() is grpc.StatusCode.OK:
            return Stage.STARTED
        try:
            return Stage(dict(iter(await call.trailing_metadata())).get(STAGE_KEY))
        except ValueError:
            raise NoAnswerError(plain_reason(await call.details())) from None


class _UnstartedNode(raft_pb2_grpc.RaftServiceServicer):
    def __init__(self, own: Callee, stage: Callable[[], Stage]) -> None:
        self._own, self._stage = own, stage

    async def Exchange(self, _requests: AsyncIterator[raft_pb2.ExchangeRequest], context: Context) -> None:  # type: ignore[override]  # noqa: N802  it sends nothing
        if refused := refusal(self._own, CONSENSUS_PATH, context.invocation_metadata() or ()):
            await context.abort(grpc.StatusCode.UNAVAILABLE, refused.text)
        stage = self._stage().value
        text = f"{self._own} has not started, and its disk is {stage}"
        await context.abort(grpc.StatusCode.UNAVAILABLE, text, ((STAGE_KEY, stage),))


@contextlib.asynccontextmanager
async def answering(
    own: Callee, address: Endpoint, tls: InterNodeTls | None, stage: Callable[[], Stage]
) -> AsyncIterator[None]:
    """Tell other nodes the stage of this one, which has not started. Raises ListenError."""
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)], maximum_concurrent_rpcs=MAX_CALLS)
    raft_pb2_grpc.add_RaftServiceServicer_to_server(_UnstartedNode(own, stage), at_both_paths(server))
    listener = GrpcListener(server, address, "listen.peer", tls)
    await listener.start()
    try:
        yield
    finally:
        await listener.stop(STOP_GRACE_S)

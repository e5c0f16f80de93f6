"""A refusal of a stream that crosses a write. gRPC then loses its status: see `penstock.protocol.stream_status`."""

import contextlib
from unittest import mock

import grpc

from penstock.protocol.errors import PenstockError, to_status
from penstock.raft.callee import DETAILS_KEY


@contextlib.asynccontextmanager
async def refusing_during_a_write(refusal: PenstockError | None):
    """Yield the address of a server that ends each stream with this error, or that has no service.

    The first write of each stream crosses that end, which by itself is rare for a single write.
    """

    async def refuse(_, context):
        details = ((DETAILS_KEY, to_status(refusal).SerializeToString()),)
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, refusal.message, details)

    class Handlers(grpc.GenericRpcHandler):
        def service(self, _):
            return refusal and grpc.stream_stream_rpc_method_handler(refuse)

    async def write(call, _):
        """Do what the library does when its core fails a write."""
        await call.code()
        call._cython_call.set_internal_error("the write has failed")
        await call._raise_for_status()

    server = grpc.aio.server(handlers=[Handlers()])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        with mock.patch("grpc.aio._call.StreamStreamCall.write", write):
            yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)

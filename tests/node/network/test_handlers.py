"""An interceptor's check stands before every kind of gRPC method."""

import grpc
import pytest

from penstock.node.network.handlers import guarded

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", ["unary_unary", "unary_stream", "stream_unary", "stream_stream"])
async def test_a_refused_call_does_not_reach_its_method(kind: str) -> None:
    async def serve(request, context):
        return b"secret"

    async def refuse(context):
        raise PermissionError

    handler = guarded(getattr(grpc, f"{kind}_rpc_method_handler")(serve), refuse)
    with pytest.raises(PermissionError):
        await getattr(handler, kind)(b"", None)

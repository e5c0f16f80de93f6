"""When a node does not pass a call on. tests/cluster/network/test_one_address.py has the calls that it does."""

from types import SimpleNamespace

import grpc
import pytest

from penstock.node.services.rpc.addressee_forwarding import AddresseeForwardingInterceptor
from penstock.node.services.rpc.interceptors import RpcHandlerCallDetails
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.cluster_service_pb2 import ListLogsRequest


async def test_an_older_node_is_not_called_because_its_channel_would_count_as_a_strangers():
    locator = SimpleNamespace(image=SimpleNamespace(nodes={2: SimpleNamespace(supported_level=15, fenced=False)}))
    interceptor = AddresseeForwardingInterceptor(1, locator, forwarder=None, runs=lambda _: True)

    async def own_handler(_):
        return grpc.unary_unary_rpc_method_handler(lambda *_: pytest.fail("node 1 has answered for node 2"))

    details = RpcHandlerCallDetails("/penstock.v1.ClusterService/ListLogs")
    handler = await interceptor.intercept_service(own_handler, details)
    context = SimpleNamespace(invocation_metadata=lambda: (("penstock-node-id", "2"), ("penstock-forward", "true")))
    with pytest.raises(PenstockError, match="node 2 is too old") as refusal:
        await handler.unary_unary(ListLogsRequest(), context)
    assert refusal.value.reason is Reason.UNSUPPORTED

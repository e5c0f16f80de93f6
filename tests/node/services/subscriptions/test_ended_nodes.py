"""What Acknowledge answers when the node that serves the stream cannot be reached."""

from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from penstock.node.services.subscriptions import service as service_module
from penstock.node.services.subscriptions.service import SubscriptionService
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        ({2: SimpleNamespace(fenced=False)}, Reason.NOT_SERVING),
        ({2: SimpleNamespace(fenced=True)}, Reason.SUBSCRIPTION_ENDED),
        ({}, Reason.SUBSCRIPTION_ENDED),
    ],
    ids=["silent", "replaced", "removed"],
)
async def test_a_stream_has_ended_once_its_node_was_replaced(
    nodes: dict[int, Any], reason: Reason, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOT_SERVING means: repeat the call. Who did that for as long as the node is down would read nothing."""
    monkeypatch.setattr(service_module, "CONNECT_S", 0.01)
    config: Any = SimpleNamespace(node_id=1)
    locator: Any = SimpleNamespace(image=SimpleNamespace(nodes=nodes))
    async with grpc.aio.insecure_channel("127.0.0.1:1") as channel:  # nobody listens there
        unused: Any = None
        made = SubscriptionService(config, locator, unused, unused, forwarder_over(lambda _: channel))
        context: Any = SimpleNamespace(time_remaining=lambda: None)
        with pytest.raises(PenstockError) as refused:
            await made.acknowledge(pb.AcknowledgeRequest(position="billing:2:abc:1"), context)
    assert refused.value.reason is reason


async def test_an_acknowledgement_that_was_sent_may_have_been_committed() -> None:
    async def unanswered(*_: Any, **__: Any) -> None:
        raise PenstockError(Reason.OUTCOME_UNKNOWN, "the connection has broken")

    channel = SimpleNamespace(get_state=lambda: grpc.ChannelConnectivity.READY, unary_unary=lambda *_: unanswered)
    config, locator = SimpleNamespace(node_id=1), SimpleNamespace(image=SimpleNamespace(nodes={}))
    made = SubscriptionService(config, locator, None, None, forwarder_over(lambda _: channel))
    context = SimpleNamespace(time_remaining=lambda: None)
    with pytest.raises(PenstockError) as refused:
        await made.acknowledge(pb.AcknowledgeRequest(position="billing:2:abc:1"), context)
    assert refused.value.reason is Reason.OUTCOME_UNKNOWN

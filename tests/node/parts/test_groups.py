"""How the parts of groups are connected to their node."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from tests.node.cluster.forwarders import forwarder_over


async def test_a_topic_of_offsets_that_is_made_and_not_shown_in_time_is_metadata_that_is_behind() -> None:
    async def ensure(name: str, timeout_s: float) -> pb.EnsureInternalTopicResponse:
        del name, timeout_s
        return pb.EnsureInternalTopicResponse(metadata_version=7)

    parts: Any = SimpleNamespace(
        config=SimpleNamespace(node_id=1, limits=NodeLimits()),
        view=MetadataCache(),
        replicas=None,
        locator=SimpleNamespace(check_serving=lambda: None),
        controller=SimpleNamespace(ensure_internal_topic=ensure),
        wall=None,
        registrar=None,
    )
    groups = ConsumerGroupSubsystem(parts, forwarder_over(lambda _: None))
    with pytest.raises(PenstockError) as caught:
        await groups.coordinators.ensure_topic("g", 0.01)
    assert caught.value.reason is Reason.METADATA_BEHIND

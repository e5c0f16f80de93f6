"""How coordinators get their internal topic."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.node.coordinators.internal_log.local_coordinators import create_internal_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import OFFSETS_TOPIC
from penstock.raft.metadata.view import MetadataCache


async def test_a_topic_of_offsets_that_is_made_and_not_shown_in_time_is_metadata_that_is_behind() -> None:
    async def ensure(name: str, timeout_s: float) -> pb.EnsureInternalTopicResponse:
        del name, timeout_s
        return pb.EnsureInternalTopicResponse(metadata_version=7)

    controller: Any = SimpleNamespace(ensure_internal_topic=ensure)
    with pytest.raises(PenstockError) as caught:
        await create_internal_topic(controller, MetadataCache(), OFFSETS_TOPIC, 0.01)
    assert caught.value.reason is Reason.METADATA_BEHIND

"""A controller with a consensus of one node, and helpers for tests."""

import random

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller import Controller
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.fake_consensus import FakeConsensus
from tests.raft.metadata.metadata_world import CLUSTER, id16
from tests.waiting import until

T = 60.0


class ControllerDriver:
    """Its clock does not move by itself."""

    def __init__(self, preferred_leader_delay_ms: int = 10_000, **limited: int) -> None:
        self.view = MetadataCache()
        self.raft = FakeConsensus(self.view)
        self.now_ms = 0
        self.refusing: set[int] = set()
        times = {"session_timeout_ms": 1_500, "preferred_leader_delay_ms": preferred_leader_delay_ms}
        limits = NodeLimits(**times | limited)
        self.controller = Controller(
            self.raft,
            self.view,
            limits,
            self.refuses,
            random.Random(7),
            clock=lambda: self.now_ms,
            links=None,
            has_served=lambda: False,
        )
        self.loop_ms = 0
        """The event loop's time for the controller. It is fixed, so a slow test machine extends no session."""
        self.controller._loop_ms = lambda: self.loop_ms  # type: ignore[method-assign]  # the real one uses the event loop's time

    async def refuses(self, node_id: int) -> bool:
        return node_id in self.refusing

    async def rule(self, nodes: int = 3) -> None:
        """Take over, and let nodes register."""
        await self.controller.start()
        self.raft.lead(self.raft.term + 1)
        await until(lambda: self.controller.is_active and self.view.image.feature_level > 0)
        for node_id in range(1, nodes + 1):
            await self.register(node_id)

    async def register(self, node_id: int, follows: int | None = None, **fields: object) -> pb.RegisterResponse:
        """Register a node. `follows`: the node_epoch that it names; by default its present one."""
        if follows is None:
            follows = getattr(self.view.image.nodes.get(node_id), "node_epoch", 0)
        request = pb.RegisterRequest(registration=registration(node_id, **fields), previous_node_epoch=follows)
        return await self.controller.register(request, T)

    async def create(self, name: str = "orders", **fields: object) -> v1.CreateTopicResponse:
        request = v1.CreateTopicRequest(name=name, **fields)  # type: ignore[arg-type]
        return (await self.controller.create_topic(pb.CreateTopicRequest(request=request), T)).response

    async def alter(self, name: str = "orders", **fields: object) -> v1.AlterTopicResponse:
        request = v1.AlterTopicRequest(name=name, **fields)  # type: ignore[arg-type]
        return (await self.controller.alter_topic(pb.AlterTopicRequest(request=request), T)).response

    async def add(self, name: str = "orders", **fields: object) -> v1.AddPartitionsResponse:
        request = v1.AddPartitionsRequest(name=name, **fields)  # type: ignore[arg-type]
        return (await self.controller.add_partitions(pb.AddPartitionsRequest(request=request), T)).response

    async def delete(self, **fields: object) -> v1.DeleteTopicResponse:
        request = v1.DeleteTopicRequest(**fields)  # type: ignore[arg-type]
        return (await self.controller.delete_topic(pb.DeleteTopicRequest(request=request), T)).response


def registration(node_id: int, **fields: object) -> metadata.Registration:
    address = metadata.NodeAddress(host=f"node{node_id}", port=9092)
    values: dict[str, object] = {
        "node_id": node_id,
        "cluster_id": CLUSTER,
        "store_id": id16(f"store-{node_id}"),
        "start_ids": [id16(f"start-{node_id}")],
        "client_address": address,
        "peer_address": address,
        "durability": common.DURABILITY_COMMIT,
        "version": "1",
        "supported_level": SUPPORTED_LEVEL,
        "journal_id": id16(f"journal-{node_id}"),
        "may_vote": True,
    }
    return metadata.Registration(**(values | fields))  # type: ignore[arg-type]


async def refusal(work: object) -> PenstockError:
    """Return the error of a request that must fail."""
    with pytest.raises(PenstockError) as raised:
        await work  # type: ignore[misc]
    return raised.value

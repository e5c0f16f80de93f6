"""`penstock group` shows the members of groups that assign the work themselves, whichever node it asks."""

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from tests.cluster.conftest import CALM
from tests.kafka.access.raw_client import RawClient
from tests.kafka.clients.programs import until

pytestmark = pytest.mark.long

GROUP = "streams"


@pytest.fixture(scope="module")
def kafka_limits():
    """No coordinator moves: the member has one connection."""
    return CALM


def test_a_group_with_members_is_not_empty(kafka: DevCluster) -> None:
    with RawClient(kafka.plan.nodes[0].kafka_port) as any_node:
        until(lambda: any_node.call("FindCoordinator", 3, key=GROUP).error_code == 0)
        port = any_node.call("FindCoordinator", 3, key=GROUP).port
    times = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 60_000}
    asked = {"group_id": GROUP, "protocol_type": "consumer", "protocols": [("stream", b"x")], **times}
    with RawClient(port) as member:
        joins = []
        until(lambda: joins.append(member.call("JoinGroup", 3, client_id="app", **asked)) or not joins[-1].error_code)
        own = {"group_id": GROUP, "member_id": joins[-1].member_id}
        assert member.call("SyncGroup", 2, generation_id=joins[-1].generation_id, **own).error_code == 0
        for node in kafka.plan.nodes:
            with grpc.insecure_channel(node.client) as channel:
                groups = GroupServiceStub(channel)
                until(lambda groups=groups: listed(groups, pb.GROUP_STATE_STABLE) == [(GROUP, 1)])
                until(lambda groups=groups: listed(groups, pb.GROUP_STATE_EMPTY) == [])  # a node waits 2 s for others
                described = groups.DescribeGroup(pb.DescribeGroupRequest(group_id=GROUP))
                assert described.group.state == pb.GROUP_STATE_STABLE
                assert [(one.member_id, one.client_id) for one in described.members] == [(own["member_id"], "app")]
        assert member.call("LeaveGroup", 2, **own).error_code == 0
    with grpc.insecure_channel(kafka.plan.nodes[0].client) as channel:
        until(lambda: listed(GroupServiceStub(channel), pb.GROUP_STATE_EMPTY) == [(GROUP, 0)])


def listed(groups: GroupServiceStub, state: int) -> list[tuple[str, int]]:
    return [(one.group_id, one.members) for one in groups.ListGroups(pb.ListGroupsRequest(states=[state])).groups]

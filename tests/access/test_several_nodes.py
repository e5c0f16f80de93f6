"""Calls that a node passes on to another one: the node that was asked judges them, once, and writes them down."""

import json
import shutil
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import grpc
import pytest

from penstock.cli.settings import Settings
from penstock.client import Admin, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.call_rules import RULES
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.protocol.callee import FORWARD_KEY, NODE_ID_KEY
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import cluster_service_pb2 as nodes
from penstock.v1 import topic_service_pb2 as topics
from penstock.v1.queue_service_pb2 import AlterQueueRequest, CreateQueueRequest, PauseQueueRequest, ResumeQueueRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from penstock.v1.quota_service_pb2 import AlterPrefixQuotaRequest
from penstock.v1.quota_service_pb2_grpc import QuotaServiceStub
from tests.access import grpc_requests
from tests.access.callers import Caller
from tests.access.clients import as_user
from tests.access.grpc_call import GrpcCall
from tests.access.table import GRPC, Row, full_name, rows
from tests.access.test_every_call import with_rights
from tests.access.world import World
from tests.commands import run_command
from tests.mirror.cluster.mirror_calls import setting
from tests.nodes import formatted, running
from tests.relay import relay
from tests.waiting import wait_until

pytestmark = pytest.mark.long

HOST = "127.0.0.9"
"""From where the users call. The nodes call each other from 127.0.0.1."""
PASSED_ON = {
    "AccessService/AlterUser",
    "GroupService/CommitOffsets",
    "GroupService/DeleteGroup",
    "GroupService/DeleteOffsets",
    "GroupService/DescribeGroup",
    "GroupService/ResetOffsets",
    "KeyService/AppendToKey",
    "KeyService/GetKeys",
    "ProducerService/Publish",
    "TopicService/AddPartitions",
    "TopicService/CreateTopic",
    "TransactionService/InitTransactions",
}
"""To the leader of a partition, to a coordinator, or to the controller."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    """Three nodes that enforce access rights. Their ports for clients are behind relays."""
    plan = make_plan(free_ports(6), security={"access_control": "on"})
    made = formatted(tmp_path_factory.mktemp("several"), plan)
    (made.home / "token").write_text(name_administrator(made.data_dir(1), "root", wall_ms()))
    with running(made):
        yield made
    if not request.session.testsfailed:
        shutil.rmtree(made.home)


@pytest.fixture(scope="module")
def channels(cluster: DevCluster) -> Iterator[dict[int, Any]]:
    """A connection to each node, from HOST."""
    with ExitStack() as stack:
        ports = {node.node_id: stack.enter_context(relay(node.client_port, HOST)) for node in cluster.plan.nodes}
        yield {
            node_id: stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}")) for node_id, port in ports.items()
        }


@pytest.fixture(scope="module")
def root(cluster: DevCluster, channels: dict[int, Any]) -> Caller:
    caller = Caller(channels[1], (cluster.home / "token").read_text())
    caller.wait_until_known()
    return caller


def audited(cluster: DevCluster, user: str) -> dict[int, list[dict[str, Any]]]:
    """What each node has written down about a user."""
    found = {}
    for node_id in cluster.node_ids:
        lines = map(json.loads, (cluster.data_dir(node_id) / "audit.log").read_text().splitlines())
        found[node_id] = [line for line in lines if line.get("user") == user]
    return {node_id: lines for node_id, lines in found.items() if lines}


def ask(row: Row, caller: Caller, request: Any) -> None:
    """Call, again as long as a coordinator or leader is missing."""
    while True:
        call = GrpcCall(caller.channel, full_name(row))
        try:
            call.ask(request, caller.metadata)
        except PenstockError as error:
            if error.outcome is not Outcome.RETRIABLE:
                raise
        else:
            return


@pytest.mark.parametrize("row", [row for row in rows(GRPC) if row.call in PASSED_ON], ids=lambda row: row.call)
def test_each_call_is_judged_once_by_the_node_that_was_asked(
    row: Row, root: Caller, channels: dict[int, Any], cluster: DevCluster
) -> None:
    name, friends = row.call.partition("/")[2], f"friend of {row.call}"
    for node_id, channel in channels.items():
        world = World(root, None)  # type: ignore[arg-type]  # these calls need no schema registry
        request, user = grpc_requests.REQUESTS[row.call](world), f"without-{world.mark}"
        token = root.user(user).token  # works at the other nodes at once, and so do the rights below
        with pytest.raises(PenstockError) as refused:
            ask(row, Caller(channel, token), request)
        assert refused.value.reason is Reason.ACCESS_DENIED
        assert refused.value.metadata["user"] == user
        ((asked, (line,)),) = audited(cluster, user).items()
        assert (asked, line["event"], line["host"], line["call"]) == (node_id, "refusal", HOST, name)

        (friend,) = with_rights(root, row, world)
        ask(row, Caller(channel, friend.token), request)
    noted = {
        node_id: [(line["event"], line["host"]) for line in lines if line.get("outcome", "ok") == "ok"]
        for node_id, lines in audited(cluster, friends).items()
    }
    is_change = RULES[full_name(row)].is_change
    event = "dry run" if getattr(request, "validate_only", False) else "change"
    assert noted == ({node_id: [(event, HOST)] for node_id in cluster.node_ids} if is_change else {})


def new_lines(cluster: DevCluster, user: str, call: str) -> list[tuple[int, dict[str, Any]]]:
    """The lines of a user's calls that have succeeded, each with the node that has it."""
    lines = ((node_id, line) for node_id, lines in audited(cluster, user).items() for line in lines)
    return [(node_id, line) for node_id, line in lines if (line["call"], line.get("outcome")) == (call, "ok")]


def test_a_call_for_a_specific_node_is_described_by_the_node_that_passes_it_on(
    root: Caller, channels: dict[int, Any], cluster: DevCluster
) -> None:
    created = topics.CreateTopicRequest(name="far", assignments=[{"replicas": [2]}])
    topic_id = root.persistently(root.topics.CreateTopic, created).topic.topic_id
    root.publish("far")
    user = Caller(channels[3], root.user("remote", administrator=True).token)
    user.metadata += [(NODE_ID_KEY, "2"), (FORWARD_KEY, "true")]
    user.persistently(user.cluster.GiveUpRecords, nodes.GiveUpRecordsRequest(topic_id=topic_id, force=True))
    trims = [{"topic_id": topic_id, "everything": True}, {"topic_id": topic_id, "partition": 7, "everything": True}]
    user.persistently(user.topics.TrimPartitions, topics.TrimPartitionsRequest(partitions=trims))

    ((node_id, line),) = new_lines(cluster, "remote", "GiveUpRecords")
    assert (node_id, line["host"], line["forwarded_to"]) == (3, HOST, 2)
    assert line["details"] == [{"topic": "far", "partition": 0, "force": True, "given_up": []}]
    assert line["settings"] == [{"name": "force", "partition": "0 of 'far'", "new": True}]
    ((node_id, line),) = new_lines(cluster, "remote", "TrimPartitions")
    assert line["details"] == [{"topic": "far", "partition": 0, "everything": True, "start_offset": 1}]


def test_the_holder_of_a_reservation_is_named_everywhere(
    root: Caller, channels: dict[int, Any], cluster: DevCluster
) -> None:
    root.allow("User:monitor", access.OPERATION_DESCRIBE, access.RESOURCE_TYPE_CLUSTER, "kafka-cluster")
    monitor, holder = Caller(channels[2], root.user("monitor").token), f"user 'monitor' at {HOST}"
    reserve = nodes.CheckDowntimeRequest(node_id=3, reserve=True, renew=True)
    wait_until(lambda: monitor.persistently(monitor.cluster.CheckDowntime, reserve).reserved_ms)
    assert new_lines(cluster, "monitor", "CheckDowntime")[-1][1]["details"] == [
        {"node_ids": [3], "reserved": True, "renew": True}
    ]
    other = nodes.CheckDowntimeRequest(node_id=1)
    wait_until(lambda: holder in str(list(root.persistently(root.cluster.CheckDowntime, other).objections)))
    logs = [cluster.log_path(node_id) for node_id in cluster.node_ids]
    wait_until(lambda: any(f"a restart is reserved for nodes [3] by {holder}" in log.read_text() for log in logs))
    root.persistently(root.cluster.ReleaseDowntime, nodes.ReleaseDowntimeRequest(node_id=3))
    assert new_lines(cluster, "root", "ReleaseDowntime")[-1][1]["details"] == [{"node_ids": [3], "reserved": False}]


@pytest.fixture(scope="module")
def team(root: Caller) -> Caller:
    """A user who may do everything with the topics of a prefix."""
    root.allow("User:shop", access.OPERATION_ALL, access.RESOURCE_TYPE_TOPIC, "shop.", prefixed=True)
    return root.user("shop")


def test_a_topic_that_forbids_restarts_is_overruled_through_any_node(root: Caller, team: Caller) -> None:
    created = topics.CreateTopicRequest(name="shop.safe", config={"min_insync_replicas": 3})
    team.persistently(team.topics.CreateTopic, created)
    check = partial(root.persistently, root.cluster.CheckDowntime)
    wait_until(lambda: "waiting does not help" in str(check(nodes.CheckDowntimeRequest(node_id=2, reserve=True))))
    allowing = nodes.CheckDowntimeRequest(node_id=2, reserve=True, renew=True, allow_under_min_isr=True)
    wait_until(lambda: check(allowing).reserved_ms)
    root.persistently(root.cluster.ReleaseDowntime, nodes.ReleaseDowntimeRequest(node_id=2))
    team.persistently(team.topics.DeleteTopic, topics.DeleteTopicRequest(name="shop.safe"))


def test_an_owner_sees_the_sizes_of_its_topics_and_of_no_others(root: Caller, team: Caller) -> None:
    own, other = (
        root.persistently(root.topics.CreateTopic, topics.CreateTopicRequest(name=name)).topic.topic_id
        for name in ("shop.sized", "other.sized")
    )
    root.publish("shop.sized")
    sizes = nodes.ListLogsRequest(topic_ids=[own], sizes_only=True)
    wait_until(lambda: [log.record_count for log in team.call(team.cluster.ListLogs, sizes).logs] == [1])
    for topic_ids, sizes_only in (([own], False), ([], True), ([own, other], True), ([own, bytes(16)], True)):
        request = nodes.ListLogsRequest(topic_ids=topic_ids, sizes_only=sizes_only)
        assert team.refusal(team.cluster.ListLogs, request) is Reason.ACCESS_DENIED


def test_a_team_lists_its_quota_and_the_bytes_of_its_topics(
    root: Caller, team: Caller, cluster: DevCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def listed(noun: str) -> Any:
        options = ["--bootstrap-server", cluster.bootstrap, "--format", "json"]
        done = run_command(capsys, noun, "list", *options, code=None)
        return done.json if done.code == 0 else done.json["error"]["reason"]

    monkeypatch.setattr(Settings, "admin", lambda _: as_user(Admin(cluster.bootstrap, timeout_ms=60_000), team.token))
    root.persistently(root.topics.CreateTopic, topics.CreateTopicRequest(name="shop.weighed"))
    root.publish("shop.weighed")
    with as_user(blocking.Admin(cluster.bootstrap, timeout_ms=60_000), root.token) as admin:
        admin.set_prefix_quota("others.", {"queues": 9})
        assert listed("quota") == "ACCESS_DENIED"
        admin.set_prefix_quota("shop.", {"queues": 5})
        own = {"prefix": "shop.", "limits": {"queues": 5}, "used": {"queues": 0}}
        wait_until(lambda: listed("quota") == {"quotas": [], "prefixes": [own]})
        for prefix in ("others.", "shop."):  # the other tests share this cluster
            admin.remove_prefix_quota(prefix)
        size = max(log.size_bytes for node in admin.list_logs(topics=["shop.weighed"]) for log in node.logs)
    weighed = ("shop.weighed", 3 * size)
    wait_until(lambda: weighed in [(one["name"], one["stored_bytes"]) for one in listed("topic")["topics"]])


@pytest.mark.parametrize("mark", [{"restoring": "backup"}, {"mirror": setting("a")}])
def test_an_owner_may_give_its_topic_a_mark_that_concerns_nobody_else(team: Caller, mark: Any) -> None:
    name = f"shop.{uuid.uuid4().hex}"
    team.persistently(team.topics.CreateTopic, topics.CreateTopicRequest(name=name, config=mark))
    team.persistently(team.topics.DeleteTopic, topics.DeleteTopicRequest(name=name))


def test_an_owner_cannot_pass_its_quota_as_a_restore_or_a_mirror(root: Caller, team: Caller) -> None:
    name = f"shop.{uuid.uuid4().hex}"
    quotas, queues = QuotaServiceStub(root.channel), QueueServiceStub(root.channel)
    create, limit = partial(topics.CreateTopicRequest, name=name), partial(AlterPrefixQuotaRequest, prefix=name)
    root.allow("User:shop", access.OPERATION_ALL, access.RESOURCE_TYPE_GROUP, name)
    root.persistently(quotas.AlterPrefixQuota, limit(put={"partitions": 1}))
    team.persistently(team.topics.CreateTopic, create())
    for call, request in (
        (team.topics.CreateTopic, create(name=f"{name}.a", config={"restoring": "backup"})),
        (team.topics.CreateTopic, create(name=f"{name}.a", config={"mirror": setting("a")})),
        (team.topics.AlterTopic, topics.AlterTopicRequest(name=name, config={"restoring": "backup"})),
        (team.topics.AddPartitions, topics.AddPartitionsRequest(name=name, partitions=2, expected_mirror="a")),
        (queues.CreateQueue, CreateQueueRequest(queue=name, is_copy=True)),
        (queues.AlterQueue, AlterQueueRequest(queue=name, is_copy=True)),
        (queues.PauseQueue, PauseQueueRequest(queue=name, is_copy=True)),
        (queues.ResumeQueue, ResumeQueueRequest(queue=name, is_copy=True)),
        (quotas.AlterPrefixQuota, limit(put={"partitions": 2}, mirror_origin="a")),
    ):
        assert team.refusal(call, request) is Reason.ACCESS_DENIED
    root.persistently(root.topics.CreateTopic, create(name=f"{name}.a", config={"restoring": "backup"}))
    for created in (name, f"{name}.a"):
        root.persistently(root.topics.DeleteTopic, topics.DeleteTopicRequest(name=created))
    root.persistently(quotas.AlterPrefixQuota, limit(removed=["partitions"]))


def test_an_owner_cannot_stop_the_pruning_of_all_tiers(root: Caller, team: Caller) -> None:
    name, mark = f"shop.{uuid.uuid4().hex}", {"restoring": "backup --attach"}
    create, alter = partial(topics.CreateTopicRequest, name=name), partial(topics.AlterTopicRequest, name=name)
    assert team.refusal(team.topics.CreateTopic, create(config=mark)) is Reason.ACCESS_DENIED
    team.persistently(team.topics.CreateTopic, create())
    team.persistently(team.topics.AlterTopic, alter(config={"restoring": "backup"}))
    assert team.refusal(team.topics.AlterTopic, alter(config=mark)) is Reason.ACCESS_DENIED
    root.persistently(root.topics.AlterTopic, alter(config=mark))

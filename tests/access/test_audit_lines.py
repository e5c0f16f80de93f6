"""Every call that changes something leaves one line in the audit log, which says what happened to whom.

The calls are those of `table`, which has all that a node answers. A new call fails here until it has its expected
`details`, or a place among those that are not logged.
"""

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

import pytest
from google.protobuf import descriptor_pool

from penstock.client.local.cluster import DevCluster
from penstock.node.guard.access.call_rules import RULES
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import topic_service_pb2 as topics
from tests.access import console_requests, grpc_requests, http_requests, kafka_requests
from tests.access.callers import Caller
from tests.access.console_caller import ConsoleCaller
from tests.access.grpc_call import GrpcCall
from tests.access.table import CONSOLE, GRPC, HTTP, KAFKA, Row, full_name, rows
from tests.access.world import World
from tests.kafka.access.raw_client import RawClient

pytestmark = pytest.mark.long

Expected = Callable[[World], list[dict[str, Any]]]


def partition(world: World, **how: Any) -> dict[str, Any]:
    return {"topic": world.topic, "partition": 0, **how}


def acl(world: World, operation: str, principal: str = "") -> dict[str, Any]:
    names = {"principal": principal or f"User:{world.user}", "host": "*", "operation": operation}
    return {**names, "resource_type": "TOPIC", "name": world.topic, "prefixed": False, "denies": False}


def created_topic(world: World) -> list[dict[str, Any]]:
    return [{"topic": world.new_topic, "created": True, "partitions": 1, "replication_factor": 1}]


def deleted_schema(world: World) -> list[dict[str, Any]]:
    return [{"subject": world.subject, "deleted_versions": [1], "permanent": False}]


def new_token(expires_ms: Any) -> dict[str, Any]:
    return {"added_tokens": [{"token_id": ANY, "expires_ms": expires_ms}]}


DETAILS: dict[str, Expected] = {
    # gRPC, and the console
    "AlterUser": lambda w: [{"user": w.user, "created": True, "administrator": True}],
    "DeleteUser": lambda w: [{"removed_acl": acl(w, "READ")}, {"user": w.user, "deleted": True}],
    "CreateToken": lambda w: [{"user": w.user, "created": True, **new_token(ANY)}],
    "CreateToken of the caller": lambda _: [{"user": "root", **new_token(None)}],
    "RevokeToken": lambda w: [{"user": w.user, "removed_tokens": [ANY]}],
    "AddAcls": lambda w: [{"added_acl": acl(w, "ALL")}],
    "RemoveAcls": lambda w: [{"removed_acl": acl(w, "READ")}],
    "RestoreMetadata": lambda w: [{"user": w.user, "created": True, "administrator": True}],
    "RestoreBatches": lambda w: [partition(w, restored=[1, 1])],
    "UnregisterBackupLocation": lambda w: [{"unregistered": f"/{w.mark}"}],
    "CopyAccess": lambda w: [{"user": w.user, "created": True, "roles": [], "copied_from": f"{w.user}/1"}],
    "CompactStore": lambda _: [{"node_id": 1}],
    "GiveUpRecords": lambda w: [partition(w, force=False, given_up=[])],
    "RetireBroker": lambda _: [{"node_id": 1, "unregister": False}],
    "UndrainBroker": lambda _: [{"node_id": 1}],
    "ChangeVoters": lambda _: [{"node_id": 1, "voter": True}],
    "CreateTopic": created_topic,
    "AlterTopic": lambda w: [{"topic": w.topic}],
    "ChangeSetting": lambda w: [{"topic": w.topic}],
    "AddPartitions": lambda w: [{"topic": w.topic, "partitions": 2}],
    "DeleteTopic": lambda w: [{"topic": w.topic, "deleted": True}],
    "TrimPartitions": lambda w: [partition(w, before_offset=1, start_offset=1)],
    "ReassignPartitions": lambda w: [partition(w, replicas=[1])],
    "ResetOffsets": lambda w: [partition(w, group=w.group, previous_offset=1, offset=0)],
    "DeleteOffsets": lambda w: [partition(w, group=w.group, previous_offset=1, deleted=True)],
    "DeleteGroup": lambda w: [{"group": w.group, "deleted": True}],
    "AbortTransaction": lambda w: [{"transactional_id": w.transactional_id}],
    "DeleteTransactionalId": lambda w: [{"transactional_id": w.transactional_id}],
    "CreateQueue": lambda w: [{"queue": w.group, "created": True, "topics": [w.topic]}],
    "AlterQueue": lambda w: [{"queue": w.group}],
    "PauseQueue": lambda w: [{"queue": w.group}],
    "ResumeQueue": lambda w: [{"queue": w.group}],
    "DeleteQueue": lambda w: [{"queue": w.group, "deleted": True, "force": False}],
    "PurgeQueue": lambda w: [{"queue": w.group, "purged": 1}, partition(w, queue=w.group, purged_below=1)],
    "ResetQueue": lambda w: [partition(w, queue=w.group, offset=0)],
    "RetryJobs": lambda w: [{"queue": w.group, "retried": 1}],
    "ChangeJobs": lambda w: [partition(w, queue=w.group, offset=0, action="drop")],
    "RestoreQueueState": lambda w: [partition(w, queue=w.group, offset=1)],
    "RegisterSchema": lambda w: [{"subject": w.subject, "version": 1, "schema_id": ANY}],
    "SetCompatibility": lambda w: [{"subject": w.subject, "compatibility": "FULL"}],
    "SetCompatibility of all": lambda _: [{"subject": None, "compatibility": ANY}],
    "ReleaseSchemas": lambda _: [{"subject": None, "release": True}],
    "DeleteSchemas": deleted_schema,
    "ImportSchemas": lambda w: [{"subject": w.subject, "version": 2, "schema_id": ANY}],
    # Kafka
    "CreateTopics": created_topic,
    "DeleteTopics": lambda w: [{"topic": w.topic, "deleted": True}],
    "DeleteRecords": lambda w: [partition(w, before_offset=1, start_offset=1)],
    "CreatePartitions": lambda w: [{"topic": w.topic, "partitions": 2}],
    "AlterConfigs": lambda w: [{"topic": w.topic}],
    "IncrementalAlterConfigs": lambda w: [{"topic": w.topic}],
    "CreateAcls": lambda w: [{"added_acl": acl(w, "READ", "User:x")}],
    "DeleteAcls": lambda w: [{"removed_acl": acl(w, "READ")}],
    "AlterUserScramCredentials": lambda w: [{"user": w.user, "set_passwords": ["SHA_256"]}],
    "DeleteGroups": lambda w: [{"group": w.group, "deleted": True}],
    "OffsetDelete": lambda w: [partition(w, group=w.group, deleted=True)],
    "AlterShareGroupOffsets": lambda w: [partition(w, queue=w.group, offset=1)],
    "DeleteShareGroupOffsets": lambda w: [{"queue": w.group, "forgotten_topics": [w.topic]}],
    # the registry
    "POST /subjects/*/versions": lambda w: [{"subject": w.subject, "version": 1, "schema_id": ANY}],
    "DELETE /subjects/*": deleted_schema,
    "DELETE /subjects/*/versions/*": deleted_schema,
    "PUT /config": lambda _: [{"subject": None, "compatibility": ANY}],
    "DELETE /config": lambda _: [{"subject": None, "compatibility": None}],
    "PUT /config/* of all": lambda _: [{"subject": None, "compatibility": ANY}],
    "PUT /config/*": lambda w: [{"subject": w.subject, "compatibility": "FULL"}],
    "DELETE /config/*": lambda w: [{"subject": w.subject, "compatibility": None}],
    "PUT /mode": lambda _: [{"subject": None, "mode": "READ_ONLY"}],
    "DELETE /mode": lambda _: [{"subject": None, "mode": None}],
    "PUT /mode/*": lambda w: [{"subject": w.subject, "mode": "READ_ONLY"}],
    "PUT /mode/* to import": lambda w: [{"subject": w.subject, "mode": "IMPORT"}],
    "DELETE /mode/*": lambda w: [{"subject": w.subject, "mode": None}],
}
SETTINGS: dict[str, Expected] = {
    "AlterQuotas": lambda w: [{"name": "producer_byte_rate", "user": w.user, "old": None, "new": 1e9}],
    "AlterClientQuotas": lambda w: [{"name": "producer_byte_rate", "user": w.user, "old": None, "new": 1e9}],
    "AlterPrefixQuota": lambda w: [{"name": "groups", "prefix": w.topic, "old": None, "new": 5}],
    "PauseQueue": lambda _: [{"name": "paused", "old": False, "new": True}],
    "ResumeQueue": lambda _: [{"name": "paused", "old": True, "new": False}],
    "SetCopyThrottle": lambda _: [{"name": "copy_bytes_per_second", "new": None}],
}
"""The calls of which `settings` says all."""
NOTHING_HAPPENS = {
    *("ReadMetadata", "ReadAccess", "ReleaseDowntime"),
    *("ElectPreferredLeaders", "ElectLeaders", "AlterPartitionReassignments"),
}
"""They have a line, but find nothing to change on this node."""

READS = ("Get", "List", "Describe", "Find", "Fetch", "Read", "Measure", "Summarize", "Watch", "Export", "GET ")
"""The names of calls that only read begin so."""
NOT_LOGGED = {
    # These only read too.
    *("CheckAccess", "CheckSchema", "CheckDowntime", "Check", "ServerReflectionInfo", "ApiVersions", "Metadata"),
    *("OffsetFetch", "OffsetForLeaderEpoch", "ConsumerGroupDescribe", "ShareGroupDescribe", "POST /"),
    *("POST /subjects/*", "POST /compatibility/subjects/*/versions", "POST /compatibility/subjects/*/versions/*"),
    *("FollowRecords", "PrepareRecord"),
    # Logins have a line if they fail.
    *("Login", "Logout", "SaslHandshake", "SaslAuthenticate"),
    # The work of producers, consumers and workers.
    *("InitProducer", "Produce", "Publish", "Consume", "Subscribe", "Acknowledge", "Join", "Heartbeat", "Take"),
    *("Work", "AppendToKey"),
    *("Settle", "CommitOffsets", "StageOffsets", "InitTransactions", "EndTransaction", "OffsetCommit", "JoinGroup"),
    *("LeaveGroup", "SyncGroup", "InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"),
    *("TxnOffsetCommit", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "ShareFetch", "ShareAcknowledge"),
    # What backups, mirrors and checks of the store repeat without end.
    *("PauseCommits", "ResumeCommits", "AttachTier", "UpdateTierLocation", "CopyBatches", "CopyOffsets"),
    *("UpdateMirrorState", "CopyQueueState", "CheckStore", "ReportBackup"),
}
LOGGED = DETAILS.keys() | SETTINGS.keys() | NOTHING_HAPPENS


def case_of(row: Row) -> str:
    """Return a row's name without the service."""
    return row.call if row.call.partition(" ")[2].startswith("/") else row.call.rpartition("/")[2]


def call_of(row: Row) -> str:
    """Return the name that a row's call has in the audit log."""
    words = case_of(row).split(" ")
    return " ".join(words[:2]) if words[1:] and words[1].startswith("/") else words[0]


def changes(table: str) -> Any:
    return pytest.mark.parametrize("row", [row for row in rows(table) if call_of(row) in LOGGED], ids=case_of)


def test_each_call_is_logged_or_known_not_to_be() -> None:
    services = {name[1:].partition("/")[0] for name in RULES}
    methods = {one.name for name in services for one in descriptor_pool.Default().FindServiceByName(name).methods}
    calls = {call_of(row) for table in (GRPC, KAFKA, HTTP, CONSOLE) for row in rows(table)}
    assert methods <= calls
    assert {call for call in calls - LOGGED if not call.startswith(READS)} == NOT_LOGGED


def lines_of(secured: DevCluster, call: Callable[[], object]) -> list[dict[str, Any]]:
    """Make a call, and return the lines that it has left."""
    with (secured.data_dir(1) / "audit.log").open() as log:
        log.seek(0, 2)
        call()
        return [json.loads(line) for line in log]


def check_line(row: Row, world: World, secured: DevCluster, call: Callable[[], object]) -> None:
    (line,) = lines_of(secured, call)
    token_id = (secured.home / "token").read_text().split("_")[1]
    who = {"user": "root", "host": "127.0.0.1", "method": "token", "token_id": token_id}
    assert line == line | who | {"call": call_of(row), "outcome": "ok"}
    expected = DETAILS.get(case_of(row)) or DETAILS.get(call_of(row))
    assert line["details"] == (expected(world) if expected else [])
    if call_of(row) in SETTINGS:
        assert line["settings"] == SETTINGS[call_of(row)](world)


@changes(GRPC)
def test_each_grpc_method(row: Row, root: Caller, world: World, secured: DevCluster) -> None:
    request = grpc_requests.REQUESTS[row.call](world)
    check_line(row, world, secured, lambda: GrpcCall(root.channel, full_name(row)).ask(request, root.metadata))


@changes(HTTP)
def test_each_route(row: Row, world: World, secured: DevCluster) -> None:
    request = http_requests.REQUESTS[row.call](world)
    try:
        check_line(row, world, secured, lambda: world.http.call(*request))
    finally:
        world.http.call("DELETE", "/mode")  # without it, the next tests could register nothing


@changes(CONSOLE)
def test_each_call_of_the_console(row: Row, root: Caller, world: World, secured: DevCluster) -> None:
    request = console_requests.REQUESTS[row.call](world)
    user = ConsoleCaller(f"http://127.0.0.1:{secured.plan.nodes[0].console_port}")
    user.log_in(root.metadata)
    check_line(row, world, secured, lambda: user.ask(row.call, request))


def by_kafka(root: Caller, secured: DevCluster, api: str, version: int, **fields: Any) -> None:
    with RawClient(secured.plan.nodes[0].kafka_port) as client:
        client.call("SaslHandshake", mechanism="OAUTHBEARER")
        client.call("SaslAuthenticate", auth_bytes=f"n,,\1auth=Bearer {root.token}\1\1".encode())
        client.call(api, version, **fields)


@changes(KAFKA)
def test_each_api_of_kafka(row: Row, root: Caller, world: World, secured: DevCluster) -> None:
    (world.has_queue if "Share" in row.call else world.commits)()
    world.has_user()
    version, fields = kafka_requests.requests(world)[row.call]
    check_line(row, world, secured, lambda: by_kafka(root, secured, call_of(row), version, **fields))


@pytest.mark.parametrize(
    ("api", "version", "fields"),
    [
        ("AlterUserScramCredentials", 0, {"deletions": [("nobody", 1)]}),
        ("CreateAcls", 3, {"creations": [(2, "x", 3, "no principal", "*", 3, 3)]}),
        ("AlterClientQuotas", 1, {"entries": [([("user", "x")], [("no_such_rate", 1.0, False)])]}),
    ],
)
def test_a_change_that_kafkas_port_refuses_is_not_logged_as_done(
    root: Caller, secured: DevCluster, api: str, version: int, fields: dict[str, Any]
) -> None:
    (line,) = lines_of(secured, lambda: by_kafka(root, secured, api, version, **fields))
    assert (line["outcome"], line["details"], line["settings"]) == ("INVALID_ARGUMENT", [], [])


def test_a_check_that_reserves_nothing_has_no_details(root: Caller, secured: DevCluster) -> None:
    def check(**fields: Any) -> None:
        assert root.call(root.cluster.CheckDowntime, cluster.CheckDowntimeRequest(node_id=1, **fields)).objections

    assert lines_of(secured, check) == []
    assert [line["details"] for line in lines_of(secured, lambda: check(reserve=True))] == [[]]


def test_a_team_cannot_fill_the_log_with_a_few_calls(root: Caller, world: World, secured: DevCluster) -> None:
    root.allow("User:trimmer", access.OPERATION_DELETE, access.RESOURCE_TYPE_TOPIC, world.topic)
    team = root.user("trimmer")
    request = topics.TrimPartitionsRequest(partitions=[{"topic_id": world.topic_id, "before_offset": 0}] * 1_000)
    (line,) = lines_of(secured, lambda: team.call(team.topics.TrimPartitions, request))
    assert (len(line["details"]), line["more_details"]) == (100, 900)


def test_a_call_that_takes_its_callers_own_right_has_all_its_details(root: Caller, secured: DevCluster) -> None:
    same = {"principal": "User:leaver", "operation": access.OPERATION_READ, "resource_type": access.RESOURCE_TYPE_TOPIC}
    acls = [access.Acl(resource_name=f"topic-{number}", **same) for number in range(150)]
    root.call(root.access.AddAcls, access.AddAclsRequest(acls=acls))
    root.allow("User:leaver", access.OPERATION_ALTER, access.RESOURCE_TYPE_CLUSTER, "kafka-cluster")
    leaver, request = root.user("leaver"), access.RemoveAclsRequest(filters=[{"principal": "User:leaver"}])
    (line,) = lines_of(secured, lambda: leaver.call(leaver.access.RemoveAcls, request))
    assert len(line["details"]) == 151

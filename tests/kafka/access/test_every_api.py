"""Each API with the permissions that the table in authorization.py names, and without one of them."""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.node.guard.access.call_rules import (
    ALTER,
    CLUSTER,
    CLUSTER_NAME,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
)
from penstock.node.kafka.authorization import FOR_EVERYBODY, RULES
from penstock.node.kafka.server.versions import APIS
from tests.kafka.access.users import Users

pytestmark = pytest.mark.long

NAME = "secret"
"""Of the topic, the group and the transactional id in all requests."""
NO_ID = bytes(16)
REFUSED = {TOPIC: 29, GROUP: 30, CLUSTER: 31, TRANSACTIONAL_ID: 53}
ONE_IS_ENOUGH = {"CreateTopics", "ListGroups", "InitProducerId"}
"""Their rules name alternatives."""


class Request(NamedTuple):
    version: int
    fields: dict[str, Any]


def asked(version: int, **fields: Any) -> Request:
    return Request(version, fields)


PLACE = [(0, -1, 0)]
REQUESTS = {
    "Produce": asked(12, acks=-1, timeout_ms=1000, topic_data=[(NAME, NO_ID, [(0, None)])]),
    "Fetch": asked(12, max_wait_ms=0, topics=[(NAME, NO_ID, [(0, -1, 0, -1, -1, 100, NO_ID, 0)])]),
    "ListOffsets": asked(7, topics=[(NAME, PLACE)]),
    "Metadata": asked(9, topics=[(NO_ID, NAME)]),
    "OffsetCommit": asked(9, group_id=NAME, topics=[(NAME, NO_ID, [(0, 0, -1, "")])]),
    "OffsetFetch": asked(9, groups=[(NAME, None, -1, [(NAME, NO_ID, [0])])]),
    "JoinGroup": asked(9, group_id=NAME, session_timeout_ms=9000, protocol_type="consumer", protocols=[("range", b"")]),
    "Heartbeat": asked(4, group_id=NAME),
    "LeaveGroup": asked(5, group_id=NAME, members=[("a", None, None)]),
    "SyncGroup": asked(5, group_id=NAME, generation_id=5),
    "DescribeGroups": asked(6, groups=[NAME]),
    "CreateTopics": asked(7, topics=[(NAME, 1, 1, [], [])], timeout_ms=9000),
    "DeleteTopics": asked(5, topic_names=[NAME], timeout_ms=9000),
    "DeleteRecords": asked(2, topics=[(NAME, [(0, 0)])], timeout_ms=9000),
    "InitProducerId": asked(4, transactional_id=None),
    "OffsetForLeaderEpoch": asked(4, topics=[(NAME, PLACE)]),
    "AddPartitionsToTxn": asked(3, v3_and_below_transactional_id=NAME, v3_and_below_topics=[(NAME, [0])]),
    "AddOffsetsToTxn": asked(4, transactional_id=NAME, group_id=NAME),
    "EndTxn": asked(4, transactional_id=NAME),
    "TxnOffsetCommit": asked(4, transactional_id=NAME, group_id=NAME, topics=[(NAME, NO_ID, [(0, 0, -1, "")])]),
    "DescribeAcls": asked(3, resource_type_filter=1, pattern_type_filter=1, operation=1, permission_type=1),
    "CreateAcls": asked(3, creations=[(2, "x", 3, "User:x", "*", 3, 3)]),
    "DeleteAcls": asked(3, filters=[(2, "none", 3, None, None, 1, 1)]),
    "DescribeConfigs": asked(4, resources=[(2, NAME, None), (32, NAME, None), (4, "1", None)]),
    "AlterConfigs": asked(2, resources=[(2, NAME, []), (32, NAME, []), (4, "1", [])], validate_only=True),
    "IncrementalAlterConfigs": asked(1, resources=[(2, NAME, []), (32, NAME, []), (4, "1", [])], validate_only=True),
    "DescribeLogDirs": asked(4, topics=None),
    "CreatePartitions": asked(3, topics=[(NAME, 2, None)], timeout_ms=9000, validate_only=True),
    "DeleteGroups": asked(2, groups_names=[NAME]),
    "ElectLeaders": asked(2, topic_partitions=[(NAME, [0])], timeout_ms=9000),
    "AlterPartitionReassignments": asked(0, topics=[(NAME, [(0, [1])])], timeout_ms=9000),
    "ListPartitionReassignments": asked(0, topics=None),
    "DescribeProducers": asked(0, topics=[(NAME, [0])]),
    "DescribeTransactions": asked(0, transactional_ids=[NAME]),
    "OffsetDelete": asked(0, group_id=NAME, topics=[(NAME, [(0,)])]),
    "DescribeClientQuotas": asked(1),
    "AlterClientQuotas": asked(
        1, entries=[([("user", "x")], [("producer_byte_rate", 1.0, False)])], validate_only=True
    ),
    "DescribeUserScramCredentials": asked(0),
    "AlterUserScramCredentials": asked(0, deletions=[("x", 1)]),
    "ConsumerGroupHeartbeat": asked(
        0, group_id=NAME, member_id="m", subscribed_topic_names=[NAME], topic_partitions=[]
    ),
    "ConsumerGroupDescribe": asked(0, group_ids=[NAME]),
    "DescribeTopicPartitions": asked(0, topics=[(NAME,)]),
    "ShareGroupHeartbeat": asked(1, group_id=NAME, member_id="m", subscribed_topic_names=[NAME]),
    "ShareGroupDescribe": asked(1, group_ids=[NAME]),
    "ShareFetch": asked(2, group_id=NAME, member_id="m"),
    "ShareAcknowledge": asked(2, group_id=NAME, member_id="m", share_session_epoch=1),
    "DescribeShareGroupOffsets": asked(1, groups=[(NAME, [(NAME, [0])])]),
    "AlterShareGroupOffsets": asked(0, group_id=NAME, topics=[(NAME, [(0, 0)])]),
    "DeleteShareGroupOffsets": asked(0, group_id=NAME, topics=[(NAME,)]),
}
OTHERS = {"ListGroups", "FindCoordinator", "DescribeCluster", "ListTransactions"}
"""Tested below."""
ELSEWHERE = {("Produce", TRANSACTIONAL_ID), ("ConsumerGroupDescribe", TOPIC), ("DescribeTransactions", TOPIC)}
"""These rights matter for transactional batches, for groups with members, and for transactions that have written."""
ELSEWHERE |= {
    (api, TOPIC) for api in ("ShareGroupDescribe", "ShareFetch", "ShareAcknowledge", "DeleteShareGroupOffsets")
}
"""And these for share groups that exist: see test_share_groups.py."""


def test_each_api_has_a_rule_and_a_test() -> None:
    assert set(RULES) == {api.name for api in APIS.values()}
    assert REQUESTS.keys() | OTHERS == {name for name, rule in RULES.items() if rule is not FOR_EVERYBODY}


def codes(answer: Any) -> Iterator[int]:
    """All error codes in a response."""
    if hasattr(answer, "_asdict"):
        for name, value in answer._asdict().items():
            if name.endswith("error_code") and name != "topic_config_error_code":
                yield value
            yield from codes(value)
    elif isinstance(answer, list | tuple):
        for item in answer:
            yield from codes(item)


@pytest.fixture
def named(users: Users) -> None:
    """A topic that the requests name, and a group with an offset in it."""
    with users.connect() as root:
        assert set(codes(root.call("CreateTopics", topics=[(NAME, 1, 1, [], [])], timeout_ms=30_000))) <= {0, 36}
        root.call("OffsetCommit", 9, group_id=NAME, topics=[(NAME, NO_ID, [(0, 0, -1, "")])])


def needs(api: str, without: int = 0) -> list[tuple[int, int, str]]:
    """The ACLs that an API needs, but for one."""
    rule = RULES[api].items()
    return [(operation, kind, CLUSTER_NAME if kind == CLUSTER else NAME) for kind, operation in rule if kind != without]


@pytest.mark.parametrize("api", REQUESTS)
def test_an_api_needs_what_its_rule_says_and_no_more(users: Users, named: None, api: str) -> None:
    version, fields = REQUESTS[api]
    for kind in RULES[api]:
        if api not in ONE_IS_ENOUGH and (api, kind) not in ELSEWHERE:
            with users.connect(users.add(f"{api}-{kind}", *needs(api, without=kind))) as lacking:
                assert REFUSED[kind] in set(codes(lacking.call(api, version, **fields))), kind
    with users.connect(users.add(f"nothing-{api}")) as nobody:
        assert set(codes(nobody.call(api, version, **fields))) & set(REFUSED.values())
    with users.connect(users.add(api, *needs(api))) as allowed:
        assert not set(codes(allowed.call(api, version, **fields))) & set(REFUSED.values())


def test_a_user_sees_only_its_own(users: Users, named: None) -> None:
    topics = ("a-1", "a-2", "b")
    with users.connect() as root:
        root.call("CreateTopics", topics=[(name, 1, 1, [], []) for name in topics], timeout_ms=30_000)
        for group in ("a-1", "b"):
            root.call("OffsetCommit", 9, group_id=group, topics=[("b", NO_ID, [(0, 0, -1, "")])])
    acls = [(DESCRIBE, TOPIC, "a-1"), (READ, TOPIC, "a-2"), (DESCRIBE, GROUP, "a-1")]
    with users.connect(users.add("reader", *acls)) as reader:
        assert [topic.name for topic in reader.call("Metadata", topics=None).topics] == ["a-1", "a-2"]
        asked_for = reader.call("Metadata", 9, topics=[(NO_ID, name) for name in ("a-1", "b", "none")]).topics
        assert [(topic.error_code, topic.name) for topic in asked_for] == [(0, "a-1"), (29, "b"), (29, "none")]
        assert [topic.name for topic in reader.call("DescribeTopicPartitions").topics] == ["a-1", "a-2"]
        assert [group.group_id for group in reader.call("ListGroups").groups] == ["a-1"]
        assert reader.call("OffsetFetch", 9, groups=[("a-1", None, -1, None)]).groups[0].topics == []
        found = reader.call("FindCoordinator", coordinator_keys=["a-1", "b"]).coordinators
        assert [one.error_code for one in found] == [0, 30]
        assert reader.call("FindCoordinator", key_type=1, coordinator_keys=["b"]).coordinators[0].error_code == 53


def test_a_user_sees_only_its_own_transactions(users: Users, named: None) -> None:
    with users.connect() as root:
        for name in ("mine", "other"):
            asked = {"transactional_id": name, "transaction_timeout_ms": 9000, "producer_id": -1, "producer_epoch": -1}
            while (code := root.call("InitProducerId", 4, **asked).error_code) in {14, 15}:
                pass  # the first one creates the coordinators
            assert code == 0
        assert {one.transactional_id for one in root.call("ListTransactions")[3]} >= {"mine", "other"}
    with users.connect(users.add("owner", (DESCRIBE, TRANSACTIONAL_ID, "mine"))) as owner:
        assert [one.transactional_id for one in owner.call("ListTransactions")[3]] == ["mine"]


def test_a_pattern_tells_no_names(users: Users, named: None) -> None:
    asked = {"group_id": "curious", "member_id": "m", "topic_partitions": [], "rebalance_timeout_ms": 9000}
    with users.connect(users.add("curious", (READ, GROUP, "curious"), (DESCRIBE, TOPIC, "a"))) as curious:
        for pattern in (".*", "a|.*", NAME):
            answer = curious.call("ConsumerGroupHeartbeat", 1, subscribed_topic_regex=pattern, **asked)
            assert (answer.error_code, answer.assignment.topic_partitions) == (0, []), pattern


def test_clients_learn_what_they_may_do(users: Users, named: None) -> None:
    acls = [(READ, TOPIC, NAME), (DESCRIBE, GROUP, NAME), (ALTER, CLUSTER, CLUSTER_NAME)]
    with users.connect(users.add("asker", *acls)) as asker:
        shown = asker.call("Metadata", 9, topics=[(NO_ID, NAME)], include_topic_authorized_operations=True)
        assert shown.topics[0].topic_authorized_operations == 1 << READ | 1 << DESCRIBE
        group = asker.call("DescribeGroups", groups=[NAME], include_authorized_operations=True).groups[0]
        assert group.authorized_operations == 1 << DESCRIBE
        cluster = asker.call("DescribeCluster", endpoint_type=1, include_cluster_authorized_operations=True)
        assert cluster.cluster_authorized_operations == 1 << ALTER | 1 << DESCRIBE
    with users.connect(users.add("nosy")) as nosy:
        cluster = nosy.call("DescribeCluster", endpoint_type=1, include_cluster_authorized_operations=True)
        assert (cluster.error_code, cluster.cluster_authorized_operations) == (0, 0)


def test_one_refused_topic_does_not_stop_the_others(users: Users, named: None) -> None:
    with users.connect() as root:
        root.call("CreateTopics", topics=[("open", 1, 1, [], [])], timeout_ms=30_000)
    with users.connect(users.add("half", (READ, TOPIC, "open"), (READ, GROUP, "half"))) as half:
        commit = half.call(
            "OffsetCommit", 9, group_id="half", topics=[(n, NO_ID, [(0, 0, -1, "")]) for n in (NAME, "open")]
        )
        assert list(codes(commit)) == [29, 0]
        places = [(0, -1, 0, -1, -1, 100, NO_ID, 0)]
        fetched = half.call("Fetch", 12, max_wait_ms=0, topics=[(name, NO_ID, places) for name in (NAME, "open")])
        assert list(codes(fetched)) == [0, 29, 0]


def test_the_audit_log_has_settings_but_no_secrets(users: Users, secured: DevCluster, named: None) -> None:
    def alter(kind: int, name: str, key: str, value: str, *, dry: bool = False) -> None:
        root.call("IncrementalAlterConfigs", resources=[(kind, name, [(key, 0, value)])], validate_only=dry)

    quota = [([("user", "x")], [("producer_byte_rate", 5000.0, False)])]
    with users.connect() as root:
        root.call("CreateTopics", topics=[("set", 1, 1, [], [("retention.ms", "9000")])], timeout_ms=30_000)
        alter(2, "set", "retention.ms", "1000", dry=True)
        alter(2, "set", "retention.ms", "2000")
        alter(2, "set", "ssl.key.password", "hunter2")
        alter(4, "1", "ssl.key.password", "hunter2")
        alter(32, "set-queue", "share.other", "hunter2")
        alter(32, "set-queue", "share.record.lock.duration.ms", "45000")
        root.call("AlterClientQuotas", entries=quota, validate_only=True)
        root.call("AlterClientQuotas", entries=quota)
    text = (secured.data_dir(1) / "audit.log").read_text()
    assert "hunter2" not in text
    lines = [json.loads(line) for line in text.splitlines()][-9:]
    assert [(line["event"], line["settings"]) for line in lines[:5] + lines[6:]] == [
        ("change", [{"name": "retention_ms", "new": 9000}]),
        ("dry run", [{"name": "retention_ms", "old": 9000, "new": 1000}]),
        ("change", [{"name": "retention_ms", "old": 9000, "new": 2000}]),
        ("change", []),
        ("change", []),
        ("change", [{"name": "lease_ms", "old": 30_000, "new": 45_000}]),
        ("dry run", []),
        ("change", [{"name": "producer_byte_rate", "user": "x", "old": None, "new": 5000}]),
    ]


def test_changes_are_in_the_audit_log(users: Users, secured: DevCluster, named: None) -> None:
    creator = users.add("creator")
    with users.connect(creator) as client:
        client.call("CreateTopics", topics=[("audited", 1, 1, [], [])], timeout_ms=30_000)
    with users.connect() as root:
        root.call("CreateTopics", topics=[("audited", 1, 1, [], [])], timeout_ms=30_000)
    lines = map(json.loads, (secured.data_dir(1) / "audit.log").read_text().splitlines())
    noted = [
        (line["user"], line["call"], line["event"])
        for line in lines
        if "CREATE topic 'audited'" in (line.get("needs"), *line.get("resources", ()))
    ]
    assert noted == [("creator", "CreateTopics", "refusal"), ("root", "CreateTopics", "change")]

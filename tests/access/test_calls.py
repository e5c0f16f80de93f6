"""Who may call what at a node with access control."""

from typing import Any

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import cluster_service_pb2, producer_service_pb2, topic_service_pb2
from tests.access.callers import Caller

TOPIC = pb.RESOURCE_TYPE_TOPIC


def test_the_first_administrator_may_do_everything(root: Caller, secured: DevCluster) -> None:
    identity = root.call(root.access.GetIdentity, pb.GetIdentityRequest())
    assert (identity.user, identity.administrator, identity.method, identity.host) == (
        "root",
        True,
        "token",
        "127.0.0.1",
    )
    root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name="by-root"))
    assert not (secured.data_dir(1) / "first-administrator").exists()


def test_nobody_and_strangers_are_refused(root: Caller, channel: Any) -> None:
    ask = cluster_service_pb2.GetMetadataRequest()
    assert Caller(channel).refusal(root.cluster.GetMetadata, ask) is Reason.UNAUTHENTICATED
    wrong = root.metadata[0][1].removeprefix("Bearer ")[:-1] + "x"
    for caller in (
        Caller(channel, wrong),
        Caller(channel, "penstock_"),
        Caller(channel, "x"),
        Caller(channel, basic="a:b"),
    ):
        assert caller.refusal(root.cluster.GetMetadata, ask) is Reason.UNAUTHENTICATED
    assert not Caller(channel).call(root.access.GetIdentity, pb.GetIdentityRequest()).method


def test_a_user_sees_and_uses_only_what_it_is_granted(root: Caller) -> None:
    for name in ("mine-1", "other"):
        root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name=name))
    alice = root.user("alice")
    publish = producer_service_pb2.PublishRequest(
        topic="mine-1", records=[producer_service_pb2.PublishRecord(value=b"x")]
    )
    with pytest.raises(PenstockError, match="user 'alice' may not WRITE topic 'mine-1'") as refused:
        alice.call(alice.producer.Publish, publish)
    assert refused.value.metadata == {
        "user": "alice",
        "operation": "WRITE",
        "resource_type": "TOPIC",
        "resource": "mine-1",
    }
    root.allow("User:alice", pb.OPERATION_WRITE, TOPIC, "mine-", prefixed=True)
    alice.call(alice.producer.Publish, publish)
    names = ["mine-1", "other", "nowhere"]
    ask = cluster_service_pb2.GetMetadataRequest(topics=cluster_service_pb2.TopicSelection(names=names))
    found = alice.call(alice.cluster.GetMetadata, ask).metadata
    assert ([topic.name for topic in found.topics], list(found.denied_topics)) == (["mine-1"], ["other", "nowhere"])
    listed = alice.call(alice.topics.ListTopics, topic_service_pb2.ListTopicsRequest())
    assert [topic.name for topic in listed.topics] == ["mine-1"]

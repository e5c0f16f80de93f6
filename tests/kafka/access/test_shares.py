"""On a real node, a team that uses up a limit leaves a share for another, and a refused group is told why."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from penstock.client import Consumer, UnavailableError
from penstock.client.local.cluster import DevCluster
from penstock.node.guard.access.call_rules import READ, TOPIC
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.consumer_service_pb2 import SubscribeRequest
from penstock.v1.quota_service_pb2 import AlterPrefixQuotaRequest
from penstock.v1.quota_service_pb2_grpc import QuotaServiceStub
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from tests.access.clients import as_user
from tests.access.grpc_call import GrpcCall
from tests.kafka.access.node import secured_node
from tests.kafka.access.users import Users
from tests.kafka.shares.members import PASSING
from tests.waiting import wait_until

pytestmark = pytest.mark.long

LIMIT = 8
GROUP_MAX_SIZE_REACHED = 81


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    limits = {"subscribers": LIMIT, "kafka_connections": LIMIT, "offsets_topic_partitions": 1}
    with secured_node(tmp_path_factory.mktemp("shares"), limits | {"queues_topic_partitions": 1}) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def topic(users: Users) -> str:
    """It has one record."""
    users.root.call(users.root.topics.CreateTopic, CreateTopicRequest(name="events", partitions=1))
    users.root.publish("events")
    return "events"


def limit(users: Users, prefix: str, **put: int) -> None:
    request = AlterPrefixQuotaRequest(prefix=prefix, put=put)
    users.root.call(QuotaServiceStub(users.root.channel).AlterPrefixQuota, request)


def subscribe(streams: ExitStack, caller, topic: str, group: str = ""):
    stream = GrpcCall(caller.channel, "/penstock.v1.ConsumerService/Subscribe")
    streams.callback(stream.close)
    return stream.ask([SubscribeRequest(topics=[topic], group=group)], caller.metadata)


def test_a_team_with_all_subscribers_leaves_a_share_for_another(users, topic):
    ads, shop = (users.root.user(users.add(name, (READ, TOPIC, topic))) for name in ("ads", "shop"))
    with ExitStack() as streams:
        for _ in range(LIMIT):
            subscribe(streams, ads, topic)
        with pytest.raises(PenstockError, match="8 subscribers already, 8 of them for user 'ads'") as refused:
            subscribe(streams, ads, topic)
        assert refused.value.reason is Reason.OVERLOADED
        assert [len(subscribe(streams, shop, topic).records) for _ in range(2)] == [1, 1]
        with pytest.raises(PenstockError, match="10 subscribers already, 2 of them for user 'shop'"):
            subscribe(streams, shop, topic)


@pytest.mark.own_cluster
def test_a_team_with_all_connections_of_kafka_leaves_a_share_for_another(users, secured):
    ads, shop = users.add("ads"), users.add("shop")
    with ExitStack() as clients:
        held = [clients.enter_context(users.connect(ads)) for _ in range(LIMIT)]
        with users.connect(ads) as late, pytest.raises(ConnectionError):  # its login has succeeded
            late.call("Metadata", topics=None)
        for client in (clients.enter_context(users.connect(shop)), *held):
            assert client.call("Metadata", topics=None).topics == []
    assert "8 connections are open, 8 of them for user 'ads'" in secured.log_tail(1)


async def test_a_consumer_beyond_the_quota_raises_why_and_reads_once_a_place_is_free(users, secured, topic):
    limit(users, "a.", groups=0)
    consumer = Consumer(secured.bootstrap, group="a.billing", topics=[topic], start="earliest")
    async with as_user(consumer, users.token):
        with pytest.raises(UnavailableError, match=r"the prefix 'a\.' uses 0 of its quota groups=0") as refused:
            await consumer.poll(timeout=60)
        assert refused.value.reason is Reason.GROUP_FULL
        limit(users, "a.", groups=1)
        assert len(await consumer.poll(timeout=60)) == 1


def test_a_subscriber_beyond_the_quota_is_told_why(users, topic):
    limit(users, "b.", groups=0)
    with ExitStack() as streams, pytest.raises(PenstockError, match=r"the prefix 'b\.' uses 0 of its quota groups=0"):
        subscribe(streams, users.root, topic, "b.billing")


@pytest.mark.parametrize(
    ("api", "key", "more"),
    [
        ("ShareGroupHeartbeat", "queues", {}),
        ("ConsumerGroupHeartbeat", "groups", {"rebalance_timeout_ms": 10_000, "topic_partitions": []}),
    ],
)
def test_a_member_of_kafka_beyond_the_quota_is_told_why(users, topic, api, key, more):
    limit(users, f"{key}.", **{key: 0})
    asked = {"group_id": f"{key}.g", "member_id": "m", "member_epoch": 0, "subscribed_topic_names": [topic], **more}
    with users.connect() as client:
        answer = wait_until(lambda: client.call(api, **asked), lambda answer: answer.error_code not in PASSING)
    assert (answer.error_code, f"its quota {key}=0" in answer.error_message) == (GROUP_MAX_SIZE_REACHED, True)

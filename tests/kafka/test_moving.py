"""Leaders and replicas by Kafka's administration calls: ElectLeaders and AlterPartitionReassignments."""

from collections.abc import Iterator

import pytest

from penstock.client.blocking import Admin
from penstock.client.local.cluster import DevCluster
from tests.kafka.access.raw_client import RawClient
from tests.kafka.rules.asking import OF_TOPIC, TOPIC
from tests.waiting import wait_until

pytestmark = pytest.mark.long

REPLICAS = [[1, 2, 3], [3, 2, 1]]
PREFERRED, UNCLEAN = 0, 1


@pytest.fixture(scope="module")
def client(kafka: DevCluster) -> Iterator[RawClient]:
    port = kafka.plan.nodes[0].kafka_port
    assert port is not None
    with RawClient(port) as connected:
        assignments = [(index, nodes) for index, nodes in enumerate(REPLICAS)]
        (made,) = connected.call("CreateTopics", topics=[("moved", -1, -1, assignments, [])], timeout_ms=30_000).topics
        assert made.error_code == 0, made
        yield connected


def partition(client: RawClient, index: int) -> tuple[int, list[int]]:
    """The leader and the replicas of a partition."""
    (topic,) = client.call("DescribeTopicPartitions", topics=[("moved",)], response_partition_limit=10).topics
    found = topic.partitions[index]
    return found.leader_id, list(found.replica_nodes)


def elected(client: RawClient, kind: int, *partitions: int, topic: str = "moved") -> list[int]:
    answer = client.call("ElectLeaders", election_type=kind, topic_partitions=[(topic, partitions)], timeout_ms=30_000)
    assert answer.error_code == 0
    return [one.error_code for found in answer.replica_election_results for one in found.partition_result]


def moved(client: RawClient, replicas: list[int] | None, *, topic: str = "moved", index: int = 0) -> int:
    answer = client.call("AlterPartitionReassignments", topics=[(topic, [(index, replicas)])], timeout_ms=30_000)
    assert answer.error_code == 0
    return answer.responses[0].partitions[0].error_code


@pytest.mark.own_cluster
def test_a_partition_gets_other_replicas_and_their_first_one_as_its_leader(client: RawClient) -> None:
    assert partition(client, 0) == (1, [1, 2, 3])
    assert elected(client, PREFERRED, 0, 1) == [84, 84]
    assert moved(client, [2, 1, 3]) == 0
    while client.call("ListPartitionReassignments", topics=None).topics:
        pass  # the new order is complete as soon as the controller looks at it
    assert partition(client, 0) == (1, [2, 1, 3])
    assert elected(client, UNCLEAN, 0) == [84]
    assert elected(client, PREFERRED, 0, 1) == [0, 84]
    assert partition(client, 0) == (2, [2, 1, 3])
    everywhere = client.call("ElectLeaders", topic_partitions=None, timeout_ms=30_000)
    assert (everywhere.error_code, everywhere.replica_election_results) == (0, [])


@pytest.mark.parametrize(
    ("replicas", "code"), [(None, 85), ([], 39), ([1, 1], 39), ([1, 2, 9], 39), ([-1], 39)], ids=str
)
def test_a_move_that_cannot_be_is_refused_alone(client: RawClient, replicas: list[int] | None, code: int) -> None:
    before = partition(client, 1)
    assert moved(client, replicas, index=1) == code
    assert partition(client, 1) == before


@pytest.mark.own_cluster
def test_the_number_of_replicas_stays_if_the_caller_says_so(client: RawClient) -> None:
    before = partition(client, 1)
    for replicas, code in (([1, 2], 38), ([1], 38), (before[1], 0)):
        topics = [("moved", [(1, replicas)])]
        answer = client.call(
            "AlterPartitionReassignments", topics=topics, allow_replication_factor_change=False, timeout_ms=30_000
        )
        assert not answer.allow_replication_factor_change
        assert answer.responses[0].partitions[0].error_code == code, replicas
    assert partition(client, 1) == before


def test_what_does_not_exist(client: RawClient) -> None:
    assert elected(client, PREFERRED, 7) == elected(client, PREFERRED, 0, topic="none") == [3]
    assert moved(client, [1], index=7) == moved(client, [1], topic="none") == moved(client, None, index=-1) == 3


def test_throttles_can_be_ended_but_not_set(client: RawClient) -> None:
    """`kafka-reassign-partitions.sh --verify` ends those that it may have set, at each node and topic."""
    delete, put = 1, 0
    for operation, code in ((delete, 0), (put, 42)):
        throttle = [("leader.replication.throttled.rate", operation, "1000")]
        (answer,) = client.call("IncrementalAlterConfigs", resources=[(4, "1", throttle)]).responses
        assert answer.error_code == code, answer


def settings_of(client: RawClient, topic: str) -> tuple[dict[str, str], str]:
    """The settings that a topic shows as set, and its min.insync.replicas."""
    (found,) = client.call("DescribeConfigs", resources=[(TOPIC, topic, None)]).results
    (minimum,) = (one.value for one in found.configs if one.name == "min.insync.replicas")
    return {one.name: one.value for one in found.configs if one.config_source == OF_TOPIC}, minimum


def apply(client: RawClient, topic: str, settings: dict[str, str], replicas: list[int]) -> None:
    """Update a topic as Terraform's provider does. It then waits until just its own settings are shown as set."""
    (result,) = client.call("AlterConfigs", resources=[(TOPIC, topic, list(settings.items()))]).responses
    assert (result.error_code, moved(client, replicas, topic=topic)) == (0, 0)
    wait_until(lambda: not client.call("ListPartitionReassignments", topics=[(topic, [0])]).topics)


@pytest.mark.parametrize(("before", "after"), [([1, 2], [1, 2, 3]), ([1, 2, 3], [1, 2])], ids=["grows", "shrinks"])
@pytest.mark.own_cluster
def test_another_number_of_replicas_sets_nothing(client: RawClient, before: list[int], after: list[int]) -> None:
    name, declared = f"from-{len(before)}", {"segment.ms": "600000", "retention.ms": "5000"}
    client.call("CreateTopics", topics=[(name, -1, -1, [(0, before)], [])], timeout_ms=30_000)
    for _ in range(2):  # the second run changes nothing
        apply(client, name, declared, after)
        assert settings_of(client, name) == (declared, "2")


@pytest.mark.parametrize("minimum", [1, 2])
@pytest.mark.own_cluster
def test_a_minimum_that_was_set_by_grpc_stays_set(kafka: DevCluster, client: RawClient, minimum: int) -> None:
    name = f"chosen-{minimum}"
    with Admin(kafka.plan.nodes[0].client) as admin:
        admin.create_topic(name, assignments=[[1, 2]], config={"min_insync_replicas": minimum})
    wait_until(lambda: client.call("Metadata", topics=None).topics, lambda all_: name in {one.name for one in all_})
    assert settings_of(client, name) == ({"min.insync.replicas": str(minimum)}, str(minimum))
    apply(client, name, {}, [1, 2])
    assert settings_of(client, name) == ({}, "1")

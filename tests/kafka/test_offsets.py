"""What ListOffsets finds for each of the places that it knows."""

import time
from collections.abc import Iterator
from functools import partial
from itertools import islice

import confluent_kafka
import pytest

from penstock.client import TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from tests.kafka.access.raw_client import RawClient
from tests.kafka.clients.python_clients import Sent, confluent_writes, penstock_writes
from tests.node.requests.test_validation_kafka import claiming
from tests.waiting import wait_until

pytestmark = pytest.mark.long

LATEST, EARLIEST, LARGEST_TIME, EARLIEST_LOCAL, LAST_TIERED, EARLIEST_PENDING_UPLOAD = range(-1, -7, -1)
UNSUPPORTED_VERSION = 35


@pytest.fixture(scope="module")
def client(kafka: DevCluster) -> Iterator[RawClient]:
    """Connected to the leader of a topic with the offsets 1 and 2."""
    port = kafka.plan.nodes[0].kafka_port
    with RawClient(port) as connected:
        (made,) = connected.call("CreateTopics", topics=[("t", -1, -1, [(0, [1])], [])], timeout_ms=30_000).topics
        assert made.error_code == 0, made
        confluent_writes(kafka.bootstrap, "t", [Sent(None, b"value", (), 1_000 - number) for number in range(3)])
        (topic,) = connected.call("DeleteRecords", topics=[("t", [(0, 1)])], timeout_ms=30_000).topics
        assert topic.partitions[0].low_watermark == 1
        yield connected


def found(client: RawClient, timestamp: int, topic: str = "t") -> tuple[int, int, int]:
    """The error code, the offset and its time."""
    topics = [(topic, [(0, -1, timestamp)])]
    ((_, (answer,)),) = client.call("ListOffsets", replica_id=-1, topics=topics).topics
    return answer.error_code, answer.offset, answer.timestamp


def test_find_coordinator_refuses_share_groups(client: RawClient) -> None:
    """Its last version is offered all the same: clients that are told a version of Kafka do not ask for ours."""
    share, invalid_request = 2, 42
    (answer,) = client.call("FindCoordinator", key_type=share, coordinator_keys=["g:t:0"]).coordinators
    assert (answer.error_code, answer.node_id) == (invalid_request, -1)


@pytest.mark.parametrize(
    ("timestamp", "expected"),
    [
        (LATEST, (0, 3, -1)),
        (EARLIEST, (0, 1, -1)),
        (LARGEST_TIME, (0, 1, 999)),
        (EARLIEST_LOCAL, (0, 1, -1)),
        (LAST_TIERED, (0, -1, -1)),
        (EARLIEST_PENDING_UPLOAD, (0, -1, -1)),
        (-7, (UNSUPPORTED_VERSION, -1, -1)),
    ],
)
def test_each_place_without_tiered_storage(client: RawClient, timestamp: int, expected: tuple[int, int, int]) -> None:
    assert found(client, timestamp) == expected


@pytest.mark.parametrize("compression", ["none", "gzip"])
def test_records_are_found_by_their_own_times_whatever_the_header_says(client: RawClient, compression: str) -> None:
    """sarama 1.38 leaves the largest timestamp unset, and kafka-go's `Conn` writes that of the last record."""
    ahead = int(time.time() * 1000) + 600_000
    client.call("CreateTopics", topics=[(compression, -1, -1, [(0, [1])], [])], timeout_ms=30_000)
    wait_until(lambda: found(client, LATEST, compression)[0] == 0)
    for first, claimed in ((ahead, -1), (ahead + 10, ahead + 11)):
        batch = claiming([first, first + 5, first + 1], compression, max_timestamp_ms=claimed)
        topics = [(compression, bytes(16), [(0, [batch])])]
        wait_until(partial(is_appended, client, topics))
    assert found(client, ahead + 2, compression) == (0, 1, ahead + 5)
    assert found(client, ahead + 12, compression) == found(client, LARGEST_TIME, compression) == (0, 4, ahead + 15)


@pytest.mark.parametrize(
    ("name", "client_id", "partitions", "own", "lag_ms"),
    [
        ("connect-configs", "connect-cluster-shared-admin", 1, [], "604800000"),
        ("connect-offsets", "connect-cluster-shared-admin", 2, [], "0"),
        ("own-lag", "connect-cluster-shared-admin", 1, [("min.compaction.lag.ms", "5")], "5"),
        ("own-segments", "connect-cluster-shared-admin", 1, [("segment.ms", "7000")], "7000"),
        ("own-deadline", "connect-cluster-shared-admin", 1, [("max.compaction.lag.ms", "60000")], "0"),
        ("table", "adminclient-1", 1, [], "0"),
    ],
)
def test_the_configurations_of_connect_are_compacted_as_late_as_on_kafka(
    client, name, client_id, partitions, own, lag_ms
):
    topics = [(name, partitions, 1, [], [("cleanup.policy", "compact"), *own])]
    (made,) = client.call("CreateTopics", topics=topics, timeout_ms=30_000, client_id=client_id).topics
    assert {one.name: one.value for one in made.configs}["min.compaction.lag.ms"] == lag_ms


def is_appended(client: RawClient, topics: list[object]) -> bool:
    answer = client.call("Produce", 12, acks=-1, topic_data=topics, timeout_ms=30_000)
    return not answer.responses[0].partition_responses[0].error_code


@pytest.mark.own_cluster
def test_a_place_that_is_committed_with_its_epoch_is_no_divergence(kafka):
    """The epoch of the last leader has no record."""

    def is_committed(committer, offset):
        """The node that was killed may be the group's coordinator, and librdkafka does not wait until it has loaded."""
        try:
            return committer.commit(offsets=[offset], asynchronous=False)
        except confluent_kafka.KafkaException as error:
            if error.args[0].name() not in {"COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR"}:
                raise
            return None

    node, at = kafka.plan.nodes[1], TopicPartition("elected", 0)
    with blocking.Admin(kafka.plan.nodes[0].bootstrap) as admin:
        admin.create_topic(at.topic, assignments=[[2]])
        for time_ms in (1_000, 2_000):
            penstock_writes(node.bootstrap, at.topic, [Sent(None, b"value", (), time_ms)])
            kafka.kill(2)
            kafka.start([2])
            kafka.wait_serving()
    with blocking.Consumer(node.bootstrap) as consumer:
        consumer.assign({at: 0})
        first, second = (record.leader_epoch for record in islice(consumer, 2))
    assert first < second
    with RawClient(node.kafka_port) as client:
        places = {
            timestamp: client.call("ListOffsets", replica_id=-1, topics=[(at.topic, [(0, -1, timestamp)])])
            .topics[0]
            .partitions[0]
            for timestamp in (EARLIEST, 1_000, 2_000, LARGEST_TIME, LATEST, 3_000)
        }
    committer = confluent_kafka.Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": "sought", "log_level": 2})
    try:
        start = confluent_kafka.TopicPartition(*at, 0, "", places[EARLIEST].leader_epoch)
        wait_until(lambda: is_committed(committer, start))
    finally:
        committer.close()
    with blocking.Consumer(node.bootstrap, group="sought", topics=[at.topic]) as member:
        assert [record.offset for record in islice(member, 2)] == [0, 1]
    expected = [(0, first), (0, first), (1, second), (1, second), (2, second), (-1, -1)]
    assert [(one.offset, one.leader_epoch) for one in places.values()] == expected


@pytest.mark.parametrize("offset", [-2, -100, 4])
def test_records_cannot_be_deleted_before_an_offset_that_is_out_of_range(client: RawClient, offset: int) -> None:
    out_of_range = 1
    (topic,) = client.call("DeleteRecords", topics=[("t", [(0, offset)])], timeout_ms=30_000).topics
    assert (topic.partitions[0].error_code, topic.partitions[0].low_watermark) == (out_of_range, -1)
    assert found(client, EARLIEST) == (0, 1, -1)


@pytest.mark.parametrize(("isolation_level", "expected"), [(0, None), (1, [])])
def test_a_reader_of_committed_records_gets_a_list_of_aborted_transactions(
    client: RawClient, isolation_level: int, expected: list | None
) -> None:
    """Old versions of brod cannot read a null there."""
    topics = [("t", bytes(16), [(0, -1, 1, -1, -1, 1 << 20, bytes(16), 0)])]
    (topic,) = client.call("Fetch", version=11, isolation_level=isolation_level, topics=topics).responses
    assert (topic.partitions[0].error_code, topic.partitions[0].aborted_transactions) == (0, expected)

"""Requests that are small, and would cost a node much."""

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest
from confluent_kafka.admin import AdminClient

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.records.fetch_session import MAX_PARTITIONS
from penstock.node.kafka.shared_limits import MAX_SESSION_PARTITIONS
from penstock.node.network.heavy_work import SLICE_ITEMS
from penstock.node.requests.validation import UNPACKED_IN_LOOP_BYTES
from tests.floods.test_kafka import packed
from tests.kafka.access.raw_client import RawClient, part
from tests.kafka.clients.python_clients import TIMEOUT_S

pytestmark = pytest.mark.long

TOPIC = "keys"
NO_ID = bytes(16)


@pytest.fixture(scope="module")
def client(kafka) -> Iterator[RawClient]:
    """At the node that has the only replica of a compacted topic."""
    node = kafka.plan.nodes[0]
    AdminClient({"bootstrap.servers": kafka.bootstrap}).list_topics(timeout=TIMEOUT_S)
    with RawClient(node.kafka_port) as found:
        topic = (TOPIC, -1, -1, [(0, [1])], [("cleanup.policy", "compact")])
        assert not found.call("CreateTopics", topics=[topic], timeout_ms=60_000).topics[0].error_code
        deadline = time.monotonic() + TIMEOUT_S
        while written(found, packed(1))[0].error_code:
            assert time.monotonic() < deadline
        yield found


def written(client: RawClient, *batches: bytes, topic: str = TOPIC) -> list:
    data = [(topic, NO_ID, [(0, [batch]) for batch in batches])]
    return client.call("Produce", 9, acks=1, timeout_ms=60_000, topic_data=data).responses[0].partition_responses


def test_a_batch_that_unpacks_to_much_keeps_its_place_among_others(client):
    count = 2 * UNPACKED_IN_LOOP_BYTES // 1000
    results = written(client, packed(1), packed(count), packed(1))
    assert [one.base_offset - results[0].base_offset for one in results] == [0, 1, 1 + count]


def test_an_error_does_not_repeat_a_long_name_for_each_partition(client):
    assert len(written(client, b"", topic="x" * 30_000)[0].error_message) < 500


@pytest.mark.parametrize(
    ("api", "asked", "item", "answered"),
    [
        ("Metadata", "topics", (NO_ID, TOPIC), "topics"),
        ("DescribeConfigs", "resources", (2, TOPIC, None), "results"),
        ("DescribeGroups", "groups", "g", "groups"),
        ("ConsumerGroupDescribe", "group_ids", "g", "groups"),
        ("DescribeTransactions", "transactional_ids", "t", "transaction_states"),
        ("OffsetFetch", "groups", part("OffsetFetch", "OffsetFetchRequestGroup", "g", topics=None), "groups"),
    ],
)
def test_what_is_named_often_is_described_once(client, api, asked, item, answered):
    assert len(getattr(client.call(api, **{asked: [item] * 3}), answered)) == 1


def offsets_asked(client: RawClient, version: int, fields: Callable[[str], dict]):
    """Ask for one group after the other, until this node is the coordinator of one."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        name = f"g{time.monotonic_ns()}"
        client.call("FindCoordinator", 1, key=name)
        found = client.call("OffsetFetch", version, **fields(name))
        group = found.groups[0] if found.groups else found
        if not group.error_code:
            return [(topic.name, [one.partition_index for one in topic.partitions]) for topic in group.topics]
        assert time.monotonic() < deadline


def test_offsets_are_answered_once_for_each_partition_of_all_entries(client):
    topics = [("a", [0, 0]), ("b", [0]), ("a", [1, 0])]
    once = [("a", [0, 1]), ("b", [0])]
    assert offsets_asked(client, 5, lambda group: {"group_id": group, "topics": topics}) == once
    entries = [[(name, NO_ID, indexes)] for name, indexes in topics]
    assert offsets_asked(client, 8, lambda group: {"groups": [(group, None, -1, one) for one in entries]}) == once


def test_settings_are_answered_for_the_keys_of_all_entries(client):
    def described(*keys: list[str] | None) -> set[str]:
        (result,) = client.call("DescribeConfigs", resources=[(2, TOPIC, one) for one in keys]).results
        return {one.name for one in result.configs}

    assert described(["retention.ms"], ["cleanup.policy"]) == {"retention.ms", "cleanup.policy"}
    assert described(None, ["cleanup.policy"]) == described(None)


def test_fetch_sessions_have_a_sum(kafka, client):
    topics = [("none", NO_ID, [part("Fetch", "FetchPartition", index) for index in range(MAX_PARTITIONS)])]

    def gets_session(asking: RawClient) -> bool:
        return bool(asking.call("Fetch", 11, topics=topics, session_epoch=0).session_id)

    with contextlib.ExitStack() as stack:
        for _ in range(MAX_SESSION_PARTITIONS // MAX_PARTITIONS):
            other = stack.enter_context(RawClient(kafka.plan.nodes[0].kafka_port))
            assert gets_session(other)
        assert not gets_session(client)
        other.call("Fetch", 11, session_epoch=-1)
        assert gets_session(client)


def test_a_request_that_is_done_in_slices_has_all_its_results_in_order(client):
    names = [f"no/{number}" for number in range(2 * SLICE_ITEMS + 1)]
    results = client.call("CreateTopics", topics=[(name, 1, 1, [], []) for name in names], timeout_ms=60_000).topics
    assert [one[0] for one in results] == names
    assert {one.error_code for one in results} == {ErrorCode.INVALID_TOPIC_EXCEPTION}

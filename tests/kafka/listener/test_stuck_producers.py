"""Which producers are taken to wait for a former coordinator of their group."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from penstock.node.kafka import stuck_producers
from penstock.node.kafka.api import ConnectionState, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.find_coordinator import GROUP, TRANSACTION
from penstock.node.kafka.messages.find_coordinator import FindCoordinatorRequest
from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.stuck_producers import PAUSE_S, STUCK_S, is_stuck, offsets_added, transaction_ends
from penstock.raft.metadata.image import (
    OFFSETS_TOPIC,
    TRANSACTIONS_TOPIC,
    Address,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicInfo,
)
from penstock.raft.metadata.topic_config import TopicConfig

pytestmark = pytest.mark.long

TOPIC_ID = bytes(range(16))


def in_epoch(leader_epoch: int) -> MetadataImage:
    partition = PartitionInfo(0, (1,), (1,), (), 1, leader_epoch, leader_epoch, 1)
    topic = TopicInfo(TOPIC_ID, OFFSETS_TOPIC, TopicConfig(), (partition,), internal=True)
    return MetadataImage(topics={TOPIC_ID: topic}, topic_ids={OFFSETS_TOPIC: TOPIC_ID})


def send_offsets(connection: ConnectionState, image: MetadataImage) -> None:
    """Add offsets, and let them arrive."""
    registered: set[str] = set()
    offsets_added(connection, 0, "billing", image, lambda: "billing" in registered)
    registered.add("billing")


@pytest.fixture
def connection() -> ConnectionState:
    """Of a producer that has committed offsets in epoch 1."""
    connection = ConnectionState(1, "127.0.0.1")
    send_offsets(connection, in_epoch(1))
    transaction_ends(connection)
    return connection


def test_a_silent_producer_is_stuck_after_a_change_of_the_coordinator(connection: ConnectionState) -> None:
    offsets_added(connection, 0, "billing", in_epoch(2), lambda: False)
    assert not is_stuck(connection, STUCK_S / 2, in_epoch(2))
    assert is_stuck(connection, STUCK_S, in_epoch(2))


def test_a_slow_producer_is_left_alone_until_the_coordinator_changes(connection: ConnectionState) -> None:
    offsets_added(connection, 0, "billing", in_epoch(1), lambda: False)
    assert not is_stuck(connection, 100 * STUCK_S, in_epoch(1))
    assert is_stuck(connection, 100 * STUCK_S, in_epoch(2))


def test_a_producer_between_transactions_is_not_stuck(connection: ConnectionState) -> None:
    assert not is_stuck(connection, STUCK_S, in_epoch(2))


def test_a_transaction_without_offsets_finds_no_coordinator(connection: ConnectionState) -> None:
    transaction_ends(connection)
    offsets_added(connection, 0, "billing", in_epoch(2), lambda: False)
    assert is_stuck(connection, STUCK_S, in_epoch(2))


def test_a_new_connection_does_not_show_which_coordinator_its_producer_knows() -> None:
    connection = ConnectionState(2, "127.0.0.1")
    offsets_added(connection, 0, "billing", in_epoch(1), lambda: False)
    assert is_stuck(connection, STUCK_S, in_epoch(1))


def test_a_producer_whose_offsets_have_arrived_may_pause() -> None:
    connection = ConnectionState(2, "127.0.0.1")
    send_offsets(connection, in_epoch(1))
    assert not is_stuck(connection, 100 * STUCK_S, in_epoch(1))
    offsets_added(connection, 0, "billing", in_epoch(1), lambda: True)
    assert not is_stuck(connection, 100 * STUCK_S, in_epoch(1))


def test_earlier_offsets_of_the_transaction_do_not_show_that_the_next_coordinator_is_known() -> None:
    connection = ConnectionState(2, "127.0.0.1")
    send_offsets(connection, in_epoch(1))
    offsets_added(connection, 0, "billing", in_epoch(2), lambda: True)
    assert is_stuck(connection, STUCK_S, in_epoch(2))


def test_an_abort_does_not_show_that_the_coordinator_was_reached(connection: ConnectionState) -> None:
    offsets_added(connection, 0, "billing", in_epoch(2), lambda: False)
    transaction_ends(connection)
    offsets_added(connection, 0, "billing", in_epoch(2), lambda: False)
    assert is_stuck(connection, STUCK_S, in_epoch(2))


@pytest.mark.parametrize("version", [1, 3, 4])
def test_other_clients_are_left_alone(connection: ConnectionState, version: int) -> None:
    offsets_added(connection, version, "billing", in_epoch(2), lambda: False)
    assert not is_stuck(connection, STUCK_S, in_epoch(2))


class Node:
    """Node 1, which coordinates everything, and hears of node 2."""

    def __init__(self, monkeypatch):
        self.now_s = 100.0
        monkeypatch.setattr(stuck_producers, "loop_s", lambda: self.now_s)
        image, address = in_epoch(1), Address("127.0.0.1", 9092)
        nodes = {one: NodeInfo(one, 1, b"", b"", address, address, kafka_address=address) for one in (1, 2)}
        image = replace(image, nodes=nodes, topic_ids={**image.topic_ids, TRANSACTIONS_TOPIC: TOPIC_ID})
        parts = SimpleNamespace(coordinators=SimpleNamespace(ensure_topic=AsyncMock()))
        self.services = SimpleNamespace(image=image, state=HandlerState(), groups=parts, transactions=parts)

    def hear(self, **changes):
        old = self.services.image
        self.services.image = replace(old, nodes={**old.nodes, 2: replace(old.nodes[2], **changes)})
        stuck_producers.departures(self.services).on_image(old, self.services.image)

    async def find(self, key_type=TRANSACTION, software="confluent-kafka-python", version=2):
        connection = ConnectionState(1, "127.0.0.1", software=software)
        context = RequestContext(version, "app", connection, self.services, open_permissions("FindCoordinator"))
        answer = await APIS[10].handle(FindCoordinatorRequest("billing", key_type, ["billing"]), context)
        found = answer.coordinators[0] if answer.coordinators else answer
        return found.error_code, found.node_id


async def test_librdkafka_finds_its_transaction_coordinator_only_a_pause_after_a_node_has_left(monkeypatch):
    node = Node(monkeypatch)
    node.hear(draining=True)
    assert await node.find() == (ErrorCode.NONE, 1)
    node.hear(fenced=True)
    node.now_s += 1.0  # for so long, librdkafka does not ask for the group's coordinator again
    assert await node.find() == (ErrorCode.COORDINATOR_NOT_AVAILABLE, -1)
    node.now_s += PAUSE_S - 1.0
    assert await node.find() == (ErrorCode.NONE, 1)
    node.hear(fenced=False)
    assert await node.find() == (ErrorCode.NONE, 1)


@pytest.mark.parametrize(
    "asked", [{"key_type": GROUP}, {"software": ""}, {"software": "sarama"}, {"software": "kgo", "version": 4}]
)
async def test_consumers_and_other_clients_have_no_pause(monkeypatch, asked):
    node = Node(monkeypatch)
    node.hear(fenced=True)
    assert await node.find(**asked) == (ErrorCode.NONE, 1)

"""Which producers are taken to wait for a former coordinator of their group."""

import pytest

from penstock.node.listeners.kafka.api import ConnectionState
from penstock.node.listeners.kafka.transactions import STUCK_S, is_stuck, offsets_added, transaction_ends
from penstock.raft.metadata.image import OFFSETS_TOPIC, MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig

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

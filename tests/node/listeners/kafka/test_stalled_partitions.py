"""Connections that wait for a follower which hangs take none of the memory that Kafka's clients share."""

import pytest

from penstock.node.listeners.kafka.errors import ErrorCode
from penstock.node.network import stalled_writes
from penstock.node.network.stalled_writes import REPLICAS_CHECKS
from tests.node.listeners.kafka.test_append_lists import NEVER_S, Node, Producer, turns

VALUE = bytes(20_000)


class PausableProducer(Producer):
    is_read = True

    def pause_reading(self):
        self.is_read = False

    def resume_reading(self):
        self.is_read = True


@pytest.fixture
async def node(monkeypatch):
    """Its first producer has waited until the partition counts as stalled."""
    monkeypatch.setattr(stalled_writes, "CHECK_S", NEVER_S)
    node = Node()
    node.stalled, node.in_flight = node.shared.stalled, node.shared.services.in_flight
    node.stalled.limit, node.stalled._look_up = 100_000, node.shared.services.locator.state_of
    node.first = PausableProducer(node).send(VALUE)
    for _ in range(REPLICAS_CHECKS + 1):
        assert min(node.shared.memory.used, node.in_flight.used) > len(VALUE)
        node.stalled.check()
    yield node
    assert (node.shared.memory.used, node.shared.memory.arriving, node.in_flight.used) == (0, 0, 0)
    assert (node.stalled.used, node.stalled.held) == (0, {})
    node.stalled.close()


async def test_a_connection_is_read_until_the_room_is_full_and_again_when_the_follower_is_back(node):
    producer = node.first
    while producer.is_read:
        producer.send(VALUE)
    assert (producer.sent, node.shared.memory.used, node.in_flight.used) == (5, 0, 0)
    for _ in range(2):
        await node.replicate()
        node.stalled.check()
        await turns()
    assert producer.is_read
    assert [(answer.error_code, answer.base_offset) for answer in producer.answers] == [(0, n) for n in range(5)]


async def test_many_connections_are_refused_only_when_they_cannot_be_held(node):
    producers = [node.first, *(PausableProducer(node).send(VALUE) for _ in range(9))]
    await turns()
    codes = [[answer.error_code for answer in producer.answers] for producer in producers]
    assert codes == [[]] * 7 + [[ErrorCode.REQUEST_TIMED_OUT]] * 3
    assert (node.end, node.shared.memory.used, node.in_flight.used) == (7, 0, 0)
    for producer in producers:
        producer.leave()

"""Connections that wait for a follower which hangs take none of the memory that Kafka's clients share."""

import random

import pytest

from penstock.node.network import stalled_writes
from penstock.node.network.stall_detector import REPLICAS_CHECKS
from tests.kafka.listener.test_append_lists import NEVER_S, Node, Producer, turns

pytestmark = pytest.mark.long

VALUE = bytes(20_000)


class PausableProducer(Producer):
    is_read = True

    def pause_reading(self):
        self.is_read = False

    def resume_reading(self):
        self.is_read = True


class BufferedProducer(PausableProducer):
    """What it sends stays in its socket until the node reads it."""

    unread = b""

    def put(self, data):
        self.unread += data

    def arrive(self, most):
        if self.is_read and self.unread:
            space = len(self._connection.get_buffer(-1))
            assert space, "the event loop would close the connection"
            size = min(most, space)
            piece, self.unread = self.unread[:size], self.unread[size:]
            super().put(piece)


@pytest.fixture
async def node(monkeypatch):
    """Its first producer has waited until the partition counts as stalled."""
    monkeypatch.setattr(stalled_writes, "CHECK_S", NEVER_S)
    node = Node()
    node.stalled, node.in_flight = node.shared.stalled, node.shared.services.in_flight
    node.stalled.budget.limit, node.stalled._look_up = 100_000, node.shared.services.locator.state_of
    node.first = PausableProducer(node).send(VALUE)
    for _ in range(REPLICAS_CHECKS + 1):
        assert min(node.shared.memory.used, node.in_flight.used) > len(VALUE)
        node.stalled.check()
    yield node
    assert (node.shared.memory.used, node.shared.memory.arriving, node.in_flight.used) == (0, 0, 0)
    assert (node.stalled.budget.used, node.stalled.budget.charges) == (0, {})
    node.stalled.close()


async def test_a_connection_is_read_until_the_budget_is_full_and_again_when_the_follower_is_back(node):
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


async def test_connections_that_the_budget_cannot_hold_wait_in_the_usual_limits(node):
    producers = [node.first, *(PausableProducer(node).send(VALUE) for _ in range(9))]
    await turns()
    assert node.stalled.budget.used < 2 * node.stalled.budget.limit
    assert min(node.shared.memory.used, node.in_flight.used) > len(VALUE)
    for _ in range(2):
        await node.replicate()
        node.stalled.check()
    assert [producer.errors for producer in producers] == [[0]] * 10


@pytest.mark.parametrize("pieces", [(10**6,), (3, 5_000, 15_000, 10**6)], ids=["whole", "cut"])
@pytest.mark.parametrize("seed", range(5))
async def test_each_batch_of_a_held_connection_is_appended_once_and_in_order(node, seed, pieces):
    """All connections receive into one buffer, and each can fill the budget while another's request arrives."""
    chance, producers = random.Random(seed), [BufferedProducer(node) for _ in range(3)]
    for _ in range(300):
        producer = chance.choice(producers)
        if not producer.unread and producer.sent < 15:
            producer.send(VALUE)
        producer.arrive(chance.choice(pieces))
        if chance.random() < 0.3:
            node.stalled.check()
            await turns()
        if chance.random() < 0.05:
            await node.replicate()
    for _ in range(30):
        for producer in producers:
            producer.arrive(10**6)
        await node.replicate()
        node.stalled.check()
    for producer in producers:
        assert producer.errors == [0] * producer.sent
        assert producer.offsets == sorted(producer.offsets)
    assert sorted(offset for one in (node.first, *producers) for offset in one.offsets) == list(range(node.end))

"""`cluster health` tries the ports for Kafka's clients."""

import socket
from types import SimpleNamespace

import pytest

from penstock.cli.nodes.kafka_ports import unreachable_kafka_ports

pytestmark = pytest.mark.long


async def test_a_port_is_blamed_only_if_its_node_serves_and_another_one_takes_connections():
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        good, bad = (f"127.0.0.1:{one.getsockname()[1]}" for one in (listening, closed))
        nodes = [(1, good, False), (2, bad, False), (3, bad, True), (4, "", False)]
        brokers = [SimpleNamespace(node_id=node, kafka_address=at, fenced=fenced) for node, at, fenced in nodes]
        (problem,) = await unreachable_kafka_ports(brokers)
        assert (problem.reason, problem.metadata) == ("BROKER_UNREACHABLE", {"node_id": "2"})
        assert bad in problem.message
        assert await unreachable_kafka_ports(brokers[1:]) == []

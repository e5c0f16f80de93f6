"""Who uses the cluster: the answers of its nodes, and their sum."""

from dataclasses import replace

import pytest

from penstock.client import Admin, BrokerClients, ClientUsage
from penstock.client.admin.clients import total_usage
from penstock.protocol.reasons import Reason
from tests.client.reference_server import Cluster

pytestmark = pytest.mark.long

APP = ClientUsage("alice", "app", "kafka", ("10.0.0.1",), 1, 100.0, 0.0, 2.0, 30.0, ("producer_byte_rate",))


async def test_each_broker_names_its_clients_or_why_not(cluster: Cluster) -> None:
    cluster.of_an_older_version.add(2)
    await cluster.brokers[3].stop()
    async with Admin(cluster.bootstrap()) as admin:
        told, old, down = await admin.list_clients(measure_ms=500)
    assert told == BrokerClients(1, (replace(APP, slowed_by=()),))
    assert old.error is not None
    assert (old.node_id, old.clients, old.error.reason) == (2, (), Reason.UNSUPPORTED)
    assert down.error is not None
    assert (down.node_id, down.clients, down.error.reason) == (3, (), Reason.NOT_SERVING)


def test_what_a_client_uses_at_several_nodes_is_added_up() -> None:
    elsewhere = replace(APP, addresses=("10.0.0.2",), busy_percent=50.0, slowed_by=())
    large = replace(APP, client_id="large", consumed_bytes_per_s=150.0)
    others = replace(APP, user="", client_id="", protocol="", addresses=(), connections=0)
    clients, rest = total_usage(
        [BrokerClients(1, (APP,)), BrokerClients(2, (large, elsewhere), others), BrokerClients(3, (), others)]
    )
    both = ClientUsage(
        "alice", "app", "kafka", ("10.0.0.1", "10.0.0.2"), 2, 200.0, 0.0, 4.0, 50.0, ("producer_byte_rate",)
    )
    assert clients == [large, both]
    assert rest is not None
    assert rest.produced_bytes_per_s == 200.0
    assert total_usage([]) == ([], None)

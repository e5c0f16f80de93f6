"""What a client that must log in first can cost others."""

import socket

import pytest

from penstock.client.local.cluster import DevCluster
from tests.kafka.access.users import Users
from tests.quotas.test_throttling import produce

pytestmark = pytest.mark.long


def test_a_client_that_has_not_logged_in_uses_nobodys_limit(users: Users, secured: DevCluster) -> None:
    with users.connect() as root:
        entry = ([("client-id", "shared")], [("producer_byte_rate", 100.0, False)])
        assert root.call("AlterClientQuotas", entries=[entry]).entries[0].error_code == 0
        with socket.create_connection(("127.0.0.1", secured.plan.nodes[0].kafka_port), timeout=60) as stranger:
            stranger.sendall(produce("any", 50_000, acks=0, client=b"shared"))
            assert stranger.recv(1) == b""
        answer = root.call("Produce", 9, client_id="shared", acks=1, timeout_ms=1_000, topic_data=[])
    assert answer.throttle_time_ms == 0

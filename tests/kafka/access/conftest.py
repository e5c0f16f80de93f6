"""A node with access control and a port for Kafka's clients, and its first administrator."""

from collections.abc import Iterator

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from tests.access.callers import Caller
from tests.access.provider import Provider
from tests.kafka.access.node import secured_node
from tests.kafka.access.users import Users


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Provider:
    """Whose JSON Web Tokens the node accepts."""
    return Provider(tmp_path_factory.mktemp("provider") / "keys.json")


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory, provider: Provider) -> Iterator[DevCluster]:
    """One node that enforces access rights. The provider's users are its own."""
    with secured_node(tmp_path_factory.mktemp("secured"), **provider.settings) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def users(secured: DevCluster) -> Iterator[Users]:
    """The administrator `root`, who makes other users."""
    token = (secured.home / "token").read_text()
    with grpc.insecure_channel(secured.plan.nodes[0].client) as channel:
        root = Caller(channel, token)
        root.wait_until_known()
        yield Users(root, secured.plan.nodes[0].kafka_port, token)

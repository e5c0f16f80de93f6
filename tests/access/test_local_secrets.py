"""What a node on loopback keeps from web pages, from an identity provider's users, and from its machine's users."""

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.v1 import access_service_pb2 as pb
from tests.access.callers import Caller
from tests.access.provider import Provider
from tests.access.token_files import mode_of_token
from tests.commands import penstockd
from tests.forks import program
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

WHO = pb.GetIdentityRequest()


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Provider:
    return Provider(tmp_path_factory.mktemp("provider") / "keys.json")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, provider: Provider) -> Iterator[DevCluster]:
    ports = free_ports(4)
    jwt = provider.settings["jwt"] | {"user_prefix": "sso:"}
    plan = make_plan(ports[:2], security={"access_control": "on", "jwt": jwt})
    cluster = formatted(tmp_path_factory.mktemp("node"), plan.with_schemas(ports[2:3]).with_metrics(ports[3:]))
    (cluster.home / "token").write_text(name_administrator(cluster.data_dir(1), "alice", 0, None))
    with running(cluster):
        yield cluster


@pytest.fixture(scope="module")
def alice(cluster: DevCluster) -> Iterator[Caller]:
    with grpc.insecure_channel(cluster.plan.nodes[0].client) as channel:
        alice = Caller(channel, (cluster.home / "token").read_text())
        alice.wait_until_known()
        yield alice


@pytest.mark.parametrize(("host", "status"), [("localhost", 200), ("127.0.0.1:1", 200), ("rebound.example", 403)])
def test_the_registry_and_the_metrics_answer_only_to_the_nodes_names(cluster, alice, host: str, status: int) -> None:
    node, found = cluster.plan.nodes[0], []
    for port, path in (
        (node.schemas_port, "/subjects"),
        *((node.metrics_port, p) for p in ("/metrics", "/health/live")),
    ):
        with closing(HTTPConnection(node.host, port, timeout=60)) as connection:
            connection.request("GET", path, headers={"Host": host, "Authorization": f"Bearer {alice.token}"})
            found.append(connection.getresponse().status)
    assert found == [status, status, 200]


def test_a_user_of_the_provider_is_not_its_namesake_and_may_make_a_token(alice: Caller, provider: Provider) -> None:
    alice.call(alice.access.AlterUser, pb.AlterUserRequest(name="carol", administrator=True))
    for name in ("alice", "carol"):  # with a token here, and without
        namesake = Caller(alice.channel, provider.issue(name))
        namesake.call(namesake.access.CreateToken, pb.CreateTokenRequest())
        identity = namesake.call(namesake.access.GetIdentity, WHO)
        assert (identity.user, identity.administrator) == (f"sso:{name}", False)


def test_a_dry_run_beside_the_running_node(cluster: DevCluster, tmp_path: Path) -> None:
    config = cluster.node_dir(1) / "node.toml"
    done = penstockd("start", "--config", config, "--dry-run")
    assert done.code == 0
    assert "node 1 accepts these settings" in done.out

    node, opened = cluster.plan.nodes[0], tmp_path / "node.toml"
    opened.write_text(config.read_text().replace(f'"{node.client}"', '"192.0.2.1:9091"').replace('"on"', '"report"'))
    refused = penstockd("start", "--config", opened, "--dry-run")
    assert refused.code == 2
    assert (
        "listen.client: 192.0.2.1:9091 is reachable from other machines without TLS and without a login" in refused.err
    )


@pytest.mark.parametrize("is_tls", [False, True])
def test_a_dry_run_reads_certificates_and_keys(cluster: DevCluster, provider, tmp_path: Path, is_tls: bool) -> None:
    config, text = tmp_path / "node.toml", (cluster.node_dir(1) / "node.toml").read_text()
    tls = '\n[security.tls]\ncertificate = "lost"\nkey = "lost"\n'
    config.write_text(text + tls if is_tls else text.replace(str(provider.path), "lost"))
    refused = penstockd("start", "--config", config, "--dry-run")
    assert (refused.code, refused.out) == (2, "")
    assert str(tmp_path / "lost") in refused.err
    assert penstockd("start", "--config", config, "--dry-run", "--skip-keys").code == 0


@pytest.mark.parametrize("command", ["format", "add-administrator"])
def test_a_token_in_a_file_is_for_its_owner_alone(cluster: DevCluster, tmp_path: Path, command: str) -> None:
    options = {
        "format": f"--data-dir {tmp_path}/data --node-id 1 --cluster-id c --new-cluster --administrator a --token-only",
        "add-administrator": f"--config {cluster.node_dir(1)}/node.toml rescuer",
    }[command]
    assert mode_of_token(tmp_path, [*program("penstock.node.main"), command, *options.split()]) == 0o600

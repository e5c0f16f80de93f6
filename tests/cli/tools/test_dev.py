"""`penstock dev` with the real server: up, status, down, up again with its data, reset."""

import json
import os
import shutil
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from penstock.cli import settings
from penstock.cli.tools import dev
from penstock.client.local import ports as local_ports
from penstock.client.local.cluster import DevCluster, DevClusterError, remove
from penstock.client.local.plan import make_plan
from tests import ports
from tests.commands import Result, command_line, run_process
from tests.kafka.access.raw_client import RawClient

pytestmark = pytest.mark.long

Run = Callable[..., Result]


@pytest.fixture
def penstock(tmp_path: Path) -> Iterator[Run]:
    env = {**os.environ, "PENSTOCK_HOME": str(tmp_path)}
    env.pop("PENSTOCK_BOOTSTRAP", None)
    program = command_line()  # at once: two threads would each start a server of forks
    yield partial(run_process, code=None, program=program, stdin=b"", env=env, timeout_s=250, text=False)
    remove(tmp_path / "dev")


def base_port(nodes: int = 1) -> str:
    return str(ports.base_port(nodes))


def test_a_user_without_a_home_has_no_dev_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a container that runs with any user id."""
    for name in ("PENSTOCK_HOME", "XDG_STATE_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    assert settings._running_dev_cluster() == (None, {})
    with pytest.raises(DevClusterError, match="set PENSTOCK_HOME"):
        settings.home()


def test_one_node_from_up_to_reset(penstock: Run, tmp_path: Path) -> None:
    up = penstock("dev", "up", "--nodes", "1", "--base-port", base_port(), "--format", "json")
    assert up.code == 0, up.err.decode()
    assert json.loads(up.out)["serving"]
    assert penstock("topic", "create", "orders").code == 0  # finds the running dev cluster by itself
    assert penstock("produce", "orders", stdin=b"kept\n").code == 0
    assert penstock("dev", "up").code == 0
    assert penstock("dev", "status").code == 0
    assert penstock("dev", "up", "--nodes", "3").code == 1

    assert penstock("dev", "down").code == 0
    status = penstock("dev", "status", "--format", "json")
    assert (status.code, json.loads(status.out)["nodes"][0]["state"]) == (10, "stopped")
    again = penstock("dev", "up")
    assert again.code == 0, again.err.decode()
    assert penstock("consume", "orders", "--from-beginning", "--exit-at-end").out == b"kept\n"

    assert penstock("dev", "reset").code == 2  # no terminal to ask on
    assert penstock("dev", "reset", "--yes").code == 0
    assert sorted(path.name for path in (tmp_path / "dev").iterdir()) == ["lock"]
    assert penstock("dev", "status").code == 1


@pytest.mark.nightly
def test_a_new_cluster_creates_topics_for_kafkas_clients_until_it_is_told_not_to(penstock: Run) -> None:
    port = base_port()

    def appears(name: str) -> bool:
        with RawClient(int(port)) as client:
            return client.call("Metadata", 9, topics=[(bytes(16), name)]).topics[0].error_code == 0

    assert penstock("dev", "up", "--nodes", "1", "--base-port", port).code == 0
    assert appears("first")
    assert b"stop it with" in penstock("dev", "up", "--no-auto-create-topics").err
    for options in (["--no-auto-create-topics"], []):
        assert penstock("dev", "down").code == 0
        assert penstock("dev", "up", *options).code == 0
        assert not appears("second")


def http_ports(cluster: DevCluster) -> list[int]:
    nodes = cluster.plan.nodes
    return [*(n.schemas_port for n in nodes), *(n.metrics_port for n in nodes), *(n.console_port for n in nodes)]


def planned(home: Path, first: int, nodes: int = 3) -> DevCluster:
    return DevCluster.create(home / str(first), make_plan(range(2 * nodes)).with_kafka(first))


def chosen(cluster: DevCluster) -> list[int]:
    """Choose the HTTP ports as a start does. Its reservations end with its command."""
    for add in (dev._add_schemas, dev._add_metrics, dev._add_console):
        add(cluster)
    local_ports._reserved.clear()
    return http_ports(cluster)


@pytest.fixture
def in_use(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The ports of other programs on an imagined machine, since the real one may have any port in use."""
    used = set[int]()
    monkeypatch.setattr(local_ports, "port_in_use", used.__contains__)
    monkeypatch.setattr(local_ports, "_reserved", {})
    monkeypatch.setattr("penstock._system.reserve_port", lambda _: -1)
    return used


USUAL = [8081, 8082, 8083, 9464, 9465, 9466, 8480, 8481, 8482]


@pytest.mark.parametrize(("first", "own"), [(9092, USUAL), (19092, [*range(19642, 19651)])])
def test_a_cluster_has_its_documented_http_ports_whenever_they_are_free(
    first: int, own: list[int], tmp_path: Path, in_use: set[int]
) -> None:
    cluster = planned(tmp_path, first)
    assert chosen(cluster) == chosen(cluster) == own
    in_use.add(own[0])
    others = chosen(cluster)
    assert (own[0] in others, len(set(others)), others[3:]) == (False, 9, own[3:])
    in_use.clear()
    assert chosen(cluster) == own


@pytest.mark.usefixtures("in_use")
@pytest.mark.parametrize(
    ("nodes", "base_ports"),
    [
        (3, [9092, 9101, 9110, 9192, 10092, 19092]),
        (1, [9092, 7531, 7928, 8542, 8913]),  # 550 below the default's
        (15, [9092, *range(40_000, 41_000, 100), 2000, 65_000, 65_490]),
    ],
)
def test_stopped_clusters_share_no_port(nodes: int, base_ports: list[int], tmp_path: Path) -> None:
    clusters = [planned(tmp_path, first, nodes) for first in base_ports]
    for cluster in clusters:
        chosen(cluster)
    default, *others = ({port for node in one.plan.nodes for port in node.ports} for one in clusters)
    assert all(len(own) == 6 * nodes and not own & default and max(own) <= 65_535 for own in others)
    fixed = [port for own in others for port in own if not 20_000 <= port < 32_000]  # the others are random
    assert len(fixed) == len(set(fixed))


def test_a_cluster_of_an_earlier_version_keeps_its_http_ports_while_they_are_free(
    tmp_path: Path, in_use: set[int]
) -> None:
    cluster = planned(tmp_path, 19092)
    cluster.save_plan(cluster.plan.with_schemas(USUAL[:3]).with_metrics(USUAL[3:6]).with_console(USUAL[6:]))
    assert chosen(cluster) == USUAL
    in_use.update(USUAL)
    assert chosen(cluster) == [*range(19642, 19651)]


@pytest.mark.usefixtures("in_use")
def test_the_http_ports_move_with_the_base_port(tmp_path: Path) -> None:
    cluster = planned(tmp_path, 9092)
    assert chosen(cluster) == USUAL
    dev._fit(cluster, None, 19092)
    assert chosen(cluster) == [*range(19642, 19651)]


@pytest.mark.nightly
def test_two_clusters_start_together_and_in_another_order_on_the_same_ports(penstock: Run, tmp_path: Path) -> None:
    homes = {tmp_path / "a": base_port(), tmp_path / "b": base_port()}

    def up(home: Path) -> list[int]:
        done = penstock("dev", "up", "--nodes", "1", "--base-port", homes[home], "--data-dir", str(home))
        assert done.code == 0, done.err.decode()
        cluster = DevCluster.find(home)
        assert cluster is not None
        assert all(map(local_ports.port_in_use, http_ports(cluster)))
        return http_ports(cluster)

    try:
        with ThreadPoolExecutor() as pool:
            a, b = pool.map(up, homes)
        assert len({*a, *b, *USUAL}) == 15
        for home in homes:
            assert penstock("dev", "down", "--data-dir", str(home)).code == 0
        assert not set(up(tmp_path / "b")) & set(a)
        assert not set(up(tmp_path / "a")) & set(b)
    finally:
        for home in homes:
            remove(home)


@pytest.mark.nightly
def test_a_secure_cluster(penstock: Run, tmp_path: Path) -> None:
    """Its certificates are found by themselves, and other programs get them from the environment."""
    up = penstock("dev", "up", "--secure", "--nodes", "1", "--base-port", base_port(), "--format", "json")
    assert up.code == 0, up.err.decode()
    shown = json.loads(up.out)
    assert penstock("whoami").out.startswith(b"admin ")
    assert "require_login = true" in next(tmp_path.rglob("node.toml")).read_text()
    assert penstock("topic", "create", "orders").code == 0
    assert penstock("produce", "orders", stdin=b"secret\n").code == 0
    assert penstock("consume", "orders", "--from-beginning", "--max-records", "1", "--group", "g").out == b"secret\n"

    refused = penstock("topic", "list", "--bootstrap-server", shown["bootstrap"])
    assert refused.code == 1
    assert b"it uses TLS, and this client does not" in refused.err
    assert set(shown["environment"]) == {"PENSTOCK_TLS_CA", "PENSTOCK_TLS_CERTIFICATE", "PENSTOCK_TLS_KEY"}
    options = [
        f"--{name.lower().replace('_', '-').removeprefix('penstock-')}={v}" for name, v in shown["environment"].items()
    ]
    assert penstock("topic", "list", "--bootstrap-server", shown["bootstrap"], *options).code == 0

    assert b"stop it with" in penstock("dev", "up", "--no-secure").err
    assert penstock("dev", "down").code == 0
    assert penstock("dev", "up", "--no-secure").code == 0
    assert penstock("topic", "list").code == 0


@pytest.mark.nightly
def test_a_taken_port_is_told_and_another_base_port_helps(penstock: Run, tmp_path: Path) -> None:
    with socket.socket() as taken:
        port = ports.base_port()
        taken.bind(("127.0.0.1", port))
        taken.listen()
        up = penstock("dev", "up", "--nodes", "1", "--base-port", str(port))
        assert up.code == 1
        assert f"port {port}".encode() in up.err
        assert b"--base-port" in up.err
        moved = penstock("dev", "up", "--base-port", base_port())
        assert moved.code == 0, moved.err.decode()


@pytest.mark.nightly
def test_a_half_started_cluster_is_told_with_the_log_and_stopped(penstock: Run, tmp_path: Path) -> None:
    assert penstock("dev", "up", "--nodes", "1", "--base-port", base_port()).code == 0
    assert penstock("dev", "down").code == 0
    cluster = DevCluster.find(tmp_path / "dev")
    assert cluster is not None
    store = cluster.node_dir(1) / "data" / "store"
    shutil.rmtree(store)
    store.mkdir()
    up = penstock("dev", "up", "--format", "json")
    assert up.code == 1
    message = json.loads(up.out)["error"]["message"]
    assert message.startswith("node 1 exited during startup")
    assert "penstockd format" in message
    assert not cluster.is_running(1)


@pytest.mark.nightly
def test_a_cluster_moves_to_other_ports_with_its_data(penstock: Run) -> None:
    """Its nodes have kept the former addresses of each other."""
    first = penstock("dev", "up", "--base-port", base_port(3), "--format", "json")
    assert first.code == 0, first.err.decode()
    assert penstock("topic", "create", "orders").code == 0
    assert penstock("produce", "orders", stdin=b"kept\n").code == 0
    assert penstock("dev", "down").code == 0
    with socket.socket() as taken:  # nothing of the cluster may be where it was
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # its last connections may not be forgotten yet
        taken.bind(("127.0.0.1", int(json.loads(first.out)["nodes"][0]["address"].rpartition(":")[2]) + 1))
        taken.listen()
        moved = penstock("dev", "up", "--base-port", base_port(3))
        assert moved.code == 0, moved.err.decode()
        assert penstock("consume", "orders", "--from-beginning", "--exit-at-end").out == b"kept\n"

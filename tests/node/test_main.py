"""penstockd as a process: every failed start has a clear message and an exit code."""

import socket
import subprocess
from pathlib import Path

import pytest

from penstock.client.local.plan import ClusterPlan, make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import named_administrator
from penstock.node.guard.access.identity import hash_of
from tests.commands import Result, penstockd
from tests.forks import program

pytestmark = pytest.mark.long


class Node:
    """The files of a node, and the output of starting it."""

    def __init__(self, path: Path) -> None:
        self.plan: ClusterPlan = make_plan(free_ports(2))
        self.data = path / "data"
        self.config = path / "node.toml"
        self.config.write_text(node_config(self.plan, self.plan.nodes[0], self.data))

    def format(self, *how: str, node_id: int = 1, cluster_id: str = "c") -> Result:
        identity = ("--node-id", str(node_id), "--cluster-id", cluster_id)
        return penstockd("format", "--data-dir", str(self.data), *identity, *how)

    def refusal(self, code: int = 1) -> str:
        """Start it, which must fail with this exit code. Return its output."""
        done = penstockd("start", "--config", str(self.config))
        assert done.code == code, done.err
        assert "Traceback" not in done.err
        return done.err


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_an_unformatted_directory_never_starts(node: Node) -> None:
    assert "penstockd format" in node.refusal()


def test_a_certificate_that_is_not_there(node: Node) -> None:
    with node.config.open("a") as config:
        config.write('[security.tls]\ncertificate = "node.pem"\nkey = "node-key.pem"\n')
    assert f"{node.config.parent / 'node.pem'} cannot be read: No such file" in node.refusal()


def test_format_wants_to_know_how(node: Node) -> None:
    assert node.format().code == 2
    assert node.format("--join", "--new-cluster").code == 2
    assert not node.data.exists()


def test_the_first_administrator_has_a_given_token_which_is_not_shown(node: Node, tmp_path: Path) -> None:
    token, file = f"penstock_{'0a' * 8}_{'b_' * 32}", tmp_path / "token"
    how = ("--new-cluster", "--administrator", "alice", "--token-file", str(file))
    file.write_text(token[:40])
    refused = node.format(*how)
    assert (refused.code, node.data.exists()) == (1, False)
    assert "has no token" in refused.err
    file.write_text(token + "\n")
    done = node.format(*how)
    assert "0a0a" not in refused.err + done.out + done.err
    (stored,) = named_administrator(node.data).put_tokens
    assert (stored.token_id, stored.hash) == ("0a" * 8, hash_of(token))


def test_a_script_can_take_the_first_administrators_token(node: Node) -> None:
    how = ("--new-cluster", "--administrator", "alice", "--token-only")
    assert node.format("--new-cluster", "--token-only").code == 2
    assert node.format(*how, "--token-file", "token").code == 2
    done = node.format(*how)
    (stored,) = named_administrator(node.data).put_tokens
    assert stored.hash == hash_of(done.out.removesuffix("\n"))
    assert done.err.startswith("formatted ")


def test_format_never_overwrites(node: Node) -> None:
    assert node.format("--new-cluster").code == 0
    again = node.format("--new-cluster")
    assert again.code == 1
    assert "formatted already" in again.err


def test_another_nodes_directory_never_starts(node: Node) -> None:
    node.format("--new-cluster", node_id=7)
    assert "belongs to node 7, not 1" in node.refusal()


def test_directories_of_two_clusters_never_start(node: Node, tmp_path: Path) -> None:
    node.format("--new-cluster")
    (tmp_path / "other").mkdir()
    other = Node(tmp_path / "other")
    other.format("--new-cluster", cluster_id="d")
    (node.data / "raft").rename(tmp_path / "aside")
    (other.data / "raft").rename(node.data / "raft")
    assert "'d'" in node.refusal()


def test_a_malformed_configuration_is_a_usage_error(node: Node) -> None:
    node.config.write_text("node_id = ]")
    assert "is not valid TOML" in node.refusal(code=2)


def test_a_port_in_use_is_named(node: Node) -> None:
    node.format("--new-cluster")
    with socket.create_server(("127.0.0.1", node.plan.nodes[0].client_port)):
        text = node.refusal()
    assert f"cannot listen on 127.0.0.1:{node.plan.nodes[0].client_port} (listen.client)" in text


def test_a_second_process_on_the_same_directory_is_refused(node: Node) -> None:
    node.format("--new-cluster")
    command = [*program("penstock.node.main"), "start", "--config", str(node.config)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as first:
        try:
            assert first.stderr is not None
            while "serving, node_epoch" not in (line := first.stderr.readline()):
                assert line, "the first process ended"
            assert "in use by another process" in node.refusal()
        finally:
            first.terminate()
            first.communicate(timeout=200)
    assert first.returncode == 0

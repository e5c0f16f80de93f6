"""Clients in programs that fork. They work in the new processes, or say at the first call what to do."""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.client.certificates.made import certificates, server_credentials
from tests.client.conftest import ServedCluster

pytestmark = [pytest.mark.long, pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")]
PROJECT = Path(__file__).parents[2]
MADE = "was made in process PARENT; make one in each process, after the fork"


def run(served: ServedCluster, *arguments: str) -> list[str]:
    """Run a program of `forking_program` in a process of its own: this one runs gRPC's server."""
    command = [sys.executable, "-m", "tests.client.forking_program", served.cluster.bootstrap(), *arguments]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def test_clients_that_were_opened_and_not_used_work_in_each_process(served: ServedCluster) -> None:
    served.cluster.create("orders")
    said = Counter(run(served, "opened_and_not_used"))
    assert said == {"partition: 0": 4, "topics: 1": 4, "exit 0": 3}
    assert len(served.cluster.records("orders")) == 8


def test_clients_that_were_closed_do_not_stand_in_the_way(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "closed_before") == ["partition: 0", "again: 0", "topics: 1", "exit 0"]


def test_a_producer_that_was_just_starting_works_in_the_child(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "during_the_start") == ["send: 0", "exit 0"]
    assert [record.value for record in served.cluster.records("orders")] == [b"child", b"parent"]


def test_clients_in_use_start_again_except_consumers(served: ServedCluster) -> None:
    served.cluster.create("orders")
    *child, ended, parent = run(served, "in_use")
    said = dict(line.split(": ", 1) for line in child)
    for name in ("poll", "next", "pause", "position"):
        assert said.pop(name) == f"ClientClosedError: the consumer {MADE}"
    assert said == {
        "flush": "None",
        "send": "10",
        "send_and_wait": "11",
        "topics": "1",
        "new": "12",
        "new consumer": "0",
    }
    assert (ended, parent) == ("exit 0", "parent: 0 1 13")
    assert len(served.cluster.records("orders")) == 14


@pytest.mark.parametrize(
    "children", [pytest.param(6, marks=pytest.mark.long), pytest.param(100, marks=pytest.mark.nightly)]
)
def test_forks_among_threads_that_send_lose_and_double_nothing(served: ServedCluster, children: int) -> None:
    served.cluster.create("orders")
    (sent,) = run(served, "again_and_again", str(children))
    names = [b"0'", b"0''", *(b"%d" % name for name in range(children))]
    expected = [b"parent %d" % number for number in range(int(sent))]
    expected += [what + name for name in names for what in (b"child ", b"end of ")]
    assert sorted(record.value for record in served.cluster.records("orders")) == sorted(expected)


def test_a_child_opens_an_asyncio_producer_again_without_its_parents_records(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "with_asyncio") == [f"inherited: ClientClosedError: the producer {MADE}", "1", "2"]
    assert len(served.cluster.records("orders")) == 3


def test_credentials_from_before_the_fork_work_in_a_child(served: ServedCluster, tmp_path: Path) -> None:
    folder = certificates(tmp_path / "tls", "alice")
    served.cluster.create("orders")
    served.cluster.credentials = server_credentials(folder, of_clients=folder)
    for broker in served.cluster.brokers.values():
        served.run(broker.stop())
        served.run(broker.start())
    assert run(served, "with_tls", str(folder)) == ["tls: 1", "of grpc: 2", "own: GetMetadataResponse", "exit 0"]


def test_grpcios_credentials_that_the_parent_has_used_say_so_in_a_child(served: ServedCluster, monkeypatch) -> None:
    served.cluster.create("orders")
    monkeypatch.setenv("GRPC_ENABLE_FORK_SUPPORT", "0")
    local, plain = run(served, "with_grpcios_credentials")
    assert local.startswith("local: ClientClosedError: process PARENT has used grpcio's own credentials")
    assert plain == "plain: 0"


@pytest.mark.parametrize(("parent", "calls"), [("nothing", 4), ("idle channel", 6)])
def test_a_childs_own_calls_work_before_and_after_it_uses_a_client(
    served: ServedCluster, parent: str, calls: int
) -> None:
    served.cluster.create("orders")
    assert run(served, "own_grpc", parent) == [f"{calls} {{'GetMetadataResponse'}}"] * 2
    assert [record.value for record in served.cluster.records("orders")] == [b"parent", *[b"child"] * 3, b"parent"]


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_client_does_not_start_grpcio(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "without_threads") == ["True"]


def test_a_child_holds_none_of_its_parents_connections(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "holding_no_connection") == ["0", "True"]


def test_a_child_leaves_its_parents_transaction_alone(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert run(served, "in_a_transaction") == [
        f"send: ClientClosedError: the transaction {MADE}",
        f"transaction: ClientClosedError: the producer {MADE}",
        "exit 0",
    ]
    assert served.cluster.transactions.committed("orders") == [b"parent"]

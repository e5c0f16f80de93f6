"""`penstock cluster health` when most nodes are gone."""

import json
from typing import Any

import pytest

from penstock.cli import run
from penstock.cli.nodes.health import without_controller
from penstock.cli.settings import Settings
from penstock.client import Admin, BrokerDescription
from tests.client.conftest import ServedCluster
from tests.client.network.test_refused import hasty
from tests.commands import run_process

pytestmark = pytest.mark.long


def nodes(count: int, observers: int = 0) -> list[BrokerDescription]:
    return [
        BrokerDescription(
            number,
            "10.0.0.1",
            9090 + number,
            "",
            1,
            fenced=False,
            durability="commit",
            voter=number <= count,
            version="1",
        )
        for number in range(1, count + observers + 1)
    ]


@pytest.mark.parametrize(
    ("brokers", "silent", "situation", "first"),
    [
        (nodes(3), {2, 3}, "Nodes 2 (10.0.0.1:9092) and 3 (10.0.0.1:9093) do not answer.", "start node 2 or 3 again"),
        (nodes(2), {2}, "Node 2 (10.0.0.1:9092) does not answer.", "start node 2 again"),
        (nodes(5), {1, 2, 3, 4}, "Nodes 1 (", "start 2 of the nodes 1, 2, 3 and 4 again"),
        (nodes(4), {1, 2, 3}, "Nodes 1 (", "start 2 of the nodes 1, 2 and 3 again"),
        (nodes(3, observers=1), {2, 3, 4}, "Nodes 2 (", "start node 2 or 3 again"),
        (nodes(3), {3}, "Node 3 (10.0.0.1:9093) does not answer.", "wait, and run this command again"),
        (nodes(3), set(), "All nodes answer.", "wait, and run this command again"),
    ],
)
def test_what_to_do_first(brokers: list[BrokerDescription], silent: set[int], situation: str, first: str) -> None:
    found = without_controller(brokers, silent)
    assert found.situation.startswith(situation)
    assert found.first.startswith(f"First: {first}")
    assert ("If their addresses have changed" in found.first) == first.startswith("start")
    assert found.silent == tuple(sorted(silent))


def test_two_of_three_nodes_are_gone(served: ServedCluster) -> None:
    brokers = served.cluster.brokers
    for number in (2, 3):
        served.run(brokers[number].stop())

    def health(*arguments: str) -> str:
        return run_process("cluster", "health", "-b", brokers[1].address, *arguments, code=10).out

    text = health()
    assert f"Nodes 2 ({brokers[2].address}) and 3 ({brokers[3].address}) do not answer." in text
    assert "They cannot publish, consume or commit, and nothing can be changed, until 2 of the 3 voters run." in text
    assert "First: start node 2 or 3 again, with the data directory as it is." in text
    assert "for clients:" not in text  # as "no effect", which is said of a single node that is down
    document: dict[str, Any] = json.loads(health("--format", "json"))
    assert document["without_controller"]["silent"] == [2, 3]


def test_the_only_node_that_runs_has_just_started(
    served: ServedCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does not know who else there is: its metadata may be outdated."""
    brokers = served.cluster.brokers
    brokers[1].is_starting = True
    for number in (2, 3):
        served.run(brokers[number].stop())

    def admin(_: Settings) -> Admin:
        made = Admin(served.cluster.bootstrap(), timeout_ms=30_000)
        hasty(made)
        return made

    monkeypatch.setattr(Settings, "admin", admin)
    assert run(["cluster", "health"]) == 1
    told = capsys.readouterr().err
    assert f"{brokers[1].address}: this node is starting" in told
    assert all(brokers[number].address in told for number in (2, 3))
    assert "First: start the nodes that cannot be reached, with the data directories as they are." in told

"""`add-voter` and `remove-voter` say first what has become of the change."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.cli.nodes.cluster import _show, _show_voter_change
from penstock.cli.settings import Format, Settings
from penstock.client import BrokerDescription, PartitionDescription, VoterChange

pytestmark = pytest.mark.long

ADD, REMOVE = VoterChange(4, voter=True), VoterChange(4, voter=False)
UNTIL = "; `penstock cluster voters` shows when it is done. Until then the voters are:"


@pytest.mark.parametrize(
    ("change", "voters", "changing", "dry_run", "first"),
    [
        (ADD, 3, ADD, False, f"node 4 is becoming a voter{UNTIL}"),
        (ADD, 4, None, False, "node 4 is a voter now"),
        (ADD, 3, None, True, "node 4 becomes a voter without --dry-run. The voters are still:"),
        (ADD, 4, None, True, "node 4 is a voter already"),
        (ADD, 3, None, False, "node 4 is no voter: the change was turned back, or the node may not vote yet"),
        (REMOVE, 4, REMOVE, False, f"node 4 is giving up its vote{UNTIL}"),
        (REMOVE, 3, None, False, "node 4 is no voter now"),
        (REMOVE, 4, None, False, "node 4 is a voter: the change was turned back"),
    ],
)
async def test_the_first_line_is_the_result(
    change: VoterChange,
    voters: int,
    changing: VoterChange | None,
    dry_run: bool,
    first: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def describe_cluster() -> Any:
        brokers = [
            BrokerDescription(node, "h", node, "", 1, fenced=False, durability="os", voter=node <= voters, version="1")
            for node in (1, 2, 3, 4)
        ]
        return SimpleNamespace(brokers=brokers, controller=1, voter_change=changing, topics=())

    admin: Any = SimpleNamespace(describe_cluster=describe_cluster)
    code = await _show_voter_change(Settings(dry_run=dry_run), admin, change, wait=False)
    assert code == (1 if "turned back" in first else 0)
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == first
    assert lines[-1].startswith(f"{voters} voters: the cluster survives")


def topic(name: str, replicas: int, minimum: int, adding: int = 0) -> Any:
    nodes = tuple(range(1, replicas + adding + 1))
    partition = PartitionDescription(0, 1, 0, 0, nodes, nodes[:replicas], (), nodes * bool(adding), nodes[replicas:])
    return SimpleNamespace(name=name, partitions=[partition], config=SimpleNamespace(min_insync_replicas=minimum))


def test_topics_that_survive_less_than_the_voters_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    brokers = [
        BrokerDescription(node, "h", node, "", 1, fenced=False, durability="os", voter=True, version="1")
        for node in range(1, 6)
    ]
    cluster: Any = SimpleNamespace(brokers=brokers, controller=1, voter_change=None, topics=[topic("safe", 5, 3)])
    _show(Settings(), cluster)
    assert capsys.readouterr().out.splitlines()[-1] == "5 voters: the cluster survives the loss of 2"
    cluster.topics += [topic("__offsets", 3, 2, adding=2), topic("orders", 3, 2), topic("a", 3, 3), topic("b", 1, 1)]
    _show(Settings(), cluster)
    fact, advice = capsys.readouterr().out.splitlines()[-2:]
    assert fact == (
        "5 voters: the metadata survives the loss of 2, but these topics survive fewer: a (0), b (0), orders (1) "
        "and 1 more"
    )
    assert "--replication-factor 5 --wait`" in advice
    assert advice.endswith("min_insync_replicas=3`")
    _show(Settings(format=Format.JSON), cluster)
    document = json.loads(capsys.readouterr().out)
    assert (document["survives"], document["topics_survive"]) == (2, 0)

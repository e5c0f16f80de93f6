"""`add-voter` and `remove-voter` say first what has become of the change."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client import BrokerDescription, VoterChange
from penstock.client.cli.nodes.cluster import _show_voter_change
from penstock.client.cli.settings import Settings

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
        return SimpleNamespace(brokers=brokers, controller=1, voter_change=changing)

    admin: Any = SimpleNamespace(describe_cluster=describe_cluster)
    await _show_voter_change(Settings(dry_run=dry_run), admin, change, wait=False)
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == first
    assert lines[-1].startswith(f"{voters} voters: the cluster survives")

"""`penstock cluster voters`, `add-voter` and `remove-voter`: who replicates the metadata."""

import asyncio
from typing import Annotated, Any

import typer

from penstock.client import Admin, ClusterDescription, UnavailableError, VoterChange
from penstock.client.cli.moving import POLL_S
from penstock.client.cli.output import EXIT_OK, Table, ask, say, show
from penstock.client.cli.settings import Settings, command
from penstock.client.cli.topic import ask_people

Node = Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)]
Wait = Annotated[bool, typer.Option("--wait", help="Wait until the change is complete.")]


def voters(settings: Settings) -> int:
    """Show the voters, which replicate the metadata, and how many of them may fail.

    \b
    Example: penstock cluster voters
    """

    async def once(admin: Admin) -> int:
        _show(settings, await admin.describe_cluster())
        return EXIT_OK

    return ask(settings, once)


def add_voter(settings: Settings, node: Node, wait: Wait = False) -> int:
    """Make a running node a voter. There are at most 5, and an odd number is best.

    The cluster goes on with the change when this command has ended.

    \b
    Example: penstock cluster add-voter 4 --wait
    """

    async def once(admin: Admin) -> int:
        await admin.add_voter(node, validate_only=settings.dry_run)
        return await _follow(settings, admin, VoterChange(node, voter=True), wait=wait)

    return ask(settings, once)


def remove_voter(settings: Settings, node: Node, wait: Wait = False) -> int:
    """Take a node's vote. The node keeps its partitions, and may be down.

    If two voters are left, the whole cluster stops as soon as one of them does. So on a terminal it asks before that.

    The cluster goes on with the change when this command has ended.

    \b
    Example: penstock cluster remove-voter 2 --wait
    """

    async def once(admin: Admin) -> int:
        _warn_of_two(settings, await admin.describe_cluster(), node)
        await admin.remove_voter(node, validate_only=settings.dry_run)
        return await _follow(settings, admin, VoterChange(node, voter=False), wait=wait)

    return ask(settings, once)


def _warn_of_two(settings: Settings, cluster: ClusterDescription, node: int) -> None:
    """Say what two voters mean. Programs are not asked: replacing a lost voter begins with its removal."""
    left = [broker.node_id for broker in cluster.brokers if broker.voter and broker.node_id != node]
    if len(left) != 2 or len(left) == sum(broker.voter for broker in cluster.brokers):
        return
    text = f"Voters {left} are left: the whole cluster stops if one of them does. Add another voter soon."
    say(text)
    if not settings.dry_run:
        ask_people(settings, f"Remove voter {node}?")


async def _follow(settings: Settings, admin: Admin, change: VoterChange, *, wait: bool) -> int:
    """Show what the voters are after the change, or while it is in progress."""
    cluster = await admin.describe_cluster()
    while wait and not settings.dry_run and cluster.voter_change == change:
        await asyncio.sleep(POLL_S)
        try:
            cluster = await admin.describe_cluster()
        except UnavailableError:
            continue
    _show(settings, cluster, change)
    return EXIT_OK


def _show(settings: Settings, cluster: ClusterDescription, asked: VoterChange | None = None) -> None:
    """Show the voters. What has become of a change that was asked for comes first: they may still be the old ones."""
    wish = asked if settings.dry_run else None
    present = [broker for broker in cluster.brokers if broker.voter]
    rows = [
        (
            one.node_id,
            f"{one.host}:{one.port}",
            "fenced" if one.fenced else "serving",
            "controller" if one.node_id == cluster.controller else None,
            one.version,
            one.commit,
        )
        for one in present
    ]
    survives = (len(present) - 1) // 2
    lines = [f"{len(present)} voter{'s' * (len(present) != 1)}: the cluster survives the loss of {survives}"]
    if cluster.voter_change is not None and cluster.voter_change != asked:
        lines.append(f"{_text(cluster.voter_change)}; `penstock cluster voters` shows when it is done")
    result = [] if asked is None else [_result(cluster, asked, dry_run=settings.dry_run)]
    document = {
        "voters": [
            {"node_id": one.node_id, "fenced": one.fenced, "version": one.version, "commit": one.commit}
            for one in present
        ],
        "controller": cluster.controller,
        "survives": survives,
        "changing": _document(cluster.voter_change),
        **({"dry_run": _document(wish)} if wish is not None else {}),
    }
    show(settings, document, *result, Table(("node", "address", "state", "role", "version", "commit"), rows), *lines)


def _result(cluster: ClusterDescription, asked: VoterChange, *, dry_run: bool) -> str:
    node = f"node {asked.node_id}"
    if cluster.voter_change == asked:
        doing = "becoming a voter" if asked.voter else "giving up its vote"
        return f"{node} is {doing}; `penstock cluster voters` shows when it is done. Until then the voters are:"
    votes = any(broker.voter for broker in cluster.brokers if broker.node_id == asked.node_id)
    state = f"{node} is {'a' if votes else 'no'} voter"
    if votes == asked.voter:
        return f"{state} {'already' if dry_run else 'now'}"
    if dry_run:
        return f"{_text(asked)} without --dry-run. The voters are still:"
    return f"{state}: the change was turned back{', or the node may not vote yet' * asked.voter}"


def _text(change: VoterChange) -> str:
    return f"node {change.node_id} {'becomes a voter' if change.voter else 'stops being a voter'}"


def _document(change: VoterChange | None) -> dict[str, Any] | None:
    return None if change is None else {"node_id": change.node_id, "voter": change.voter}


def register(app: typer.Typer) -> None:
    """Add the commands to `penstock cluster`."""
    command(app, "voters", "bootstrap", "timeout", "watch")(voters)
    command(app, "add-voter", "bootstrap", "timeout", "dry_run")(add_voter)
    command(app, "remove-voter", "bootstrap", "timeout", "dry_run", "yes")(remove_voter)

"""`penstock broker drain`, `undrain`, `replace` and `decommission`: how nodes leave, for a while or for good."""

import asyncio
from typing import Annotated

import typer

from penstock.client import Admin, BrokerDescription, InvalidRequestError, MovePlan
from penstock.client.cli.moving import POLL_S, Wait, carry_out, finish, refusals, until_moved
from penstock.client.cli.output import EXIT_OK, ask, say, show
from penstock.client.cli.settings import Format, Settings, command
from penstock.client.cli.topic import ask_people
from penstock.protocol.reasons import Reason

Node = Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)]


def drain(settings: Settings, node: Node, wait: Wait = False) -> int:
    """Move all partitions and leaderships of a node to other nodes.

    It gets no new ones until `penstock broker undrain`, or until it is started again. The cluster goes on with the
    moves when this command has ended.

    \b
    Example: penstock broker drain 4 --wait
    """

    async def once(admin: Admin) -> int:
        plan = await admin.plan_without_node(node)
        _ask(settings, plan, node)
        await admin.retire_broker(node, validate_only=settings.dry_run)
        code = await carry_out(settings, admin, plan, wait=wait)
        if settings.format not in {Format.JSON, Format.TSV} and not settings.dry_run:
            show(settings, {}, f"node {node} is draining until `penstock broker undrain {node}` or its next start")
        return code

    return ask(settings, once)


def undrain(settings: Settings, node: Node) -> int:
    """Let a drained node get partitions and leaderships again. It keeps running.

    Moves that have begun go on, unless `penstock topic reassign TOPIC --cancel` ends them. Partitions that have left
    come back with `penstock cluster balance`.

    \b
    Example: penstock broker undrain 4
    """

    async def once(admin: Admin) -> int:
        was_draining = await admin.undrain_broker(node, validate_only=settings.dry_run)
        done = (
            "could stop draining" if settings.dry_run else "is no longer draining; `penstock cluster balance` fills it"
        )
        document = {"node_id": node, "was_draining": was_draining, "dry_run": settings.dry_run}
        show(settings, document, f"node {node} {done if was_draining else 'is not draining'}")
        return EXIT_OK

    return ask(settings, once)


def replace(
    settings: Settings,
    node: Node,
    successor: Annotated[
        int, typer.Argument(metavar="SUCCESSOR", min=1, help="The node that takes its place.", show_default=False)
    ],
    wait: Wait = False,
) -> int:
    """Move all partitions of a node, which may be down, to another one. Use `decommission` afterwards.

    \b
    Example: penstock broker replace 4 5 --wait
    """

    async def once(admin: Admin) -> int:
        plan = await admin.plan_without_node(node, successor)
        _ask(settings, plan, node)
        await admin.retire_broker(node, validate_only=settings.dry_run)
        return await carry_out(settings, admin, plan, wait=wait)

    return ask(settings, once)


def decommission(settings: Settings, node: Node) -> int:
    """Remove a node for good: move its partitions, wait until it has stopped, and make the cluster forget it.

    Stop the node when this command says so. It may be ended and run again at any time. A voter must first
    be removed from the voters: `penstock cluster remove-voter`.

    \b
    Example: penstock broker decommission 4
    """

    async def once(admin: Admin) -> int:
        plan = await _plan(admin, node)
        if settings.dry_run:
            return await carry_out(settings, admin, plan, wait=False)
        _ask(settings, plan, node, "and remove it from the cluster for good")
        await admin.retire_broker(node)
        told = False
        while True:
            refused = [one for one in await admin.reassign_partitions(plan.replicas) if one.error is not None]
            if refused:
                show(settings, {"node_id": node, "removed": False, **refusals(refused)})
                return finish(settings, refused)
            await until_moved(admin, plan.replicas.keys())
            plan = await _plan(admin, node)  # a topic may have been created meanwhile
            if plan.moves:
                continue
            if (await _broker(admin, node)).fenced:
                await admin.retire_broker(node, unregister=True)
                show(settings, {"node_id": node, "removed": True}, f"node {node} is removed from the cluster")
                return EXIT_OK
            if not told:
                say(f"node {node} has no partitions any more: stop it now")
                told = True
            await asyncio.sleep(POLL_S)

    return ask(settings, once)


def _ask(settings: Settings, plan: MovePlan, node: int, then: str = "") -> None:
    if not settings.dry_run:
        ask_people(settings, f"Move {len(plan.moves)} partitions away from node {node} {then}".rstrip() + "?")


async def _plan(admin: Admin, node: int) -> MovePlan:
    if (await _broker(admin, node)).voter:
        text = f"node {node} is a voter: first use `penstock cluster remove-voter {node} --wait`"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
    return await admin.plan_without_node(node)


async def _broker(admin: Admin, node: int) -> BrokerDescription:
    brokers = {broker.node_id: broker for broker in await admin.list_brokers()}
    if node not in brokers:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"no node {node} is registered, only {sorted(brokers)}")
    return brokers[node]


def register(app: typer.Typer) -> None:
    """Add the commands to `penstock broker`."""
    command(app, "drain", "bootstrap", "timeout", "dry_run", "yes")(drain)
    command(app, "undrain", "bootstrap", "timeout", "dry_run")(undrain)
    command(app, "replace", "bootstrap", "timeout", "dry_run", "yes")(replace)
    command(app, "decommission", "bootstrap", "timeout", "dry_run", "yes")(decommission)

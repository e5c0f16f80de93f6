"""`penstock broker`: lists the cluster's nodes and their logs, compacts their stores, and adds and removes nodes.

A node is a broker. Its store is its partition data on disk, and compacting the store returns unused disk space.
"""

import asyncio
import sys
import time
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import confirm, confirm_on_terminal
from penstock.cli.common.move_goals import EmptyNodes, EvenNodes, GoalPursuit, node_or_machine_text, reach
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, ask, say, show
from penstock.cli.common.partition_logs import show_logs
from penstock.cli.common.reassignments import POLL_S, Wait, carry_out, finish, refusals
from penstock.cli.common.times import time_text
from penstock.cli.nodes.cluster import (
    Machine,
    OptionalNode,
    broker_document,
    brokers_table,
    node_or_machine,
    with_commits,
    with_listeners,
    with_machines,
)
from penstock.cli.nodes.damage import check_store
from penstock.cli.settings import Format, Settings, command
from penstock.client import (
    Admin,
    BrokerDescription,
    BrokerUsage,
    ClusterDescription,
    InvalidRequestError,
    MovePlan,
    RequestTimeoutError,
    StoreRoom,
    UnavailableError,
)
from penstock.client.admin.cluster import nodes_on_machine
from penstock.protocol.reasons import Reason

# ---- For `penstock broker compact-store`: waits while a node copies its store, and shows the result.

COMPACTION_POLL_S = 0.5
COMPACTION_PATIENCE_S = 300.0
"""How long to wait for a node, not counting the time for copying."""
SLOWEST_BYTES = 5_000_000
"""The slowest copying that is waited for, in bytes per second."""
SLACK = 1.1
SLACK_BYTES = 16 * 1024 * 1024
"""A store is not expected to shrink if its files are at most SLACK times the used bytes, plus SLACK_BYTES."""


def why_not_back(cluster: ClusterDescription, node_id: int, former_epoch: int) -> str | None:
    """Return what the node is doing, or None once it is back and in sync. `former_epoch` is from before it left."""
    node = next((broker for broker in cluster.brokers if broker.node_id == node_id), None)
    if node is None or node.node_epoch <= former_epoch or node.fenced:
        return f"node {node_id} is {'leaving' if node is not None and not node.fenced else 'offline'}"
    partitions = [partition for topic in cluster.topics for partition in topic.partitions]
    behind = sum(node_id in one.replicas and node_id not in one.isr for one in partitions)
    if behind and node.store_state == "full":
        return f"node {node_id} is back, but full: {behind} partitions wait until it has space"
    return f"node {node_id} is back and catching up: {behind} partitions left" if behind else None


async def node_epoch_of(admin: Admin, node_id: int) -> int:
    """Return the epoch of the node's current registration; 0 if it has none."""
    return next((broker.node_epoch for broker in await admin.list_brokers() if broker.node_id == node_id), 0)


async def until_back(admin: Admin, before: StoreRoom, former_epoch: int, limit_s: float | None) -> StoreRoom:
    """Wait until the node is back and in sync. Returns its new statistics. Raises RequestTimeoutError."""
    wait_s = limit_s or COMPACTION_PATIENCE_S + before.used_bytes / SLOWEST_BYTES
    deadline = time.monotonic() + wait_s
    last_text = ""
    while True:
        try:
            text = why_not_back(await admin.describe_cluster(), before.node_id, former_epoch)
            if text is None:
                return await admin.store_room(before.node_id)
        except UnavailableError as error:  # this node may be the only bootstrap address
            text = str(error)
        if text != last_text and sys.stderr.isatty():
            say(text)
        last_text = text
        if time.monotonic() >= deadline:
            message = f"node {before.node_id} is not back in sync after {wait_s:.0f} s; it continues, see its log"
            raise RequestTimeoutError(Reason.NOT_SERVING, f"{message}; last: {text}")
        await asyncio.sleep(COMPACTION_POLL_S)


def could_give_back(room: StoreRoom) -> int:
    """Return about how many bytes of the files are unused; 0 if the store is not expected to shrink."""
    slack = room.used_bytes * SLACK + SLACK_BYTES
    return room.disk_bytes - room.used_bytes if room.disk_bytes > slack else 0


def show_before_compaction(settings: Settings, room: StoreRoom) -> int:
    """Show how much space could be returned. Returns the exit code."""
    free = max(0, room.disk_bytes - room.used_bytes)
    sizes = f"{room.disk_bytes} bytes on disk, {room.used_bytes} used"
    text = f"node {room.node_id}: {sizes}; about {free} could be freed"
    _show_compaction(
        settings,
        {**_compaction_document(room), "dry_run": True},
        text,
        (room.node_id, room.used_bytes, room.disk_bytes, None),
    )
    return EXIT_OK


def show_after_compaction(settings: Settings, before: StoreRoom, after: StoreRoom) -> int:
    """Show how much space was returned. Returns the exit code."""
    freed_bytes = max(0, before.disk_bytes - after.disk_bytes)
    failed = not freed_bytes and could_give_back(before) > 0
    text = f"node {before.node_id}: from {before.disk_bytes} to {after.disk_bytes} bytes on disk, {freed_bytes} freed"
    document = {
        **_compaction_document(before),
        "dry_run": False,
        "given_back_bytes": freed_bytes,
        "after": _store_sizes(after),
    }
    _show_compaction(settings, document, text, (before.node_id, after.used_bytes, before.disk_bytes, after.disk_bytes))
    if failed:
        say(f"penstock: the store of node {before.node_id} did not shrink; its log says why")
    return EXIT_FAILED if failed else EXIT_OK


def _store_sizes(sizes: StoreRoom) -> dict[str, int]:
    return {"used_bytes": sizes.used_bytes, "disk_bytes": sizes.disk_bytes}


def _compaction_document(sizes: StoreRoom) -> dict[str, Any]:
    return {"node_id": sizes.node_id, "before": _store_sizes(sizes)}


def _show_compaction(settings: Settings, document: dict[str, Any], text: str, row: tuple[int | None, ...]) -> None:
    table = OutputTable(("node", "used_bytes", "disk_bytes_before", "disk_bytes_after"), [row])
    show(settings, document, table if settings.format is Format.TSV else text)


# ---- `penstock broker list`, `logs` and `compact-store`.

app = typer.Typer(help="The cluster's nodes.", no_args_is_help=True, rich_markup_mode=None)


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List the registered nodes and how full their stores are. A dash means that the node does not answer.

    \b
    Example: penstock broker list
    """

    async def once(admin: Admin) -> int:
        cluster = await admin.describe_cluster()
        usage_by_node = {one.node_id: one for one in await admin.broker_usage()}
        usages = [usage_by_node.get(broker.node_id) for broker in cluster.brokers]
        document = {
            "brokers": [
                broker_document(broker) | _store_document(broker, node_usage)
                for broker, node_usage in zip(cluster.brokers, usages, strict=True)
            ],
            "controller": cluster.controller,
        }
        table = brokers_table(cluster.brokers, cluster.controller)
        rows = [(*row, *_store_cells(node_usage)) for row, node_usage in zip(table.rows, usages, strict=True)]
        table = OutputTable((*table.columns, *STORE_COLUMNS), rows)
        table = with_commits(table, cluster.brokers)
        show(settings, document, with_listeners(with_machines(table, cluster.brokers), cluster.brokers))
        return EXIT_OK

    return ask(settings, once)


@command(app, "logs", "bootstrap", "timeout", "watch")
def logs(
    settings: Settings,
    nodes: Annotated[
        list[int] | None,
        typer.Argument(metavar="[NODE]...", min=1, help="Ids of nodes. Default: all.", show_default=False),
    ] = None,
    strays: Annotated[
        bool, typer.Option("--strays", help="Only logs whose partition is not assigned to their node.")
    ] = False,
) -> int:
    """List the logs in the nodes' stores with their offsets, their sizes, and how far they are compacted.

    producer_bytes is the space of request ids and idempotent producers. Trimming does not free it: they expire after
    producer_expiry_ms, by default a day, or go with their topic.

    A stray log is one whose partition is not assigned to its node. If the partition was moved away, the node deletes
    the log when it is started again. If the topic is unknown, the log is kept.

    \b
    Example: penstock broker logs 2 --strays
    """

    async def once(admin: Admin) -> int:
        broker_logs = await admin.list_logs(nodes or None, strays_only=strays)
        topics = (await admin.describe_cluster()).topics
        return show_logs(
            settings, broker_logs, {one.topic_id: "compact" in one.config.cleanup_policy for one in topics}
        )

    return ask(settings, once)


@command(app, "compact-store", "bootstrap", "timeout", "dry_run", "yes")
def compact_store(
    settings: Settings,
    node: Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)],
) -> int:
    """Return unused space in a node's store to the file system.

    Most space returns by itself. For the rest, the node leaves the cluster as in an orderly shutdown, rewrites segments
    with deleted records, copies its state store, comes back and catches up. The command waits for this, at most
    --timeout seconds if given. It is refused if a partition or the controller quorum needs the node, or if the disk has
    no room for the copy.

    \b
    Example: penstock broker compact-store 2 --dry-run
    """

    async def once(admin: Admin) -> int:
        preview = await admin.compact_store(node, validate_only=True)
        if settings.dry_run:
            return show_before_compaction(settings, preview)
        sizes = f"{preview.disk_bytes} bytes on disk, {preview.used_bytes} used"
        confirm(settings, f"Take node {node} out of the cluster while its store ({sizes}) is copied?")
        former_epoch = await node_epoch_of(admin, node)
        before = await admin.compact_store(node)
        return show_after_compaction(settings, before, await until_back(admin, before, former_epoch, settings.timeout))

    return ask(settings, once)


STORE_COLUMNS = ("store", "used_bytes", "capacity_bytes", "free_bytes", "checked")
STORE_FIELDS = ("store_used_bytes", "store_capacity_bytes", "store_disk_bytes", "disk_free_bytes", "retention_paused")


def _store_document(broker: BrokerDescription, usage: BrokerUsage | None) -> dict[str, Any]:
    """Return the node's own statistics for its store. If it does not answer, return nulls and the metadata's state."""
    state = None if usage is None else usage.store_state
    stats = {name: getattr(usage, name, None) for name in (*STORE_FIELDS, "store_checked_ms")}
    return {"store_state": state or broker.store_state, **stats}


def _store_cells(usage: BrokerUsage | None) -> tuple[Cell, ...]:
    if usage is None:
        return (None,) * len(STORE_COLUMNS)
    checked = time_text(usage.store_checked_ms) if usage.store_checked_ms else None
    return (usage.store_state, usage.store_used_bytes, usage.store_capacity_bytes, usage.disk_free_bytes, checked)


# ---- `penstock broker add`: a new node joins, and gets its share of the partitions.

STEPS = """\
On the machine of node {node}, with its configuration in FILE (`voters` as `penstock cluster voters` shows them):
  penstockd format --join --node-id {node} --cluster-id {cluster_id} --data-dir DIRECTORY
  penstockd start --config FILE"""


def add(
    settings: Settings,
    node: Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the new node.", show_default=False)],
    wait: Wait = False,
) -> int:
    """Say how to start a new node, wait until it has joined, and give it a share of the partitions.

    The command may be ended and run again. The cluster goes on with the moves when it has ended.

    \b
    Example: penstock broker add 5 --wait
    """

    async def once(admin: Admin) -> int:
        if not await _has_joined(admin, node):
            say(STEPS.format(node=node, cluster_id=(await admin.describe_cluster()).cluster_id))
            if settings.dry_run:
                show(
                    settings,
                    {"node_id": node, "joined": False},
                    f"Node {node} has not joined yet, so its share of the partitions is not known.",
                )
                return EXIT_OK
            say("Waiting for the node.")
            while not await _has_joined(admin, node):  # noqa: ASYNC110  it is another process's state
                await asyncio.sleep(POLL_S)
            say(f"Node {node} has joined.")
        return await reach(settings, admin, EvenNodes(new_node=node), wait=wait)

    return ask(settings, once)


async def _has_joined(admin: Admin, node: int) -> bool:
    return any(broker.node_id == node and not broker.fenced for broker in await admin.list_brokers())


def register_add(app: typer.Typer) -> None:
    """Add the command to `penstock broker`."""
    command(app, "add", "bootstrap", "timeout", "dry_run")(add)


# ---- `penstock broker drain`, `undrain`, `replace` and `decommission`: how nodes leave, for a while or for good.

Node = Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)]


def drain(settings: Settings, node: OptionalNode = None, wait: Wait = False, machine: Machine = None) -> int:
    """Move all partitions and leaderships of a node, or of a whole machine, to other nodes.

    It gets no new ones until `penstock broker undrain`, or until it is started again. The cluster goes on with the
    moves when this command has ended. With --wait, it also moves what the node gets meanwhile, and succeeds only when
    the node is empty.

    \b
    Example: penstock broker drain 4 --wait
    """
    target = node_or_machine(node, machine)

    async def once(admin: Admin) -> int:
        goal = EmptyNodes(target, await _node_ids(admin, target))
        code = await _empty(settings, admin, goal, wait=wait)
        if settings.format not in {Format.JSON, Format.TSV} and not settings.dry_run:
            undo = f"penstock broker undrain {'--machine ' * isinstance(target, str)}{target}"
            state = f"draining until `{undo}` or its next start"
            if not goal.is_draining(await admin.describe_cluster()):
                state = "no longer draining, so it may get new partitions"
            show(settings, {}, f"{goal.subject} is {state}")
        return code

    return ask(settings, once)


async def _empty(settings: Settings, admin: Admin, goal: EmptyNodes, *, wait: bool) -> int:
    """Ask, mark the nodes as draining, and only then plan the moves. The plan before that shows that it can be done."""
    preview = await goal.plan_at_once(admin)
    _ask(settings, preview, goal)
    for node_id in goal.node_ids:
        await admin.retire_broker(node_id, validate_only=settings.dry_run)
    if settings.dry_run:
        return await carry_out(settings, admin, preview, wait=False)
    return await reach(settings, admin, goal, wait=wait)


async def _node_ids(admin: Admin, target: int | str) -> list[int]:
    return [target] if isinstance(target, int) else nodes_on_machine(await admin.describe_cluster(), target)


async def _undrain_machine(admin: Admin, machine: str, *, validate_only: bool) -> bool:
    """Undrain a machine's nodes, and return whether any was draining. Stopped ones are skipped: a start undrains."""
    cluster = await admin.describe_cluster()
    down = {broker.node_id for broker in cluster.brokers if broker.fenced}
    running = [node_id for node_id in nodes_on_machine(cluster, machine) if node_id not in down]
    were_draining = [await admin.undrain_broker(node_id, validate_only=validate_only) for node_id in running]
    return any(were_draining)


def undrain(settings: Settings, node: OptionalNode = None, machine: Machine = None) -> int:
    """Let a drained node or machine get partitions and leaderships again. It keeps running.

    Moves that have begun go on, unless `penstock topic reassign TOPIC --cancel` ends them. Partitions that have left
    come back with `penstock cluster balance`.

    \b
    Example: penstock broker undrain 4
    """
    target = node_or_machine(node, machine)

    async def once(admin: Admin) -> int:
        if isinstance(target, int):
            key, was_draining = "node_id", await admin.undrain_broker(target, validate_only=settings.dry_run)
        else:
            key, was_draining = "machine", await _undrain_machine(admin, target, validate_only=settings.dry_run)
        done = (
            "could stop draining" if settings.dry_run else "is no longer draining; `penstock cluster balance` fills it"
        )
        document = {key: target, "was_draining": was_draining, "dry_run": settings.dry_run}
        show(settings, document, f"{node_or_machine_text(target)} {done if was_draining else 'is not draining'}")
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
        return await _empty(settings, admin, EmptyNodes(node, [node], successor), wait=wait)

    return ask(settings, once)


def decommission(settings: Settings, node: Node) -> int:
    """Remove a node for good: move its partitions, wait until it has stopped, and make the cluster forget it.

    Stop the node when this command says so. It may be ended and run again at any time. A voter must first
    be removed from the voters: `penstock cluster remove-voter`.

    \b
    Example: penstock broker decommission 4
    """

    async def once(admin: Admin) -> int:
        goal = _Removal(node, [node])
        await _check_no_voter(admin, node)
        preview = await goal.plan_at_once(admin)
        if settings.dry_run:
            return await carry_out(settings, admin, preview, wait=False)
        _ask(settings, preview, goal, ", and remove it from the cluster for good")
        await admin.retire_broker(node)
        has_printed = False
        while True:
            pursuit = GoalPursuit(admin, goal)
            await pursuit.run(wait=True)
            if pursuit.refused:
                show(settings, {"node_id": node, "removed": False, **refusals(pursuit.refused)})
                return finish(settings, pursuit.refused)
            await _check_no_voter(admin, node)
            if (await _broker(admin, node)).fenced:
                if await _unregister(admin, node):
                    show(settings, {"node_id": node, "removed": True}, f"node {node} is removed from the cluster")
                    return EXIT_OK
            elif not has_printed:
                say(f"node {node} has no partitions any more: stop it now")
                has_printed = True
            await asyncio.sleep(POLL_S)

    return ask(settings, once)


class _Removal(EmptyNodes):
    """No replica is on a node that is to leave for good."""

    async def on_undrained(self, admin: Admin) -> None:
        """Drain the node again: a restart does not end its removal."""
        for node_id in self.node_ids:
            await admin.retire_broker(node_id)


async def _unregister(admin: Admin, node: int) -> bool:
    """Make the cluster forget a node. Return False if it has just got a partition."""
    try:
        await admin.retire_broker(node, unregister=True)
    except InvalidRequestError:
        topics = (await admin.describe_cluster()).topics
        if not any(node in one.replicas for topic in topics for one in topic.partitions):
            raise
        return False
    return True


def _ask(settings: Settings, preview: MovePlan, goal: EmptyNodes, then: str = "") -> None:
    """Ask for the goal, and not for the plan: that is made again after the answer."""
    if not settings.dry_run:
        confirm_on_terminal(settings, f"Move all partitions away from {goal.subject} ({len(preview.moves)} now){then}?")


async def _check_no_voter(admin: Admin, node: int) -> None:
    if (await _broker(admin, node)).voter:
        text = f"node {node} is a voter: first use `penstock cluster remove-voter {node} --wait`"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)


async def _broker(admin: Admin, node: int) -> BrokerDescription:
    brokers = {broker.node_id: broker for broker in await admin.list_brokers()}
    if node not in brokers:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"no node {node} is registered, only {sorted(brokers)}")
    return brokers[node]


def register_removal_commands(app: typer.Typer) -> None:
    """Add the commands to `penstock broker`."""
    command(app, "drain", "bootstrap", "timeout", "dry_run", "yes")(drain)
    command(app, "undrain", "bootstrap", "timeout", "dry_run")(undrain)
    command(app, "replace", "bootstrap", "timeout", "dry_run", "yes")(replace)
    command(app, "decommission", "bootstrap", "timeout", "dry_run", "yes")(decommission)


command(app, "check-store", "bootstrap", "timeout")(check_store)
register_add(app)
register_removal_commands(app)

"""`penstock broker`: the cluster's nodes, their logs and their stores."""

from typing import Annotated, Any

import typer

from penstock.client import Admin, BrokerDescription, BrokerUsage
from penstock.client.cli.cluster import broker_document, brokers_table, with_commits
from penstock.client.cli.output import EXIT_OK, Cell, Table, ask, show
from penstock.client.cli.partition_logs import show_logs
from penstock.client.cli.settings import Settings, command
from penstock.client.cli.store_compaction import node_epoch_of, show_after, show_before, until_back
from penstock.client.cli.topic import confirm

app = typer.Typer(help="The cluster's nodes.", no_args_is_help=True, rich_markup_mode=None)


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List the registered nodes and how full their stores are. A dash means that the node does not answer.

    \b
    Example: penstock broker list
    """

    async def once(admin: Admin) -> int:
        cluster = await admin.describe_cluster()
        usage = {used.node_id: used for used in await admin.broker_usage()}
        used = [usage.get(broker.node_id) for broker in cluster.brokers]
        document = {
            "brokers": [
                broker_document(broker) | _store_document(broker, of)
                for broker, of in zip(cluster.brokers, used, strict=True)
            ],
            "controller": cluster.controller,
        }
        table = brokers_table(cluster.brokers, cluster.controller)
        rows = [(*row, *_store_cells(of)) for row, of in zip(table.rows, used, strict=True)]
        show(settings, document, with_commits(Table((*table.columns, *STORE_COLUMNS), rows), cluster.brokers))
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

    A stray log is one whose partition is not assigned to its node. If the partition was moved away, the node deletes
    the log when it is started again. If the topic is unknown, the log is kept.

    \b
    Example: penstock broker logs 2 --strays
    """

    async def once(admin: Admin) -> int:
        found = await admin.list_logs(nodes or None, strays_only=strays)
        topics = (await admin.describe_cluster()).topics
        return show_logs(settings, found, {one.topic_id: "compact" in one.config.cleanup_policy for one in topics})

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
        found = await admin.compact_store(node, validate_only=True)
        if settings.dry_run:
            return show_before(settings, found)
        sizes = f"{found.disk_bytes} bytes on disk, {found.used_bytes} used"
        confirm(settings, f"Take node {node} out of the cluster while its store ({sizes}) is copied?")
        former_epoch = await node_epoch_of(admin, node)
        before = await admin.compact_store(node)
        return show_after(settings, before, await until_back(admin, before, former_epoch, settings.timeout))

    return ask(settings, once)


STORE_COLUMNS = ("store", "used_bytes", "capacity_bytes", "free_bytes")
STORE_FIELDS = ("store_used_bytes", "store_capacity_bytes", "store_disk_bytes", "disk_free_bytes", "retention_paused")


def _store_document(broker: BrokerDescription, used: BrokerUsage | None) -> dict[str, Any]:
    """Return the node's own figures of its store. If it does not answer: nulls, and the state in the metadata."""
    state = None if used is None else used.store_state
    figures = {name: getattr(used, name, None) for name in STORE_FIELDS}
    return {"store_state": state or broker.store_state, **figures}


def _store_cells(used: BrokerUsage | None) -> tuple[Cell, ...]:
    if used is None:
        return (None,) * len(STORE_COLUMNS)
    return (used.store_state, used.store_used_bytes, used.store_capacity_bytes, used.disk_free_bytes)

"""The program `penstockd`: format a data directory, start a node, compact the store of a stopped one.

Exit codes: 0 ok, 1 failure, 2 usage or configuration.
"""

import ctypes
import faulthandler
import gc
import logging
import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from penstock import __version__
from penstock._build import with_commit
from penstock.node.guard.access.founding import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.node.process.log_output import configure_logging
from penstock.node.settings import config as configuration
from penstock.raft.errors import RaftError
from penstock.raft.journal import RaftJournal
from penstock.storage import CommitFailedError, DamagedStoreError, StorageError, Store

app = typer.Typer(
    add_completion=False, no_args_is_help=True, help="The Penstock server.", pretty_exceptions_enable=False
)
_log = logging.getLogger(__name__)


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"penstockd {with_commit(__version__)}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    del version  # its callback has printed it


@app.command("format")
def format_(
    data_dir: Annotated[Path, typer.Option(help="The node's data directory. Created if it does not exist.")],
    node_id: Annotated[int, typer.Option(min=1, help="Id of the node, as in its configuration.")],
    cluster_id: Annotated[str, typer.Option(help="Id of the cluster; the same on every node.")],
    new_cluster: Annotated[bool, typer.Option("--new-cluster", help="This node founds a new cluster.")] = False,
    join: Annotated[
        bool, typer.Option("--join", help="This node joins an existing cluster, or its data was lost.")
    ] = False,
    administrator: Annotated[
        str | None,
        typer.Option(metavar="USER", help="With --new-cluster: the first user, who may do everything. Prints a token."),
    ] = None,
) -> None:
    """Prepare an empty data directory for a node.

    `start` never does this by itself, because it could not tell a new node from one whose disk was lost.

    Use --new-cluster once, on each node that founds a cluster. Use --join for a node that is added later, or comes back
    with an empty disk. It gets all data from its peers, and does not vote until the cluster has admitted it.

    Use --administrator on one node of a new cluster that has access control. The token is shown once.
    """
    if administrator is not None and not (new_cluster and administrator.strip()):
        raise typer.BadParameter("--administrator needs a name, and --new-cluster")
    if new_cluster == join:
        raise typer.BadParameter("use exactly one of --new-cluster and --join")
    try:
        identity = Store.format(data_dir / "store", cluster_id=cluster_id, node_id=node_id)
        RaftJournal.format(data_dir / "raft", cluster_id=cluster_id, node_id=node_id, founding=new_cluster)
        token = name_administrator(data_dir, administrator.strip(), wall_ms()) if administrator else None
    except (StorageError, RaftError, OSError) as error:
        _fail(str(error))
    typer.echo(f"formatted {data_dir} for node {node_id} of cluster {cluster_id}, store id {identity.store_id.hex()}")
    if token is not None:
        typer.echo(f"token of {administrator}, which is shown only here: {token}")


@app.command()
def start(
    config: Annotated[Path, typer.Option("--config", "-c", help="The node's configuration file (TOML).")],
) -> None:
    """Start the node and serve until SIGTERM or SIGINT."""
    try:
        node_config = configuration.load(config)
    except configuration.ConfigError as error:
        _fail(str(error), code=2)
    configure_logging(node_config.log_level, node_config.node_id, node_config.log_format)
    faulthandler.enable()  # damage in a store page can end the process by a signal; leave a trace in the log
    _tune_process()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    # Imported late, so that `format` and --help start fast.
    import uvloop  # noqa: PLC0415

    from penstock.node.broker import StartError  # noqa: PLC0415
    from penstock.node.listeners.opening import import_listeners  # noqa: PLC0415
    from penstock.node.process.event_loop import NodeLoop  # noqa: PLC0415

    import_listeners(node_config)
    gc.freeze()  # the code stays for good, and is 100,000 objects that each full collection would look at
    try:
        uvloop.run(_run(node_config), loop_factory=NodeLoop)
    except (StartError, StorageError, RaftError) as error:
        _log.critical("cannot start: %s", error)
        _fail(str(error))


async def _run(config: configuration.NodeConfig) -> None:
    """Run the node, and run it again each time it has stopped to compact its store."""
    from penstock.node.broker import Broker  # noqa: PLC0415
    from penstock.node.parts.platform import Platform  # noqa: PLC0415
    from penstock.node.parts.stand_in import StandIn  # noqa: PLC0415
    from penstock.node.parts.store_compaction import compact_now  # noqa: PLC0415

    platform, stand_in = Platform(), StandIn(config)
    while await Broker(config, platform, stand_in.close).run():
        try:
            await compact_now(config, platform, stand_in)
        except (DamagedStoreError, CommitFailedError) as error:
            _log.critical("the node must end: %s", error)
            platform.end_process()


@app.command("compact-store")
def compact_store(
    config: Annotated[Path, typer.Option("--config", "-c", help="The node's configuration file (TOML).")],
) -> None:
    """Return free space in the store of a stopped node to the file system.

    Rewrites the segments that have deleted records, and replaces the state store with a compact copy. For a running
    node, use `penstock broker compact-store`.
    """
    from penstock.node.parts.store_compaction import compact_closed  # noqa: PLC0415

    try:
        node_config = configuration.load(config)
        before, after = compact_closed(node_config)
    except configuration.ConfigError as error:
        _fail(str(error), code=2)
    except StorageError as error:
        _fail(str(error))
    typer.echo(f"compacted {node_config.store_dir} from {before.disk_bytes} to {after.disk_bytes} bytes on disk")


def _fail(message: str, code: int = 1) -> None:
    typer.echo(f"penstockd: {message}", err=True)
    raise typer.Exit(code)


def _tune_process() -> None:
    """Avoid mmap/munmap for large buffers (29 % faster with batches of 64 KiB), and collect garbage rarely."""
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        if hasattr(libc, "mallopt"):  # glibc
            m_trim_threshold, m_mmap_threshold = -1, -3
            libc.mallopt(m_mmap_threshold, 32 * 1024 * 1024)
            libc.mallopt(m_trim_threshold, 256 * 1024 * 1024)
    # A collection stops the event loop for about 1 ms for each 1,000 objects. Only full ones look at more than 80,000.
    gc.set_threshold(20_000, 3, 250)


def main() -> None:
    """Entry point."""
    app()


if __name__ == "__main__":
    main()

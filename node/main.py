"""The program `penstockd`: configure a machine's nodes, format a data directory, start a node, repair a stopped one.

Exit codes: 0 ok, 1 failure, 2 usage or configuration.
"""

# Most imports are lazy, so that each command starts fast, and so that `main` can say which libraries are missing.

import contextlib
import faulthandler
import gc
import logging
import os
import shlex
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated

import typer
lazy import uvloop

from penstock import __version__, _system
from penstock._build import with_commit
from penstock._extras import why_no_node
from penstock.node.recovery import UNFINISHED
from penstock.protocol.secret_output import make_output_private
lazy from penstock.node.broker import Broker
lazy from penstock.node.guard.access.first_administrator import name_administrator, read_token
lazy from penstock.node.guard.access.new_administrator import FILE, request_administrator
lazy from penstock.node.listeners.startup import import_listeners
lazy from penstock.node.parts.access import web_token_verifier
lazy from penstock.node.parts.context import read_certificates
lazy from penstock.node.parts.platform import HostPlatform
lazy from penstock.node.parts.probe_responder import ProbeResponder
lazy from penstock.node.parts.store_compaction import compact_closed, compact_now
lazy from penstock.node.parts.store_conversion import convert_if_needed
lazy from penstock.node.parts.subsystem import BrokerStartError
lazy from penstock.node.process.clock import wall_ms
lazy from penstock.node.process.event_loop import NodeEventLoop
lazy from penstock.node.process.log_output import configure_logging
lazy from penstock.node.recovery import forced_recovery, store_check, store_replacement
lazy from penstock.node.settings.config import ConfigError, NodeConfig, load
lazy from penstock.node.settings.machine_configs import GIB, MachineLayout, derive, write
lazy from penstock.protocol.limits import MAX_USER_NAME
lazy from penstock.protocol.text_files import FileError
lazy from penstock.raft.errors import RaftError
lazy from penstock.raft.journal import RaftJournal
lazy from penstock.storage import CommitFailedError, DamagedStoreError, StorageError, Store
lazy from penstock.storage.conversion import LOG

app = typer.Typer(
    add_completion=False, no_args_is_help=True, help="The Penstock server.", pretty_exceptions_enable=False
)
_log = logging.getLogger("penstock.node.main")
_ConfigFile = Annotated[Path, typer.Option("--config", "-c", help="The node's configuration file (TOML).")]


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
def format_(  # noqa: PLR0913  the options of the command
    *,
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
    token_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Has the token for --administrator, so that none is printed.")
    ] = None,
    token_only: Annotated[
        bool, typer.Option("--token-only", help="With --administrator: standard output has only the token.")
    ] = False,
) -> None:
    """Prepare an empty data directory for a node.

    `start` never does this by itself, because it could not tell a new node from one whose disk was lost.

    Use --new-cluster once, on each node that founds a cluster. Use --join for a node that is added later, or comes back
    with an empty disk. It gets all data from its peers, and does not vote until the cluster has admitted it.

    Use --administrator on one node of a new cluster that has access control. The token is shown once.
    """
    if administrator is not None and not (new_cluster and administrator.strip()):
        raise typer.BadParameter("--administrator needs a name, and --new-cluster")
    if token_file is not None and administrator is None:
        raise typer.BadParameter("--token-file needs --administrator")
    if token_only and (administrator is None or token_file is not None):
        raise typer.BadParameter("--token-only needs --administrator, and excludes --token-file")
    if new_cluster == join:
        raise typer.BadParameter("use exactly one of --new-cluster and --join")
    try:
        given_token = None if token_file is None else read_token(token_file)
        identity = Store.format(data_dir / "store", cluster_id=cluster_id, node_id=node_id)
        RaftJournal.format(data_dir / "raft", cluster_id=cluster_id, node_id=node_id, founding=new_cluster)
        token = name_administrator(data_dir, administrator.strip(), wall_ms(), given_token) if administrator else None
    except (StorageError, RaftError, OSError, FileError) as error:
        _fail(str(error))
    done = f"formatted {data_dir} for node {node_id} of cluster {cluster_id}, store id {identity.store_id.hex()}"
    typer.echo(done, err=token_only)
    if token is not None and given_token is None:
        make_output_private()
        typer.echo(token if token_only else f"token of {administrator}, which is shown only here: {token}")


@app.command("configure-machine")
def configure_machine(  # noqa: PLR0913  the options of the command
    *,
    config: Annotated[Path, typer.Option("--config", "-c", help="The first node's configuration, with `machine`.")],
    nodes: Annotated[int, typer.Option(min=1, max=256, help="Number of nodes: one for every two cores.")],
    memory_gib: Annotated[int | None, typer.Option(min=1, help="Memory of all nodes. Default: this machine's.")] = None,
    disk_gib: Annotated[
        int | None, typer.Option(min=1, help="Space of all stores. Default: store_bytes, else 90 % of the file system.")
    ] = None,
    id_step: Annotated[int, typer.Option(min=1, max=1_000_000, help="From one node's id to the next.")] = 100,
    port_step: Annotated[int, typer.Option(min=1, help="From one node's ports to the next.")] = 10,
    force: Annotated[bool, typer.Option("--force", help="Replace files that have other settings.")] = False,
) -> None:
    """Write the configurations of several nodes on this machine, with ports, memory and disk divided.

    Each node gets a file node-ID.toml beside --config, and the directory node-ID below its data_dir.
    """
    layout = MachineLayout(nodes, id_step, port_step, memory_gib and memory_gib * GIB, disk_gib and disk_gib * GIB)
    try:
        files = derive(config, layout)
        write(files, force=force)
    except ConfigError as error:
        _fail(str(error), code=2)
    except OSError as error:
        _fail(str(error))
    for path, _, node in files:
        typer.echo(
            f"wrote {path}: clients at {node.client_advertise}, store of {node.limits.store_bytes / GIB:.1f} GiB"
        )
    _show_next_steps([file.config for file in files])


def _show_next_steps(nodes: list[NodeConfig]) -> None:
    new = [node for node in nodes if not node.store_dir.exists()]
    if new:
        typer.echo("Format each new node once, as the user that runs it. If the cluster exists, all take --join:")
    for node in new:
        options = f"--data-dir {shlex.quote(str(node.data_dir))} --node-id {node.node_id} --cluster-id CLUSTER"
        typer.echo(f"  penstockd format {options} {'--new-cluster' if node.node_id in node.voters else '--join'}")
    typer.echo("Start the nodes, and restart those that run:")
    typer.echo(f"  systemctl enable --now {' '.join(f'penstock@{node.node_id}' for node in nodes)}")


@app.command()
def start(
    config: _ConfigFile,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only check the settings, also while the node runs. Exit code 2: refused.")
    ] = False,
    skip_keys: Annotated[
        bool, typer.Option("--skip-keys", help="With --dry-run: do not read certificates and keys.")
    ] = False,
) -> None:
    """Start the node and serve until SIGTERM or SIGINT."""
    if skip_keys and not dry_run:
        raise typer.BadParameter("--skip-keys needs --dry-run")
    if dry_run:
        _check_settings(config, reads_keys=not skip_keys)
        return
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node runs, and logs it
    with _stopped_node(config) as node_config:
        if (node_config.data_dir / UNFINISHED).exists():
            _fail("`penstockd recover-cluster` was interrupted on this node: run it again")
    configure_logging(node_config.log_level, node_config.node_id, node_config.log_format)
    faulthandler.enable()  # damage in a store page can end the process by a signal; leave a trace in the log
    _tune_process()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    import_listeners(node_config)
    gc.freeze()  # the code stays for good, and is 100,000 objects that each full collection would look at
    try:
        uvloop.run(_run(node_config), loop_factory=NodeEventLoop)
    except (BrokerStartError, StorageError, RaftError) as error:
        _log.critical("cannot start: %s", error)
        _fail(str(error))


def _check_settings(config: Path, *, reads_keys: bool) -> None:
    """Say whether a start would take the settings, and whom they keep out although their file does not say so."""
    with _stopped_node(config) as node:
        if reads_keys:
            _check_keys(node)
        typer.echo(f"{config}: node {node.node_id} accepts these settings")
    if node.guards_metrics and not node.access.require_login:
        typer.echo(
            f"/metrics at {node.metrics_listen} needs a user who may DESCRIBE the cluster: give Prometheus a token"
        )


def _check_keys(node: NodeConfig) -> None:
    """End the program if a start would refuse the node's certificates, or the keys of its identity provider."""
    try:
        read_certificates(node)
        web_token_verifier(node.access, wall_ms)
    except BrokerStartError as error:
        _fail(str(error), code=2)


async def _run(config: NodeConfig) -> None:
    """Run the node, and run it again each time it has stopped to compact its store."""
    platform, probe_responder = HostPlatform(), ProbeResponder(config)
    await convert_if_needed(config, platform, probe_responder)
    while await Broker(config, platform, probe_responder.close).run():
        try:
            await compact_now(config, platform, probe_responder)
        except (DamagedStoreError, CommitFailedError) as error:
            _log.critical("the node must end: %s", error)
            platform.end_process()


@app.command("compact-store")
def compact_store(config: _ConfigFile) -> None:
    """Return free space in the store of a stopped node to the file system.

    Rewrites the segments that have deleted records, and replaces the state store with a compact copy. For a running
    node, use `penstock broker compact-store`.
    """
    _show_conversion()
    with _stopped_node(config) as node_config:
        before, after = compact_closed(node_config)
    typer.echo(f"compacted {node_config.store_dir} from {before.disk_bytes} to {after.disk_bytes} bytes on disk")


@app.command("check-store")
def check_store(config: _ConfigFile) -> None:
    """Read all records of a stopped node, and list those that are damaged. Exits with 1 if any are."""
    _show_conversion()
    with _stopped_node(config) as node:
        damaged_ranges = store_check.check_store(node)
    typer.echo("\n".join(damaged_ranges) or f"{node.store_dir} has no damaged records")
    if damaged_ranges:
        _fail("keep the store and start the node: it repairs these ranges from other replicas")


@app.command("replace-store")
def replace_store(config: _ConfigFile) -> None:
    """Give a stopped node an empty store in place of a damaged or missing one.

    The node keeps its metadata and its vote, and copies its partitions from the other nodes when it starts. The former
    store is moved aside, not deleted.
    """
    with _stopped_node(config) as node:
        store_id, old_store, only_here = store_replacement.replace_store(node)
    typer.echo(f"formatted {node.store_dir}, store id {store_id.hex()}; start the node, and its peers fill it")
    if old_store is not None:
        typer.echo(f"the former store is now {old_store}; delete it when the cluster is healthy, or for its space")
    if only_here:
        typer.echo(
            f"warning: as far as this node knows, no other has all records of {', '.join(only_here)}. These partitions "
            "stay offline until their topics allow unclean_leader_election, which gives up what only this node had",
            err=True,
        )


@app.command("recover-cluster")
def recover_cluster(
    config: _ConfigFile,
    lost: Annotated[list[int] | None, typer.Option(metavar="ID", help="A node that is gone. Name each one.")] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Recover without a question.")] = False,
    join: Annotated[bool, typer.Option("--join", help="On each other survivor: keep the store, and join.")] = False,
) -> None:
    """The last resort when most voters are lost for good: make this stopped node the only voter of a new cluster.

    It shows what may be missing, and changes nothing unless you confirm. It cannot be undone.
    """

    def confirm(report: Iterable[str], question: str = "Give up the lost nodes, and what only they have?") -> bool:
        typer.echo("\n".join(report))
        return yes or (sys.stdin.isatty() and typer.confirm(question))

    if join == bool(lost):
        raise typer.BadParameter("use exactly one of --lost and --join")
    _show_conversion()
    with _stopped_node(config) as node:
        forgets = f"With --join, node {node.node_id} forgets its metadata. It keeps its records."
        if not lost and confirm([forgets], "Has another node been recovered with --lost?"):
            old_journal = store_replacement.replace_journal(node)
            typer.echo(f"node {node.node_id} can join: name only the recovered node in its [voters], and start it")
            typer.echo(f"its former metadata is in {old_journal}; delete that when the cluster is healthy")
        elif lost and forced_recovery.recover(node, lost, confirm):
            typer.echo(
                f"node {node.node_id} is the only voter: start it. No setting was changed, so writes, commits of "
                "groups and ends of transactions wait until enough nodes have joined for min_insync_replicas"
            )
        else:
            _fail("nothing was changed; to recover, repeat this with --yes")


@app.command("add-administrator")
def add_administrator(
    config: _ConfigFile,
    user: Annotated[str, typer.Argument(metavar="USER", help="A new user, or one that exists.", show_default=False)],
    timeout: Annotated[int, typer.Option(min=0, help="Seconds to wait for the node.")] = 60,
) -> None:
    """Make a user an administrator when all are locked out, and print a token for it that lasts a day.

    Run it beside a running node, with the right to write to its data directory. The node's audit log records it.
    """
    if not 0 < len(user) <= MAX_USER_NAME or not user.isprintable() or user != user.strip():
        raise typer.BadParameter(f"a name has 1 to {MAX_USER_NAME} printable characters, and no space at its ends")
    with _stopped_node(config) as node:
        request, deadline_s = node.data_dir / FILE, time.monotonic() + timeout
        if node.access.mode == "off":
            _fail("this node has no access control, so everybody may do everything there")
        if request.exists():
            _fail(f"an earlier request still waits for the node; to withdraw it, delete {request}")
        make_output_private()
        typer.echo(request_administrator(node.data_dir, user, wall_ms()))
    while request.exists():
        if time.monotonic() >= deadline_s:
            _fail(f"the token works once the node serves; see its log. To withdraw the request, delete {request}")
        time.sleep(0.1)


@contextlib.contextmanager
def _stopped_node(config: Path) -> Iterator[NodeConfig]:
    """Yield the configuration, and end the program with a message if the work on the node's files fails."""
    try:
        yield load(config)
    except ConfigError as error:
        _fail(str(error), code=2)
    except (StorageError, RaftError, OSError) as error:
        _fail(str(error))


def _show_conversion() -> None:
    """A command that opens the store of an older version converts it first. Let that say how far it is."""
    LOG.addHandler(logging.StreamHandler())
    LOG.setLevel(logging.INFO)


def _fail(message: str, code: int = 1) -> None:
    typer.echo(f"penstockd: {message}", err=True)
    raise typer.Exit(code)


def _tune_process() -> None:
    """Fit the process to its system's limits, reuse large buffers, and collect garbage rarely."""
    _system.raise_open_files_limit()
    _system.enlarge_thread_stacks()
    _system.limit_arenas()
    _system.keep_freed_memory(32 * 1024 * 1024, 256 * 1024 * 1024)  # 29 % faster with batches of 64 KiB
    # A collection stops the event loop for about 1 ms for each 1,000 objects. Only full ones look at more than 80,000.
    gc.set_threshold(20_000, 3, 250)


def main() -> None:
    """Entry point."""
    if sys.argv[1:] != ["--version"] and (why := why_no_node()):
        sys.exit(f"penstockd: {why}")
    app()


if __name__ == "__main__":
    main()

"""`penstock dev`: a cluster on this machine. It keeps its data when it is stopped."""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import confirm
from penstock.cli.common.output import EXIT_OK, EXIT_UNHEALTHY, OutputTable, say, show
from penstock.cli.settings import Settings, command, home
from penstock.client.certificates.names import exports
from penstock.client.local import security
from penstock.client.local.cluster import START_TIMEOUT_S, DevCluster, DevClusterError, DevNodeState, remove
from penstock.client.local.plan import HOST, ClusterPlan, make_plan
from penstock.client.local.ports import SEARCHED_PORTS, Port, claim, free_ports, ports_from

DEFAULT_NODES = 3
DEFAULT_BASE_PORT = 9092
MAX_NODES = 15
LAST_PORT = 65_535
SCHEMAS_PORT = 8081
"""First port for the schema registry, the usual one. Later ones follow if it is in use."""
METRICS_PORT = 9464
"""First port for metrics, the usual one of exporters for Prometheus."""
CONSOLE_PORT = 8480
"""First port for the web console."""
_USUAL_PORTS = (SCHEMAS_PORT, METRICS_PORT, CONSOLE_PORT)
HTTP_OFFSET = 550
"""How far the HTTP ports are above a base port other than the default.

A node has three of them, as it has three others. So clusters whose other ports differ have different HTTP ports too.
With this distance, they also miss the other ports of clusters whose base ports are some tens or any hundreds away.
"""

app = typer.Typer(
    help="A cluster on this machine, for development. It keeps its data when it is stopped.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

DataDir = Annotated[
    Path | None,
    typer.Option(
        "--data-dir", help="Folder of the cluster. Default: $PENSTOCK_HOME/dev, or penstock/dev in the state folder."
    ),
]


def _folder(data_dir: Path | None) -> Path:
    return (data_dir or home() / "dev").absolute()


def _existing(data_dir: Path | None) -> DevCluster:
    cluster = DevCluster.find(_folder(data_dir))
    if cluster is None:
        raise DevClusterError(f"there is no cluster in {_folder(data_dir)}; `penstock dev up` creates one")
    return cluster


@command(app, "up", "timeout")
def up(  # noqa: PLR0913  the options of the command
    settings: Settings,
    nodes: Annotated[
        int | None, typer.Option(min=1, max=MAX_NODES, help="Number of nodes of a new cluster. Default: 3.")
    ] = None,
    base_port: Annotated[
        int | None,
        typer.Option(
            min=1, max=LAST_PORT - 3 * MAX_NODES, help="First port. Each node uses three ports. Default: 9092."
        ),
    ] = None,
    data_dir: DataDir = None,
    *,
    secure: Annotated[
        bool | None,
        typer.Option(
            "--secure/--no-secure", help="Use TLS and access control everywhere, with certificates made here."
        ),
    ] = None,
    auto_create_topics: Annotated[
        bool | None,
        typer.Option(
            "--auto-create-topics/--no-auto-create-topics",
            help="Create a topic when a client of Kafka first names it. Default: yes in a new cluster, else as before.",
        ),
    ] = None,
    tier: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", help="Where `penstock backup create` keeps the old records of tiered topics."),
    ] = None,
) -> int:
    """Start the cluster and wait until every node serves. The first call creates it. Kafka's clients can use it too.

    It also opens the schema registry for Confluent's serializers, at port 8081 if that is free, and metrics for
    Prometheus, at port 9464. With another --base-port, these and the console begin 550 above it.

    \b
    Example: penstock dev up && penstock topic create orders --partitions 3
    """
    folder = _folder(data_dir)
    cluster = DevCluster.find(folder)
    if cluster is None:
        first_port = base_port or DEFAULT_BASE_PORT
        plan = make_plan(range(first_port, first_port + 2 * (nodes or DEFAULT_NODES)), auto_create_topics=True)
        cluster = DevCluster.create(folder, plan.with_kafka(first_port))
    with cluster.locked():
        _fit(cluster, nodes, base_port)
        _secure(cluster, secure)
        _auto_create(cluster, auto_create_topics)
        _tier(cluster, tier)
        _add_schemas(cluster)
        _add_metrics(cluster)
        _add_console(cluster)
        started = cluster.start()
        if started:
            say(f"starting node{'s' * (len(started) != 1)} {', '.join(map(str, started))} in {folder}")
        try:
            cluster.wait_serving(timeout_s=settings.timeout or START_TIMEOUT_S)
        except BaseException:  # also Ctrl-C: do not leave a half-started cluster behind
            cluster.stop(started)
            raise
    _show_state(
        settings,
        cluster,
        dict.fromkeys(cluster.node_ids, DevNodeState.SERVING),
        f"the cluster serves at {cluster.bootstrap}",
        *_environment(cluster),
        *_kafka_commands(cluster),
        *_registry(cluster.plan),
        *_metrics(cluster.plan),
        *_console(cluster.plan),
    )
    return EXIT_OK


def _secure(cluster: DevCluster, wanted: bool | None) -> None:
    """Turn security on or off. Running nodes keep their current settings."""
    if wanted is None or wanted == cluster.plan.secure:
        return
    if any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        raise DevClusterError("the cluster is running; stop it with `penstock dev down` to turn TLS on or off")
    # The plan keeps the setting, so a cluster that was secure before it existed stays as it is.
    others = {name: value for name, value in cluster.plan.security.items() if name != "require_login"}
    cluster.save_plan(
        replace(cluster.plan, secure=wanted, security=others | ({"require_login": True} if wanted else {}))
    )


def _tier(cluster: DevCluster, folder: Path | None) -> None:
    """Set the folder for tiered storage of a stopped cluster. Without --tier, the present one stays."""
    if folder is None or (location := str(folder.absolute())) == cluster.plan.tier_location:
        return
    if any(map(cluster.is_running, cluster.node_ids)):
        raise DevClusterError("the cluster is running; stop it with `penstock dev down` to change --tier")
    cluster.save_plan(replace(cluster.plan, tier_location=location))


def _auto_create(cluster: DevCluster, wanted: bool | None) -> None:
    """Turn the creation of topics on first use on or off."""
    if wanted is None or wanted == cluster.plan.auto_create_topics:
        return
    if any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        raise DevClusterError("the cluster is running; stop it with `penstock dev down` to change --auto-create-topics")
    cluster.save_plan(replace(cluster.plan, auto_create_topics=wanted))


def _environment(cluster: DevCluster) -> list[str]:
    """Return the lines that say how programs connect to a secure cluster. `penstock` itself needs no settings."""
    if not cluster.plan.secure:
        return []
    return ["programs connect in this environment:", *(f"  {line}" for line in exports(cluster.client_environment))]


def _kafka_commands(cluster: DevCluster) -> list[str]:
    """Return the lines that show how to use the cluster with Kafka's tools."""
    plan = cluster.plan
    port = plan.nodes[0].kafka_port
    if not port:
        return []
    server = f"--bootstrap-server {'localhost' if HOST == '127.0.0.1' else HOST}:{port}"
    factor = min(len(plan.nodes), DEFAULT_NODES)
    commands = {
        f"kafka-topics.sh --create --topic orders --partitions 3 --replication-factor {factor}": "--command-config",
        "kafka-console-producer.sh --topic orders": "--producer.config",
        "kafka-console-consumer.sh --topic orders --from-beginning": "--consumer.config",
    }
    head = "Kafka's clients and tools use the same addresses, for example:"
    return [head, *(f"  {tool} {server}{_with_settings(cluster, option)}" for tool, option in commands.items())]


def _with_settings(cluster: DevCluster, option: str) -> str:
    """Return the option with which one of Kafka's tools connects to a secure cluster."""
    path = cluster.home / security.FOLDER / security.KAFKA_SETTINGS
    return f" {option} {shlex.quote(str(path))}" if cluster.plan.secure else ""


def _add_schemas(cluster: DevCluster) -> None:
    """Choose the ports of the schema registry anew at each start, because other programs may use them too."""
    plan = cluster.plan
    if not any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        cluster.save_plan(plan.with_schemas(_http_ports(plan, SCHEMAS_PORT, [n.schemas_port for n in plan.nodes])))


def _add_metrics(cluster: DevCluster) -> None:
    """Choose the ports for metrics anew at each start, as `_add_schemas` does."""
    plan = cluster.plan
    if not any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        cluster.save_plan(plan.with_metrics(_http_ports(plan, METRICS_PORT, [n.metrics_port for n in plan.nodes])))


def _add_console(cluster: DevCluster) -> None:
    """Choose the ports of the web console anew at each start, as `_add_schemas` does."""
    plan = cluster.plan
    if not any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        cluster.save_plan(plan.with_console(_http_ports(plan, CONSOLE_PORT, [n.console_port for n in plan.nodes])))


def _http_ports(plan: ClusterPlan, usual: Port, former: Sequence[Port]) -> list[Port]:
    """Choose a port for each node, for the listener whose usual port is given. `former` are those of the last start.

    The usual ports are for the cluster at the default base port. Another cluster keeps them only if its stored plan
    has them, and only while they are free. If a program has one of a cluster's own ports, any free one is used.
    """
    count = len(plan.nodes)
    taken = {port for node in plan.nodes for port in node.ports} - set(former)
    if plan.base_port == DEFAULT_BASE_PORT:
        return ports_from(usual, count, taken)
    if all(usual <= port < usual + SEARCHED_PORTS and claim(port) for port in former):
        return list(former)
    taken |= {first + index for first in _USUAL_PORTS for index in range(MAX_NODES)}
    taken |= set(range(DEFAULT_BASE_PORT, DEFAULT_BASE_PORT + 3 * MAX_NODES))
    first = plan.base_port + HTTP_OFFSET + count * _USUAL_PORTS.index(usual)
    own = [_wrapped(port) for port in range(first, first + count)]
    return [port if port not in taken and claim(port) else free_ports(1, taken)[0] for port in own]


def _wrapped(port: int) -> Port:
    """Continue after the last port with the first one that needs no privileges."""
    return port if port <= LAST_PORT else port - LAST_PORT + 1023


def _registry(plan: ClusterPlan) -> list[str]:
    """Return the line that says where Confluent's serializers find the schema registry."""
    scheme = "https" if plan.secure else "http"
    addresses = [f"{scheme}://{HOST}:{node.schemas_port}" for node in plan.nodes if node.schemas_port]
    return [f"schema.registry.url for Confluent's serializers: {','.join(addresses)}"] if addresses else []


def _metrics(plan: ClusterPlan) -> list[str]:
    """Return the line that says where Prometheus finds the metrics."""
    scheme = "https" if plan.secure else "http"
    addresses = [f"{scheme}://{HOST}:{node.metrics_port}/metrics" for node in plan.nodes if node.metrics_port]
    login = ", with the certificate of the programs" if plan.security.get("require_login") else ""
    return [f"metrics for Prometheus{login}: {', '.join(addresses)}"] if addresses else []


def _console(plan: ClusterPlan) -> list[str]:
    """Return the line with the console's URL. Each node serves the whole cluster, so one address is enough."""
    port, scheme = plan.nodes[0].console_port, "https" if plan.secure else "http"
    return [f"console: {scheme}://{HOST}:{port}"] if port else []


def _fit(cluster: DevCluster, nodes: int | None, base_port: int | None) -> None:
    """Check the options against the existing cluster. Other ports can be chosen while no node runs."""
    node_count = len(cluster.plan.nodes)
    if nodes is not None and nodes != node_count:
        raise DevClusterError(f"the cluster in {cluster.home} has {node_count} nodes; `penstock dev reset` removes it")
    first_port = cluster.plan.base_port
    is_running = any(cluster.is_running(node_id) for node_id in cluster.node_ids)
    if base_port is None or base_port == first_port:
        return
    if is_running:
        raise DevClusterError("the cluster is running; stop it with `penstock dev down` to change its ports")
    unchosen = [0] * node_count
    moved = cluster.plan.on_ports_from(base_port)
    cluster.save_plan(moved.with_schemas(unchosen).with_metrics(unchosen).with_console(unchosen))


@command(app, "status")
def status(settings: Settings, data_dir: DataDir = None) -> int:
    """Show the nodes. Exit code 10 if one of them does not serve.

    \b
    Example: penstock dev status
    """
    cluster = _existing(data_dir)
    return _show_state(settings, cluster, {node_id: cluster.state(node_id) for node_id in cluster.node_ids})


@command(app, "down")
def down(settings: Settings, data_dir: DataDir = None) -> int:
    """Stop the nodes. The data is kept.

    \b
    Example: penstock dev down
    """
    cluster = _existing(data_dir)
    with cluster.locked():
        killed = cluster.stop()
    document = {"stopped": list(cluster.node_ids), "killed": killed}
    note = f"; nodes {killed} did not shut down in time and were killed" if killed else ""
    show(settings, document, f"the cluster is stopped, its data is kept in {cluster.home}{note}")
    return EXIT_OK


@command(app, "reset", "yes")
def reset(settings: Settings, data_dir: DataDir = None) -> int:
    """Stop the nodes and delete all their data.

    \b
    Example: penstock dev reset --yes
    """
    folder = _folder(data_dir)
    try:
        cluster = DevCluster.find(folder)
    except DevClusterError:
        confirm(settings, f"The cluster.json in {folder} is damaged. Delete the cluster with all its data?")
        remove(folder)
        show(settings, {"deleted": str(folder)}, f"{folder} is deleted")
        return EXIT_OK
    if cluster is None:
        show(settings, {"deleted": None}, f"there is no cluster in {folder}")
        return EXIT_OK
    confirm(settings, f"Delete the cluster in {folder} with all its data?")
    with cluster.locked():
        cluster.delete()
    show(settings, {"deleted": str(folder)}, f"the cluster in {folder} is deleted")
    return EXIT_OK


def _show_state(settings: Settings, cluster: DevCluster, states: Mapping[int, DevNodeState], *head: str) -> int:
    nodes: list[dict[str, Any]] = []
    for node in cluster.plan.nodes:
        process, state = cluster.process(node.node_id), states[node.node_id]
        pid = process.pid if process is not None and state is not DevNodeState.STOPPED else None
        log = str(cluster.log_path(node.node_id))
        nodes.append({"node_id": node.node_id, "state": state.value, "pid": pid, "address": node.bootstrap, "log": log})
    table = OutputTable(tuple(nodes[0]), [tuple(node.values()) for node in nodes])
    serving = all(node["state"] == DevNodeState.SERVING for node in nodes)
    document = {"bootstrap": cluster.bootstrap, "serving": serving, "home": str(cluster.home), "nodes": nodes}
    document["environment"] = cluster.client_environment
    show(settings, document, *head, table)
    return EXIT_OK if serving else EXIT_UNHEALTHY

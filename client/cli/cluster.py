"""`penstock cluster`: the cluster's state, health and nodes."""

from collections.abc import Iterable
from typing import Annotated, Any

import typer

from penstock.client import (
    Admin,
    BrokerDescription,
    ClusterDescription,
    HealthProblem,
    HealthReport,
    RequestTimeoutError,
    UnavailableError,
)
from penstock.client.cli.coordinators import Coordinators
from penstock.client.cli.health_advice import advice_for, advice_lines
from penstock.client.cli.health_text import health_table
from penstock.client.cli.majority import NoController, with_advice, without_controller
from penstock.client.cli.moving import Wait, carry_out
from penstock.client.cli.output import EXIT_OK, EXIT_UNHEALTHY, Table, ask, show
from penstock.client.cli.settings import Format, Settings, command
from penstock.protocol.printable import printable

app = typer.Typer(help="The cluster as a whole.", no_args_is_help=True, rich_markup_mode=None)


@command(app, "status", "bootstrap", "timeout", "watch")
def status(settings: Settings) -> int:
    """Show a summary of the cluster.

    \b
    Example: penstock cluster status --watch
    """

    async def once(admin: Admin) -> int:
        cluster, health = await admin.describe_cluster(), await admin.health()
        coordinators = await Coordinators.of(admin, cluster)
        partitions = [partition for topic in cluster.topics for partition in topic.partitions]
        document: dict[str, str | int | None] = {
            "cluster_id": cluster.cluster_id,
            "healthy": health.healthy,
            "controller": cluster.controller,
            "brokers": len(cluster.brokers),
            "brokers_fenced": sum(broker.fenced for broker in cluster.brokers),
            "topics": len(cluster.topics),
            "partitions": len(partitions),
            "partitions_offline": sum(partition.leader is None for partition in partitions),
            "partitions_under_replicated": sum(len(one.isr) < len(one.replicas) for one in partitions),
            "cluster_uuid": cluster.cluster_uuid,
            "metadata_version": cluster.metadata_version,
            "feature_level": cluster.feature_level,
            **({} if coordinators is None else coordinators.fields()),
        }
        rows = [(name, str(value).lower() if isinstance(value, bool) else value) for name, value in document.items()]
        show(settings, document, Table(("what", "value"), rows))
        return EXIT_OK

    return ask(settings, once)


@command(app, "health", "bootstrap", "timeout", "watch")
def health(settings: Settings) -> int:
    """Check that every partition has a leader and is fully replicated. Exit code 10 if not.

    It also warns of slow disks, overload, wrong clocks and certificates that end. Partitions or nodes with the same
    problem share a line; --format json lists each. For each problem it says how long it has lasted, what it means for
    clients, and what helps. Without a controller it says which nodes do not answer, what still works, and what to do
    first.

    \b
    Example: penstock cluster health && echo all well
    """

    async def once(admin: Admin) -> int:
        try:
            report = await admin.health()
        except RequestTimeoutError as error:
            raise with_advice(error) from None
        table_of = _each if settings.format is Format.TSV else health_table
        found = table_of(report.problems)
        count = len(found.rows)
        verdict = "healthy" if report.healthy else f"unhealthy: {count} problem{'s' * (count != 1)}"
        document = _health_document(report)
        parts: list[Table | str] = [verdict, *([found] if count else [])]
        if report.warnings:
            parts += ["", "warnings:", table_of(report.warnings)]
        if any(problem.reason == "NO_CONTROLLER" for problem in report.problems):
            missing = await _without_controller(admin)
            document["without_controller"] = missing._asdict()
            parts += ["", *missing.lines()]
        else:  # the advice for each problem assumes that the rest of the cluster works
            parts += advice_lines([*report.problems, *report.warnings])
        show(settings, document, *parts)
        return EXIT_OK if report.healthy else EXIT_UNHEALTHY

    return ask(settings, once)


@command(app, "describe", "bootstrap", "timeout", "watch")
def describe(settings: Settings) -> int:
    """Show the controller and the brokers, with the number of groups that each coordinates.

    \b
    Example: penstock cluster describe --format json
    """

    async def once(admin: Admin) -> int:
        cluster = await admin.describe_cluster()
        coordinators = await Coordinators.of(admin, cluster)
        head = f"cluster {cluster.cluster_id}  feature level {cluster.feature_level}"
        head += f"  uuid {printable(cluster.cluster_uuid)}" if cluster.cluster_uuid else ""
        document, table = _cluster_document(cluster), brokers_table(cluster.brokers, cluster.controller)
        if coordinators is not None:
            document["coordinators"] = coordinators.documents(cluster)
            cells = [coordinators.of_node(broker.node_id) for broker in cluster.brokers]
            rows = [(*row, *more) for row, more in zip(table.rows, cells, strict=True)]
            table = Table((*table.columns, "offsets_partitions", "groups"), rows)
        show(settings, document, head, with_commits(table, cluster.brokers))
        return EXIT_OK

    return ask(settings, once)


@command(app, "balance", "bootstrap", "timeout", "dry_run")
def balance(settings: Settings, wait: Wait = False) -> int:
    """Spread bytes and leaderships evenly over the nodes, for example after a node was added.

    The cluster goes on with the moves when this command has ended. Copying is limited by copy_bytes_per_second.

    \b
    Example: penstock cluster balance --dry-run
    """

    async def once(admin: Admin) -> int:
        return await carry_out(settings, admin, await admin.plan_balance(), wait=wait)

    return ask(settings, once)


@command(app, "restart-check", "bootstrap", "timeout")
def restart_check(
    settings: Settings,
    node: Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)],
) -> int:
    """Check whether a node may go offline now, as for a restart. Exit code 10 if not.

    It may not if partitions would lose their last in-sync replicas, if the voters would lose their majority, while its
    partitions are moving, or while the cluster has no controller.

    \b
    Example: penstock cluster restart-check 2 && ssh node2 systemctl restart penstockd
    """

    async def once(admin: Admin) -> int:
        found = await admin.check_downtime(node)
        lines = [f"node {node} {'should stay up:' if found.objections else 'may go offline'}"]
        lines += [f"  {text}" for text in found.objections]
        if found.single_replicas:
            lines.append(f"unavailable meanwhile, as they have one replica: {', '.join(found.single_replicas)}")
        document = {
            "node_id": node,
            "may_go_offline": not found.objections,
            "objections": list(found.objections),
            "single_replicas": list(found.single_replicas),
        }
        show(settings, document, *lines)
        return EXIT_UNHEALTHY if found.objections else EXIT_OK

    return ask(settings, once)


def broker_document(broker: BrokerDescription) -> dict[str, Any]:
    """Return a broker as a JSON object."""
    return {name: getattr(broker, name) for name in BrokerDescription.__dataclass_fields__}


def brokers_table(brokers: tuple[BrokerDescription, ...], controller: int | None) -> Table:
    """Return a table with a row for each broker."""
    rows = [
        (
            broker.node_id,
            f"{broker.host}:{broker.port}",
            broker.rack or None,
            "fenced" if broker.fenced else "draining" if broker.draining else "serving",
            "controller" if broker.node_id == controller else "voter" if broker.voter else "observer",
            broker.durability,
            broker.version,
        )
        for broker in brokers
    ]
    return Table(("node", "address", "rack", "state", "role", "durability", "version"), rows)


def with_commits(table: Table, brokers: Iterable[BrokerDescription]) -> Table:
    """Add the commit to a table with a row for each broker. It comes last: scripts count the columns."""
    rows = [(*row, broker.commit) for row, broker in zip(table.rows, brokers, strict=True)]
    return Table((*table.columns, "commit"), rows)


async def _without_controller(admin: Admin) -> NoController:
    usage = await admin.broker_usage()
    silent = {used.node_id for used in usage if isinstance(used.error, UnavailableError)}
    return without_controller(await admin.list_brokers(), silent)


def _health_document(report: HealthReport) -> dict[str, Any]:
    return {
        "healthy": report.healthy,
        "problems": [_problem_document(one) for one in report.problems],
        "warnings": [_problem_document(one) for one in report.warnings],
        "metadata_version": report.metadata_version,
    }


def _each(problems: Iterable[HealthProblem]) -> Table:
    """For programs: a row for each partition."""
    return Table(("reason", "message"), [(one.reason, one.message) for one in problems])


def _problem_document(problem: HealthProblem) -> dict[str, Any]:
    advice = advice_for(problem)
    told = {} if advice is None else advice._asdict()
    age = {"age_ms": problem.age_ms, "is_older": problem.is_older}
    return {"reason": problem.reason, "message": problem.message, "metadata": dict(problem.metadata), **age, **told}


def _cluster_document(cluster: ClusterDescription) -> dict[str, Any]:
    return {
        "cluster_id": cluster.cluster_id,
        "metadata_version": cluster.metadata_version,
        "controller": cluster.controller,
        "feature_level": cluster.feature_level,
        "brokers": [broker_document(broker) for broker in cluster.brokers],
        "topics": [{"name": topic.name, "partitions": len(topic.partitions)} for topic in cluster.topics],
    }

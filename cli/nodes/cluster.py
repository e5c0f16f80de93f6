"""`penstock cluster`: shows the cluster's state and health, balances it, and changes the controller quorum's voters."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import bytes_option, confirm_on_terminal
from penstock.cli.common.move_goals import EvenNodes, reach
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, EXIT_UNHEALTHY, OutputTable, ask, say, show
from penstock.cli.common.reassignments import POLL_S, Wait, throttle_text
from penstock.cli.common.times import time_text
from penstock.cli.nodes.health import (
    advice_lines,
    as_dev,
    as_seen_here,
    dev_advice,
    health_table,
    is_through_tunnel,
    with_advice,
    with_unreachable_as_warnings,
    without_controller,
)
from penstock.cli.nodes.kafka_ports import unreachable_kafka_ports
from penstock.cli.nodes.shared_addresses import shared_address_notes
from penstock.cli.nodes.upgrade_notes import HEADING, upgrade_notes
from penstock.cli.settings import Format, Settings, command, dev_cluster
from penstock.client import (
    Admin,
    BrokerDescription,
    ClusterDescription,
    HealthProblem,
    HealthReport,
    RequestTimeoutError,
    TopicDescription,
    UnavailableError,
    VoterChange,
)
from penstock.client.network.connection import parse_bootstrap
from penstock.protocol.address import address_text, without_protocol
from penstock.protocol.health_advice import advice_for
from penstock.protocol.printable import printable

OFFSETS_TOPIC = "__offsets"
"""Internal topic of committed offsets. The leaders of its partitions coordinate the groups."""


@dataclass(frozen=True, slots=True)
class GroupCoordinatorLoad:
    """Number of groups and of partitions of the offsets topic, by node."""

    partitions: Mapping[int, int]
    """How many partitions of the offsets topic each node leads."""
    groups: Mapping[int | None, int]
    """How many groups each node coordinates. The key None counts the groups without a coordinator."""
    rebalancing: int
    """How many groups are rebalancing."""

    @classmethod
    async def of(cls, admin: Admin, cluster: ClusterDescription) -> GroupCoordinatorLoad:
        """Ask the cluster."""
        groups = await admin.list_groups()
        partitions_by_leader = Counter(
            partition.leader
            for topic in cluster.topics
            if topic.name == OFFSETS_TOPIC
            for partition in topic.partitions
            if partition.leader is not None
        )
        groups_by_coordinator = Counter(group.coordinator for group in groups)
        return cls(partitions_by_leader, groups_by_coordinator, sum(group.state == "rebalancing" for group in groups))

    def of_node(self, node_id: int) -> tuple[int, int]:
        """Return how many partitions of the offsets topic a node leads, and how many groups it coordinates."""
        return self.partitions.get(node_id, 0), self.groups.get(node_id, 0)

    def fields(self) -> dict[str, Any]:
        """Return the fields for `cluster status`."""
        return {
            "groups": sum(self.groups.values()),
            "groups_rebalancing": self.rebalancing,
            "groups_without_coordinator": self.groups.get(None, 0),
        }

    def documents(self, cluster: ClusterDescription) -> list[dict[str, Any]]:
        """Return an object for each node, for the JSON output of `cluster describe`."""
        rows = [(broker.node_id, *self.of_node(broker.node_id)) for broker in cluster.brokers]
        return [{"node_id": node, "offsets_partitions": led, "groups": groups} for node, led, groups in rows]


async def _queue_fields(admin: Admin) -> dict[str, int]:
    """Return the fields for `cluster status`."""
    queues = await admin.list_queues()
    return {"queues": len(queues), "queues_without_coordinator": sum(one.coordinator is None for one in queues)}


# ---- The commands for the cluster as a whole.

app = typer.Typer(help="The cluster as a whole.", no_args_is_help=True, rich_markup_mode=None)

OptionalNode = Annotated[int | None, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)]
Machine = Annotated[
    str | None, typer.Option("--machine", metavar="NAME", help="All nodes of this machine, instead of NODE.")
]


def node_or_machine(node: int | None, machine: str | None) -> int | str:
    """Return the node's id or the machine's name. It is a usage error unless exactly one is given."""
    given = [one for one in (node, machine) if one is not None]
    if len(given) != 1:
        raise typer.BadParameter("give either NODE or --machine NAME")
    return given[0]


@command(app, "status", "bootstrap", "timeout", "watch")
def status(settings: Settings) -> int:
    """Show a summary of the cluster.

    \b
    Example: penstock cluster status --watch
    """

    async def once(admin: Admin) -> int:
        cluster, health = await admin.describe_cluster(), await admin.health()
        coordinators = await GroupCoordinatorLoad.of(admin, cluster)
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
            **coordinators.fields(),
            **await _queue_fields(admin),
        }
        rows = [(name, str(value).lower() if isinstance(value, bool) else value) for name, value in document.items()]
        show(settings, document, OutputTable(("what", "value"), rows))
        return EXIT_OK

    return ask(settings, once)


@command(app, "health", "bootstrap", "timeout", "watch")
def health(
    settings: Settings,
    behind_proxy: Annotated[
        bool, typer.Option("--behind-proxy", help="This machine need not reach the addresses that nodes advertise.")
    ] = False,
) -> int:
    """Check that every partition has a leader, is fully replicated, and makes progress. Exit code 10 if not.

    It names nodes that cannot reach each other, or cannot be reached from here. The latter is only a warning if just
    the bootstrap address answers, as through a tunnel. It also warns of slow disks, overload, wrong clocks, expiring
    certificates, and groups and transactions that stand still. Partitions or nodes with the same problem share a line;
    --format json lists each. For each problem it says how long it has lasted, what it means for clients, and what
    helps. Without a controller it says which nodes do not answer, what still works, and what to do first.

    \b
    Example: penstock cluster health && echo all well
    """

    async def once(admin: Admin) -> int:
        try:
            report, usage = await admin.health(), await admin.broker_usage()
            brokers = await admin.list_brokers()
        except RequestTimeoutError as error:
            raise with_advice(error) from None
        answering = {one.node_id for one in usage if one.error is None}
        ports = await unreachable_kafka_ports(broker for broker in brokers if broker.node_id in answering)
        report = as_seen_here(report, usage, ports, behind_proxy=behind_proxy)
        bootstrap = [without_protocol(one) for one in parse_bootstrap(settings.servers())]
        is_tunnel = not behind_proxy and is_through_tunnel(brokers, usage, bootstrap, settings.addresses)
        report = as_dev(with_unreachable_as_warnings(report) if is_tunnel else report, dev_cluster())
        table_of = _each if settings.format is Format.TSV else health_table
        table = table_of(report.problems)
        count = len(table.rows)
        verdict = "healthy" if report.healthy else f"unhealthy: {count} problem{'s' * (count != 1)}"
        document = _health_document(report)
        parts: list[OutputTable | str] = [verdict, *_verified_lines(report), *([table] if count else [])]
        if report.warnings:
            parts += ["", "warnings:", table_of(report.warnings)]
        if notes := list(shared_address_notes(brokers)):
            document["notes"] = notes
            parts += ["", *(f"note: {note}" for note in notes)]
        if any(problem.reason == "NO_CONTROLLER" for problem in report.problems):
            silent = {used.node_id for used in usage if isinstance(used.error, UnavailableError)}
            diagnosis = without_controller(brokers, silent)
            document["without_controller"] = diagnosis._asdict()
            links = [problem for problem in report.problems if problem.reason == "LINK_BROKEN"]
            parts += ["", *diagnosis.lines(), *advice_lines(links)]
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
        coordinators = await GroupCoordinatorLoad.of(admin, cluster)
        head = f"cluster {cluster.cluster_id}  feature level {cluster.feature_level}"
        head += f"  uuid {printable(cluster.cluster_uuid)}" if cluster.cluster_uuid else ""
        document, table = _cluster_document(cluster), brokers_table(cluster.brokers, cluster.controller)
        document["coordinators"] = coordinators.documents(cluster)
        cells = [coordinators.of_node(broker.node_id) for broker in cluster.brokers]
        rows = [(*row, *more) for row, more in zip(table.rows, cells, strict=True)]
        table = OutputTable((*table.columns, "offsets_partitions", "groups"), rows)
        show(settings, document, head, with_machines(with_commits(table, cluster.brokers), cluster.brokers))
        return EXIT_OK

    return ask(settings, once)


@command(app, "balance", "bootstrap", "timeout", "dry_run")
def balance(
    settings: Settings,
    wait: Wait = False,
    swap: Annotated[
        bool, typer.Option("--swap", help="Also exchange replicas to spread large topics. It needs room on the disks.")
    ] = False,
) -> int:
    """Spread bytes and leaderships evenly over the nodes, for example after a node was added.

    If nodes name their machines, it is the same as `penstock cluster rebalance`.

    The cluster goes on with the moves when this command has ended. `penstock cluster throttle` limits the copying.

    \b
    Example: penstock cluster balance --dry-run
    """

    async def once(admin: Admin) -> int:
        return await reach(settings, admin, EvenNodes(swap=swap), wait=wait)

    return ask(settings, once)


@command(app, "rebalance", "bootstrap", "timeout", "dry_run")
def rebalance(settings: Settings, wait: Wait = False) -> int:
    """Give each partition as many machines and racks as it can have, then balance the nodes.

    It fixes what `penstock cluster health` reports as spread badly, even if the load is less even afterwards.

    \b
    Example: penstock cluster rebalance --wait
    """

    async def once(admin: Admin) -> int:
        return await reach(settings, admin, EvenNodes(mend_spread=True), wait=wait)

    return ask(settings, once)


@command(app, "throttle", "bootstrap", "timeout", changes=True)
def throttle(
    settings: Settings,
    rate: Annotated[
        str | None, typer.Argument(metavar="RATE", help="Bytes a second from each node, as 50M, or `unlimited`.")
    ] = None,
    reset: Annotated[bool, typer.Option("--reset", help="Use copy_bytes_per_second of each node's file.")] = False,
) -> int:
    """Show or set how fast nodes copy partitions that move. It applies at once, and stays until it is reset.

    \b
    Example: penstock cluster throttle 100M
    """
    if reset and rate is not None:
        raise typer.BadParameter("give a rate or --reset, not both")
    new_rate = None if rate is None else 0 if rate == "unlimited" else bytes_option(rate, "RATE")

    async def once(admin: Admin) -> int:
        if reset or rate is not None:
            await admin.set_copy_throttle(new_rate)
        current_rate = (await admin.describe_cluster()).copy_bytes_per_second
        show(settings, {"copy_bytes_per_second": current_rate}, throttle_text(current_rate))
        return EXIT_OK

    return ask(settings, once)


@command(app, "restart-check", "bootstrap", "timeout", "dry_run", changes=False)
def restart_check(
    settings: Settings,
    node: OptionalNode = None,
    machine: Machine = None,
    release: Annotated[bool, typer.Option("--release", help="Give up the reservation of an earlier yes.")] = False,
    renew: Annotated[bool, typer.Option("--renew", help="Extend your own reservation for this node.")] = False,
    allow_under_min_isr: Annotated[
        bool, typer.Option("--allow-under-min-isr", help="Let topics that need all replicas refuse writes meanwhile.")
    ] = False,
) -> int:
    """Check whether a node, or a whole machine, may go offline now, as for a restart. Exit code 10 if not.

    It may not if partitions would lose their last in-sync replicas, if the voters would lose their majority, if the
    other nodes cannot reach each other or need it for a repair, while its partitions are moving, or while the cluster
    has no controller.

    A yes is a reservation: no other node gets one until this node has restarted and is in sync. Stop it within 5
    minutes, or ask again with --renew. --dry-run reserves nothing.

    For a node of an older version, it also says if the cluster has nodes that are too old to run beside this one.

    \b
    Example: penstock cluster restart-check 2 && ssh node2 systemctl restart penstock
    """
    target = node_or_machine(node, machine)
    if release and (settings.dry_run or renew):
        raise typer.BadParameter(f"{'--renew' if renew else '--dry-run'} does not apply to --release")
    options = {"reserve": not settings.dry_run, "renew": renew, "allow_under_min_isr": allow_under_min_isr}

    async def give_up(admin: Admin) -> int:
        released = await admin.release_downtime(node or 0, machine=machine or "")
        subject = f"node {target}" if isinstance(target, int) else f"machine {target}"
        show(
            settings, {"released": released}, f"{subject} {'has given up its' if released else 'holds no'} reservation"
        )
        return EXIT_OK

    async def once(admin: Admin) -> int:
        names: dict[str, Any]
        # This is asked first, so that no failure leaves a reservation behind.
        notes = upgrade_notes(await admin.list_brokers(), target)
        if isinstance(target, int):
            check = await admin.check_downtime(target, **options)
            subject, names = f"node {target}", {"node_id": target}
        else:
            check = await admin.check_machine_downtime(target, **options)
            node_ids = list(check.machine_nodes)
            subject, names = f"machine {target} with nodes {node_ids}", {"machine": target, "node_ids": node_ids}
        lines = [f"{subject} {'should stay up:' if check.objections else 'may go offline'}"]
        lines += [f"  {text}" for text in check.objections]
        if check.reserved_ms:
            lines.append(f"stop it within {check.reserved_ms // 1000} s; the other nodes have to wait for its restart")
        if check.single_replicas:
            lines.append(f"unavailable meanwhile, as they have one replica: {', '.join(check.single_replicas)}")
        if check.under_min_isr and allow_under_min_isr:
            lines.append(f"refusing writes meanwhile, as they need all replicas: {', '.join(check.under_min_isr)}")
        if notes:
            lines += [HEADING, *(f"  {note}" for note in notes)]
        document = {
            **names,
            **({"after_upgrade": notes} if notes else {}),
            **({"under_min_isr": list(check.under_min_isr)} if check.under_min_isr else {}),
            "may_go_offline": not check.objections,
            "objections": list(check.objections),
            "single_replicas": list(check.single_replicas),
            "reserved_ms": check.reserved_ms,
            "caveat": check.caveat or None,
        }
        show(settings, document, *lines)
        return EXIT_UNHEALTHY if check.objections else EXIT_OK

    return ask(settings, give_up if release else once)


def broker_document(broker: BrokerDescription) -> dict[str, Any]:
    """Return a broker as a JSON object."""
    return asdict(broker)


def brokers_table(brokers: tuple[BrokerDescription, ...], controller: int | None) -> OutputTable:
    """Return a table with a row for each broker."""
    rows = [
        (
            broker.node_id,
            address_text(broker.host, broker.port),
            broker.rack or None,
            "fenced" if broker.fenced else "draining" if broker.draining else "serving",
            "controller" if broker.node_id == controller else "voter" if broker.voter else "observer",
            broker.durability,
            broker.version,
        )
        for broker in brokers
    ]
    return OutputTable(("node", "address", "rack", "state", "role", "durability", "version"), rows)


def with_commits(table: OutputTable, brokers: Iterable[BrokerDescription]) -> OutputTable:
    """Add the git commit to a table with a row for each broker. It goes last, as scripts count the columns."""
    rows = [(*row, broker.commit) for row, broker in zip(table.rows, brokers, strict=True)]
    return OutputTable((*table.columns, "commit"), rows)


def with_machines(table: OutputTable, brokers: tuple[BrokerDescription, ...]) -> OutputTable:
    """Add the machine to a table with a row for each broker, if any names one."""
    if not any(broker.machine for broker in brokers):
        return table
    rows = [(*row, broker.machine or None) for row, broker in zip(table.rows, brokers, strict=True)]
    return OutputTable((*table.columns, "machine"), rows)


def with_listeners(table: OutputTable, brokers: tuple[BrokerDescription, ...]) -> OutputTable:
    """Add a column for each address of the named listeners to a table with a row for each broker."""
    cells = [
        {
            f"{one.name}{suffix}": address
            for one in broker.listeners
            for suffix, address in ((".client", one.address), (".kafka", one.kafka_address))
            if address
        }
        for broker in brokers
    ]
    columns = sorted({column for own in cells for column in own})
    rows = [(*row, *map(own.get, columns)) for row, own in zip(table.rows, cells, strict=True)]
    return OutputTable((*table.columns, *columns), rows)


def _verified_lines(report: HealthReport) -> list[str]:
    """Return the line that says when all objects of the tiers were last read, if a backup has reported."""
    if report.tiers_verified_ms:
        return [f"tiers: all objects have been read since {time_text(report.tiers_verified_ms)}"]
    if report.tiers_verify_began_ms:
        return [
            f"tiers: the first pass through all objects is under way since {time_text(report.tiers_verify_began_ms)}"
        ]
    return [] if report.tiers_verified_ms is None else ["tiers: no pass through all objects has begun"]


def _health_document(report: HealthReport) -> dict[str, Any]:
    times = {"tiers_verified_ms": report.tiers_verified_ms, "tiers_verify_began_ms": report.tiers_verify_began_ms}
    return {
        "healthy": report.healthy,
        "problems": [_problem_document(one) for one in report.problems],
        "warnings": [_problem_document(one) for one in report.warnings],
        "metadata_version": report.metadata_version,
        **({} if report.tiers_verified_ms is None else times),
    }


def _each(problems: Iterable[HealthProblem]) -> OutputTable:
    """Return a table for programs, with a row for each problem. Similar problems are not merged."""
    return OutputTable(("reason", "message"), [(one.reason, one.message) for one in problems])


def _problem_document(problem: HealthProblem) -> dict[str, Any]:
    advice = dev_advice(problem) or advice_for(problem)
    advice_fields = {} if advice is None else advice._asdict()
    age = {"age_ms": problem.age_ms, "is_older": problem.is_older}
    return {
        "reason": problem.reason,
        "message": problem.message,
        "metadata": dict(problem.metadata),
        **age,
        **advice_fields,
    }


def _cluster_document(cluster: ClusterDescription) -> dict[str, Any]:
    return {
        "cluster_id": cluster.cluster_id,
        "metadata_version": cluster.metadata_version,
        "controller": cluster.controller,
        "feature_level": cluster.feature_level,
        "brokers": [broker_document(broker) for broker in cluster.brokers],
        "topics": [{"name": topic.name, "partitions": len(topic.partitions)} for topic in cluster.topics],
    }


# ---- `penstock cluster voters`, `add-voter` and `remove-voter`: the nodes that replicate the metadata.

Node = Annotated[int, typer.Argument(metavar="NODE", min=1, help="Id of the node.", show_default=False)]
WaitForVoters = Annotated[bool, typer.Option("--wait", help="Wait until the change is complete.")]
NAMED_TOPICS = 3
"""The most topics that are named as surviving less than the voters."""


def voters(settings: Settings) -> int:
    """Show the voters, which replicate the metadata, how many of them may fail, and which topics survive less.

    \b
    Example: penstock cluster voters
    """

    async def once(admin: Admin) -> int:
        _show(settings, await admin.describe_cluster())
        return EXIT_OK

    return ask(settings, once)


def add_voter(settings: Settings, node: Node, wait: WaitForVoters = False) -> int:
    """Make a running node a voter. There are at most 5, and an odd number is best.

    Your topics keep their replicas, so it names those that survive fewer failures than the voters.

    The cluster goes on with the change when this command has ended.

    \b
    Example: penstock cluster add-voter 4 --wait
    """

    async def once(admin: Admin) -> int:
        await admin.add_voter(node, validate_only=settings.dry_run)
        return await _show_voter_change(settings, admin, VoterChange(node, voter=True), wait=wait)

    return ask(settings, once)


def remove_voter(settings: Settings, node: Node, wait: WaitForVoters = False) -> int:
    """Remove a node from the voters. The node keeps its partitions, and may be down.

    If two voters are left, the whole cluster stops as soon as one of them does. So on a terminal it asks before that.

    The cluster goes on with the change when this command has ended.

    \b
    Example: penstock cluster remove-voter 2 --wait
    """

    async def once(admin: Admin) -> int:
        _warn_of_two(settings, await admin.describe_cluster(), node)
        await admin.remove_voter(node, validate_only=settings.dry_run)
        return await _show_voter_change(settings, admin, VoterChange(node, voter=False), wait=wait)

    return ask(settings, once)


def _warn_of_two(settings: Settings, cluster: ClusterDescription, node: int) -> None:
    """Warn of the risk of two voters. Scripts are not asked, because replacing a lost voter begins with its removal."""
    remaining = [broker.node_id for broker in cluster.brokers if broker.voter and broker.node_id != node]
    if len(remaining) != 2 or len(remaining) == sum(broker.voter for broker in cluster.brokers):
        return
    text = f"Voters {remaining} are left: the whole cluster stops if one of them does. Add another voter soon."
    say(text)
    if not settings.dry_run:
        confirm_on_terminal(settings, f"Remove voter {node}?")


async def _show_voter_change(settings: Settings, admin: Admin, change: VoterChange, *, wait: bool) -> int:
    """Show what the voters are after the change, or while it is in progress."""
    cluster = await admin.describe_cluster()
    was_down = False
    while wait and not settings.dry_run and cluster.voter_change == change:
        is_down = change.voter and any(one.fenced for one in cluster.brokers if one.node_id == change.node_id)
        if is_down and not was_down:
            say(f"node {change.node_id} is down: start it, or use `penstock cluster remove-voter {change.node_id}`")
        was_down = is_down
        await asyncio.sleep(POLL_S)
        try:
            cluster = await admin.describe_cluster()
        except UnavailableError:
            continue
    _show(settings, cluster, change)
    is_accepted = settings.dry_run or cluster.voter_change == change
    return EXIT_OK if is_accepted or _is_voter(cluster, change.node_id) == change.voter else EXIT_FAILED


def _is_voter(cluster: ClusterDescription, node_id: int) -> bool:
    return any(broker.voter for broker in cluster.brokers if broker.node_id == node_id)


def _show(settings: Settings, cluster: ClusterDescription, requested: VoterChange | None = None) -> None:
    """Show the voters. The state of a requested change comes first, because the list may not reflect it yet."""
    dry_run_change = requested if settings.dry_run else None
    voter_nodes = [broker for broker in cluster.brokers if broker.voter]
    rows = [
        (
            one.node_id,
            address_text(one.host, one.port),
            "fenced" if one.fenced else "serving",
            "controller" if one.node_id == cluster.controller else None,
            one.version,
            one.commit,
        )
        for one in voter_nodes
    ]
    survives = (len(voter_nodes) - 1) // 2
    of_topics = {topic.name: _spare_replicas(topic) for topic in cluster.topics}
    lines = _survival_lines(len(voter_nodes), survives, of_topics)
    if cluster.voter_change is not None and cluster.voter_change != requested:
        lines.append(f"{_text(cluster.voter_change)}; `penstock cluster voters` shows when it is done")
    result = [] if requested is None else [_result(cluster, requested, dry_run=settings.dry_run)]
    document = {
        "voters": [
            {"node_id": one.node_id, "fenced": one.fenced, "version": one.version, "commit": one.commit}
            for one in voter_nodes
        ],
        "controller": cluster.controller,
        "survives": survives,
        "topics_survive": min(of_topics.values(), default=None),
        "changing": _document(cluster.voter_change),
        **({"dry_run": _document(dry_run_change)} if dry_run_change is not None else {}),
    }
    show(
        settings,
        document,
        *result,
        OutputTable(("node", "address", "state", "role", "version", "commit"), rows),
        *lines,
    )


def _spare_replicas(topic: TopicDescription) -> int:
    """Return how many nodes may fail before a partition of the topic refuses writes. Unfinished moves add nothing."""
    replicas = min(
        min(len(one.replicas) - len(one.adding), len(one.target or one.replicas)) for one in topic.partitions
    )
    return max(0, replicas - topic.config.min_insync_replicas)


def _survival_lines(voter_count: int, survives: int, of_topics: Mapping[str, int]) -> list[str]:
    """Return the loss of how many nodes the metadata survives, and which topics survive less."""
    head = f"{voter_count} voter{'s' * (voter_count != 1)}"
    weaker = sorted((spare, name.startswith("__"), name) for name, spare in of_topics.items() if spare < survives)
    if not weaker:
        return [f"{head}: the cluster survives the loss of {survives}"]
    names = ", ".join(f"{name} ({spare})" for spare, _, name in weaker[:NAMED_TOPICS])
    more = f" and {len(weaker) - NAMED_TOPICS} more" * (len(weaker) > NAMED_TOPICS)
    lines = [f"{head}: the metadata survives the loss of {survives}, but these topics survive fewer: {names}{more}"]
    if not all(is_internal for _, is_internal, _ in weaker):
        lines.append(
            f"for {survives}, use `penstock topic alter TOPIC --replication-factor {2 * survives + 1} --wait`, "
            f"then `penstock topic alter TOPIC --config min_insync_replicas={survives + 1}`"
        )
    return lines


def _result(cluster: ClusterDescription, requested: VoterChange, *, dry_run: bool) -> str:
    node = f"node {requested.node_id}"
    if cluster.voter_change == requested:
        doing = "becoming a voter" if requested.voter else "giving up its vote"
        return f"{node} is {doing}; `penstock cluster voters` shows when it is done. Until then the voters are:"
    is_voter = _is_voter(cluster, requested.node_id)
    state = f"{node} is {'a' if is_voter else 'no'} voter"
    if is_voter == requested.voter:
        return f"{state} {'already' if dry_run else 'now'}"
    if dry_run:
        return f"{_text(requested)} without --dry-run. The voters are still:"
    return f"{state}: the change was turned back{', or the node may not vote yet' * requested.voter}"


def _text(change: VoterChange) -> str:
    return f"node {change.node_id} {'becomes a voter' if change.voter else 'stops being a voter'}"


def _document(change: VoterChange | None) -> dict[str, Any] | None:
    return None if change is None else {"node_id": change.node_id, "voter": change.voter}


def register_voter_commands(app: typer.Typer) -> None:
    """Add the commands to `penstock cluster`."""
    command(app, "voters", "bootstrap", "timeout", "watch")(voters)
    command(app, "add-voter", "bootstrap", "timeout", "dry_run")(add_voter)
    command(app, "remove-voter", "bootstrap", "timeout", "dry_run", "yes")(remove_voter)


register_voter_commands(app)

"""`penstock topic`: create, list, describe, alter, delete topics."""

import asyncio
import sys
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import typer

from penstock.cli.common.arguments import (
    Name,
    Names,
    TopicOption,
    TopicsOption,
    confirm,
    confirm_if_typed,
    delete_each,
    each,
    finish,
    one_topic,
    with_errors,
)
from penstock.cli.common.move_goals import ReplicationFactor, reach
from penstock.cli.common.output import EXIT_OK, OutputTable, ask, say, show
from penstock.cli.common.partition_logs import PartitionLogSizes
from penstock.cli.common.reassignments import Wait
from penstock.cli.common.terminal import terminal
from penstock.cli.settings import Format, Settings, command
from penstock.cli.topics.deletions import DeletionEstimate, DeletionWarning
from penstock.cli.topics.readers import AffectedReaders, RecordDeletion, affected_by
from penstock.client import (
    Admin,
    BrokerDescription,
    PartitionDescription,
    PenstockError,
    TopicConfig,
    TopicDescription,
    TopicExistsError,
    UnknownTopicError,
)
from penstock.protocol.mirror_setting import MirrorSetting
from penstock.protocol.printable import printable
from penstock.protocol.setting_text import value_text
from penstock.protocol.topic_settings import no_spare_replica
from penstock.protocol.wording import counted
lazy from penstock.cli.topics.keys import KeyRemappingWarning, moved_keys

# ---- Says which nodes lack replicas of a topic, and why: for `topic create`, `add-partitions` and `describe`.

type Cause = Literal["down", "full", "no-leader", "catching-up"]


@dataclass(frozen=True, slots=True)
class MissingReplicas:
    """The replicas of a topic that are not in sync on one node."""

    node_id: int
    partitions: tuple[int, ...]
    down: bool
    cause: Cause | None = "catching-up"
    """None if the state of the node is not known."""
    without_leader: int = 0
    """How many of the partitions have no leader to copy from."""

    def document(self) -> dict[str, Any]:
        """Return the missing replicas as a JSON object."""
        return {"node_id": self.node_id, "partitions": list(self.partitions), "down": self.down, "cause": self.cause}

    def line(self) -> str:
        """Return the missing replicas as a line of text."""
        node, count = f"node {self.node_id}", counted(len(self.partitions), "partition", commas=False)
        if self.down:
            return f"{node} is down: {count} will have a replica there as soon as it is back"
        if self.cause == "full":
            return f"{node} is full: {count} will have a replica there as soon as it has space"
        if self.cause == "no-leader":
            return f"{node} cannot catch up with {count} without a leader"
        if self.cause is None:
            return f"{node} is not in sync with {count}; `penstock cluster health` says why"
        waiting = self.without_leader
        more = f", and {waiting} more {'has' if waiting == 1 else 'have'} no leader" if waiting else ""
        behind = counted(len(self.partitions) - waiting, "partition", commas=False)
        return f"{node} runs, but is behind in {behind}{more}; if that lasts, `penstock cluster health` says why"


async def missing_replicas(admin: Admin, topics: Sequence[TopicDescription]) -> dict[bytes, list[MissingReplicas]]:
    """Return the replicas that are out of sync, by topic id and sorted by node. If there are none, no call is made."""
    behind_by_topic = {topic.topic_id: _behind(topic) for topic in topics}
    if not any(behind_by_topic.values()):
        return {topic_id: [] for topic_id in behind_by_topic}
    brokers = await _brokers(admin)
    return {
        topic_id: [_missing_on_node(node, brokers.get(node), behind[node]) for node in sorted(behind)]
        for topic_id, behind in behind_by_topic.items()
    }


def _missing_on_node(
    node_id: int, broker: BrokerDescription | None, behind: Sequence[PartitionDescription]
) -> MissingReplicas:
    without_leader = sum(one.leader is None for one in behind)
    cause = None if broker is None else _cause(broker, has_leader=without_leader < len(behind))
    return MissingReplicas(node_id, tuple(one.partition for one in behind), cause == "down", cause, without_leader)


def _cause(broker: BrokerDescription, *, has_leader: bool) -> Cause:
    if broker.fenced:
        return "down"
    if broker.store_state == "full":
        return "full"
    return "catching-up" if has_leader else "no-leader"


def _behind(topic: TopicDescription) -> dict[int, list[PartitionDescription]]:
    behind: dict[int, list[PartitionDescription]] = {}
    for one in topic.partitions:
        for node in set(one.replicas).difference(one.isr):
            behind.setdefault(node, []).append(one)
    return behind


async def _brokers(admin: Admin) -> Mapping[int, BrokerDescription]:
    try:
        return {broker.node_id: broker for broker in await admin.list_brokers()}
    except PenstockError:  # the topic itself is known: show it without the state of its nodes
        return {}


# ---- The commands.

SETTINGS_WIDTH = 120
"""Width of the lines with a topic's settings."""

app = typer.Typer(help="Create, inspect, change and delete topics.", no_args_is_help=True, rich_markup_mode=None)

Config = Annotated[
    list[str] | None,
    typer.Option("--config", metavar="KEY=VALUE", help="A setting, for example min_insync_replicas=2. Repeatable."),
]


def parse_config(pairs: Sequence[str] | None) -> dict[str, str]:
    """Parse KEY=VALUE pairs. The value may contain equals signs."""
    config = {}
    for pair in pairs or ():
        key, separator, value = pair.partition("=")
        if not separator or not key:
            raise typer.BadParameter(f"{pair!r} is not KEY=VALUE", param_hint="--config")
        config[key] = value
    return config


def parse_assignments(text: str | None) -> list[list[int]] | None:
    """Parse Kafka's format, for example 1:2:3,2:3:1: replicas are separated by ":", partitions by ","."""
    if text is None:
        return None
    try:
        return [[int(replica) for replica in partition.split(":")] for partition in text.split(",")]
    except ValueError as error:
        raise typer.BadParameter(f"{text!r} is not like 1:2:3,2:3:1", param_hint="--replica-assignment") from error


@command(app, "create", "bootstrap", "timeout", "dry_run")
def create(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    topic: TopicOption = None,
    partitions: Annotated[
        int | None, typer.Option(min=1, help="Number of partitions. Default: the cluster's, or 1.")
    ] = None,
    replication_factor: Annotated[
        int | None, typer.Option(min=1, help="Copies of each partition. Default: the cluster's, or up to 3.")
    ] = None,
    config: Config = None,
    replica_assignment: Annotated[
        str | None, typer.Option(metavar="1:2:3,2:3:1", help="Nodes of each partition, the preferred leader first.")
    ] = None,
    if_not_exists: Annotated[bool, typer.Option("--if-not-exists", help="Succeed if the topic exists.")] = False,
) -> int:
    """Create a topic.

    \b
    Example: penstock topic create orders --partitions 3 --config min_insync_replicas=2
    """
    topic_name = one_topic(name, topic)
    values, assignments = parse_config(config), parse_assignments(replica_assignment)

    async def once(admin: Admin) -> int:
        try:
            created = await admin.create_topic(
                topic_name, partitions, replication_factor, values, assignments, validate_only=settings.dry_run
            )
        except TopicExistsError:
            if not if_not_exists:
                raise
            created = await admin.describe_topic(topic_name)
            _show_changed(settings, created, "already exists", dry="already exists")
            return EXIT_OK
        missing = await _missing(admin, created)
        _show_changed(settings, created, "created", dry="could be created", missing=missing, with_retention=True)
        return EXIT_OK

    return ask(settings, once)


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
    settings: Settings,
    include_internal: Annotated[bool, typer.Option("--include-internal", help="Include internal topics.")] = False,
) -> int:
    """List the topics.

    stored_bytes is the size of all replicas on the nodes' disks, as it counts for a quota. A dash means that no replica
    of some partition answers.

    \b
    Example: penstock topic list --format tsv
    """

    async def once(admin: Admin) -> int:
        topics = await admin.list_topics(include_internal=include_internal)
        sizes, table = await admin.stored_bytes(topics), _topics_table(topics)
        documents = [{**topic_document(topic), "stored_bytes": sizes.get(topic.name)} for topic in topics]
        rows = [(*row, sizes.get(topic.name)) for topic, row in zip(topics, table.rows, strict=True)]
        show(settings, {"topics": documents}, OutputTable((*table.columns, "stored_bytes"), rows))
        return EXIT_OK

    return ask(settings, once)


@command(app, "describe", "bootstrap", "timeout", "watch")
def describe(
    settings: Settings,
    names: Names = None,
    topic: TopicsOption = None,
    offsets: Annotated[bool, typer.Option("--offsets", help="Show the start and end offsets.")] = False,
    replicas: Annotated[bool, typer.Option("--replicas", help="Show the log of each replica.")] = False,
) -> int:
    """Show topics with their settings, partitions and sizes. Default: all topics.

    Records and bytes are those of the leader's log. A dash means that the leader does not answer.

    \b
    Example: penstock topic describe orders --offsets
    """
    wanted = [*(names or ()), *(topic or ())]

    async def once(admin: Admin) -> int:
        topics: list[TopicDescription] = []

        async def add(name: str) -> None:
            topics.append(await admin.describe_topic(name))

        errors = await each(wanted, add)
        if not wanted:
            topics.extend(await admin.list_topics())
        bounds = {one.name: await _offsets(admin, one) for one in topics} if offsets else {}
        sizes = await PartitionLogSizes.of(admin, topics, all_replicas=replicas)
        missing = await missing_replicas(admin, topics)
        documents = [
            {
                **_described(one, bounds.get(one.name), sizes, replicas=replicas),
                "missing_replicas": [lack.document() for lack in missing[one.topic_id]],
            }
            for one in topics
        ]
        parts: list[OutputTable | str] = []
        for one in topics:
            parts += _topic_parts(one, bounds.get(one.name), sizes)
            parts += [f"  {_default_retention_line(one)}"] if one.default_retention else []
            parts += [f"  {_mirror_line(one.config.mirror)}"] if one.config.mirror else []
            parts += [f"  {lack.line()}" for lack in missing[one.topic_id]]
            kept = [log for at in one.partitions if (log := sizes.of_leader(one, at)) and log.kept_for]
            parts += [f"  partition {log.partition} is kept {printable(log.kept_for)}" for log in kept]
            parts += [f"  {line}" for line in sizes.tier_lines(one)]
            parts += [sizes.replica_table(one)] if replicas else []
        show(settings, with_errors({"topics": documents}, errors), *parts)
        return finish(settings, errors)

    return ask(settings, once)


@command(app, "alter", "bootstrap", "timeout", "dry_run", "yes")
def alter(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    topic: TopicOption = None,
    config: Config = None,
    reset: Annotated[
        list[str] | None,
        typer.Option("--reset", "--delete-config", metavar="KEY", help="Reset a setting to its default. Repeatable."),
    ] = None,
    replication_factor: Annotated[
        int | None, typer.Option(min=1, help="New number of copies of each partition. New ones are copied meanwhile.")
    ] = None,
    wait: Wait = False,
) -> int:
    """Change settings of a topic, or its replication factor.

    If the new settings delete records, it says how many at most, and which groups and queues would lose some.
    It asks if you have typed it. A script needs --yes, unless the topic's groups and queues have read them all.
    An uncompacted topic with key_index always needs it, also for records that expire only later.

    \b
    Examples:
      penstock topic alter orders --config retention_ms=86400000 --reset retention_bytes
      penstock topic alter orders --replication-factor 3 --wait
    """
    topic_name, values = one_topic(name, topic), parse_config(config)
    changes_settings = bool(values or reset)
    if not changes_settings and replication_factor is None:
        raise typer.BadParameter("nothing to change: give --config, --reset or --replication-factor")
    if changes_settings and replication_factor is not None:
        raise typer.BadParameter("change settings and --replication-factor with two commands")

    async def once(admin: Admin) -> int:
        if replication_factor is not None:
            goal = ReplicationFactor(await admin.describe_topic(topic_name), replication_factor)
            if not settings.dry_run:
                await goal.confirm(admin)
            return await reach(settings, admin, goal, wait=wait)
        changed = await admin.alter_topic(topic_name, values, reset=reset or (), validate_only=True)
        deleted, danger = await _warn_of_deletions(settings, admin, changed)
        if not settings.dry_run:
            if danger:
                confirm(settings, f"{danger} would be deleted for good. Change the settings?")
            elif deleted is not None:
                confirm_if_typed(settings, "Deleted records do not come back. Change the settings?")
            changed = await admin.alter_topic(topic_name, values, reset=reset or ())
        _show_changed(settings, changed, "changed", dry="could be changed", more=deleted)
        return EXIT_OK

    return ask(settings, once)


@command(app, "add-partitions", "bootstrap", "timeout", "dry_run", "yes")
def add_partitions(
    settings: Settings,
    partitions: Annotated[int, typer.Option(min=1, help="The new number of partitions, higher than now.")],
    name: Name = None,
    topic: TopicOption = None,
) -> int:
    """Add partitions to a topic. If its records have keys, this breaks their order, so it needs a confirmation.

    --dry-run says which share of the keys would go to another partition. `penstock topic copy` keeps their order.

    \b
    Example: penstock topic add-partitions orders --partitions 6
    """
    topic_name = one_topic(name, topic)

    async def once(admin: Admin) -> int:
        present = await admin.describe_topic(topic_name)
        changed = await admin.add_partitions(topic_name, partitions, validate_only=True)
        moved = None if settings.yes else await moved_keys(settings, admin, present, partitions)
        if not settings.dry_run:
            if moved is not None:
                _confirm_moved(settings, moved)
            changed = await admin.add_partitions(topic_name, partitions)
        missing = await _missing(admin, changed)
        _show_changed(settings, changed, "extended", dry="could be extended", more=moved, missing=missing)
        return EXIT_OK

    return ask(settings, once)


@command(app, "delete", "bootstrap", "timeout", "dry_run", "yes")
def delete(
    settings: Settings,
    names: Names = None,
    topic: TopicsOption = None,
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Ignore topics that do not exist.")] = False,
) -> int:
    """Delete topics with all their records.

    It first names the groups and queues that would lose something.

    \b
    Example: penstock topic delete orders --yes
    """
    wanted = [*(names or ()), *(topic or ())]
    if not wanted:
        raise typer.BadParameter("name the topics to delete")
    affected = AffectedReaders()
    if settings.dry_run or settings.yes or sys.stdin.isatty():  # otherwise `confirm` refuses, and needs no cluster
        affected = asyncio.run(_affected_by_deleting(settings, wanted))
        affected.warn(settings)
    if not settings.dry_run:
        confirm(settings, f"Delete {', '.join(wanted)} with all records?")

    async def once(admin: Admin) -> int:
        _, errors = await delete_each(
            settings,
            wanted,
            lambda name: admin.delete_topic(name, validate_only=settings.dry_run),
            ignored=(UnknownTopicError,) if if_exists else (),
            label=lambda name: f"topic {name}",
            more=affected.document,
        )
        return finish(settings, errors)

    return ask(settings, once)


async def _affected_by_deleting(settings: Settings, topics: Sequence[str]) -> AffectedReaders:
    async with settings.admin() as admin:
        return await affected_by(settings, admin, dict.fromkeys(topics, RecordDeletion(whole_topic=True)))


async def _warn_of_deletions(
    settings: Settings, admin: Admin, planned: TopicDescription
) -> tuple[DeletionWarning | None, str]:
    """Say what new settings delete. Return that, and the words for those records that may still be needed, if any."""
    estimate = await DeletionEstimate.of(admin, planned)
    if (warning := estimate.warning) is None:
        return None, ""
    if not settings.dry_run or settings.format is Format.TSV:
        say(warning.text)
    affected = await affected_by(settings, admin, {planned.name: estimate.records})
    affected.warn(settings)
    if affected.unknown:
        may_be_unread = bool(affected.losses) or estimate.deletes_any or estimate.has_finishable
    else:
        may_be_unread = bool(affected.losses) or (estimate.deletes_any and planned.name not in affected.read_topics)
    danger = "Records of the keys' histories" * estimate.deletes_events or "Records that may be unread" * may_be_unread
    return warning._replace(document=warning.document | affected.document), danger


def _confirm_moved(settings: Settings, moved: KeyRemappingWarning) -> None:
    question = "Add the partitions nevertheless?"
    if sys.stdin.isatty():
        say(textwrap.fill(moved.text, terminal()[0], break_on_hyphens=False))
        confirm(settings, question)
    else:
        confirm(settings, f"{moved.text} {question}")


def topic_document(topic: TopicDescription, bounds: Mapping[int, tuple[int, int]] | None = None) -> dict[str, Any]:
    """Return a topic as a JSON object. `bounds` has the start and end offset of each partition."""
    partitions = []
    for one in topic.partitions:
        fields: dict[str, Any] = {"partition": one.partition, "leader": one.leader, "leader_epoch": one.leader_epoch}
        fields |= {"replicas": list(one.replicas), "isr": list(one.isr), "elr": list(one.elr)}
        if bounds is not None:
            first, end = bounds.get(one.partition, (None, None))
            fields |= {"log_start_offset": first, "end_offset": end}
        partitions.append(fields)
    return {
        "name": topic.name,
        "topic_id": topic.topic_id.hex(),
        "replication_factor": topic.replication_factor,
        "config": config_document(topic.config),
        **({"default_retention": list(topic.default_retention.settings)} if topic.default_retention else {}),
        "partitions": partitions,
    }


def config_document(config: TopicConfig) -> dict[str, Any]:
    """Return a topic's settings by name."""
    return {name: getattr(config, name) for name in TopicConfig.__dataclass_fields__}


def _described(
    topic: TopicDescription, bounds: Mapping[int, tuple[int, int]] | None, sizes: PartitionLogSizes, *, replicas: bool
) -> dict[str, Any]:
    document = topic_document(topic, bounds)
    for fields, partition in zip(document["partitions"], topic.partitions, strict=True):
        fields.update(sizes.fields(topic, partition, replicas=replicas))
    records, size = sizes.totals(topic)
    return {**document, "size_bytes": size, "record_count": records, **sizes.tier_fields(topic)}


async def _offsets(admin: Admin, topic: TopicDescription) -> dict[int, tuple[int, int]]:
    first = {one.partition: one.offset for one in await admin.list_offsets(topic.name, "earliest")}
    latest = await admin.list_offsets(topic.name, "latest", isolation="read_uncommitted")
    end = {one.partition: one.offset for one in latest}
    return {partition: (first[partition], end[partition]) for partition in first.keys() & end.keys()}


def _topics_table(topics: Sequence[TopicDescription]) -> OutputTable:
    rows = [
        (
            topic.name,
            len(topic.partitions),
            topic.replication_factor,
            topic.config.min_insync_replicas,
            sum(one.leader is None for one in topic.partitions),
            sum(len(one.isr) < len(one.replicas) for one in topic.partitions),
        )
        for topic in topics
    ]
    return OutputTable(("topic", "partitions", "replicas", "min_insync", "offline", "under_replicated"), rows)


def _mirror_line(mirror: str) -> str:
    setting = MirrorSetting.parse(mirror)
    source = f"a mirror of {setting.origin.topic!r} in cluster {setting.origin.cluster_id!r}"
    if setting.is_closing:
        return f"{source}, which is being promoted; if that was interrupted, run `penstock mirror promote` again"
    return f"{source}: producers are refused until `penstock mirror promote`; `penstock mirror status` shows its lag"


def _topic_parts(
    topic: TopicDescription, bounds: Mapping[int, tuple[int, int]] | None, sizes: PartitionLogSizes
) -> list[OutputTable | str]:
    settings = "  ".join(
        f"{name}={printable(value_text(value))}"
        for name, value in config_document(topic.config).items()
        if value != "" and name != "mirror"
    )
    columns: tuple[str, ...] = ("topic", "partition", "leader", "epoch", "replicas", "isr", "elr", "records", "bytes")
    rows: list[list[str | int | None]] = []
    for one in topic.partitions:
        nodes = [",".join(map(str, ids)) or None for ids in (one.replicas, one.isr, one.elr)]
        log = sizes.of_leader(topic, one)
        stats = (None, None) if log is None else (log.record_count, log.size_bytes)
        rows.append([topic.name, one.partition, one.leader, one.leader_epoch, *nodes, *stats])
        if bounds is not None:
            rows[-1].extend(bounds.get(one.partition, (None, None)))
    if bounds is not None:
        columns += ("start", "end")
    lines = textwrap.wrap(settings, SETTINGS_WIDTH, initial_indent="  ", subsequent_indent="  ")
    records, size = ("-" if total is None else total for total in sizes.totals(topic))
    return [
        f"{topic.name}  {topic.topic_id.hex()}  records {records}  bytes {size}",
        *lines,
        OutputTable(columns, rows),
    ]


async def _missing(admin: Admin, topic: TopicDescription) -> list[MissingReplicas]:
    return (await missing_replicas(admin, [topic]))[topic.topic_id]


def _default_retention_line(topic: TopicDescription) -> str:
    config = config_document(topic.config)
    limits = " and ".join(f"{name}={value_text(config[name])}" for name in topic.default_retention.settings)
    return f"{limits} by the cluster's default: old records are deleted, unless a queue still needs them"


def _show_changed(  # noqa: PLR0913  the parts of the output
    settings: Settings,
    topic: TopicDescription,
    done: str,
    *,
    dry: str,
    more: KeyRemappingWarning | DeletionWarning | None = None,
    missing: Sequence[MissingReplicas] = (),
    with_retention: bool = False,
) -> None:
    verb = dry if settings.dry_run else done
    count = len(topic.partitions)
    line = f"topic {topic.name} {verb}: {count} partition{'s' * (count != 1)}, {topic.replication_factor} replicas"
    document = {"topic": topic_document(topic), "dry_run": settings.dry_run}
    if with_retention and topic.default_retention:
        line += f"\n{_default_retention_line(topic)}"
    if missing:
        document["missing_replicas"] = [one.document() for one in missing]
        line = "\n".join([line, *(one.line() for one in missing)])
    if warning := no_spare_replica(topic.name, topic.replication_factor, topic.config.min_insync_replicas):
        say(f"penstock: warning: {warning}, and `penstock cluster restart-check` allows no restart")
    if more is not None:
        document |= more.document
        line += f"\n{more.text}" if settings.dry_run else ""
    show(settings, document, _topics_table([topic]) if settings.format is Format.TSV else line)

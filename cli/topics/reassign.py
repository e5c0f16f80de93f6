"""`penstock topic reassign`, `reassignments` and `elect-leaders`: move replicas and leaders between nodes."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated

import typer

from penstock.cli.common.arguments import Name, Names, TopicOption, TopicsOption, one_topic
from penstock.cli.common.move_goals import ChosenNodes, reach
from penstock.cli.common.output import EXIT_OK, OutputTable, ask, show
from penstock.cli.common.reassignments import (
    Wait,
    finish,
    hindered,
    nodes,
    progress_text,
    refusals,
    throttle_text,
    until_moved,
)
from penstock.cli.settings import Settings, command
from penstock.client import Admin, InvalidRequestError, TopicPartition

Partitions = Annotated[list[int] | None, typer.Option(min=0, help="Only this partition. Repeatable. Default: all.")]


def reassign(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name = None,
    topic: TopicOption = None,
    to: Annotated[
        str | None, typer.Option(metavar="NODE,...", help="The nodes that are to have the partitions.")
    ] = None,
    partition: Partitions = None,
    cancel: Annotated[bool, typer.Option("--cancel", help="Turn back moves that are not complete.")] = False,
    wait: Wait = False,
) -> int:
    """Move partitions of a topic to other nodes while they are used.

    With one --partition, the first node is its preferred leader. Otherwise the leaders are spread over the nodes. The
    number of nodes becomes the replication factor. The cluster goes on with the moves when this command has ended.

    \b
    Examples:
      penstock topic reassign orders --to 1,2,4 --wait
      penstock topic reassign orders --partition 0 --to 4,1,2
      penstock topic reassign orders --cancel
    """
    topic_name = one_topic(name, topic)
    if (to is None) != cancel:
        raise typer.BadParameter("give either --to or --cancel")
    target = _node_ids(to or "")

    async def once(admin: Admin) -> int:
        described, chosen = await admin.describe_topic(topic_name), sorted(set(partition or ()))
        if not cancel:
            return await reach(settings, admin, ChosenNodes(described, target, chosen), wait=wait)
        indexes = chosen or [one.partition for one in described.partitions if one.target]
        names = [TopicPartition(topic_name, index) for index in indexes]
        return await _cancel(settings, admin, names, wait=wait, named=bool(chosen))

    return ask(settings, once)


def _node_ids(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(node) for node in text.split(",") if text)
    except ValueError as error:
        raise typer.BadParameter(f"{text!r} is not like 1,2,4", param_hint="--to") from error


async def _cancel(settings: Settings, admin: Admin, names: Sequence[TopicPartition], *, wait: bool, named: bool) -> int:
    """Cancel moves. Unless the user has `named` the partitions, a move that ends just before this is no error."""
    results = await admin.reassign_partitions(dict.fromkeys(names), validate_only=settings.dry_run)
    ended = [] if named else [one for one in results if isinstance(one.error, InvalidRequestError)]
    refused = [one for one in results if one.error and one not in ended]
    if wait and not settings.dry_run:
        await until_moved(admin, names)
    cancelled = [one.partition for one in results if one.error is None]
    count = len(cancelled)
    verb = "could turn back" if settings.dry_run else "turned back" if wait else "turning back"
    line = f"{count} partition{'s' * (count != 1)} {verb}" if names else "no partition is moving"
    if ended:
        line += f"; the moves of {len(ended)} had ended already"
    document = {"cancelled": cancelled, "dry_run": settings.dry_run, **refusals(refused)}
    show(settings, document, line)
    return finish(settings, refused)


def reassignments(settings: Settings, names: Names = None, topic: TopicsOption = None) -> int:
    """Show the partitions that are moving to other nodes, and how far they are.

    \b
    Example: penstock topic reassignments --watch
    """
    wanted = {*(names or ()), *(topic or ())}

    async def once(admin: Admin) -> int:
        moving = [one for one in await admin.list_reassignments() if not wanted or one.topic in wanted]
        rows = [
            (
                one.topic,
                one.partition,
                nodes([node for node in one.replicas if node not in one.adding]),
                nodes(one.target),
                nodes(one.waiting_for),
                one.copied_bytes,
                one.total_bytes,
            )
            for one in moving
        ]
        table = OutputTable(("topic", "partition", "from", "to", "waiting_for", "copied_bytes", "total_bytes"), rows)
        cluster = await admin.describe_cluster()
        stuck, rate = hindered(moving, cluster.brokers), cluster.copy_bytes_per_second
        document = {
            "reassignments": [asdict(one) for one in moving],
            "hindrances": stuck,
            "copy_bytes_per_second": rate,
        }
        throttle = [throttle_text(rate)] if moving or rate is not None else []
        show(settings, document, *([table] if moving else []), progress_text(moving), *stuck, *throttle)
        return EXIT_OK

    return ask(settings, once)


def elect_leaders(
    settings: Settings, names: Names = None, topic: TopicsOption = None, partition: Partitions = None
) -> int:
    """Give partitions back to their preferred leaders now. Default: all topics.

    The cluster does the same by itself some time after a node has returned.

    \b
    Example: penstock topic elect-leaders orders
    """
    wanted = [*(names or ()), *(topic or ())]
    if partition and len(wanted) != 1:
        raise typer.BadParameter("--partition needs one topic")

    async def once(admin: Admin) -> int:
        partitions: list[TopicPartition] | None = None
        if wanted:
            topics = [await admin.describe_topic(one) for one in wanted]
            partitions = [
                TopicPartition(one.name, index) for one in topics for index in (partition or range(len(one.partitions)))
            ]
        results = await admin.elect_preferred_leaders(partitions)
        refused = [one for one in results if one.error is not None]
        count = len(results) - len(refused)
        line = f"{count} partition{'s' * (count != 1)} led by the preferred leader"
        document = {"partitions": [[one.topic, one.partition] for one in results], **refusals(refused)}
        show(settings, document, line)
        return finish(settings, refused)

    return ask(settings, once)


def register(app: typer.Typer) -> None:
    """Add the commands to `penstock topic`."""
    command(app, "reassign", "bootstrap", "timeout", "dry_run")(reassign)
    command(app, "reassignments", "bootstrap", "timeout", "watch")(reassignments)
    command(app, "elect-leaders", "bootstrap", "timeout", changes=True)(elect_leaders)

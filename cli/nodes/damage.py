"""The commands for records that are damaged on disk.

`penstock broker check-store` has nodes verify their data, and repair it from other replicas. `penstock topic give-up`
abandons damaged records that no replica has, so that readers skip them.
"""

from dataclasses import asdict
from typing import Annotated

import typer

from penstock.cli.common.arguments import Name, TopicOption, confirm, each, finish, one_topic, with_errors
from penstock.cli.common.output import EXIT_OK, OutputTable, ask, say, show, table_lines
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.settings import Settings, command
from penstock.client import Admin, DamagedRange, StoreCheck

Nodes = Annotated[list[int] | None, typer.Argument(metavar="[NODE]...", min=1, help="Ids of nodes. Default: all.")]
Only = Annotated[str | None, typer.Option(help="Only the logs of this topic.")]
Part = Annotated[int, typer.Option(min=0, help="The partition.", show_default=False)]
Force = Annotated[bool, typer.Option("--force", help="Go on even if a replica that may have them is silent.")]
COLUMNS = ("topic", "partition", "first", "last", "file", "state")


def _row(one: DamagedRange, state: str = "") -> tuple[str | int | None, ...]:
    state = state or f"{'no copy left' if one.lost else 'not repaired'}: {one.why_unrepaired or 'it is being tried'}"
    return (one.topic, one.partition, one.start_offset, one.end_offset - 1, one.file or None, state)


def check_store(settings: Settings, nodes: Nodes = None, topic: Only = None) -> int:
    """Let running nodes read their stores now, and wait for their repairs. Exits with 1 if damage stays.

    \b
    Example: penstock broker check-store 2 --topic orders
    """

    async def once(admin: Admin) -> int:
        checks = {str(one): StoreCheck(one) for one in nodes or [one.node_id for one in await admin.list_brokers()]}

        async def check(node: str) -> None:
            checks[node] = await admin.check_store(int(node), topic, on_progress=lambda now: checks.update({node: now}))

        with ProgressBar(lambda: (min(100 * it.read_bytes // (it.size_bytes + 1) for it in checks.values()), ""), 100):
            errors = await each(list(checks), check, at_once=len(checks))
        done = [one for node, one in checks.items() if node not in errors]
        totals = [(one.node_id, one.read_bytes, one.repaired, len(one.damaged)) for one in done]
        damage_table = OutputTable(("node", *COLUMNS), [(one.node_id, *_row(it)) for one in done for it in one.damaged])
        parts = (
            OutputTable(("node", "read_bytes", "repaired", "damaged"), totals),
            *(("", damage_table) if damage_table.rows else ()),
        )
        show(settings, with_errors({"nodes": list(map(asdict, done))}, errors), *parts)
        return max(finish(settings, errors), int(bool(damage_table.rows)))

    return ask(settings, once)


def give_up(
    settings: Settings, partition: Part, name: Name = None, topic: TopicOption = None, force: Force = False
) -> int:
    """Give up the damaged records of a partition that no replica has, for good. Readers skip them from then on.

    \b
    Example: penstock topic give-up orders --partition 0 --dry-run
    """
    topic_name = one_topic(name, topic)

    async def once(admin: Admin) -> int:
        ranges, state = await admin.give_up_records(topic_name, partition, validate_only=True), ""
        if ranges and not settings.dry_run:
            say("\n".join(table_lines(OutputTable(COLUMNS, [_row(one) for one in ranges]))))
            confirm(settings, "Give up for good the records in this range that no replica has?")
            ranges, state = await admin.give_up_records(topic_name, partition, force=force), "given up"
        nothing = "no record was given up: replicas had them all" if state else "there is nothing to give up"
        table = OutputTable(COLUMNS, [_row(one, state) for one in ranges]) if ranges else nothing
        show(settings, {"ranges": list(map(asdict, ranges)), "dry_run": settings.dry_run}, table)
        return EXIT_OK

    return ask(settings, once)


def register(app: typer.Typer) -> None:
    """Add the command to `penstock topic`."""
    command(app, "give-up", "bootstrap", "timeout", "dry_run", "yes")(give_up)

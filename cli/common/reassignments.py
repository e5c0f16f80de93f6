"""Starts partition reassignments ("moves"), shows them, and waits for them. All commands that move partitions use it.

The cluster carries out the moves, so they continue if the command is interrupted. The command can be repeated.
"""

import asyncio
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Annotated, Any

import typer

from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, error_document, say, show
from penstock.cli.common.stalled_moves import MoveProgress, causes
from penstock.cli.settings import Format, Settings
from penstock.client import (
    Admin,
    BrokerDescription,
    ChangedPartition,
    HealthProblem,
    MovePlan,
    PenstockError,
    Reassignment,
    TopicPartition,
    UnavailableError,
)

POLL_S = 0.5
PROGRESS = "`penstock topic reassignments` shows how far they are"

Wait = Annotated[bool, typer.Option("--wait", help="Wait until the moves are complete, and show how far they are.")]


async def until_moved(
    admin: Admin, partitions: Collection[TopicPartition], optional: Collection[TopicPartition] = ()
) -> set[TopicPartition]:
    """Return when none of the partitions is moving. A cluster that does not answer for a while is asked again.

    The wait also ends if only `optional` ones are left, and make no progress. Those are returned.

    Progress is shown only on a terminal. What holds the moves up is also shown in a script's log, whenever it changes.
    """
    now_s = asyncio.get_running_loop().time
    progress, last_text, last_stall = MoveProgress(now_s()), "", ""
    while True:
        try:
            moving = [one for one in await admin.list_reassignments() if (one.topic, one.partition) in partitions]
            if not moving:
                return set()
            text, stall = progress_text(moving), last_stall
            if progress.is_stalled(moving, now_s()):
                left = {TopicPartition(one.topic, one.partition) for one in moving}
                if left.issubset(optional):
                    say(f"the moves that are left were begun earlier, and make no progress: {PROGRESS}")
                    return left
                stall = await _stall_text(admin, moving)
        except UnavailableError as error:
            text, stall = last_text, f"the cluster does not answer, and is asked again: {error}"
        if text != last_text and sys.stderr.isatty():
            say(text)
        if stall != last_stall:
            say(stall)
        last_text, last_stall = text, stall
        await asyncio.sleep(POLL_S)


async def _stall_text(admin: Admin, moving: Sequence[Reassignment]) -> str:
    """Return why moves make no progress."""
    cluster = await admin.describe_cluster()
    problems: tuple[HealthProblem, ...] = ()
    with suppress(PenstockError):  # the metadata has some of the causes too
        report = await admin.health()
        problems = report.problems + report.warnings
    if found := [*hindered(moving, cluster.brokers), *causes(moving, cluster, problems)]:
        found.append("`penstock cluster health` says what helps; `penstock topic reassign TOPIC --cancel` ends a move")
    else:
        slow = "no fault is known, so the throttle may be below the write rate: `penstock cluster throttle` changes it"
        found = [slow, throttle_text(cluster.copy_bytes_per_second)]
    return "\n  ".join(["the moves make no progress, and the command goes on waiting:", *found])


def progress_text(moving: Sequence[Reassignment]) -> str:
    """Return how far reassignments are, as one line."""
    if not moving:
        return "no partition is moving"
    copied = sum(one.copied_bytes or 0 for one in moving)
    total = sum(one.total_bytes or 0 for one in moving)
    return f"{len(moving)} partition{'s' * (len(moving) != 1)} moving: {copied} of {total} bytes copied"


def throttle_text(bytes_per_second: int | None) -> str:
    """Return the cluster's reassignment throttle, as one line."""
    if bytes_per_second is None:
        return "throttle: as copy_bytes_per_second in each node's file says"
    return f"throttle: {bytes_per_second} bytes a second from each node" if bytes_per_second else "throttle: no limit"


def hindered(moving: Sequence[Reassignment], brokers: Sequence[BrokerDescription]) -> list[str]:
    """Return a line for each node that moves wait for, and that cannot copy now."""
    lines = []
    for broker in brokers:
        count = sum(broker.node_id in one.waiting_for for one in moving)
        if count and (broker.fenced or broker.store_state == "full"):
            waits = "1 move waits" if count == 1 else f"{count} moves wait"
            lines.append(f"{waits} for node {broker.node_id}, which is {'down' if broker.fenced else 'full'}")
    return lines


async def carry_out(settings: Settings, admin: Admin, plan: MovePlan, *, wait: bool) -> int:
    """Begin the moves of one plan, show them, and wait if requested. With --dry-run, only show them."""
    results = await admin.apply_plan(plan, validate_only=settings.dry_run)
    refused = [one for one in results if one.error is not None]
    if wait and not settings.dry_run:
        await until_moved(admin, plan.replicas.keys())
    show_plan(settings, plan, refused, complete=wait and not settings.dry_run)
    return finish(settings, refused)


def finish(settings: Settings, refused: Sequence[ChangedPartition]) -> int:
    """Report the moves that were refused. Returns the exit code."""
    if not settings.is_json:
        for one in refused:
            say(f"penstock: {one.topic}-{one.partition}: {one.error}")
    return EXIT_FAILED if refused else EXIT_OK


def show_plan(
    settings: Settings, plan: MovePlan, refused: Sequence[ChangedPartition], *, complete: bool = False, moving: int = 0
) -> None:
    """Show the moves: what could be done, what has begun, or what is complete. `moving` counts those in progress."""
    rows = [(one.topic, one.partition, nodes(one.former), nodes(one.replicas), one.copy_bytes) for one in plan.moves]
    table = OutputTable(("topic", "partition", "from", "to", "copy_bytes"), rows)
    count = len(plan.moves) - len(refused)
    outcome = (
        "could move" if settings.dry_run else "moved" if complete else "moving; `penstock topic reassignments` shows it"
    )
    summary = f"{count} partition{'s' * (count != 1)} {outcome}" if plan.moves else "no partition has to move"
    if moving and not plan.moves:
        summary = f"{moving} partition{'s' * (moving != 1)} moving already; `penstock topic reassignments` shows it"
    document: dict[str, Any] = {
        "moves": [
            {
                "topic": one.topic,
                "partition": one.partition,
                "from": list(one.former),
                "to": list(one.replicas),
                "copy_bytes": one.copy_bytes,
            }
            for one in plan.moves
        ],
        "copy_bytes": plan.copy_bytes,
        "dry_run": settings.dry_run,
        "complete": (complete or not plan.moves) and not moving and not refused,
        **refusals(refused),
    }
    show(settings, document, *([table] if settings.format is Format.TSV or plan.moves else []), summary)


def refusals(refused: Sequence[ChangedPartition]) -> dict[str, Any]:
    """Return the errors as a part of a JSON object."""
    errors: dict[str, PenstockError | None] = {f"{one.topic}-{one.partition}": one.error for one in refused}
    documents = {name: error_document(error) for name, error in errors.items() if error is not None}
    return {"errors": documents} if documents else {}


def nodes(node_ids: Sequence[int]) -> str | None:
    """Return node ids as a table cell."""
    return ",".join(map(str, node_ids)) or None

"""`penstock transaction`: lists, describes and aborts the transactions of producers, and deletes their ids."""

from enum import StrEnum
from functools import partial
from typing import Annotated, Any, cast

import typer

from penstock.cli.common.arguments import confirm, each, finish, with_errors
from penstock.cli.common.output import (
    EXIT_FAILED,
    EXIT_OK,
    OutputTable,
    ask,
    error_document,
    printable,
    say,
    show,
)
from penstock.cli.common.times import duration_text, time_text
from penstock.cli.settings import Settings, command
from penstock.client import Admin, TransactionDescription, TransactionParticipant, TransactionSummary
from penstock.client.admin.transactions import TransactionState

app = typer.Typer(
    help="Inspect and abort transactions, and delete their ids.", no_args_is_help=True, rich_markup_mode=None
)

COLUMNS = ("transactional_id", "state", "since", "timeout", "participants", "producer", "coordinator", "waits_for")
PARTICIPANT_COLUMNS = ("topic", "partition", "group", "ended", "note")
Names = Annotated[list[str], typer.Argument(metavar="ID...", help="Transactional ids.", show_default=False)]


class TransactionStateChoice(StrEnum):
    """States of a transactional id."""

    EMPTY = "empty"
    """No transaction is open."""
    OPEN = "open"
    COMMITTING = "committing"
    """Committed, but not all partitions and groups show it yet."""
    ABORTING = "aborting"


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
    settings: Settings,
    state: Annotated[
        list[TransactionStateChoice] | None, typer.Option(help="Only those in this state. Repeatable.")
    ] = None,
    longer_than: Annotated[
        float | None, typer.Option(min=0, help="Only transactions that have been open or ending for so many seconds.")
    ] = None,
) -> int:
    """List the transactional ids. Exit code 1 if a coordinator did not answer, so that its ids are missing.

    \b
    Example: penstock transaction list --state open --longer-than 30
    """

    async def once(admin: Admin) -> int:
        states = cast("list[TransactionState]", [one.value for one in state]) if state else None
        shortest_ms = None if longer_than is None else int(longer_than * 1000)
        listing = await admin.list_transactions(states, min_duration_ms=shortest_ms)
        document: dict[str, Any] = {"transactions": [_summary_document(one) for one in listing.transactions]}
        if listing.errors:
            document["errors"] = [error_document(error) for error in listing.errors]
        show(settings, document, OutputTable(COLUMNS, [_row(one) for one in listing.transactions]))
        for error in () if settings.is_json else listing.errors:
            say(f"penstock: {error}")
        return EXIT_FAILED if listing.errors else EXIT_OK

    return ask(settings, once)


@command(app, "describe", "bootstrap", "timeout", "watch")
def describe(settings: Settings, names: Names) -> int:
    """Show transactional ids with the partitions and groups of their transactions.

    \b
    Example: penstock transaction describe billing-1
    """
    unique_names = list(dict.fromkeys(names))

    async def once(admin: Admin) -> int:
        by_name: dict[str, TransactionDescription] = {}

        async def add(name: str) -> None:
            by_name[name] = await admin.describe_transaction(name)

        errors = await each(unique_names, add)
        descriptions = [by_name[name] for name in unique_names if name in by_name]
        document = with_errors({"transactions": [_document(one) for one in descriptions]}, errors)
        show(settings, document, *(part for one in descriptions for part in _parts(one)))
        return finish(settings, errors)

    return ask(settings, once)


@command(app, "abort", "bootstrap", "timeout", "dry_run", "yes")
def abort(settings: Settings, names: Names) -> int:
    """Abort open transactions. Their programs are told so, and may begin the next one.

    A transaction that is committed already stays committed.

    \b
    Example: penstock transaction abort billing-1 --yes
    """
    unique_names = list(dict.fromkeys(names))
    if not settings.dry_run:
        confirm(settings, f"Abort the open transactions of {', '.join(unique_names)}?")

    async def once(admin: Admin) -> int:
        states: dict[str, str] = {}

        async def act(name: str) -> None:
            state_before = (await admin.describe_transaction(name)).summary.state
            if state_before == "open" and not settings.dry_run:
                await admin.abort_transaction(name)
            states[name] = state_before

        errors = await each(unique_names, act)
        aborted = [name for name, state in states.items() if state == "open"]
        document = {"aborted": [] if settings.dry_run else aborted, "dry_run": settings.dry_run}
        verb = "would be aborted" if settings.dry_run else "was aborted"
        lines = [
            f"the transaction of {printable(name)} {verb}"
            if state == "open"
            else f"{printable(name)} has no open transaction: it is {state}"
            for name, state in states.items()
        ]
        show(settings, with_errors(document, errors), *lines)
        return finish(settings, errors)

    return ask(settings, once)


@command(app, "delete", "bootstrap", "timeout", "dry_run", "yes")
def delete(settings: Settings, names: Names) -> int:
    """Delete transactional ids, so that they do not count for a quota. One with an open transaction is refused.

    A producer that still uses such an id is fenced. One that starts later may use it again.

    \b
    Example: penstock transaction delete billing-1 billing-2 --yes
    """
    unique_names = list(dict.fromkeys(names))
    if not settings.dry_run:
        confirm(settings, f"Delete the transactional ids {', '.join(unique_names)}, and fence their producers?")

    async def once(admin: Admin) -> int:
        errors = await each(unique_names, partial(admin.delete_transactional_id, validate_only=settings.dry_run))
        deleted = [name for name in unique_names if name not in errors]
        document = {"deleted": [] if settings.dry_run else deleted, "dry_run": settings.dry_run}
        verb = "would be deleted" if settings.dry_run else "was deleted"
        show(settings, with_errors(document, errors), *(f"{printable(name)} {verb}" for name in deleted))
        return finish(settings, errors)

    return ask(settings, once)


def _participant_name(one: TransactionParticipant) -> str:
    if one.group_id is not None:
        return f"group {one.group_id}"
    return f"{one.topic or 'deleted topic'}[{one.partition}]"


def _row(one: TransactionSummary) -> tuple[str | int | None, ...]:
    since_ms = one.duration_ms if one.ending_ms is None else one.ending_ms
    return (
        one.transactional_id,
        one.state,
        None if since_ms is None else duration_text(since_ms),
        duration_text(one.timeout_ms),
        one.participants,
        f"{one.producer_id}/{one.producer_epoch}",
        one.coordinator,
        " ".join(map(_participant_name, one.unfinished)) or None,
    )


def _summary_document(one: TransactionSummary) -> dict[str, Any]:
    fields = {name: getattr(one, name) for name in TransactionSummary.__dataclass_fields__}
    return {**fields, "unfinished": [_participant_document(participant) for participant in one.unfinished]}


def _participant_document(one: TransactionParticipant) -> dict[str, Any]:
    return {
        "topic": one.topic,
        "partition": one.partition,
        "group": one.group_id,
        "ended": one.ended,
        **({} if one.error is None else {"error": error_document(one.error)}),
    }


def _document(one: TransactionDescription) -> dict[str, Any]:
    return {
        **_summary_document(one.summary),
        "participants": [_participant_document(participant) for participant in one.participants],
        "instance_id": one.instance_id,
        "started_ms": one.started_ms,
        "updated_ms": one.updated_ms,
        "cause": one.cause or None,
    }


def _parts(one: TransactionDescription) -> list[OutputTable | str]:
    summary = one.summary
    producer = f"producer {summary.producer_id}, epoch {summary.producer_epoch}"
    times = f"timeout {duration_text(summary.timeout_ms)}  last change {time_text(one.updated_ms)}"
    lines = [
        f"{printable(summary.transactional_id)}  {summary.state}  {producer}  coordinator {summary.coordinator}",
        f"instance {printable(one.instance_id)}  {times}",
    ]
    if one.started_ms is not None:
        lines.append(f"open since {time_text(one.started_ms)}")
    if one.cause:
        lines.append(f"aborted: {printable(one.cause)}")
    if not one.participants:
        return [*lines]
    rows = [
        (
            participant.topic,
            participant.partition,
            participant.group_id,
            "yes" if participant.ended else "no",
            None if participant.error is None else str(participant.error),
        )
        for participant in one.participants
    ]
    return [*lines, OutputTable(PARTICIPANT_COLUMNS, rows)]

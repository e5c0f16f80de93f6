"""`penstock queue`: shows queues with their jobs and workers; creates, alters and deletes them.

A queue leases single records of topics, its jobs, to workers, much like a Kafka share group.
"""

import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import confirm, delete_each, each, finish, with_errors
from penstock.cli.common.output import EXIT_OK, OutputTable, ask, say, show
from penstock.cli.common.times import parse_duration
from penstock.cli.queues.lost_letters import retryable_letters
from penstock.cli.queues.priorities import (
    IncludePriorityTopics,
    LowerPriorityPercent,
    Priorities,
    included_before,
    priority_options,
    warn_of_stranded,
    warn_of_unread,
)
from penstock.cli.queues.queue_text import (
    PARTITION_COLUMNS,
    exact_duration,
    head_lines,
    leases_table,
    letter_lines,
    partitions_table,
    priorities_table,
    queue_document,
    queues_table,
    settings_line,
    settings_table,
    summary_document,
    workers_table,
)
from penstock.cli.settings import Format, Settings, command
from penstock.client import (
    Admin,
    PenstockError,
    QueueDescription,
    QueueExistsError,
    QueueSettings,
    UnknownQueueError,
)
from penstock.client.admin.queues import settings_fields
from penstock.protocol import limits
from penstock.protocol.printable import command_line, printable
from penstock.protocol.reasons import Reason

ASKED_AT_ONCE = 8
"""How many queues are described in parallel."""
DEFAULT_LEASES = 1_000
RECORDS_MAY_GO = "finished_retention_ms or a default retention deletes the records that no queue needs any more."

app = typer.Typer(
    help="Create, inspect and pause queues; retry, purge and reset their jobs.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

Name = Annotated[str, typer.Argument(metavar="QUEUE", help="The queue's name.", show_default=False)]
Names = Annotated[list[str] | None, typer.Argument(metavar="QUEUE", help="Names of queues.", show_default=False)]


def advised(error: PenstockError) -> PenstockError:
    """Return the error, with a hint at the command to run next if its reason has one."""
    topic = error.metadata.get("topic", "")
    advice = {
        Reason.UNKNOWN_QUEUE: "`penstock queue list` shows the queues",
        Reason.QUEUE_EXISTS: "`penstock queue alter` changes its settings",
        Reason.UNKNOWN_TOPIC: topic and f"to create it: {command_line('penstock topic create', topic)}",
    }.get(error.reason)
    return type(error)(error.reason, f"{error.message}; {advice}", error.metadata) if advice else error


def ask_about_queues(settings: Settings, once: Callable[[Admin], Awaitable[int]]) -> int:
    """Like `ask`, but errors get advice."""

    async def advising(admin: Admin) -> int:
        try:
            return await once(admin)
        except PenstockError as error:
            raise advised(error) from None

    return ask(settings, advising)


# ---- The commands that only read: `list`, `describe` and `leases`.


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List the queues with their jobs: waiting, taken, put back, given up, and the age of the oldest.

    NOTE says whether a queue is paused, and how many dead letters were neither retried nor dropped.
    Exit code 1 if the coordinator of a queue did not answer.

    \b
    Example: penstock queue list --watch
    """

    async def once(admin: Admin) -> int:
        queues = await admin.list_queues()
        table = queues_table(queues, exact=settings.format is Format.TSV)
        show(settings, {"queues": [summary_document(one) for one in queues]}, table)
        if not settings.is_json:
            for one in queues:
                if one.full or one.write_error or one.dead_letter_error or one.warnings:
                    say(f"`{command_line('penstock queue describe', one.name)}` says what holds it up")
        return finish(settings, {one.name: _of_queue(one.name, one.error) for one in queues if one.error is not None})

    return ask_about_queues(settings, once)


def _of_queue(name: str, error: PenstockError) -> PenstockError:
    return PenstockError(error.reason, f"queue {name!r}: {error.message}", error.metadata)


@command(app, "describe", "bootstrap", "timeout", "watch")
def describe(
    settings: Settings, names: Names = None, every: Annotated[bool, typer.Option("--all", help="All queues.")] = False
) -> int:
    """Show queues with their settings, jobs, workers and partitions, and what holds them up.

    \b
    Example: penstock queue describe mailing --watch
    """
    if every is bool(names):
        raise typer.BadParameter("name the queues, or give --all")

    async def once(admin: Admin) -> int:
        queue_names = list(dict.fromkeys(names or [one.name for one in await admin.list_queues()]))
        descriptions: dict[str, QueueDescription] = {}

        async def add(name: str) -> None:
            try:
                descriptions[name] = await admin.describe_queue(name)
            except UnknownQueueError:
                if not every:
                    raise  # otherwise it was deleted after it was listed

        errors = await each(queue_names, add, at_once=ASKED_AT_ONCE)
        queues = [descriptions[name] for name in queue_names if name in descriptions]
        document = with_errors({"queues": [queue_document(one) for one in queues]}, errors)
        show(settings, document, *_shown(settings, queues))
        return finish(settings, errors)

    return ask_about_queues(settings, once)


def _shown(settings: Settings, queues: Sequence[QueueDescription]) -> list[OutputTable | str]:
    """Return the output of `describe`; for TSV one table with all partitions."""
    if settings.format is Format.TSV:
        rows = [(one.summary.name, *row) for one in queues for row in partitions_table(one.partitions, exact=True).rows]
        return [OutputTable(("queue", *PARTITION_COLUMNS), rows)]
    parts: list[OutputTable | str] = []
    for one in queues:
        parts += [*([""] if parts else []), *head_lines(one.summary), *letter_lines(one)]
        parts += [priorities_table(one.priorities)] if one.priorities else []
        parts += [workers_table(one.workers)] if one.workers else []
        parts += [partitions_table(one.partitions, exact=False)] if one.partitions else []
    return parts


@command(app, "leases", "bootstrap", "timeout", "watch")
def leases(
    settings: Settings,
    name: Name,
    worker: Annotated[str | None, typer.Option(metavar="NAME", help="Only the jobs of this worker.")] = None,
    limit: Annotated[
        int, typer.Option(min=1, max=limits.MAX_OPEN_JOBS, help="Number of jobs to show, by partition and offset.")
    ] = DEFAULT_LEASES,
    every: Annotated[bool, typer.Option("--all", help="All open jobs, with their states and due times.")] = False,
) -> int:
    """Show which worker holds which job, and for how much longer.

    \b
    Example: penstock queue leases mailing --worker mailer-3
    """

    async def once(admin: Admin) -> int:
        listed = await admin.list_leases(name, worker=worker, limit=limit + 1, all_open=every)
        shown, more, exact = listed[:limit], len(listed) > limit, settings.format is Format.TSV
        holder = "no worker holds a job" if not worker else f"worker {printable(worker)} holds no job"
        part = (
            leases_table(shown, exact=exact, every=every)
            if shown or exact or every
            else f"{holder} of queue {printable(name)}"
        )
        show(settings, {"queue": name, "leases": [asdict(one) for one in shown], "more": more}, part)
        if more and not settings.is_json:
            say(f"there are more than these {limit:,}: raise --limit")
        return EXIT_OK

    return ask_about_queues(settings, once)


# ---- `create`, `alter` and `delete`, and the options for a queue's settings.

Lease = Annotated[
    str | None, typer.Option(metavar="DURATION", help="How long a worker holds a job, 1s to 12h. At first 30s.")
]
MaxDeliveries = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=limits.MAX_DELIVERIES,
        help="A job is given up after so many. At first 5, or no limit for one that holds its key.",
    ),
]
DeadLetterTopic = Annotated[
    str | None,
    typer.Option(metavar="TOPIC", help="A topic that exists, to get the dead letters with your rights."),
]
Start = Annotated[
    str | None,
    typer.Option(metavar="WHERE", help="Where it begins in a topic: earliest, latest, or as -2h. At first earliest."),
]
MaxOpen = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=limits.MAX_OPEN_JOBS,
        help="Limit of jobs that are taken, put back, delayed or behind their key. At first 100000.",
    ),
]


def lease_option(text: str | None) -> int | None:
    """Parse --lease into ms."""
    ms = None if text is None else parse_duration(text)
    if text is not None and (ms is None or not limits.MIN_LEASE_MS <= ms <= limits.MAX_LEASE_MS):
        bounds = f"{exact_duration(limits.MIN_LEASE_MS)} to {exact_duration(limits.MAX_LEASE_MS)}"
        raise typer.BadParameter(f"{text!r} is not a duration from {bounds}, like 30s or 5m", param_hint="--lease")
    return ms


def _start_option(text: str | None) -> dict[str, Any]:
    if text in {None, "earliest", "latest"}:
        return {"start": text}
    ms = parse_duration(text[1:]) if text and text.startswith("-") else None
    if ms is None:
        raise typer.BadParameter(f"{text!r} is not earliest, latest, or a time ago like -2h", param_hint="--start")
    return {"start": "by_duration", "start_duration_ms": ms}


def _show_settings(settings: Settings, name: str, queue_settings: QueueSettings, verb: str) -> int:
    document = {"queue": name, "settings": settings_fields(queue_settings), "dry_run": settings.dry_run}
    lines = f"queue {printable(name)} {verb}", settings_line(queue_settings)
    show(settings, document, *([settings_table(queue_settings)] if settings.format is Format.TSV else lines))
    return EXIT_OK


@command(app, "create", "bootstrap", "timeout", "dry_run")
def create(  # noqa: PLR0913  the options of the command
    settings: Settings,
    name: Name,
    *,
    topic: Annotated[
        list[str] | None,
        typer.Option("--topic", metavar="TOPIC", help="Begin in it now, not when a worker first names it. Repeatable."),
    ] = None,
    lease: Lease = None,
    max_deliveries: MaxDeliveries = None,
    dead_letter_topic: DeadLetterTopic = None,
    ordered: Annotated[bool, typer.Option("--ordered", help="Give jobs with the same key one after another.")] = False,
    start: Start = None,
    max_open: MaxOpen = None,
    priority: Priorities = None,
    lower_priority_percent: LowerPriorityPercent = None,
    include_priority_topics: IncludePriorityTopics = None,
    if_not_exists: Annotated[bool, typer.Option("--if-not-exists", help="Leave a queue that exists as it is.")] = False,
) -> int:
    """Create a queue. Otherwise its first worker does.

    Jobs that are given up stay as dead letters, by default in the topic QUEUE.__dead__.TOPIC. With --ordered, a job
    that keeps failing holds its key instead, unless you give --max-deliveries or --dead-letter-topic.

    \b
    Examples:
      penstock queue create mailing --topic mails --max-deliveries 10
      penstock queue create billing --topic orders --ordered --lease 5m --start latest
    """
    numbers = {"lease_ms": lease_option(lease), "max_deliveries": max_deliveries, "max_open": max_open}
    changes: dict[str, Any] = {**numbers, **_start_option(start), "dead_letter_topic": dead_letter_topic}
    changes |= priority_options(priority, lower_priority_percent, include_priority_topics)

    async def once(admin: Admin) -> int:
        try:
            created = await admin.create_queue(
                name, topic or (), ordered=ordered, validate_only=settings.dry_run, **changes
            )
        except QueueExistsError:
            if not if_not_exists:
                raise
            return _show_settings(settings, name, (await admin.describe_queue(name)).summary.settings, "exists")
        await warn_of_unread(
            admin, name, changes["priorities"], created, planned=(topic or []) if settings.dry_run else None
        )
        return _show_settings(settings, name, created, "could be created" if settings.dry_run else "created")

    return ask_about_queues(settings, once)


@command(app, "alter", "bootstrap", "timeout", "dry_run", "yes")
def alter(  # noqa: PLR0913  the options of the command
    settings: Settings,
    name: Name,
    *,
    lease: Lease = None,
    max_deliveries: MaxDeliveries = None,
    no_max_deliveries: Annotated[
        bool, typer.Option("--no-max-deliveries", help="Name no number: the queue has the default again.")
    ] = False,
    dead_letter_topic: DeadLetterTopic = None,
    no_dead_letter_topic: Annotated[
        bool, typer.Option("--no-dead-letter-topic", help="Name none: the cluster creates the default ones.")
    ] = False,
    ordered: Annotated[
        bool | None,
        typer.Option("--ordered/--no-ordered", help="Whether jobs with the same key run one after another."),
    ] = None,
    start: Start = None,
    max_open: MaxOpen = None,
    priority: Priorities = None,
    lower_priority_percent: LowerPriorityPercent = None,
    include_priority_topics: IncludePriorityTopics = None,
) -> int:
    """Change settings of a queue, also while it has workers. The others stay.

    The order can change only while no job is open, and the dead-letter topic only while no dead letter waits.

    \b
    Examples:
      penstock queue alter mailing --lease 2m --max-deliveries 10
      penstock queue alter mailing --priority resets=10 --priority newsletters=-1
    """
    if no_dead_letter_topic and dead_letter_topic is not None:
        raise typer.BadParameter("--dead-letter-topic and --no-dead-letter-topic cannot be used together")
    if no_max_deliveries and max_deliveries is not None:
        raise typer.BadParameter("--max-deliveries and --no-max-deliveries cannot be used together")
    if dead_letter_topic == "":
        raise typer.BadParameter("it is empty; --no-dead-letter-topic removes it", param_hint="--dead-letter-topic")
    numbers = {"lease_ms": lease_option(lease), "max_deliveries": max_deliveries, "max_open": max_open}
    new_topic = "" if no_dead_letter_topic else dead_letter_topic
    changes: dict[str, Any] = {**numbers, **_start_option(start), "dead_letter_topic": new_topic, "ordered": ordered}
    changes |= {"reset_max_deliveries": True} if no_max_deliveries else {}
    changes |= priority_options(priority, lower_priority_percent, include_priority_topics)
    if all(value is None for value in changes.values()):
        raise typer.BadParameter("nothing to change: give a setting, as in `--lease 2m`")

    async def once(admin: Admin) -> int:
        included = await included_before(admin, name, changes)
        queue_settings = await admin.alter_queue(name, validate_only=settings.dry_run, **changes)
        await warn_of_stranded(admin, name, included, queue_settings)
        await warn_of_unread(admin, name, changes["priorities"], queue_settings)
        return _show_settings(settings, name, queue_settings, "could be altered" if settings.dry_run else "altered")

    return ask_about_queues(settings, once)


@command(app, "delete", "bootstrap", "timeout", "dry_run", "yes")
def delete(
    settings: Settings,
    names: Names = None,
    force: Annotated[
        bool, typer.Option("--force", help="Also with workers, leases, or dead letters that are not written yet.")
    ] = False,
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Ignore queues that do not exist.")] = False,
) -> int:
    """Delete queues with their record of finished jobs and their default dead-letter topics. Other topics stay.

    Stop the workers first: one that restarts creates the queue again, and may get all records again. A topic
    with finished_retention_ms or a default retention deletes what no other queue needs.

    \b
    Example: penstock queue delete mailing --yes
    """
    queue_names = list(dict.fromkeys(names or ()))
    if not queue_names:
        raise typer.BadParameter("name the queues to delete")
    named = ", ".join(map(printable, queue_names))
    question = f"{RECORDS_MAY_GO} Delete {named} with any dead letters, and forget which jobs are done?"
    if not settings.dry_run and not sys.stdin.isatty():  # nobody would answer, so do not wait for the cluster
        confirm(settings, question)

    async def once(admin: Admin) -> int:
        async def tell(name: str) -> None:
            if letters := await retryable_letters(admin, name):
                say(f"queue {name!r} would lose {letters} that it can still retry")

        await each(queue_names, tell, at_once=ASKED_AT_ONCE)
        if not settings.dry_run:
            confirm(settings, question)
        _, errors = await delete_each(
            settings,
            queue_names,
            lambda name: admin.delete_queue(name, force=force, validate_only=settings.dry_run),
            ignored=(UnknownQueueError,) if if_exists else (),
            label=lambda name: f"queue {printable(name)}",
        )
        return finish(settings, errors)

    return ask_about_queues(settings, once)

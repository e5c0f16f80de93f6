"""`penstock queue retry`, `job`, `purge` and `reset`: the commands for a queue's jobs and its position.

A job is a record that a queue hands out to a worker. A job that fails too often is "given up", and a record about it,
its "dead letter", goes to the dead-letter topic. A purge and a reset look up their offsets before they ask for
confirmation, and then use exactly those offsets.
"""

import re
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Annotated, Literal

import typer

from penstock.cli.common.arguments import confirm
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, say, show
from penstock.cli.common.times import place_option
from penstock.cli.groups.group import SHOWN_BEFORE, parse_topics
from penstock.cli.queues.lost_letters import retryable_letters
from penstock.cli.queues.queue import RECORDS_MAY_GO, Name, ask_about_queues
from penstock.cli.queues.queue_text import offset_document
from penstock.cli.settings import Format, Settings, command
from penstock.client import Admin, InvalidRequestError, PenstockError, QueueOffset, RetriedJobs, TopicPartition
from penstock.protocol.limits import MAX_OPEN_JOBS
from penstock.protocol.printable import command_line, printable
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import counted


def retry(
    settings: Settings,
    name: Name,
    max_jobs: Annotated[int | None, typer.Option(min=1, max=MAX_OPEN_JOBS, help="Only so many. Default: all.")] = None,
) -> int:
    """Give the jobs that were given up to the workers again, each with all its deliveries.

    The queue reads its dead letters from where the last retry ended, and opens their jobs again, also those whose
    records are deleted. Nothing is published. Exit code 1 if some are left although --max-jobs is not reached.

    In an ordered queue, a retried job runs after the newer jobs of its key that have run meanwhile.

    \b
    Examples:
      penstock queue retry mailing --dry-run
      penstock queue retry mailing --max-jobs 10
    """

    async def once(admin: Admin) -> int:
        result = await admin.retry_jobs(name, max_jobs=max_jobs, validate_only=settings.dry_run)
        if result.retried:
            await _tell_of_order(admin, name)
        document = {"queue": name, **asdict(result), "dry_run": settings.dry_run}
        table = OutputTable(
            ("retried", "skipped", "more"), [(result.retried, result.skipped, str(result.more).lower())]
        )
        is_cut_short = result.more and result.retried != max_jobs
        lines = _retry_lines(name, result, dry_run=settings.dry_run, is_cut_short=is_cut_short)
        show(settings, document, *([table] if settings.format is Format.TSV else lines))
        return EXIT_FAILED if is_cut_short and not settings.dry_run else EXIT_OK

    return ask_about_queues(settings, once)


async def _tell_of_order(admin: Admin, name: str) -> None:
    with suppress(PenstockError):  # the retry has happened, and its user may lack the right to describe
        if (await admin.describe_queue(name)).summary.settings.ordered:
            say(f"queue {name!r} is ordered, but retried jobs run after the newer ones of their keys that are done")


def _retry_lines(name: str, result: RetriedJobs, *, dry_run: bool, is_cut_short: bool) -> list[str]:
    if not (result.retried or result.skipped or result.more):
        return [f"queue {printable(name)} has no dead letters that were not retried yet"]
    lines = [f"{counted(result.retried, 'job')} of queue {printable(name)} {'could be ' * dry_run}retried"]
    if result.skipped:
        lines.append(f"{result.skipped:,} skipped: retried, dropped or reset already")
    if is_cut_short:
        describe = command_line("penstock queue describe", name)
        lines.append(f"more are left: run it again. If the queue is full, `{describe}` says why")
    elif result.more:
        lines.append("more are left")
    return lines


def job(
    settings: Settings,
    action: Annotated[Literal["drop", "retry", "release"], typer.Argument(metavar="ACTION", show_default=False)],
    name: Name,
    jobs: Annotated[list[str] | None, typer.Argument(metavar="TOPIC:PARTITION:OFFSET", show_default=False)] = None,
    worker: Annotated[str | None, typer.Option(metavar="NAME", help="Who holds them; alone: all it holds.")] = None,
) -> int:
    """Drop single jobs or dead letters, retry them now, or release the jobs of a dead worker.

    ACTION is drop, retry or release. A job that is taken is changed only with --worker. If that worker is still alive,
    it may run the job at the same time as the next one: `process` cancels a coroutine when it next extends the lease,
    but no plain function. To reach a job that it has not read yet, the queue opens the jobs before it, also with
    --dry-run. Exit code 1 if a job was not changed.

    \b
    Example: penstock queue job drop mailing mails:0:17
    """
    matches = [one for text in jobs or () if (one := re.fullmatch(r"(.+):([0-9]{1,10}):([0-9]{1,19})", text))]
    if len(matches) != len(jobs or ()):
        raise typer.BadParameter("name each job by its topic, partition and offset, as in mails:0:17")
    offsets = [QueueOffset(one[1], int(one[2]), int(one[3])) for one in matches] or None

    async def once(admin: Admin) -> int:
        outcomes = await admin.change_jobs(name, action, offsets, worker=worker, validate_only=settings.dry_run)
        rows = [offset_document(one.job) | {"state": one.state, "changed": one.changed} for one in outcomes]
        cells = [(*one.job[:3], one.state, str(one.changed).lower()) for one in outcomes]  # topic, partition, offset
        table = OutputTable(("topic", "partition", "offset", "state", "changed"), cells)
        show(settings, {"queue": name, "action": action, "jobs": rows, "dry_run": settings.dry_run}, table)
        if settings.dry_run:
            say("dry run: no job was changed; the answer says which would be")
        if any(one.state == "leased" and not one.changed for one in outcomes):
            say("a job that is taken is changed only with --worker NAME; `penstock queue leases` names its worker")
        return EXIT_OK if outcomes and all(one.changed for one in outcomes) else EXIT_FAILED

    return ask_about_queues(settings, once)


def purge(
    settings: Settings,
    name: Name,
    topic: Annotated[list[str] | None, typer.Option("--topic", metavar="TOPIC", help="Only in it. Repeatable.")] = None,
) -> int:
    """Drop the jobs that wait now, also those that were put back or are delayed. Dead letters stay.

    Workers may go on. Jobs that are taken may still be settled, but do not come again. The records stay, unless their
    topic has finished_retention_ms or a default retention.

    \b
    Examples:
      penstock queue purge mailing --dry-run
      penstock queue purge mailing --topic newsletters --yes
    """

    async def once(admin: Admin) -> int:
        result = await admin.purge_queue(name, topics=topic or None, validate_only=True)
        if result.purged and not settings.dry_run:
            dropped = counted(result.purged, "waiting job")
            confirm(settings, f"{RECORDS_MAY_GO} Drop {dropped} of queue {printable(name)}?")
            result = await admin.purge_queue(name, below=result.below)
        below = [offset_document(one) for one in result.below]
        document = {"queue": name, "purged": result.purged, "below": below, "dry_run": settings.dry_run}
        text = f"{counted(result.purged, 'job')} of queue {printable(name)} {'could be ' * settings.dry_run}purged"
        text = text if result.purged else f"no job of queue {printable(name)} waits"
        show(
            settings, document, OutputTable(("purged",), [(result.purged,)]) if settings.format is Format.TSV else text
        )
        return EXIT_OK

    return ask_about_queues(settings, once)


def reset(
    settings: Settings,
    name: Name,
    *,
    topic: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TOPIC[:P,...]", help="A topic, or some of its partitions. Repeatable. Default: all of the queue."
        ),
    ] = None,
    to: Annotated[
        str | None,
        typer.Option(
            metavar="WHERE", help="earliest, latest, an offset, latest-100, -2h, ISO 8601, @ and ms since 1970."
        ),
    ] = None,
    forget: Annotated[
        bool, typer.Option("--forget", help="Take the topics out of the queue, until a worker names them again.")
    ] = False,
) -> int:
    """Let a queue start over: all records from a position on are jobs, also those that were done, and none before.

    Stop the workers first, and wait 10 s. For finished_retention_ms, earlier records count as finished.

    \b
    Examples:
      penstock queue reset mailing --to -2h --dry-run
      penstock queue reset mailing --topic mails:0,1 --to earliest
      penstock queue reset mailing --topic newsletters --forget
    """
    scope = parse_topics(topic)
    # Exactly one of the two must be given.
    if forget is (to is not None):
        raise typer.BadParameter("give either --to, as in `--to earliest`, or --forget")
    if forget and (scope.partitions or not scope.topics):
        raise typer.BadParameter("name the topics to forget, without partitions, as in `--topic mails`")
    position = None if to is None else place_option(to, "--to")

    async def once(admin: Admin) -> int:
        if position is None:
            return await _forget(settings, admin, name, scope.topics or [])
        topics, chosen = scope.topics, scope.partitions
        offsets = await admin.reset_queue(name, position, topics=topics, partitions=chosen, validate_only=True)
        if not offsets:
            text = f"queue {name!r} has not begun in any topic: name one with --topic"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        partitions = (await admin.describe_queue(name)).partitions
        old_starts = {(one.topic, one.partition): one.start_offset for one in partitions}
        await _tell_of_letters(admin, name, {one.topic for one in offsets})
        if not settings.dry_run:
            _ask(settings, name, offsets, old_starts)
            wanted = {TopicPartition(one.topic, one.partition): one.offset for one in offsets}
            offsets = await admin.reset_queue(name, wanted)
        return _show_reset(settings, name, offsets, old_starts)

    return ask_about_queues(settings, once)


async def _tell_of_letters(admin: Admin, name: str, topics: Collection[str]) -> None:
    if letters := await retryable_letters(admin, name, topics):
        say(f"queue {name!r} has {letters} there: those of records that become jobs again cannot be retried any more")


async def _forget(settings: Settings, admin: Admin, name: str, topics: Sequence[str]) -> int:
    await admin.reset_queue(name, "forget", topics=topics, validate_only=True)
    present = (await admin.describe_queue(name)).summary.topics
    for topic in topics:
        if topic not in present:
            say(f"penstock: queue {name!r} takes no jobs from a topic {topic!r} now")
    await _tell_of_letters(admin, name, topics)
    named = ", ".join(map(printable, topics))
    if not settings.dry_run:
        confirm(settings, f"{RECORDS_MAY_GO} Let queue {printable(name)} forget which jobs of {named} are done?")
        await admin.reset_queue(name, "forget", topics=topics)
    text = f"queue {printable(name)} {'could forget' if settings.dry_run else 'has forgotten'} {named}"
    show(settings, {"queue": name, "forgotten": list(topics), "dry_run": settings.dry_run}, text)
    return EXIT_OK


def _ask(
    settings: Settings, name: str, offsets: Sequence[QueueOffset], old_starts: dict[tuple[str, int], int | None]
) -> None:
    """List the changes, if there is a terminal, and ask for confirmation."""
    if not settings.yes and sys.stdin.isatty():
        for one in offsets[:SHOWN_BEFORE]:
            start = old_starts.get(one[:2])
            say(f"  {one.topic}[{one.partition}]  {'none' if start is None else start} -> {one.offset}")
        if len(offsets) > SHOWN_BEFORE:
            say(f"  and {len(offsets) - SHOWN_BEFORE} more")
    partitions = counted(len(offsets), "partition")
    question = f"Reset queue {printable(name)} in {partitions}, and forget which jobs are done there?"
    confirm(settings, f"{RECORDS_MAY_GO} {question}")


def _show_reset(
    settings: Settings, name: str, offsets: Sequence[QueueOffset], old_starts: dict[tuple[str, int], int | None]
) -> int:
    rows = [(one.topic, one.partition, old_starts.get(one[:2]), one.offset) for one in offsets]
    partitions = [offset_document(one) | {"former_offset": old_starts.get(one[:2])} for one in offsets]
    document = {"queue": name, "partitions": partitions, "dry_run": settings.dry_run}
    text = f"queue {printable(name)} {'could be ' * settings.dry_run}reset in {counted(len(offsets), 'partition')}"
    show(settings, document, text, OutputTable(("topic", "partition", "former", "offset"), rows))
    return EXIT_OK


def register(app: typer.Typer) -> None:
    """Add the commands to `penstock queue`."""
    command(app, "retry", "bootstrap", "timeout", "dry_run")(retry)
    command(app, "job", "bootstrap", "timeout", "dry_run")(job)
    command(app, "purge", "bootstrap", "timeout", "dry_run", "yes")(purge)
    command(app, "reset", "bootstrap", "timeout", "dry_run", "yes")(reset)

"""Formats queues as table rows, lines and JSON documents, and says what to do about their problems. Pure.

This is the output of `penstock queue`. A queue leases single records of topics, its jobs, to workers. A leased job is
"taken". One that waits for another delivery is "put back", and one that is not due yet is "delayed". A job that has
failed too often is "given up", and is "dying" until its record in the dead-letter topic is written. All these jobs are
"open". A queue with too many open jobs is "full", and begins no new ones.
"""

from collections.abc import Sequence
from dataclasses import asdict, fields
from typing import Any

from penstock.cli.common.acl_text import hint
from penstock.cli.common.output import Cell, OutputTable, error_document
from penstock.cli.common.times import duration_text, time_text
from penstock.client import (
    JobLease,
    PenstockError,
    QueueCounts,
    QueueDescription,
    QueueOffset,
    QueuePartitionDescription,
    QueuePriority,
    QueueSettings,
    QueueSummary,
    QueueWorker,
)
from penstock.client.admin.queues import settings_fields
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.held_keys import holds_keys
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.printable import command_line, printable, shell_word
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import counted

COUNT_COLUMNS = ("waiting", "taken", "put_back", "delayed", "done", "given_up", "oldest")
QUEUE_COLUMNS = ("queue", "topics", "workers", *COUNT_COLUMNS, "note")
PARTITION_COLUMNS = ("topic", "partition", "start", "end", *COUNT_COLUMNS, "note")
PRIORITY_COLUMNS = ("priority", "topics", *COUNT_COLUMNS)
LEASE_COLUMNS = ("worker", "topic", "partition", "offset", "deliveries", "remaining")
TOPICS_SHOWN = 3
"""How many topics a row of the human-readable list shows."""
PRIORITIES_SHOWN = 10
"""How many priorities the line of settings shows."""
_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))


def exact_duration(ms: int) -> str:
    """Return a duration as the options take it: 30s, 90m."""
    return next(f"{ms // size}{unit}" for unit, size in _UNITS if ms % size == 0) if ms else "0s"


def _duration(ms: int | None, *, exact: bool) -> Cell:
    return ms if exact or ms is None else duration_text(ms)


def _count_cells(counts: QueueCounts | None, *, exact: bool) -> Sequence[Cell]:
    if counts is None:
        return (None,) * len(COUNT_COLUMNS)
    numbers = counts.waiting, counts.leased, counts.put_back, counts.delayed, counts.done, counts.given_up
    return (*numbers, _duration(counts.oldest_age_ms, exact=exact))


def _topics_cell(topics: Sequence[str], *, exact: bool) -> Cell:
    shown = topics if exact else topics[:TOPICS_SHOWN]
    return ",".join(shown) + (f" and {len(topics) - len(shown)} more" if shown != topics else "") or None


# ---- Tables. With `exact` they are for programs: lists of names are complete, and times are in ms.


def queues_table(queues: Sequence[QueueSummary], *, exact: bool) -> OutputTable:
    """Return a table with a row for each queue."""
    rows: list[Sequence[Cell]] = []
    for one in queues:
        topics, workers = _topics_cell(one.topics, exact=exact), None if one.counts is None else one.workers
        rows.append((one.name, topics, workers, *_count_cells(one.counts, exact=exact), _note(one)))
    return OutputTable(QUEUE_COLUMNS, rows)


def _note(queue: QueueSummary) -> str | None:
    dead = 0 if queue.counts is None else queue.counts.dead
    problems = (
        (queue.paused, "paused"),
        (queue.error, "no answer"),
        (queue.write_error, "cannot write"),
        (queue.full, "full"),
        (queue.dead_letter_error, "dead letters stuck"),
        (queue.warnings, "warning"),
        (dead, counted(dead, "dead letter")),
        (queue.is_counting_dead, "counting dead letters"),
    )
    return ", ".join(text for problem, text in problems if problem) or None


def partitions_table(partitions: Sequence[QueuePartitionDescription], *, exact: bool) -> OutputTable:
    """Return a table with a row for each partition."""
    rows = [
        (
            *(one.topic, one.partition, one.start_offset, one.end_offset),
            *_count_cells(one.counts, exact=exact),
            str(one.error) if one.error is not None else "full" if one.full else None,
        )
        for one in partitions
    ]
    return OutputTable(PARTITION_COLUMNS, rows)


def priorities_table(backlogs: Sequence[QueuePriority]) -> OutputTable:
    """Return a table for people, with a row for each priority."""
    rows = [
        (one.priority, _topics_cell(one.topics, exact=False), *_count_cells(one.counts, exact=False))
        for one in backlogs
    ]
    return OutputTable(PRIORITY_COLUMNS, rows)


def workers_table(workers: Sequence[QueueWorker]) -> OutputTable:
    """Return a table for people, with a row for each worker."""
    rows = [(one.worker, one.leased, _duration(one.idle_ms, exact=False)) for one in workers]
    return OutputTable(("worker", "taken", "idle"), rows)


def leases_table(leases: Sequence[JobLease], *, exact: bool, every: bool = False) -> OutputTable:
    """Return a table with a row for each job. With `every`, the list has all open jobs, and two more columns."""
    rows = []
    for one in leases:
        remaining = _duration(one.remaining_ms, exact=exact) if one.worker else None
        state_cells = one.state, one.due_ms if exact or one.due_ms is None else time_text(one.due_ms)
        rows.append(
            (one.worker or None, one.topic, one.partition, one.offset, one.deliveries, remaining, *state_cells * every)
        )
    return OutputTable(LEASE_COLUMNS + ("state", "due") * every, rows)


def settings_table(settings: QueueSettings) -> OutputTable:
    """Return the settings for programs."""
    values = settings_fields(settings)
    values |= {name: str(value).lower() for name, value in values.items() if isinstance(value, bool)}
    if "priorities" in values:
        values["priorities"] = ",".join(_priority_words(settings)) or None
    return OutputTable(tuple(values), [tuple(values.values())])


# ---- Lines for people.


def _priority_words(settings: QueueSettings) -> list[str]:
    """Return the priorities as --priority takes them, the highest first."""
    return [f"{topic}={priority}" for topic, priority in sorted(settings.priorities.items(), key=lambda one: -one[1])]


def _priority_facts(settings: QueueSettings) -> list[str]:
    words, percent = _priority_words(settings), settings.lower_priority_percent
    more = f" and {len(words) - PRIORITIES_SHOWN:,} more" if len(words) > PRIORITIES_SHOWN else ""
    facts = (
        (words, f"priorities {' '.join(words[:PRIORITIES_SHOWN])}{more}"),
        (percent, f"{percent}% for lower priorities"),
        (settings.include_priority_topics, "includes priority topics"),
    )
    return [text for is_set, text in facts if is_set]


def settings_line(settings: QueueSettings) -> str:
    """Return a queue's settings as one line."""
    ago_ms, dead_topic = settings.start_duration_ms, settings.dead_letter_topic
    facts = [
        f"lease {exact_duration(settings.lease_ms)}",
        f"max deliveries {settings.max_deliveries:,}" + " (a failing job with a key holds it)" * holds_keys(settings),
        *([] if dead_topic is None else [f"dead letters to {printable(dead_topic)}"]),
        "ordered by key" if settings.ordered else "not ordered",
        f"start {settings.start if ago_ms is None else '-' + exact_duration(ago_ms)}",
        f"max open {settings.max_open:,}",
        *_priority_facts(settings),
    ]
    return "  " + ", ".join(facts)


def head_lines(queue: QueueSummary) -> list[str]:
    """Return the lines that are shown above a queue's tables."""
    coordinator = "no coordinator" if queue.coordinator is None else f"coordinator node {queue.coordinator}"
    lines = [f"{printable(queue.name)}  {counted(queue.workers, 'worker')}  {coordinator}"]
    lines.append(settings_line(queue.settings))
    if queue.paused:
        state = "paused by a mirror" if queue.is_pause_copied else "paused"
        lines.append(f"  {state}: no worker gets jobs until `{command_line('penstock queue resume', queue.name)}`")
    if (counts := queue.counts) is not None:
        oldest = "" if counts.oldest_age_ms is None else f", the oldest is {duration_text(counts.oldest_age_ms)} old"
        waiting = f"{counts.waiting:,} waiting ({counts.put_back:,} put back, {counts.delayed:,} delayed)"
        lines.append(f"  now: {waiting}, {counts.leased:,} taken{oldest}")
        totals = [f"{counts.done:,} done", f"{counts.given_up:,} given up"]
        totals += [f"{counted(counts.expired, 'lease')} expired"] if counts.expired else []
        totals += [f"{counts.purged:,} purged"] if counts.purged else []
        totals += [f"{counts.vanished:,} deleted from their topic before they were settled"] if counts.vanished else []
        lines.append(f"  so far: {', '.join(totals)}")
    return [*lines, *(f"  {line}" for line in problem_lines(queue))]


def letter_lines(queue: QueueDescription) -> list[str]:
    """Say how many dead letters wait for an operator, and where they are."""
    summary, topics = queue.summary, queue.dead_letter_topics
    counting = ["  its dead letters are being counted"] if summary.is_counting_dead else []
    if summary.counts is None or not summary.counts.dead:
        return counting
    where = f" in {', '.join(map(printable, topics))}" if topics else ""
    lines = [f"  {counted(summary.counts.dead, 'dead letter')}{where}", *counting]
    if topics:
        read = command_line("penstock consume", topics[0], options="--from-beginning --exit-at-end --format json")
        lines.append(f"    to see why: {read}")
    return [*lines, f"    to run their jobs again: {command_line('penstock queue retry', summary.name)}"]


def problem_lines(queue: QueueSummary) -> list[str]:
    """Say what holds a queue up, and what to do."""
    lines = [f"warning: the queue {printable(text)}" for text in queue.warnings]
    if queue.write_error is not None:
        lines.append(f"nobody can take or settle jobs: {printable(queue.write_error.message)}")
        lines.append("  see `penstock cluster health`")
    if queue.full and queue.counts is not None:
        lines += _why_full(queue, queue.counts)
    if queue.dead_letter_error is not None and queue.counts is not None:
        stuck = counted(queue.counts.dying, "dead letter")
        lines.append(f"{stuck} cannot be written: {printable(queue.dead_letter_error.message)}")
        lines += (f"  {line}" for line in _dead_letter_advice(queue, queue.dead_letter_error))
    return lines


def _why_full(queue: QueueSummary, counts: QueueCounts) -> list[str]:
    other_count = counts.open - counts.leased - counts.dying - counts.delayed
    other_label = "put back, or behind a job with their key" if queue.settings.ordered else "ready to be taken again"
    kinds = (
        (counts.leased, "taken"),
        (counts.delayed, "delayed"),
        (counts.dying, "given up"),
        (other_count, other_label),
    )
    breakdown = ", ".join(f"{count:,} {kind}" for count, kind in kinds if count > 0)
    if queue.full_cause == "dead_letters":
        reason = f"full: {counted(counts.dying, 'dead letter')} not written yet"
        return [reason, "  no further jobs are begun until some are written"]
    if queue.full_cause == "node_limit":
        reason = "full: the queues of its coordinator's node have as many open jobs as `queue_open_jobs` allows"
        return [reason, "  no further jobs are begun: `penstock queue list` shows the other queues"]
    alter = command_line("penstock queue alter", queue.name, options="--max-open N")
    return [
        f"full: {counted(counts.open, 'job')} open ({breakdown}), and the limit is {queue.settings.max_open:,}",
        f"  no further jobs are begun until some are settled; to raise the limit: {alter}",
    ]


def _dead_letter_advice(queue: QueueSummary, error: PenstockError) -> list[str]:
    topic = queue.settings.dead_letter_topic
    if error.reason is Reason.STORE_FULL:
        usage = "penstock quota list" if QUOTA in error.metadata else "penstock broker list"
        return [f"they are kept, and written when there is room: see `{usage}`", *_drop_advice(queue, "refused")]
    if error.reason is Reason.RECORD_TOO_LARGE:
        lines = _drop_advice(queue, "oversized")
        if topic is not None:
            raise_limit = command_line("penstock topic alter", topic, options="--config max_batch_bytes=N")
            lines.insert(0, f"to let the topic take them: {raise_limit}")
        return lines
    if topic is None:
        names = ", ".join(dead_letter_topic_of(queue.name, None, origin) for origin in queue.topics)
        own_topic = command_line("penstock queue alter", queue.name, options="--dead-letter-topic TOPIC")
        return [
            f"they are kept, and tried again; the cluster itself creates {names or 'their topic'}",
            f"to have them written to a topic of yours: {own_topic}",
        ]
    if error.reason is Reason.UNKNOWN_TOPIC:
        return [f"to create the topic: {command_line('penstock topic create', topic)}"]
    if error.reason is not Reason.ACCESS_DENIED:
        return [f"they are kept, and tried again: see `{command_line('penstock topic describe', topic)}`"]
    alter = command_line("penstock queue alter", queue.name, options=f"--dead-letter-topic {shell_word(topic)}")
    grant = hint(error)
    return [
        *([] if grant is None else [f"an administrator can allow it: {grant}"]),
        f"to have them written with your own rights: {alter}",
    ]


def _drop_advice(queue: QueueSummary, state: str) -> list[str]:
    drop = command_line("penstock queue job drop", queue.name, "TOPIC:PARTITION:OFFSET")
    return [
        f"their jobs are listed as {state} by: {command_line('penstock queue leases', queue.name, options='--all')}",
        f"to drop one for good, without a dead letter: {drop}",
    ]


# ---- JSON documents.


def _with_errors(document: dict[str, Any], **errors: PenstockError | None) -> dict[str, Any]:
    return document | {name: error_document(error) for name, error in errors.items() if error is not None}


def _count_fields(counts: QueueCounts | None) -> dict[str, Any]:
    return dict.fromkeys(one.name for one in fields(QueueCounts)) if counts is None else asdict(counts)


def summary_document(queue: QueueSummary) -> dict[str, Any]:
    """Return a queue as a JSON object for a list."""
    document = {
        "queue": queue.name,
        "topics": list(queue.topics),
        "workers": queue.workers,
        "coordinator": queue.coordinator,
        "paused": queue.paused,
        "full": queue.full,
        "warnings": list(queue.warnings),
        **_count_fields(queue.counts),
        **({"is_counting_dead": True} if queue.is_counting_dead else {}),
        "settings": settings_fields(queue.settings),
    }
    return _with_errors(
        document, dead_letter_error=queue.dead_letter_error, write_error=queue.write_error, error=queue.error
    )


def queue_document(queue: QueueDescription) -> dict[str, Any]:
    """Return a queue as a JSON object, with its workers and partitions, and its priorities if it has any."""
    backlogs = [
        {"priority": one.priority, "topics": list(one.topics), **asdict(one.counts)} for one in queue.priorities
    ]
    return {
        **summary_document(queue.summary),
        **({"priorities": backlogs} if backlogs else {}),
        "dead_letter_topics": list(queue.dead_letter_topics),
        "workers": [asdict(one) for one in queue.workers],
        "partitions": [_partition_document(one) for one in queue.partitions],
    }


def _partition_document(one: QueuePartitionDescription) -> dict[str, Any]:
    partition_fields = {
        name: getattr(one, name) for name in ("topic", "partition", "start_offset", "end_offset", "full")
    }
    return _with_errors(partition_fields | asdict(one.counts), error=one.error)


def offset_document(one: QueueOffset) -> dict[str, Any]:
    """Return an offset as a JSON object."""
    return {"topic": one.topic, "partition": one.partition, "offset": one.offset}

"""The options of `penstock queue create` and `alter` that let a queue prefer some of its topics, and their warnings."""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any

import typer

from penstock.cli.common.output import say
from penstock.client import Admin, PenstockError, QueueSettings
from penstock.protocol.limits import MAX_LOWER_PRIORITY_PERCENT, MAX_PRIORITY, topic_name_problem
from penstock.protocol.printable import printable
from penstock.protocol.wording import counted

_RANGE = f"from {-MAX_PRIORITY} to {MAX_PRIORITY}"
_NUMBER = re.compile(r"[+-]?[0-9]{1,9}")
_SKIPS = {
    "latest": ". The queue starts at latest, so jobs that are sent before a worker names the topic are skipped",
    "by_duration": ". Jobs that are older than the queue's --start when a worker first names the topic are skipped",
}

Priorities = Annotated[
    list[str] | None,
    typer.Option(
        "--priority",
        metavar="TOPIC=N",
        help=f"Jobs of a higher N go first, {_RANGE}. Other topics have 0, and 0 removes one. Repeatable.",
    ),
]
LowerPriorityPercent = Annotated[
    int | None,
    typer.Option(
        min=0,
        max=MAX_LOWER_PRIORITY_PERCENT,
        help="The least share of the jobs that goes to lower priorities while they wait. At first 0.",
    ),
]
IncludePriorityTopics = Annotated[
    bool | None,
    typer.Option(
        "--include-priority-topics/--no-include-priority-topics",
        help="Workers also get the topics with a priority that they have not named, if they may read them.",
        show_default=False,
    ),
]


def priority_options(texts: Sequence[str] | None, percent: int | None, includes: bool | None) -> dict[str, Any]:
    """Parse the three options into arguments of `Admin.create_queue` and `Admin.alter_queue`."""
    priorities: dict[str, int] = {}
    for topic, priority in map(_parse, texts or ()):
        if priorities.setdefault(topic, priority) != priority:
            raise typer.BadParameter(f"topic {topic!r} is given two priorities", param_hint="--priority")
    return {"priorities": priorities or None, "lower_priority_percent": percent, "include_priority_topics": includes}


def _parse(text: str) -> tuple[str, int]:
    topic, _, number = text.partition("=")
    if not _NUMBER.fullmatch(number) or abs(int(number)) > MAX_PRIORITY:
        problem: str | None = f"{text!r} is not TOPIC=N with a whole number {_RANGE}, like resets=10"
    else:
        problem = topic_name_problem(topic)
    if problem:
        raise typer.BadParameter(problem, param_hint="--priority")
    return topic, int(number)


async def warn_of_unread(
    admin: Admin,
    queue: str,
    priorities: Mapping[str, int] | None,
    settings: QueueSettings,
    planned: Collection[str] | None = None,
) -> None:
    """Warn of new priorities that have no effect yet, as after a typo. `planned`: the topics of a queue to be made."""
    if not (named := [topic for topic, priority in (priorities or {}).items() if priority]):
        return
    try:
        existing = {one.name for one in await admin.list_topics()}
        read = existing if settings.include_priority_topics else planned
        read = (await admin.describe_queue(queue)).summary.topics if read is None else read
    except PenstockError:  # the change has succeeded, and this user need not be allowed to look
        return
    skips = "" if settings.include_priority_topics else _SKIPS.get(settings.start, "")
    for topic in named:
        if topic not in existing:
            problem = "does not exist, or you may not describe it"
            say(f"penstock: warning: topic {topic} has a priority, but {problem}{skips}")
        elif topic not in read:
            advice = "let its workers name the topic, or add --include-priority-topics"
            say(f"penstock: warning: queue {printable(queue)} does not read topic {topic} yet: {advice}{skips}")


async def included_before(admin: Admin, queue: str, changes: Mapping[str, Any]) -> Collection[str]:
    """Return the topics that a queue includes, if these arguments of `Admin.alter_queue` may end that for some."""
    if changes["include_priority_topics"] is not False and all((changes["priorities"] or {}).values()):
        return ()
    try:
        listed = await admin.list_queues()
    except PenstockError:  # the change itself may still succeed
        return ()
    return next((_included(one.settings) for one in listed if one.name == queue), ())


def _included(settings: QueueSettings) -> Collection[str]:
    return settings.priorities.keys() if settings.include_priority_topics else ()


async def warn_of_stranded(admin: Admin, queue: str, before: Collection[str], settings: QueueSettings) -> None:
    """Warn of the jobs of topics that were included `before`, and with these settings are not."""
    if not (dropped := set(before).difference(_included(settings))):
        return
    try:
        partitions = (await admin.describe_queue(queue)).partitions
    except PenstockError:  # as in `warn_of_unread`
        return
    jobs = Counter[str]()
    for one in partitions:
        jobs[one.topic] += one.counts.waiting + one.counts.leased
    for topic in sorted(dropped.intersection(+jobs)):
        text = f"topic {topic} has {counted(jobs[topic], 'unfinished job')}, but is no longer included"
        say(f"penstock: warning: {text}: only workers that name it get its jobs")

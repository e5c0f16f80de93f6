"""The options of `penstock queue create` and `alter` that let a queue prefer some of its topics, and their warnings."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any

import typer

from penstock.client import Admin, PenstockError, QueueSettings
from penstock.client.cli.common.output import say
from penstock.protocol.limits import MAX_LOWER_PRIORITY_PERCENT, MAX_PRIORITY, topic_name_problem
from penstock.protocol.printable import printable

_RANGE = f"from {-MAX_PRIORITY} to {MAX_PRIORITY}"
_NUMBER = re.compile(r"[+-]?[0-9]{1,9}")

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
    for topic in named:
        if topic not in existing:
            say(f"penstock: warning: topic {topic} has a priority, but does not exist, or you may not describe it")
        elif topic not in read:
            advice = "let its workers name the topic, or add --include-priority-topics"
            say(f"penstock: warning: queue {printable(queue)} does not read topic {topic} yet: {advice}")

"""Finds the groups and queues that would lose something by `penstock topic trim`, `delete` or `alter`.

The counts are upper bounds, from offsets alone. It asks only for what the user may describe, waits for a share of the
command's timeout, and raises no error of the cluster: the result then says what is not known.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from penstock.cli.common.output import say
from penstock.cli.common.times import offsets_at
from penstock.cli.settings import Format, Settings
from penstock.client import (
    Admin,
    GroupDescription,
    PenstockError,
    QueueDescription,
    QueueSummary,
    UnknownGroupError,
    UnknownQueueError,
    UnknownTopicError,
)
from penstock.protocol.dead_letter_rules import dead_letter_topic_of, is_default_of, origin_topic

TIMEOUT_SHARE = 1 / 6
"""The share of the timeout for which coordinators are awaited, and then the leaders of the topics."""
CALLS_AT_ONCE = 16
"""The limit of calls to one coordinator. One that is down thus holds up no other."""
MAX_LINES = 20
"""The text names this many losses, and this many things that are not known. JSON has all."""

type Loss = Literal["unread_records", "offsets", "unfinished_jobs", "retries", "dead_letters", "dead_letter_topic"]
_TEXTS: Mapping[Loss, str] = {
    "unread_records": "would lose {count} record(s) of topic {topic} that it has not read",
    "offsets": "would lose its offsets in topic {topic}",
    "unfinished_jobs": "would lose {count} unfinished job(s) of topic {topic}",
    "retries": "could not retry {count} dead letter(s) from topic {topic}",
    "dead_letters": "would lose {count} dead letter(s) in topic {topic}",
    "dead_letter_topic": "would lose its dead-letter topic {topic}",
}


class RecordDeletion(NamedTuple):
    """The records that a command may delete from a topic."""

    before: Mapping[int, int] | None = None
    """For each partition, the first offset that stays. None means that any record may go."""
    finished: bool = False
    """Later records go too, once the topic's queues have finished them."""
    whole_topic: bool = False


class ReaderLoss(NamedTuple):
    """One thing that a group or a queue would lose. `at_most` is None if it is not counted."""

    type: Literal["group", "queue"]
    name: str
    topic: str
    loses: Loss
    at_most: int | None = None

    def line(self) -> str:
        """Return the loss as a line of text."""
        count = "any" if self.at_most is None else f"up to {self.at_most:,}"
        return f"{self.type} {self.name!r} {_TEXTS[self.loses].format(count=count, topic=self.topic)}"


@dataclass(slots=True)
class AffectedReaders:
    """The losses that a command would cause, and sentences about what could not be found out."""

    losses: list[ReaderLoss] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    read_topics: set[str] = field(default_factory=set)
    """The topics that a group reads, or a queue from their start, or that take a queue's dead letters."""

    @property
    def document(self) -> dict[str, Any]:
        """The part of the command's JSON object. It is empty if nobody is affected."""
        affected = {"losses": [one._asdict() for one in self.losses], "unknown": self.unknown}
        return {"affected": affected} if self.losses or self.unknown else {}

    def warn(self, settings: Settings) -> None:
        """Write the lines to standard error, unless this is a dry run that has them in its JSON."""
        if settings.dry_run and settings.format is Format.JSON:
            return
        for lines in ([one.line() for one in self.losses], self.unknown):
            for line in lines[:MAX_LINES]:
                say(line)
            if len(lines) > MAX_LINES:
                say(f"and {len(lines) - MAX_LINES:,} more: --format json has all")


async def affected_by(settings: Settings, admin: Admin, deletions: Mapping[str, RecordDeletion]) -> AffectedReaders:
    """Return who would lose something by these deletions, which are given by topic."""
    readers = _TopicReaders(admin, deletions.keys())
    await readers.find(settings.timeout_s * TIMEOUT_SHARE)
    losses = [loss for topic, deletion in deletions.items() for loss in readers.losses(topic, deletion)]
    return AffectedReaders(sorted(losses, key=lambda loss: loss[:4]), sorted(readers.unknown), readers.read)


class _TopicReaders:
    """The groups and queues of some topics, as far as the cluster has told them in time."""

    def __init__(self, admin: Admin, topics: Collection[str]) -> None:
        self._admin = admin
        self._topics = frozenset(topics)
        self._deadline_s = 0.0
        self._limits = defaultdict[int | None, asyncio.Semaphore](lambda: asyncio.Semaphore(CALLS_AT_ONCE))
        self._groups: list[GroupDescription] = []
        self._queues: list[QueueDescription] = []
        self._all_queues: list[QueueSummary] = []
        self._logs: dict[str, dict[int, range]] = {}
        """The offsets of each partition. A deleted topic has no partitions; one that did not answer has no entry."""
        self.unknown: list[str] = []
        self.read: set[str] = set()

    async def find(self, timeout_s: float) -> None:
        """Ask the coordinators, and then the leaders of the topics that are in use. Each step has the timeout."""
        self._deadline_s = asyncio.get_running_loop().time() + timeout_s
        await asyncio.gather(self._find_groups(), self._find_queues(), self._check_rights())
        self.read = {one.topic for group in self._groups for one in group.partitions}
        for queue in self._all_queues:
            from_start = queue.topics if queue.settings.start == "earliest" else ()
            self.read.update(from_start, [queue.settings.dead_letter_topic or ""])
        used = self.read.union(*(queue.topics for queue in self._all_queues))
        letters = {name for name in self._topics if origin_topic(name)}
        letters |= {
            _letter_topic(one.summary, name) for one in self._queues for name in self._topics & {*one.summary.topics}
        }
        self._deadline_s = asyncio.get_running_loop().time() + timeout_s
        await asyncio.gather(*map(self._find_logs, sorted(used & self._topics | letters)))

    @asynccontextmanager
    async def _asking(self, question: str) -> AsyncIterator[None]:
        """End the body at the deadline or at an error, and note that the question has no answer."""
        try:
            with suppress(UnknownGroupError, UnknownQueueError):  # it was deleted meanwhile
                async with asyncio.timeout_at(self._deadline_s):
                    yield
        except PenstockError as error:
            self.unknown.append(f"it is not known {question}: {error.message}")
        except TimeoutError:
            self.unknown.append(f"it is not known {question}: no answer came in time")

    async def _check_rights(self) -> None:
        async with self._asking("whether you may see all groups and queues"):
            identity = await self._admin.identity()
            if identity.access_control and not identity.administrator:
                self.unknown.append(f"only what user {identity.user!r} may describe was checked for losses")

    async def _find_groups(self) -> None:
        groups = []
        async with self._asking("which groups would lose records"):
            groups = await self._admin.list_groups()
        await asyncio.gather(*(self._find_group(one.group_id, one.coordinator) for one in groups))

    async def _find_group(self, name: str, coordinator: int | None) -> None:
        async with self._asking(f"whether group {name!r} would lose records"), self._limits[coordinator]:
            group = await self._admin.describe_group(name, lag=False)
            if any(one.topic in self._topics for one in group.partitions):
                self._groups.append(group)

    async def _find_queues(self) -> None:
        async with self._asking("which queues would lose jobs"):
            self._all_queues = await self._admin.list_queues()
        queues = [one for one in self._all_queues if one.error or self._topics.intersection(one.topics)]
        await asyncio.gather(*map(self._find_queue, queues))

    async def _find_queue(self, queue: QueueSummary) -> None:
        async with self._asking(f"whether queue {queue.name!r} would lose jobs"), self._limits[queue.coordinator]:
            self._queues.append(await self._admin.describe_queue(queue.name))

    async def _find_logs(self, topic: str) -> None:
        async with self._asking(f"how many records topic {topic} has"):
            try:
                starts = await offsets_at(self._admin, topic, "earliest")
                ends = await offsets_at(self._admin, topic, "latest", starts)
                self._logs[topic] = {index: range(start, ends[index]) for index, start in starts.items()}
            except UnknownTopicError:
                self._logs[topic] = {}

    def losses(self, topic: str, deletion: RecordDeletion) -> Iterator[ReaderLoss]:
        """Yield what the readers of a topic would lose."""
        logs = self._logs.get(topic)
        if logs == {}:
            return
        deleted = logs
        if logs is not None and deletion.before is not None:
            deleted = {at: range(log.start, min(log.stop, deletion.before.get(at, 0))) for at, log in logs.items()}
        queues = [queue for queue in self._queues if topic in queue.summary.topics]
        for queue in queues:
            yield from self._of_queue(queue, topic, deleted, whole_topic=deletion.whole_topic)
        if deletion.finished and (queues or self.unknown):
            deleted = logs
        for group in self._groups:
            yield from _of_group(group, topic, deleted, whole_topic=deletion.whole_topic)
        for name, named in ((queue.name, queue.settings.dead_letter_topic) for queue in self._all_queues):
            if (named == topic if named else is_default_of(name, topic)) and _count(deleted) != 0:
                yield ReaderLoss("queue", name, topic, "dead_letters", _count(deleted))
            if named == topic and deletion.whole_topic:  # a default one is created again
                yield ReaderLoss("queue", name, topic, "dead_letter_topic")

    def _of_queue(
        self, queue: QueueDescription, topic: str, deleted: Mapping[int, range] | None, *, whole_topic: bool
    ) -> Iterator[ReaderLoss]:
        name, letters = queue.summary.name, _count(self._logs.get(_letter_topic(queue.summary, topic)))
        count = None if deleted is None else _unfinished(queue, topic, deleted)
        if count != 0:
            yield ReaderLoss("queue", name, topic, "unfinished_jobs", count)
        if whole_topic and letters != 0:  # a retry needs the topic, but none of its records
            yield ReaderLoss("queue", name, topic, "retries", letters)


def _letter_topic(queue: QueueSummary, topic: str) -> str:
    return dead_letter_topic_of(queue.name, queue.settings.dead_letter_topic, topic)


def _count(offsets: Mapping[int, range] | None) -> int | None:
    return None if offsets is None else sum(map(len, offsets.values()))


def _from(offsets: range, first: int | None) -> range:
    return range(max(offsets.start, first or 0), offsets.stop)


def _of_group(
    group: GroupDescription, topic: str, deleted: Mapping[int, range] | None, *, whole_topic: bool
) -> Iterator[ReaderLoss]:
    """Yield a group's losses. If it reads the topic, a partition without a committed offset counts as unread."""
    partitions = [one for one in group.partitions if one.topic == topic]
    committed = {one.partition: one.committed.offset for one in partitions if one.committed is not None}
    count = None if deleted is None else sum(len(_from(gone, committed.get(at))) for at, gone in deleted.items())
    if partitions and count != 0:
        yield ReaderLoss("group", group.group_id, topic, "unread_records", count)
    elif committed and whole_topic:
        yield ReaderLoss("group", group.group_id, topic, "offsets")


def _unfinished(queue: QueueDescription, topic: str, deleted: Mapping[int, range]) -> int:
    """Return how many unfinished jobs are among these offsets at most. The queue may not have seen the newest."""
    counts = {at: len(gone) for at, gone in deleted.items()}
    for one in queue.partitions:
        if one.topic == topic and (gone := deleted.get(one.partition)):
            jobs = one.counts.waiting + one.counts.leased + one.counts.dying + len(_from(gone, one.end_offset))
            counts[one.partition] = min(jobs, len(_from(gone, one.start_offset)))
    return sum(counts.values())

"""The part of a mirror that copies job queues from a Penstock source: their settings and their progress (rule 80).

A queue hands the records of its topics to workers, as jobs. Its progress in a partition is a *cursor*, from which on
all records are still to do, and the *open* (unfinished) jobs below it. Below the *floor*, no dead letter can be
retried. A queue *follows* if its copy is kept up to date. Progress is copied only after the jobs' *outputs*, the
records that their workers wrote, are copied too; an OutputBarrier checks that.

"Here" is the target, "there" the source. Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import asdict, replace
from itertools import pairwise

from penstock.client.admin.queues import QueueSummary
from penstock.client.backup.calls.cluster import BackupAdmin
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.plans.queue_plan import LOG_START, PAGE_JOBS, pages_of
from penstock.client.errors import UnknownQueueError
from penstock.client.mirror.ends import OutputBarrier
from penstock.client.mirror.errors import MirrorError
from penstock.client.mirror.groups import GROUPS_AT_ONCE, may_pass
from penstock.client.mirror.partition import NEVER_MS
from penstock.client.mirror.penstock_source import PenstockSource
from penstock.client.mirror.source import MirrorSource
from penstock.client.mirror.target import MirrorTarget
from penstock.client.mirror.topics import GroupSelection, TargetTopic, TopicSelection, promoted_from
from penstock.client.network.failures import UnknownCallError
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import PROMOTED_FROM
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

OLD_TARGET = "queues do not follow until all nodes of this cluster are upgraded"
ONLY_HERE = "is only here. If it reads a copy, it gives all of its jobs: delete it if it is old"
SAME_CLUSTER = "does not follow within one cluster. In the copy it begins where its setting `start` says"
Names = Mapping[str, str]  # topic names: from those of one cluster to those of the other
Listing = dict[str, QueueSummary]
Progress = dict[TopicPartition, pb.QueuePartitionState]  # of one queue, by the names of its topics at the source
Queues = dict[str, Progress]


async def read_queues(admin: BackupAdmin, selection: GroupSelection, origins: Names) -> tuple[Listing, Queues]:
    """Return the chosen queues, and their progress in the topics of `origins`, which maps names to the source's."""
    listed, queues = Listing(), Queues()

    async def read(name: str) -> None:
        with contextlib.suppress(UnknownQueueError):
            pages = await admin.read_queue_state(name)
            for one in (one for page in pages for one in page.partitions if one.topic in origins):
                merged = queues.setdefault(name, {}).setdefault(TopicPartition(origins[one.topic], one.partition), one)
                merged.jobs.extend(() if merged is one else one.jobs)

    with contextlib.suppress(UnknownCallError):  # the cluster's version has no queues
        listed = {one.name: one for one in await admin.list_queues() if selection.wants(one.name)}
    await for_each([at for at, one in listed.items() if one.error or origins.keys() & one.topics], read, GROUPS_AT_ONCE)
    return listed, queues


def first_jobs(queues: Queues) -> dict[str, dict[TopicPartition, int]]:
    """Return for each queue the offsets of its first unfinished jobs."""
    return {
        name: {at: one.jobs[0].offset if one.jobs else max(0, one.cursor) for at, one in progress.items()}
        for name, progress in queues.items()
    }


def held_back(newest: Progress, other: Progress, ends: Mapping[TopicPartition, int]) -> Progress:
    """Return the progress that both have reached, up to `ends`. A job whose dead letter is not written stays open."""
    common = {at: pb.QueuePartitionState(partition=at.partition, source=newer.source) for at, newer in newest.items()}
    for at, state in common.items():
        newer, older = newest[at], other.get(at, pb.QueuePartitionState(cursor=LOG_START))
        jobs = {job.offset: job for job in (*older.jobs, *newer.jobs)}
        state.cursor = min(newer.cursor, older.cursor, ends.get(at, newer.cursor))
        state.floor = min(newer.floor, older.floor, max(0, state.cursor))
        state.jobs.extend(jobs[offset] for offset in sorted(jobs) if offset < state.cursor)
        for job in state.jobs:
            job.ClearField("give_up_reason")
    return common


def first_page(progress: Progress) -> Progress:
    """Cut each partition's progress to its first page of open jobs, which a single call can write atomically."""
    cuts = {at: one.jobs[PAGE_JOBS].offset for at, one in progress.items() if len(one.jobs) > PAGE_JOBS}
    return held_back(progress, progress, cuts) if cuts else progress


def cut_short(queues: Queues) -> Iterator[str]:
    """Yield a sentence for each queue here that may have only the first page of its open jobs."""
    for name in sorted(name for name, some in queues.items() if any(len(at.jobs) == PAGE_JOBS for at in some.values())):
        yield f"queue {name!r} gives all jobs again that lie behind the first {PAGE_JOBS:,} open ones of a partition"


def copy_pages(states: Iterable[pb.QueuePartitionState]) -> list[pb.QueueStatePage]:
    """Split states into pages, each safe without the later ones: no cursor passes jobs of a following page."""
    pages = list(pages_of(states, ()))
    for page, following in pairwise(pages):  # `continued`: a partition's jobs go on from the page before
        if following.partitions[0].continued:
            last = page.partitions[-1]
            last.cursor = following.partitions[0].jobs[0].offset
            last.floor = min(last.floor, last.cursor)
    return pages


def _only(queues: Queues, keeps: Callable[[pb.QueuePartitionState], bool]) -> Queues:
    kept = {name: {at: one for at, one in progress.items() if keeps(one)} for name, progress in queues.items()}
    return {name: held_back(progress, progress, {}) for name, progress in kept.items() if progress}


def _origins(topic: TargetTopic) -> list[str]:
    """Return the source's name for a topic that is mirrored or was promoted. The list is empty for other topics."""
    config_entries = [promoted_from(topic.setting.origin)] if topic.mirror else topic.explicit
    # After its prefix, the entry is "<topic id> <topic name> <cluster id>".
    return [one.split(" ")[1] for one in config_entries if one.startswith(PROMOTED_FROM) and " " in one]


class QueueFollower:
    """The copier of the chosen queues of another Penstock cluster. It reports errors as text, and does not raise."""

    def __init__(
        self, source: MirrorSource, target: MirrorTarget, own: GroupSelection, topics: TopicSelection | None = None
    ) -> None:
        """A running mirror passes `topics`. A promotion does not: then all open jobs are copied, not only one page."""
        self.complete_ms = NEVER_MS
        """The jobs that were finished at this time are finished here, except for the queues in `left_out`."""
        # `left_out` says which queues are not copied, and why. `there` is the queues' progress at the source.
        self.left_out, self.there = list[str](), Queues()
        self.working: list[str] = []
        """Queues that have workers at the source."""
        self.notes: list[str] = []
        """Notes on queues that are not copied, and do not block a promotion."""
        self._source, self._target, self._selection, self._topics = source, target, own, topics
        self._waiting: tuple[int, OutputBarrier, Queues] | None = None
        """The progress that waits for its outputs: when it was read, its barrier, and the progress itself."""
        self._refusals, self._troubles, self._tokens = set[str](), list[str](), dict[str, str]()

    async def follow(self, topics: Collection[TargetTopic], planned: Names | None = None) -> str:
        """Copy the queues of `topics`. Return why that is incomplete, or "".

        A dry run passes no `topics`, but `planned`: the topics' names here, by their names at the source.
        """
        self._refusals, self._troubles, read_ms = set(), [], self._target.clock.monotonic_ms()
        self._tokens = {one.name: one.setting.token for one in topics}
        names = planned or {one.setting.origin.topic: one.name for one in topics}
        with self._noting("queues are left out"):
            if isinstance(self._source, PenstockSource) and names:
                if await self._is_target():
                    _, found = await read_queues(self._target, self._selection, {one: one for one in names})
                    self.notes = [f"queue {name!r} {SAME_CLUSTER}" for name in sorted(found)]
                else:
                    read_ms = await self._follow(self._source, names, topics, read_ms)
            self.left_out = []
        self.left_out = sorted(self._refusals) or self.left_out
        self.complete_ms = self.complete_ms if self._troubles else read_ms
        return "".join(self._troubles[:1])

    async def _is_target(self) -> bool:
        """Return whether the source is the target cluster, in which a queue would follow itself."""
        here = await self._target.describe_cluster()
        return (await self._source.outline(lambda _: False)).cluster_id == f"{here.cluster_id}/{here.cluster_uuid}"

    @contextlib.contextmanager
    def _noting(self, what: str) -> Iterator[None]:
        """Catch an error of the block, and record it: in `_troubles` if it is temporary, else in `_refusals`."""
        try:
            yield
        except (MirrorError, PenstockError) as error:
            if isinstance(error, MirrorError | UnknownQueueError) or may_pass(error):
                self._troubles.append(f"{what} for now: {error}")
            else:
                self._refusals.add(OLD_TARGET if error.reason is Reason.UNSUPPORTED else f"{what}: {error.message}")

    async def _follow(self, source: PenstockSource, names: Names, topics: Collection[TargetTopic], now_ms: int) -> int:
        """Copy the progress once its jobs' output records are here (rule 78). Return when that progress was read."""
        listed, self.there = await read_queues(source.admin, self._selection, {one: one for one in names})
        existing, target_progress = await read_queues(
            self._target, self._selection, {new: old for old, new in names.items()}
        )
        self.working = sorted(name for name in self.there if listed[name].workers)
        only_here = (one for one in existing.values() if one.name not in listed)
        maybe_stale = (one.name for one in only_here if not one.topics or {*names.values()} & {*one.topics})
        self.notes = [f"queue {name!r} {ONLY_HERE}" for name in maybe_stale]
        partitions = {(one.setting.origin.topic_id, index) for one in topics for index in range(one.partitions)}
        there = _only(self.there, lambda one: not topics or (one.topic_id, one.partition) in partitions)
        there = {name: first_page(one) if self._topics else one for name, one in there.items()}
        # `source` is the id by which dead letters name the topic. It ends with the topic's id in the cluster where the
        # queue began to read it. So this keeps only the progress that was copied.
        here = _only(target_progress, lambda one: not one.source.endswith(one.topic_id))
        read_ms, barrier, oldest = self._waiting or (now_ms, OutputBarrier(source, self._target, self._topics), there)
        waiting = {name: held_back(there[name], one, {}) for name, one in oldest.items() if name in there}
        if missing_outputs := await barrier.settle(topics) if topics and there != here else "":
            self._troubles.append(f"queues wait for the outputs of their jobs: {missing_outputs}")
        self._waiting = (read_ms, barrier, waiting) if missing_outputs else None
        ends = {at: one.end for at, one in barrier.copies.items() if one.bounds}
        present = await self._target.topics() if there else {}
        copy_names = {origin: one.name for one in present.values() for origin in _origins(one)}
        copy_names |= {origin: name if name in present else "" for origin, name in names.items()}

        async def follow(name: str) -> None:
            progress, copied = there.get(name, {}), here.get(name, {})
            with_outputs = (
                copied if missing_outputs else {at: one for at, one in waiting.get(name, {}).items() if at in ends}
            )
            wanted = copied if progress == copied else held_back(progress, with_outputs, ends)
            with self._noting(f"queue {name!r} is left out"):
                if dropped := {names[at.topic] for at in copied if at in ends} - {names[at.topic] for at in progress}:
                    await self._drop(source.admin, existing[name], dropped, is_listed=name in listed)
                if progress:
                    read_topics = set(existing[name].topics if name in existing else ())
                    promoted = {topic for topic in read_topics & {*copy_names.values()} if not present[topic].mirror}
                    followed = {
                        *map(copy_names.get, listed[name].topics),
                        *(names[at.topic] for at in (*copied, *progress)),
                    }
                    if extra := sorted(read_topics - promoted - followed):
                        raise PenstockError(
                            Reason.QUEUE_EXISTS, f"another queue of its name reads topic {extra[0]} here"
                        )
                    changed = {} if wanted == copied else wanted
                    await self._copy(listed[name], existing.get(name), changed, copy_names, is_live=bool(promoted))

        await for_each(sorted(here | there), follow, GROUPS_AT_ONCE)
        return read_ms

    async def _copy(
        self, queue: QueueSummary, here: QueueSummary | None, progress: Progress, names: Names, *, is_live: bool
    ) -> None:
        """Copy a queue's progress, then its settings. `is_live`: it reads a promoted topic too, and keeps its settings.

        The progress goes first: a queue that is in use here refuses it, and a new one must not start at the log end.
        """
        name, dead_letters, is_dry_run = queue.name, queue.settings.dead_letter_topic or "", not self._tokens
        settings = replace(queue.settings, dead_letter_topic=names.get(dead_letters, dead_letters) or None)
        if here is None:
            with contextlib.suppress(UnknownQueueError):  # raises another error if the node is too old for the call
                await self._target.copy_queue_state(pb.CopyQueueStateRequest(queue=name))
            at_start = replace(settings, start="earliest", start_duration_ms=None)
            await self._target.create_queue(name, validate_only=is_dry_run, **asdict(at_start))
        elif here.error is not None:  # its topics are not known
            raise here.error
        elif here.settings.ordered != settings.ordered:
            raise PenstockError(Reason.QUEUE_EXISTS, "it is ordered on one side only: delete it here")
        for at, one in progress.items():
            one.topic = names[at.topic]
        for page in copy_pages(one for one in progress.values() if one.topic) if here or not is_dry_run else ():
            request = pb.CopyQueueStateRequest(queue=name, state=page, tokens=self._tokens, validate_only=is_dry_run)
            await self._target.copy_queue_state(request)
        if (here.settings != settings and not is_live) if here else not is_dry_run:
            changes = {key: one for key, one in asdict(settings).items() if key != "ordered"}
            changes["dead_letter_topic"] = settings.dead_letter_topic or ""
            await self._target.alter_queue(name, validate_only=is_dry_run, **changes)

    async def _drop(self, source: BackupAdmin, queue: QueueSummary, topics: set[str], *, is_listed: bool) -> None:
        """Delete or reset a queue that the source has deleted or reset. An unlisted queue may only be hidden there."""
        with contextlib.suppress(UnknownQueueError):
            if not is_listed and await source.read_queue_state(queue.name):
                raise PenstockError(Reason.ACCESS_DENIED, "the mirror's user may not describe it at the source")
        if is_listed or set(queue.topics) != topics:
            await self._target.reset_queue(queue.name, "forget", topics=topics)
        else:
            await self._target.delete_queue(queue.name)

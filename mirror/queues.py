"""The part of a mirror that copies job queues from a Penstock source: their settings, pause and progress (rule 80).

A queue hands the records of its topics to workers, as jobs. Its progress in a partition has four parts:

- the cursor: all records from this offset on are still to do;
- the open jobs: those below the cursor that are not finished;
- the floor: the offset of the last purge;
- the notes on the dead letters that were retried or dropped (see `letters`).

A job must not count as finished at the target before its outputs, the records that its worker wrote, are copied. If the
source were lost then, nobody would write them again. So each round of `QueueFollower` reads the progress at the source,
holds it back until an OutputBarrier says that the outputs have arrived, and only then writes it to the target.

"Here" is the target, "there" the source. A queue "follows" if its copy here is kept up to date.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import pairwise
from typing import NamedTuple

from penstock.backup.concurrency import for_each
from penstock.backup.plans.queue_plan import LOG_START, PAGE_JOBS, pages_of, renamed_priorities
from penstock.client.admin.queues import QueueSettings, QueueSummary
from penstock.client.errors import UnknownQueueError
from penstock.client.records import TopicPartition
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.ends import OutputBarrier
from penstock.mirror.errors import MirrorError
from penstock.mirror.groups import GROUPS_AT_ONCE, may_pass
from penstock.mirror.letters import common_notes, position_note, shared_positions, with_letters_below
from penstock.mirror.partition import NEVER_MS
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TargetTopic, TopicSelection, promoted_from
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import PROMOTED_FROM
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

ONLY_HERE = "is only here. If it reads a copy, it gives all of its jobs: delete it if it is old"
SAME_CLUSTER = "does not follow within one cluster. In the copy it begins where its setting `start` says"

Names = Mapping[str, str]
"""The names of topics in one cluster, by their names in the other."""
type Listing = dict[str, QueueSummary]
"""The summaries of queues, by the queues' names."""
Progress = dict[TopicPartition, pb.QueuePartitionState]
"""The progress of one queue. The keys have the topics' names at the source, also for progress that was read here."""
Queues = dict[str, Progress]
"""The progress of queues, by the queues' names."""


# ---- Reading a cluster's queues.


class ClusterQueues(NamedTuple):
    """The selected queues of one cluster."""

    summaries: Listing
    progress: Queues
    """Only of those queues that have progress in a topic that was asked for."""


async def read_queues(admin: MirrorAdmin, selection: GroupSelection, origins: Names) -> ClusterQueues:
    """Return the selected queues, and their progress in the topics of `origins`, which maps names to the source's."""
    queues = Queues()

    async def read_progress(name: str) -> None:
        with contextlib.suppress(UnknownQueueError):  # it was deleted after the listing
            if progress := _progress_in(summaries[name], await admin.read_queue_state(name), origins):
                queues[name] = progress

    summaries = {queue.name: queue for queue in await admin.list_queues() if selection.wants(queue.name)}
    # A summary with an error does not name the queue's topics, so that queue may read any of them.
    relevant = [name for name, queue in summaries.items() if queue.error or origins.keys() & queue.topics]
    await for_each(relevant, read_progress, GROUPS_AT_ONCE)
    return ClusterQueues(summaries, queues)


def _letter_topic(queue: QueueSummary, topic: str) -> str:
    return dead_letter_topic_of(queue.name, queue.settings.dead_letter_topic, topic)


def _progress_in(queue: QueueSummary, pages: Sequence[pb.QueueStatePage], origins: Names) -> Progress:
    """Join the pages of a queue's state, leaving out the topics that are not in `origins`."""
    progress, retried = Progress(), dict[str, list[pb.RetiredLetters]]()
    for one in (one for page in pages for one in page.retried):
        retried.setdefault(one.topic, []).append(position_note(one.partition, one.offset))
    for page in pages:
        for state in page.partitions:
            if state.topic not in origins:
                continue
            partition = TopicPartition(origins[state.topic], state.partition)
            if partition in progress:  # its open jobs go on from the page before
                progress[partition].jobs.extend(state.jobs)
            else:
                state.retired.extend(retried.get(_letter_topic(queue, state.topic), ()))
                progress[partition] = state
    return progress


# ---- Calculations on progress. They do no IO.


def first_jobs(queues: Queues) -> dict[str, dict[TopicPartition, int]]:
    """Return for each queue the first offset in each partition whose record it needs."""
    return {
        name: {partition: _first_job(state) for partition, state in progress.items()}
        for name, progress in queues.items()
    }


def _first_job(state: pb.QueuePartitionState) -> int:
    by_record = (job.offset for job in state.jobs if not job.HasField("letter"))
    return next(by_record, max(0, state.cursor))  # the cursor LOG_START is negative


def held_back(newest: Progress, other: Progress, ends: Mapping[TopicPartition, int]) -> Progress:
    """Return the progress in which a job is finished only if it is in both, for the partitions of `newest`.

    No cursor lies beyond its partition's offset in `ends`, if it has one. The result is new, and has only the fields
    that a mirror copies.
    """
    common = Progress()
    for partition, newer in newest.items():
        older = other.get(partition, pb.QueuePartitionState(cursor=LOG_START))
        state = pb.QueuePartitionState(partition=partition.partition, source=newer.source)
        state.cursor = min(newer.cursor, older.cursor, ends.get(partition, newer.cursor))
        state.floor = min(newer.floor, older.floor, max(0, state.cursor))
        open_jobs = {job.offset: job for job in (*older.jobs, *newer.jobs)}  # of a job in both, the newer one counts
        state.jobs.extend(open_jobs[offset] for offset in sorted(open_jobs) if offset < state.cursor)
        letters = {job.offset: job.letter for job in older.jobs if job.HasField("letter")}
        for job in state.jobs:
            job.ClearField("give_up_reason")  # its dead letter is not written yet, so here it is an ordinary open job
            if job.offset in letters:  # a later letter of the job may not be here yet
                job.letter.CopyFrom(letters[job.offset])
        left_out = (job for job in (*newer.jobs, *older.jobs) if job.offset >= state.cursor)
        state.retired.extend(common_notes(newer.retired, older.retired, left_out))
        common[partition] = state
    return common


def first_page(progress: Progress) -> Progress:
    """Cut each partition's progress to its first page of open jobs, which a single call can write atomically."""
    page_ends = {
        partition: state.jobs[PAGE_JOBS].offset for partition, state in progress.items() if len(state.jobs) > PAGE_JOBS
    }
    return held_back(progress, progress, page_ends) if page_ends else progress


def cut_short(queues: Queues) -> Iterator[str]:
    """Yield a sentence for each queue here that may have only the first page of its open jobs."""
    for name in sorted(queues):
        if not any(len(state.jobs) == PAGE_JOBS for state in queues[name].values()):
            continue
        yield f"queue {name!r} gives all jobs again that lie behind the first {PAGE_JOBS:,} open ones of a partition"


def paused_notes(names: Iterable[str]) -> Iterator[str]:
    """Yield a sentence for each of these queues, which are paused here."""
    for name in sorted(names):
        yield f"queue {name!r} is paused: it gives no jobs here until `{command_line('penstock queue resume', name)}`"


def copy_pages(states: Iterable[pb.QueuePartitionState]) -> list[pb.QueueStatePage]:
    """Split states into pages, each of which is safe even if the later ones are never written."""
    pages = list(pages_of(states, ()))
    for page, next_page in pairwise(pages):
        rest = next_page.partitions[0]
        if rest.continued:
            # The next page has more open jobs of this page's last partition. Below the cursor, they would count as
            # finished until that page is written.
            last = page.partitions[-1]
            last.cursor = rest.jobs[0].offset
            last.floor = min(last.floor, last.cursor)
            # Nor may their letters be retired before.
            rest.retired.extend(last.retired)
            last.ClearField("retired")
    return pages


def add_positions(
    pages: Sequence[pb.QueueStatePage], topic: str, states: Sequence[pb.QueuePartitionState], reached: Mapping[int, int]
) -> None:
    """Let pages set the retry positions in a dead-letter topic, which spares the notes that stand for them.

    `states` are all partitions that have their letters there. Until the last page, no position rises above `reached`,
    or passes the letter of a job that a later page has.
    """
    later = (job for page in pages[1:] for state in page.partitions if state.continued for job in state.jobs)
    early, final = shared_positions(states, later), shared_positions(states)
    for index in sorted({*final, *reached}):
        if len(pages) > 1:
            pages[0].retried.add(topic=topic, partition=index, offset=min(early.get(index, 0), reached.get(index, 0)))
        pages[-1].retried.add(topic=topic, partition=index, offset=final.get(index, 0))


def _only(queues: Queues, keeps: Callable[[pb.QueuePartitionState], bool]) -> Queues:
    """Return the states that `keeps` accepts, without the queues that then have none.

    They pass through `held_back`, which drops the fields that differ between clusters. So the two sides' can be equal.
    """
    result = Queues()
    for name, progress in queues.items():
        if kept := {partition: state for partition, state in progress.items() if keeps(state)}:
            result[name] = held_back(kept, kept, {})
    return result


def _was_copied(state: pb.QueuePartitionState) -> bool:
    """Return whether a mirror wrote this state, as opposed to a queue that began to read the topic in this cluster."""
    # `source` is the id by which dead letters name the topic. It ends with the id that the topic has in the cluster
    # where the queue began to read it.
    return not state.source.endswith(state.topic_id)


# ---- What one round of copying works with.


@dataclass(frozen=True, slots=True)
class _HeldProgress:
    """Progress that was read at the source, and may be copied once its jobs' outputs are here."""

    read_ms: int
    barrier: OutputBarrier
    """It first looked at the source after `queues` was read, so it covers the outputs of all their finished jobs."""
    queues: Queues


@dataclass(frozen=True, slots=True)
class _TopicCopies:
    """What the target has of the source's topics."""

    followed: Names
    """The topics whose queues this round copies: their names here, by their names at the source."""
    names: Names
    """The same for all topics that are mirrored or were promoted. A followed topic that is not here yet has ""."""
    promoted: frozenset[str]
    """The names here of those that are no longer mirrored."""
    ends: Mapping[TopicPartition, int]
    """The high watermarks here, of the partitions whose logs at the source are known to continue their copies."""
    present: Mapping[str, TargetTopic]
    """All topics here."""

    def with_letters_here(self, queue: QueueSummary | None, progress: Progress) -> Progress:
        """Return a source queue's progress without what it says of dead letters that the copies cannot have."""
        result = dict(progress)
        for partition, state in progress.items():
            name = "" if queue is None else self.names.get(_letter_topic(queue, partition.topic), "")
            letters = self.present.get(name)
            if letters is None or not letters.mirror:
                # A promoted topic has the source's letters only up to where the two have parted.
                ancestors = () if letters is None else letters.lineage.ancestors
                result[partition] = with_letters_below(state, (ancestors[-1].ends if ancestors else None) or ())
        return result

    def settings_here(self, settings: QueueSettings) -> QueueSettings:
        """Return a queue's settings with the topics' names here. A topic that is no copy gets no priority."""
        names, letters = self.names, settings.dead_letter_topic or ""
        own = {topic: one for topic, one in settings.priorities.items() if topic in names or topic not in self.present}
        priorities = renamed_priorities(own, {**names, **self.followed})
        return replace(settings, dead_letter_topic=names.get(letters, letters) or None, priorities=priorities)


@dataclass(frozen=True, slots=True)
class _QueueCopy:
    """One queue, as both clusters have it."""

    name: str
    there: QueueSummary | None
    """None if the source does not list it. Then `source_progress` is empty."""
    here: QueueSummary | None
    """None if the target does not list it. Then `copied_progress` is empty."""
    source_progress: Progress
    copied_progress: Progress
    """What a mirror has written here before."""
    safe_progress: Progress
    """Progress whose jobs' outputs are known to be here."""

    def progress_to_write(self, ends: Mapping[TopicPartition, int]) -> Progress:
        """Return the progress that the target should have now, or nothing if it has it already."""
        if self.source_progress == self.copied_progress:
            return {}
        wanted = held_back(self.source_progress, self.safe_progress, ends)
        return {} if wanted == self.copied_progress else wanted

    def pages_to_write(self, copies: _TopicCopies) -> list[pb.QueueStatePage]:
        """Return `progress_to_write` under the topics' names here. Topics that are not here yet are left out."""
        progress = self.progress_to_write(copies.ends)
        for partition, state in progress.items():
            state.topic = copies.names[partition.topic]
        pages = copy_pages(state for state in progress.values() if state.topic)
        if self.there is None or not pages:
            return pages
        origins: dict[str, set[str]] = {}
        for topic in {*self.there.topics, *(partition.topic for partition in progress)}:
            origins.setdefault(_letter_topic(self.there, topic), set()).add(topic)
        for letters, topics in sorted(origins.items()):
            states = [state for partition, state in progress.items() if partition.topic in topics and state.topic]
            if states and copies.names.get(letters):
                if topics - {partition.topic for partition, state in progress.items() if state.topic}:
                    states.append(pb.QueuePartitionState())  # the jobs of those topics are not copied with this
                copied = [state for partition, state in self.copied_progress.items() if partition.topic in topics]
                add_positions(pages, copies.names[letters], states, shared_positions(copied))
        return pages

    def dropped_topics(self, copies: _TopicCopies) -> set[str]:
        """Return the names here of the topics in which the queue has copied progress, but none at the source."""
        copied = {copies.followed[partition.topic] for partition in self.copied_progress if partition in copies.ends}
        return copied - {copies.followed[partition.topic] for partition in self.source_progress}

    def foreign_topics(self, copies: _TopicCopies) -> set[str]:
        """Return the topics that the queue reads here, and that the source's queue does not account for."""
        if self.here is None or self.there is None:
            return set()
        listed = {copies.names.get(topic) for topic in self.there.topics}
        begun = {copies.followed[partition.topic] for partition in (*self.copied_progress, *self.source_progress)}
        return set(self.here.topics) - copies.promoted - listed - begun


def _topic_copies(followed: Names, present: Mapping[str, TargetTopic], barrier: OutputBarrier) -> _TopicCopies:
    """Collect the copies among the target's `present` topics, with the ends that `barrier` has last seen."""
    names = {origin: topic.name for topic in present.values() for origin in _origins(topic)}
    names |= {origin: name if name in present else "" for origin, name in followed.items()}
    return _TopicCopies(
        followed=followed,
        names=names,
        promoted=frozenset(name for name in names.values() if name in present and not present[name].mirror),
        ends={partition: copy.end for partition, copy in barrier.copies.items() if copy.bounds},
        present=present,
    )


def _origins(topic: TargetTopic) -> Iterator[str]:
    """Yield the source's name for a topic that is mirrored or was promoted, and nothing for other topics."""
    config_entries = [promoted_from(topic.setting.origin)] if topic.mirror else topic.explicit
    for entry in config_entries:
        if entry.startswith(PROMOTED_FROM) and " " in entry:
            _prefix_and_topic_id, name, *_cluster_id = entry.split(" ")
            yield name


async def _check_letters_are_copied(source: MirrorAdmin, queue: QueueSummary, progress: Progress, names: Names) -> None:
    """Raise if a queue has letters in a default topic without a copy. Their jobs would count as finished here."""
    lacking = {_letter_topic(queue, partition.topic) for partition in progress} - names.keys()
    if lacking and not queue.settings.dead_letter_topic and queue.counts and queue.counts.dead:
        for topic in sorted(lacking.intersection((await source.describe_queue(queue.name)).dead_letter_topics)):
            text = f"its dead letters are in topic {topic}, which is excluded, or hidden from the mirror's user"
            raise PenstockError(Reason.INVALID_CONFIG, text)


def _only_here_notes(there: Listing, here: Listing, names: Names) -> list[str]:
    """Return a note for each queue that only the target has, and that reads a copy or may do so later."""
    copies = set(names.values())
    return [
        f"queue {queue.name!r} {ONLY_HERE}"
        for queue in here.values()
        if queue.name not in there and (not queue.topics or copies.intersection(queue.topics))
    ]


def _has_own_pause(queue: QueueSummary) -> bool:
    return queue.paused and not queue.is_pause_copied


class QueueFollower:
    """The copier of the chosen queues of another Penstock cluster. It reports errors as text, and does not raise."""

    def __init__(
        self, source: MirrorSource, target: MirrorTarget, own: GroupSelection, topics: TopicSelection | None = None
    ) -> None:
        """A running mirror passes `topics`. A promotion does not: then all open jobs are copied, not only one page."""
        self.complete_ms = NEVER_MS
        """The jobs that were finished at this time are finished here, except for the queues in `left_out`."""
        self.left_out: list[str] = []
        """Sentences that say which queues are not copied, and why."""
        self.there = Queues()
        """The queues' progress at the source, as last read."""
        self.working: list[str] = []
        """Queues that have workers at the source."""
        self.notes: list[str] = []
        """Notes on queues that are paused or not copied, and do not block a promotion."""
        self.warnings: list[str] = []
        """Sentences on queues that are copied without some of their settings."""
        self._source = source
        self._target = target
        self._queue_selection = own
        self._topic_selection = topics
        self._held: _HeldProgress | None = None
        """What an earlier round could not copy. Newer progress does not replace it, or on a busy source the outputs
        would never catch up."""
        self._refusals: set[str] = set()
        """This round's errors that will not pass by themselves."""
        self._temporary_errors: list[str] = []
        """This round's other errors."""
        self._tokens: dict[str, str] = {}
        """The tokens that allow this round to write, by the topics' names here. A dry run has none."""

    async def follow(self, topics: Collection[TargetTopic], planned: Names | None = None) -> str:
        """Copy the queues of `topics`, in one round. Return why that is incomplete, or "".

        A dry run passes no `topics`, but `planned`: the topics' names here, by their names at the source.
        """
        self._refusals, self._temporary_errors, self.warnings = set(), [], []
        read_ms = self._target.clock.monotonic_ms()
        self._tokens = {topic.name: topic.setting.token for topic in topics}
        names = planned or {topic.setting.origin.topic: topic.name for topic in topics}
        with self._noting("queues are left out"):
            if isinstance(self._source, PenstockSource) and names:
                if await self._is_target():
                    found = await read_queues(self._target, self._queue_selection, {name: name for name in names})
                    self.notes = [f"queue {name!r} {SAME_CLUSTER}" for name in sorted(found.progress)]
                else:
                    read_ms = await self._follow(self._source, names, topics, read_ms)
            self.left_out = []  # not reached after an error: a round that broke off does not clear earlier refusals
        self.warnings.sort()
        if self._refusals:
            self.left_out = sorted(self._refusals)
        if self._temporary_errors:
            return self._temporary_errors[0]
        self.complete_ms = read_ms
        return ""

    async def _is_target(self) -> bool:
        """Return whether the source is the target cluster, in which a queue would follow itself."""
        here = await self._target.describe_cluster()
        return (await self._source.outline(lambda _: False)).cluster_id == f"{here.cluster_id}/{here.cluster_uuid}"

    @contextlib.contextmanager
    def _noting(self, what: str) -> Iterator[None]:
        """Catch an error of the block, and record it: in `_temporary_errors` or in `_refusals`."""
        try:
            yield
        except (MirrorError, PenstockError) as error:
            if isinstance(error, MirrorError | UnknownQueueError) or may_pass(error):
                self._temporary_errors.append(f"{what} for now: {error}")
            else:
                self._refusals.add(f"{what}: {error.message}")

    async def _follow(self, source: PenstockSource, names: Names, topics: Collection[TargetTopic], now_ms: int) -> int:
        """Copy the progress once its jobs' output records are here (rule 78). Return when that progress was read."""
        there = await read_queues(source.admin, self._queue_selection, {name: name for name in names})
        self.there = there.progress
        origins = {name: origin for origin, name in names.items()}
        here = await read_queues(self._target, self._queue_selection, origins)
        self.working = sorted(name for name in there.progress if there.summaries[name].workers)
        self.notes = _only_here_notes(there.summaries, here.summaries, names)
        paused = {name for name in there.progress if there.summaries[name].paused}
        paused |= {name for name in here.progress if _has_own_pause(here.summaries[name])}
        self.notes += paused_notes(paused)

        newest = self._progress_to_copy(there.progress, topics)
        copied = _only(here.progress, _was_copied)
        held = self._hold(source, newest, now_ms)
        # A dry run writes nothing, and unchanged progress has no new outputs. So neither waits.
        missing_outputs = await held.barrier.settle(topics) if topics and newest != copied else ""
        if missing_outputs:
            self._temporary_errors.append(f"queues wait for the outputs of their jobs: {missing_outputs}")
        self._held = held if missing_outputs else None
        copies = _topic_copies(names, await self._target.topics() if newest else {}, held.barrier)

        async def follow_queue(name: str) -> None:
            if missing_outputs:  # no further job is finished here, but one that the source has reopened is reopened
                safe = copied.get(name, {})
            else:
                safe = {at: state for at, state in held.queues.get(name, {}).items() if at in copies.ends}
            queue = _QueueCopy(
                name,
                there=there.summaries.get(name),
                here=here.summaries.get(name),
                source_progress=copies.with_letters_here(there.summaries.get(name), newest.get(name, {})),
                copied_progress=copies.with_letters_here(there.summaries.get(name), copied.get(name, {})),
                safe_progress=copies.with_letters_here(there.summaries.get(name), safe),
            )
            with self._noting(f"queue {name!r} is left out"):
                if topics and not missing_outputs and queue.there:
                    await _check_letters_are_copied(source.admin, queue.there, queue.source_progress, copies.names)
                await self._follow_queue(source, queue, copies)

        await for_each(sorted(copied | newest), follow_queue, GROUPS_AT_ONCE)
        return held.read_ms

    def _progress_to_copy(self, queues: Queues, topics: Collection[TargetTopic]) -> Queues:
        """Return the part of the source's progress that this round is to copy."""
        # Ids are compared, since a topic that was created again at the source is not the one that was copied. A dry run
        # has no copies yet, and keeps everything.
        partitions = {(topic.setting.origin.topic_id, index) for topic in topics for index in range(topic.partitions)}
        kept = _only(queues, lambda state: not topics or (state.topic_id, state.partition) in partitions)
        if not self._topic_selection:  # a promotion
            return kept
        return {name: first_page(progress) for name, progress in kept.items()}

    def _hold(self, source: PenstockSource, newest: Queues, now_ms: int) -> _HeldProgress:
        """Return the progress whose outputs this round checks: an earlier round's that still waits, or `newest`."""
        held = self._held or _HeldProgress(now_ms, OutputBarrier(source, self._target, self._topic_selection), newest)
        # The source may have reopened jobs or deleted queues since.
        queues = {name: held_back(newest[name], older, {}) for name, older in held.queues.items() if name in newest}
        return replace(held, queues=queues)

    async def _follow_queue(self, source: PenstockSource, queue: _QueueCopy, copies: _TopicCopies) -> None:
        """Bring one queue here up to date. Raises both clusters' errors."""
        if queue.here and (dropped := queue.dropped_topics(copies)):
            await self._drop(source.admin, queue.here, dropped, is_listed=queue.there is not None)
        if queue.there and queue.source_progress:
            if foreign := queue.foreign_topics(copies):
                raise PenstockError(Reason.QUEUE_EXISTS, f"another queue of its name reads topic {min(foreign)} here")
            is_live = queue.here is not None and not copies.promoted.isdisjoint(queue.here.topics)
            pages = queue.pages_to_write(copies)
            settings = copies.settings_here(queue.there.settings)
            await self._copy(replace(queue.there, settings=settings), queue.here, pages, is_live=is_live)

    async def _copy(
        self, queue: QueueSummary, here: QueueSummary | None, pages: Sequence[pb.QueueStatePage], *, is_live: bool
    ) -> None:
        """Copy a queue's progress, then its settings. `is_live`: it reads a promoted topic too, and keeps its settings.

        The progress goes first: a queue that is in use here refuses it, and a new one must not start at the log end.
        """
        is_dry_run, settings = not self._tokens, queue.settings
        if here is None:
            await self._create(queue.name, settings, is_dry_run=is_dry_run)
            if is_dry_run:  # the queue was not created, so there is nothing to check the other calls against
                return
        elif here.error is not None:  # its topics are not known
            raise here.error
        elif is_live and here.settings.ordered != settings.ordered:
            raise PenstockError(Reason.QUEUE_EXISTS, "it is ordered on one side only: delete it here")
        await self._write_progress(queue.name, pages, is_dry_run=is_dry_run)
        if here is None or (here.settings != settings and not is_live):
            changes = asdict(settings)
            changes["dead_letter_topic"] = settings.dead_letter_topic or ""  # None would leave it as it is
            changes["priorities"] = dict.fromkeys(here.settings.priorities if here else (), 0) | changes["priorities"]
            await self._target.alter_queue_copy(queue.name, validate_only=is_dry_run, **changes)
            old = settings if here is None else here.settings
            if (old.dead_letter_topic, old.ordered) != (settings.dead_letter_topic, settings.ordered):
                await self._write_progress(queue.name, pages, is_dry_run=is_dry_run)  # its letters and keys need these
        is_paused_here = here is not None and here.paused
        if queue.paused != is_paused_here and not (is_dry_run or is_live or (here and _has_own_pause(here))):
            await self._target.copy_pause(queue.name, is_paused=queue.paused)

    async def _create(self, name: str, settings: QueueSettings, *, is_dry_run: bool) -> None:
        """Create a queue that starts at the log start, so that it skips no job if its progress never arrives."""
        from_start = replace(settings, start="earliest", start_duration_ms=None)
        await self._target.create_queue_copy(name, validate_only=is_dry_run, **asdict(from_start))

    async def _write_progress(self, name: str, pages: Sequence[pb.QueueStatePage], *, is_dry_run: bool) -> None:
        for page in pages:
            request = pb.CopyQueueStateRequest(queue=name, state=page, tokens=self._tokens, validate_only=is_dry_run)
            await self._target.copy_queue_state(request)

    async def _drop(self, source: MirrorAdmin, queue: QueueSummary, topics: set[str], *, is_listed: bool) -> None:
        """Forget a queue's progress in `topics`, as the source has. Delete the queue if it is gone and reads no others.

        `is_listed`: the source lists the queue.
        """
        # A queue is also missing from the list if the mirror's user may not describe it. Its copy must stay then.
        with contextlib.suppress(UnknownQueueError):
            if not is_listed and await source.read_queue_state(queue.name):
                raise PenstockError(Reason.ACCESS_DENIED, "the mirror's user may not describe it at the source")
        if is_listed or set(queue.topics) != topics:
            await self._target.reset_queue(queue.name, "forget", topics=topics)
        else:
            await self._target.delete_queue(queue.name)

"""One queue (Kafka's share group) at its coordinator: its topics, waiting workers and unsent dead letters. Pure.

Workers take records as jobs, and settle (acknowledge) them. A "letter batch" holds dead letters. A "step" is
one round of `core`, whose changes are one log write. A queue "starts in" or "meets" a topic when it first reads it. A
partition's "cursor" is its next offset to hand out. A call "yields" when it stops waiting early, because partitions
that it did not ask for have jobs. A "watch" is a call that takes no jobs, and only waits until there are some. Dicts
with None values are ordered sets.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from penstock.node.coordinators.queue.deadlines import Deadlines
from penstock.node.coordinators.queue.letter_counts import LetterCounts
from penstock.node.coordinators.queue.letters import DyingJob, LetterOrigin
from penstock.node.coordinators.queue.messages import (
    GONE,
    Job,
    TopicPartition,
    WorkerRequest,
    WorkerResponse,
)
from penstock.node.coordinators.queue.partition import (
    LOG_START,
    STEP_CHANGES,
    CoordinatorContext,
    Delivery,
    Entry,
    Lease,
    LetterBatch,
    QueueContext,
    QueuePartition,
)
from penstock.node.coordinators.queue.priorities import Priorities, Ranking
from penstock.node.coordinators.queue.reads import ReadPlanner
from penstock.node.coordinators.queue.suspects import Place
from penstock.node.coordinators.queue.turns import Turns
from penstock.protocol.dead_letter_rules import is_default_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_QUEUE_PARTITIONS, MAX_QUEUE_TOPICS
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.raft.metadata.mirrors import describe_mirror
from penstock.raft.metadata.queues import QueueInfo

IDLE_MS = 10_000
"""A worker, or a selection of partitions, counts as active for this long after its last call."""
READ_WAIT_MS = 2_000
"""A call without settlements waits this long for existing jobs that are being read, even if it asked for less."""
FILL_WAIT_MS = 250
"""For so long, a batch of suspects waits for the jobs that are being read."""
DEFER_MS = 250
"""A call that gets nothing for the sake of an accused job is answered after this time, and its worker asks again."""
WAKE_MS = 50
"""How long jobs wait for the workers whose watches they have ended, before they end as many again."""
WAITING_CALLS = 10_000
IDLE_SELECTIONS = 100
"""Above this number, selections for which no call waits are dropped."""
SENDING_LETTER_BATCHES = 8
"""The maximum number of letter batches that one queue publishes at a time."""
LETTER_BATCH_PAUSE_MS = 1_000
"""The pause between attempts to publish a refused letter batch."""
EXPIRY_SHARE = 0.75
"""A paused queue warns when a job has had this share of its topic's `retention_ms`."""
FORGOTTEN_MS = 4 * 86_400_000
"""A job that has waited so long without a worker belongs to a forgotten queue. A weekend is shorter."""
OVERDUE_MS = 2 * 86_400_000
"""The same, if a default retention by age would have deleted the job by then. A night is shorter."""

type Reply = Callable[[object], bool]
"""Takes an answer or a PenstockError, and returns whether the caller still waited. Only the shell calls it."""
type _SelectionKey = tuple[tuple[bytes, ...], tuple[TopicPartition, ...]]  # whole topics, and single partitions


class WorkerCall:
    """A worker's request, from its arrival to its answer."""

    __slots__ = ("arrived_ms", "is_withdrawn", "reply", "request", "results", "selection", "step", "timer_ms")

    def __init__(self, request: WorkerRequest, arrived_ms: int, reply: Reply) -> None:
        self.request = request
        self.arrived_ms = arrived_ms
        self.reply = reply
        self.is_withdrawn = False
        """The caller has left."""
        self.results: Sequence[int] = ()  # a v1.SettlementResult for each settlement
        self.step = 0
        """The number of the step that made its settlements."""
        self.selection: Selection | None = None
        """The partitions that the call takes jobs from, while it waits."""
        self.timer_ms = 0


class Selection:
    """The partitions from which some calls take jobs."""

    __slots__ = (
        "is_held",
        "is_part",
        "members",
        "topic_ids",
        "used_ms",
        "waiting",
        "wake_ms",
        "watches",
        "woken",
        "yielding",
    )

    def __init__(self, key: _SelectionKey) -> None:
        self.topic_ids = frozenset((*key[0], *(topic_id for topic_id, _ in key[1])))
        self.is_part = bool(key[1])
        """Its calls are from members of a share group, which ask other nodes for other partitions."""
        self.is_held = False
        """Its jobs at hand are held back for those of a higher priority (rule 125)."""
        self.members: dict[QueuePartition, None] = {}
        self.waiting: dict[WorkerCall, None] = {}
        self.yielding: dict[WorkerCall, None] = {}
        """The waiting calls that are past their `yield_ms`."""
        self.watches: dict[WorkerCall, None] = {}
        self.woken = self.wake_ms = 0
        """How many watches the jobs at hand have ended, and when they end more."""
        self.used_ms = 0


class QueueTopic(NamedTuple):
    """A topic in which a queue has started. It may have been deleted since."""

    topic_id: bytes
    source: bytes
    """The id by which dead letters refer to the topic. See LetterOrigin."""


class LetterBatchOrder(NamedTuple):
    """A letter batch for the shell to publish, once the step that returns it is committed (rule 54)."""

    letter_batch: LetterBatch
    queue: QueueInfo
    origin: LetterOrigin
    jobs: Sequence[DyingJob]
    is_addressed: bool = True
    """False if the letter batch has no topic. Then nothing is published, but a default topic is created."""


class Queue:
    """A queue at its coordinator. `waits` and `answers` belong to the core; answers are sent after the commit."""

    def __init__(
        self,
        info: QueueInfo,
        coordinator: CoordinatorContext,
        waits: Deadlines[WorkerCall],
        answers: list[tuple[WorkerCall, WorkerResponse | PenstockError]],
    ) -> None:
        self.context = QueueContext(info, coordinator)
        self._coordinator = coordinator
        self._waits = waits
        self._answers = answers
        self.topics: dict[str, QueueTopic] = {}
        self.partitions: dict[bytes, list[QueuePartition]] = {}
        """The partitions by topic id, only for topics that still exist."""
        self.retried: dict[TopicPartition, int] = {}
        """Per dead-letter partition, the offset below which all was retried. `operations.retire` adds longer keys."""
        self.listing: tuple[object, list[int]] = None, []
        """The listing that is being read page by page, and its sorted offsets."""
        self.letter_counts = LetterCounts()
        self.changed_topics: dict[str, None] = {}  # the keys of `topics` to write in this step
        self.changed_retried: dict[TopicPartition, None] = {}  # likewise of `retried`
        self.must_write = False  # this step is written even if nothing has changed
        self.workers: dict[str, int] = {}
        """The workers, each with the time of its last call."""
        self.knows_workers_ms = 0
        """Until this time, the workers of a former coordinator may not have called yet."""
        self._selections: dict[_SelectionKey, Selection] = {}
        self._selected: dict[QueuePartition, dict[Selection, None]] = {}  # the selections that include each partition
        self.reads = ReadPlanner(self.context, partial(_is_wanted, self._selected))
        self.priorities = Priorities(self.context, self.reads)
        self._assigned: QueueInfo | None = None  # the settings whose priorities all partitions have
        self._awaited: dict[Selection, None] = {}  # the selections with waiting calls
        self._watched: dict[Selection, None] = {}  # the selections with watches
        self._deferred: dict[WorkerCall, None] = {}  # the calls that only wait for DEFER_MS
        self._waiting = 0  # the number of waiting calls and watches
        self._sending = 0  # the number of letter batches being published
        self._refused: dict[LetterBatch, int] = {}
        """The refused letter batches, each with the time of its next attempt."""
        self.dead_letter_error: PenstockError | None = None

    @property
    def info(self) -> QueueInfo:
        """The queue's name, id and settings."""
        return self.context.info

    def all_partitions(self) -> list[QueuePartition]:
        """Return the partitions, by the names of their topics."""
        topic_ids = (self.topics[name].topic_id for name in sorted(self.topics))
        return [partition for topic_id in topic_ids for partition in self.partitions.get(topic_id, ())]

    def has(self, partition: QueuePartition) -> bool:
        """Whether this is still one of the queue's partitions."""
        return self.partitions.get(partition.topic_id, [])[partition.index : partition.index + 1] == [partition]

    def waiting_calls(self) -> list[WorkerCall]:
        """Return the calls that wait for jobs, including watches."""
        watches = [call for selection in self._watched for call in selection.watches]
        return [call for selection in self._awaited for call in selection.waiting] + watches + list(self._deferred)

    def check_unused(self, *, with_letters: bool = True) -> None:
        """Raise QUEUE_IN_USE if the queue has workers, leases or unwritten dead letters."""
        leased = sum(len(partition.leased) for partition in self.all_partitions())
        workers = {*self.workers, *(call.request.worker for call in self.waiting_calls())}
        for count, what in (
            (len(workers), f"workers ({{}}): stop them, and wait {IDLE_MS // 1000} s"),
            (leased, "leased jobs ({}): wait until they are settled or their leases have ended"),
            (self.context.dying if with_letters else 0, "dead letters that are not written yet ({})"),
        ):
            if count:
                raise PenstockError(Reason.QUEUE_IN_USE, f"queue {self.info.name!r} has {what.format(count)}")

    def warnings(self) -> Iterator[tuple[str, str]]:
        """Yield health warnings as (reason, text after the queue name). No text names a topic, which may be secret."""
        context, topics = self.context, self._coordinator.image.topics
        if context.scheduled and not self._coordinator.trusted_ms:
            yield "QUEUE_WAITS_FOR_CLOCK", "holds back its delayed jobs, because its coordinator does not know the time"
        if any(topics[topic_id].config.compacts for topic_id in self.partitions if topic_id in topics):
            yield "QUEUE_READS_COMPACTED", "reads a compacted topic, so jobs may be deleted without being counted"
        if self.info.settings.paused:
            if any(map(self._may_expire, self.all_partitions())):
                yield "PAUSED_JOBS_EXPIRE", "is paused, and retention may soon delete jobs that wait in it"
        elif self.info.settings.ordered and any(one.has_unordered for one in self.all_partitions()):
            yield "QUEUE_FULL", "has jobs that were opened just as it became ordered, and later ones wait for them"
        elif not context.is_full and (
            full := sum(one.is_full for of_topic in self.partitions.values() for one in of_topic)
        ):
            yield "QUEUE_FULL", f"is full in {full} of its partitions, and keeps the rest of max_open for the others"

    def _may_expire(self, partition: QueuePartition) -> bool:
        """Whether retention may soon delete a job. Only a partition's leader knows how near a limit of size is."""
        topic = self._coordinator.image.topics.get(partition.topic_id)
        first = next((entry for entry in partition.entries.values() if entry.letter is None), None)
        if topic is None or not topic.config.deletes or (oldest_ms := partition.oldest_ms(first)) is None:
            return False
        config = topic.config
        age_ms = self._coordinator.wall_ms - config.retention_pause.ages_from(oldest_ms)
        is_old = config.retention_time_ms is not None and age_ms >= EXPIRY_SHARE * config.retention_time_ms
        threats = {"retention_ms": is_old, "retention_bytes": bool(config.retention_bytes)}
        return any(holds for name, holds in threats.items() if name not in config.default_retention.settings)

    def forgotten_ms(self) -> int | None:
        """Return for how long a job has waited that keeps old records, and that no worker asks for, or None."""
        topics, now_ms = self._coordinator.image.topics, self._coordinator.trusted_ms
        waits = []
        for topic_id, partitions in self.partitions.items() if now_ms else ():
            if (topic := topics.get(topic_id)) is None or (most_ms := _longest_wait_ms(topic.config)) is None:
                continue
            unattended = (one for one in partitions if self.info.settings.paused or one not in self.reads.active)
            due_times = (due_ms for one in unattended if (due_ms := _due_since_ms(one)) is not None)
            ages = (now_ms - topic.config.retention_pause.ages_from(due_ms) for due_ms in due_times)
            waits += [age_ms for age_ms in ages if age_ms >= most_ms]
        return max(waits, default=None)

    # ---- topics

    def meet(self, topic: TopicInfo, cursors: Sequence[int] = ()) -> None:
        """Start to read a topic, unless its name is known. Partitions without a cursor begin at their log start."""
        if topic.name not in self.topics:
            self.check_capacity([topic])
            self._begin(topic, cursors)

    def check_capacity(self, topics: Sequence[TopicInfo]) -> None:
        """Raise an error if the queue cannot take those of these topics that are new to it."""
        new = [topic for topic in topics if topic.name not in self.topics]
        for topic in new:
            self._check_source(topic)
        partitions = sum(len(topic.partitions) for topic in new) + sum(map(len, self.partitions.values()))
        for count, most, things in (
            (len(self.topics) + len(new), MAX_QUEUE_TOPICS, "topics"),
            (partitions, MAX_QUEUE_PARTITIONS, "partitions"),
        ):
            if new and count > most:
                text = f"with topic {new[-1].name!r}, queue {self.info.name!r} would have {count} {things}"
                raise PenstockError(Reason.QUEUE_LIMIT, f"{text}, the limit is {most}: use several queues")

    def _check_source(self, topic: TopicInfo) -> None:
        if topic.internal:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"topic {topic.name!r} is internal, so it has no jobs")
        if topic.name == self.info.settings.dead_letter_topic or is_default_of(self.info.name, topic.name):
            text = f"queue {self.info.name!r} cannot take jobs from its own dead-letter topic {topic.name!r}"
            raise PenstockError(Reason.INVALID_ARGUMENT, f"{text}: use another queue, or `penstock queue retry`")

    def _begin(self, topic: TopicInfo, cursors: Sequence[int]) -> None:
        self.name_topic(topic.name, QueueTopic(topic.topic_id, self.own_source(topic.topic_id)))
        self.grow(topic)
        for partition in self.partitions[topic.topic_id]:
            partition.clear(cursors[partition.index] if partition.index < len(cursors) else LOG_START)

    def own_source(self, topic_id: bytes) -> bytes:
        """Return a new id by which dead letters can refer to a topic: the ids of the queue and the topic.

        If a restore has given that to a copy of the topic, a new number stands between them.
        """
        queue_id = self.info.queue_id.to_bytes(8)
        is_used = any(topic.source == queue_id + topic_id for topic in self.topics.values())
        return queue_id + (self._coordinator.new_number() if is_used else b"") + topic_id

    def follows(self, topic: TopicInfo) -> bool:
        """Whether the topic is mirrored, and the queue's state in it is that of the mirror's source (rule 80)."""
        queue_topic = self.topics.get(topic.name)
        if not topic.config.mirror or queue_topic is None:
            return False
        # A state that was copied from another cluster keeps the source id that it had there.
        source = queue_topic.source
        return not (source.startswith(self.info.queue_id.to_bytes(8)) and source.endswith(topic.topic_id))

    def name_topic(self, name: str, topic: QueueTopic) -> None:
        """Note which topic a name stands for."""
        self.topics[name] = topic
        self.changed_topics[name] = None

    def grow(self, topic: TopicInfo) -> None:
        """Add the missing partitions of a topic that the queue already reads."""
        partitions = self.partitions.setdefault(topic.topic_id, [])
        if len(partitions) == len(topic.partitions):
            return
        self._assigned = None
        for index in range(len(partitions), len(topic.partitions)):
            partitions.append(QueuePartition(self.context, topic.topic_id, index))
            self.reads.add(partitions[-1])
        for key, selection in self._selections.items():
            if topic.topic_id in selection.topic_ids:
                self._fill(key, selection)

    def forget(self, name: str) -> None:
        """Forget a topic, as if the queue had never read it."""
        if name in self.topics:
            self._drop_partitions(self.topics.pop(name).topic_id)
            self.changed_topics[name] = None

    def _drop_partitions(self, topic_id: bytes) -> None:
        context = self.context
        for partition in self.partitions.pop(topic_id, ()):
            self._assigned = None
            partition.clear()
            self.reads.remove(partition)
            for partitions in context.sets_of_partitions():
                partitions.pop(partition, None)
            for selection in self._selected.pop(partition, ()):
                del selection.members[partition]

    def follow(self, info: QueueInfo) -> None:
        """Apply new metadata. A recreated topic counts as a new one, and is read from its start (rule 58)."""
        was_ordered, self.context.info, image = self.info.settings.ordered, info, self._coordinator.image
        for partition in self.all_partitions() if info.settings.ordered != was_ordered else ():
            # Rule 51: the change was refused while jobs were open, but some may have been opened since.
            partition.set_unordered(has_unordered=info.settings.ordered and bool(partition.entries))
        for name, queue_topic in list(self.topics.items()):
            topic = image.topics.get(image.topic_ids.get(name, b""))
            if topic is not None and topic.topic_id == queue_topic.topic_id:
                self.grow(topic)
                continue
            if queue_topic.topic_id in self.partitions:
                self._drop_partitions(queue_topic.topic_id)
                for call in self.waiting_calls():
                    if call.selection is not None and queue_topic.topic_id in call.selection.topic_ids:
                        self._answer(call)
            if topic is not None:
                self._begin(topic, ())
        # The first 16 bytes of each key are the id of a dead-letter topic. The rows of deleted topics are dropped.
        self.retried = {key: end for key, end in self.retried.items() if end and key[0][:16] in image.topics}
        self._assign_priorities()

    def release(self) -> None:
        """End the cycles of references through the partitions, so that a closed coordinator is freed at once."""
        context = self.context
        for partitions in context.sets_of_partitions():
            partitions.clear()

    def close(self, error: PenstockError) -> None:
        """The queue was deleted."""
        for call in self.waiting_calls():
            self._end_wait(call)
            self._answers.append((call, error))
        for topic_id in list(self.partitions):
            self._drop_partitions(topic_id)

    # ---- calls

    def receive(self, call: WorkerCall) -> None:
        """Make the settlements of a call, and let it wait for jobs. Raises PenstockError before any effect."""
        request, now_ms = call.request, self._coordinator.now_ms
        selection = None
        if (request.max_jobs or request.is_watch) and not call.is_withdrawn:
            if self._waiting < WAITING_CALLS:
                selection = self._select((request.topic_ids, request.partitions))
            elif not request.settlements:
                text = f"{WAITING_CALLS} calls already wait for jobs of queue {request.queue!r}; try again later"
                raise PenstockError(Reason.OVERLOADED, text)
        if request.worker:
            if request.worker not in self.workers:
                self.context.suspects.on_new_worker(request.worker)
            self.workers[request.worker] = now_ms
        results = call.results = []
        for settlement in request.settlements:
            partitions = self.partitions.get(settlement.topic_id, ())
            is_known = 0 <= settlement.partition < len(partitions)
            results.append(partitions[settlement.partition].settle(settlement, request.worker) if is_known else GONE)
        if selection is None:
            self._answer(call)
            return
        self._begin_wait(call, selection)

    def _begin_wait(self, call: WorkerCall, selection: Selection) -> None:
        request, call.selection = call.request, selection
        if (member := self.priorities.member_of(request)) is not None:
            member.on_call(request, selection.members)
        if request.is_watch:
            selection.watches[call] = self._watched[selection] = None
        else:
            selection.waiting[call] = self._awaited[selection] = None
        self._waiting += 1
        wait_ms = request.wait_ms if request.yield_ms is None else min(request.wait_ms, request.yield_ms)
        call.timer_ms = self._waits.add(call, call.arrived_ms + wait_ms)

    def _defer(self, selection: Selection, call: WorkerCall) -> None:
        """Let a call wait without jobs. An answer at once would make its worker ask without end."""
        now_ms, until_ms = self._coordinator.now_ms, call.arrived_ms + call.request.wait_ms
        if until_ms <= now_ms:
            self._answer(call)
            return
        self._end_wait(call)
        call.selection, self._deferred[call] = selection, None
        self._waiting += 1
        call.timer_ms = self._waits.add(call, min(until_ms, now_ms + DEFER_MS))

    def on_waited(self, call: WorkerCall) -> None:
        """A timer of a call is due, and this step has had no job for it."""
        request, selection = call.request, call.selection
        if selection is None:
            return
        waited_ms = self._coordinator.now_ms - call.arrived_ms
        if call in self._deferred:
            self._answer(call)
        elif request.is_watch:
            if waited_ms < request.wait_ms:
                call.timer_ms = self._waits.add(call, call.arrived_ms + request.wait_ms)
            else:
                self._answer(call)
        elif waited_ms < request.wait_ms:
            selection.yielding[call] = None
            call.timer_ms = self._waits.add(call, call.arrived_ms + request.wait_ms)
        elif waited_ms < READ_WAIT_MS and not request.settlements and self._is_coming(selection):
            selection.yielding[call] = None
            call.timer_ms = self._waits.add(call, call.arrived_ms + READ_WAIT_MS)
        else:
            self._answer(call)

    def withdraw(self, call: WorkerCall) -> None:
        """The caller has left."""
        self._end_wait(call)

    def _answer(self, call: WorkerCall, delivery: Delivery | None = None) -> None:
        self._end_wait(call)
        waited_ms = max(0, self._coordinator.now_ms - call.arrived_ms - 1)  # both times are rounded down
        jobs: Sequence[Job] = ()
        lease, is_suspect, is_paused = b"", False, self.info.settings.paused
        if delivery is not None:
            jobs, lease, is_suspect = delivery.jobs, delivery.lease.number, delivery.is_suspect
        fields = call.results, jobs, lease, self._lease_ms(call), waited_ms, is_suspect, False, is_paused
        self._answers.append((call, new(WorkerResponse, fields)))

    def _lease_ms(self, call: WorkerCall) -> int:
        return call.request.lease_ms or self.info.settings.lease_ms

    def _end_wait(self, call: WorkerCall) -> None:
        selection, call.selection = call.selection, None
        if selection is None:
            return
        self._waits.remove(call, call.timer_ms)
        self._waiting -= 1
        selection.used_ms = self._coordinator.now_ms
        if call.request.worker:
            self.workers[call.request.worker] = selection.used_ms
        if call in self._deferred:
            del self._deferred[call]
            return
        if call.request.is_watch:
            del selection.watches[call]
            if not selection.watches:
                del self._watched[selection]
                selection.woken = 0
            return
        del selection.waiting[call]
        selection.yielding.pop(call, None)
        if not selection.waiting:
            del self._awaited[selection]

    # ---- selections

    def _select(self, key: _SelectionKey) -> Selection:
        selection = self._selections.get(key)
        if selection is None:
            selection = Selection(key)
        for topic_id in selection.topic_ids:
            if (topic := self._coordinator.image.topics.get(topic_id)) is not None:
                self._check_source(topic)
                if self.follows(topic):
                    text = f"{describe_mirror(topic)}, and queue {self.info.name!r} follows the one there"
                    raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"{text}: it gives jobs after the promotion")
                if topic_id not in self.partitions:
                    text = f"queue {self.info.name!r} was just reset, and has not begun in {topic.name!r}; try again"
                    raise PenstockError(Reason.COORDINATOR_LOADING, text)
        if key not in self._selections:
            if len(self._selections) - len(self._awaited | self._watched) >= IDLE_SELECTIONS:
                idle = (other for other, known in self._selections.items() if not (known.waiting or known.watches))
                self._drop_selection(min(idle, key=lambda other: self._selections[other].used_ms))
            self._selections[key] = selection
            self._fill(key, selection)
        return selection

    def _fill(self, key: _SelectionKey, selection: Selection) -> None:
        members = [partition for topic_id in key[0] for partition in self.partitions.get(topic_id, ())]
        for topic_id, index in key[1]:
            members += self.partitions.get(topic_id, [])[index : index + 1]
        for partition in members:
            if partition not in self._selected:
                self._selected[partition] = {}
                self.reads.activate(partition)
            self._selected[partition][selection] = selection.members[partition] = None

    def _drop_selection(self, key: _SelectionKey) -> None:
        selection = self._selections.pop(key)
        for partition in selection.members:
            del self._selected[partition][selection]
            if not self._selected[partition]:
                del self._selected[partition]
                self.reads.deactivate(partition)

    def _is_coming(self, selection: Selection) -> bool:
        """Whether jobs that exist already may soon be deliverable to a selection, as they are being read."""
        if self.info.settings.paused:
            return False
        if selection.is_held and selection.is_part:  # its members are to ask the other nodes
            return False
        reads, members = self.reads, selection.members
        coming = (*reads.unknown, *reads.stocked, *self.context.offering)
        return any(partition in members and (reads.is_coming(partition) or partition.at_hand) for partition in coming)

    # ---- the end of a step

    @property
    def has_work(self) -> bool:
        """Whether another step has work even if nothing arrives. Each phase of a step may leave some."""
        context = self.context
        if context.to_sweep or (context.unsent and self._sending < SENDING_LETTER_BATCHES):
            return True
        if not self._awaited or self.info.settings.paused:
            return False
        return any(one.at_hand and _is_awaited(self._selected, one) for one in context.offering)

    def serve(self) -> None:
        """Give jobs to the waiting calls. Nothing else leases a job."""
        context = self.context
        for partition in list(context.to_sweep):
            if partition.sweep():
                del context.to_sweep[partition]
        self._assign_priorities()
        if self.info.settings.paused:  # rule 132
            return
        if context.priorities > 1:
            self.priorities.begin_step()
        self._serve_suspects()
        for selection in list(self._awaited) if context.suspects.on_trial else ():
            for call in [call for call in selection.waiting if context.suspects.must_wait(call.request)]:
                self._defer(selection, call)
        if context.priorities > 1:
            self._serve_by_priority()
            return
        for selection in list(self._awaited):
            if context.offering:
                self._serve(selection, self._give_by_turns)

    def _serve_suspects(self) -> None:
        """Give the suspects that are kept apart to the calls that may have them. They go before other jobs."""
        offering, suspects = self.context.offering_suspects, self.context.suspects
        for selection in list(self._awaited) if offering else ():
            partitions = self._with_suspects(selection)
            for call in list(selection.waiting) if partitions else ():
                if self._awaits_reads(selection, call):
                    continue
                delivery = self._new_delivery(call, call.request.max_jobs)
                refused = [
                    self._give_suspects(one, call.request, delivery) for one in sorted(partitions, key=_first_place)
                ]
                if delivery.jobs and delivery.jobs_left and not suspects.holds_only_last(call.request.worker):
                    self._fill_up(selection, call, delivery)
                is_answered = self._deliver(selection, call, delivery)
                if not is_answered and any(suspects.must_wait(call.request, entry) for entry in refused):
                    self._defer(selection, call)
        for partition in [partition for partition in offering if not partition.suspects]:
            del offering[partition]
            self.context.to_plan[partition] = None

    def _awaits_reads(self, selection: Selection, call: WorkerCall) -> bool:
        """Whether a batch would lack the jobs that are being read, as when a scheduled worker begins."""
        request, reads = call.request, self.reads
        if not request.is_batch or request.settlements or self._coordinator.now_ms >= call.arrived_ms + FILL_WAIT_MS:
            return False
        has_others = any(one.at_hand and one in selection.members for one in self.context.offering)
        return not has_others and any(reads.is_coming(one) and reads.has_jobs_to_read(one) for one in selection.members)

    def _with_suspects(self, selection: Selection) -> list[QueuePartition]:
        """Return the partitions whose suspects are next for a selection. With a share, no priority waits for ever."""
        partitions = [one for one in self.context.offering_suspects if one in selection.members]
        if self.context.priorities < 2 or self.info.settings.lower_priority_percent:
            return partitions
        with_jobs = (one for one in self.context.offering if one.at_hand and one in selection.members)
        highest = max((one.priority for one in (*partitions, *with_jobs)), default=0)
        return [one for one in partitions if one.priority == highest]

    def _give_suspects(self, partition: QueuePartition, request: WorkerRequest, delivery: Delivery) -> Entry | None:
        """Add a partition's suspects to a delivery. Return the next one if the worker may not have it."""
        suspects = self.context.suspects
        while delivery.jobs_left and (entry := partition.next_suspect()):
            needs_idle_worker = request.is_busy and suspects.is_accused(entry) and suspects.runs_alone(request, entry)
            if needs_idle_worker and request.needs_more:  # its jobs may run for hours, so it goes on with others
                break
            if not (needs_idle_worker or suspects.admits(request, entry)):
                return entry
            delivery.is_suspect = suspects.runs_alone(request, entry)
            is_occupied = request.is_busy and not request.needs_more
            if not (delivery.is_suspect and is_occupied):
                if not partition.give(entry, delivery):
                    break
                if request.is_busy:
                    suspects.excuse(request.worker)
            if not request.is_batch:
                delivery.jobs_left = 0
        return None

    def _fill_up(self, selection: Selection, call: WorkerCall, delivery: Delivery) -> None:
        """Add other jobs to a batch of suspects, since a scheduled worker may ask only once."""
        if self.context.priorities > 1:
            ranking = Ranking(self.priorities, selection.members, 1, is_part=selection.is_part)
            ranking.fill(delivery, self.priorities.member_of(call.request))
        else:
            Turns([one for one in self.context.offering if one in selection.members], 1).give(delivery)

    def _assign_priorities(self) -> None:
        """Apply the priorities to the partitions, if the settings or the partitions have changed."""
        if self._assigned is self.info:
            return
        self._assigned = self.info
        if self.info.priorities or self.context.priorities:
            topics = {name: self.partitions.get(topic.topic_id) for name, topic in self.topics.items()}
            self.priorities.assign({name: partitions for name, partitions in topics.items() if partitions})
            for selection in self._selections.values():
                selection.is_held = False

    def _serve_by_priority(self) -> None:
        selections = list(self._awaited)
        for selection in selections:
            self._serve(selection, self._give_by_priority)
        for selection in selections[:-1]:
            if selection.is_held and selection.waiting:  # a later one may have taken the jobs that it was held for
                self._serve(selection, self._give_by_priority)

    def _serve(self, selection: Selection, give: Callable[[Selection, list[QueuePartition]], None]) -> None:
        offering = self.context.offering
        partitions = [partition for partition in offering if partition in selection.members]
        give(selection, partitions)
        for partition in partitions:
            if not partition.at_hand:
                self.context.to_plan[partition] = None
                if not partition.ahead:
                    del offering[partition]

    def _give_by_turns(self, selection: Selection, partitions: list[QueuePartition]) -> None:
        turns = Turns(partitions, len(selection.waiting))
        while selection.waiting and self._coordinator.changes < 2 * STEP_CHANGES:
            call = next(iter(selection.waiting))
            delivery = self._new_delivery(call, min(call.request.max_jobs, turns.jobs_per_call))
            turns.give_again(delivery)
            turns.give(delivery)
            if not self._deliver(selection, call, delivery):
                break

    def _give_by_priority(self, selection: Selection, partitions: list[QueuePartition]) -> None:
        selection.is_held = False
        if not partitions:
            return
        ranking = Ranking(self.priorities, selection.members, len(selection.waiting), is_part=selection.is_part)
        has_held = False
        for call in list(selection.waiting):
            if self._coordinator.changes >= 2 * STEP_CHANGES:
                return
            delivery, member = self._new_delivery(call, call.request.max_jobs), self.priorities.member_of(call.request)
            is_held = ranking.fill(delivery, member)
            if self._deliver(selection, call, delivery):
                continue
            has_held |= is_held
            if member is None or not is_held:  # only the holds of members differ between calls
                break
            member.on_held(call.arrived_ms, self._coordinator.now_ms)
        selection.is_held = has_held and self._coordinator.changes < 2 * STEP_CHANGES

    def _new_delivery(self, call: WorkerCall, max_jobs: int) -> Delivery:
        request = call.request
        lease = new(Lease, (self._coordinator.new_number(), request.worker, self._lease_ms(call)))
        return Delivery(lease, max_jobs, request.max_bytes)

    def _deliver(self, selection: Selection, call: WorkerCall, delivery: Delivery) -> bool:
        """Answer a call, unless the delivery has nothing for it. Return whether it was answered."""
        if not (delivery.jobs or delivery.is_suspect):
            return False
        self._answer(call, delivery)
        if selection in self._awaited:
            self._awaited[selection] = self._awaited.pop(selection)  # moves it behind the other selections
        return True

    def end_waits(self) -> None:
        """Answer the calls whose reads have found no jobs, or whose workers can get jobs from other partitions."""
        if self.info.settings.paused:  # no partition has jobs for them, and their timers end them
            return
        now_ms = self._coordinator.now_ms
        for selection in [selection for selection in self._awaited if selection.yielding]:
            if self._is_coming(selection):
                continue
            with_jobs = *self.context.offering, *self.reads.stocked
            elsewhere = {one for one in with_jobs if one not in selection.members and not one.is_full}
            all_yield = selection.is_held or any(one.topic_id in selection.topic_ids for one in elsewhere)
            for call in list(selection.yielding):
                if all_yield or now_ms - call.arrived_ms >= call.request.wait_ms:
                    self._answer(call)
                elif (
                    elsewhere and (member := self.priorities.member_of(call.request)) and member.asks_for_any(elsewhere)
                ):
                    member.on_yielded(call.request.yield_ms or 0, now_ms)
                    self._answer(call)

    def wake_watches(self) -> None:
        """End a watch for each job that no call takes, and more if the job stays: those workers may be frozen."""
        for selection in list(self._watched):
            jobs = sum(one.at_hand for one in self.context.offering if one in selection.members)
            suspects = sum(len(one.suspects) for one in self.context.offering_suspects if one in selection.members)
            if not self.info.settings.paused and (jobs := suspects + (0 if selection.waiting else jobs)):
                self._wake(selection, jobs)
            else:
                selection.woken = 0

    def _wake(self, selection: Selection, jobs: int) -> None:
        now_ms = self._coordinator.now_ms
        count = max(jobs - selection.woken, selection.woken if now_ms >= selection.wake_ms else 0)
        if count:
            selection.woken, selection.wake_ms = selection.woken + count, now_ms + WAKE_MS
            for call in list(islice(selection.watches, count)):
                self._answer(call)
        if (first := next(iter(selection.watches), None)) is not None:  # its timer brings the step that wakes it
            self._waits.remove(first, first.timer_ms)
            first.timer_ms = self._waits.add(first, min(selection.wake_ms, first.arrived_ms + first.request.wait_ms))

    def tick(self) -> None:
        """Forget idle workers and selections, and allow refused letter batches to be sent again."""
        now_ms = self._coordinator.now_ms
        self.workers = {worker: seen_ms for worker, seen_ms in self.workers.items() if now_ms - seen_ms < IDLE_MS}
        self.context.suspects.forget_all_but(self.workers)
        if members := self.priorities.members:
            for worker in members.keys() - self.workers.keys() - {call.request.worker for call in self.waiting_calls()}:
                del members[worker]
        for key, selection in list(self._selections.items()):
            if not (selection.waiting or selection.watches) and now_ms - selection.used_ms >= IDLE_MS:
                self._drop_selection(key)
        # Where room is scarce, only the letters of a partition's lowest jobs let its records go.
        for source in {letter_batch.source for letter_batch, due_ms in self._refused.items() if due_ms <= now_ms}:
            source.mark_freeing_letter_batch()
        for letter_batch, due_ms in sorted(self._refused.items(), key=lambda row: _lowest_offset(row[0])):
            if letter_batch not in self.context.letter_batches:
                del self._refused[letter_batch]
            elif due_ms <= now_ms:
                del self._refused[letter_batch]
                self.context.unsent[letter_batch] = None
        if not self.context.letter_batches:
            self.dead_letter_error = None

    @property
    def has_tick_work(self) -> bool:
        """Whether a tick may do something."""
        return bool(self.workers or self._selections or self.dead_letter_error or self.reads.has_tick_work)

    # ---- dead letters

    def letter_batches_to_send(self) -> list[LetterBatchOrder]:
        """Return the letter batches to publish next. One is readdressed if the dead-letter topic has changed."""
        context, orders = self.context, []
        while (
            context.unsent and self._sending < SENDING_LETTER_BATCHES and self._coordinator.changes < 3 * STEP_CHANGES
        ):
            letter_batch = next(iter(context.unsent))
            target = context.letter_topic(letter_batch.source.topic_id)
            # Letters leave a topic that the queue has left: no retry would find them there, and it may refuse them.
            is_addressed = target is not None and target.topic_id == letter_batch.target_id
            if target is not None and not is_addressed:
                letter_batch.source.repack(letter_batch)
                continue
            del context.unsent[letter_batch]
            self._sending += 1
            orders.append(self._order(letter_batch)._replace(is_addressed=is_addressed))
        return orders

    def _order(self, letter_batch: LetterBatch) -> LetterBatchOrder:
        source = letter_batch.source
        source.close_letter_batch(letter_batch)
        name = self._coordinator.image.topics[source.topic_id].name
        origin = LetterOrigin(self.info.name, name, self.topics[name].source, source.index)
        entries = sorted(letter_batch.entries, key=lambda entry: entry.offset)
        jobs = [
            DyingJob(one.offset, one.deliveries + one.lost, one.reason, source.content_of(one.offset), one.letter)
            for one in entries
        ]
        return LetterBatchOrder(letter_batch, self.info, origin, jobs)

    def on_letter_batch(self, order: LetterBatchOrder, error: PenstockError | None) -> None:
        """The letters of a letter batch are committed or were refused, or their topic was created."""
        self._sending, letter_batch = self._sending - 1, order.letter_batch
        if letter_batch not in self.context.letter_batches:
            return
        if error is None and not order.is_addressed:
            self.context.unsent[letter_batch] = None
            return
        letter_batch.is_oversized = error is not None and error.reason is Reason.RECORD_TOO_LARGE
        letter_batch.lacks_room = error is not None and error.reason is Reason.STORE_FULL
        if letter_batch.is_oversized and len(letter_batch.entries) > 1:  # no repetition would fit either (rule 54)
            letter_batch.source.repack(letter_batch, singly=True)
            return
        if error is not None:
            self._refuse(letter_batch, error)
            return
        letter_batch.source.finish(letter_batch)
        if not self._refused:
            self.dead_letter_error = None
        elif letter_batch.frees_records and (following := letter_batch.source.mark_freeing_letter_batch()) is not None:
            self._send_first(following)

    def _send_first(self, letter_batch: LetterBatch) -> None:
        """End the wait of a letter batch, unless it is being published."""
        if self._refused.pop(letter_batch, None) is not None or letter_batch in self.context.unsent:
            self.context.unsent = {letter_batch: None} | self.context.unsent

    def _refuse(self, letter_batch: LetterBatch, error: PenstockError) -> None:
        self.dead_letter_error = error
        self._refused[letter_batch] = self._coordinator.now_ms + LETTER_BATCH_PAUSE_MS


def _longest_wait_ms(config: TopicConfig) -> int | None:
    """Return how long a job of a topic may wait before health asks. None if queues keep none of its records."""
    if not config.deletes or config.restoring or config.mirror:
        return None
    defaults, limits = config.default_retention.settings, []
    if "retention_ms" in defaults and config.retention_time_ms is not None:
        limits.append(max(config.retention_time_ms, OVERDUE_MS))
    if "retention_bytes" in defaults:  # only a partition's leader knows how near that limit is
        limits.append(FORGOTTEN_MS)
    if config.finished_retention_ms is not None:
        limits.append(max(config.finished_retention_ms, FORGOTTEN_MS))
    return min(limits, default=None)


def _due_since_ms(partition: QueuePartition) -> int | None:
    """Return since when the next job of a partition without workers is due. None if it has only delayed ones."""
    if (offset := partition.first_lacking()) is not None and (entry := partition.entries[offset]).letter is None:
        return max(entry.append_time_ms, entry.due_ms)
    return None if partition.is_full and partition.delayed else partition.oldest_ms(None)


def _lowest_offset(letter_batch: LetterBatch) -> int:
    return min((entry.offset for entry in letter_batch.entries), default=0)


def _first_place(partition: QueuePartition) -> list[Place]:
    return partition.suspects[:1] if partition.next_suspect() else []


def _is_wanted(selected: dict[QueuePartition, dict[Selection, None]], partition: QueuePartition) -> bool:
    """Whether a call or a watch waits for jobs of a partition."""
    return _is_awaited(selected, partition) or any(selection.watches for selection in selected.get(partition, ()))


def _is_awaited(selected: dict[QueuePartition, dict[Selection, None]], partition: QueuePartition) -> bool:
    """Whether a call waits for jobs of a partition. As a method it would keep a deleted queue in memory."""
    return any(selection.waiting and not selection.is_held for selection in selected.get(partition, ()))

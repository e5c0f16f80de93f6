"""Runs the queues (share groups) of one partition of __queues: loads the log, and does the I/O for `core`.

The core works in steps. Each step handles the calls that have arrived, and yields at most one batch. Invariants:

- One batch is written at a time. A step's answers and dead letters are sent only once it is committed (rule 47).
- The core's state has already changed when a batch is built. So a refused batch is retried unchanged, and nobody is
  served meanwhile. If its outcome is unknown, the leadership ends.

Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.coordinators.internal_log.log import LOG_LOST, READ_BYTES, UNCOMMITTED, append_request, known_end
from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.core import MAX_STALL_MS, QueueCoordinatorCore, StallAllowance, Step, StepInput
from penstock.node.coordinators.queue.letter_scans import LetterCounter
from penstock.node.coordinators.queue.letters import DyingJob, content_in, letter_of
from penstock.node.coordinators.queue.messages import WorkerRequest, WorkerResponse
from penstock.node.coordinators.queue.partition import QueuePartition
from penstock.node.coordinators.queue.queue import LetterBatchOrder, Queue, WorkerCall
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.coordinators.queue.reads import QueueRead, ReadResult
from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.node.partitions import AppendResult, Partition, PartitionReadRequest
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import parse
from penstock.protocol.batch import read as read_records
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.errors import REUSED_REQUEST_ID, PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.queues import QueueInfo
from penstock.storage import LogBatch
from penstock.v1 import queue_service_pb2 as v1
from penstock.v1.consumer_service_pb2 import EarliestOffset, FoundOffset, LatestOffset, OffsetQuery
from penstock.v1.producer_service_pb2 import PublishRequest

LOG = logging.getLogger(__name__)
START_SEARCH_MS = 300_000
"""For how long a queue goes on with an unfinished search for its start."""


@dataclass(frozen=True, slots=True)
class QueueCoordinatorDependencies:
    """What a queue coordinator needs from its node. Timeouts are in seconds; the calls raise PenstockError."""

    image: Callable[[], MetadataImage]
    await_metadata: Callable[[int], Awaitable[object]]
    """Returns when the node has this version. Raises METADATA_BEHIND after some seconds."""
    wall: RetentionClock
    reader: QueueSourceReader
    find_offsets: Callable[[Sequence[OffsetQuery], float], Awaitable[Sequence[FoundOffset | PenstockError]]]
    """Looks up offsets, counting only committed records."""
    check_letters: Callable[[QueueInfo, str, str], None]
    """Raises ACCESS_DENIED unless the queue may write dead letters from the first named topic into the second."""
    publish: Callable[[PublishRequest, bool], Awaitable[object]]
    """Writes dead letters to their topic. It is told whether they free records (`LetterBatch.frees_records`)."""
    create_letter_topic: Callable[[str], Awaitable[object]]
    """Creates a default dead-letter topic of this name. Returns when this node knows it, also if it existed."""
    cache_bytes: int
    """The limit on records that are kept in memory for delivery, for all coordinators of the node together."""
    open_jobs: int
    """The limit on jobs that a cursor has passed and that are not finished, also for the whole node."""


class _StartSearch(NamedTuple):
    """The offsets of a time that are known so far, by partition. They are used until `until_ms` (monotonic)."""

    time_ms: int
    until_ms: int
    found: dict[int, int]


class QueueCoordinator(BaseCoordinator):
    """The coordinator of the queues of one partition of __queues, in one leadership.

    `neighbours` returns all queue coordinators of the node, with this one.
    """

    def __init__(
        self,
        partition: Partition,
        leader_epoch: int,
        dependencies: QueueCoordinatorDependencies,
        neighbours: Callable[[], Iterable[QueueCoordinator]],
    ) -> None:
        super().__init__(partition, leader_epoch)
        self.dependencies = dependencies
        self._neighbours = neighbours
        self.core = QueueCoordinatorCore(leader_epoch)
        self.core.context.open_limit = dependencies.open_jobs  # a queue may be described before the first step
        self._writing: Step | None = None  # the step whose record is not committed yet
        self.refusal: PenstockError | None = None
        """Why the batch of `_writing` cannot be committed. One that was refused is tried again at each tick."""
        self._is_appending = False
        self._is_step_planned = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms: int | None = None
        self._log_start_offset = 0  # the core no longer needs its log below this; `tick` trims it
        self._closed_by: PenstockError | None = None
        self._start_searches: dict[tuple[int, bytes, int], _StartSearch] = {}  # by queue, topic and age
        self._stalls = StallAllowance(monotonic_ms())
        self.letter_counter = LetterCounter(dependencies.reader)
        self._spawn(self._load())

    # ---- loading and closing

    async def _load(self) -> None:
        table = await self._load_table(self._replay, LOG)
        if table is None:
            return
        for _ in self.core.load(table, self.dependencies.image(), monotonic_ms()):
            await asyncio.sleep(0)
        self.core.on_committed(monotonic_ms())
        self._stalls = StallAllowance(monotonic_ms())
        self.state = CoordinatorState.ACTIVE
        self.tick(monotonic_ms())

    async def _replay(self, partition: Partition, leader_epoch: int) -> QueueLogTable:
        """Read the log, then wait for the metadata version that it names: in an older one, new topics look deleted."""
        end, offset = await known_end(partition, leader_epoch), partition.log_start_offset
        table = QueueLogTable(offset)
        while offset < end:
            batches = await partition.read(PartitionReadRequest(offset, READ_BYTES, UNCOMMITTED, leader_epoch))
            if not batches:
                text = f"the log of {partition.key} ends before the offset that was its end at election"
                raise PenstockError(Reason.NOT_LEADER, text)
            await in_thread(Work.LOAD, _apply_batches, table, batches)
            offset = batches[-1].last_offset + 1
        await self.dependencies.await_metadata(table.metadata_version)
        return table

    def _stop_serving(self, error: PenstockError) -> None:
        self._closed_by = error
        if self._timer is not None:
            self._timer.cancel()
        self._refuse_callers(error)
        for queue in self.core.queues.values():
            queue.release()

    def _refuse_callers(self, error: PenstockError) -> None:
        """Answer all waiting callers now. The step in progress may still be committed."""
        text = f"the queue's coordinator could not commit this, but may still do so: {error.message}"
        unknown = PenstockError(Reason.OUTCOME_UNKNOWN, text)
        answers = self.core.refuse_callers(error, unknown)
        if self._writing is not None:
            answers += [(reply, unknown) for reply, _ in self._writing.outcomes]
            for call, _ in self._writing.answers:
                call.is_withdrawn = True
                answers.append((call.reply, unknown if call.results else error))
        for reply, answer in answers:
            reply(answer)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See BaseCoordinator."""
        if self.core.queues and (old.queues is not new.queues or old.topics is not new.topics):
            self.core.tick()
            self._plan_step()

    def tick(self, now_ms: int) -> None:
        """See BaseCoordinator."""
        if self.state is not CoordinatorState.ACTIVE:
            return
        if self._log_start_offset > self.partition.log_start_offset:
            self.partition.move_start(self._log_start_offset)
        if self.refusal is not None and not self._is_appending:
            self._write()
        elif self.refusal is None and self._is_appending and self.partition.lacks_replicas:
            text = f"partition {self.partition.name}: {Reason.NOT_ENOUGH_REPLICAS.text}"
            self._refuse(PenstockError(Reason.NOT_ENOUGH_REPLICAS, text))
        # Records of the log were lost. Write the whole state again, or the next coordinator would repeat jobs.
        if self.partition.has_new_gap:
            self.partition.has_new_gap, self.core.must_restate = False, True
        self.core.is_short_of_room = self.partition.is_short_of_room
        if self.core.queues:
            self.core.tick()
            self._plan_step()
            self.letter_counter.tick(self.core.queues.values(), now_ms, self._spawn)
        else:
            self._stalls.observe(now_ms)

    # ---- calls

    async def work(self, request: WorkerRequest, timeout_s: float) -> WorkerResponse:
        """Apply a worker's settlements and lease jobs to it. Topics that are new to the queue are added to it."""
        arrived_ms = monotonic_ms()
        if request.max_jobs or request.is_watch:
            queue = self.core.queues.get(request.queue_id)
            started_topics = () if queue is None else queue.partitions
            topic_ids = request.topic_ids
            if request.partitions:
                topic_ids += tuple(topic_id for topic_id, _ in request.partitions)
            if new := [topic_id for topic_id in topic_ids if topic_id not in started_topics]:
                await self.meet(request.queue, new, timeout_s)
        self._check_open()
        future: asyncio.Future[WorkerResponse] = asyncio.get_running_loop().create_future()
        call = WorkerCall(request, arrived_ms, partial(_resolve, future))
        self.core.submit(call)
        self._plan_step()
        try:
            return await future
        except asyncio.CancelledError:
            self.core.withdraw(call)
            if future.done() and not future.cancelled() and future.exception() is None:
                self._take_back(call, future.result())
            raise

    async def operate[Result](self, info: QueueInfo, operation: Callable[[Queue], Result]) -> Result:
        """Run an operation on a queue in the next step, and return its result once that is committed."""
        self._check_open()
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self.core.operate(info.name, info.queue_id, operation, partial(_resolve, future))
        self._plan_step()
        return await future

    def _check_open(self) -> None:
        error = self._closed_by or self.refusal
        if error is not None:
            raise PenstockError(error.reason, error.message, error.metadata)

    async def meet(self, name: str, topic_ids: Iterable[bytes], timeout_s: float) -> None:
        """Let a queue begin to read these topics where its setting `start` says, unless it reads them already."""
        image = self.dependencies.image()
        info = image.queues.get(name)
        for topic_id in dict.fromkeys(topic_ids):
            topic, queue = image.topics.get(topic_id), None if info is None else self.core.queues.get(info.queue_id)
            if info is not None and topic is not None and (queue is None or topic.name not in queue.topics):
                cursors = await self._start_of(info, topic, timeout_s)
                await self.operate(info, partial(_meet, topic_id, cursors))

    async def _start_of(self, info: QueueInfo, topic: TopicInfo, timeout_s: float) -> Sequence[int]:
        """Return the first offset to read in each partition. No offsets means the log starts."""
        settings, partitions = info.settings, [(topic.topic_id, one.partition) for one in topic.partitions]
        if settings.start == v1.QUEUE_START_EARLIEST:
            return ()
        if settings.start == v1.QUEUE_START_LATEST:
            return await self.offsets(partitions, timeout_s, latest=LatestOffset())
        return await self._offsets_by_age(info, topic, timeout_s)

    async def _offsets_by_age(self, info: QueueInfo, topic: TopicInfo, timeout_s: float) -> list[int]:
        """Return the offsets of the queue's start time. Raises the first error, and keeps what was found.

        The searches of many partitions in tiered storage may take longer than one call has.
        """
        now_ms, age_ms = monotonic_ms(), info.settings.start_duration_ms
        self._start_searches = {key: one for key, one in self._start_searches.items() if now_ms < one.until_ms}
        key = info.queue_id, topic.topic_id, age_ms
        search = self._start_searches.setdefault(
            key, _StartSearch(max(0, self._time()[0] - age_ms), now_ms + START_SEARCH_MS, {})
        )
        missing = [one.partition for one in topic.partitions if one.partition not in search.found]
        queries = [OffsetQuery(topic_id=topic.topic_id, partition=one, timestamp_ms=search.time_ms) for one in missing]
        answers = dict(zip(missing, await self.dependencies.find_offsets(queries, 0.8 * timeout_s), strict=True))
        search.found.update({index: one.offset for index, one in answers.items() if isinstance(one, FoundOffset)})
        for answer in answers.values():
            if isinstance(answer, PenstockError):
                raise answer
        self._start_searches.pop(key, None)
        return [search.found[one.partition] for one in topic.partitions]

    def _time(self) -> tuple[int, bool]:
        """Return the wall time, and whether it is known to be right (rule 52)."""
        wall = self.dependencies.wall
        known_ms = wall.trusted_ms() or wall.majority_ms()
        return known_ms or wall.now_ms(), known_ms is not None

    async def offsets(
        self, partitions: Sequence[tuple[bytes, int]], timeout_s: float, **position: int | EarliestOffset | LatestOffset
    ) -> list[int]:
        """Ask the leaders of partitions for a position, as in OffsetQuery. Raises the first error."""
        where: dict[str, Any] = position
        queries = [OffsetQuery(topic_id=topic_id, partition=index, **where) for topic_id, index in partitions]
        offsets = []
        for found in await self.dependencies.find_offsets(queries, 0.8 * timeout_s):
            if isinstance(found, PenstockError):
                raise found
            offsets.append(found.offset)
        return offsets

    # ---- steps

    def _plan_step(self) -> None:
        if not self._is_step_planned and self._writing is None and self.state is CoordinatorState.ACTIVE:
            self._is_step_planned = True
            asyncio.get_running_loop().call_soon(self._guarded, self._step)

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as fault:  # noqa: BLE001  it is logged, and the next leadership begins with the log
            self.fail(fault)

    def _step(self) -> None:
        self._is_step_planned = False
        if self.state is not CoordinatorState.ACTIVE:
            return
        dependencies = self.dependencies
        other_contexts = [other.core.context for other in self._neighbours() if other is not self]
        step = self._writing = self.core.step(
            StepInput(
                dependencies.image(),
                monotonic_ms(),
                *self._time(),
                self.partition.log_end_offset,
                dependencies.cache_bytes - sum(other.cached_bytes for other in other_contexts),
                dependencies.open_jobs - sum(other.open_jobs for other in other_contexts),
                self._stalls.observe(monotonic_ms()),
            )
        )
        if step.record is None:
            self._perform(step)
        else:
            self._write()
        for read in step.reads:
            self._spawn(self._read(read))

    def _write(self) -> None:
        if self._writing is None:
            return
        self._is_appending = True
        try:
            self._append(append_request([None], [self._writing.record], wall_ms()), self._on_appended)
        except PenstockError as error:
            self._on_appended(error)

    def _on_appended(self, outcome: AppendResult | PenstockError) -> None:
        self._is_appending = False
        if self.state is not CoordinatorState.ACTIVE or self._writing is None:
            return
        if not isinstance(outcome, PenstockError):
            # Workers were refused for so long that their leases would expire through no fault of theirs.
            if self.refusal is not None and monotonic_ms() - self.core.context.now_ms > MAX_STALL_MS:
                self.core.restart_leases()
            self.refusal = None
            self._guarded(partial(self._perform, self._writing))
        elif outcome.reason in LOG_LOST:
            self._on_log_lost(outcome)
        elif self.refusal is None:
            self._refuse(outcome)

    def _refuse(self, error: PenstockError) -> None:
        """Refuse all calls until the batch is committed."""
        self.refusal = PenstockError(error.reason, f"the queue cannot write its state: {error.message}")
        self._refuse_callers(self.refusal)

    def _perform(self, step: Step) -> None:
        """Carry out the effects of a committed step."""
        self._writing = None
        self.core.on_committed(monotonic_ms())
        for call, answer in step.answers:
            if call.is_withdrawn or not call.reply(answer):
                self._take_back(call, answer)
        for reply, outcome in step.outcomes:
            reply(outcome)
        for order in step.letter_batches:
            self._spawn(self._send(order))
        if step.log_start_offset is not None:
            self._log_start_offset = step.log_start_offset
            asyncio.get_running_loop().call_soon(self._guarded, partial(self.tick, monotonic_ms()))
        if self.core.has_work:
            self._plan_step()
        else:
            self._set_timer(self.core.next_step_ms())

    def _take_back(self, call: WorkerCall, answer: WorkerResponse | PenstockError) -> None:
        """Release the jobs of an answer that reached nobody, so that other workers get them."""
        if isinstance(answer, WorkerResponse) and answer.jobs:
            self.core.on_undelivered(call, answer)
            self._plan_step()

    def _set_timer(self, due_ms: int | None) -> None:
        """Schedule a step for this time at the latest."""
        if due_ms is None or (self._timer_ms is not None and self._timer_ms <= due_ms):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = due_ms
        self._timer = asyncio.get_running_loop().call_later(max(0, due_ms - monotonic_ms()) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = self._timer_ms = None
        self._plan_step()

    # ---- reads and dead letters

    async def _read(self, read: QueueRead) -> None:
        result: ReadResult | PenstockError
        try:
            result = await self.dependencies.reader.read(read)
        except PenstockError as error:
            result = error.with_traceback(None)
        self.core.on_read(read, result)
        self._plan_step()

    async def _send(self, order: LetterBatchOrder) -> None:
        refusal = None
        try:
            await (self._publish(order) if order.is_addressed else self._create_topic(order))
        except PenstockError as error:
            # A reused id means that an earlier attempt wrote the letter batch, when it had other letters.
            refusal = None if REUSED_REQUEST_ID in error.metadata else error.with_traceback(None)
        self.core.on_letter_batch(order, refusal)
        self._plan_step()

    async def _create_topic(self, order: LetterBatchOrder) -> None:
        if name := order.queue.settings.dead_letter_topic:
            raise PenstockError(Reason.UNKNOWN_TOPIC, f"no topic is named {name!r}", {"topic": name})
        await self.dependencies.create_letter_topic(dead_letter_topic_of(order.queue.name, None, order.origin.topic))

    async def _publish(self, order: LetterBatchOrder) -> None:
        """Publish a letter batch. Its request_id makes a repetition harmless (rule 54)."""
        letter_batch, dependencies = order.letter_batch, self.dependencies
        contents = await self._contents_of(letter_batch.source, order.jobs)
        target = dependencies.image().topics.get(letter_batch.target_id)
        if target is None:
            raise PenstockError(Reason.UNKNOWN_TOPIC, "the dead-letter topic was deleted")
        if order.queue.settings.dead_letter_topic:  # a default topic has the rights of its origin
            dependencies.check_letters(order.queue, order.origin.topic, target.name)
        letters = [letter_of(order.origin, job._replace(content=contents.get(job.offset))) for job in order.jobs]
        request_id = f"queue-{self.partition.key.topic_id.hex()}-{order.queue.queue_id}-{letter_batch.number.hex()}"
        await dependencies.publish(
            PublishRequest(
                topic=target.name, partition=letter_batch.target_partition, request_id=request_id, records=letters
            ),
            letter_batch.frees_records,
        )

    async def _contents_of(self, source: QueuePartition, jobs: Sequence[DyingJob]) -> dict[int, JobContent]:
        """Return the contents of jobs by offset: from memory, their records, or else their earlier letters."""
        reader = self.dependencies.reader
        contents = {job.offset: job.content for job in jobs if job.content is not None}
        contents |= await reader.records_at(source.topic_id, source.index, {job.offset for job in jobs} - set(contents))
        lacking = {job.letter: job.offset for job in jobs if job.letter is not None and job.offset not in contents}
        for dlq in sorted({place[:2] for place in lacking}):
            offsets = {place.offset: offset for place, offset in lacking.items() if place[:2] == dlq}
            letters = await reader.records_at(*dlq, offsets) if dlq[0] in self.dependencies.image().topics else {}
            found = (content_in(letter, source.index, offsets[at]) for at, letter in letters.items())
            contents |= {content.offset: content for content in found if content is not None}
        return contents


def _resolve(future: asyncio.Future[Any], answer: object) -> bool:
    """Answer a caller. Return False if it has left, or has been answered."""
    if future.done():
        return False
    if isinstance(answer, PenstockError):  # copy it: many callers may get it, and each adds a traceback
        future.set_exception(PenstockError(answer.reason, answer.message, answer.metadata))
    else:
        future.set_result(answer)
    return True


def _meet(topic_id: bytes, cursors: Sequence[int], queue: Queue) -> None:
    topic = queue.context.coordinator.image.topics.get(topic_id)
    if topic is not None:
        queue.meet(topic, cursors)


def _apply_batches(table: QueueLogTable, batches: Sequence[LogBatch]) -> None:
    for batch in batches:
        if not batch.header.record_count:
            table.apply_gap()
            continue
        for record in read_records(parse(batch.payload)[1]):
            table.apply(record.value)

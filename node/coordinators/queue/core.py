"""The state machine of all queues (share groups) of one partition of __queues, for one leader epoch. No I/O.

It works in steps. A step handles the calls that have arrived, changes the state at once, and returns one log record and
the answers. The shell (`coordinator`) appends the record, and sends the answers when it is committed (rule 47). Until
then no other step is made, and whatever arrives waits. To "restate" is to write the whole state to the log again.

A job is "open", and has an `Entry`, from when the queue's cursor passes its record until it is finished. The "cache"
holds records that were read from the topics and may still be delivered. An "operation" is an administrative call.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.coordinators.queue.deadlines import Deadlines
from penstock.node.coordinators.queue.messages import (
    GONE,
    NUMBER,
    WorkerResponse,
    putting_back,
    unknown_queue,
)
from penstock.node.coordinators.queue.partition import STEP_CHANGES, CoordinatorContext, QueuePartition
from penstock.node.coordinators.queue.queue import IDLE_MS, LetterBatchOrder, Queue, Reply, WorkerCall
from penstock.node.coordinators.queue.reads import QueueRead, ReadResult
from penstock.node.coordinators.queue.records import QueueLogTable, load_queue, write_changes
from penstock.node.partitions.cleanup.policy import EARLY_SHARE
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.queues import QueueInfo

LEASE_GRACE_MS = 100
"""A lease ends this much later than its worker is told, to allow for clock drift and for answers in flight."""
STALL_MS, MAX_STALL_MS = 400, 5_000
"""The time without a step that counts as a stall (two ticks), and the longest grace period for leases after one."""
WAITING_INPUTS = 20_000
"""The maximum number of calls that wait for a step. Further calls are refused."""
RESTATE_BYTES = 4 * 1024 * 1024
"""A log that is longer than this, and than RESTATE_FACTOR times the state, is written again and trimmed."""
RESTATE_FACTOR = 4
RESTATED_ENTRIES = 2_000
"""The maximum number of entries that one step writes again."""
ENTRY_BYTES, PARTITION_BYTES = 25, 100
"""The approximate size of an entry and of a partition in the log."""


class StepInput(NamedTuple):
    """What the shell tells the core for each step."""

    image: MetadataImage
    now_ms: int
    """Monotonic time."""
    wall_ms: int
    is_clock_trusted: bool  # whether `wall_ms` is known to be right; if not, no job's due time is reached (rule 52)
    log_end_offset: int  # of this partition of __queues
    cache_limit: int
    """This coordinator's cache size in bytes: the node's limit minus what its other coordinators use."""
    open_limit: int
    """The most open jobs that this coordinator may have, computed in the same way."""
    lease_lag_ms: int = 0
    """The time by which lease expiry is postponed. See StallAllowance."""


class StallAllowance:
    """The grace period for leases after the coordinator could not answer because a commit or its process stalled.

    After a stall, a settlement that was sent in time may still be unread, or wait at its worker behind an unanswered
    one. So leases are extended by twice the stall, for a period as long as the stall, up to MAX_STALL_MS. Leases still
    end eventually, however slow each step is.
    """

    def __init__(self, now_ms: int) -> None:
        self._seen_ms = now_ms
        self._stall_ms = self._until_ms = 0

    def observe(self, now_ms: int) -> int:
        """Called at each step, and at each tick without one. Return the lag of leases."""
        gap_ms, self._seen_ms = now_ms - self._seen_ms, now_ms
        if now_ms >= self._until_ms:
            self._stall_ms = 0
        if gap_ms >= STALL_MS:
            self._stall_ms = max(self._stall_ms, gap_ms)
            self._until_ms = max(self._until_ms, now_ms + min(gap_ms, MAX_STALL_MS))
        return 2 * self._stall_ms


class Step(NamedTuple):
    """The effects of a step. Only the reads may begin before its record is committed."""

    record: bytes | None
    """The record to append, or None if nothing has changed."""
    reads: Sequence[QueueRead]  # the reads of the queues' topics to begin
    answers: Sequence[tuple[WorkerCall, WorkerResponse | PenstockError]]
    outcomes: Sequence[tuple[Reply, object]]
    """The results of operations, each with its reply callback."""
    letter_batches: Sequence[LetterBatchOrder]
    """The batches of dead letters to publish."""
    log_start_offset: int | None
    """The records below it are no longer needed."""


class _Input(NamedTuple):
    """An input that waits for the next step."""

    run: Callable[[], None]
    reply: Reply | None = None
    """The callback to notify if the input is never processed."""
    arrived_ms: int | None = None
    """The arrival time, if this is a worker's call."""


class QueueCoordinatorCore:
    """The state machine of a queue coordinator. Inputs are only queued when they arrive; `step` processes them."""

    def __init__(self, leader_epoch: int) -> None:
        self.context = CoordinatorContext(leader_epoch)
        self.queues: dict[int, Queue] = {}
        """The queues by id. A queue that is in the metadata but not here has not started in any topic."""
        self._inputs: deque[_Input] = deque()
        self._touched: dict[Queue, None] = {}
        """The queues that may have work to do at the end of the next step."""
        self._waits: Deadlines[WorkerCall] = Deadlines(1)  # the timers of calls that wait for jobs, to 1 ms
        self._answers: list[tuple[WorkerCall, WorkerResponse | PenstockError]] = []
        self._outcomes: list[tuple[Reply, object]] = []
        self._reads: list[QueueRead] = []
        self._is_tick_due = False
        self._steps = 0
        self._committed_steps = 0
        self._lease_lag_ms = 0
        self._log_bytes = 0
        self._restating: Iterator[None] | None = None  # `_pieces`, while the state is being written again
        self.is_short_of_room = False  # whether a replica of the log is on a full disk
        self.must_restate = False
        """The whole state is to be written again, however short the log is."""
        self._restated_from = 0  # the log end when that began, which becomes the log start
        self._restated_bytes = 0
        """The log's size after the last restating. It is needed because ENTRY_BYTES may be far too low."""

    def load(self, table: QueueLogTable, image: MetadataImage, now_ms: int) -> Iterator[None]:
        """Load the state replayed from the log. `image` has at least the table's version. Yields periodically.

        Call `on_committed` afterwards: it starts each lease anew.
        """
        self.context.image, self.context.now_ms, self._log_bytes = image, now_ms, table.log_bytes
        self.must_restate |= table.has_gap  # each later load would deliver jobs again for it
        for info in image.queues.values():
            if (stored := table.queues.pop(info.queue_id, None)) is not None:
                queue = self._new_queue(info)
                queue.knows_workers_ms = now_ms + IDLE_MS
                yield from load_queue(queue, stored, image)
                queue.follow(info)
                self._touched[queue] = None

    def _new_queue(self, info: QueueInfo) -> Queue:
        queue = self.queues[info.queue_id] = Queue(info, self.context, self._waits, self._answers)
        return queue

    def view(self, info: QueueInfo) -> Queue:
        """Return a queue for inspection."""
        return self.queues.get(info.queue_id) or Queue(info, self.context, self._waits, [])

    # ---- what arrives

    def submit(self, call: WorkerCall) -> None:
        """Accept a worker's call. Raises OVERLOADED."""
        self._check_capacity()
        self._inputs.append(new(_Input, (partial(self._receive, call), call.reply, call.arrived_ms)))

    def operate(self, name: str, queue_id: int, operation: Callable[[Queue], object], reply: Reply) -> None:
        """Run an operation on a queue in the next step. `operation` raises PenstockError before any effect."""
        self._check_capacity()
        self._inputs.append(_Input(partial(self._operate, name, queue_id, operation, reply), reply))

    def _check_capacity(self) -> None:
        if len(self._inputs) >= WAITING_INPUTS:
            text = f"{WAITING_INPUTS} calls are already waiting for this coordinator; try again later"
            raise PenstockError(Reason.OVERLOADED, text)

    def withdraw(self, call: WorkerCall) -> None:
        """Withdraw a call whose caller has left. Its settlements are still applied."""
        call.is_withdrawn = True
        if (queue := self.queues.get(call.request.queue_id)) is not None:
            queue.withdraw(call)

    def on_undelivered(self, call: WorkerCall, response: WorkerResponse) -> None:
        """Put back the jobs of an answer whose caller had already left."""
        request = putting_back(call.request, response)
        self._inputs.append(_Input(partial(self._receive, WorkerCall(request, call.arrived_ms, lambda _: True))))

    def on_read(self, read: QueueRead, result: ReadResult | PenstockError) -> None:
        """A read has ended."""
        self._later(read.partition, lambda queue: queue.reads.on_read(read, result))

    def on_letter_batch(self, order: LetterBatchOrder, error: PenstockError | None) -> None:
        """A batch of dead letters was published, or refused."""
        self._later(order.letter_batch.source, lambda queue: queue.on_letter_batch(order, error))

    def _later(self, partition: QueuePartition, action: Callable[[Queue], None]) -> None:
        def run() -> None:
            if (queue := self._touch(partition.queue.info.queue_id)) is not None:
                action(queue)

        self._inputs.append(_Input(run))

    def tick(self) -> None:
        """Called every few hundred ms."""
        self._is_tick_due = True

    @property
    def has_work(self) -> bool:
        """Whether a step should be made now, whatever the time is."""
        return bool(self._inputs or self._touched or self._is_tick_due or self._restating)

    def next_step_ms(self) -> int | None:
        """Return the monotonic time at which a timer is due, as far as the last step could tell."""
        context = self.context
        lease_end_ms = context.leases.first_ms()
        times = [
            lease_end_ms and lease_end_ms + self._lease_lag_ms,
            self._waits.first_ms(),
            context.backoffs.first_ms(),
        ]
        if context.trusted_ms and (due_ms := context.delays.first_ms()) is not None:
            times.append(context.now_ms + due_ms - context.trusted_ms)
        return min((time_ms for time_ms in times if time_ms is not None), default=None)

    # ---- a step

    def step(self, given: StepInput) -> Step:
        """Process the inputs and due timers, as many as fit into one step."""
        context = self._begin(given)
        while self._inputs and context.changes < STEP_CHANGES:
            self._inputs[0].run()  # if this fails, `refuse_callers` still finds the caller
            self._inputs.popleft()
        # A settlement that has arrived in time counts, however long it has waited for its step.
        oldest_call_ms = next((one.arrived_ms for one in self._inputs if one.arrived_ms is not None), given.now_ms)
        for entry in context.leases.take_due(min(oldest_call_ms, given.now_ms - given.lease_lag_ms), STEP_CHANGES):
            self._touch(entry.partition.queue.info.queue_id)
            entry.partition.expire(entry)
        for timers, time_ms in ((context.backoffs, given.now_ms), (context.delays, context.trusted_ms)):
            for entry in timers.take_due(time_ms, STEP_CHANGES):
                self._touch(entry.partition.queue.info.queue_id)
                entry.partition.wake(entry)
        if self._is_tick_due:
            self._tick()
        log_start_offset = self._restate(given.log_end_offset)
        return self._finish(log_start_offset)

    def _begin(self, given: StepInput) -> CoordinatorContext:
        context = self.context
        context.now_ms, context.wall_ms = given.now_ms, given.wall_ms
        context.trusted_ms = given.wall_ms if given.is_clock_trusted else 0
        context.cache_limit, context.open_limit, context.changes = given.cache_limit, given.open_limit, 0
        self._steps, self._lease_lag_ms = self._steps + 1, given.lease_lag_ms
        old_image, image = context.image, given.image
        context.image = image
        if image.queues is not old_image.queues or image.topics is not old_image.topics:
            for queue_id, queue in list(self.queues.items()):
                info = image.queues.get(queue.info.name)
                if info is not None and info.queue_id == queue_id:
                    queue.follow(info)
                    self._touched[queue] = None
                else:
                    self.queues.pop(queue_id).close(unknown_queue(queue.info.name))
                    self._touched.pop(queue, None)
        return context

    def _touch(self, queue_id: int) -> Queue | None:
        queue = self.queues.get(queue_id)
        if queue is not None:
            self._touched[queue] = None
        return queue

    def _queue(self, name: str, queue_id: int) -> Queue:
        """Return a queue for a change. Raises UNKNOWN_QUEUE, also if it was deleted and made again (rule 58)."""
        info = self.context.image.queues.get(name)
        if info is None or info.queue_id != queue_id:
            raise unknown_queue(name)
        queue = self.queues.get(queue_id) or self._new_queue(info)
        self._touched[queue] = None
        return queue

    def _receive(self, call: WorkerCall) -> None:
        # A lease number is a leader epoch and a counter. `later` is the lowest that a later coordinator could give.
        request, later = call.request, NUMBER.pack(self.context.leader_epoch + 1, 0)
        call.step = self._steps
        if any(settlement.lease >= later for settlement in request.settlements):  # rule 49
            text = "a later coordinator has given this lease; try again"
            self._answers.append((call, PenstockError(Reason.NOT_COORDINATOR, text)))
            return
        try:
            self._queue(request.queue, request.queue_id).receive(call)
        except PenstockError as error:
            # The jobs of a deleted queue are gone with it, so a call that only settles gets that result, not an error.
            is_gone = error.reason is Reason.UNKNOWN_QUEUE and not (request.max_jobs or request.is_watch)
            self._answers.append((call, WorkerResponse([GONE] * len(request.settlements)) if is_gone else error))

    def _operate(self, name: str, queue_id: int, operation: Callable[[Queue], object], reply: Reply) -> None:
        try:
            self._outcomes.append((reply, operation(self._queue(name, queue_id))))
        except PenstockError as error:
            self._outcomes.append((reply, error))

    def _tick(self) -> None:
        self._is_tick_due = False
        for queue in self.queues.values():
            if queue.has_tick_work:
                self._touched[queue] = None
                queue.tick()
                self._reads += queue.reads.tick()

    def _restate(self, log_end_offset: int) -> int | None:
        """Write some of the state again, if the log is long. Return the new log start with the last piece (rule 55)."""
        if self._restating is None and (self.must_restate or self._is_log_long()):
            self._restating, self._restated_from, self._log_bytes = self._pieces(), log_end_offset, 0
            self.must_restate = False
        # `_pieces` yields None after each piece, so True means that it has finished.
        if self._restating is None or next(self._restating, True) is None:
            return None
        self._restating = None
        return self._restated_from

    def _is_log_long(self) -> bool:
        least_bytes = RESTATE_BYTES // EARLY_SHARE if self.is_short_of_room else RESTATE_BYTES
        if self._log_bytes <= max(least_bytes, 2 * self._restated_bytes):
            return False
        partitions = sum(len(of_topic) for queue in self.queues.values() for of_topic in queue.partitions.values())
        return self._log_bytes > RESTATE_FACTOR * (ENTRY_BYTES * self.context.open_jobs + PARTITION_BYTES * partitions)

    def _pieces(self) -> Iterator[None]:
        """Mark all values as changed, and yield after each piece. What changes meanwhile is written anyway."""
        entries_left = RESTATED_ENTRIES
        for queue_id in list(self.queues):
            if (queue := self._touch(queue_id)) is None:
                continue
            queue.changed_topics |= dict.fromkeys(queue.topics)
            queue.changed_retried |= dict.fromkeys(queue.retried)
            for partition in queue.all_partitions():
                offsets = list(partition.entries)
                for first in range(0, len(offsets) + 1, RESTATED_ENTRIES):
                    if entries_left <= 0:
                        entries_left = RESTATED_ENTRIES
                        yield
                    if self._touch(queue_id) is not None and queue.has(partition):
                        piece = offsets[first : first + RESTATED_ENTRIES]
                        partition.restate(piece)
                        entries_left -= 1 + len(piece)

    def _finish(self, log_start_offset: int | None) -> Step:
        """End a step: give jobs to the waiting calls, plan reads and dead letters, and build the log record."""
        context, record = self.context, pb.QueueLogRecord(metadata_version=self.context.image.version)
        due_calls = self._waits.take_due(context.now_ms, WAITING_INPUTS)
        due_queues = {self._touch(call.request.queue_id) for call in due_calls}
        touched = self._touched
        for queue in touched:
            queue.serve()
            # When the cache is full, a partition is read only if a call waits for it. A call without a wait time stops
            # waiting in `on_waited` below, so its read must be planned now.
            if queue in due_queues:
                self._reads += queue.reads.plan()
        for call in due_calls:
            self.queues[call.request.queue_id].on_waited(call)
        letter_batches: list[LetterBatchOrder] = []
        for queue in touched:
            letter_batches += queue.letter_batches_to_send()
            self._reads += queue.reads.plan()
            queue.end_waits()
            queue.wake_watches()
            write_changes(queue, record)
        self._touched = {queue: None for queue in touched if queue.has_work}
        # A step that moves the log start writes a record even without queues, so the log keeps its metadata version.
        value = record.SerializeToString() if record.queues or log_start_offset is not None else None
        self._log_bytes += 0 if value is None else len(value) + PARTITION_BYTES  # with a rough overhead per record
        if log_start_offset is not None:
            self._restated_bytes = self._log_bytes
        step = Step(value, self._reads, self._answers[:], self._outcomes, letter_batches, log_start_offset)
        self._answers.clear()
        self._reads, self._outcomes = [], []
        return step

    def on_committed(self, now_ms: int) -> None:
        """The last step is committed, or the log is loaded. Its leases run from now on (rule 48)."""
        context = self.context
        self._committed_steps = self._steps
        for entry in context.started:
            if entry.lease is not None and not entry.timer_ms:
                entry.timer_ms = context.leases.add(entry, now_ms + entry.lease.duration_ms + LEASE_GRACE_MS)
        context.started = []

    # ---- when no step can be made

    def restart_leases(self) -> None:
        """Let all leases begin anew with the next commit, because their workers could neither settle nor extend."""
        for queue in self.queues.values():
            for entry in (entry for partition in queue.all_partitions() for entry in partition.leased.values()):
                self.context.leases.remove(entry, entry.timer_ms)
                entry.timer_ms = 0
                self.context.started.append(entry)

    def refuse_callers(self, error: PenstockError, unknown: PenstockError) -> list[tuple[Reply, object]]:
        """End all calls that are not answered by the step under way, and return their answers.

        Those that had no effect get `error`; those with settlements in that step get `unknown`.
        """
        answers: list[tuple[Reply, object]] = [(one.reply, error) for one in self._inputs if one.reply is not None]
        self._inputs = deque(one for one in self._inputs if one.reply is None)
        # Between steps, only one that has failed leaves outcomes and answers here. Nothing of it was written.
        answers += [(reply, error) for reply, _ in self._outcomes]
        calls = [call for call, _ in self._answers]
        for queue in self.queues.values():
            for call in queue.waiting_calls():
                queue.withdraw(call)
                calls.append(call)
        for call in calls:
            if not call.results:
                answers.append((call.reply, error))
            elif call.step > self._committed_steps:
                answers.append((call.reply, unknown))
            else:
                answers.append((call.reply, WorkerResponse(call.results)))
        return answers

"""Starts and ends the runs of `Consumer.process`, which calls an application's handler for each record.

A consumer has one run at a time, and closing the consumer ends it. The run itself is in the module `run`, or in
`queue_run` for the worker of a queue.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from penstock.client.checks import invalid
from penstock.client.consumer import seen_notes
from penstock.client.consumer.callables import check_runs
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.finished import Finished, above, is_note, to_leave_out
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.listener import RevocationDrainer
from penstock.client.consumer.processing import child_signals
from penstock.client.consumer.processing.calls import Decoder, HandlerInvoker
from penstock.client.consumer.processing.core import InFlightRecord, ProcessingCounters, ProcessingStatistics
from penstock.client.consumer.processing.failures import DeadLetterWriter, FailurePolicyExecutor, producer_beside
from penstock.client.consumer.processing.options import STOP, Handler, ProcessConfig
from penstock.client.consumer.processing.policies import DeadLetter, Policy, end_of, unintended_span_ms
from penstock.client.consumer.processing.queue_run import JobProcessingLoop
from penstock.client.consumer.processing.run import FinishedRecords, ProcessingLoop, RecordSource, work_of_caller
from penstock.client.consumer.processing.stops import StopsBetweenRuns
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.consumer.runtime import ConsumerRuntime
from penstock.client.errors import UnknownTopicError
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.producer.producer import Producer
from penstock.client.records import CommitPoint, Record, TopicPartition
from penstock.client.tasks import call_on, one_turn
from penstock.client.tracing import RecordTracer
from penstock.protocol.reasons import Reason

type Poll = Callable[[int, float], Awaitable[list[Record]]]
"""The consumer's own poll method, which an application's subclass may have extended."""
type Commit = Callable[[Mapping[TopicPartition, CommitPoint]], Awaitable[None]]
"""The consumer's own commit method, which a subclass may have extended too."""
END_TIMEOUT_MS = 60_000
"""How long ending process() may take without a group, where there is no rebalance timeout."""
_LOG = logging.getLogger("penstock.client")


class RecordProcessorDependencies(NamedTuple):
    """The services that process() needs of a consumer, besides records."""

    dependencies: Callable[[], ClientDependencies]
    make_producer: Callable[[], Producer]
    """Makes a producer for dead letters that sends to the same cluster."""
    check_topic: Callable[[str], Awaitable[object]]
    """Raises UnknownTopicError if the topic does not exist."""
    topic_id: Callable[[str], bytes | None]
    """Returns the id of a topic if it is known now."""
    decoder: Callable[[], Decoder | None] = lambda: None
    """Returns the deserializer, for a consumer with schemas."""
    tracing: Callable[[], RecordTracer | None] = lambda: None
    """Returns the tracer, if the program has configured tracing."""
    queue: Callable[[], QueueReader | None] = lambda: None
    """Returns the queue reader, if the consumer is a worker of a queue."""
    finished: FinishedRecords | None = None
    """Without it, a run repeats the records that the last one has finished beyond its commit positions."""
    turn: Callable[[], Awaitable[None]] = one_turn
    """Yields to the event loop between handlers."""


class RecordProcessor:
    """The part of a consumer that starts and ends the runs of process()."""

    def __init__(self, source: RecordSource, dependencies: RecordProcessorDependencies) -> None:
        self._source = source
        self._dependencies = dependencies
        self._run: ProcessingLoop | JobProcessingLoop | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._last_statistics = ProcessingCounters().snapshot(0, 0)
        self._topic_ids: dict[str, bytes] = {}
        self.must_stop = False
        """`stop` was called, and no run has returned since. Any thread may set it."""
        self.calling_thread: object = None
        """The blocking consumer sets this to the thread that calls process()."""
        self._between: StopsBetweenRuns | None = None
        """It is None before the first run has ended, and during a run."""

    @property
    def is_running(self) -> bool:
        """Whether process() is running."""
        return self._run is not None

    @property
    def statistics(self) -> ProcessingStatistics:
        """The counts of the present run, or of the last one."""
        return self._last_statistics if self._run is None else self._run.statistics

    async def run(self, handler: Handler, config: ProcessConfig) -> ProcessingStatistics:
        """See Consumer.process."""
        if self._run is not None:
            raise invalid("process() is running already")
        _check_arguments(handler, config.on_failure, in_queue=self._dependencies.queue() is not None)
        dependencies = self._dependencies.dependencies()
        queue, letters = self._dependencies.queue(), None
        run: ProcessingLoop | JobProcessingLoop
        if queue is None:
            _check_no_queue_settings(config)
            letters = self._make_dead_letter_writer(config)
            failures = FailurePolicyExecutor(config.on_failure or STOP, letters, dependencies.rng)
            calls = self._make_invoker(handler, config, self._source.group)
            run = ProcessingLoop(self._source, config, calls, failures, dependencies.clock, self._dependencies.finished)
        else:
            calls = self._make_invoker(handler, config, queue.config.queue)
            run = JobProcessingLoop(queue, config, calls, dependencies.rng)
        run.turn = self._dependencies.turn
        caller, between, self._between = self.calling_thread or asyncio.current_task(), self._between, None
        if self.must_stop or (between is not None and between.count_for(caller)):
            self.must_stop = True
            _LOG.info("process() ends at once, because stop() was called before it")
        self._loop, self._run = asyncio.get_running_loop(), run
        try:
            if letters is not None:
                await self._dependencies.check_topic(letters.topic)
            self._stop()
            statistics = await run.run()
        except asyncio.CancelledError:
            self.must_stop = False
            raise
        else:  # after an error the request stays, because programs then call process() again
            self.must_stop = False
            return statistics
        finally:
            self._between = StopsBetweenRuns(caller)
            self._last_statistics, self._run = run.statistics, None
            run.finished.set()

    def check_reader(self) -> None:
        """Refuse other polls while process() is running, because its handlers would miss those records."""
        if self._run is not None and not self._run.is_feeding():
            raise invalid("process() is running: all records go to its handler")

    def on_seek(self, partition: TopicPartition, offset: int) -> int:
        """Tell the run, if there is one, that the application seeks. Return the offset at which reading goes on."""
        run = self._run
        return run.on_seek(partition, offset, work_of_caller()) if isinstance(run, ProcessingLoop) else offset

    def topic_id(self, topic: str) -> bytes:
        """See Consumer.topic_id."""
        known_id = self._dependencies.topic_id(topic) or self._topic_ids.get(topic)
        if known_id is None:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {topic!r} is not known to the consumer")
        self._topic_ids[topic] = known_id  # records may still be handled after the topic was deleted
        return known_id

    def stop(self) -> None:
        """See Consumer.stop."""
        if child_signals.stops_parents(self):
            return
        if (between := self._between) is None or not between.take() or between is not self._between:
            self.must_stop = True
        if (run := self._run) is not None and self._loop is not None:
            if self.must_stop:
                run.expect_stop()
            call_on(self._loop, partial(self._stop, work_of_caller()))

    def forget_stop(self) -> None:
        """Let no earlier `stop` count for the next run."""
        self.must_stop, self._between = False, None

    def _stop(self, work: InFlightRecord | None = None) -> None:
        if isinstance(self._run, ProcessingLoop) and self.must_stop:
            self._run.stop(work)
        elif self._run is not None and self.must_stop:
            self._run.stop()

    def check_ending(self) -> None:
        """Refuse to wait for the end of the run in one of its handlers, or in a listener that it calls."""
        run = self._run
        if run is not None and (run.is_within() or run.is_feeding()):
            raise invalid("close() inside a handler or listener of process() would wait for itself: call stop()")

    async def end(self) -> None:
        """End the run, if there is one, and wait for its end."""
        self.check_ending()
        run = self._run
        if run is not None:
            run.stop()
            await run.finished.wait()

    def _make_invoker(self, handler: Handler, config: ProcessConfig, group: str) -> HandlerInvoker:
        tracing = self._dependencies.tracing() if config.tracing else None
        make_span = None if tracing is None else partial(tracing.processing, group=group)
        return HandlerInvoker(handler, config.parse, self._dependencies.decoder(), make_span)

    def _make_dead_letter_writer(self, config: ProcessConfig) -> DeadLetterWriter | None:
        letter = end_of(config.on_failure or STOP)
        if not isinstance(letter, DeadLetter):
            return None
        dependencies = self._dependencies
        return DeadLetterWriter(letter, self._source.group, dependencies.make_producer, dependencies.dependencies())


def _check_no_queue_settings(config: ProcessConfig) -> None:
    if config.job_timeout_ms is not None:
        raise invalid("job_timeout_ms can be set for a queue only: a group has max_poll_interval_ms")
    if config.alter_queue:
        raise invalid("alter_queue can be set for a queue only")


def _check_arguments(handler: Handler, policy: Policy | None, *, in_queue: bool) -> None:
    if not callable(handler):
        raise invalid(f"the handler is a {type(handler).__name__}, which cannot be called")
    check_runs("the handler", handler, is_awaited=True)
    if not in_queue and (span_ms := unintended_span_ms(policy)) is not None:
        text = (
            "all attempts of Retry end within %g s: with only max_backoff_ms, the first wait is 0.1 s. Set backoff_ms"
        )
        _LOG.warning(text, span_ms / 1000)


class ConsumerRecordSource:
    """A consumer as the RecordSource of process(). Partitions that the application has paused stay paused."""

    def __init__(
        self, reading: Callable[[], ConsumerRuntime], poll: Poll, commit: Commit, group: GroupConfig | None
    ) -> None:
        """`reading` returns the consumer's current runtime. It raises ClientClosedError before `open`."""
        self._runtime = reading
        self._poll = poll
        self._commit = commit
        self._paused: set[TopicPartition] = set()
        """The partitions that process() has paused."""
        self.group = "" if group is None else group.group
        self.rebalance_timeout_ms = END_TIMEOUT_MS if group is None else group.rebalance_timeout_ms
        self.max_poll_interval_ms = 0 if group is None else group.max_poll_interval_ms

    async def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        """See RecordSource."""
        records = await self._poll(max_records, timeout_s)
        if not records:
            self._runtime().check_not_replaced()
        return records

    async def commit(self, points: Mapping[TopicPartition, CommitPoint]) -> None:
        """See RecordSource."""
        if self.group:
            await self._commit(points)

    def move(self, partition: TopicPartition, offset: int) -> None:
        """See RecordSource."""
        self.resume(partition)
        if partition in self.assignment():
            self._runtime().move(partition, offset)

    def assignment(self) -> Sequence[TopicPartition]:
        """See RecordSource."""
        return self._runtime().assignment()

    def pause(self, partition: TopicPartition) -> None:
        """See RecordSource."""
        if partition in self.assignment() and partition not in self._runtime().paused():
            self._runtime().pause([partition])
            self._paused.add(partition)

    def resume(self, partition: TopicPartition) -> None:
        """See RecordSource."""
        if partition in self._paused:
            self._paused.remove(partition)
            if partition in self.assignment():
                self._runtime().resume([partition])

    def drive(self, drainer: RevocationDrainer | None) -> None:
        """See RecordSource."""
        self._runtime().drive(drainer)


class ConsumerFinishedRecords:
    """A consumer as the FinishedRecords of process(). Its cursors keep them, so they go with their partition."""

    def __init__(self, reading: Callable[[], ConsumerRuntime]) -> None:
        self._runtime = reading

    def among(self, records: Sequence[Record]) -> Mapping[TopicPartition, Finished]:
        """See FinishedRecords."""
        cursors = [cursor for cursor in self._runtime().fetcher.cursors.values() if cursor.finished]
        firsts = {record[:2]: record.offset for record in reversed(records)} if cursors else {}
        lasts = {record[:2]: record.offset for record in records} if cursors else {}
        for cursor in cursors:
            if seen_notes.take_question(cursor.partition, cursor.note):
                self.discard([cursor.partition])
            elif (first := firsts.get(cursor.partition)) is not None:
                polled = range(first, lasts[cursor.partition] + 1)
                cursor.finished = to_leave_out(above(cursor.finished, first - 1), polled, _log_of(cursor, polled))
        return {cursor.partition: cursor.finished for cursor in cursors if cursor.finished}

    def discard(self, partitions: Iterable[TopicPartition]) -> None:
        """See FinishedRecords."""
        self._runtime().fetcher.discard_finished(partitions)

    def remember(self, partition: TopicPartition, finished: Finished, last_offset: int) -> None:
        """See FinishedRecords."""
        if (cursor := self._runtime().cursor_of(partition)) is not None:
            cursor.finished = finished + above(cursor.finished, last_offset)

    def noted(self, partition: TopicPartition, point: CommitPoint, *, is_due: bool) -> CommitPoint | None:
        """See FinishedRecords."""
        group, cursor = self._runtime().group, self._runtime().cursor_of(partition)
        if group is None or cursor is None or not (cursor.finished or is_note(cursor.note)):
            return None
        committable = point if is_due else group.positions.annotatable(partition, point.offset)
        return committable and group.noted(cursor, committable)


def _log_of(cursor: PartitionCursor, polled: range) -> range:
    """Return the offsets of the log. It ends with this poll if only markers or an open transaction follow."""
    end = min(cursor.high_watermark, cursor.last_stable_offset)
    return range(cursor.log_start_offset, polled.stop if cursor.position >= end else end)


def processor_of(
    reading: Callable[[], ConsumerRuntime], poll: Poll, commit: Commit, group: GroupConfig | None
) -> RecordProcessor:
    """Make the RecordProcessor of a consumer. Arguments: see ConsumerRecordSource."""

    def make_producer() -> Producer:
        settings = reading().settings
        return producer_beside(settings.bootstrap, settings.config, reading().dependencies)

    async def check_topic(name: str) -> CachedTopicMetadata:
        return await reading().topic(name)

    def topic_id(name: str) -> bytes | None:
        return reading().topic_id(name)

    def decoder() -> Decoder | None:
        return reading().decoding

    def tracing() -> RecordTracer | None:
        return RecordTracer.configured(reading().settings.bootstrap, reading().session.connections.client_id)

    def queue() -> QueueReader | None:
        reading().note_work()
        return None if reading().queue is None else reading().in_queue()

    async def turn() -> None:
        await reading().catch_up.turn()

    finished = ConsumerFinishedRecords(reading)
    dependencies = RecordProcessorDependencies(
        lambda: reading().dependencies, make_producer, check_topic, topic_id, decoder, tracing, queue, finished, turn
    )
    return RecordProcessor(ConsumerRecordSource(reading, poll, commit, group), dependencies)

"""The blocking consumer. It takes records from the background thread in bulk and gives them out one by one."""

import asyncio
import inspect
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar, Literal, Protocol, Self, cast

from penstock.client.blocking.base import BlockingClient, soon
from penstock.client.blocking.producer import Producer
from penstock.client.clock import real_monotonic_s
from penstock.client.consumer.base import ConsumerBase
from penstock.client.consumer.callables import check_has_run
from penstock.client.consumer.consumer import Offsets, OnCommit
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.consumer.group.options import subscribed
from penstock.client.consumer.group.reader import ConsumerGroupReader, GroupMembership
from penstock.client.consumer.group.rebalances import call_listener
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.consumer.options import POLL_RECORDS, PartitionOrMany, partitions_of, positions_of, start_of
from penstock.client.consumer.polling import RecordPoller
from penstock.client.consumer.processing.core import ProcessingStatistics
from penstock.client.consumer.processing.options import Handler, Parse, ProcessConfig
from penstock.client.consumer.processing.policies import DeadLetter, End, Policy, Retry
from penstock.client.consumer.queue.core import AGAIN, DONE, GIVE_UP, UNTOUCHED
from penstock.client.consumer.queue.jobs import Job
from penstock.client.consumer.queue.reader import JobOrMany
from penstock.client.consumer.runtime import ConsumerRuntime
from penstock.client.errors import UndecodableRecordError
from penstock.client.producer.output_watcher import blocking_own_loop
from penstock.client.records import CommittedOffset, Isolation, Position, Record, TopicPartition
from penstock.protocol.tuples import new

LOOKAHEAD_RECORDS = 500
"""How many records iterating takes from the background thread at once."""
ITERATION_WAIT_S = 60.0


class _ThreadedRebalanceListener(RebalanceListener):
    """A wrapper that calls a blocking application's listener in other threads, where it may wait for its consumer."""

    def __init__(self, listener: RebalanceListener) -> None:
        self._listener = listener

    async def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        await _call(self._listener.on_assigned, partitions)

    async def on_revoked(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        await _call(self._listener.on_revoked, partitions)

    async def on_lost(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        await _call(self._listener.on_lost, partitions)


async def _call(method: Callable[[tuple[TopicPartition, ...]], Any], partitions: tuple[TopicPartition, ...]) -> None:
    result = await asyncio.to_thread(method, partitions)
    if inspect.isawaitable(result):
        await result
    else:
        check_has_run("the listener", result, method)


def in_threads(listener: RebalanceListener | None) -> RebalanceListener | None:
    """Return a listener that calls this one in other threads. None if there is none."""
    return None if listener is None else _ThreadedRebalanceListener(listener)


class CoroutineRunner(Protocol):
    """A function that runs a coroutine on the background loop and waits for it."""

    def __call__[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine, and return its result."""


class BlockingGroupPoller:
    """The poll loop of a blocking consumer in a group. Used from the application's thread.

    That thread calls the listener and hands out the records. The background thread keeps up the membership and sends
    heartbeats.
    """

    def __init__(self, reading: ConsumerRuntime, group: ConsumerGroupReader, run: CoroutineRunner) -> None:
        self._runtime = reading
        self._group = group
        self._run = run
        self._lookahead: deque[Record] = deque()
        self._cursors: dict[TopicPartition, PartitionCursor] = {}
        """The cursors that the records of the lookahead come from."""
        self._version = 0
        reading.polling.tells_changes = False

    def next(self) -> Record[Any, Any]:
        """Wait for the next record."""
        while True:
            if self._lookahead and self._version == self._group.rebalances.version and self._group.goes_on():
                record = self._lookahead.popleft()
                partition = new(TopicPartition, (record.topic, record.partition))
                self._group.positions.hand_out(partition, record.offset + 1, record.leader_epoch)
                return record
            self._runtime.note_poll()
            self._run(soon(self._look_again))
            if self._group.is_stopped:  # the next poll raises why
                self.put_back()
            self.tell_changes()
            if not self._lookahead:
                self._run(self._fill())

    def poll[T](self, read: Callable[[float], Coroutine[Any, Any, list[T]]], timeout_s: float) -> list[T]:
        """Return what `read` returns within the timeout. `read` returns early when the assignment changes."""
        self._runtime.note_poll()
        self._run(soon(self._rewind))  # it also notes that the records handed out so far are done
        until_s = real_monotonic_s() + timeout_s
        while True:
            self.tell_changes()
            try:
                found = self._run(read(max(0.0, until_s - real_monotonic_s())))
            except UndecodableRecordError:
                raise  # the application gets the error instead of the record
            except BaseException:
                self._run(soon(self._take_back))  # the records may have been read, but did not reach the application
                raise
            if found or (real_monotonic_s() >= until_s and not self._group.is_pending):
                return found

    def tell_changes(self) -> None:
        """Call the listener in this thread for all changes of the partitions."""
        rebalances = self._group.rebalances
        while (change := self._run(soon(rebalances.next_change))) is not None:
            try:
                waited = call_listener(rebalances.listener, change)
                if waited is not None:
                    self._run(waited)
            except Exception:
                self._run(rebalances.finish(change))
                raise
            except BaseException:
                self._run(soon(partial(rebalances.put_back, change)))
                raise
            self._run(rebalances.finish(change))

    def tell_closing(self) -> None:
        """Tell the listener that all partitions are revoked."""
        self._group.is_closing = True
        change = self._run(self._group.rebalances.final_revocation())
        if change is not None:
            waited = call_listener(self._group.rebalances.listener, change)
            if waited is not None:
                self._run(waited)

    @contextmanager
    def processing(self) -> Iterator[None]:
        """Call the listener in other threads while process() is running, because this thread does not poll then."""
        rebalances, polling = self._group.rebalances, self._runtime.polling
        former, rebalances.listener = rebalances.listener, in_threads(rebalances.listener)
        polling.tells_changes = True
        try:
            yield
        finally:
            polling.tells_changes = False
            rebalances.listener = former

    def first_ahead(self, partition: TopicPartition) -> int | None:
        """Return the offset of the first record of this partition in the lookahead."""
        return next((record.offset for record in self._lookahead if record[:2] == tuple(partition)), None)

    def drop(self, partition: TopicPartition) -> None:
        """Remove the records of this partition from the lookahead."""
        self._lookahead = deque(record for record in self._lookahead if record[:2] != tuple(partition))

    def forget(self) -> None:
        """Empty the lookahead: the consumer is closed."""
        self._lookahead.clear()

    def put_back(self) -> None:
        """Rewind, so that the records in the lookahead are read again later."""
        if self._lookahead:
            self._run(soon(self._rewind))

    # -- on the loop

    async def _fill(self) -> None:
        """Poll into the lookahead. If the wait is interrupted, the next call hands these records out."""
        records = await self._runtime.polling.poll_ahead(LOOKAHEAD_RECORDS, ITERATION_WAIT_S)
        self._cursors = dict(self._runtime.fetcher.cursors)
        self._version = self._group.rebalances.version
        self._lookahead.extend(records)

    def _look_again(self) -> None:
        """Note that the application asks for records. Drop those of partitions that the member has lost."""
        self._version = self._group.rebalances.version
        present = self._runtime.fetcher.cursors
        kept = [record for record in self._lookahead if self._is_from(record, present)]
        self._lookahead = deque(kept)
        self._group.positions.send_ahead({TopicPartition(*record[:2]) for record in kept})
        self._group.ask()

    def _is_from(self, record: Record, present: dict[TopicPartition, PartitionCursor]) -> bool:
        partition = TopicPartition(record.topic, record.partition)
        cursor = self._cursors.get(partition)
        return cursor is not None and present.get(partition) is cursor

    def _take_back(self) -> None:
        for partition, offset in self._group.positions.take_back().items():
            self._runtime.fetch_again(partition, offset)

    def _rewind(self) -> None:
        self._look_again()
        firsts: dict[TopicPartition, int] = {}
        for record in self._lookahead:
            firsts.setdefault(TopicPartition(record.topic, record.partition), record.offset)
        for partition, offset in firsts.items():
            self._runtime.fetch_again(partition, offset)
        self._lookahead.clear()
        self._group.positions.send_ahead(())


class Consumer[V = bytes, K = bytes](ConsumerBase[V, K], BlockingClient):
    """The blocking client that reads records. See penstock.client.Consumer for the settings.

    Iterating never ends by itself.
    """

    _IS_ASYNC: ClassVar[bool] = False
    _lookahead: deque[Any]
    """Records taken from the background thread and not yet returned, if there is no group. `open` creates it."""
    _group: BlockingGroupPoller | None = None

    @property
    def _runtime(self) -> ConsumerRuntime:
        """See ConsumerBase. Raises ClientClosedError after `close`, too."""
        if self._thread is None:
            raise self._not_open()
        return self._last_opened()

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Record[V, K]]:
        """Yield records as they come. Leaving the loop loses none: the position is after the last one yielded."""
        polling, group = self._runtime.polling, self._group
        while (queue := self._runtime.queue) is not None:
            self._runtime.note_poll()
            yield self._run(queue.next())
        while group is not None:
            yield group.next()
        while True:
            while self._lookahead:
                yield self._lookahead.popleft()
            self._run(self._fill(polling, LOOKAHEAD_RECORDS, ITERATION_WAIT_S))

    def open(self) -> None:
        """See penstock.client.Consumer.open."""
        if self._thread is not None:
            return
        self._start(self._open)
        self._lookahead = deque()
        group = self._runtime.group
        self._group = None if group is None else BlockingGroupPoller(self._runtime, group, self._run)

    def close(self, *, leave: bool = True) -> None:
        """See penstock.client.Consumer.close."""
        if self._thread is not None:
            self._run(soon(self.processor.check_ending))
            is_orderly = sys.exception() is None
            if self._opened is not None:
                self._opened.note_close()
            try:
                self._run(self.processor.end())
                self._tell_closing()
            except BaseException:
                is_orderly = False
                raise
            finally:
                try:
                    with blocking_own_loop():
                        self._run(self._close(leave=leave, told=True, is_orderly=is_orderly))
                finally:
                    self._stop()
                    self._lookahead.clear()
                    if self._group is not None:
                        self._group.forget()

    def _leave(self, pid: int) -> None:
        """See BlockingClient. The records in the lookahead belong to the parent process, which returns them."""
        super()._leave(pid)
        self._lookahead = deque()
        if self._group is not None:
            self._group.forget()

    def _tell_closing(self) -> None:
        if self._group is not None:
            self._group.tell_closing()

    def assign(
        self,
        partitions: Iterable[TopicPartition] | Mapping[TopicPartition, Position],
        start: Position | None = None,
    ) -> None:
        """See penstock.client.Consumer.assign."""
        self._run(self._runtime.assign(positions_of(partitions, start, self.config.start)))
        self._lookahead.clear()

    def assign_topics(self, topics: Iterable[str], start: Position | None = None) -> None:
        """See penstock.client.Consumer.assign_topics."""
        self._run(self._runtime.assign_topics(topics, start_of(start, self.config.start)))
        self._lookahead.clear()

    def seek(self, partition: TopicPartition, to: Position) -> None:
        """See penstock.client.Consumer.seek."""
        self._run(self._runtime.seek(partition, to))
        if self._group is not None:
            self._group.drop(partition)
        self._lookahead = deque(record for record in self._lookahead if record[:2] != tuple(partition))

    def pause(self, *partitions: PartitionOrMany) -> None:
        """See penstock.client.Consumer.pause."""
        wanted = partitions_of(*partitions)
        self._put_back()
        self._run(soon(partial(self._runtime.pause, wanted)))

    def resume(self, *partitions: PartitionOrMany) -> None:
        """See penstock.client.Consumer.resume."""
        self._run(soon(partial(self._runtime.resume, partitions_of(*partitions))))

    def paused(self) -> tuple[TopicPartition, ...]:
        """See penstock.client.Consumer.paused."""
        return self._run(soon(self._runtime.paused))

    def position(self, partition: TopicPartition) -> int:
        """See penstock.client.Consumer.position."""
        runtime = self._runtime
        ahead = (record.offset for record in self._lookahead if record[:2] == tuple(partition))
        first = next(ahead, None) if self._group is None else self._group.first_ahead(partition)
        if first is None:
            return self._run(soon(partial(runtime.position, partition)))
        runtime.fetcher.discard_finished([TopicPartition(*partition)])
        return first

    def poll(self, max_records: int | None = None, timeout: float = 1.0) -> list[Record[V, K]]:
        """See penstock.client.Consumer.poll."""
        polling, queue = self._runtime.polling, self._runtime.queue
        if queue is not None:
            self._runtime.note_poll()
            return self._run(queue.poll(max_records, timeout))
        max_records = POLL_RECORDS if max_records is None else max_records
        if self._group is not None:
            return self._group.poll(partial(polling.poll, max_records), timeout)
        if not self._lookahead:
            self._run(self._fill(polling, max_records, timeout))
        if len(self._lookahead) > max_records:
            return [self._lookahead.popleft() for _ in range(max_records)]
        records = list(self._lookahead)
        self._lookahead.clear()
        return records

    def poll_batches(self, max_batches: int = 100, timeout: float = 1.0) -> list[FetchedBatch]:
        """See penstock.client.Consumer.poll_batches."""
        self._runtime.check_no_queue("poll_batches()")
        polling = self._runtime.polling
        if self._group is not None:
            return self._group.poll(partial(polling.poll_batches, max_batches), timeout)
        self._put_back()
        return self._run(polling.poll_batches(max_batches, timeout))

    def process(  # noqa: PLR0913 - the settings, by keyword
        self,
        handler: Handler,
        *,
        concurrency: int = 8,
        parse: Parse | None = None,
        on_failure: Policy | None = None,
        max_in_flight: int = 1000,
        commit_interval_ms: int = 1000,
        keyless: Literal["partition", "any"] = "partition",
        cancel_lost: bool = True,
        tracing: bool = False,
        job_timeout_ms: int | None = None,
        stop_timeout_ms: int | None = None,
        context: Literal["call", "worker"] = "call",
        alter_queue: bool = False,
    ) -> ProcessingStatistics:
        """See penstock.client.Consumer.process. Plain handlers run in threads of their own, several at a time."""
        self._put_back()
        config = ProcessConfig(
            concurrency=concurrency,
            parse=parse,
            on_failure=on_failure and _on_the_loop(on_failure),
            max_in_flight=max_in_flight,
            commit_interval_ms=commit_interval_ms,
            keyless=keyless,
            cancel_lost=cancel_lost,
            tracing=tracing,
            job_timeout_ms=job_timeout_ms,
            stop_timeout_ms=stop_timeout_ms,
            context=context,
            alter_queue=alter_queue,
        )
        self.processor.calling_thread = threading.current_thread()
        with nullcontext() if self._group is None else self._group.processing():
            return self._run(self.processor.run(handler, config))

    def stop(self) -> None:
        """See penstock.client.Consumer.stop. Any thread may call it, handlers too."""
        self.processor.stop()

    def statistics(self) -> ProcessingStatistics:
        """See penstock.client.Consumer.statistics. Any thread may call it."""
        return self._run(soon(lambda: self.processor.statistics))

    def commit(self, offsets: Offsets | None = None) -> None:
        """See penstock.client.Consumer.commit."""
        with blocking_own_loop():
            self._run(self._runtime.commit(offsets))

    def commit_soon(self, offsets: Offsets | None = None, on_done: OnCommit | None = None) -> None:
        """See penstock.client.Consumer.commit_soon; `on_done` is called on the background thread."""
        self._run(soon(partial(self._runtime.in_group("commit_soon()").commit_soon, offsets, on_done)))

    def jobs(self) -> Iterator[Job[V, K]]:
        """See penstock.client.Consumer.jobs."""
        self._runtime.in_queue()
        return cast("Iterator[Job[V, K]]", iter(self))

    def poll_jobs(self, max_records: int | None = None, timeout: float = 1.0) -> list[Job[V, K]]:
        """See penstock.client.Consumer.poll_jobs."""
        self._runtime.in_queue()
        return cast("list[Job[V, K]]", self.poll(max_records, timeout))

    def done(self, *jobs: JobOrMany) -> None:
        """See penstock.client.Consumer.done. Any thread may call it."""
        self._runtime.in_queue().settle_by_hand(jobs, DONE)

    def again(self, *jobs: JobOrMany, delay_ms: int = 0, reason: str = "", untouched: bool = False) -> None:
        """See penstock.client.Consumer.again. Any thread may call it."""
        self._runtime.in_queue().settle_by_hand(jobs, UNTOUCHED if untouched else AGAIN, delay_ms, reason)

    def give_up(self, *jobs: JobOrMany, reason: str = "") -> None:
        """See penstock.client.Consumer.give_up. Any thread may call it."""
        self._runtime.in_queue().settle_by_hand(jobs, GIVE_UP, 0, reason)

    @property
    def group_member(self) -> GroupMembership | None:
        """See penstock.client.Consumer.group_member."""
        if self._thread is None:
            return None
        group = self._runtime.group
        return None if group is None else self._run(soon(lambda: group.membership))

    async def _fill(self, polling: RecordPoller, max_records: int, timeout_s: float) -> None:
        """Poll into the lookahead. If the wait is interrupted, the next call gives these records out."""
        self._lookahead.extend(await polling.poll(max_records, timeout_s))

    def _put_back(self) -> None:
        """Rewind to the records that were taken from the background thread and not returned, to read them again."""
        runtime = self._runtime
        if self._group is not None:
            self._group.put_back()
        firsts: dict[TopicPartition, int] = {}
        for record in self._lookahead:
            firsts.setdefault(TopicPartition(record.topic, record.partition), record.offset)
        for partition, offset in firsts.items():
            self._run(soon(partial(runtime.fetch_again, partition, offset)))
        self._lookahead.clear()

    # -- generated from the asyncio Consumer by `make blocking`: do not edit the rest of this class

    def earliest_offsets(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, int]:
        """Ask the leaders for the first offset of each log."""
        return self._run(self._runtime.ends_of(partitions, "earliest"))

    def end_offsets(
        self, partitions: Iterable[TopicPartition], isolation: Isolation | None = None
    ) -> dict[TopicPartition, int]:
        """Ask the leaders for the offset after the last record that this consumer can read now.

        Read until `position` is there or beyond: it also passes the markers of transactions. An open transaction and
        all that follows it lie beyond this end. Without a group, the call first waits for the transactions that
        are open, until 5 s after this consumer's first such wait, and logs a warning if one stays open.

        With `isolation`, ask how far such readers get: "read_committed" gives the last stable offset, and
        "read_uncommitted" the end of the log. To restore state from a topic, read until `position` is at the end of the
        log. That waits for open transactions, so nothing is missing that was committed behind them.

        If others write to a compacted topic meanwhile, compaction may remove a key's records below this offset because
        of one above it. Then keep reading, or use `read_table(latest=True)`, which reads as far as it must.
        """
        return self._run(self._runtime.ends_of(partitions, "latest", isolation))

    def lag(self) -> dict[TopicPartition, int]:
        """Return how many records lie between each partition's position and `end_offsets`.

        It may be too high, until the position comes closer: records that compaction has removed count, and so do
        markers and aborted records in a tier, or beyond the 100,000 further batches that each call has searched.
        """
        self._runtime.check_no_queue("lag()")
        return self._run(self._runtime.lag({partition: self.position(partition) for partition in self.assignment()}))

    def subscribe(
        self,
        topics: str | Sequence[str] = (),
        pattern: str | None = None,
        listener: RebalanceListener | None = None,
    ) -> None:
        """Subscribe to these topics instead of the present ones. A `listener` replaces the present one."""
        self._run(self._runtime.in_group("subscribe()").subscribe(subscribed(topics, pattern), listener))

    def committed(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, CommittedOffset | None]:
        """Return the group's committed offsets from its coordinator, with None where nothing was committed."""
        return self._run(self._runtime.in_group("committed()").fetch_committed(partitions))

    def extend(self, *jobs: JobOrMany) -> None:
        """Renew the leases of jobs, and return when that is durable. This is needed only after `auto_extend_ms`.

        Raises LeaseLostError if some have ended: stop working on its `jobs`. The others are renewed. Jobs that are
        settled are left out, but it is an InvalidRequestError if all are. Raises OutcomeUnknownError after
        request_timeout_ms.
        """
        self._run(self._runtime.in_queue().extend(jobs))


def _on_the_loop(policy: Policy) -> Policy:
    """Replace a blocking producer for dead letters by the asyncio producer inside it, which the event loop can use."""
    if isinstance(policy, Retry):
        return replace(policy, then=_inner_letter(policy.then))
    return _inner_letter(policy)


def _inner_letter(end: End) -> End:
    if isinstance(end, DeadLetter) and isinstance(end.producer, Producer):
        return replace(end, producer=end.producer.inner)
    return end

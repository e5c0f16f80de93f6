"""The asyncio consumer: reads the partitions that the application or its group names, or takes the jobs of a queue.

Without a group it commits nothing: the application keeps the positions. Cancelling a poll or an iteration loses no
record. This module has only the methods; `runtime` does the work and owns the tasks.
"""

import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Literal, Self, cast

from penstock.client.consumer.base import ConsumerBase
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.consumer.group.options import subscribed
from penstock.client.consumer.group.reader import GroupMembership
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.consumer.options import POLL_RECORDS, PartitionOrMany, partitions_of, positions_of, start_of
from penstock.client.consumer.processing.core import ProcessingStatistics
from penstock.client.consumer.processing.options import Handler, Parse, ProcessConfig
from penstock.client.consumer.processing.policies import Policy
from penstock.client.consumer.queue.core import AGAIN, DONE, GIVE_UP, UNTOUCHED
from penstock.client.consumer.queue.jobs import Job
from penstock.client.consumer.queue.reader import JobOrMany
from penstock.client.consumer.runtime import ConsumerRuntime
from penstock.client.records import CommitPoint, CommittedOffset, Isolation, Position, Record, TopicPartition
from penstock.protocol.errors import PenstockError

__all__ = ["Consumer", "FetchedBatch"]

type Offsets = Mapping[TopicPartition, int | CommitPoint]
"""The offset of the next record to read, for each partition."""
type OnCommit = Callable[[Mapping[TopicPartition, CommitPoint], PenstockError | None], None]
"""A callback that is called on the event loop with the offsets to commit, and the first error or None."""


class Consumer[V = bytes, K = bytes](ConsumerBase[V, K]):
    """The client that reads records. Use it as an async context manager, from one event loop.

    With `group`, the members of the group share the partitions of the `topics`, and what was read is committed. Without
    a group the consumer reads all partitions of the `topics`, or those that `assign` names, and commits nothing.
    Records of one partition come in the order of their offsets; partitions take turns. An error of a partition is
    raised once, by the next poll. That partition then waits for a `seek`, and the others go on.

    With `queue`, any number of workers share the records of the `topics` as jobs. Each `Job` is leased to one worker,
    and settled on its own: by `process`, or with `done`, `again` and `give_up`. See docs/queues.md.

    Settings:

    - `topics`: what to read. Partitions that are added later are read from their beginning.
    - `start`: where to read a partition that has no position to go on from, because the group has committed nothing or
      the application gave none. "earliest", "latest" (partitions that are added later are still read from their
      beginning), a `Timestamp`, the text of a time like "-2h" or "2026-01-31", or "error": raise, and wait for a
      `seek`. The default is "earliest". Where records were deleted before they were read, "earliest" and times go on at
      the first record that is left, and log an error; the others and None raise OffsetOutOfRangeError.
    - `isolation`: the default, "read_committed", gives out no records of aborted transactions, and waits at the first
      record of an open one. "read_uncommitted" gives out both at once.
    - `on_divergence`: when the log no longer holds what was read, raise LogDivergedError or "continue" from the offset
      at which the log diverged.
    - `check_crc`: check the CRC of each batch.
    - `prefetch_bytes`: memory for batches that were fetched and not given out; one batch of each leader may exceed it.
    - `max_response_bytes`: the most that one answer of a leader holds.
    - `request_timeout_ms`: for requests about topics, offsets and commits, retries included. The default is 30,000, but
      only about 1,000 while the cluster refuses connections and was never reached.
    - `credentials`: for TLS, as `tls` makes them; by default the environment decides (docs/client.md).
    - `address_map`: addresses ("host:port") to connect to instead of those that brokers advertise, for tunnels, NAT
      and proxies.
    - `rack`: where the consumer runs, as the nodes' setting `rack` names it; Kafka's `client.rack`. It then reads from
      an in-sync replica in that rack if there is one, and gets records up to 20 ms later.
    - `value_schema`, `key_schema`: what values and keys are, instead of bytes: a dataclass, a pydantic model, a
      generated protobuf class, or a `Schema`. A dictionary gives each topic its own, as in
      `{"invoices": Invoice, "totals": Total}`, and other topics then have bytes.
    - `on_undecodable`: what happens with a record that does not fit: "error" raises UndecodableRecordError, once, and
      the next poll goes on after it. "skip" leaves the record out, and logs it. "raw" gives it out with its bytes.

    Settings of a member of a `group`:

    - `pattern`: an RE2 expression. All topics whose whole name matches are read, also those that are created later.
    - `listener`: is told when partitions are assigned, revoked and lost.
    - `auto_commit`, `auto_commit_interval_ms`: commit in the background. A record is committed once the application has
      asked for the next ones.
    - `instance_id`: makes the member static. When it is closed and comes back within its session timeout, it has the
      same partitions again, without a rebalance.
    - `client_id`: a name that operators see.
    - `assignor`: how partitions are shared; by default as most members prefer, or else "sticky".
    - `session_timeout_ms`: a member that sends no heartbeat for this long loses its partitions.
    - `rebalance_timeout_ms`: how long a member may take to give up revoked partitions.
    - `max_poll_interval_ms`: a member that does not ask for records for this long gives up its partitions.

    Settings of a worker of a `queue`. The first poll or process() creates a missing queue to fit them, and raises
    InvalidRequestError if an existing one contradicts them. Queues give out only committed records, whatever
    `isolation` says.

    - `ordered`: whether a job waits until those before it with the same key are settled. By default the queue decides;
      a new queue is not ordered.
    - `start`: where the queue begins in a topic that is new to it, "earliest" or "latest". By default the queue
      decides.
    - `lease_ms`: how long the jobs of this worker wait if it dies; 1 s to 12 h. The default is the queue's setting,
      normally 30 s. A living worker extends its leases, also while its event loop is blocked.
    - `auto_extend_ms`: the lease of a job from a poll or an iteration is extended in the background until the job is
      settled, but for this long at most; up to 7 days. process() has `job_timeout_ms` instead.
    - `max_poll_interval_ms`: this plus the lease is the default of `auto_extend_ms` and of `job_timeout_ms`, which is
      normally 5.5 minutes. Prefer setting those.
    - `client_id`: the worker's name, for operators. The default is the host's name with a random suffix.
    """

    _IS_ASYNC: ClassVar[bool] = True
    _left: Iterator[Record[V, K]] = iter(())
    """Without a group: the rest of the batch that iterating has opened. It is the cursor's own iterator."""

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Start. With `topics` and no `group` this waits until their partitions are known; else it needs no broker."""
        self._drop_orphan()
        await self._open()

    async def close(self, *, leave: bool = True) -> None:
        """Stop reading and end all tasks. In a group, commit (with auto_commit), then leave the group.

        The worker of a queue sends its settlements, and puts back the jobs that it has not settled.

        Both wait 5 s for the records that were sent for these inputs, and raise a failure that nobody has seen.

        A static member keeps its partitions until its session timeout. With `leave=False` any member does.
        """
        self._drop_orphan()
        if self._opened is not None:
            self._opened.note_close()
        try:
            await self._close(leave=leave, told=False, is_orderly=sys.exception() is None)
        finally:
            if self._opened is not None and not self._opened.is_open:
                self._left = iter(())

    def _last_opened(self) -> ConsumerRuntime:
        runtime = super()._last_opened()
        if runtime.is_open:
            runtime.session.check_loop("consumer")
        return runtime

    def _drop_orphan(self) -> None:
        """Forget a runtime whose event loop has ended. Raises ClientClosedError if that loop still runs elsewhere."""
        if self._opened is not None and self._opened.session.is_orphaned:
            self._opened, self._left = None, iter(())
        if self._opened is not None:
            self._last_opened()

    # -- what to read

    async def assign(
        self,
        partitions: Iterable[TopicPartition] | Mapping[TopicPartition, Position],
        start: Position | None = None,
    ) -> None:
        """Read these partitions and no others. In a mapping each has its own position, else they begin at `start`.

        Without `start` the consumer's setting counts. Without both, `seek` each partition before you read: otherwise
        polls and `position` raise InvalidRequestError.
        """
        await self._runtime.assign(positions_of(partitions, start, self.config.start))

    async def assign_topics(self, topics: Iterable[str], start: Position | None = None) -> None:
        """Read all current partitions of these topics, or of one topic, and no others. `start` is as in `assign`."""
        await self._runtime.assign_topics(topics, start_of(start, self.config.start))

    async def seek(self, partition: TopicPartition, to: Position) -> None:
        """Continue this partition at another position. See docs/delivery.md for seeks during process()."""
        await self._runtime.seek(partition, to)

    def pause(self, *partitions: PartitionOrMany) -> None:
        """Give out no records of these partitions until they are resumed. Also takes collections: `assignment()`."""
        self._runtime.pause(partitions_of(*partitions))

    def resume(self, *partitions: PartitionOrMany) -> None:
        """End the pause of these partitions. They continue where it began. Also takes collections: `paused()`."""
        self._runtime.resume(partitions_of(*partitions))

    def paused(self) -> tuple[TopicPartition, ...]:
        """Return the partitions that are paused."""
        return self._runtime.paused()

    def position(self, partition: TopicPartition) -> int:
        """Return the offset at which reading goes on. Also for partitions that are being given up."""
        return self._runtime.position(partition)

    # -- reading

    async def poll(
        self,
        max_records: int | None = None,
        timeout: float = 1.0,  # noqa: ASYNC109 - wait bound
    ) -> list[Record[V, K]]:
        """Return up to `max_records` records (default 500). Wait for the first one for up to `timeout` seconds.

        The list may be empty before the timeout, when the position has reached the ends of the logs by passing offsets
        without records: markers, aborted records, or those that compaction removed.

        With a queue, each is a `Job` that must be settled. The default is then one job, or up to 500 if the
        application settles that many in a tenth of a second. The answer to a call that is under way may take a second
        longer. A program that holds suspects in their last delivery gets only a limited number of those.
        """
        runtime = self._runtime
        runtime.note_poll()
        if runtime.queue is not None:
            return await runtime.queue.poll(max_records, timeout)
        return await runtime.polling.poll(POLL_RECORDS if max_records is None else max_records, timeout)

    async def poll_batches(
        self,
        max_batches: int = 100,
        timeout: float = 1.0,  # noqa: ASYNC109 - wait bound
    ) -> list[FetchedBatch]:
        """Return whole batches. This is the fastest way to read: records are parsed only when you ask for them."""
        self._runtime.check_no_queue("poll_batches()")
        self._runtime.note_poll()
        return await self._runtime.polling.poll_batches(max_batches, timeout)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record[V, K]:
        """Wait for the next record and return it."""
        for record in self._left:  # this runs for each record: keep it short
            return record
        runtime = self._opened
        if runtime is None or not runtime.session.loop.is_running():
            runtime = self._runtime  # raises if the consumer is not open
        if runtime.group is not None:
            return await runtime.polling.next_in_group(runtime.group)
        if runtime.queue is not None:
            runtime.note_poll()
            return await runtime.queue.next()
        record, self._left = await runtime.polling.next()
        return record

    async def earliest_offsets(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, int]:
        """Ask the leaders for the first offset of each log."""
        return await self._runtime.ends_of(partitions, "earliest")

    async def end_offsets(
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
        return await self._runtime.ends_of(partitions, "latest", isolation)

    async def lag(self) -> dict[TopicPartition, int]:
        """Return how many records lie between each partition's position and `end_offsets`.

        It may be too high, until the position comes closer: records that compaction has removed count, and so do
        markers and aborted records in a tier, or beyond the 100,000 further batches that each call has searched.
        """
        self._runtime.check_no_queue("lag()")
        return await self._runtime.lag({partition: self.position(partition) for partition in self.assignment()})

    # -- in a group

    @property
    def group_member(self) -> GroupMembership | None:
        """The membership of this consumer. None without a group, and before `open`."""
        group = None if self._opened is None else self._opened.group
        return None if group is None else group.membership

    async def subscribe(
        self,
        topics: str | Sequence[str] = (),
        pattern: str | None = None,
        listener: RebalanceListener | None = None,
    ) -> None:
        """Subscribe to these topics instead of the present ones. A `listener` replaces the present one."""
        await self._runtime.in_group("subscribe()").subscribe(subscribed(topics, pattern), listener)

    async def commit(self, offsets: Offsets | None = None) -> None:
        """Commit all records that were handed out, or these offsets. Return when they are durable.

        Like a flush, it first waits for the records that were sent for them. If one has failed and the program has
        not seen that, its error is raised, nothing is committed, and the consumer reads again from its last commit.

        Raises CommitFailedError if the member has lost some of the partitions: the others are committed. Raises
        OutcomeUnknownError or RequestTimeoutError after request_timeout_ms.

        With a queue: settle nothing, and return when all settlements so far are durable. Raises LeaseLostError if
        some since the last commit were refused because their lease had ended; the others count. A late `done` is
        refused only if the job was finished, given up or reset meanwhile.
        """
        await self._runtime.commit(offsets)

    def commit_soon(self, offsets: Offsets | None = None, on_done: OnCommit | None = None) -> None:
        """Like `commit`, but in the background, in the order of the calls. Without `on_done`, errors are logged.

        Raises BufferFullError, and commits nothing, if 10,000 commits wait already.
        """
        self._runtime.in_group("commit_soon()").commit_soon(offsets, on_done)

    async def committed(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, CommittedOffset | None]:
        """Return the group's committed offsets from its coordinator, with None where nothing was committed."""
        return await self._runtime.in_group("committed()").fetch_committed(partitions)

    # -- with a queue

    def jobs(self) -> AsyncIterator[Job[V, K]]:
        """Return the consumer's own iterator, which type checkers then know to give jobs."""
        self._runtime.in_queue()
        return cast("AsyncIterator[Job[V, K]]", aiter(self))

    async def poll_jobs(
        self,
        max_records: int | None = None,
        timeout: float = 1.0,  # noqa: ASYNC109 - wait bound
    ) -> list[Job[V, K]]:
        """Like `poll`, but type checkers know that it returns jobs."""
        self._runtime.in_queue()
        return cast("list[Job[V, K]]", await self.poll(max_records, timeout))

    def done(self, *jobs: JobOrMany) -> None:
        """Settle jobs as done. Also takes collections: `done(await consumer.poll())`.

        This does not wait. A job is done once the records are stored that the caller has sent since it got the job. If
        one fails, the job comes again, and the next poll, `commit` or `close` raises the error.

        Settlements are gathered and sent within 100 ms, and `commit` waits until they are durable. Only the first one
        of a job counts. Handlers may call it, also from their threads. Call it also if the lease has ended: the job
        then does not come again.
        """
        self._runtime.in_queue().settle_by_hand(jobs, DONE)

    def again(self, *jobs: JobOrMany, delay_ms: int = 0, reason: str = "", untouched: bool = False) -> None:
        """Put jobs back, for any worker to get after `delay_ms` (at most 366 days). See `done`.

        A job that has had `max_deliveries` attempts is given up instead, with this `reason`, unless it holds its key
        in an ordered queue. `untouched` is for jobs on which no work was done: this delivery does not count.
        """
        self._runtime.in_queue().settle_by_hand(jobs, UNTOUCHED if untouched else AGAIN, delay_ms, reason)

    def give_up(self, *jobs: JobOrMany, reason: str = "") -> None:
        """Make dead letters of jobs, with the first 1,024 bytes of `reason`. See `done`."""
        self._runtime.in_queue().settle_by_hand(jobs, GIVE_UP, 0, reason)

    async def extend(self, *jobs: JobOrMany) -> None:
        """Renew the leases of jobs, and return when that is durable. This is needed only after `auto_extend_ms`.

        Raises LeaseLostError if some have ended: stop working on its `jobs`. The others are renewed. Jobs that are
        settled are left out, but it is an InvalidRequestError if all are. Raises OutcomeUnknownError after
        request_timeout_ms.
        """
        await self._runtime.in_queue().extend(jobs)

    # -- process()

    async def process(  # noqa: PLR0913 - the settings, by keyword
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
        """Call `handler` for every record, several at a time, and commit what is done. Return the counts at the end.

        Records of one key and partition are handled one after the other, in their order. The consumer commits up to the
        first record that is not done: in the background, when partitions are given up, and at the end. So each record
        is handled at least once. Without a group nothing is committed. Coroutine functions run on the event loop, other
        handlers in threads.

        A record is done when its handler has returned, and the records that it has sent are stored. If one of those
        fails and the handler has not seen that, the handler has failed.

        It runs until `stop`, `close`, cancellation, an error of a poll, or a record at which `on_failure` stops
        (HandlerError). The consumer's position is then the first record that is not done. After a stop or a rebalance,
        later records that are done are noted in the commit. The next process() leaves them out, unless its program has
        asked for the position, the lag, the end or the committed offset, or has named an offset.

        - `concurrency`: how many handlers run at the same time.
        - `parse`: the handler is called with what this returns for the record. If it raises, the record has failed.
        - `on_failure`: what to do with a record whose handler raises: Stop(), Skip(), Retry(...) or DeadLetter(topic).
          The default is Stop(). With a queue it is retries, until the job becomes a dead letter.
        - `max_in_flight`: the most records that are taken and not committed yet; a crash may repeat that many.
        - `commit_interval_ms`: time between two commits in the background.
        - `keyless`: handle records without a key in the order of their "partition", or in "any" order.
        - `cancel_lost`: cancel asynchronous handlers of partitions that were lost.
        - `tracing`: make a span of OpenTelemetry for each call, which continues the record's trace (docs/tracing.md).
        - `job_timeout_ms`: how long the handler of a queue's job may take. Then a coroutine is cancelled, and the
          delivery has failed. A thread cannot be cancelled: its job is given up after three times as long, unless it
          holds its key. The default is 5 minutes (`max_poll_interval_ms`) plus one lease.
        - `stop_timeout_ms`: how long running handlers may go on when process() ends. Then coroutines are cancelled,
          threads are left behind, and their records come again. The default is 25,000 with a queue, else no limit.
        - `context`: each "call" of the handler has its own copy of the context. With "worker", each of the
          `concurrency` workers keeps one, so that a call finds the ContextVars that an earlier one has set.
        - `alter_queue`: if the policy has more `attempts` than the queue has `max_deliveries`, raise that setting
          instead of InvalidRequestError. It needs the right to alter the queue.

        With a queue, a job is done likewise, unless the handler has settled it. Until then, its lease is
        extended. Only an ordered queue keeps keys in order, and jobs without a key have none. `max_in_flight` limits
        the jobs that are held, and `cancel_lost` cancels the handlers whose lease is over.
        """
        config = ProcessConfig(
            concurrency=concurrency,
            parse=parse,
            on_failure=on_failure,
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
        self._left = iter(())  # the rest of a batch that an iteration has opened goes to the handlers, too
        return await self.processor.run(handler, config)

    def stop(self) -> None:
        """End process() gracefully: running handlers finish, and their work is committed. This call does not wait.

        Handlers may call it, also from their threads, and so may signal handlers. If process() is not running, the
        next one ends at once. The exception is a task or thread that calls it after one process(), as in a `finally`,
        and then starts another: that one works.

        If a handler calls it, the records before those that were begun are processed too, for up to half of
        `rebalance_timeout_ms`. Any other stop gives them 2 s in a group, and 30 s without one.
        """
        self.processor.stop()

    def statistics(self) -> ProcessingStatistics:
        """Return the counts of process() so far, or of the last run."""
        return self.processor.statistics

    async def _poll_for_process(self, max_records: int, timeout_s: float) -> list[Record]:
        records: list[Record[Any, Any]] = await self.poll(max_records, timeout_s)
        return records  # a subclass may have extended `poll`

    async def _commit_for_process(self, points: Mapping[TopicPartition, CommitPoint]) -> None:
        await self.commit(points)  # a subclass may have extended `commit`

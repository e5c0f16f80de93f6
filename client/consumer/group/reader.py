"""Runs a consumer's membership of its group.

It combines the member's state machine (the core), the stream to the coordinator, offset commits and positions, and owns
their tasks. `changed` carries out the core's decisions immediately, on the event loop. So reading of a lost partition
stops before anything else runs. A *hold* is the member's ownership of one partition.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from penstock.client import contexts
from penstock.client.checks import commit_point, invalid
from penstock.client.consumer import seen_notes
from penstock.client.consumer.callables import NeverRunError, check_has_run, check_runs
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.finished import NoteScope, note_of, without_note
from penstock.client.consumer.group.commit_queue import Offsets
from penstock.client.consumer.group.commits import MemberGeneration, OffsetCommitter, commit_failed, raise_first
from penstock.client.consumer.group.coordinator import CoordinatorFinder, GroupJoinStream
from penstock.client.consumer.group.member import (
    GroupMemberCore,
    Key,
    MembershipPhase,
    PartitionOwnershipState,
    committed_of,
)
from penstock.client.consumer.group.options import GroupConfig, TopicSubscription
from penstock.client.consumer.group.rebalances import (
    RebalanceHandler,
    RebalanceHandlerDependencies,
    StartPositionResolver,
    fetch_offsets,
    log_failures,
)
from penstock.client.consumer.group.transaction_offsets import GroupTransactionOffsets
from penstock.client.consumer.listener import RebalanceListener, RevocationDrainer, check_listener
from penstock.client.consumer.options import ConsumerConfig, partitions_of
from penstock.client.errors import ClientClosedError, InvalidRequestError
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.heartbeat_thread import HeartbeatSnapshot, HeartbeatThread
from penstock.client.network.session import ClientSession
from penstock.client.producer import outputs, senders
from penstock.client.producer.output_watcher import is_output_failure
from penstock.client.records import CommitPoint, CommittedOffset, TopicPartition
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

CLOSE_TIMEOUT_S = 10.0
"""How long closing waits for the listener and the last commit."""
LEAVE_TIMEOUT_S = 3.0
"""How long closing waits for the coordinator after the member has left."""
ASK_INTERVAL_MS = 100
"""An application that iterates polls for each record. The core hears of such polls at most once in this time."""
_LOG = logging.getLogger("penstock.client")


@dataclass(frozen=True, slots=True)
class GroupMembership:
    """The membership of a consumer in its group."""

    group: str
    member_id: str
    instance_id: str | None
    generation: int
    """The last generation received, or 0 if the consumer has not joined yet."""
    joined: bool
    """The consumer is in the group and connected to the coordinator."""
    assignment: tuple[TopicPartition, ...]
    """The partitions that it may read now."""
    granted: Mapping[TopicPartition, int]
    """The generation in which each partition was granted, also of those that it must give up."""


class ConsumerGroupReader:
    """The part of a consumer that keeps its membership of a group. Made inside a running event loop."""

    def __init__(
        self,
        group: GroupConfig,
        client: ConsumerConfig,
        dependencies: ClientDependencies,
        session: ClientSession,
        fetcher: ConsumerFetcher,
    ) -> None:
        self.config = group
        self.is_returning = group.instance_id is not None
        """Whether the group keeps the member's place for a session timeout after it has left."""
        self._client = client
        self._session = session
        self._fetcher = fetcher
        self._core = GroupMemberCore(group, session.unique, session.clock.monotonic_ms())
        self._coordinator = CoordinatorFinder(session, group.group)
        self._stream = GroupJoinStream(self._core, self._coordinator, session, self)
        self._commits = OffsetCommitter(self._coordinator, session, self, client.request_timeout_ms)
        self.outputs = self._commits.outputs
        self._start_positions = StartPositionResolver(group, client, session)
        shared = RebalanceHandlerDependencies(self._core, fetcher, self._commits, self._start_positions)
        self.positions = shared.positions
        # After a log was truncated, the lower offset must be committed, or the next owner would skip new records.
        fetcher.on_cut = self.positions.diverge
        self.rebalances = RebalanceHandler(shared, session, self, auto_commit=group.auto_commit)
        self.rebalances.listener = group.listener
        self.staged_offsets = GroupTransactionOffsets(
            group.group, self.positions, self._commits, self.rebalances, fetcher
        )
        self._wake = asyncio.Event()
        self._last_poll_ms = 0
        self._unchecked_until_ms = 0
        """Until when iterating may hand out records without any other check."""
        self._is_commit_due = False
        """An output has failed, so the regular commit waits for an `ask`, which shows that the program goes on."""
        self._own_notes: dict[TopicPartition, str] = {}
        """The last note of finished records that this member has made for each partition."""
        self._tasks: list[asyncio.Task[None]] = []
        self._watchdog: HeartbeatThread | None = None
        """The thread that sends heartbeats while the application blocks the event loop."""
        if dependencies.watchdog is not None:
            self._watchdog = dependencies.watchdog(session.clock, session.connections.dial_blocking)
        self.is_closing = False
        self._has_last_commit = False
        """Whether closing has made its commit. A regular one behind it would race with leaving."""
        session.connections.cluster.on_gone.append(self._start_afresh)
        if dependencies.watches_exit:  # else the process is not the program's alone
            senders.opened(self.outputs)

    def start(self) -> None:
        """Begin to join."""
        # Tasks that are cancelled from outside, as by asyncio.run, restart at once only if a commit waits for them.
        self._session.restarts.are_needed = lambda: self._commits.waiting > 0
        for work in (self._stream.run, self._commits.run, self._tick, self._commit_regularly):
            self._run(work)

    def _run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._tasks = [*(task for task in self._tasks if not task.done()), spawn(work())]
        self._tasks[-1].add_done_callback(self._task_ended)
        self._session.restarts.watch(self._tasks[-1], partial(self._run, work))

    async def finish(self, *, told: bool, is_orderly: bool) -> None:
        """First half of closing: call the listener, unless it was `told` already, and commit.

        A close that `is_orderly` raises the failure of an output that the program has not seen. Any other comes with an
        exception, which may be such a failure, so the program does not count as having gone on after it. Nor does it
        if somebody else closes for a loop that has not returned: that may have died of the failure.
        """
        self.is_closing = True
        self._session.restarts.are_needed = lambda: True  # also for leaving
        self._session.restarts.resume()
        if is_orderly:
            self._commits.kept_ms = 0
            if self.outputs.failed:
                await asyncio.sleep(0)  # the callbacks of a loop's task that has just ended come first
            if self.outputs in senders.ended_well:
                self._commits.forgive()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._finish(told=told)
        if is_orderly and (error := self._commits.stopped_by) is not None:
            self._commits.start_over(error)
            raise error

    async def _finish(self, *, told: bool) -> None:
        final_revocation = None if told else await self.rebalances.final_revocation()
        try:
            if final_revocation is not None:
                await self.rebalances.tell(final_revocation)
        finally:
            positions = self.positions
            # An automatic commit has the processed offsets. Otherwise only start positions without a commit are due.
            points = positions.asked_past() if self.rebalances.auto_commit else positions.unsettled()
            self._has_last_commit = True
            log_failures(await self._commits.commit(points, is_automatic=True))  # earlier commits are settled first

    async def depart(self, *, leave: bool) -> None:
        """Second half of closing: leave, and end the tasks."""
        # An Admin that has read this member's own notes was asked where the program has stopped, not where it begins.
        for partition, note in self._own_notes.items():
            if (cursor := self._fetcher.cursor_of(partition)) is not None and cursor.finished:
                seen_notes.forget(note)
        await self.rebalances.close()
        try:
            if leave and self._core.leave("closed", returning=self.is_returning):
                self._stream.poke()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(LEAVE_TIMEOUT_S):
                        await self._stream.idle()
        finally:
            self.outputs.is_closed = True
            senders.closed(self.outputs)
            self._session.restarts.close()
            await end_tasks(self._tasks)
            self._commits.close(ClientClosedError(Reason.NOT_SERVING, "the consumer was closed"))
            if self._watchdog is not None:
                self._watchdog.close()

    # -- what the consumer calls

    @property
    def membership(self) -> GroupMembership:
        """The membership as it is now."""
        core = self._core
        held = tuple(hold.partition for hold in core.holds if hold.state is PartitionOwnershipState.READ)
        joined = core.phase is MembershipPhase.MEMBER
        granted = {hold.partition: hold.granted_generation for hold in core.holds}
        return GroupMembership(
            core.config.group, core.member_id, core.config.instance_id, core.generation, joined, held, granted
        )

    @property
    def is_subscribed(self) -> bool:
        """Whether the consumer has subscribed to topics or a pattern."""
        return bool(self._core.subscription)

    async def subscribe(self, subscription: TopicSubscription, listener: RebalanceListener | None) -> None:
        """Read other topics from now on. A `listener` replaces the present one."""
        if not subscription:
            raise InvalidRequestError(Reason.INVALID_SUBSCRIPTION, "neither topics nor a pattern are given")
        check_listener(listener)
        await self._start_positions.look()  # finds out for which topics the group has committed offsets
        if listener is not None:
            self.rebalances.listener = listener
        self._core.subscribe(subscription)
        self.changed()

    def drive(self, drainer: RevocationDrainer | None) -> None:
        """Let process(), as the `drainer`, finish revoked partitions and do the committing. None ends that."""
        self.rebalances.drainer = drainer
        self.rebalances.auto_commit = self.config.auto_commit and drainer is None
        if drainer is None and (error := self._commits.stopped_by) is not None:  # process() raises it
            self._start_over(error)

    def noted(self, cursor: PartitionCursor, point: CommitPoint) -> CommitPoint:
        """Return the point with a note of the cursor's finished records."""
        scope = NoteScope(self.config.group, cursor.topic_id, cursor.partition.partition, point.offset)
        cursor.note = self._own_notes[cursor.partition] = note_of(cursor.finished, scope)
        return point._replace(metadata=cursor.note)

    def ask(self) -> None:
        """Note that the application polls ("asks"), and so is done with those that were handed out."""
        self.positions.ask()
        self.outputs.asked = outputs.numbers.last
        if self.outputs.failed and (self._is_commit_due or self.is_stopped or self.rebalances.is_pending):
            self._commits.forgive()
        if self._is_commit_due:
            self._is_commit_due = False
            self._commits.add_commit(self._due_points(), log_failures, is_automatic=True)
        self.rebalances.asked()
        self._last_poll_ms = self.now_ms()
        self._core.asked(self._last_poll_ms)
        self.changed()
        fatal, errors = self._core.fatal, self._fetcher.errors
        if fatal is not None and not errors:  # at each call: otherwise the application would wait forever
            errors.append(type(fatal)(fatal.reason, fatal.message, fatal.metadata))

    def goes_on(self) -> bool:
        """Return True if an iteration may take the next record at once. If not, it must call `ask` and wait first."""
        if self._session.clock.monotonic_ms() >= self._unchecked_until_ms or self.rebalances.is_pending:
            return False
        self.positions.ask()
        self.outputs.asked = outputs.numbers.last
        return True

    @property
    def is_stopped(self) -> bool:
        """Whether the failure of an output has stopped the commits, and was not raised yet."""
        return self._commits.stopped_by is not None

    def check_outputs(self) -> None:
        """Raise the failure that has stopped the commits. Call it in a poll, while the program has no records."""
        if (error := self._commits.stopped_by) is not None:
            self._start_over(error)
            raise error

    def _start_over(self, error: PenstockError) -> None:
        """Read again from the last commit, as after a restart. A run of process() must end first."""
        if self.rebalances.drainer is None:
            self._commits.start_over(error)
            self.staged_offsets.go_back()
            self._fetcher.discard_finished(self._fetcher.cursors)

    def may_give(self) -> bool:
        """Return whether records may be given out now."""
        return not self.rebalances.is_pending and self.now_ms() < self._core.valid_until_ms

    @property
    def is_pending(self) -> bool:
        """Whether there are changes that the application has not been told."""
        return self.rebalances.is_pending

    @property
    def is_behind(self) -> bool:
        """Whether the member is joining, or has a commit under way."""
        return self._core.phase in (MembershipPhase.AWAY, MembershipPhase.JOINING) or self._commits.is_busy

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """A context during which the application counts as waiting for records."""
        self._core.waiting = True
        try:
            yield
        finally:
            self._core.waited(self.now_ms())
            self.changed()

    async def commit(self, offsets: Mapping[TopicPartition, int | CommitPoint] | None) -> None:
        """See Consumer.commit."""
        self.staged_offsets.check_free()
        points, errors = self._points(offsets)
        if points:
            self.positions.overrule(points)
            errors |= await self._commits.commit(points)
        if (failure := next(filter(is_output_failure, errors.values()), None)) is not None:
            self._start_over(failure)
            raise failure
        raise_first(errors)

    def commit_soon(
        self,
        offsets: Mapping[TopicPartition, int | CommitPoint] | None,
        on_done: Callable[[Mapping[TopicPartition, CommitPoint], PenstockError | None], object] | None,
    ) -> None:
        """See Consumer.commit_soon."""
        check_runs("on_done", on_done, is_awaited=False)
        self.staged_offsets.check_free()
        points, refused = self._points(offsets)
        context = contexts.fresh()

        def settled(failed: dict[TopicPartition, PenstockError]) -> None:
            errors = refused | failed
            if on_done is None:
                log_failures(errors)
                return
            try:
                check_has_run("on_done", context.run(on_done, points, next(iter(errors.values()), None)), on_done)
            except NeverRunError as error:
                _LOG.error("%s", error.message)
                log_failures(errors)
            except Exception:  # noqa: BLE001 - the application's code: its errors must not stop the consumer
                _LOG.exception("a commit callback raised")

        self._commits.check_capacity()
        self.positions.overrule(points)
        self._commits.add_commit(points, settled)

    async def fetch_committed(
        self, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, CommittedOffset | None]:
        """See Consumer.committed."""
        wanted = partitions_of(partitions)
        if not wanted:
            return {}
        request = pb.FetchOffsetsRequest(group_id=self.config.group)
        partition_by_key = {}
        self._session.metadata.want(partition.topic for partition in wanted)
        for partition in wanted:
            topic_metadata = await self._session.metadata.topic(partition.topic, self._client.request_timeout_ms)
            partition_by_key[topic_metadata.topic_id, partition.partition] = partition
            request.partitions.add(topic_id=topic_metadata.topic_id, partition=partition.partition)
        answer = await fetch_offsets(self._session, request, self._client)
        committed_offsets = {
            partition_by_key.get((o.topic_id, o.partition)): committed_of(o.committed) for o in answer.offsets
        }
        for offset in answer.offsets:
            seen_notes.see(offset.committed.metadata)
        self._fetcher.discard_finished(wanted)
        return {partition: committed_offsets.get(partition) for partition in wanted}

    # -- what the stream, the commits and the rebalances call

    def now_ms(self) -> int:
        """See GroupJoinStreamOwner. First tells the core of acknowledgements that the heartbeat thread has got."""
        now_ms = self._session.clock.monotonic_ms()
        if self._watchdog is not None:
            self._core.acknowledged(self._watchdog.acknowledged_ms)
        return now_ms

    def changed(self) -> None:
        """See GroupJoinStreamOwner. Carries out the core's decisions."""
        for change in self._core.take_changes():
            self.rebalances.apply(change)
        error = self._core.take_error()
        if error is not None:
            self._fetcher.errors.append(error)
        self._unchecked_until_ms = min(self._last_poll_ms + ASK_INTERVAL_MS, self._core.valid_until_ms)
        self._commits.limit_wait()
        self._fetcher.wake()
        self._stream.poke()
        self._wake.set()

    async def before_join(self) -> None:
        """See GroupJoinStreamOwner."""
        await self._start_positions.look()

    @property
    def is_handing_over(self) -> bool:
        """See OffsetCommitterOwner."""
        drainer, holds = self.rebalances.drainer, self._core.holds
        is_ending = self.is_closing or (drainer is not None and drainer.is_stopping)
        return is_ending or any(hold.state is not PartitionOwnershipState.READ for hold in holds)

    def committer(self) -> MemberGeneration:
        """See OffsetCommitterOwner."""
        return MemberGeneration(self.config.group, self._core.member_id, self._core.generation)

    def key_of(self, partition: TopicPartition) -> Key | None:
        """See OffsetCommitterOwner."""
        hold = self._core.holds.find(partition)
        return None if hold is None else hold.key

    def committed(self, offsets: Offsets) -> None:
        """See OffsetCommitterOwner."""
        for partition, point in offsets.items():
            self.positions.committed(partition, point.offset, point.leader_epoch)
            self.positions.set_metadata(partition, point.metadata)

    # -- inside

    def _start_afresh(self, why: PenstockError) -> None:
        self._coordinator.forget()
        self._core.start_afresh(why)
        self.changed()

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        """End the membership after a bug in this client, with a message and an error for the application."""
        if task.cancelled() or isinstance(task.exception(), SystemExit | KeyboardInterrupt):
            if self._watchdog is not None:  # an empty address stops its heartbeats, so the partitions are freed
                self._watchdog.alive(HeartbeatSnapshot(0, "", self._core.heartbeat_interval_ms, b""))
            return
        if task.exception() is None:
            return
        text = f"a bug in the client ended the membership of group {self.config.group!r}"
        _LOG.critical("%s", text, exc_info=task.exception())
        self._core.leave("a bug in the client", returning=False)
        self._core.fail(PenstockError(Reason.INTERNAL, f"{text}: {task.exception()!r}"))
        self.changed()

    def _points(
        self, offsets: Mapping[TopicPartition, int | CommitPoint] | None
    ) -> tuple[dict[TopicPartition, CommitPoint], dict[TopicPartition, PenstockError]]:
        """Return the offsets to commit, and an error for each partition that the member does not have."""
        if offsets is None:
            if self.rebalances.drainer is not None:
                raise invalid("process() is running and commits what is done: name the offsets to commit")
            lost = self.rebalances.lost_uncommitted
            return self.positions.handed_out(), {
                p: commit_failed(refusal, f"{p[0]}-{p[1]}") for p, refusal in lost.items()
            }
        points, errors = {}, {}
        for given, offset in offsets.items():
            partition, point = TopicPartition(*given), commit_point(offset)
            refusal = self.rebalances.why_not(partition)
            if refusal is None:
                points[partition] = point
            else:
                errors[partition] = commit_failed(refusal, f"{partition.topic}-{partition.partition}")
        if self.rebalances.drainer is None:  # process() names its offsets too
            self._fetcher.discard_finished(points)
            points = {partition: without_note(point) for partition, point in points.items()}
        return points, errors

    async def _tick(self) -> None:
        while True:
            now_ms = self.now_ms()
            self._core.tick(now_ms)
            self.changed()
            self._beat(now_ms)
            self._wake.clear()
            due_ms = self._core.due_ms()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if due_ms is None else max(1, due_ms - now_ms) / 1000):
                    await self._wake.wait()

    def _beat(self, now_ms: int) -> None:
        """Tell the heartbeat thread that the event loop is alive, and what to send if the loop gets blocked."""
        if self._watchdog is None:
            return
        core = self._core
        # The membership outlives a stream, and the next block may begin before another one is open.
        address = self._stream.address if core.wants_stream and core.generation > 0 else ""
        request = pb.HeartbeatRequest(
            group_id=core.config.group, member_id=core.member_id, generation=core.generation, polls=core.polls
        )
        self._watchdog.alive(
            HeartbeatSnapshot(now_ms, address, core.heartbeat_interval_ms, request.SerializeToString())
        )

    async def _commit_regularly(self) -> None:
        while True:
            await self._session.clock.sleep_ms(self.config.auto_commit_interval_ms)
            self.outputs.first_awaited(outputs.seal())  # forgets those that have their results
            if self.outputs.failed and not self._core.waiting:
                self._is_commit_due = bool(self._due_points())
                continue
            self._commits.forgive()
            if points := self._due_points():
                log_failures(await self._commits.commit(points, is_automatic=True))

    def _due_points(self) -> dict[TopicPartition, CommitPoint]:
        is_due = self.rebalances.auto_commit and not (self._has_last_commit or self.is_stopped)
        return self.positions.asked_past() if is_due else {}

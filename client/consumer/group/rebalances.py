"""The consumer's side of a rebalance: starts reading assigned partitions, and gives up revoked and lost ones.

A *hold* is the member's ownership of one partition. Reading of lost and revoked partitions stops immediately. Then a
revoked partition is *settled*: the application finishes its records, the RebalanceListener is called, offsets are
committed, and the partition is released. If process() is running, it finishes its records first (see
RevocationDrainer), and only its own offsets are committed. If there is no listener, and the application has no records
of the partition, this happens in the background. Otherwise the change waits until the application asks for records.

The listener is called once for each change. It is told of a loss or a revocation only if it was told of the assignment.
Losses are reported before any other pending change. Otherwise a commit in one of those callbacks would succeed, and
seem to include the lost partitions.
"""

import asyncio
import inspect
import logging
from collections import deque
from collections.abc import Coroutine, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from penstock.client import contexts
from penstock.client.consumer.callables import check_has_run
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.finished import NoteScope, finished_in
from penstock.client.consumer.group.commits import OffsetCommitter, names
from penstock.client.consumer.group.member import (
    AssignmentChange,
    GroupMemberCore,
    OwnedPartition,
    PartitionOwnershipState,
    committed_of,
    reading_start_of,
)
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.group.positions import ConsumerPositions
from penstock.client.consumer.listener import RebalanceListener, RevocationDrainer
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.errors import InvalidRequestError, is_retriable, is_unknown
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.list_offsets import ask_leaders
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.records import CommitPoint, Timestamp, TopicPartition
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

_LOG = logging.getLogger("penstock.client")
MAX_REMEMBERED_LOSSES = 10_000
"""How many lost partitions are remembered, so that late commits are known as such."""
_RELEASED = PenstockError(Reason.PARTITION_NOT_OWNED, "the member gave it up before its records were committed")


class StartPosition(NamedTuple):
    """The first position in a partition."""

    offset: int
    last_epoch: int | None = None
    """Leader epoch of the record before it, if it is known."""
    is_settled: bool = True
    """Whether it needs no commit. Otherwise it is committed immediately, so that the next owner begins there too."""
    error: PenstockError | None = None
    """An error for the next poll to raise. The partition then waits for a seek."""


class StartPositionResolver:
    """The lookup of where a member begins to read its partitions: at the committed offset, or else as `start` says.

    With "latest" a partition is read from its end only if the group had committed nothing for the topic when the member
    joined (or subscribed), and if the partition was granted in the first generation after that. So partitions that are
    added later are read from their beginning, and members that join together begin in the same way.
    """

    def __init__(self, group: GroupConfig, client: ConsumerConfig, session: ClientSession) -> None:
        self._group = group
        self._client = client
        self._session = session
        self._begun: frozenset[bytes] = frozenset()
        """Ids of topics for which the group had committed offsets before the member joined or subscribed."""

    async def look(self) -> None:
        """Note for which topics the group has committed offsets. Call this before joining and subscribing."""
        if self._client.begin == "latest":
            answer = await fetch_offsets(
                self._session, pb.FetchOffsetsRequest(group_id=self._group.group), self._client
            )
            self._begun = frozenset(offset.topic_id for offset in answer.offsets)

    async def resolve(
        self, holds: Sequence[OwnedPartition], first_generation: int
    ) -> dict[OwnedPartition, StartPosition]:
        """Find the first positions. Partitions whose leader does not answer are left out: try again for them.

        The partitions in the result are in the metadata. Raises PenstockError.
        """
        known_holds = await self._known(holds)
        await self._settle([hold for hold in known_holds if hold.is_committing])
        start_positions = {
            hold: StartPosition(hold.committed.offset, hold.committed.leader_epoch)
            for hold in known_holds
            if hold.committed
        }
        start = self._client.begin
        lookups: dict[TopicPartition, Literal["earliest", "latest"] | Timestamp] = {}
        for hold in known_holds:
            if hold.committed is not None:
                continue
            if start == "error":
                start_positions[hold] = StartPosition(0, error=self._nothing_committed(hold))
            else:
                may_start_at_end = hold.granted_generation <= first_generation and hold.key[0] not in self._begun
                lookups[hold.partition] = "earliest" if start == "latest" and not may_start_at_end else start
        answer = await ask_leaders(self._session, lookups, self._client.isolation)
        for hold in known_holds:
            if hold.partition in answer.found and hold not in start_positions:
                is_settled = lookups[hold.partition] == "earliest"
                start_positions[hold] = StartPosition(answer.found[hold.partition].offset, is_settled=is_settled)
        resolved = {hold: start_position for hold, start_position in start_positions.items() if self._is_known(hold)}
        if len(resolved) < len(holds):
            # `final` is a permanent error of the lookup, and `passing` a temporary one.
            why = answer.final or answer.passing or "the leader or the topic is not known"
            level = logging.DEBUG if answer.final is None else logging.WARNING
            _LOG.log(
                level, "the first positions in %d partitions are not known yet: %s", len(holds) - len(resolved), why
            )
            self._session.metadata.refresh_soon()
        return resolved

    async def _settle(self, holds: Sequence[OwnedPartition]) -> None:
        """Learn the committed offsets after the commits that were in flight when these partitions were assigned.

        A member that has lost its partitions by its own clock may get them again while its last transaction is being
        committed. If it started at the offsets from before that transaction, it would read the same records twice.
        """
        if not holds:
            return
        request = pb.FetchOffsetsRequest(group_id=self._group.group, settled=True)
        for hold in holds:
            request.partitions.add(topic_id=hold.key[0], partition=hold.key[1])
        answer = await fetch_offsets(self._session, request, self._client)
        settled = {(offset.topic_id, offset.partition): committed_of(offset.committed) for offset in answer.offsets}
        starts = {(offset.topic_id, offset.partition): reading_start_of(offset.committed) for offset in answer.offsets}
        for hold in holds:
            hold.committed, hold.is_committing, hold.reading_start = settled.get(hold.key), False, starts.get(hold.key)

    def _nothing_committed(self, hold: OwnedPartition) -> PenstockError:
        topic, partition = hold.partition
        text = f"group {self._group.group!r} has no committed offset for {topic}-{partition}, and start is 'error'"
        return InvalidRequestError(Reason.INVALID_ARGUMENT, f"{text}: seek it, or set start to 'earliest' or 'latest'")

    async def _known(self, holds: Sequence[OwnedPartition]) -> list[OwnedPartition]:
        """Return the holds whose partitions are in the metadata. Refresh it first if some are missing."""
        metadata = self._session.metadata
        metadata.want(hold.partition.topic for hold in holds)
        if not all(map(self._is_known, holds)):
            await metadata.refresh(self._client.request_timeout_ms)
        return [hold for hold in holds if self._is_known(hold)]

    def _is_known(self, hold: OwnedPartition) -> bool:
        topic_id, partition = hold.key
        known = self._session.metadata.catalog.topics.get(hold.partition.topic)
        return known is not None and known.topic_id == topic_id and partition < len(known.partitions)


async def fetch_offsets(
    session: ClientSession, request: pb.FetchOffsetsRequest, config: ConsumerConfig
) -> pb.FetchOffsetsResponse:
    """Ask for committed offsets. A group that does not exist has none."""
    policy = CallRetryPolicy(config.request_timeout_ms, attempt_timeout_ms=5_000)
    try:
        return await session.caller.call(_fetch, request, pb.FetchOffsetsResponse, policy)
    except PenstockError as error:
        if error.reason is Reason.UNKNOWN_GROUP:
            return pb.FetchOffsetsResponse()
        raise


def _fetch(connection: BrokerConnection) -> object:
    return connection.groups.FetchOffsets


class RebalanceHandlerOwner(Protocol):
    """The group reader, as far as the rebalance handler needs it."""

    def changed(self) -> None:
        """Note that the core has changed, or that there is a change to tell the application."""


class UncommittedRevocation(NamedTuple):
    """A partition that was given up or lost while records that were handed out were not committed."""

    position: int
    """The offset after the last record that was handed out."""
    why: PenstockError


class _PartitionLoss(NamedTuple):
    """The cause for which the member no longer has a partition."""

    topic_id: bytes
    why: PenstockError


class RebalanceHandlerDependencies:
    """The parts of a group reader that the rebalance handler works with."""

    def __init__(
        self, core: GroupMemberCore, fetcher: ConsumerFetcher, commits: OffsetCommitter, starting: StartPositionResolver
    ) -> None:
        self.core = core
        self.fetcher = fetcher
        self.commits = commits
        self.starting = starting
        self.positions = ConsumerPositions()


class RebalanceHandler:
    """The part of a member that starts, settles and stops partitions as its assignment changes. Used from one event
    loop.
    """

    def __init__(
        self,
        dependencies: RebalanceHandlerDependencies,
        session: ClientSession,
        owner: RebalanceHandlerOwner,
        *,
        auto_commit: bool,
    ) -> None:
        self.listener: RebalanceListener | None = None
        self.drainer: RevocationDrainer | None = None
        self.auto_commit = auto_commit
        self._lost: dict[TopicPartition, _PartitionLoss] = {}
        """How the member last gave up or lost a partition. It may have got it again."""
        self._lost_since_asked: set[TopicPartition] = set()
        """The partitions that were lost since the application last asked for records."""
        self.lost_uncommitted: dict[TopicPartition, PenstockError] = {}
        """Partitions that were lost before the records handed out last were committed, and why. Emptied when the
        application asks for records."""
        self.given_up: dict[TopicPartition, UncommittedRevocation] = {}
        """Without auto-commit, revoked partitions whose records may be in a transaction (`transaction_offsets`)."""
        self.version = 0
        """A counter that rises when partitions are lost or revoked."""
        self._dependencies = dependencies
        self._session = session
        self._owner = owner
        self._for_application: deque[AssignmentChange] = deque()
        """The changes that wait until the application next asks for records."""
        self._begun: set[OwnedPartition] = set()
        """Holds whose position is known."""
        self._announced: set[OwnedPartition] = set()
        """Holds that the application knows of."""
        self._tasks: dict[asyncio.Task[None], tuple[OwnedPartition, ...]] = {}
        """Each task with the holds that it works on. It is cancelled when all of them are lost."""

    # -- from the core

    def apply(self, change: AssignmentChange) -> None:
        """Carry out a change. Call this in the order of the changes."""
        if change.kind == "assigned":
            for is_committing in (False, True):  # those that must wait for a transaction do not delay the others
                holds = tuple(hold for hold in change.holds if hold.is_committing is is_committing)
                if holds:
                    self._run(self._prepare(holds), holds)
        elif change.kind == "revoked":
            self._revoke(change.holds)
        elif change.kind == "restored":
            self._restore(change.holds)
        else:
            self._lose(change)

    def _revoke(self, holds: tuple[OwnedPartition, ...]) -> None:
        self.version += 1
        for hold in holds:
            self._dependencies.fetcher.put_aside(hold.partition)
        self._dependencies.core.release(hold for hold in holds if hold not in self._begun)
        begun = tuple(hold for hold in holds if hold in self._begun)
        if self.drainer is not None and begun:
            self._drain_soon(begun, self.drainer)
            return
        for_application = tuple(hold for hold in begun if hold in self._announced and self._waits_for_application(hold))
        self._settle_soon(tuple(hold for hold in begun if hold not in for_application))
        if for_application:
            self._for_application.append(AssignmentChange("revoked", for_application))

    def _waits_for_application(self, hold: OwnedPartition) -> bool:
        return self.listener is not None or self._dependencies.positions.is_in_hand(hold.partition)

    def _restore(self, holds: tuple[OwnedPartition, ...]) -> None:
        for hold in holds:
            position = self._dependencies.positions.position(hold.partition)
            if position is not None:
                epoch = self._dependencies.positions.epoch(hold.partition)
                self._dependencies.fetcher.go_on(hold.partition, position, epoch)

    def _lose(self, change: AssignmentChange) -> None:
        self.version += 1
        partitions = tuple(hold.partition for hold in change.holds)
        why = change.why or PenstockError(Reason.PARTITION_NOT_OWNED, "the member does not have it any more")
        _LOG.warning("group %s lost %s: %s", self._dependencies.core.config.group, names(partitions), why.message)
        for partition in self._dependencies.positions.handed_out(partitions):
            self.lost_uncommitted[partition] = why
        for hold in change.holds:
            self._forget(hold, why)
        self._dependencies.commits.drop(partitions, why)
        if self.drainer is not None:
            self.drainer.lost(partitions)
        announced = tuple(hold for hold in change.holds if hold in self._announced)
        self._announced.difference_update(announced)
        if announced and self.listener is not None:
            self._for_application.appendleft(change._replace(holds=announced))
        for task, holds in list(self._tasks.items()):
            if not any(self._dependencies.core.holds.has(hold) for hold in holds):
                task.cancel()

    def _forget(self, hold: OwnedPartition, why: PenstockError) -> None:
        positions, partition = self._dependencies.positions, hold.partition
        position = positions.position(partition)
        if position is not None and not self.auto_commit and positions.is_uncommitted(partition):
            self.given_up[partition] = UncommittedRevocation(position, why)
        self._begun.discard(hold)
        self._dependencies.fetcher.remove(partition)
        positions.remove(partition)
        self._lost.pop(partition, None)  # so that the new entry goes last, and is evicted last
        self._lost[partition] = _PartitionLoss(hold.key[0], why)
        self._lost_since_asked.add(partition)
        if len(self._lost) > MAX_REMEMBERED_LOSSES:
            del self._lost[next(iter(self._lost))]

    def why_not(self, partition: TopicPartition) -> PenstockError | None:
        """Return why the application cannot commit an offset of this partition, or None if it can.

        If the member has lost the partition and got it again, offsets that the application commits before its next poll
        belong to the earlier ownership. If the topic was recreated meanwhile, the application's offsets refer to the
        old log until it is given a record of the new one.
        """
        hold, lost = self._dependencies.core.holds.find(partition), self._lost.get(partition)
        if hold is None:
            return (
                PenstockError(Reason.PARTITION_NOT_OWNED, "the member does not have it") if lost is None else lost.why
            )
        if lost is None or not self._dependencies.positions.is_untouched(partition):
            return None
        return lost.why if partition in self._lost_since_asked or lost.topic_id != hold.key[0] else None

    # -- beginning

    async def _prepare(self, holds: tuple[OwnedPartition, ...]) -> None:
        backoff, reported_topics = Backoff(self._session.rng), set[str]()
        while unstarted := [
            hold for hold in holds if self._dependencies.core.holds.has(hold) and hold not in self._begun
        ]:
            try:
                start_positions = await self._dependencies.starting.resolve(
                    unstarted, self._dependencies.core.first_generation or 0
                )
            except PenstockError as error:
                is_temporary = is_retriable(error) or is_unknown(error)
                _LOG.log(
                    logging.DEBUG if is_temporary else logging.WARNING, "the first positions are not known: %s", error
                )
                start_positions = {}
            self._begin(start_positions)
            reported_topics |= self._report_denied({hold.partition.topic for hold in unstarted} - reported_topics)
            if len(start_positions) < len(unstarted):
                await self._session.clock.sleep_ms(backoff.next_ms())

    def _report_denied(self, topics: set[str]) -> set[str]:
        """Hand the application an error for each topic that it may not read, and return those topics.

        A subscription's pattern also matches such topics. Reading them begins once the user gets the permission.
        """
        errors = {topic: error for topic in topics if (error := self._session.metadata.denial(topic)) is not None}
        if errors:
            self._dependencies.fetcher.errors.extend(errors.values())
            self._owner.changed()
        return set(errors)

    def _begin(self, start_positions: dict[OwnedPartition, StartPosition]) -> None:
        dependencies = self._dependencies
        held = {
            hold: start_position
            for hold, start_position in start_positions.items()
            if dependencies.core.holds.has(hold)
        }
        for hold, start_position in held.items():
            cursor = dependencies.fetcher.add_partition(
                hold.partition, start_position.offset, start_position.last_epoch
            )
            self._begun.add(hold)
            cursor.reading_start = hold.reading_start
            dependencies.positions.add_partition(
                hold.partition,
                start_position.offset,
                is_settled=start_position.is_settled,
                epoch=start_position.last_epoch,
            )
            if hold.committed is not None:
                scope = NoteScope(dependencies.core.config.group, *hold.key, start_position.offset)
                cursor.finished, cursor.note = finished_in(hold.committed.metadata, scope), hold.committed.metadata
                dependencies.positions.set_metadata(hold.partition, hold.committed.metadata)
            if start_position.error is not None:
                dependencies.fetcher.stop(cursor, start_position.error)
        unsettled = {
            h.partition: CommitPoint(start_position.offset)
            for h, start_position in held.items()
            if not start_position.is_settled
        }
        if unsettled:
            dependencies.commits.add_first_positions(unsettled, log_failures)
        if held and self.listener is not None:
            self._for_application.append(AssignmentChange("assigned", tuple(held)))
        else:
            self._announced.update(held)
        self._owner.changed()

    # -- settling

    def asked(self) -> None:
        """Note that the application asks for records, and so is done with those that it had."""
        self.lost_uncommitted.clear()
        self._lost_since_asked.clear()
        if self.listener is None and self._for_application:
            for change in iter(self.next_change, None):
                self._settle_soon(change.holds)

    def next_change(self) -> AssignmentChange | None:
        """Return the next change for the application. Then `tell` and `finish` it, or `put_back`."""
        while self._for_application:
            change = self._for_application.popleft()
            holds = change.holds
            if change.kind == "assigned":
                holds = tuple(
                    h for h in holds if self._dependencies.core.holds.has(h) and h.state is PartitionOwnershipState.READ
                )
                self._announced.update(holds)
                for hold in holds:
                    self._lost.pop(hold.partition, None)  # from now on the application commits for the new hold
            elif change.kind == "revoked":
                holds = tuple(
                    h
                    for h in holds
                    if self._dependencies.core.holds.has(h) and h.state is not PartitionOwnershipState.READ
                )
                for hold in holds:
                    hold.state = PartitionOwnershipState.SETTLING
            if holds:
                return change._replace(holds=holds)
        return None

    def put_back(self, change: AssignmentChange) -> None:
        """Queue this change again, because the call of the listener was interrupted."""
        self._for_application.appendleft(change)

    @property
    def is_pending(self) -> bool:
        """Whether there are changes to tell the application before it gets more records."""
        return bool(self._for_application)

    async def tell_all(self) -> None:
        """Tell the application all changes of its partitions."""
        while (change := self.next_change()) is not None:
            try:
                await self.tell(change)
            except asyncio.CancelledError:
                self.put_back(change)
                raise
            except Exception:
                await self.finish(change)
                raise
            await self.finish(change)

    async def tell(self, change: AssignmentChange) -> None:
        """Call the listener."""
        awaitable = call_listener(self.listener, change)
        if awaitable is not None:
            await awaitable

    async def finish(self, change: AssignmentChange) -> None:
        """After the listener was called, commit and release revoked partitions. Cancelling ends only the wait."""
        if change.kind == "revoked":
            await asyncio.wait([self._run(self._settle(change.holds, self.auto_commit), change.holds)])

    async def final_revocation(self) -> AssignmentChange | None:
        """Return `announced` after the commit of a drain has ended, since the listener may commit what it reads."""
        if any(hold.state is PartitionOwnershipState.SETTLING for hold in self._announced):
            await self._dependencies.commits.commit({}, is_automatic=True)  # earlier commits are settled first
        return self.announced()

    def announced(self) -> AssignmentChange | None:
        """Return a revocation of all partitions that the application has, for closing."""
        holds = tuple(hold for hold in self._dependencies.core.holds if hold in self._announced)
        return AssignmentChange("revoked", holds) if holds else None

    def _settle_soon(self, holds: tuple[OwnedPartition, ...]) -> None:
        for hold in holds:
            hold.state = PartitionOwnershipState.SETTLING
        if holds:
            self._run(self._settle(holds, self.auto_commit), holds)

    def _drain_soon(self, holds: tuple[OwnedPartition, ...], drainer: RevocationDrainer) -> None:
        for hold in holds:
            hold.state = PartitionOwnershipState.SETTLING
            self._dependencies.positions.withhold(hold.partition)
        self._run(self._drain(holds, drainer), holds)

    async def _drain(self, holds: tuple[OwnedPartition, ...], drainer: RevocationDrainer) -> None:
        """Let the drainer finish, commit its offsets, and call the listener before the release."""
        done = await drainer.drain(tuple(hold.partition for hold in holds))
        partitions = [hold.partition for hold in holds if self._dependencies.core.holds.has(hold)]
        points = self._dependencies.positions.unsettled(partitions)
        points |= {
            p: at if isinstance(at, CommitPoint) else CommitPoint(at) for p, at in done.items() if p in partitions
        }
        log_failures(await self._dependencies.commits.commit(points))
        for_listener = () if self.listener is None else tuple(hold for hold in holds if hold in self._announced)
        if for_listener:
            self._for_application.append(AssignmentChange("revoked", for_listener))
            self._owner.changed()
        self._settle_soon(tuple(hold for hold in holds if hold not in for_listener))

    async def _settle(self, holds: tuple[OwnedPartition, ...], auto_commit: bool) -> None:
        """Commit, then release."""
        positions, core = self._dependencies.positions, self._dependencies.core
        partitions = [hold.partition for hold in holds if core.holds.has(hold)]
        points = positions.asked_past(partitions) if auto_commit else positions.unsettled(partitions)
        # Earlier commits are settled before this one.
        log_failures(await self._dependencies.commits.commit(points, is_automatic=True))
        released = core.release(holds)
        for hold in released:
            self._announced.discard(hold)
            self._forget(hold, _RELEASED)
        self._dependencies.commits.drop([hold.partition for hold in released], _RELEASED)
        self._owner.changed()

    # -- tasks

    def _run(self, work: Coroutine[Any, Any, None], holds: tuple[OwnedPartition, ...]) -> asyncio.Task[None]:
        task = spawn(work)
        self._tasks[task] = holds
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        if not task.cancelled() and task.exception() is not None:
            _LOG.error("a rebalance failed", exc_info=task.exception())

    async def close(self) -> None:
        """End the tasks."""
        await end_tasks(list(self._tasks))


def call_listener(listener: RebalanceListener | None, change: AssignmentChange) -> Any:
    """Call the listener's method in a context of its own. Return a coroutine if it must be awaited, else None."""
    if listener is None:
        return None
    methods = {"assigned": listener.on_assigned, "revoked": listener.on_revoked, "lost": listener.on_lost}
    context = contexts.fresh()
    result = context.run(methods[change.kind], tuple(hold.partition for hold in change.holds))
    if inspect.isawaitable(result):
        return contexts.run_in(context, result)
    check_has_run(f"the listener's on_{change.kind}", result, methods[change.kind])
    return None


def log_failures(errors: dict[TopicPartition, PenstockError]) -> None:
    """Log which automatic commits failed, one line for each cause."""
    by_cause: dict[str, list[TopicPartition]] = {}
    for partition, error in errors.items():
        by_cause.setdefault(str(error), []).append(partition)
    for cause, partitions in by_cause.items():
        _LOG.warning("not committed: %s: %s", names(partitions), cause)

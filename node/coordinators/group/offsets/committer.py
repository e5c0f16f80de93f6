"""Handles offset commits at one group coordinator: checks them, appends them to __offsets in order, and answers.

Invariants: a partition counts as "in flight" from the membership check until the outcome of the commit is known, and
cannot move to another member meanwhile (rule 31). Commits of one group are appended in the order in which they arrived.
An offset is "settled" once it has a result. Unlike Kafka, the coordinator may ask a partition's leader for the high
watermark (its "end"), and refuse offsets above it. Loop thread only.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterator, Sequence
from typing import Any, Protocol

from penstock.internal.v1.offsets_pb2 import COMMIT_ORIGIN_COPIED, COMMIT_ORIGIN_FINAL
from penstock.node.coordinators.group.offsets.commit_validation import (
    NOT_OWNED,
    OffsetsRequest,
    check_request,
    is_restore,
    offset_errors,
    unknown_topic,
)
from penstock.node.coordinators.group.offsets.former_owners import with_former_commits
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLogWriter
from penstock.node.coordinators.group.offsets.reading_starts import with_reading_start
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord, OffsetCommitValue, OffsetsRecord
from penstock.node.coordinators.group.offsets.staging_rules import GroupOffsetsView
from penstock.node.coordinators.group.offsets.table import is_stale
from penstock.node.coordinators.group.offsets.usage import with_first_commit
from penstock.node.coordinators.internal_log.log import CoordinatorLogWrite
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.protocol.tombstones import ReadingStart
from penstock.raft.metadata.image import GroupPartition, MetadataImage
from penstock.v1 import consumer_service_pb2
from penstock.v1 import group_service_pb2 as pb

PART_OFFSETS = 500
PART_METADATA_BYTES = 512 * 1024
"""A request is written in parts. A part ends at PART_OFFSETS offsets, or at this much metadata."""
WAITING_CALLS = 10_000
"""The maximum number of unanswered commit requests. Further requests are refused."""
ASK_TIMEOUT_S = 1.0
"""If a leader does not tell its high watermark within this time, the commit is accepted (but see `needs_end`)."""
SILENT_MS = 5_000
"""A partition whose leader did not answer is not asked about again for this long."""
REMEMBERED_LOG_ENDS = 100_000
"""The maximum number of partitions whose log end is cached."""
_ORIGINS = {COMMIT_ORIGIN_COPIED: pb.OFFSET_ORIGIN_COPIED, COMMIT_ORIGIN_FINAL: pb.OFFSET_ORIGIN_FINAL}


type Settled = Callable[[str, Sequence[GroupPartition]], None]


class PendingOffsetCommit:
    """One request to commit offsets that is being processed, and the result of each of its offsets.

    The offsets are written in parts; each part goes into one batch. When the request times out, the caller gets an
    answer, but offsets that were already appended still count as in flight until their outcome is known (rule 31).

    `on_settled` is called with the partitions whose commit is no longer in flight. `answer` is set once.
    """

    late = "the replicas of __offsets did not acknowledge the commit in time; it may still take effect"
    """The message that the caller gets on a timeout."""
    needs_end = False
    """Whether an offset is refused if the leader does not tell the high watermark."""

    def __init__(self, request: OffsetsRequest, client_id: str, now_ms: int, on_settled: Settled) -> None:
        self.group_id = request.group_id
        self.partitions = [GroupPartition(item.topic_id, item.partition) for item in request.offsets]
        self.commits = [
            OffsetCommitValue(
                item.offset,
                item.leader_epoch if item.HasField("leader_epoch") else None,
                item.metadata,
                now_ms,
                request.member_id,
                client_id,
                request.generation,
                request.sequence,
            )
            for item in request.offsets
        ]
        self.may_be_beyond_end = False
        """Whether offsets above the high watermark are accepted."""
        self.may_delete = False
        """Whether negative offsets are accepted. They delete the committed ones."""
        self.beside_owner = False
        """Whether the member may commit for partitions that it does not own."""
        self.is_restore = False
        """Whether the offsets come from a backup, so that the group was used before."""
        self.members: Container[str] = ()
        """The ids of the group's members when the request came."""
        self.answer: asyncio.Future[list[pb.OffsetCommitResult]] = asyncio.get_running_loop().create_future()
        self._on_settled = on_settled
        self._errors: list[PenstockError | None] = [None] * len(self.commits)
        self._unsettled = set(range(len(self.commits)))

    def carry(self, run: pb.SingleRun) -> None:
        """Store with the offsets that their group was used once where they come from. An invalid run says nothing."""
        if 0 < run.first_ms <= run.last_ms:
            self.commits = [commit._replace(single_run=(run.first_ms, run.last_ms)) for commit in self.commits]

    def unsettled(self) -> list[int]:
        """Return the indexes of the offsets without a result, in order."""
        return sorted(self._unsettled)

    def refuse(self, errors: dict[int, PenstockError], *, in_flight: bool) -> None:
        """Record errors for offsets that were not and will not be appended.

        `in_flight` says whether these offsets have counted as in flight until now.
        """
        if in_flight and errors:
            self._on_settled(self.group_id, [self.partitions[index] for index in errors])
        for index, error in errors.items():
            self._errors[index] = error
        self._settle(errors)

    def parts(self) -> Iterator[CoordinatorLogWrite[OffsetsRecord]]:
        """Split all unsettled offsets into parts for the log."""
        indexes: list[int] = []
        size = 0
        for index in self.unsettled():
            indexes.append(index)
            size += len(self.commits[index].metadata)
            if len(indexes) >= PART_OFFSETS or size >= PART_METADATA_BYTES:
                yield self.part(indexes)
                indexes, size = [], 0
        if indexes:
            yield self.part(indexes)

    def part(self, indexes: Sequence[int]) -> CoordinatorLogWrite[OffsetsRecord]:
        """Return the write of these offsets."""
        return OffsetCommitWrite(self, indexes)

    def on_submitted(self) -> None:
        """The parts have been passed to the log."""

    def settle(self, indexes: Sequence[int], error: PenstockError | None) -> None:
        """Record the outcome of appended offsets. With OUTCOME_UNKNOWN they stay in flight."""
        if error is None or error.reason is not Reason.OUTCOME_UNKNOWN:
            self.release(indexes)
        self.report(indexes, error)

    def release(self, indexes: Sequence[int]) -> None:
        """These offsets of the request are no longer in flight."""
        self._on_settled(self.group_id, [self.partitions[index] for index in indexes])

    def report(self, indexes: Sequence[int], error: PenstockError | None) -> None:
        """Set the results of these offsets."""
        for index in indexes:
            self._errors[index] = self._errors[index] or error
        self._settle(indexes)

    def _settle(self, indexes: Sequence[int] | dict[int, PenstockError]) -> None:
        self._unsettled.difference_update(indexes)
        if not self._unsettled and not self.answer.done():
            self.answer.set_result([_result(error) for error in self._errors])

    def expire(self) -> None:
        """Answer OUTCOME_UNKNOWN for every offset that has no result yet: the request timed out."""
        if self.answer.done():
            return
        timeout_error = PenstockError(Reason.OUTCOME_UNKNOWN, self.late)
        errors = [timeout_error if index in self._unsettled else error for index, error in enumerate(self._errors)]
        self.answer.set_result([_result(error) for error in errors])


class OffsetCommitWrite:
    """Some of a request's offsets, written in one batch."""

    starts_batch = False

    def __init__(self, call: PendingOffsetCommit, indexes: Sequence[int]) -> None:
        self._call = call
        self._indexes = indexes
        self._stale: dict[int, PenstockError] = {}

    def build(self, offsets: GroupOffsetsView) -> Sequence[OffsetsRecord]:
        """Return the records, without commits that are older than what is already committed."""
        call, records = self._call, []
        for index in self._indexes:
            partition, commit = call.partitions[index], call.commits[index]
            replaced = offsets.committed(call.group_id, partition)
            if is_stale(replaced, commit):
                text = f"a commit with a higher sequence than {commit.sequence} has already been accepted"
                self._stale[index] = PenstockError(Reason.STALE_COMMIT, text)
            else:
                commit = with_first_commit(commit, replaced, is_restored=call.is_restore)
                commit = with_reading_start(commit, replaced)
                value = with_former_commits(commit, replaced, call.members) if commit.offset >= 0 else None
                records.append(OffsetCommitRecord(call.group_id, partition, value))
        return records

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the result to the request. A failed commit is not retried here; the client may retry it."""
        if self._stale:
            self._call.refuse(self._stale, in_flight=True)
        self._call.settle([index for index in self._indexes if index not in self._stale], error)
        return False


def _result(error: PenstockError | None) -> pb.OffsetCommitResult:
    return pb.OffsetCommitResult() if error is None else pb.OffsetCommitResult(error=to_status(error))


class CommitMembershipChecks(Protocol):
    """The checks of which member may commit which partition (see GroupMembershipManager)."""

    def check_commit(
        self, group_id: str, member_id: str, generation: int, partitions: Sequence[GroupPartition]
    ) -> list[PenstockError | None]:
        """Return for each partition why the commit is refused, or None."""
        ...

    def commit_began(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """A commit for these partitions is in flight."""
        ...

    def commit_ended(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """The commit for these partitions is no longer in flight."""
        ...


class LogEndOffsetSource(Protocol):
    """What this node knows about the log ends of the partitions that groups read."""

    def known(self, partition: GroupPartition) -> int:
        """Return an offset that the high watermark has reached."""
        ...

    def tombstones_below(self, partition: GroupPartition) -> int:
        """Return an offset below which compaction has removed tombstones. It may have come further."""
        ...

    async def ask(self, partitions: Sequence[GroupPartition]) -> dict[GroupPartition, int]:
        """Return the high watermarks, from those leaders that answer."""
        ...


class OffsetCommitHandler:
    """The handler of one coordinator's offset commits. `membership` is set before the first commit.

    `spawn` runs a coroutine that is cancelled when the coordinator closes.
    """

    membership: CommitMembershipChecks

    def __init__(
        self,
        log: OffsetsLogWriter,
        ends: LogEndOffsetSource,
        image: Callable[[], MetadataImage],
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        *,
        timeout_ms: int,
    ) -> None:
        self._log = log
        self._ends = ends
        self._image = image
        self._spawn = spawn
        self._timeout_ms = timeout_ms
        self.client_assigned_ids: Callable[[str], Container[str]] = lambda _: ()
        """Returns the ids of a group's members that assign the work themselves."""
        self._calls: deque[tuple[int, PendingOffsetCommit]] = deque()
        """Requests by deadline; some of them may be answered already."""
        self._unanswered = 0
        self._waiting_for_ends: dict[str, deque[PendingOffsetCommit]] = {}
        """By group: the request whose log ends are being looked up, and the requests that arrived after it."""

    def commit(
        self,
        request: OffsetsRequest,
        client_id: str,
        *,
        beside_members: bool = False,
        beside_owner: bool = False,
        may_be_beyond_end: bool = False,
        may_delete: bool = False,
    ) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        """Begin a commit and return a future with one result for each offset, in order.

        With `may_be_beyond_end`, offsets above the high watermark are accepted, as Kafka does. With `may_delete`, a
        negative offset deletes the committed one, because it means "no offset" to Kafka's clients. With `beside_owner`,
        the member need not own the partitions: the caller has decided that by `former_owners`. The checks run now, not
        when the future is awaited. Raises INVALID_ARGUMENT, OVERLOADED.
        """

        def new_call() -> PendingOffsetCommit:
            call = PendingOffsetCommit(request, client_id, wall_ms(), self.membership.commit_ended)
            call.may_be_beyond_end, call.may_delete, call.beside_owner = may_be_beyond_end, may_delete, beside_owner
            call.members = self.member_ids(request.group_id)
            call.is_restore = not request.member_id and is_restore(request, self._image().topics)
            if call.is_restore and isinstance(request, pb.CommitOffsetsRequest):
                call.carry(request.single_run)
            return call

        return self.begin(request, new_call, beside_members=beside_members)

    def begin(
        self, request: OffsetsRequest, new_call: Callable[[], PendingOffsetCommit], *, beside_members: bool = False
    ) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        """Like `commit`, for a request of any kind. `new_call` is called unless the request is refused as a whole.

        With `beside_members`, a request without a member is accepted also while the group has members (rule 20).
        """
        check_request(request)
        if self._unanswered >= WAITING_CALLS:
            raise PenstockError(
                Reason.OVERLOADED, f"{WAITING_CALLS} commits are already waiting for an answer; try again later"
            )
        if len(self._calls) >= 2 * WAITING_CALLS:  # answered requests pile up behind an unanswered one
            self._calls = deque(waiting for waiting in self._calls if not waiting[1].answer.done())
        call = new_call()
        self._admit(call, request, beside_members=beside_members)
        if not call.answer.done():
            self._calls.append((monotonic_ms() + self._timeout_ms, call))
            self._unanswered += 1
            call.answer.add_done_callback(self._answered)
            self._route(call)
        return call.answer

    def member_ids(self, group_id: str) -> Container[str]:
        """Return the ids of a group's members, whoever assigns."""
        group = self._image().groups.get(group_id)
        return group.members if group is not None and group.members else self.client_assigned_ids(group_id)

    def _answered(self, answer: object) -> None:
        del answer
        self._unanswered -= 1

    def _admit(self, call: PendingOffsetCommit, request: OffsetsRequest, *, beside_members: bool) -> None:
        """Refuse what must not be committed. The other offsets count as in flight from now on."""
        call.refuse(offset_errors(request, self._image().topics, may_delete=call.may_delete), in_flight=False)
        indexes = call.unsettled()
        partitions = [call.partitions[index] for index in indexes]
        if not partitions:
            return
        # The metadata lacks a client-assigned member, which was checked before.
        is_checked = beside_members and request.member_id in self.client_assigned_ids(request.group_id)
        member_id = "" if is_checked else request.member_id
        errors = self.membership.check_commit(request.group_id, member_id, request.generation, partitions)
        refused = {index: error for index, error in zip(indexes, errors, strict=True) if error is not None}
        if beside_members:
            refused = {index: error for index, error in refused.items() if error.reason is not Reason.GROUP_NOT_EMPTY}
        if call.beside_owner:
            refused = {index: error for index, error in refused.items() if error.reason not in NOT_OWNED}
        accepted = [call.partitions[index] for index in indexes if index not in refused]
        if accepted:
            self.membership.commit_began(call.group_id, accepted)
        call.refuse(refused, in_flight=False)

    def _route(self, call: PendingOffsetCommit) -> None:
        waiting_calls = self._waiting_for_ends.get(call.group_id)
        if waiting_calls is not None:
            waiting_calls.append(call)
        elif self._possibly_above_end(call):
            self._waiting_for_ends[call.group_id] = deque((call,))
            self._spawn(self._check_ends_in_order(call.group_id))
        else:
            self._submit(call)

    def _possibly_above_end(self, call: PendingOffsetCommit) -> dict[int, GroupPartition]:
        """Return the offsets, by index, that are above the known high watermark, so that the leader must be asked."""
        if call.may_be_beyond_end:
            return {}
        known = self._ends.known
        return {
            index: call.partitions[index]
            for index in call.unsettled()
            if call.commits[index].offset > known(call.partitions[index])
        }

    async def _check_ends_in_order(self, group_id: str) -> None:
        """Ask the leaders for the missing log ends, then submit the group's requests in order.

        All requests that wait at that time share one lookup, so a leader that does not answer delays the group only
        once.
        """
        waiting_calls = self._waiting_for_ends[group_id]
        while waiting_calls:
            unchecked_by_call = [self._possibly_above_end(call) for call in waiting_calls]
            unknown = list(
                dict.fromkeys(partition for call_offsets in unchecked_by_call for partition in call_offsets.values())
            )
            ends = await self._ends.ask(unknown) if unknown else {}
            for call_offsets in unchecked_by_call:
                call = waiting_calls.popleft()
                call.refuse(
                    _above_end_errors(call, call_offsets, ends) | _deleted_topic_errors(call, self._image()),
                    in_flight=True,
                )
                self._submit(call)
        self._waiting_for_ends.pop(group_id, None)

    def _note_starts(self, call: PendingOffsetCommit) -> None:
        """Give the offsets of compacted topics the start that they have unless they continue others (rule 133)."""
        topics = self._image().topics
        for index, (partition, commit) in enumerate(zip(call.partitions, call.commits, strict=True)):
            if (topic := topics.get(partition.topic_id)) is not None and topic.config.compacts:
                start = ReadingStart(commit.commit_time_ms, self._ends.tombstones_below(partition))
                call.commits[index] = commit._replace(reading_start=start)

    def _submit(self, call: PendingOffsetCommit) -> None:
        self._note_starts(call)
        for part in call.parts():
            try:
                self._log.submit(part)
            except PenstockError as error:
                part.on_result(error)
        call.on_submitted()

    # ---- time

    def expire(self, now_ms: int) -> None:
        """Answer the requests that have timed out. `now_ms`: monotonic time."""
        while self._calls and (self._calls[0][0] <= now_ms or self._calls[0][1].answer.done()):
            self._calls.popleft()[1].expire()

    def close(self, error: PenstockError) -> None:
        """Refuse what has not reached the log, and answer the remaining requests. The log is closed already."""
        for waiting_calls in self._waiting_for_ends.values():
            for call in waiting_calls:
                call.refuse(dict.fromkeys(call.unsettled(), error), in_flight=True)
        self._waiting_for_ends.clear()
        for _, call in self._calls:
            call.expire()
        self._calls.clear()
        self._spawn = asyncio.ensure_future  # the coordinator's function would keep it in memory


def committed_message(commit: OffsetCommitValue) -> pb.CommittedOffset:
    """Return a committed offset as the API shows it."""
    reading_since_ms, tombstones_below = commit.reading_start or (0, 0)
    return pb.CommittedOffset(
        offset=commit.offset,
        leader_epoch=commit.leader_epoch,
        metadata=commit.metadata,
        commit_time_ms=commit.commit_time_ms,
        member_id=commit.member_id,
        generation=commit.generation,
        origin=_ORIGINS.get(commit.origin, pb.OFFSET_ORIGIN_HERE),
        reading_since_ms=reading_since_ms,
        tombstones_below=tombstones_below,
    )


def _above_end_errors(
    call: PendingOffsetCommit, beyond: dict[int, GroupPartition], ends: dict[GroupPartition, int]
) -> dict[int, PenstockError]:
    """Return the errors of offsets above the log end. If the leader did not answer, see `needs_end`."""
    errors = {}
    for index, partition in beyond.items():
        end, offset = ends.get(partition), call.commits[index].offset
        if end is not None and offset > end:
            text = f"offset {offset} is above the end {end} of partition {partition.partition}"
            errors[index] = PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(end)})
        elif end is None and call.needs_end:  # rule 65
            text = (
                f"the leader of partition {partition.partition} did not tell whether it has offset {offset}; try again"
            )
            errors[index] = PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
    return errors


def _deleted_topic_errors(call: PendingOffsetCommit, image: MetadataImage) -> dict[int, PenstockError]:
    """Return errors for topics that were deleted meanwhile: their offsets are already deleted."""
    gone = [index for index in call.unsettled() if call.partitions[index].topic_id not in image.topics]
    return {index: unknown_topic(call.partitions[index].topic_id) for index in gone}


Found = consumer_service_pb2.FoundOffset | PenstockError
type Find = Callable[[Sequence[consumer_service_pb2.OffsetQuery], float], Awaitable[list[Found]]]


class LogEndOffsetCache:
    """The known log ends of the partitions that groups read. A commit must not lie above them.

    A log end never moves back, except after an unclean election, so a value that was once reported stays valid. `local`
    returns the high watermark of this node's replica, 0 if it has none, and `local_tombstones` its `tombstones_below`.
    `find` asks the leaders.
    """

    def __init__(
        self, local: Callable[[GroupPartition], int], find: Find, local_tombstones: Callable[[GroupPartition], int]
    ) -> None:
        self._local = local
        self._local_tombstones = local_tombstones
        self._tombstones_below: dict[GroupPartition, int] = {}
        self._find = find
        self._last_known: dict[GroupPartition, int] = {}
        self._silent_until_ms: dict[GroupPartition, int] = {}

    def known(self, partition: GroupPartition) -> int:
        """Return an offset that the high watermark has reached."""
        return max(self._local(partition), self._last_known.get(partition, 0))

    def tombstones_below(self, partition: GroupPartition) -> int:
        """See LogEndOffsetSource."""
        return max(self._local_tombstones(partition), self._tombstones_below.get(partition, 0))

    async def ask(self, partitions: Sequence[GroupPartition]) -> dict[GroupPartition, int]:
        """Return the high watermarks of the partitions whose leader answers."""
        now_ms = monotonic_ms()
        to_query = [partition for partition in partitions if self._silent_until_ms.get(partition, 0) <= now_ms]
        if not to_query:
            return {}
        answers = await self._find([end_query(partition) for partition in to_query], ASK_TIMEOUT_S)
        high_watermarks = {}
        for partition, answer in zip(to_query, answers, strict=True):
            if isinstance(answer, PenstockError):
                _remember(self._silent_until_ms, partition, now_ms + SILENT_MS)
                continue
            self._silent_until_ms.pop(partition, None)
            high_watermarks[partition] = answer.offset
            _remember(self._last_known, partition, answer.offset)
            if answer.tombstones_below:
                _remember(self._tombstones_below, partition, answer.tombstones_below)
        return high_watermarks


def end_query(partition: GroupPartition) -> consumer_service_pb2.OffsetQuery:
    """Return a query for the high watermark."""
    latest = consumer_service_pb2.LatestOffset()
    return consumer_service_pb2.OffsetQuery(topic_id=partition.topic_id, partition=partition.partition, latest=latest)


def _remember(known: dict[GroupPartition, int], partition: GroupPartition, number: int) -> None:
    known.pop(partition, None)
    known[partition] = number
    if len(known) > REMEMBERED_LOG_ENDS:
        del known[next(iter(known))]

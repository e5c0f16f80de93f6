"""The commits of one coordinator: it checks them, keeps their order, appends them and answers.

Invariants: a partition counts as in flight from the membership check until the outcome of the commit is known (rule
31). Commits of one group are appended in the order in which they arrived. Loop thread only.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLog
from penstock.node.coordinators.group.offsets.pending_commit import PendingCommit
from penstock.node.coordinators.group.offsets.records import Commit
from penstock.node.coordinators.group.offsets.request_validation import (
    OffsetsRequest,
    check_request,
    offset_errors,
    unknown_topic,
)
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb

WAITING_CALLS = 10_000
"""Commit requests without an answer; further requests are refused."""


class MembershipChecks(Protocol):
    """Which member may commit which partition (see MembershipShell)."""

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


class LogEnds(Protocol):
    """What this node knows about the log ends of the partitions that groups read."""

    def known(self, partition: GroupPartition) -> int:
        """Return an offset that the high watermark has reached."""
        ...

    async def ask(self, partitions: Sequence[GroupPartition]) -> dict[GroupPartition, int]:
        """Return the high watermarks, from those leaders that answer."""
        ...


class Committer:
    """`membership` is set before the first commit.

    `spawn` runs a coroutine that is cancelled when the coordinator closes.
    """

    membership: MembershipChecks

    def __init__(
        self,
        log: OffsetsLog,
        ends: LogEnds,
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
        self._calls: deque[tuple[int, PendingCommit]] = deque()
        """Requests by deadline; some of them may be answered already."""
        self._unanswered = 0
        self._waiting_for_ends: dict[str, deque[PendingCommit]] = {}
        """By group: the request whose log ends are being looked up, and the requests that arrived after it."""

    def commit(
        self,
        request: OffsetsRequest,
        client_id: str,
        *,
        beside_members: bool = False,
        may_be_beyond_end: bool = False,
    ) -> "asyncio.Future[list[pb.OffsetCommitResult]]":
        """Begin a commit and return a future with one result for each offset, in order.

        `may_be_beyond_end`: offsets above the high watermark are accepted, as Kafka does. The checks run now, not when
        the future is awaited. Raises INVALID_ARGUMENT, OVERLOADED.
        """

        def new_call() -> PendingCommit:
            call = PendingCommit(request, client_id, wall_ms(), self.membership.commit_ended)
            call.may_be_beyond_end = may_be_beyond_end
            return call

        return self.begin(request, new_call, beside_members=beside_members)

    def begin(
        self, request: OffsetsRequest, new_call: Callable[[], PendingCommit], *, beside_members: bool = False
    ) -> "asyncio.Future[list[pb.OffsetCommitResult]]":
        """Do the same for a request of any kind. `new_call` is called if the request is not refused as a whole.

        `beside_members`: a request without a member is accepted also while the group has members (rule 20).
        """
        check_request(request)
        if self._unanswered >= WAITING_CALLS:
            raise PenstockError(
                Reason.OVERLOADED, f"{WAITING_CALLS} commits are already waiting for an answer; try again later"
            )
        if len(self._calls) >= 2 * WAITING_CALLS:
            self._calls = deque(waiting for waiting in self._calls if not waiting[1].answer.done())
        call = new_call()
        self._admit(call, request, beside_members=beside_members)
        if not call.answer.done():
            self._calls.append((monotonic_ms() + self._timeout_ms, call))
            self._unanswered += 1
            call.answer.add_done_callback(self._answered)
            self._route(call)
        return call.answer

    def _answered(self, answer: object) -> None:
        del answer
        self._unanswered -= 1

    def _admit(self, call: PendingCommit, request: OffsetsRequest, *, beside_members: bool) -> None:
        """Refuse what must not be committed. The other offsets count as in flight from now on."""
        call.refuse(offset_errors(request, self._image().topics), in_flight=False)
        indexes = call.unsettled()
        partitions = [call.partitions[index] for index in indexes]
        if not partitions:
            return
        found = self.membership.check_commit(request.group_id, request.member_id, request.generation, partitions)
        refused = {index: error for index, error in zip(indexes, found, strict=True) if error is not None}
        if beside_members:
            refused = {index: error for index, error in refused.items() if error.reason is not Reason.GROUP_NOT_EMPTY}
        accepted = [call.partitions[index] for index in indexes if index not in refused]
        if accepted:
            self.membership.commit_began(call.group_id, accepted)
        call.refuse(refused, in_flight=False)

    def _route(self, call: PendingCommit) -> None:
        held = self._waiting_for_ends.get(call.group_id)
        if held is not None:
            held.append(call)
        elif self._possibly_above_end(call):
            self._waiting_for_ends[call.group_id] = deque((call,))
            self._spawn(self._check_ends_in_order(call.group_id))
        else:
            self._submit(call)

    def _possibly_above_end(self, call: PendingCommit) -> dict[int, GroupPartition]:
        """Return the offsets that may lie above the log end and must not, as far as this node knows."""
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

        All requests that wait at that time share one question, so a leader that does not answer delays the group only
        once.
        """
        held = self._waiting_for_ends[group_id]
        while held:
            beyond = [self._possibly_above_end(call) for call in held]
            unknown = list(dict.fromkeys(partition for one in beyond for partition in one.values()))
            ends = await self._ends.ask(unknown) if unknown else {}
            for one in beyond:
                call = held.popleft()
                call.refuse(
                    _above_end_errors(call, one, ends) | _deleted_topic_errors(call, self._image()), in_flight=True
                )
                self._submit(call)
        self._waiting_for_ends.pop(group_id, None)

    def _submit(self, call: PendingCommit) -> None:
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
        for held in self._waiting_for_ends.values():
            for call in held:
                call.refuse(dict.fromkeys(call.unsettled(), error), in_flight=True)
        self._waiting_for_ends.clear()
        for _, call in self._calls:
            call.expire()
        self._calls.clear()


def committed_message(commit: Commit) -> pb.CommittedOffset:
    """Return a committed offset as the API shows it."""
    return pb.CommittedOffset(
        offset=commit.offset,
        leader_epoch=commit.leader_epoch,
        metadata=commit.metadata,
        commit_time_ms=commit.commit_time_ms,
        member_id=commit.member_id,
        generation=commit.generation,
    )


def _above_end_errors(
    call: PendingCommit, beyond: dict[int, GroupPartition], ends: dict[GroupPartition, int]
) -> dict[int, PenstockError]:
    """Return the errors of offsets above the log end. If the leader did not answer, the offset is accepted."""
    errors = {}
    for index, partition in beyond.items():
        end, offset = ends.get(partition), call.commits[index].offset
        if end is not None and offset > end:
            text = f"offset {offset} is above the end {end} of partition {partition.partition}"
            errors[index] = PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(end)})
    return errors


def _deleted_topic_errors(call: PendingCommit, image: MetadataImage) -> dict[int, PenstockError]:
    """Return errors for topics that were deleted meanwhile: their offsets are already deleted."""
    gone = [index for index in call.unsettled() if call.partitions[index].topic_id not in image.topics]
    return {index: unknown_topic(call.partitions[index].topic_id) for index in gone}

"""The streams between a group coordinator and its members: their registry, and the reader and writer of each.

A member's stream is a Join stream of gRPC, or its equivalent for members of another protocol. Nothing is
decided here: requests go to the group's core, and its outputs come back. Loop thread only.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Protocol

from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.dependencies import CommittedOffsetStore
from penstock.node.coordinators.group.membership.join_request import MembershipRequest, heartbeat_interval_ms, invalid
from penstock.node.coordinators.group.membership.outputs import Outputs, SendAssignment, SendJoinResponse
from penstock.node.coordinators.group.membership.subscription import check_subscription
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition
from penstock.v1 import group_service_pb2 as pb

MAX_COMMITS = 256
"""The maximum number of unanswered commits on one stream."""


class GroupMemberStream(Protocol):
    """One connection of a member with its group."""

    @property
    def number(self) -> int:
        """The number that `MemberStreamRegistry.open` gave it."""
        ...

    @property
    def group_id(self) -> str:
        """The member's group."""
        ...

    @property
    def member_id(self) -> str:
        """The member."""
        ...

    def send_joined(self, joined: SendJoinResponse) -> None:
        """The member is in the group."""
        ...

    def send_assignment(self) -> None:
        """The member's assignment may have changed (see `ConsumerGroupCore.assignment`)."""
        ...

    def end(self, error: PenstockError | None) -> None:
        """The member has left or was removed, or this node does not coordinate the group any more."""
        ...


class MemberStreamRegistry:
    """The open streams by number."""

    def __init__(self) -> None:
        self._streams: dict[int, GroupMemberStream] = {}
        self._last = 0

    def open[Opened: GroupMemberStream](self, create: Callable[[int], Opened]) -> Opened:
        """Create a stream with the next number."""
        self._last += 1
        stream = create(self._last)
        self._streams[stream.number] = stream
        return stream

    def find(self, number: int) -> GroupMemberStream | None:
        """Return an open stream."""
        return self._streams.get(number)

    def close(self, stream: GroupMemberStream) -> None:
        """Close a stream, so that it gets no further outputs."""
        self._streams.pop(stream.number, None)

    def tell(self, outputs: Outputs) -> None:
        """Perform a core's outputs, in order."""
        for output in outputs:
            stream = self._streams.get(output.stream)
            if stream is None:
                continue
            if isinstance(output, SendJoinResponse):
                stream.send_joined(output)
            elif isinstance(output, SendAssignment):
                stream.send_assignment()
            else:
                stream.end(output.error)

    def end_all(self, error: PenstockError) -> None:
        """End all streams with this error."""
        for stream in list(self._streams.values()):
            stream.end(error)


type Send = Callable[[bytes], Awaitable[None]]
"""Sends one serialized JoinResponse."""
type EncodeAssignment = Callable[[], Awaitable[bytes | None]]
"""Returns the member's encoded assignment, or None. It may wait for a turn first."""


class JoinStreamWriter:
    """The outgoing side of one member's Join stream. The group's outputs queue messages here; `write` sends them.

    Its memory is bounded: only the latest acknowledgement and the latest assignment wait to be sent. The assignment is
    encoded when it is written, so it is never outdated.
    """

    def __init__(self, number: int, group_id: str, member: GroupMemberInfo) -> None:
        self.number = number
        self.group_id = group_id
        self.member = member
        """The member, with the subscription from its latest request."""
        self.member_id = member.member_id
        self.has_left = False
        self._joined: SendJoinResponse | None = None
        self._is_joined = False
        self._ack_sequence: int | None = None
        self._must_assign = False
        self._commits: deque[tuple[int, asyncio.Future[list[pb.OffsetCommitResult]]]] = deque()
        self._ended = False
        self._error: PenstockError | None = None
        self._changed = asyncio.Event()

    @property
    def is_ended(self) -> bool:
        """Whether the stream has ended; later requests are ignored."""
        return self._ended

    @property
    def is_joined(self) -> bool:
        """Whether the member is in the group."""
        return self._is_joined

    def send_joined(self, joined: SendJoinResponse) -> None:
        """Answer the JoinStart."""
        self._joined, self._is_joined = joined, True
        self._changed.set()

    def send_assignment(self) -> None:
        """Send the assignment that is current when it is written."""
        self._must_assign = True
        self._changed.set()

    def acknowledge(self, sequence: int) -> None:
        """Acknowledge a heartbeat, and with it all earlier ones."""
        self._ack_sequence = sequence
        self._changed.set()

    def check_capacity(self) -> None:
        """Raise OVERLOADED if too many commits are unanswered. Called before another one begins."""
        if len(self._commits) >= MAX_COMMITS:
            raise PenstockError(
                Reason.OVERLOADED, f"{MAX_COMMITS} commits of this stream are unanswered: wait for their results first"
            )

    def send_commit_result(self, sequence: int, results: asyncio.Future[list[pb.OffsetCommitResult]]) -> None:
        """Send a commit's results once they are known, after those of earlier commits."""
        self._commits.append((sequence, results))
        results.add_done_callback(lambda _: self._changed.set())

    def end(self, error: PenstockError | None) -> None:
        """Send what is queued, then end. Without an error, wait for the results of all commits first."""
        if not self._ended:
            self._ended, self._error = True, error
            self._changed.set()

    async def write(self, send: Send, assignment: EncodeAssignment) -> None:
        """Send until the stream ends, and raise its error."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            await self._write_due(send, assignment)
            if not self._ended or self._changed.is_set():
                continue
            if self._error is not None:
                raise self._error
            if not self._commits:  # every commit is answered, at the latest when it times out
                return

    async def _write_due(self, send: Send, assignment: EncodeAssignment) -> None:
        if self._joined is not None:
            joined, self._joined = self._joined, None
            await send(_joined_response(joined))
        if self._ack_sequence is not None:
            sequence, self._ack_sequence = self._ack_sequence, None
            await send(pb.JoinResponse(heartbeat_ack=pb.HeartbeatAck(sequence=sequence)).SerializeToString())
        if self._must_assign:
            self._must_assign = False
            encoded = await assignment()
            if encoded is not None:
                await send(encoded)
        while self._commits and self._commits[0][1].done():
            sequence, results = self._commits.popleft()
            if not results.cancelled():
                result = pb.MemberCommitResult(sequence=sequence, results=results.result())
                await send(pb.JoinResponse(commit_result=result).SerializeToString())


def _joined_response(joined: SendJoinResponse) -> bytes:
    member = joined.member
    message = pb.MemberJoined(member_id=member.member_id, generation=joined.generation)
    message.session_timeout.FromMilliseconds(member.session_timeout_ms)
    message.rebalance_timeout.FromMilliseconds(member.rebalance_timeout_ms)
    message.heartbeat_interval.FromMilliseconds(heartbeat_interval_ms(member.session_timeout_ms))
    return pb.JoinResponse(joined=message).SerializeToString()


class JoinStreamReaderOwner(Protocol):
    """The methods of GroupMembershipManager that a reader uses."""

    def serving_core(self, group_id: str) -> ConsumerGroupCore:
        """Return the core of a group. Raises NOT_SERVING."""
        ...

    async def retry_while_topic_missing(self, act: Callable[[], None], session_timeout_ms: int) -> None:
        """Run `act`, and retry it for a moment if it raises UNKNOWN_TOPIC."""
        ...

    def now_ms(self) -> int:
        """Return the monotonic time."""
        ...

    def perform(self, core: ConsumerGroupCore, outputs: Outputs) -> None:
        """Perform a core's outputs."""
        ...


class JoinStreamReader:
    """The incoming side of one Join stream: passes the requests after the JoinStart to the group's core."""

    def __init__(self, shell: JoinStreamReaderOwner, stream: JoinStreamWriter, offsets: CommittedOffsetStore) -> None:
        self._shell = shell
        self._stream = stream
        self._offsets = offsets

    async def run(self, requests: AsyncIterator[pb.JoinRequest]) -> None:
        """Read until the member half-closes the stream. Raises the PenstockError that ends it."""
        async for request in requests:
            if self._stream.is_ended:
                return
            if not self._stream.has_left:
                await self._handle(request)

    async def _handle(self, request: pb.JoinRequest) -> None:
        kind = request.WhichOneof("request")
        if kind == "heartbeat":  # the most frequent request
            self._heartbeat(request.heartbeat)
        elif kind == "commit":
            self._commit(request.commit)
        elif kind == "release":
            core = self._shell.serving_core(self._stream.group_id)
            released = [GroupPartition(p.topic_id, p.partition) for p in request.release.partitions]
            core.on_release(self._stream.member_id, request.release.generation, released)
            self._shell.perform(core, [])
        elif kind == "subscribe":
            await self._subscribe(request.subscribe)
        elif kind == "leave":
            self._leave(request.leave)
        else:
            raise invalid(f"unexpected request {kind} in a Join stream")

    def _heartbeat(self, heartbeat: pb.MemberHeartbeat) -> None:
        if not self._stream.is_joined:
            return  # there is no session yet
        core = self._shell.serving_core(self._stream.group_id)
        core.on_heartbeat(self._stream.member_id, heartbeat.polls, self._shell.now_ms())
        self._stream.acknowledge(heartbeat.sequence)

    def _commit(self, commit: pb.MemberCommit) -> None:
        self._stream.check_capacity()
        request = pb.CommitOffsetsRequest(
            group_id=self._stream.group_id,
            member_id=self._stream.member_id,
            generation=commit.generation,
            sequence=commit.sequence,
            offsets=commit.offsets,
        )
        self._stream.send_commit_result(commit.sequence, asyncio.ensure_future(self._results(request)))

    def _results(self, request: pb.CommitOffsetsRequest) -> Awaitable[list[pb.OffsetCommitResult]]:
        """Begin a commit.

        If the coordinator has too many commits, only this one is refused: ending the stream would cost more.
        """
        try:
            return self._offsets.commit(request, self._stream.member.client_id)
        except PenstockError as error:
            if error.reason is not Reason.OVERLOADED:
                raise
            refused: asyncio.Future[list[pb.OffsetCommitResult]] = asyncio.get_running_loop().create_future()
            refused.set_result([pb.OffsetCommitResult(error=to_status(error)) for _ in request.offsets])
            return refused

    async def _subscribe(self, subscription: pb.Subscription) -> None:
        checked = check_subscription(subscription.topics, subscription.pattern)
        member = replace(self._stream.member, topics=checked.topics, pattern=checked.pattern)

        def subscribe() -> None:
            if self._stream.is_ended:
                return
            core = self._shell.serving_core(self._stream.group_id)
            core.on_subscribe(MembershipRequest(member, generation=0))
            self._stream.member = member
            self._shell.perform(core, [])

        await self._shell.retry_while_topic_missing(subscribe, member.session_timeout_ms)

    def _leave(self, leave: pb.LeaveGroup) -> None:
        core = self._shell.serving_core(self._stream.group_id)
        self._stream.has_left = True
        member_id, now_ms = self._stream.member_id, self._shell.now_ms()
        self._shell.perform(core, core.on_leave(member_id, leave.reason, now_ms, returning=leave.returning))

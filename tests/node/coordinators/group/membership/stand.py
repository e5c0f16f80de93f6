"""A test stand for the members' shell: the test controls streams, time and metadata."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

import pytest

from penstock.internal.v1 import metadata_pb2
from penstock.node.coordinators.group.membership.dependencies import MembershipDependencies
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition
from penstock.v1 import group_service_pb2 as pb
from tests.node.coordinators.group.membership.metadata import GROUP, alter, leadership
from tests.raft.metadata.metadata_world import World

COMMITTED = pb.CommittedOffset(offset=7, metadata="here")


class Offsets:
    """Answers commits when the test says so."""

    def __init__(self) -> None:
        self.commits: list[tuple[pb.CommitOffsetsRequest, asyncio.Future[list[pb.OffsetCommitResult]]]] = []
        self.generations: list[int] = []
        self.error: PenstockError | None = None

    def committed(self, group_id: str, partition: GroupPartition) -> pb.CommittedOffset | None:
        return COMMITTED if partition.partition == 0 else None

    def commit(self, request: pb.CommitOffsetsRequest, client_id: str) -> asyncio.Future[list[pb.OffsetCommitResult]]:
        if self.error is not None:
            raise self.error
        answer: asyncio.Future[list[pb.OffsetCommitResult]] = asyncio.get_running_loop().create_future()
        self.commits.append((request, answer))
        return answer

    def on_rebalance(self, group: ConsumerGroupMetadata) -> None:
        self.generations.append(group.generation)


class Stream:
    """A member's side of one Join stream."""

    def __init__(self, members: GroupMembershipManager) -> None:
        self.sent: asyncio.Queue[pb.JoinRequest | None] = asyncio.Queue()
        self.received: asyncio.Queue[pb.JoinResponse] = asyncio.Queue()
        self.may_send = asyncio.Event()
        """While it is cleared, the stream accepts no data."""
        self.may_send.set()
        self.task = asyncio.create_task(members.join(self._requests(), self._take, "ipv4:127.0.0.1"))

    async def _requests(self) -> AsyncIterator[pb.JoinRequest]:
        while (request := await self.sent.get()) is not None:
            yield request

    async def _take(self, data: bytes) -> None:
        await self.may_send.wait()
        self.received.put_nowait(pb.JoinResponse.FromString(data))

    def send(self, **request: object) -> None:
        self.sent.put_nowait(pb.JoinRequest(**request))  # type: ignore[arg-type]

    def start(self, member_id: str, *topics: str, **fields: object) -> None:
        subscription = pb.Subscription(topics=topics or ("t",))
        start = pb.JoinStart(group_id=GROUP, member_id=member_id, subscription=subscription, **fields)  # type: ignore[arg-type]
        self.send(start=start)

    async def next(self, kind: str) -> pb.JoinResponse:
        """Return the next response, which must be of this kind."""
        response = await self.received.get()
        assert response.WhichOneof("response") == kind
        return response

    async def assignment(self) -> pb.Assignment:
        return (await self.next("assignment")).assignment

    async def error(self) -> PenstockError:
        with pytest.raises(PenstockError) as caught:
            await self.task
        return caught.value


class Stand:
    """The members' shell. Its changes are applied while `gate` is open."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.now_ms = 1_000
        self.is_serving = True
        self.gate = asyncio.Event()
        self.gate.set()
        self.requests: list[int] = []
        """The number of changes in each request."""
        self.proposed: list[metadata_pb2.GroupChange] = []
        self.failures: list[BaseException] = []
        self.offsets = Offsets()
        node_id, leader_epoch = leadership(world)
        dependencies = MembershipDependencies(
            node_id,
            0,
            leader_epoch,
            lambda: self.world.image,
            self._propose,
            lambda: self.is_serving,
            lambda: self.now_ms,
        )
        self.members = GroupMembershipManager(dependencies, self.offsets, GroupLimits())
        self._streams: list[Stream] = []

    async def _propose(self, changes: Sequence[metadata_pb2.GroupChange]) -> list[metadata_pb2.ChangeResult]:
        self.requests.append(len(changes))
        self.proposed += changes
        await self.gate.wait()
        if self.failures:
            raise self.failures.pop()
        return self.do(lambda: alter(self.world, changes))

    def do(self, change: Callable[[], list[metadata_pb2.ChangeResult] | None]) -> list[metadata_pb2.ChangeResult]:
        """Change the metadata and show the result to the shell."""
        old = self.world.image
        results = change()
        self.members.on_image(old, self.world.image)
        return results or []

    def stream(self) -> Stream:
        stream = Stream(self.members)
        self._streams.append(stream)
        return stream

    async def joined(self, member_id: str, **fields: object) -> Stream:
        """Return the stream of a member that has joined. Its assignments follow."""
        stream = self.stream()
        stream.start(member_id, **fields)
        await stream.next("joined")
        return stream

    async def pass_time(self, time_ms: int) -> None:
        """Advance the time for the shell's timers."""
        self.now_ms += time_ms
        self.members._ticked_ms += time_ms  # the event loop was not blocked
        self.members._wake.set()
        await turns()

    async def close(self) -> None:
        self.members.close(PenstockError(Reason.NOT_COORDINATOR, "over"))
        for stream in self._streams:
            stream.task.cancel()
        await asyncio.gather(*(stream.task for stream in self._streams), *self.members._tasks, return_exceptions=True)


async def turns() -> None:
    """Let the event loop run its pending callbacks."""
    for _ in range(10):
        await asyncio.sleep(0)

"""Rebalance storms: many members a second join a group and leave it again. They connect directly, without proxies.

Each member is only a Join stream without a consumer. It reads nothing, releases revoked partitions at once, and leaves.
So it costs the runner little. While it owns a partition, nobody reads it.
"""

import asyncio
import itertools
import random
from collections.abc import Mapping
from typing import Any

import grpc

from penstock.chaos.faults.base import Group, Hit
from penstock.v1 import group_service_pb2 as pb
from penstock.v1 import group_service_pb2_grpc

SESSION_TIMEOUT_S = 5
MOST_AT_ONCE = 40
"""Limit of members at the same time, in case the coordinator does not answer."""
CALL_TIMEOUT_S = 20.0
"""Timeout of a member's stream."""
FIND_TIMEOUT_S = 2.0
_CHANNEL = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_reconnect_backoff_ms", 500)]


class RebalanceStormMembers:
    """A rebalance storm: short-lived members that keep joining and leaving one group."""

    def __init__(self, addresses: Mapping[int, str], group: Group, rng: random.Random) -> None:
        self._channels = {node: grpc.aio.insecure_channel(at, _CHANNEL) for node, at in addresses.items()}
        self._group = group
        self._rng = rng
        self._members: set[asyncio.Task[None]] = set()
        self._coordinator = next(iter(addresses))
        self._joined = 0
        self._left = 0
        self._generations: list[int] = []
        """The lowest and the highest generation seen."""

    async def rage(self, hertz: float, stays_s: tuple[float, float]) -> None:
        """Start members until cancelled."""
        for number in itertools.count(1):
            if len(self._members) < MOST_AT_ONCE:
                member = asyncio.create_task(self._member(number, self._rng.uniform(*stays_s)))
                self._members.add(member)
                member.add_done_callback(self._members.discard)
            await asyncio.sleep(self._rng.uniform(0.5, 1.5) / hertz)

    async def close(self) -> None:
        """Let all members leave, and close all connections."""
        if self._members:
            await asyncio.wait(self._members, timeout=SESSION_TIMEOUT_S)
        for member in self._members:
            member.cancel()
        await asyncio.gather(*self._members, return_exceptions=True)
        await asyncio.gather(*(channel.close() for channel in self._channels.values()))

    def hit(self) -> Hit:
        """Return whether the storm raised the group's generation, with the evidence."""
        rise = self._generations[-1] - self._generations[0] if self._generations else 0
        return Hit(rise > 0, f"{self._joined} joined, {self._left} left; the generation rose by {rise}")

    async def _member(self, number: int, stays_s: float) -> None:
        try:
            await self._join_and_leave(number, stays_s)
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:  # InvalidStateError: the stream ended before a write
            await self._find_coordinator()

    async def _join_and_leave(self, number: int, stays_s: float) -> None:
        """Run one member, from joining to the end of its stream."""
        stub: Any = group_service_pb2_grpc.GroupServiceStub(self._channels[self._coordinator])
        call, now = stub.Join(timeout=CALL_TIMEOUT_S), asyncio.get_running_loop().time
        await call.write(pb.JoinRequest(start=self._start(number)))
        leave_at_s: float | None = None
        has_left = False
        reading = asyncio.ensure_future(call.read())  # not cancelled alone: that would end the call
        try:
            while True:
                await asyncio.wait({reading}, timeout=None if leave_at_s is None else max(0.0, leave_at_s - now()))
                if not reading.done():
                    leave_at_s, has_left = None, True
                    await self._leave(call)
                    continue
                response = reading.result()
                if response is grpc.aio.EOF:
                    return
                if response.WhichOneof("response") == "joined":
                    leave_at_s = now() + stays_s
                if not has_left:
                    await self._handle_response(call, response)
                reading = asyncio.ensure_future(call.read())
        finally:
            call.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    async def _handle_response(self, call: Any, response: pb.JoinResponse) -> None:
        kind = response.WhichOneof("response")
        if kind == "joined":
            self._joined += 1
            self._note_generation(response.joined.generation)
        elif kind == "assignment":
            self._note_generation(response.assignment.generation)
            if response.assignment.revoked:
                await call.write(_release(response.assignment))

    async def _leave(self, call: Any) -> None:
        await call.write(pb.JoinRequest(leave=pb.LeaveGroup(reason="rebalance storm")))
        await call.done_writing()
        self._left += 1

    def _start(self, number: int) -> pb.JoinStart:
        start = pb.JoinStart(
            group_id=self._group.name,
            member_id=f"storm-{number}-{self._rng.randrange(1 << 60):x}",
            client_id="chaos-storm",
            subscription=pb.Subscription(topics=self._group.topics),
        )
        start.session_timeout.FromSeconds(SESSION_TIMEOUT_S)
        start.rebalance_timeout.FromSeconds(SESSION_TIMEOUT_S)
        return start

    def _note_generation(self, generation: int) -> None:
        known = [*self._generations, generation]
        self._generations = [min(known), max(known)]

    async def _find_coordinator(self) -> None:
        """Find the present coordinator by asking any node that answers."""
        for channel in self._channels.values():
            stub: Any = group_service_pb2_grpc.GroupServiceStub(channel)
            try:
                request = pb.FindCoordinatorRequest(group_id=self._group.name)
                answer = await stub.FindCoordinator(request, timeout=FIND_TIMEOUT_S)
            except grpc.aio.AioRpcError:
                continue
            if answer.node_id in self._channels:
                self._coordinator = answer.node_id
                return


def _release(assignment: pb.Assignment) -> pb.JoinRequest:
    release = pb.ReleasePartitions(generation=assignment.generation, partitions=assignment.revoked)
    return pb.JoinRequest(release=release)

"""What seldom gives way between nodes, and does so all the time in some worlds (see `tests.simulation.frail`).

A stream has few slots, its writes take their time, reads of the store for a follower fail, and a node hears late that
an address has refused it. The calls of consumers break, too. After healing the slots stay few, and a few more reads
fail.
"""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any
from unittest import mock

from penstock.client.consumer.consume_stream import LeaderConsumeStream
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.replication import fetcher, source
from penstock.node.partitions.replication.fetcher import ReplicaFetcher
from penstock.storage import StorageError
from tests.simulation.cluster.machine import SimPlatform

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

SLOTS = (6, 8, 12)
"""Of one stream. A node follows fewer partitions than that."""
FAILED_READS = (0.3, 0.7)
HEALED_FAILURES = 2
"""So many reads may fail after healing, when no further record wakes what waits."""
WRITE_S = (0.0, 0.05, 0.3)
"""How long a follower's message may take to be written. What it says meanwhile goes into one message."""
BROKEN_CALLS = (0.0, 0.2)
PROBE_S = (0.5, 3.0)


class Frailty:
    """How frail one world is."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng: random.Random = world.scheduler.rng("frailty")
        self.slots = self._rng.choice(SLOTS)
        self._failed_reads = self._rng.choice(FAILED_READS)
        self._healed_failures_left = HEALED_FAILURES
        self._broken_calls = self._rng.choice(BROKEN_CALLS)
        self.write_s = self._rng.choice(WRITE_S)
        self.probe_s = self._rng.choice(PROBE_S)

    async def linger(self, most_s: float) -> None:
        """Let up to so much time pass."""
        if most_s and not self._world.is_healed:
            await asyncio.sleep(self._rng.uniform(0.0, most_s))

    def fails_read(self) -> bool:
        """Draw whether a read of the store fails."""
        if not self._healed_failures_left or self._rng.random() >= self._failed_reads:
            return False
        self._healed_failures_left -= self._world.is_healed
        return True

    def breaks_call(self) -> bool:
        """Draw whether a consumer's call breaks with a request."""
        return not self._world.is_healed and self._rng.random() < self._broken_calls


class _SlowCall:
    """The side of a call that a follower writes to."""

    def __init__(self, call: Any, frailty: Frailty) -> None:
        self._call, self._frailty = call, frailty

    async def write(self, message: object) -> None:
        await self._call.write(message)
        await self._frailty.linger(self._frailty.write_s)


class _BreakingCall:
    """A consumer's call, which may break with any request."""

    def __init__(self, call: Any, frailty: Frailty) -> None:
        self._call, self._frailty = call, frailty

    async def write(self, message: object) -> None:
        if self._frailty.breaks_call():
            self._call.cancel()
        await self._call.write(message)

    def __aiter__(self) -> Any:
        return aiter(self._call)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)


@contextlib.contextmanager
def in_place(world: World) -> Iterator[None]:
    """While this lasts, the nodes of the world are frail."""
    frailty, facts = Frailty(world), world.checks.facts
    read, write, refuses = ReplicaManager.read_for_follower, ReplicaFetcher._write, SimPlatform.refuses
    serve = LeaderConsumeStream._serve

    async def read_or_fail(*arguments: Any) -> Any:
        batches = await read(*arguments)
        if frailty.fails_read():
            facts["failed reads"] = facts.get("failed reads", 0) + 1
            raise StorageError("the read has failed")
        return batches

    async def write_slowly(link: ReplicaFetcher, call: Any) -> None:
        await write(link, _SlowCall(call, frailty))

    async def refuses_late(*arguments: Any) -> bool:
        refused = await refuses(*arguments)
        await frailty.linger(frailty.probe_s if refused else 0.0)
        return refused

    async def serve_frailly(stream: LeaderConsumeStream, session: Any) -> Any:
        session.call = _BreakingCall(session.call, frailty)
        return await serve(stream, session)

    with (
        mock.patch.object(LeaderConsumeStream, "_serve", serve_frailly),
        mock.patch.object(fetcher, "SLOTS_PER_STREAM", frailty.slots),
        mock.patch.object(source, "SLOTS_PER_STREAM", frailty.slots),
        mock.patch.object(ReplicaManager, "read_for_follower", read_or_fail),
        mock.patch.object(ReplicaFetcher, "_write", write_slowly),
        mock.patch.object(SimPlatform, "refuses", refuses_late),
    ):
        yield

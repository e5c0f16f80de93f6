"""The leader's side of seeds in one stream: they are read in a thread and sent in portions, as credit allows (rule 14).

Invariant: the order to start anew follows only portions that were all read in one leadership, for one log start. To the
replica cores it is just an order that takes its time (rule 43).
"""

import asyncio
from typing import Protocol

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.replication.wire import SEED_CREDIT, add_producers, seed_message
from penstock.storage import Log, SeedPortion
from penstock.storage.types import LOWEST_PRODUCER_ID

PORTION_PRODUCERS = 1_024
"""So many are read, encoded, decoded and stored at a time."""


class Stream(Protocol):
    """The stream to the follower (see `source`)."""

    @property
    def outbox(self) -> pb.ReplicateResponse:
        """What waits to be sent."""
        ...

    def wake(self) -> None:
        """There is something to send."""
        ...


class SeedReader(Protocol):
    """The node."""

    async def read_seed(self, log: Log, first_id: int, limit: int) -> SeedPortion:
        """Read a portion of a seed without blocking the event loop."""
        ...


class Seeding:
    """The seeds of a stream take turns, portion by portion."""

    def __init__(self, stream: Stream, reader: SeedReader, credit: int) -> None:
        """`credit`: of the follower's first message; 0: it takes no portions."""
        self._stream = stream
        self._reader = reader
        self._takes_portions = credit > 0
        self._credit = asyncio.Semaphore(min(credit, SEED_CREDIT) or 1)

    def grant(self, credit: int) -> None:
        """The follower has processed so many portions."""
        for _ in range(min(credit, 2 * SEED_CREDIT)):  # those of its former stream may be among them
            self._credit.release()

    async def send(self, replica: ReplicaShell, leader: LeaderCore, log: Log, slot: int) -> None:
        """Put a seed into the outbox, unless it is outdated before it is complete. Raises StorageError.

        `leader`: the leadership that has ordered the seed. The caller must end the session, before it awaits anything.
        """
        order = pb.PartitionSeed()
        start: int | None = None
        next_id: int | None = LOWEST_PRODUCER_ID
        while next_id is not None:
            seed, next_id = await self._next_portion(log, next_id)
            if replica.leading().leader is not leader or start not in {None, seed.start_offset}:
                self._credit.release()
                return
            start = seed.start_offset
            if self._takes_portions and seed.producers:
                add_producers(self._stream.outbox.seed_portions.add(slot=slot), seed.producers)
                order.portions += 1
                self._stream.wake()
            else:
                add_producers(order, seed.producers)
                self._credit.release()
        order.MergeFrom(seed_message(slot, seed._replace(producers=())))
        self._stream.outbox.seeds.append(order)

    async def _next_portion(self, log: Log, first_id: int) -> SeedPortion:
        """Take credit for a portion, and read it."""
        await self._credit.acquire()
        try:
            return await self._reader.read_seed(log, first_id, PORTION_PRODUCERS)
        except BaseException:
            self._credit.release()
            raise

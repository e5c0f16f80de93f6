"""Runs the members of one consumer group (a "crew") in a chaos run. They join, leave, are killed or frozen, or stall.

A `Slot` runs one member process at a time, a `Life` is one such process, and the `Nursery` forks them.

One of these events happens at a time, drawn from the seed, about every `every_s`. A frozen static member may get a
twin, as if an operator had believed it dead: another process with the same instance_id. When the frozen one is resumed,
both exist for a while, and then it leaves. When the workload stops and nobody writes any more (`common.settled`), all
slots are filled, and the group must read and commit everything: it is "drained". The history records whether it did, or
made no progress for DRAIN_BOUND_S. Then all members leave, and the coordinator is asked for the committed offsets.
"""

import asyncio
from collections.abc import Mapping

from penstock.chaos.workload.group_ends import GroupEnds, Unread
from penstock.chaos.workload.lives import Life, Nursery
from penstock.chaos.workload.options import Access, Members
from penstock.chaos.workload.process import Common, Process
from penstock.chaos.workload.slots import Slot

DRAIN_BOUND_S = 60.0
"""In a healthy cluster, a partition that is not read to its end makes progress within this time. It is longer than a
session timeout and a rebalance together."""
DRAIN_PATIENCE_S = 300.0
"""If a group makes progress but is not done by then, it is too slow for the load, which proves nothing."""
DRAIN_POLL_S = 0.25
TWINS_S = 5.0
"""How long a resumed member stays while its twin runs."""
LEAVE_PATIENCE_S = 20.0
"""A member that has not left after this is killed."""


class Crew(Process):
    """The members of one consumer group, and the disturbances that are applied to them."""

    def __init__(self, common: Common, hosts: Mapping[str, Access], options: Members) -> None:
        host, access = next(iter(hosts.items()))
        super().__init__(common, host, f"{options.group}-crew", 1, access)
        self._options = options
        usable_hosts = [
            (host, access) for host, access in hosts.items() if (access.kafka if options.kafka else access.bootstrap)
        ]
        self._slots = [Slot(common, *_host_of(usable_hosts, index), options) for index in range(options.count)]
        if options.moves_to:  # members copy records to this topic, so it must be read at the end of the run
            for partition in common.partitions((options.moves_to,)):
                common.wrote(partition)
        self._nursery = Nursery(options.program)
        self._thaws: set[asyncio.Task[None]] = set()
        self._replaced: list[Life] = []
        """Frozen members that have a twin."""

    async def open(self) -> None:
        """Start the first members. The caller must call `close`."""
        await self._nursery.open()
        await asyncio.gather(*(slot.join(self._nursery) for slot in self._slots[: self._options.at_first]))

    async def close(self) -> None:
        """End all members that are left."""
        for thaw in self._thaws:
            thaw.cancel()
        await self._nursery.close()

    async def run(self) -> None:
        """See Process. At the end it drains the group if the cluster is healthy."""
        await self._live()
        await self.common.settled.wait()
        await self._resume_all()
        if self.common.is_sound:
            await self._drain()
        await self._leave()
        if self.common.is_sound:
            await self._ends().note_committed(self)

    async def _live(self) -> None:
        every_s = self._options.every_s
        while await self.pause(self.rng.uniform(0.5, 1.5) * every_s if every_s else 1.0):
            if every_s:
                await self._disturb(self.rng.choice(self._slots))

    async def _disturb(self, slot: Slot) -> None:
        """Apply a random disturbance to the slot's member, or start a new member."""
        weights = self._options.upsets
        disturbance = self.rng.choices(list(weights), list(weights.values()))[0]
        seconds = self.rng.uniform(*self._options.freeze_s)
        stall_s, how = self.rng.uniform(*self._options.stall_s), self.rng.choice(self._options.stalls)
        life = slot.life
        if life is None or life.is_over:
            await slot.join(self._nursery)
        elif life.is_frozen:
            if slot.is_static:
                self._replaced.append(life)
                await slot.join(self._nursery)
        elif disturbance == "leave":
            life.leave()
        elif disturbance == "kill":
            life.kill()
        elif disturbance == "stall":
            life.stall(how, stall_s)
        else:
            life.freeze()
            self._thaws.add(asyncio.create_task(self._thaw(slot, seconds)))

    async def _thaw(self, slot: Slot, seconds: float) -> None:
        life = slot.life
        await self.pause(seconds)
        if life is None:
            return
        life.thaw()
        if life in self._replaced:
            await self.pause(TWINS_S)
            life.leave()

    async def _resume_all(self) -> None:
        """Resume frozen members and fill all slots."""
        await asyncio.gather(*self._thaws)
        for slot in self._slots:
            if slot.is_alive and slot.life is not None and slot.life.is_frozen:
                slot.life.thaw()
        await self._fill()

    async def _fill(self) -> None:
        await asyncio.gather(*(slot.join(self._nursery) for slot in self._slots if not slot.is_alive))

    async def _drain(self) -> None:
        """Wait until the group has committed everything or makes no progress. Record which."""
        for slot in self._slots:
            slot.hurry()  # slow handlers must not cause a backlog
        ends, pace = self._ends(), Pace(self.recorder.now(), in_turns=bool(self._options.kafka))
        while pace.goes_on(await ends.unread(), self.recorder.now()):
            await asyncio.sleep(DRAIN_POLL_S)
            await self._fill()  # members that were told to leave have left
        if pace.is_too_slow:
            self.common.fault(f"group {self._options.group} is still reading, but not done in time: {pace.unread}")
            return
        waited_s = round(pace.waited_s, 3)
        fields = {"group": self._options.group, "waited_s": waited_s, "unread": pace.unread or []}
        self.recorder.note("runner", "group_drained", drained=pace.unread == [], **fields)

    async def _leave(self) -> None:
        lives = self._replaced + [slot.life for slot in self._slots if slot.life is not None]
        for life in lives:
            life.leave()
        await asyncio.wait([asyncio.ensure_future(life.ended()) for life in lives], timeout=LEAVE_PATIENCE_S)
        for life in lives:
            life.kill()
        await asyncio.gather(*(life.ended() for life in lives))

    def _ends(self) -> GroupEnds:
        topics = [self.common.topic(name) for name in self._options.topics]
        return GroupEnds(self.access, self._options.group, topics)


class Pace:
    """Tracks whether a group makes progress towards the end. Pure."""

    def __init__(self, since: float, *, in_turns: bool = False) -> None:
        """With `in_turns`, members may read one partition before the next, as Kafka's clients do with a backlog."""
        self._in_turns = in_turns
        self.unread: Unread | None = None
        self.waited_s = 0.0
        """The time since the wait began. If the group has stalled: how long it has made no progress."""
        self.is_too_slow = False
        self._since = since
        self._moved: dict[tuple[str, int], tuple[int, float]] = {}
        """The committed offset of each partition, and the time at which it last changed."""

    def goes_on(self, unread: Unread | None, now: float) -> bool:
        """Update with what is unread, or None if unknown. Return False if the group is done, stalled or too slow."""
        self.unread = unread
        self.waited_s = now - self._since
        if unread == []:
            return False
        for topic, partition, committed, _ in unread or []:
            previous, _ = self._moved.get((topic, partition), (-1, self._since))
            if previous != committed:
                since = self._since if previous < 0 else now
                self._moved[topic, partition] = committed, since
        # If it is not known what is unread, a dummy partition without progress stands in.
        unfinished = {(topic, partition) for topic, partition, *_ in unread or []} or {("", 0)}
        stuck_since = min(self._moved.get(one, (0, self._since))[1] for one in unfinished)
        if self._in_turns:  # progress of any partition counts for all
            stuck_since = max((since for _, since in self._moved.values()), default=stuck_since)
        self.is_too_slow = now - self._since >= DRAIN_PATIENCE_S
        if now - stuck_since >= DRAIN_BOUND_S:
            self.is_too_slow, self.waited_s = False, now - stuck_since
            return False
        return not self.is_too_slow


def _host_of(hosts: list[tuple[str, Access]], index: int) -> tuple[str, int, Access]:
    host, access = hosts[index % len(hosts)]
    return host, index + 1, access

"""A cluster in which programs run once or repeatedly, with days between. Real nodes and real consumers.

The seed says which limit is met, if any, how many coordinators there are, and which node fails or has a wrong clock.
Days pass while all nodes are down, so each judgement comes from what was stored. The oracle knows only what the
programs did.
"""

import asyncio
import contextlib
from dataclasses import dataclass, replace
from unittest import mock

from penstock.client import Consumer
from penstock.node.coordinators.group import coordinator, eviction
from penstock.node.requests import group_eviction
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata import apply_groups
from penstock.v1 import group_service_pb2 as pb
from penstock.v1 import quota_service_pb2, topic_service_pb2
from tests.simulation.finishing import TOPIC, ScriptedWorld
from tests.violation import Violation

DAY_S = 86_400
TEAM, QUOTA, LIMIT = "ads.", 14, 22
"""The programs come to fill both."""
NEAR = (None, TEAM, "")
"""By seed: no limit is reached, the team's quota, or the cluster's limit."""
CHECK_MS, SETTLE_S = 300, 2.0
NEWCOMERS = 4


@dataclass
class Program:
    """What a program has done with its group."""

    offset: int = 0
    runs: int = 0
    last_day: int = 0


class Course:
    """The steps of a world, and its oracle."""

    def __init__(self, script, seed):
        self.s, self.world, self.rng = script, script.world, script.world.scheduler.rng(f"idle {seed}")
        self.near = NEAR[seed % len(NEAR)]
        self.day = 0
        self.programs: dict[str, Program] = {}

    async def run(self):
        try:
            await self.steps()
        except Violation as violation:
            self.world.fail(violation)

    async def steps(self):
        s = self.s
        await s.create(records=50)
        if self.near == TEAM:
            await s.caller.insist(quota_service_pb2.AlterPrefixQuotaRequest(prefix=TEAM, put={"groups": QUOTA}))
        # These are idle longest, so a wrong judgement takes them first.
        await self.each(self.consume, "ads.twice", "ads.nothing-new", "shop.twice", "shop.monthly")
        await self.each(self.commit, "ads.assigns", "ads.renamed")
        await self.restore("ads.restored")
        await self.pass_days(1)
        await self.lose_a_coordinator()
        await asyncio.gather(
            self.each(self.consume, "ads.twice", "shop.twice", "ads.renamed"), self.consume("ads.nothing-new", 0)
        )
        await self.pass_days(1)
        await self.commit("ads.assigns")
        await self.each(self.consume, *(f"ads.run-{number}" for number in range(3)))
        await self.pass_days(1)
        await self.each(self.commit, *(f"ads.run-{number}" for number in range(3, 9)))
        await self.each(self.commit, *(f"shop.run-{number}" for number in range(6)))
        await self.set_a_clock_ahead()
        await self.pass_days(4)
        await self.pass_days(self.rng.choice((3, 30, 400)))
        await self.each(self.consume, *self.programs)

    # ---- programs

    async def each(self, program, *names):
        await asyncio.gather(*map(program, names))

    def note_run(self, name):
        program = self.programs.setdefault(name, Program())
        program.runs, program.last_day = program.runs + 1, self.day
        return program

    async def consume(self, name, count=2):
        """Join, read some records, commit and leave."""
        program = self.note_run(name)
        consumer = Consumer(self.s.site.bootstrap, group=name, topics=[TOPIC], start="earliest", auto_commit=False)
        consumer._dependencies = self.s.dependencies()
        async with consumer:
            for _ in range(max(count, 1)):
                while not (records := await consumer.poll(1, timeout=1)):
                    pass
                if records[0].offset != program.offset:
                    raise Violation(f"OffsetsStay: {name} begins at {records[0].offset}, not {program.offset}")
                if count:
                    program.offset += 1
                    await consumer.commit()

    async def commit(self, name, topic=TOPIC, step=1):
        """Commit without joining."""
        program = self.note_run(name)
        program.offset += step
        offsets = [{"topic_id": self.s.topic(topic).topic_id, "offset": program.offset}]
        await self.s.caller.insist(pb.CommitOffsetsRequest(group_id=name, offsets=offsets))

    async def restore(self, name):
        """Commit as a restore does. The group has run in the former cluster."""
        await self.s.caller.insist(topic_service_pb2.CreateTopicRequest(name="restored", config={"restoring": "b"}))
        self.note_run(name)
        await self.commit(name, "restored", step=0)
        await self.s.caller.insist(topic_service_pb2.AlterTopicRequest(name="restored", reset=["restoring"]))

    # ---- faults and time

    async def lose_a_coordinator(self):
        machine = self.world.machines[self.rng.choice(self.s.topic("__offsets").partitions).leader]
        self.world.lose(machine, silently=False)
        await self.s.until(lambda: all(one.leader != machine.node_id for one in self.s.topic("__offsets").partitions))
        self.world.start(machine)

    async def set_a_clock_ahead(self):
        machine = self.world.machines[self.rng.choice(self.s.topic("__offsets").partitions).leader]
        self.world.time.jump(machine, 60 * DAY_S)
        await self.judge()
        self.world.time.jump(machine, 0)

    async def pass_days(self, days):
        machines = self.world.machines.values()
        for machine in machines:
            self.world.lose(machine, silently=False)
        self.world.time.asleep_s += days * DAY_S
        self.day += days
        for machine in machines:
            self.world.start(machine)
        await self.s.until(lambda: all(machine.is_serving for machine in machines))
        await self.judge()

    # ---- the oracle

    async def stored(self, name):
        found = await self.s.caller.find(pb.FetchOffsetsRequest(group_id=name), Reason.UNKNOWN_GROUP)
        return [one.committed.offset for one in found.offsets] if found else []

    def may_go(self, name):
        program = self.programs[name]
        is_near = self.near is not None and name.startswith(self.near)
        return is_near and program.runs == 1 and self.day - program.last_day >= 7

    async def judge(self):
        """No group goes by itself, even at a limit. Then new ones come, for which the idlest are evicted."""
        await asyncio.gather(*map(self.stored, self.programs))  # all coordinators serve
        await asyncio.sleep(SETTLE_S)
        if lost := await self.gone():
            raise Violation(f"OffsetsStay: on day {self.day}, {lost} have lost their offsets with no new group")
        if len(self.programs) < LIMIT:
            return
        removable = list(filter(self.may_go, self.programs))
        admitted = sum(await asyncio.gather(*(self.arrive(f"ads.new-{self.day}-{at}") for at in range(NEWCOMERS))))
        await asyncio.sleep(SETTLE_S)
        gone = await self.gone()
        if lost := [name for name in gone if name not in removable]:
            raise Violation(f"OffsetsStay: on day {self.day}, {lost} have lost their offsets")
        self.judge_evictions(removable, gone, admitted)
        machines = self.world.machines.values()
        warnings = [one for machine in machines for one in machine.broker.parts.groups.costly_conditions()]
        if self.near == "" and not admitted and not any(one.reason == "LIMIT_REACHED" for one in warnings):
            raise Violation(f"RefusalsAreReported: on day {self.day}, health does not tell that groups were refused")
        removals = (one for one in warnings if one.reason == "GROUPS_REMOVED")
        if (reported := sum(int(one.details["count"]) for one in removals)) != len(gone):
            raise Violation(f"RemovalsAreReported: {len(gone)} groups are gone, and health tells of {reported}")
        for name in gone:
            del self.programs[name]

    async def gone(self):
        found = zip(self.programs, await asyncio.gather(*map(self.stored, self.programs)), strict=True)
        return [name for name, offsets in found if offsets != [self.programs[name].offset]]

    async def arrive(self, name):
        """Commit for a new group, and return whether it was admitted."""
        offsets = [{"topic_id": self.s.topic(TOPIC).topic_id, "offset": 1}]
        try:
            await self.s.caller.call(pb.CommitOffsetsRequest(group_id=name, offsets=offsets), 20.0)
        except PenstockError as error:
            if error.reason is not Reason.GROUP_FULL:
                raise
            return False
        self.note_run(name).offset = 1
        return True

    def judge_evictions(self, removable, gone, admitted):
        if admitted < (NEWCOMERS if self.near is None else min(NEWCOMERS, len(removable))):
            raise Violation(
                f"IdleGroupsAreEvicted: on day {self.day}, {admitted} new groups have come beside {removable}"
            )
        if len(gone) > admitted:
            raise Violation(f"OnlyTheExcess: {gone} are gone for {admitted} new groups")
        for name in gone:
            spared = (other for other in removable if other not in gone)
            if older := [other for other in spared if self.programs[other].last_day < self.programs[name].last_day]:
                raise Violation(f"OldestFirst: {name} is gone before {older}")


def failure_of(seed):
    """Run the world of a seed, and return how it has failed, or None."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch.object(eviction, "CHECK_MS", CHECK_MS))
        stack.enter_context(mock.patch.object(coordinator, "EXPIRY_MAX_MS", CHECK_MS))
        if NEAR[seed % len(NEAR)] == "":
            for module in eviction, group_eviction, apply_groups:
                stack.enter_context(mock.patch.object(module, "MAX_GROUPS", LIMIT))
        world = ScriptedWorld(lambda script: Course(script, seed).run())
        world.options = replace(world.options, offsets_partitions=1 + seed // len(NEAR) % 4)
        return world.run().failure


async def burst(script):
    """Members of many new groups come at once, and all wait for idle ones to be evicted."""
    course = Course(script, NEAR.index(TEAM))
    await script.create(records=50)
    await script.caller.insist(quota_service_pb2.AlterPrefixQuotaRequest(prefix=TEAM, put={"groups": 10}))
    await course.each(course.commit, *(f"ads.old-{number}" for number in range(7)))
    await course.pass_days(9)
    await course.each(course.consume, *(f"ads.new-{number}" for number in range(9)))

"""Worlds in which partitions move while disks are full (rule 122). The seed chooses the scene and all orders.

All partitions are on the nodes 1 to 3 when disks fill. Then they are moved, and the disks stay full until the healing,
or until their node has deleted a log.
"""

import random
from enum import Enum, auto

from penstock.internal.v1 import controller_pb2
from penstock.protocol.errors import PenstockError
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options
from tests.simulation.cluster.world import World
from tests.violation import Violation

OLD, NEW = (1, 2, 3), 4
FILL_S = WARM_UP_S + 2.0
MOVE_S = FILL_S + 2.5
BOUND_S = 8.0
"""The moves end within this time, and the full nodes delete what they have given away."""


class Scene(Enum):
    """Which disks are full, and what moves. The moves of the last two must wait for room."""

    ALL_FULL = auto()
    """Each partition gives any replica to the new node."""
    DRAIN = auto()
    """All are full, and the same node gives all its replicas."""
    ONE_FULL = auto()
    """Each partition gives any replica to the new node."""
    UNSTEADY = auto()
    """All are full, and nodes are killed amid the moves, which may then wait for room."""
    NEW_IS_FULL = auto()
    """Each partition gives any replica to the new node, which is the only full one."""
    FEWER_REPLICAS = auto()
    """One is full. The partitions are on all four nodes, and give up a replica that is in sync."""


class FillingFaults(Faults):
    def _gather(self, machine, _):
        self._world.move(machine, lambda _: (*OLD, NEW) if self._world.scene is Scene.FEWER_REPLICAS else OLD)

    def _fill(self, machine, _):
        machine.disk.full = True
        self._world.watch_room(machine, len(machine.broker.replicas.logs()))

    def _regain_reserve(self, machine, _):
        machine.disk.has_reserve = True

    def _give_away(self, machine, _):
        self._world.move(machine, self._world.target)

    def _expect_moved(self, *_):
        self._world.expect_moved()


class FullNodes(Part):
    faults_type = FillingFaults

    def __init__(self, seed):
        self.scene = list(Scene)[seed % len(Scene)]
        self._rng = rng = random.Random(f"{seed} filling")
        self._full = rng.sample(OLD, len(OLD))
        """In the order in which they fill."""
        if self.scene in {Scene.ONE_FULL, Scene.FEWER_REPLICAS, Scene.NEW_IS_FULL}:
            self._full = [NEW] if self.scene is Scene.NEW_IS_FULL else self._full[:1]
        self._gets_room = self.scene not in {Scene.DRAIN, Scene.NEW_IS_FULL} and rng.random() < 0.5

    def draw_plan(self):
        rng = self._rng
        plan = [Action(WARM_UP_S + 0.3, "gather", NEW)]
        plan += [Action(FILL_S + turn * rng.choice((0.0, 0.6)), "fill", node) for turn, node in enumerate(self._full)]
        plan.append(Action(MOVE_S, "give_away", NEW))
        if self.scene is Scene.UNSTEADY:
            times = (MOVE_S + rng.uniform(0.0, limit) for limit in (0.05, 0.5, 5.0))
            plan += [Action(time, "bounce", rng.choice((*OLD, NEW)), value=rng.random()) for time in times]
        elif self.scene in {Scene.NEW_IS_FULL, Scene.FEWER_REPLICAS}:
            plan.append(Action(MOVE_S + 2.0, "heal", NEW))
        else:
            plan.append(Action(MOVE_S + BOUND_S, "expect_moved", NEW))
        return tuple(sorted(plan, key=lambda action: action.time))

    def target(self, info):
        if self.scene is Scene.FEWER_REPLICAS:
            leaving = self._rng.choice([node for node in info.replicas if node not in self._full])
            return [node for node in info.replicas if node != leaving]
        leaving = self._full[-1] if self.scene is Scene.DRAIN else self._rng.choice(OLD)
        return [NEW if node == leaving else node for node in info.replicas]

    def move(self, machine, target_of):
        """Ask for other replicas of each partition that has at least three."""
        request = controller_pb2.ReassignPartitionsRequest()
        for key in sorted(self.checks.partitions()):
            if len((info := self.checks.partition(key)).replicas) >= len(OLD):
                request.targets.add(topic_id=key.topic_id, partition=key.partition, replicas=target_of(info))

        async def ask():
            try:
                answer = await machine.broker.controller_client.reassign_partitions(request, 2.0)
            except PenstockError as error:
                self.trace("reassign", error.reason.name)
            else:
                self.trace("reassign", [change.refusal for change in answer.changes])

        machine.process.loop.run(lambda: machine.process.loop.create_task(ask()))

    def watch_room(self, machine, logs):
        if machine.broker is not None and len(machine.broker.replicas.logs()) < logs and self._gets_room:
            machine.disk.full = False
        elif machine.disk.full:
            self.scheduler.after(0.1, self.watch_room, machine, logs)

    def expect_moved(self):
        partitions = {key: self.checks.partition(key) for key in self.checks.partitions()}
        if waiting := [info for info in partitions.values() if info.target]:
            self.fail(Violation(f"liveness: moves off full nodes have not ended after {BOUND_S} s: {waiting}"))
        self.checks.count("moves off full nodes have ended")
        for node, machine in self.machines.items():
            logs = machine.broker.replicas.logs() if node in self.checks.image.nodes and machine.disk.full else ()
            if kept := [log.key for log in logs if log.state.size_bytes and node not in partitions[log.key].replicas]:
                self.fail(Violation(f"liveness: node {node} is full, and keeps {kept}, which have moved away"))


class LateReserves(FullNodes):
    """All are full. The moves need the first, which is behind and in no ELR. Reserves come once the new node is in."""

    def __init__(self, seed):
        super().__init__(seed * len(Scene) + list(Scene).index(Scene.DRAIN))

    def target(self, info):
        return [NEW, self._full[0]]

    def draw_plan(self):
        plan = [Action(WARM_UP_S + 0.3, "gather", NEW)]
        plan += [Action(FILL_S + 0.6 * turn, "fill", node) for turn, node in enumerate(self._full)]
        plan.append(Action(MOVE_S, "give_away", NEW))
        plan += [Action(MOVE_S + 2.0, "regain_reserve", node) for node in reversed(self._full)]
        return (*plan, Action(MOVE_S + BOUND_S, "expect_moved", NEW))


def with_full_nodes(seed: int, *, record: bool = False, part_type=FullNodes) -> World:
    """Return the world of a seed."""
    part = part_type(seed)
    options = Options(nodes=NEW, partitions=3, records_per_s=12.0)
    return World(seed, part.draw_plan(), options=options, parts=[part], record=record)

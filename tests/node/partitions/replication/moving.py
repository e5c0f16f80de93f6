"""Worlds whose log start moves and whose logs are compacted, among everything else that happens in a replication world.

Half of them are *busy*: start and compaction never rest, and one replica with a slow link loses its disk again and
again, so that it is always being filled. From FIRST_DAMAGED on, half of either kind also have damaged logs.
"""

from penstock.raft.metadata.image import NO_LEADER
from tests.node.partitions.replication.schedule import FROM_TRACES, STEPS, Chance, Draw, begin, flag, traces, walk
from tests.node.partitions.replication.steps import Step, do
from tests.node.partitions.replication.world import NODES, PRODUCERS, Limits, World

ENDS = (flag("settle", idle=True), Step("settle"))
"""How every run ends: all replicas become equal though nobody writes; then there is progress."""
NEAR = 4
"""So far does a log start move, or a compaction in one step; or three times as far."""
FIRST_DAMAGED = 1_000
"""Mutants are searched for in the seeds below."""


def new_limits(seed: int) -> Limits:
    """What the world of this seed may have."""
    return Limits(crashes=12, wipes=8, failures=10, records=40) if is_busy(seed) else Limits(failures=10, records=20)


def is_busy(seed: int) -> bool:
    return seed % 2 == 1


def is_damaged(seed: int) -> bool:
    return seed >= FIRST_DAMAGED and seed % 16 >= 8


class MovingChance(Chance):
    """What removes records, among everything else."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.is_damaged = is_damaged(seed)
        self.is_rarely_repaired = self.is_damaged and seed % 16 >= 12
        """Then no leader compacts, and one is repaired only while a replica is being filled."""

    def _fail(self, world: World) -> Step | None:
        node = self.node()
        log_writes = [i for i, write in enumerate(world.nodes[node].disk.queue) if write.kind != "mark"]
        return flag("flush", node, fail=self.rng.choice(log_writes)) if log_writes else None

    def rates(self) -> list[tuple[Draw, float]]:
        rng = self.rng
        return [*super().rates(), *self.removals(rng.choice((0.1, 0.5, 2.0)), rng.choice((0.0, 0.3, 1.0)))]

    def removals(self, start: float, compaction: float) -> list[tuple[Draw, float]]:
        return [
            (self._trim, start),
            (self._one("confirm"), start),
            (self._compact, compaction),
            (self._rewrite, compaction / 4),
            (self._two("read"), 0.5),
            (self._two("merge"), 0.5),
            (self._fail, self.rng.choice((0.0, 0.1, 0.5))),
            *(self.damages() if self.is_damaged else ()),
        ]

    def damages(self) -> list[tuple[Draw, float]]:
        return [
            (self._repair, self.rng.choice((0.3, 1.0, 3.0))),
            (self._one("reseed"), self.rng.choice((0.0, 0.05, 0.3))),
            (self._one("disconnect"), self.rng.choice((0.0, 0.05, 0.3))),
        ]

    def _repair(self, world: World) -> Step | None:
        """Mostly from the log start on, as when a log takes over those of one that is compacted further."""
        node, source = self.rng.sample(NODES, 2)
        disk = world.nodes[node].disk
        ends = [len(other.disk.entries) for other in world.nodes.values()]
        is_due = 0 < min(ends) < world.nodes[source].disk.tombstones_below  # a replica is being filled
        if self.is_rarely_repaired and not is_due:
            return None
        start = disk.log_start_offset + self.rng.choice((0, 0, self.rng.randrange(3 * NEAR)))
        if start >= disk.high_watermark:
            return None
        return Step("repair", (node, source, start, self.rng.randint(start + 1, disk.high_watermark)))

    def _trim(self, world: World) -> Step | None:
        """Some records at the start, or nearly all."""
        leaders = [node for node in world.nodes.values() if node.core is not None and node.core.leader is not None]
        if not leaders:
            return None
        node = self.rng.choice(leaders)
        log, width = node.up().log, self.rng.randint(1, NEAR)
        start = log.log_start_offset + width if self.rng.random() < 0.7 else log.high_watermark + 1 - width
        return Step("trim", (node.id, start)) if 0 < start <= log.high_watermark else None

    def _compact(self, world: World) -> Step | None:
        """Mostly where tombstones can go."""
        node = self.node()
        if self.is_rarely_repaired and node == world.info.leader:
            return None
        core = world.nodes[node].core
        is_due = core is not None and core.passed_offset >= core.log.tombstones_below + NEAR
        return Step("compact", (node,)) if is_due or self.rng.random() < 0.1 else None

    def _rewrite(self, world: World) -> Step | None:
        plans = {node.id: node.compaction for node in world.nodes.values() if node.compaction is not None}
        if not plans:
            return None
        node = self.rng.choice(list(plans))
        width = self.rng.choice((1, NEAR, 3 * NEAR))
        return Step("rewrite", (node, min(plans[node].at + width, len(plans[node].entries))))


class BusyChance(MovingChance):
    """Few faults, but no rest."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.late = self.node()
        """This node is always being filled."""
        self.speed = self.rng.choice((0.2, 0.5, 1.0))
        """How fast its messages arrive, and those to it."""

    def rates(self) -> list[tuple[Draw, float]]:
        one, rng = self._one, self.rng
        trouble = rng.choice((0.0, 0.01, 0.03, 0.1))
        return [
            (self._produce, 0.7),
            (one("flush"), 3.0),
            (one("outcomes"), 3.0),
            (self._push, 5.0),
            (self._deliver, 8.0),
            (self._lose, 0.3),
            (self._open_missing, 1.0),
            (self._apply, 1.0),
            (one("learn"), 1.0),
            (one("tick"), 0.5),
            (self._any_of([Step("wait")]), 0.1),
            (one("start"), 1.0),
            (self._register, 1.0),
            (self._elect_if_due, 1.0),
            (self._begin_again, 3.0),
            (one("open"), trouble),
            (one("crash"), trouble),
            (one("fence"), trouble),
            (one("elect"), trouble),
            *self.removals(*rng.choice(((0.5, 0.0), (0.1, 0.3), (0.0, 1.0), (0.3, 1.0)))),
        ]

    def _produce(self, world: World) -> Step | None:
        producer = self.rng.choice(PRODUCERS)
        return None if world.info.leader == NO_LEADER else Step("produce", (world.info.leader, producer))

    def _push(self, _: World) -> Step | None:
        return self._slowly(Step("push", tuple(self.rng.sample(NODES, 2))))

    def _deliver(self, world: World) -> Step | None:
        return self._slowly(super()._deliver(world))

    def _slowly(self, step: Step | None) -> Step | None:
        is_slow = step is not None and self.late in step.args and self.rng.random() > self.speed
        return None if is_slow else step

    def _begin_again(self, world: World) -> Step | None:
        """The late node loses its disk when it is in sync and a compaction relies on what it has. Then it hurries."""
        node = world.nodes[self.late]
        if node.core is None:
            return Step("start" if self.late in world.wiped else "wipe", (self.late,))
        if node.node_epoch == 0 or node.image is not world.image:
            return Step("register" if node.node_epoch == 0 else "learn", (self.late,))
        if node.session is None:
            return Step(self.rng.choice(("flush", "outcomes", "open")), (self.late,))
        plans = [other.compaction for other in world.nodes.values() if other.compaction is not None]
        is_due = any(plan.passed_offset > 0 for plan in plans) or self.rng.random() < 0.05
        if self.is_rarely_repaired:
            is_due = len({other.disk.tombstones_below for other in world.nodes.values() if other is not node}) > 1
        return Step("crash", (self.late,)) if is_due and self.late in world.info.isr else None


def _fill(world: World, rounds: int) -> None:
    for _ in range(rounds):
        for producer in PRODUCERS:
            do(world, Step("produce", (world.info.leader, producer)))
        do(world, Step("exchange", NODES))


def run(world: World, seed: int, count: int = STEPS) -> None:
    """Random steps with every invariant checked after each; then no faults, and progress. Raises Violation.

    In the last of them nobody writes: what is stuck must not be set free by the next record.
    """
    world.limits = new_limits(seed)
    chance = BusyChance(seed) if is_busy(seed) else MovingChance(seed)
    if seed % FROM_TRACES == 0:
        begin(world, chance.rng, traces(removing=True))
    else:
        _fill(world, chance.rng.choice((0, 1, 6)))
    walk(world, chance, 3 * count // 4)
    world.limits.records = world.used.records
    walk(world, chance, count // 4)
    for step in ENDS:
        do(world, step)

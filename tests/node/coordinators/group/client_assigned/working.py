"""The same world with processes that work: they commit, are too busy to join again, and leave when they end.

A request that waits is withdrawn when its connection is closed. Invariants, besides those of `world`:

    O5  no commit is accepted for a partition that another process reads
"""

import random
from collections import Counter
from collections.abc import Callable

from penstock.node.coordinators.group.client_assigned.core import ClassicMemberStatus, JoinOrSyncRefusal
from tests.node.coordinators.group.client_assigned.world import BUSY_MS, HEARTBEAT_MS, REBALANCE_MS, Process, World
from tests.violation import Violation

ALIVE = {ClassicMemberStatus.OK, ClassicMemberStatus.REBALANCING}


class WorkingWorld(World):
    """See the module."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.chance = random.Random(f"{seed} work")
        self.facts: Counter[str] = Counter()

    def _new_process(self, instance_id: str) -> Process:
        return Worker(self, instance_id)

    def end_silent_predecessors(self) -> None:
        """A process has also disconnected if all that a coordinator has seen of it is a former connection (rule 21)."""
        super().end_silent_predecessors()
        for process in self.alive:
            is_gone = process.heard_ms < self.coordinating_since_ms <= process.closed_ms <= self.now
            if is_gone and self.core.is_replaced(process.member_id, process.instance_id):
                process.owns = frozenset()

    def commit(self, process: Process, member_id: str, generation: int, partitions: frozenset[int]) -> None:
        """A commit arrives."""
        verdict = self.core.may_commit(member_id, generation)
        self.facts[f"commit {verdict.value}"] += 1
        readers = [other.member_id for other in self.alive if other is not process and other.owns & partitions]
        if verdict is ClassicMemberStatus.OK and readers:
            raise Violation(f"O5: {member_id} commits in generation {generation} what {readers} read")

    def withdraw(self, member_id: str, answer: Callable[[object], None]) -> None:
        """The connection of a request is closed."""
        if self._waiting.get(member_id) is answer:
            self.facts["withdrawn"] += 1
            del self._waiting[member_id]
            self.core.on_disconnect(member_id, self.now)


class Worker(Process):
    """See the module."""

    world: WorkingWorld
    closed_ms = 0.0
    """When the coordinator learns that its former connection is closed."""
    _busy_until = 0.0
    """Until then it only sends heartbeats."""
    _answered: Callable[[object], None]
    """Takes the answer to its latest request."""

    def kill(self) -> None:
        """Some processes leave, and say so twice."""
        world, member_id, was_alive = self.world, self.member_id, self._is_alive
        super().kill()
        if was_alive and not self.instance_id and world.chance.random() < 0.5:
            for delay_ms in (50, 3_000):
                world.after(delay_ms, lambda: world.perform(world.core, world.core.on_leave(member_id, world.now)))

    def _answer(self, take: Callable[[object], None]) -> Callable[[object], None]:
        self._answered = super()._answer(take)
        return self._answered

    def _close(self) -> None:
        super()._close()
        world, member_id, answer = self.world, self.member_id, self._answered
        self.closed_ms = int(max(self.stuck_until, world.now))
        world.after(self.closed_ms - world.now + 60, lambda: world.withdraw(member_id, answer))

    def _heard(self, output: object) -> None:
        world, chance = self.world, self.world.chance
        verdict = output.verdict if isinstance(output, JoinOrSyncRefusal) else None
        if self.owns and world.now < BUSY_MS:
            commit = (self, self.member_id, self._generation, self.owns)
            world.after(chance.choice((10, 2_000, 20_000)) * chance.random(), lambda: world.commit(*commit))
        if verdict in ALIVE and world.now < self._busy_until:
            self._then(HEARTBEAT_MS, self._beat)
            return
        if verdict is ClassicMemberStatus.OK and world.now < BUSY_MS and chance.random() < 0.01:
            self._become_busy()
        super()._heard(output)

    def _become_busy(self) -> None:
        """It overruns its poll interval, which is the rebalance timeout and began before its last heartbeat."""
        world = self.world
        world.facts["busy"] += 1
        self._busy_until = world.now + 2 * REBALANCE_MS
        generation = self._generation

        def give_up() -> None:
            if self._generation == generation:
                self.owns = frozenset()

        world.after(REBALANCE_MS - HEARTBEAT_MS, give_up)
        world.after(2 * REBALANCE_MS, lambda: self._join() if self._is_alive else None)


def run(seed: int) -> WorkingWorld:
    """Run the world of a seed. Raises Violation."""
    world = WorkingWorld(seed)
    world.run()
    return world

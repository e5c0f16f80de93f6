"""The world of tests/node/partitions/replication, for the runner. Its plan is the list of all steps that are taken."""

import traceback
import zlib
from collections.abc import Callable
from dataclasses import dataclass

from tests.node.partitions.replication import schedule
from tests.node.partitions.replication.steps import Step, do, parse
from tests.node.partitions.replication.world import Limits, World
from tests.violation import Violation

__all__ = ["Result", "from_json", "plan_of", "run", "to_json"]

Plan = tuple[Step, ...]


@dataclass(frozen=True)
class Result:
    """How a world ended. See runner.worlds.Result."""

    seed: int
    hash: int
    failure: str | None
    lines: list[str] | None
    steps: int


class Schedules:
    """Runs one kind of random schedules."""

    def __init__(self, run: Callable[[World, int], None], limits: Callable[[int], Limits], ends: Plan) -> None:
        """`run` takes the steps of a seed. `ends`: its last ones."""
        self._run = run
        self._limits = limits
        self._ends = ends

    def plan_of(self, seed: int) -> Plan:
        """Give the steps that chance chooses, which depend on what came before; so the world is run for it."""
        world = World()
        self._failure_of(world, seed, None)
        return tuple(step for step in world.trace if step not in self._ends)

    def run(self, seed: int, plan: Plan | None = None, *, record: bool = False) -> Result:
        """Run the schedule of a seed, or the steps of a plan as far as they can be done; then go on without faults."""
        world = World(limits=self._limits(seed))
        failure = self._failure_of(world, seed, plan)
        lines = [str(step) for step in world.trace]
        code = zlib.crc32("\n".join([*lines, repr(world.committed)]).encode())
        return Result(seed, code, failure, lines if record else None, len(lines))

    def _failure_of(self, world: World, seed: int, plan: Plan | None) -> str | None:
        try:
            if plan is None:
                self._run(world, seed)
            else:
                for step in (*plan, *self._ends):
                    do(world, step)
        except Violation as violation:
            _, _, text = str(violation).partition(" ")
            return f"{violation.invariant}: {text}"
        except Exception:  # noqa: BLE001  what the product raises is a failure too
            return traceback.format_exc()
        return None


SCHEDULES = Schedules(schedule.run, lambda _: Limits(), (Step("settle"),))
plan_of, run = SCHEDULES.plan_of, SCHEDULES.run


def to_json(plan: Plan) -> list[str]:
    """A plan as it is kept in a file: the words of a trace."""
    return [str(step) for step in plan]


def from_json(data: list[str]) -> Plan:
    """Read a plan."""
    return tuple(parse(text)[0] for text in data)

"""Programs copy a topic in transactions in a whole cluster, while everything fails that can fail.

Copiers are a feature of the worlds `disasters`. This is the profile that has only them, for tests with set seeds.
"""

import random
from dataclasses import replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster import world
from tests.simulation.cluster.plan import Action, Options, from_json, to_json
from tests.simulation.cluster.world import Result

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def options_of(seed: int) -> Options:
    """Draw what the seed's world is like."""
    copiers = random.Random(f"{seed} copiers").choice((1, 2, 2, 3))
    return replace(every_plan.options_of(seed), members=0, cleanup=False, twins=False, copiers=copiers)


def plan_of(seed: int) -> tuple[Action, ...]:
    """Draw the seed's faults."""
    return every_plan.draw(seed, options_of(seed))


def run(seed: int, plan: tuple[Action, ...] | None = None, *, record: bool = False) -> Result:
    """Run a seed's world."""
    return world.run(seed, plan_of(seed) if plan is None else plan, options=options_of(seed), record=record)

"""Whole clusters in which one machine or link is silent for a while, and nothing else happens.

Other worlds allow 25 s for everything to recover. These hold nodes and running clients to the times of the manual.
"""

import random

from tests.simulation.cluster.plan import WARM_UP_S, Action, Options, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.silence.world import KINDS, SilentWorld, lasts_s

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def options_of(seed: int) -> Options:
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} silence options")
    return Options(partitions=3, producers=0, real_transport=rng.random() < 0.5)


def plan_of(seed: int) -> tuple[Action, ...]:
    """Draw the seed's fault. The kinds take turns."""
    rng, kind = random.Random(f"{seed} silence plan"), KINDS[seed % len(KINDS)]
    time, value = round(WARM_UP_S + rng.uniform(1.0, 3.0), 4), round(rng.random(), 4)
    return Action(time, kind, rng.randrange(3) + 1, value=value), Action(round(time + lasts_s(kind, value), 4), "heal")


def run(seed: int, plan: tuple[Action, ...] | None = None, *, record: bool = False) -> Result:
    """Run a seed's world."""
    return SilentWorld(seed, plan_of(seed) if plan is None else plan, options_of(seed), record=record).run()

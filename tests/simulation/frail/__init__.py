"""Busy worlds in which the streams between nodes are frail (see `tests.simulation.cluster.frailty`).

Nodes also have little memory for recent batches, and followers give little credit. So what takes a million sessions,
a disk error or many megabytes in other worlds happens here several times in each.
"""

import random
from dataclasses import replace

from tests.simulation.busy import plan as busy
from tests.simulation.cluster import world
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options, from_json, to_json
from tests.simulation.cluster.world import Result

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]

QUICK = 0.2
"""Of a bounce: the address refuses connections, and the node starts again a quarter of a second later."""


def options_of(seed: int) -> Options:
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} frail options")
    return replace(
        busy.options_of(seed),
        frail=True,
        tail_cache_bytes=rng.choice((1, 1_500, 8_000)),
        replication_credit_bytes=rng.choice((300, 2_000, 1 << 20)),
    )


def plan_of(seed: int) -> tuple[Action, ...]:
    """Draw the seed's faults: those of a busy world, and nodes that are back as soon as they have ended."""
    rng, seconds = random.Random(f"{seed} frail plan"), busy.options_of(seed).seconds
    bounces = [
        Action(round(WARM_UP_S + rng.uniform(0.0, seconds), 4), "bounce", rng.randrange(3) + 1, value=QUICK)
        for _ in range(rng.randrange(4))
    ]
    return tuple(sorted([*busy.plan_of(seed), *bounces], key=lambda action: action.time))


def run(seed: int, plan: tuple[Action, ...] | None = None, *, record: bool = False) -> Result:
    """Run a seed's world."""
    return world.run(seed, plan_of(seed) if plan is None else plan, options=options_of(seed), record=record)

"""Whole clusters in which bare gRPC clients make every public call that writes, while nodes and links fail.

Each call has an effect of its own. An error that is definite or retriable must have left none, and a success its own.
"""

import random

from tests.simulation.cluster.plan import Action, Options, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.outcomes.world import BURST_S, OutcomeWorld

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]

KINDS = {"sever": 3, "crash": 3, "power": 1, "bounce": 2, "isolate": 1, "reset": 2, "cut_one_way": 1}
LATER_KINDS = KINDS | {"crash_all": 1, "pause": 2, "stop": 2, "transfer": 2, "slow_disk": 1, "heal": 2, "start": 2}


def options_of(seed):
    """Draw what the seed's world is like. Node 4 has no vote."""
    rng = random.Random(f"{seed} outcome options")
    return Options(nodes=4, producers=0, consumers=0, commit_s=rng.choice((0.005, 0.03)), offsets_partitions=2)


def plan_of(seed):
    """Draw the seed's faults. Their times count from the first call, and the first ones meet most calls under way."""
    rng = random.Random(f"{seed} outcome plan")

    def draw(kinds, time):
        kind, who = rng.choices(tuple(kinds), tuple(kinds.values()))[0], rng.choice(("", "", "controller"))
        return Action(round(time, 4), kind, 0 if who else rng.randint(1, 4), who, round(rng.random(), 4))

    first = [draw(KINDS, rng.uniform(0.3, 1.2) * BURST_S) for _ in range(rng.randint(0, 2))]
    if not first or rng.random() < 0.5:
        first.append(draw({"lose_answers": 1}, rng.uniform(0.0, 0.3) * BURST_S))
    later = [draw(LATER_KINDS, rng.uniform(0.0, 2.0)) for _ in range(rng.randint(0, 3))]
    return tuple(sorted(first + later, key=lambda action: action.time))


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    return OutcomeWorld(seed, plan_of(seed) if plan is None else plan, options=options_of(seed), record=record).run()

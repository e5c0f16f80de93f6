"""Whole clusters in which workers work off queues by QueueService, while everything fails that can fail."""

import random
from dataclasses import replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import WARM_UP_S, Action, from_json, to_json
from tests.simulation.cluster.world import Result
from tests.simulation.queues.plan import in_small
from tests.simulation.queues.queueing.world import QueueWorld

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]

AT_COORDINATOR = ("bounce", "bounce", "stop", "pause", "isolate", "isolate_one_way", "slow_disk", "power_in_commit")
OTHERS = ("start", "heal", "heal", "worker_crash", "worker_pause", "retry", "retry", "purge", "alter", "recreate_queue")
"""What is drawn beside the faults of every world."""


def options_of(seed):
    """Draw what the seed's world is like."""
    options = every_plan.options_of(seed)
    return replace(options, members=0, twins=False, publishers=0, consumers=0, producers=1, rests=True)


def plan_of(seed):
    """Draw the seed's faults."""
    rng, options = random.Random(f"{seed} queue plan"), options_of(seed)
    actions, time, per_s = list(every_plan.draw(seed, options)), WARM_UP_S, rng.choice((0.7, 1.5, 3.0))
    while (time := time + rng.expovariate(per_s)) < WARM_UP_S + options.seconds:
        kind, value = rng.choice((*AT_COORDINATOR, *OTHERS)), round(rng.random(), 4)
        node, who = (0, "queue") if kind in AT_COORDINATOR else (1, "")
        actions.append(Action(round(time, 4), kind, node, who, value))
    return tuple(sorted(actions, key=lambda action: action.time))


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    with in_small(seed):
        return QueueWorld(seed, plan_of(seed) if plan is None else plan, options=options_of(seed), record=record).run()

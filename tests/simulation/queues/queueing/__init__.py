"""Workers work off queues by QueueService in a whole cluster, while everything fails that can fail.

`Queues` is a part of the worlds `disasters`. `run` is the profile that has only this part, for tests with set seeds.
"""

import random
from dataclasses import replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.parts import TrueClocks
from tests.simulation.cluster.plan import WARM_UP_S, Action, from_json, to_json
from tests.simulation.cluster.world import Result, World
from tests.simulation.queues.plan import in_small
from tests.simulation.queues.queueing.part import AT_COORDINATOR, Queues

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]

AT_NODES = ("bounce", "bounce", "stop", "pause", "isolate", "isolate_one_way", "slow_disk", "power_in_commit")
OTHERS = ("start", "heal", "heal", "worker_crash", "worker_pause", "retry", "retry", "purge", "alter", "recreate_queue")


def options_of(seed):
    """Draw what the seed's world is like."""
    options = every_plan.options_of(seed)
    return replace(options, members=0, twins=False, publishers=0, consumers=0, producers=1, rests=True)


def draw(seed, options):
    """Yield what happens to queues, beside the faults of every world."""
    rng = random.Random(f"{seed} queue plan")
    time, per_s = WARM_UP_S, rng.choice((0.7, 1.5, 3.0))
    while (time := time + rng.expovariate(per_s)) < WARM_UP_S + options.seconds:
        kind, value = rng.choice((*AT_NODES, *OTHERS)), round(rng.random(), 4)
        node, who = (0, AT_COORDINATOR) if kind in AT_NODES else (1, "")
        yield Action(round(time, 4), kind, node, who, value)


def plan_of(seed):
    """Draw the seed's faults."""
    options = options_of(seed)
    return tuple(sorted((*every_plan.draw(seed, options), *draw(seed, options)), key=lambda action: action.time))


def run(seed, plan=None, *, record=False, deletes_finished=False):
    """Run a seed's world."""
    plan, parts = plan_of(seed) if plan is None else plan, (TrueClocks(), Queues(deletes_finished=deletes_finished))
    with in_small(seed):
        return World(seed, plan, options=options_of(seed), record=record, parts=parts).run()

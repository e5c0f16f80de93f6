"""What a world of two sites is like, and what is done to it. Times count from when the mirror has its topics."""

import random
from dataclasses import replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import Action, Options

AT_NODES = {"bounce": 5, "stop": 1, "pause": 3, "depose": 3, "fall_behind": 2, "slow_disk": 2, "full": 1, "start": 3}
ONLY_WITH_PEERS = frozenset({"depose", "fall_behind"})
AT_PROGRAMS = {"kill": 2, "freeze": 2, "cut_off": 3, "kill_program": 2, "freeze_program": 4, "grow": 1, "check": 2}
FIRST, SECOND = "first", "second"
"""The `who` of a fault of a node."""


def options_of(seed):
    """Return those of the first site and of the second."""
    rng = random.Random(f"{seed} sites options")
    drawn = every_plan.options_of(seed)
    sizes = rng.choice(((1, 1), (3, 1), (3, 1), (1, 3), (3, 3)))
    return tuple(replace(site_of(nodes), slow_share=drawn.slow_share) for nodes in sizes)


def site_of(nodes):
    return Options(nodes=nodes, voters=nodes, single_copies=nodes == 1, cleanup=True)


def draw(seed):
    """Most plans end with the loss of the first site. The others end with a planned switch.

    Some go the way back afterwards.
    """
    rng = random.Random(f"{seed} sites plan")
    seconds, actions = rng.uniform(1.0, 5.0), []
    for kinds, who in ((AT_NODES, FIRST), (AT_NODES, SECOND), (AT_PROGRAMS, "")):
        time, per_s = 0.0, rng.choice((0.1, 0.6, 1.2)) * (1 if who else 2)
        while (time := time + rng.expovariate(per_s)) < seconds:
            kind = rng.choices(tuple(kinds), tuple(kinds.values()))[0]
            actions.append(Action(round(time, 4), kind, rng.randrange(12), who, round(rng.random(), 4)))
    actions.sort(key=lambda action: action.time)
    for kind, share in (("lose_site", 0.75), ("way_back", 0.3)):
        is_drawn = rng.random() < share
        actions.append(Action(round(seconds, 4), kind if is_drawn else "heal", rng.randrange(2), "", rng.random()))
    return tuple(actions)

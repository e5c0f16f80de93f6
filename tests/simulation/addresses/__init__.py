"""Whole clusters whose nodes come back at other addresses, one of them or all. Otherwise as `tests.simulation.cluster`.

A node reads the addresses of the voters from its file when it starts, so those that run on have old ones.
Other clusters get these (`tests.simulation.cluster.strangers`).
"""

import random
from dataclasses import replace

from tests.simulation.cluster import plan as cluster
from tests.simulation.cluster import world
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options, from_json, to_json
from tests.simulation.cluster.world import Result

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]


def options_of(seed: int) -> Options:
    """Draw what the seed's world is like."""
    return replace(cluster.options_of(seed), real_transport=True, new_addresses=True, upgrading=seed % 3 == 0)


def plan_of(seed: int) -> tuple[Action, ...]:
    """Draw the seed's faults."""
    options, rng = options_of(seed), random.Random(f"{seed} addresses plan")
    moves = [
        Action(
            round(WARM_UP_S + rng.uniform(0.0, options.seconds), 4),
            rng.choice(("new_address", "new_address", "new_addresses")),
            rng.randrange(options.nodes) + 1,
            value=round(rng.random(), 4),
        )
        for _ in range(rng.randint(1, 3))
    ]
    return tuple(sorted([*cluster.plan_of(seed), *moves], key=lambda action: action.time))


def run(seed: int, plan: tuple[Action, ...] | None = None, *, record: bool = False) -> Result:
    """Run a seed's world."""
    return world.run(seed, plan_of(seed) if plan is None else plan, options=options_of(seed), record=record)


def _scripted_options(seed: int, nodes: int) -> Options:
    """Give options with three voters, with which no fault of a script is skipped."""
    options = replace(options_of(seed), nodes=nodes, voters=3, durability="commit", single_copies=False)
    return replace(options, upgrading=False, outage=False, maintenance=False)


def run_with_moving_voters(seed: int) -> Result:
    """Run a world in which all voters get new addresses at once, while a node without a vote runs on.

    That node cannot find the voters, so the controller must look for it. Drawn plans rarely come to that.
    """
    options = _scripted_options(seed, nodes=4)
    plan = tuple(Action(WARM_UP_S + 1.0, "new_address", voter, value=0.6) for voter in range(1, options.voters + 1))
    return world.run(seed, plan, options=options)


def run_with_voters_moving_during_a_promotion(seed: int) -> Result:
    """Run a world in which a voter loses its journal, and the others get new addresses before it is admitted again.

    For consensus it is an observer meanwhile. It cannot find the voters, so the controller must look for it.
    """
    options = _scripted_options(seed, nodes=3)
    plan = (Action(WARM_UP_S + 1.0, "wipe", 3, value=0.1), Action(WARM_UP_S + 5.0, "heal", 3))
    scene = world.World(seed, plan, options=options)

    def move_once_it_is_removed() -> None:
        others = [scene.machines[voter] for voter in (1, 2)]
        if all(one.is_serving and 3 not in one.broker.raft.voters for one in others):
            for voter in (1, 2):
                scene.faults.perform(Action(0.0, "new_address", voter, value=0.6))
        elif not scene.is_healed:
            scene.scheduler.after(0.01, move_once_it_is_removed)

    scene.scheduler.after(WARM_UP_S + 1.0, move_once_it_is_removed)
    return scene.run()

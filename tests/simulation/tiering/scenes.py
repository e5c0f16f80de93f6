"""Small worlds with tiers, whose faults are aimed at backups. The seed chooses the limits and the schedule.

Each scene has a hundred seeds in a row, in the order of `SCENES`.
"""

import random

from tests.simulation.backups.faults import STALLS
from tests.simulation.backups.part import Backups
from tests.simulation.cluster.parts import TrueClocks
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options, from_json, to_json
from tests.simulation.cluster.world import World
from tests.simulation.tiering.part import Tiers
from tests.simulation.tiering.plan import STAYS, in_small

__all__ = ["from_json", "plan_of", "run", "to_json"]

SEEDS = 100
OPTIONS = Options(cleanup=True, producers=1, consumers=0, partitions=1, records_per_s=15.0)
CONFIG = {"remote_storage": True, "local_retention_bytes": 1}
MIXED = "all faults"
SCENES = {
    "two services": ("second_backup", *STALLS * 6),
    "trims": ("start", "start", "trim", "start", "trim", "start", "start", "start"),
    **{kind: ("start", STAYS + kind) for kind in ("no_replica", "index_copy_lost", "segment_damaged")},
    MIXED: (
        *("kill_backup", "kill_backup", "freeze_backup", *STALLS, *STALLS, "lose_index_copy"),
        *("location_fails", "location_is_slow", "location_tears", "location_garbles", "location_hangs"),
        *("trim", "trim", "recreate_topic", "bounce"),
    ),
    "racing trims": ("trim_at_attach",) * 8,
    "short listings": ("start", "second_backup", *("location_lists_short",) * 10),
}
"""The kinds of actions of each, in their order but for MIXED. A `start` only lets time pass, since all nodes run."""


def first_seed(name):
    return SEEDS * list(SCENES).index(name)


def plan_of(seed):
    rng, kinds = random.Random(f"{seed} tier scene"), list(SCENES.values())[seed // SEEDS % len(SCENES)]
    kinds = ("second_backup", *rng.sample(kinds, len(kinds))) if kinds is SCENES[MIXED] else kinds
    return tuple(Action(WARM_UP_S + 0.5 * at, kind, 1, "", round(rng.random(), 4)) for at, kind in enumerate(kinds, 1))


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan, parts = plan_of(seed) if plan is None else plan, (TrueClocks(), Backups(), Tiers())
    with in_small(seed):
        world = World(seed, plan, options=OPTIONS, record=record, parts=parts)
        world.workload._draw_cleanup = lambda _: dict(CONFIG)
        return world.run()

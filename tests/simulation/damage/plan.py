"""What a world with damage is like, and what is done to it. Both are drawn from the seed alone."""

import contextlib
import random
from dataclasses import replace
from typing import NamedTuple
from unittest import mock

from penstock.node.partitions.repair import repairer
from penstock.storage import block_index, blocks, checkpoints, commit, repair, store_state
from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options

THEMES = ("plain", "cleanup", "transactions", "tails", "cleanup", "loss", "moves", "laggards")
"""Seeds take turns at them."""
DAMAGE = {"damage": 10, "damage_all": 6, "damage_others": 4, "damage_stopped": 3, "scrub": 4, "at_repair": 6}
USUAL = {
    "bounce": 6,
    "power": 1,
    "power_in_commit": 3,
    "fail_commit": 1,
    "stop": 2,
    "power_all": 1,
    "start": 6,
    "pause": 2,
    "slow_disk": 2,
    "full": 1,
    "cut": 2,
    "cut_one_way": 2,
    "depose": 2,
    "reset": 2,
    "heal": 8,
    "fall_behind": 2,
    "crash_client": 1,
    "recreate_topic": 0.5,
    "orphan_tail": 1,
}
"""How often each kind is drawn. No disk is lost as a whole: it may have the last good copy of something."""
MORE = {"tails": {"orphan_tail": 40}, "moves": {"reassign": 30}, "laggards": {"absence": 20, "fall_behind": 10}}


class Scene(NamedTuple):
    """What chance seldom brings about. The first seeds have these in place of a plan."""

    name: str
    min_insync_replicas: int
    actions: dict[float, str]


SCENES = (
    Scene("the last good copy is on a follower that cannot cut its tail", 2, {3.0: "long_absence", 6.5: "heal"}),
    Scene("a member of the ELR cannot cut its tail", 3, {3.0: "long_absence", 6.5: "heal"}),
    Scene("a leader cannot send its tail", 2, {3.0: "short_absence", 6.5: "demand_progress"}),
    Scene("loss", 2, {4.0: "destroy"}),
    Scene("two replicas cannot send the same tail", 3, {3.1: "shared_tail", 7.0: "demand_progress"}),
)


def scene_of(seed):
    return SCENES[seed] if seed < len(SCENES) else None


def theme_of(seed):
    return SCENES[seed].name if scene_of(seed) else THEMES[seed % len(THEMES)]


def options_of(seed):
    """Draw what the seed's world is like."""
    if scene_of(seed):
        return Options(partitions=1, consumers=0, records_per_s=40.0, replica_lag_max_ms=1_200, tail_cache_bytes=1)
    rng, theme, usual = random.Random(f"{seed} damage options"), theme_of(seed), every_plan.options_of(seed)
    has_group = theme not in ("transactions", "loss") and rng.random() < 0.3
    return replace(
        usual,
        nodes=4 if theme == "moves" else 3,
        seconds=5.0,
        faults_per_s=rng.choice((0.5, 1.2, 2.5)),
        partitions=rng.choice((1, 1, 2)),
        records_per_s=rng.choice((20.0, 40.0)),
        durability="commit",
        single_copies=False,
        outage=False,
        maintenance=False,
        real_transport=False,
        cleanup=theme in ("cleanup", "laggards") or (theme in ("moves", "tails") and rng.random() < 0.4),
        members=2 * has_group,
        twins=False,
        offsets_partitions=1,
        copiers=rng.choice((1, 2)) * (theme == "transactions"),
        consumers=int(theme != "loss"),
        publishers=usual.publishers * (theme != "loss"),
        slow_threads=rng.random() < 0.2,
        tail_cache_bytes=rng.choice((1, 1, 1_500, 1 << 20)),
    )


def plan_of(seed):
    """Draw the seed's faults."""
    if scene := scene_of(seed):
        return tuple(Action(time, kind, 1, value=0.5) for time, kind in scene.actions.items())
    rng, theme, options = random.Random(f"{seed} damage plan"), theme_of(seed), options_of(seed)
    usual = USUAL | MORE.get(theme, {}) | ({"trim": 4, "alter_cleanup": 2} if options.cleanup else {})
    actions = []
    for kinds, per_s in ((usual, options.faults_per_s), (DAMAGE, rng.choice((1.5, 3.0, 6.0)))):
        time = WARM_UP_S + 0.5
        while (time := time + rng.expovariate(per_s)) < WARM_UP_S + options.seconds:
            kind, who = rng.choices(tuple(kinds), tuple(kinds.values()))[0], rng.choice(("", "leader"))
            node = 0 if who else rng.randrange(options.nodes) + 1
            actions.append(Action(round(time, 4), kind, node, who, round(rng.random(), 4)))
    if theme == "loss":
        actions = [action for action in actions if action.kind != "recreate_topic"]
        actions += [Action(WARM_UP_S + at, "destroy", 1, value=round(rng.random(), 4)) for at in (2.5, 4.9)]
    return tuple(sorted(actions, key=lambda action: action.time))


@contextlib.contextmanager
def in_small(seed):
    """Let logs of some dozen batches have many blocks and segments, and let repairs take several reads."""
    rng = random.Random(f"{seed} store limits")
    from_bytes = 1 << 20 if seed == 0 else rng.choice((200, 600, 2_000))  # in the first scene, all is inline
    limits = (
        (blocks, "BLOCK_BYTES", rng.choice((600, 6_000))),
        (blocks, "BLOCK_BATCHES", rng.choice((2, 5, 12))),
        *((module, "SEGMENT_FROM_BYTES", from_bytes) for module in (block_index, checkpoints)),
        (checkpoints, "MOVE_BYTES", 15 * from_bytes),
        (store_state, "LARGE_BYTES", rng.choice((1_000, 3_000))),
        (checkpoints, "MAX_BATCHES", rng.choice((8, 20))),
        (checkpoints, "SEGMENT_BYTES", rng.choice(((1, 1), (40_000, 40_000), (1 << 20, 1 << 20)))),
        (block_index, "SOON_MS", rng.choice((0, 1_000))),
        (commit, "SWEEP_ROWS", rng.choice((3, 512))),
        (repair, "ROW_WEIGHT", repair.RANGE_BYTES // rng.choice((1, 4, 1_000))),
        (repairer, "LAST_PAUSE_MS", 2_000),
    )
    with contextlib.ExitStack() as stack:
        for owner, name, value in limits:
            stack.enter_context(mock.patch.object(owner, name, value))
        yield

"""What a world of the mirror is like, and what is done to it: the faults of every cluster, and those of its own.

The `node` of an action of its own chooses a topic, a group, a mirror or a broker; see `faults`.
"""

import random
from dataclasses import dataclass, replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import WARM_UP_S, Action

SECONDS = 7.0
NUMBERS = 48
NOT_HERE = {"crash_client", "recreate_topic", "min_isr", "add_partitions"}
"""They are about the topics and clients of other worlds."""
AT_NODES = {
    ("depose", "copy"): 3,
    ("depose", "coordinator"): 2,
    ("bounce", "coordinator"): 2,
    ("pause", "coordinator"): 1,
    ("fall_behind", ""): 3,
    ("hold_up", "copy"): 2,
    ("start", ""): 4,
    ("heal", ""): 4,
}
AT_SOURCE = {
    "elect": 8,
    "unclean": 3,
    "depose_broker": 3,
    "broker_down": 2,
    "broker_silent": 1,
    "source_slow": 2,
    "source_failing": 2,
    "throttle": 2,
    "retain": 5,
    "delete_records": 1,
    "recreate": 0.7,
    "grow": 1.5,
    "alter": 2,
    "burst": 3,
    "old_format": 0.3,
    "reset_group": 3,
    "idle": 0.5,
    "delete_offsets": 3,
    "hang": 2,
    "open_transaction": 3,
    "new_topic": 2,
}
AT_PROGRAMS = {
    "kill": 4,
    "kill_at_write": 4,
    "freeze": 2,
    "freeze_at_write": 3,
    "unplug": 3,
    "hang_up": 2,
    "restart_at": 2,
    "stall": 2,
    "hold_topics": 1,
    "run": 4,
    "move": 2,
    "arrive": 0.5,
}


@dataclass(frozen=True, slots=True)
class Traits:
    """Of the source and the mirror."""

    partitions: tuple[int, ...] = (1,)
    """Of each topic."""
    backlog: int = 5
    """Batches that each partition has at the start."""
    batches_per_s: float = 5.0
    has_transactions: bool = False
    cleanings_per_s: float = 0.0
    tombstone_s: float = 60.0
    schemas_s: float = 0.0
    """How long it takes to copy new schemas. 0: they are not copied."""
    memory_bytes: int = 1 << 28
    accepts_gaps: bool = False
    has_programs: bool = False
    """The groups write outputs, in the transactions of their offsets."""
    is_watched: bool = False
    """`status` runs all the time."""


def traits_of(seed):
    rng = random.Random(f"{seed} mirror traits")
    return Traits(
        partitions=rng.choice(((1, 1), (2, 1), (1, 1, 1))),
        backlog=rng.choice((0, 5, 40)),
        batches_per_s=rng.choice((1.0, 4.0, 8.0)),
        has_transactions=rng.random() < 0.7,
        cleanings_per_s=rng.choice((0.5, 4.0)),
        tombstone_s=rng.choice((1.0, 2.5, 60.0)),
        schemas_s=rng.choice((0.0, 0.01, 0.2)),
        memory_bytes=rng.choice((12_000, 1 << 28)),
        accepts_gaps=rng.random() < 0.3,
        has_programs=rng.random() < 0.6,
        is_watched=True,
    )


def options_of(seed):
    """A third of the worlds have one node: they leave more time for the faults of source and programs."""
    options, rng = every_plan.options_of(seed), random.Random(f"{seed} mirror options")
    options = replace(options, seconds=SECONDS, faults_per_s=rng.choice((0.2, 0.6, 1.5)), cleanup=False, members=0)
    return replace(options, nodes=1, voters=1, durability="commit", single_copies=True) if seed % 3 == 0 else options


def draw(seed):
    rng, options = random.Random(f"{seed} mirror plan"), options_of(seed)
    actions = [one for one in every_plan.draw(seed, options) if one.kind not in NOT_HERE]
    for time in _times(rng, rng.choice((0.2, 0.8)) if options.nodes > 1 else 0.01):
        kind, who = rng.choices(tuple(AT_NODES), tuple(AT_NODES.values()))[0]
        actions.append(Action(time, kind, 0 if who else rng.randint(1, options.nodes), who, _value(rng)))
    for kinds in (AT_SOURCE, AT_PROGRAMS):
        weights = [weight * rng.choice((0, 1, 1, 4)) + 1e-9 for weight in kinds.values()]
        actions += [
            Action(time, rng.choices(tuple(kinds), weights)[0], rng.randrange(NUMBERS), value=_value(rng))
            for time in _times(rng, rng.choice((0.5, 1.5, 3.0)))
        ]
    for time in _times(rng, rng.choice((0.0001, 0.2, 0.5))):
        actions += _promotion(rng, time)
    actions += [Action(time, "inspect", rng.randrange(NUMBERS)) for time in _times(rng, 0.8)]
    if rng.random() < 0.3:
        time = round(WARM_UP_S + SECONDS * (1 - 0.6 * rng.random()), 4)
        actions = [one for one in actions if one.time < time or one.kind not in AT_SOURCE]
        actions.append(Action(time, "lose_site", rng.randrange(NUMBERS), value=0.4 * _value(rng)))
    return tuple(sorted(actions, key=lambda action: action.time))


def _times(rng, per_s):
    time = WARM_UP_S
    while (time := time + rng.expovariate(per_s)) < WARM_UP_S + SECONDS:
        yield round(time, 4)


def _value(rng):
    return round(rng.random(), 4)


def _promotion(rng, time):
    """Most are prepared well. Some are struck, repeated or raced, and the source may change just then."""
    topic, kinds = rng.randrange(3), ("promote", "promote", "promote", "force")
    actions = [Action(time, "quiet", topic)] * (rng.random() < 0.9)
    actions.append(Action(time, rng.choice(kinds), topic, value=_value(rng)))
    for _ in range(rng.choice((0, 1, 2, 3))):
        later = round(time + rng.choice((0.01, 0.4, rng.random(), 1.5 * rng.random())), 4)
        kind = rng.choice(
            (*kinds, "strike_job", "strike_job", "strike_job", "resume", "unclean", "throttle", "grow", "run", "move")
        )
        actions.append(
            Action(later, kind, rng.randrange(NUMBERS) if kind == "strike_job" else topic, value=_value(rng))
        )
    return actions

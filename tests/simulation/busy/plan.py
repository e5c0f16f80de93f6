"""What busy worlds are like, and their faults. Both are drawn from generators of their own."""

import random
from collections.abc import Iterator

from tests.simulation.cluster.plan import WARM_UP_S, Action, Options

KINDS = {
    "alter_cleanup": 6,
    "lull": 16,
    "fall_behind": 16,
    "hold_up": 8,
    "depose": 6,
    "pause": 5,
    "bounce": 6,
    "wipe": 8,
    "absence": 2,
    "crash": 2,
    "start": 6,
    "full": 4,
    "fail_commit": 2,
    "slow_disk": 3,
    "power_in_commit": 1,
    "reset": 4,
    "reassign": 2,
    "transfer": 1,
}
"""How often each kind is drawn, in proportion."""

FOCUSES: tuple[dict[str, int], ...] = (
    {},
    {"alter_cleanup": 20},
    {"fall_behind": 40, "hold_up": 25},
    {"wipe": 30, "bounce": 20},
    {"depose": 30, "pause": 20},
    {"full": 25, "slow_disk": 12},
)
"""What a world has more of than others."""

LAGGARDS = 0.7
"""Share of worlds in which one node is far away: whatever it says is old when it arrives."""

TRIMS_PER_S = (0.0, 5.0, 20.0)
"""How often somebody moves a log start, whatever else happens."""


def options_of(seed: int) -> Options:
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} busy options")
    return Options(
        nodes=rng.choice((3, 3, 3, 4)),
        seconds=rng.choice((4.0, 5.0)),
        faults_per_s=rng.choice((2.0, 4.0, 6.0)),
        link_s=rng.choice((0.0, 0.02, 0.1)),
        slow_share=rng.choice((0.0, 0.05)),
        snapshot_entries=rng.choice((8192, 40)),
        session_timeout_ms=rng.choice((900, 1_500)),
        replica_lag_max_ms=rng.choice((200, 400, 1_000)),
        producers=rng.choice((1, 2)),
        records_per_s=rng.choice((30.0, 60.0)),
        commit_s=rng.choice((0.001, 0.03, 0.1)),
        cleanup=True,
        restless=True,
        partitions=1,
        compaction_interval_ms=rng.choice((100, 300)),
        compaction_key_bytes=rng.choice((60, 180, 1 << 20)),
        rests=True,
    )


def plan_of(seed: int) -> tuple[Action, ...]:
    """Draw the seed's faults."""
    options, rng = options_of(seed), random.Random(f"{seed} busy plan")
    kinds = KINDS | rng.choice(FOCUSES)
    actions, time = [], WARM_UP_S
    while (time := time + rng.expovariate(options.faults_per_s)) < WARM_UP_S + options.seconds:
        kind = rng.choices(tuple(kinds), tuple(kinds.values()))[0]
        node = rng.randrange(options.nodes) + 1
        who = rng.choices(("", "leader", "controller"), (0.6, 0.3, 0.1))[0]
        if kind == "depose":
            who = "leader"
        actions.append(Action(round(time, 4), kind, 0 if who else node, who, round(rng.random(), 4)))
    if rng.random() < LAGGARDS:
        actions.append(Action(WARM_UP_S, "slow", rng.randrange(options.nodes) + 1))
    return tuple(sorted([*actions, *_trims_of(seed, options)], key=lambda action: action.time))


def _trims_of(seed: int, options: Options) -> Iterator[Action]:
    rng, time = random.Random(f"{seed} busy trims"), WARM_UP_S
    per_s = rng.choice(TRIMS_PER_S)
    while per_s and (time := time + rng.expovariate(per_s)) < WARM_UP_S + options.seconds:
        yield Action(round(time, 4), "trim", 1, value=round(rng.random(), 4))

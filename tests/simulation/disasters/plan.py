"""What a seed's world is like, and what is done to it. Times count from when the programs begin."""

import random
from dataclasses import dataclass, replace

from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import Action, Options

FEATURES = {
    "totals": 0.75,
    "invoices": 0.3,
    "copies": 0.5,
    "queue": 0.35,
    "transfers": 0.4,
    "long transactions": 0.5,
    "profiles": 0.6,
    "tiers": 0.35,
    "schemas": 0.3,
    "users": 0.3,
}
"""The share of the worlds that have each. `programs.PROGRAMS` says what runs for it."""
COPY, ATTACH, FORCED, PLANNED = "restore", "restore --attach", "forced switch", "planned switch"
OLDER_COORDINATORS = ("PauseCommits",)
OLDER_NODES = (*OLDER_COORDINATORS, "DescribeLogEnds")

OPERATIONS = {"add_partitions": 1, "recreate_topic": 2, "trim": 1}
LEFT_OUT = {*OPERATIONS, "min_isr", "clock_jump"}
"""With wrong clocks, a job's delay could outlast the world."""
AT_NODES = {kind: weight for kind, weight in every_plan.KINDS.items() if kind not in LEFT_OUT}
REPAIRS = {"heal": 1, "start": 1}
"""They are more frequent than in other worlds, or few backups would come to their end."""
AT_PROGRAMS = {"crash_client": 1, "freeze_client": 1}
AT_BACKUPS = {
    "kill_backup": 2,
    "freeze_backup": 1,
    "second_backup": 2,
    "location_hangs": 1,
    "location_fails": 1,
    "location_is_slow": 1,
    **dict.fromkeys(("kill_in_pause", "freeze_in_pause", "bounce_in_pause", "depose_in_pause"), 1),
    **dict.fromkeys(("freeze_in_read", "bounce_in_read", "depose_in_read"), 1),
}
HARMLESS = frozenset({*OPERATIONS, *REPAIRS, "kill_backup", "kill_in_pause", "crash_client", "freeze_client"})
"""As long as nothing else has happened, each backup that is not killed must become a restore point."""
AT_RECOVERY = {"bounce": 3, "pause": 1, "slow_disk": 1, "kill_recovery": 3}
SECOND = "second"
"""The `who` of a fault of the recovery. Its time counts from when that begins."""
RECOVERY_FAULTS_S = 0.8


@dataclass(frozen=True)
class Traits:
    """What the seed has chosen."""

    features: frozenset[str]
    recovery: str = COPY
    seconds: float = 3.0
    """The first cluster is lost after this time."""
    has_faults: bool = False
    second_nodes: int = 1
    is_second_in_use: bool = False
    asks_for_users: bool = False
    """The restore is to add users and ACLs even to a cluster that has had them."""
    unknown_calls: tuple[str, ...] = ()
    """The calls that a backup finds missing, as at nodes before version 0.19. Then it is no restore point."""
    call_delay_s: float = 0.0
    """Each call for a restore point is up to so late, so that much happens between them."""
    marker_delay_s: float = 0.0
    """The end of a transaction reaches each partition and group up to so late."""
    read_delay_s: float = 0.0
    """A backup comes to its logs so late, as if there were large ones before them."""


def traits_of(seed):
    rng = random.Random(f"{seed} disaster traits")
    features = frozenset(name for name, share in FEATURES.items() if rng.random() < share)
    restore = ATTACH if "tiers" in features and rng.random() < 0.7 else COPY
    # An older leader cannot say how far it has compacted, so nothing is promised of its keys.
    older = OLDER_COORDINATORS if features & {"totals", "profiles"} else OLDER_NODES
    return Traits(
        features=features,
        recovery=rng.choices((restore, FORCED, PLANNED), (0.75, 0.17, 0.08))[0],
        seconds=round(rng.uniform(3.0, 7.0), 2),
        has_faults=rng.random() < 0.8,
        second_nodes=rng.choice((1, 1, 3)),
        is_second_in_use=rng.random() < 0.4,
        call_delay_s=rng.choice((0.0, 0.02, 0.1)),
        read_delay_s=rng.choice((0.0, 0.1, 0.5, 1.0)),
        unknown_calls=older if rng.random() < 0.2 else (),
        marker_delay_s=rng.choice((0.0, 0.0, 0.1)),
        asks_for_users=rng.random() < 0.5,
    )


def options_of(seed, traits):
    """Return those of the first cluster and of the second."""
    drawn, nodes = every_plan.options_of(seed), traits.second_nodes
    slow_share = drawn.slow_share if traits.has_faults else 0.0
    first = replace(drawn, cleanup=True, members=0, publishers=0, single_copies=False, slow_share=slow_share)
    first = replace(first, compaction_interval_ms=min(drawn.compaction_interval_ms, 300), compaction_key_bytes=1 << 20)
    return first, Options(nodes=nodes, voters=nodes, single_copies=nodes == 1, cleanup=True, compaction_interval_ms=300)


def plan_of(seed, traits=None):
    rng, traits = random.Random(f"{seed} disaster plan"), traits or traits_of(seed)

    def draw(kinds, rates, seconds, whom=("",)):
        time, per_s = 0.0, rng.choice(rates)
        while (time := time + rng.expovariate(per_s)) < seconds:
            kind = rng.choices(tuple(kinds), tuple(kinds.values()))[0]
            yield Action(round(time, 4), kind, rng.randint(1, 3), rng.choice(whom), round(rng.random(), 4))

    actions = list(draw(OPERATIONS, (0.1, 0.8), traits.seconds))
    if traits.has_faults:
        actions += draw(AT_NODES, (0.1, 0.4, 1.0), traits.seconds, ("", "leader", "leader", "controller"))
        actions += draw(REPAIRS, (1.0,), traits.seconds)
        actions += draw(AT_PROGRAMS, (0.1, 0.6), traits.seconds)
        actions += draw(AT_BACKUPS, (0.3, 0.8), traits.seconds)
        actions += draw(AT_RECOVERY, (0.1, 2.5), RECOVERY_FAULTS_S, (SECOND,))
    return tuple(sorted(actions, key=lambda action: (action.who == SECOND, action.time)))

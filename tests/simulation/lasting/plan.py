"""What a seed's world is like, and its plan: some usual faults, which are repaired, and then those that stay.

Two variables of the environment overrule the seed:

    LASTING_FAULT=kind[:in|out|both][@role]   such as firewall_drops:in@controller, frozen, or none
    LASTING_SHAPE=name=value,...              fields of Shape, such as nodes=5,watch_s=270,awaits_return=1
"""

import os
import random
from dataclasses import asdict, dataclass, replace

from penstock.node.settings.config import NodeLimits
from tests.simulation.cluster import plan as every_plan
from tests.simulation.cluster.plan import Action, Options

FAULT_VARIABLE, SHAPE_VARIABLE = "LASTING_FAULT", "LASTING_SHAPE"

LINK_KINDS = (
    "firewall_drops",
    "firewall_refuses",
    "firewall_drops_new",
    "firewall_refuses_new",
    "packets_dropped",
    "half_lost",
    "small_only",
)
"""Faults of one direction of a link. That of a firewall is from who opens the connection."""
NODE_KINDS = (
    "frozen",
    "store_hangs",
    "disks_hang",
    "disk_full",
    "wrong_clock",
    "crash_loop",
    "old_copy",
    "twin_empty",
    "twin_copy",
    "wrong_address",
)
UNSTEADY_LINK_KINDS = ("delayed", "flapping", "resets")
MIXABLE_KINDS = (*LINK_KINDS, *UNSTEADY_LINK_KINDS)
EVERY_LINK_KIND = (*MIXABLE_KINDS, "losing")
UNSTEADY_NODE_KINDS = ("slow_store", "journal_hangs")
"""These leave a node working in part, or part of the time."""
COPIES = ("old_copy", "twin_copy")
"""These forget votes and records. The guarantee covers that only while all other nodes are sound and in sync."""
MIXED, NONE, ALL_DISKS_SLOW = "mixed_links", "none", "all_disks_slow"
KINDS = (NONE, *LINK_KINDS, *NODE_KINDS, MIXED, "losing", ALL_DISKS_SLOW)
KINDS += (*UNSTEADY_LINK_KINDS, *UNSTEADY_NODE_KINDS)
"""They take turns, by the seed."""
READS_HANG = "reads_hang"
"""It has every other turn of `store_hangs`."""
ROLES = ("controller", "controller", "group", "queue", "transactions", "any", "any")
"""What the faulty node is when the fault begins: the controller, a coordinator, or any."""
USUAL = {
    *("crash", "power", "power_in_commit", "power_in_journal", "bounce", "stop", "crash_all", "start", "pause"),
    *("cut", "cut_one_way", "isolate", "isolate_one_way", "ring", "reset", "cut_clients", "heal", "slow"),
    *("fail_commit", "slow_disk", "transfer"),
}
"""Faults that cost no disk: a core that has lost one is no majority."""
SHORT_S, LONG_S = 45.0, 270.0


@dataclass(frozen=True, slots=True)
class LastingFault:
    """A fault of a node outside the core. All of a plan begin at the same time."""

    kind: str
    victim: int = 0
    """Which of the nodes outside the core."""
    role: str = "any"
    value: float = 0.0
    """From 0 to 1; what it chooses is the kind's."""
    way: str = ""
    """Of a link: "in" towards the victim, or "out"."""
    peer: int = 0
    """Of a link: which of the other nodes."""


@dataclass(frozen=True, slots=True)
class Shape:
    """What a world is like, beside its plan."""

    nodes: int
    gap_s: float
    """Between the repair of the usual faults and the lasting ones."""
    watch_s: float
    """How long the faults stay."""
    stops_a_node: bool
    """Then a node is stopped, if `restart-check` allows it."""
    awaits_return: bool
    """After the faults are lifted, the world waits for health and for the preferred leaders."""
    has_newcomers: bool = False
    """New clients begin while the faults stay."""


def shape_of(seed):
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} lasting shape")
    shape = Shape(
        nodes=5 if rng.random() < 0.15 else 3,
        gap_s=rng.choice((0.0, 1.0, 4.0, 12.0)),
        watch_s=LONG_S if rng.random() < 0.08 else SHORT_S,
        stops_a_node=rng.random() < 0.25,
        awaits_return=rng.random() < 0.2,
        has_newcomers=random.Random(f"{seed} new clients").random() < 0.5,
    )
    given = dict(one.split("=") for one in os.environ.get(SHAPE_VARIABLE, "").split(",") if one)
    return replace(shape, **{name: type(getattr(shape, name))(float(value)) for name, value in given.items()})


def options_of(seed, shape):
    """Give the options of a whole-system world with this shape."""
    rng, defaults = random.Random(f"{seed} lasting options"), NodeLimits()
    return Options(
        nodes=shape.nodes,
        voters=shape.nodes,
        partitions=shape.nodes,
        seconds=3.0,
        session_timeout_ms=defaults.session_timeout_ms,
        election_timeout_max_ms=defaults.election_timeout_max_ms,
        replica_lag_max_ms=defaults.replica_lag_max_ms,
        snapshot_entries=rng.choice((8192, 8192, 40)),
        commit_s=rng.choice((0.001, 0.005, 0.03)),
        real_transport=True,
        producers=0,
        consumers=0,
        members=2,
    )


def plan_of(seed):
    """Draw the seed's faults."""
    rng, shape = random.Random(f"{seed} lasting plan"), shape_of(seed)
    usual = every_plan.draw(seed, replace(options_of(seed, shape), members=0)) if rng.random() < 0.5 else ()
    forced, _, role = os.environ.get(FAULT_VARIABLE, "").partition("@")
    kind, _, ways = forced.partition(":")
    if kind not in ("", *KINDS, READS_HANG) or ways not in ("", "in", "out", "both") or role not in ("", *ROLES):
        raise SystemExit(f"{FAULT_VARIABLE} is kind[:in|out|both][@role], of {sorted({*KINDS})} and {sorted({*ROLES})}")
    first = kind or KINDS[seed % len(KINDS)]
    if first == "store_hangs" and not kind and seed // len(KINDS) % 2:
        first = READS_HANG
    lasting = _draw(rng, shape.nodes, LastingFault(first, 0, role or rng.choice(ROLES), way=ways))
    if shape.nodes == 5 and lasting and rng.random() < 0.8:
        second = _draw(rng, shape.nodes, LastingFault(kind or rng.choice(KINDS), 1, rng.choice(ROLES), way=ways))
        lasting += [] if any(fault.kind in (*COPIES, ALL_DISKS_SLOW) for fault in (*lasting, *second)) else second
    return (*(action for action in usual if action.kind in USUAL), *lasting)


def _draw(rng, nodes, fault):
    """Fill in what chance decides of one node's fault."""
    fault = replace(fault, value=round(rng.random(), 4))
    if fault.kind == NONE:
        return []
    if fault.kind in (*NODE_KINDS, *UNSTEADY_NODE_KINDS, ALL_DISKS_SLOW, READS_HANG):
        return [replace(fault, way="")]
    every = [(way, peer) for way in ("in", "out") for peer in range(nodes - 1)]
    ways = fault.way or rng.choice(("in", "out", "both", "some", "some"))
    if ways == "some":
        links = sorted(rng.sample(every, rng.randint(1, len(every))))
    else:
        links = [link for link in every if ways in (link[0], "both")]
    return [
        replace(fault, kind=rng.choice(MIXABLE_KINDS) if fault.kind == MIXED else fault.kind, way=way, peer=peer)
        for way, peer in links
    ]


def to_json(plan):
    """A plan as it is kept in a file."""
    return [asdict(action) for action in plan]


def from_json(data):
    """Read a plan."""
    return tuple(LastingFault(**item) if "victim" in item else Action(**item) for item in data)

"""What a seed does to its group: bursts of events, each followed by a calm. What cannot be done now does nothing."""

import random
from dataclasses import asdict, dataclass

PLACES = 4
"""How many programs there are. Each runs in at most one process at a time."""
CHURN = {"start": 5, "close": 3, "restart": 3, "bounce": 2, "resubscribe": 1.5, "subscribe": 1, "grow": 0.3}
"""What users do, and how often."""
FAULTS = {
    "move": 3,
    "fail": 1,
    "crash": 0.7,
    "stick": 3,
    "arrive": 3,
    "mute": 2,
    "reset": 1,
    "stall": 0.3,
    "cut": 0.6,
    "pause": 0.6,
    "evict": 0.4,
}
STORIES = (
    "close assign:close told:start",
    "close assign:grow told:start",
    "start revoke:close told:start",
    "close assign:move start reset",
    "close assign:start move reset",
    "start revoke:move reset",
    "start assign:move close reset move",
    "move calm restart",
    "start revoke:cut",
    "start revoke:evict",
    "start revoke:stall",
    "start revoke:mute fault:move",
    "stick start fault:close calm move move start arrive",
    "stick resubscribe calm move move arrive",
    "stick resubscribe calm arrive",
    "start stick calm move move start arrive",
)
"""Orders of events that chance seldom finds. Before a colon: the cue."""
CUES = ("", "", "", "", "assign", "revoke", "told", "fault")
PAUSES_S = (0.02, 0.3, 1.5, 4.0)
"""The longest time before an event."""


@dataclass(frozen=True)
class Action:
    """One event, `after_s` after the one before, or after its cue. `pick` settles all that is to be chosen in it."""

    kind: str
    pick: int
    after_s: float
    cue: str = ""
    """It waits a while for a callback to begin (`assign`, `revoke`), for a member to be `told` an assignment during
    one, or for a `fault` of a connection."""


def plan_of(seed):
    """Return the plan of a seed. Each has its own mixture, and one in five has no fault."""
    rng = random.Random(f"{seed} plan")
    rates = {kind: weight * rng.choice((0, 1, 1, 3)) for kind, weight in CHURN.items()} | {"start": CHURN["start"]}
    stories = [story for story in STORIES if not any(fault in story for fault in FAULTS)]
    if rng.random() < 0.8:
        rates |= {kind: weight * rng.choice((0, 0, 1, 3)) for kind, weight in FAULTS.items()}
        rates["arrive"], stories = rates["stick"], STORIES
    first = ["start", "calm", "close", "calm", "contend"] if rng.random() < 0.1 else []
    first += ["start"] * rng.randint(1, 3) + ["calm"] * rng.randint(0, 1)
    plan = [_action(word, rng, PAUSES_S) for word in first]
    for _ in range(rng.randint(2, 3)):
        kinds = rng.choices(list(rates), list(rates.values()), k=rng.randint(2, 8))
        burst = [f"{rng.choice(CUES)}:{kind}" for kind in kinds] if rng.random() < 0.4 else rng.choice(stories).split()
        pauses_s = PAUSES_S[: rng.randint(2, len(PAUSES_S))]
        plan += [_action(word, rng, pauses_s) for word in (*burst, "calm")]
    return tuple(plan)


def _action(word, rng, pauses_s):
    cue, _, kind = word.rpartition(":")
    longest_s = rng.choice(PAUSES_S[:2] if cue else pauses_s)
    return Action(kind, rng.getrandbits(32), round(rng.random() * longest_s, 3), cue)


def to_json(plan):
    """Return a plan as JSON can say it."""
    return [asdict(action) for action in plan]


def from_json(data):
    """Return the plan of such data."""
    return tuple(Action(**item) for item in data)

"""What a seed does to its world: a list of small steps, in any order. A step that cannot be done now does nothing."""

import random
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

STEPS = 420
_MULTIPLIER, _INCREMENT, _MASK = 6364136223846793005, 1442695040888963407, (1 << 64) - 1

PROGRESS = {"go": 40, "ask": 30, "tell": 30, "replicate": 80, "tick": 7}
FAULTS = {"late": 14, "lead": 2.5, "start": 1, "grant": 4, "operator": 0.5, "delete": 0.5}
"""How often each kind of step comes, on average. Every world draws how rare each is in it."""


@dataclass(frozen=True)
class Action:
    """One step. `pick` settles all that is to be chosen in it."""

    kind: str
    pick: int


Plan = tuple[Action, ...]


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed} plan")
    rates = {kind: weight * rng.choice((0.7, 1, 1.5)) for kind, weight in PROGRESS.items()}
    rates |= {kind: weight * rng.choice((0, 0.3, 1, 2)) for kind, weight in FAULTS.items()}
    kinds = rng.choices(list(rates), list(rates.values()), k=STEPS)
    return tuple(Action(kind, rng.getrandbits(32)) for kind in kinds)


def to_json(plan: Plan) -> list[Any]:
    """Return a plan as JSON can say it."""
    return [asdict(action) for action in plan]


def from_json(data: list[Any]) -> Plan:
    """Return the plan of such data."""
    return tuple(Action(**item) for item in data)


class Dice:
    """Chance of one step: it depends on nothing but the step's number."""

    def __init__(self, pick: int) -> None:
        self._state = pick
        self.below(1)

    def below(self, end: int) -> int:
        """Draw a number from 0 to `end` - 1."""
        self._state = (self._state * _MULTIPLIER + _INCREMENT) & _MASK
        return (self._state >> 33) % end

    def one_in(self, number: int) -> bool:
        """Draw something that happens once in so many times."""
        return self.below(number) == 0

    def choice[T](self, items: Sequence[T]) -> T:
        """Draw one of these."""
        return items[self.below(len(items))]


class _Calm(Dice):
    """Nothing that is rare happens."""

    def below(self, end: int) -> int:
        """Draw the highest number."""
        return end - 1


CALM = _Calm(0)

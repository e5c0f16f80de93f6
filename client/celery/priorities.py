"""Maps the priority of a message to that of a topic in its queue, by the rules of Redis or of RabbitMQ. Pure.

A "level" is the priority of a topic: the higher one goes first, and 0 is that of a queue's ordinary topics. Redis's
step 3 is level -3, and RabbitMQ's priority 5 is level 5. No function here raises an error for a message's priority.
"""

from bisect import bisect
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any

DEFAULT_STEPS = (0, 3, 6, 9)
LAST_OF_REDIS = 9
"""kombu takes any larger priority for this one."""
MAX_OF_RABBITMQ = 255
MAX_LEVELS = 16
"""How many levels of a queue get topics, beside 0. Each has up to two."""


@dataclass(frozen=True, slots=True)
class Steps:
    """Redis's `priority_steps`, ascending. The lowest goes first."""

    steps: tuple[int, ...]

    def level(self, priority: object) -> int:
        """Return the level of the step at or below a priority. As in kombu, one below all steps gets the last."""
        step = self.steps[bisect(self.steps, _clamped(priority, LAST_OF_REDIS)) - 1]
        return -step if len(self.steps) > 1 else 0

    @property
    def marks(self) -> tuple[int, ...]:
        """The levels from which `scale_of` restores this scale."""
        return tuple(-step for step in self.steps if step and len(self.steps) > 1)


@dataclass(frozen=True, slots=True)
class MaxPriority:
    """RabbitMQ's `x-max-priority`. The highest goes first."""

    highest: int

    def level(self, priority: object) -> int:
        """Return the level of a priority. A larger one counts as the highest."""
        return _clamped(priority, self.highest)

    @property
    def marks(self) -> tuple[int, ...]:
        """The levels from which `scale_of` restores this scale."""
        return (self.highest,) if self.highest else ()


type Scale = Steps | MaxPriority


def is_given(priority: object) -> bool:
    """Return whether a priority differs from that of a message without one."""
    return _clamped(priority, 1) != 0


def scale_of(levels: Collection[int]) -> Scale | None:
    """Return the scale that a queue's levels show, for a sender that has none of its own. Redis's goes first."""
    if steps := {-level for level in levels if level < 0}:
        return Steps(tuple(sorted(steps | {0})))
    return MaxPriority(max(levels)) if any(levels) else None


def within_limit(level: int, used: Iterable[int]) -> int:
    """Return a level if the queue has it or may get it. Otherwise return the nearest used one on the way to 0."""
    others = set(used) - {0}
    if level in others or len(others) < MAX_LEVELS:
        return level
    return max((one for one in others if 0 < one / level < 1), key=abs, default=0) if level else 0


def read_steps(given: Any) -> tuple[int, ...]:
    """Return the option `priority_steps` in ascending order. Raises ValueError."""
    if not (isinstance(given, list | tuple | range | set | frozenset) and given):
        raise ValueError(f"priority_steps is {given!r:.100}, not a list of integers such as {list(DEFAULT_STEPS)}")
    if wrong := [step for step in given if not isinstance(step, int)]:
        raise ValueError(f"priority_steps has {wrong[0]!r:.100}, which is no integer")
    return tuple(sorted({_clamped(step, LAST_OF_REDIS + 1) for step in given}))


def read_max_priority(given: Any) -> MaxPriority:
    """Return the scale of the argument `x-max-priority`, of at most 255. Raises ValueError."""
    try:
        highest = int(given)
    except TypeError, ValueError, OverflowError:
        highest = -1
    if highest < 0:
        raise ValueError(f"x-max-priority is {given!r:.100}, not an integer from 0 to {MAX_OF_RABBITMQ}")
    return MaxPriority(min(highest, MAX_OF_RABBITMQ))


def _clamped(priority: Any, highest: int) -> int:
    try:
        return max(0, min(int(priority), highest))
    except TypeError, ValueError, OverflowError:
        return 0

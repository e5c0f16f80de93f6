"""Plans from a seed which fault is injected when. Pure: the same seed, profile, shape and faults give the same plan.

A plan is a sequence of waves. A wave has one fault, or two that overlap. After it there is quiet time, in which the
cluster recovers and can be measured. Each fault of the profile comes once before any comes again. The order depends on
the seed.
"""

import json
import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from penstock.chaos.faults.base import Fault, Params, Shape

type Range = tuple[float, float]
"""Minimum and maximum."""
type Groups = Mapping[str, Sequence[Fault]]
"""Faults by group, as in `faults.registry.GROUPS`."""

LENGTHS_S: Mapping[str, Range] = {
    "pause-all-briefly": (0.2, 1.0),  # shorter than the session timeout
    "pause-leader": (3.0, 15.0),  # longer, so that other nodes take over
    "pause-controller": (3.0, 15.0),
    "pause-node": (3.0, 15.0),
    "pause-coordinator": (3.0, 15.0),
    "pause-queue-node": (3.0, 15.0),
    "leader-transfer": (14.0, 20.0),  # longer than preferred_leader_delay_ms, so that leaderships move
}
"""The lengths of faults that need a specific one. A profile can override them."""
STEPWISE = frozenset({"kill-repeatedly", "restart-node", "stop-all", "rolling-restart", "kill-in-turn"})
"""Faults that stop and start processes in steps. They never overlap with another fault of processes."""
OF_PROCESSES = frozenset(
    {"kill-coordinator", "pause-coordinator", "kill-queue-node", "pause-queue-node", "new-address", "new-addresses"}
)
"""Faults of other groups that also kill or freeze processes."""
SECOND_BEGINS = (0.1, 0.9)
"""When an overlapping fault begins, as a share of the first one's length."""


class PlanError(Exception):
    """The profile allows no plan, or the data is not a plan; the message says why."""


@dataclass(frozen=True, slots=True)
class Planned:
    """One planned fault."""

    id: int
    """Counted from 1, in the order of `at_s`."""
    at_s: float
    """When it begins, in seconds from the start of the plan."""
    fault: str
    duration_s: float
    """How long it lasts, from when it is in effect until it is healed."""
    params: Params

    @property
    def end_s(self) -> float:
        """When it will be healed."""
        return self.at_s + self.duration_s


type Plan = tuple[Planned, ...]


@dataclass(frozen=True, slots=True)
class Profile:
    """What a scenario requires of its plan."""

    weights: Mapping[str, float]
    """The weight of each fault, by name, for the draws after all have come once. Without any, there are no faults."""
    length_s: Range = (5.0, 20.0)
    lengths_s: Mapping[str, Range] = field(default_factory=dict)
    """Lengths that are specific to this profile, by the fault's name."""
    quiet_s: Range = (30.0, 40.0)
    """Time between two waves."""
    warm_up_s: float = 30.0
    """Time before the first fault."""
    overlap: float = 0.0
    """Share of waves in which a second fault overlaps the first."""

    def length_of(self, name: str) -> Range:
        """Return the minimum and maximum length of a fault."""
        return self.lengths_s.get(name) or LENGTHS_S.get(name) or self.length_s


def make_plan(seed: int, duration_s: float, profile: Profile, shape: Shape, groups: Groups) -> Plan:
    """Draw a plan whose faults are all healed by `duration_s`. Raises PlanError."""
    _check(profile, groups)
    return _Drawing(seed, duration_s, profile, shape, groups).plan()


def waves(plan: Plan) -> list[Plan]:
    """Split a plan into waves: parts between which no fault is active."""
    groups: list[list[Planned]] = []
    for planned in sorted(plan, key=lambda planned: (planned.at_s, planned.id)):
        if groups and planned.at_s < max(other.end_s for other in groups[-1]):
            groups[-1].append(planned)
        else:
            groups.append([planned])
    return [tuple(wave) for wave in groups]


def may_overlap(first: str, second: str, group_of: Mapping[str, str]) -> bool:
    """Whether two faults can overlap: faults of different groups can, and two that kill or freeze processes."""
    one, other = ("process" if name in OF_PROCESSES | STEPWISE else group_of[name] for name in (first, second))
    if one != other:
        return True
    return one == "process" and first != second and not STEPWISE & {first, second}


def to_json(plan: Plan) -> list[dict[str, Any]]:
    """Return the plan as data for JSON, which `from_json` reads."""
    return [asdict(planned) for planned in plan]


def from_json(items: Iterable[Mapping[str, Any]]) -> Plan:
    """Read a plan. Raises PlanError."""
    try:
        return tuple(
            Planned(int(i["id"]), float(i["at_s"]), str(i["fault"]), float(i["duration_s"]), dict(i["params"]))
            for i in items
        )
    except (KeyError, TypeError, ValueError) as error:
        raise PlanError(f"this is not a plan of faults: {error!r}") from error


def _check(profile: Profile, groups: Groups) -> None:
    known = {fault.name for faults in groups.values() for fault in faults}
    if unknown := sorted(profile.weights.keys() - known):
        raise PlanError(f"there are no faults {', '.join(unknown)}")
    if wrong := sorted(name for name, weight in profile.weights.items() if not weight > 0):
        raise PlanError(f"weights must be above 0: {', '.join(wrong)}")
    ranges = [profile.quiet_s, profile.length_s, *profile.lengths_s.values()]
    if wrong_ranges := [between for between in ranges if not 0 <= between[0] <= between[1]]:
        raise PlanError(f"no range of seconds: {wrong_ranges[0]}")


class _Drawing:
    """Draws one plan. Names are sorted first, so the order of sets does not matter."""

    def __init__(self, seed: int, duration_s: float, profile: Profile, shape: Shape, groups: Groups) -> None:
        self._seed, self._duration_s, self._profile, self._shape = seed, duration_s, profile, shape
        self._faults = {fault.name: fault for faults in groups.values() for fault in faults}
        self._group_of = {fault.name: group for group, faults in groups.items() for fault in faults}
        self._names = sorted(profile.weights)
        self._rng = random.Random(f"{seed}/plan")  # noqa: S311  a plan is to be repeatable, not secret
        self._plan: list[Planned] = []

    def plan(self) -> Plan:
        """Draw waves as long as they end in time."""
        at_s = self._profile.warm_up_s
        for name in self._order():
            wave = self._wave(name, at_s)
            if not wave:
                break
            self._plan += wave
            at_s = max(planned.end_s for planned in wave) + self._rng.uniform(*self._profile.quiet_s)
        if self._names and not self._plan:
            raise PlanError(f"{self._duration_s:g} s are too short for a fault after {self._profile.warm_up_s:g} s")
        return tuple(self._plan)

    def _order(self) -> Iterable[str]:
        yield from self._rng.sample(self._names, len(self._names))
        while self._names:
            yield self._weighted(self._names)

    def _weighted(self, names: Sequence[str]) -> str:
        return self._rng.choices(names, [self._profile.weights[name] for name in names])[0]

    def _wave(self, name: str, at_s: float) -> list[Planned]:
        """Draw a wave; empty if it would not end in time."""
        first = self._draw(len(self._plan) + 1, name, at_s)
        if first.end_s > self._duration_s:
            return []
        compatible = [other for other in self._names if may_overlap(name, other, self._group_of)]
        if not compatible or self._rng.random() >= self._profile.overlap:
            return [first]
        begins = at_s + first.duration_s * self._rng.uniform(*SECOND_BEGINS)
        second = self._draw(first.id + 1, self._weighted(compatible), begins)
        return [first, second] if second.end_s <= self._duration_s else [first]

    def _draw(self, number: int, name: str, at_s: float) -> Planned:
        """Draw one fault. Each has its own random generator, so changing one does not change the others."""
        length = round(self._rng.uniform(*self._profile.length_of(name)), 3)
        fault_rng = random.Random(f"{self._seed}/{number}/{name}")  # noqa: S311  as above
        params = json.loads(json.dumps(self._faults[name].draw(fault_rng, self._shape)))
        return Planned(number, round(at_s, 3), name, length, params)

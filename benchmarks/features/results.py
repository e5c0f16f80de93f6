"""What was measured, the statistics that follow from it, and its form in JSON. Pure."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any, NamedTuple, Self

GROWTH = 10
"""The large turn of a row has this many times the size of the small one."""


class Method(StrEnum):
    """How a row's cost follows from its turns. Both of its sides have the same method."""

    EACH = "each"
    """The cost of one unit: the difference between 10 N and N, over 9 N. Fixed costs cancel out."""
    AMONG = "among"
    """The whole cost of a job that is done with N and with 10 N things in the cluster. The latter counts."""
    ONCE = "once"
    """The whole cost of a job that has no size, over the N times that a turn does it."""

    def sizes(self, n: int) -> tuple[int, ...]:
        """Return the sizes of a side's turns."""
        return (n,) if self is Method.ONCE else (n, GROWTH * n)


class Statistic(StrEnum):
    """What an aim limits."""

    RATIO = "ratio"
    """Our CPU time over the baseline's."""
    GROWTH = "growth"
    """Our whole CPU time with 10 N over that with N."""
    ELAPSED = "elapsed"
    """Our seconds from start to end."""


class Aim(NamedTuple):
    """The most that a statistic's median should be."""

    most: float
    statistic: Statistic = Statistic.RATIO


class Cost(NamedTuple):
    """Seconds that some work took."""

    client_s: float
    """CPU time of the programs that a user runs."""
    servers_s: float
    """CPU time of the nodes, or of the baseline's server."""
    elapsed_s: float

    @property
    def cpu_s(self) -> float:
        """All CPU time."""
        return self.client_s + self.servers_s


class Round(NamedTuple):
    """The turns of both sides, each in the order of `Method.sizes`."""

    ours: Sequence[Cost]
    baseline: Sequence[Cost]
    """Empty if the row has none."""


@dataclass(frozen=True, slots=True)
class RowResult:
    """A row, and its rounds."""

    name: str
    title: str
    against: str
    unit: str
    method: Method
    n: int
    aim: Aim | None = None
    rounds: Sequence[Round] = ()
    skipped: str = ""
    """Why it did not run."""
    error: str = ""
    """Why it failed. It has no rounds then."""
    took_s: float = 0
    """The time for the whole row, with preparations and checks."""
    commit: str = ""
    """Of the code that was measured, with a + if files were changed."""

    def cost(self, turns: Sequence[Cost]) -> Cost:
        """Return the cost of one unit, from one side's turns in one round."""
        if self.method is Method.EACH:
            return Cost(*((more - less) / ((GROWTH - 1) * self.n) for less, more in zip(*turns, strict=True)))
        return turns[-1] if self.method is Method.AMONG else Cost(*(seconds / self.n for seconds in turns[0]))

    def values(self, statistic: Statistic) -> list[float]:
        """Return a statistic of each round. A round has no quotient if noise leaves one of its costs at 0 or below."""
        if statistic is Statistic.ELAPSED:
            return [self.cost(one.ours).elapsed_s for one in self.rounds]
        if statistic is Statistic.GROWTH:
            pairs = [(one.ours[1], one.ours[0]) for one in self.rounds if self.method is not Method.ONCE]
        else:
            pairs = [(self.cost(one.ours), self.cost(one.baseline)) for one in self.rounds if one.baseline]
        return [above.cpu_s / below.cpu_s for above, below in pairs if above.cpu_s > 0 and below.cpu_s > 0]

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> Self:
        """Return the result whose `asdict` has passed through JSON."""
        aim = fields["aim"] and Aim(fields["aim"][0], Statistic(fields["aim"][1]))
        rounds = [Round(*([Cost(*turn) for turn in side] for side in sides)) for sides in fields["rounds"]]
        return cls(**{**fields, "method": Method(fields["method"]), "aim": aim, "rounds": rounds})


@dataclass(frozen=True, slots=True)
class Results:
    """The rows of a run, and its machine."""

    machine: Mapping[str, Any]
    rows: list[RowResult] = field(default_factory=list)

    def to_json(self) -> str:
        """Return the text that `from_json` reads."""
        return json.dumps(asdict(self)) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read results. Raises ValueError."""
        try:
            fields = json.loads(text)
            return cls(fields["machine"], [RowResult.of(row) for row in fields["rows"]])
        except (LookupError, TypeError, ValueError) as error:
            raise ValueError(f"these are no results of benchmarks.features: {error!r}") from None


def joined(rows: Iterable[RowResult]) -> list[RowResult]:
    """Return one result for each row of several runs.

    Rounds of the same size and the same unchanged commit are put together. Otherwise the later result counts, unless
    it was skipped.
    """
    found: dict[str, RowResult] = {}
    for row in rows:
        earlier = found.get(row.name)
        if earlier and _are_alike(earlier, row):
            found[row.name] = replace(row, rounds=[*earlier.rounds, *row.rounds])
        elif earlier is None or not row.skipped:
            found[row.name] = row
    return list(found.values())


def _are_alike(one: RowResult, other: RowResult) -> bool:
    is_known = bool(one.commit) and not one.commit.endswith("+")
    return is_known and (one.commit, one.n) == (other.commit, other.n) and bool(one.rounds and other.rounds)

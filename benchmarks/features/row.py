"""What a row is: a feature's use, and the same job done in the way that a user would pick instead."""

import shutil
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from benchmarks.features.results import Aim, Method, RowResult
from benchmarks.features.site import Site

type Side = Callable[[Site, int], None]
"""One turn with a size: it prepares, does the work inside `Site.timed`, and checks that the work was done."""
LEAST_N = 2


@dataclass(frozen=True, slots=True)
class Row:
    """A row of the table."""

    name: str
    title: str
    n: int
    """The size of the small turn. The large one should take about 0.2 s of CPU time, or more, on the cheaper side."""
    ours: Side
    against: str = ""
    """The baseline's name."""
    baseline: Side | None = None
    _: KW_ONLY
    aim: Aim | None = None
    unit: str = "record"
    method: Method = Method.EACH
    needs: str = ""
    """A program that must be installed."""
    warms_up: bool = True

    def planned(self, scale: float) -> RowResult:
        """Return its result without rounds. That says if it must be skipped."""
        n = max(1 if self.method is Method.ONCE else LEAST_N, round(self.n * scale))
        skipped = f"there is no {self.needs} command" if self.needs and not shutil.which(self.needs) else ""
        return RowResult(self.name, self.title, self.against, self.unit, self.method, n, self.aim, skipped=skipped)

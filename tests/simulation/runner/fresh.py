"""`make fresh`: for so many minutes, worlds that nobody has run before. It tells what fails, and ends with 0.

The seeds are a commit's own: each new commit is tested with others, and the same one with the same. It ends on time,
whatever a world does: what is not at its end by then does not count.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tests.simulation.runner.found import Found
from tests.simulation.runner.pool import CPU_S, Worker
from tests.simulation.runner.replay import action_lines, name_of, short, smallest
from tests.simulation.runner.results import Tally
from tests.simulation.runner.worlds import KINDS, Kind, kind_of, violation_of

SHARES = {
    "busy": 18,
    "cluster": 20,
    "store": 15,
    "addresses": 5,
    "silence": 4,
    "outcomes": 6,
    "lasting": 20,
    "threads": 12,
    "frail": 10,
    "copying": 12,
    "damage": 12,
    "transactions": 8,
    "mirror": 10,
    "queueing": 8,
    "tiering": 12,
    "queues": 6,
    "members": 6,
    "consensus": 5,
    "replication": 5,
    "moving": 5,
}
"""Of the time, in proportion."""
SHRINK_S = 60.0
"""For one failure."""
SHRUNK = 3
"""So many failures of a kind of worlds are shrunk at most, of those that violate different things."""
SHOWN_SEEDS = 5
ENDLESS = ("stuck", "process died")
"""How worlds fail that are not run again to be shrunk: that would take too long, here and for whoever waits."""


@dataclass(frozen=True)
class Options:
    """How to run."""

    seeds: range
    minutes: float
    jobs: int
    folder: Path
    """For shrunk plans."""
    summary: Path | None = None
    """A file to write what failed to."""


@dataclass
class Finding:
    """What one kind of worlds violates."""

    found: Found
    seeds: list[int] = field(default_factory=list)
    path: Path | None = None
    """Of its plan, once that is smaller than the seed's."""

    def lines(self) -> Iterator[str]:
        """Tell it, with the commands that repeat it."""
        found, others = self.found, self.seeds[1:]
        more = f" (and {len(others)} more: {', '.join(map(str, others[:SHOWN_SEEDS]))})" if others else ""
        yield f"{found.world} seed {found.seed}: {short(found.violation)}{more}"
        yield f"  replay: make replay WORLD={found.world} SEED={found.seed}"
        if self.path is not None:
            actions = found.actions(kind_of(found.world).load())
            yield f"  shrunk to {len(actions)} actions: make replay PLAN={self.path}"
            yield from action_lines(actions)


class Fresh:
    """One run over several kinds of worlds."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._findings: dict[tuple[str, str], Finding] = {}

    async def run(self, shares: Mapping[str, int]) -> None:
        """Run each kind of worlds for its share of the time, then tell what failed."""
        ends, left = time.monotonic() + 60 * self._options.minutes, dict(shares)
        for name, share in shares.items():
            now = time.monotonic()
            await self._run_kind(kind_of(name), (ends - now) * share / sum(left.values()))
            del left[name]
        text = "".join(f"{line}\n" for line in self._lines())
        print(text, end="", flush=True)
        if self._options.summary is not None:
            self._options.summary.parent.mkdir(parents=True, exist_ok=True)
            self._options.summary.write_text(text if self._findings else "")

    async def _run_kind(self, kind: Kind, seconds: float) -> None:
        tally, seeds = Tally(), iter(self._options.seeds)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds), asyncio.TaskGroup() as lanes:
                for _ in range(self._options.jobs):
                    lanes.create_task(self._lane(kind, seeds, tally))
        print(
            f"{kind.name}: {tally.worlds} fresh worlds from seed {self._options.seeds.start} on, "
            f"{len(tally.failures)} failed; {tally.rate:.0f} a minute and core",
            flush=True,
        )

    async def _lane(self, kind: Kind, seeds: Iterator[int], tally: Tally) -> None:
        async with Worker(kind, CPU_S) as worker:
            for seed in seeds:
                report = await worker.run_plan(seed, None)
                tally.count(report)
                if report.failure is not None:
                    await self._note(worker, Found("", kind.name, seed, None, report.failure))

    async def _note(self, worker: Worker, found: Found) -> None:
        """Remember a failure. The first one of its sort is shrunk."""
        place = found.world, violation_of(found.violation)
        finding = self._findings.setdefault(place, Finding(found))
        finding.seeds.append(found.seed)
        many = sum(world == found.world for world, _ in self._findings) > SHRUNK
        if finding.found is not found or many or place[1] in ENDLESS:
            return
        path = self._options.folder / f"{name_of(found.world, found.seed, found.violation)}.json"

        def keep(smaller: Found) -> None:
            smaller.write(path)
            finding.found, finding.path = smaller, path

        await smallest(found, worker, SHRINK_S, keep)

    def _lines(self) -> Iterator[str]:
        if not self._findings:
            yield "no fresh world failed"
            return
        yield "Of the simulated worlds that nobody had run before, some failed:"
        for finding in self._findings.values():
            yield from finding.lines()
        yield "They fail only the nightly run. To keep a plan as a test, once the fault is understood:"
        yield "  make keep PLAN=file NAME=what-it-is SHOWS='what was wrong'"


async def fresh(world: str | None, options: Options) -> int:
    """Run fresh worlds of one kind, or of all; 0 whatever they do."""
    shares = {world: 1} if world else {name: share for name, share in SHARES.items() if KINDS[name].is_there}
    await Fresh(options).run(shares)
    return 0

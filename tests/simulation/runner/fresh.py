"""`make fresh`: worlds that nobody has run before. It succeeds only if each kind has run, and no world has failed.

Each kind runs its number of worlds (`Kind.least`), however long they take. While minutes are left, more follow in the
same proportion. A world that has begun is finished.
"""

import asyncio
import platform
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.simulation.runner.found import Found
from tests.simulation.runner.pool import CPU_S, Worker
from tests.simulation.runner.progress import duration
from tests.simulation.runner.replay import action_lines, name_of, short, smallest
from tests.simulation.runner.results import Tally
from tests.simulation.runner.worlds import Kind, kind_of, violation_of

SHRINK_S = 60.0
"""For one failure."""
SHRUNK = 3
"""Only the first so many findings of a run are shrunk, since one bug may fail every kind of worlds."""
SHOWN_SEEDS = 5
STUCK = "stuck"
ENDLESS = (STUCK, "process died")
"""How worlds fail that are not run again to be shrunk: that would take too long, here and for whoever waits."""


@dataclass(frozen=True)
class Options:
    """How to run."""

    seeds: range
    minutes: float
    jobs: int
    folder: Path
    """For shrunk plans."""
    limit_s: float = CPU_S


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
    """One run over several kinds of worlds, in the same processes."""

    def __init__(self, kinds: Sequence[Kind], options: Options) -> None:
        self._options = options
        self._tallies = {kind: Tally() for kind in kinds}
        # Several kinds draw the same faults from the same seed, so each begins at another place.
        self._places = {kind: len(options.seeds) * at // len(kinds) for at, kind in enumerate(kinds)}
        self._findings: dict[tuple[str, str], Finding] = {}

    async def run(self) -> bool:
        """Run the worlds, and tell what became of them, also if interrupted. Return whether all is well."""
        turns = self._turns(time.monotonic() + 60 * self._options.minutes)
        try:
            async with asyncio.TaskGroup() as lanes:
                for _ in range(self._options.jobs):
                    lanes.create_task(self._lane(turns))
        finally:
            print(*self._lines(), sep="\n", flush=True)
        return not self._findings and not self._missing()

    def _turns(self, ends: float) -> Iterator[tuple[Kind, int]]:
        """Give the next world to run. It is of the kind that has begun the smallest part of its number."""
        seeds, begun = self._options.seeds, dict.fromkeys(self._tallies, 0)
        while left := [kind for kind, number in begun.items() if number < len(seeds)]:
            kind = min(left, key=lambda kind: begun[kind] / kind.least)
            # After a stuck world the run has failed, and each further one might take as long.
            is_stuck = any(violation == STUCK for _, violation in self._findings)
            if time.monotonic() >= ends and (begun[kind] >= kind.least or is_stuck):
                return
            seed = seeds[(self._places[kind] + begun[kind]) % len(seeds)]
            begun[kind] += 1
            yield kind, seed

    async def _lane(self, turns: Iterator[tuple[Kind, int]]) -> None:
        async with Worker(*self._tallies, limit_s=self._options.limit_s) as worker:
            for kind, seed in turns:
                report = await worker.run_plan(kind, seed, None)
                self._tallies[kind].count(report)
                if report.failure is not None:
                    await self._note(worker, Found("", kind.name, seed, None, report.failure))

    async def _note(self, worker: Worker, found: Found) -> None:
        """Remember a failure. The first one of its sort is shrunk."""
        place = found.world, violation_of(found.violation)
        finding = self._findings.setdefault(place, Finding(found))
        finding.seeds.append(found.seed)
        if finding.found is not found or len(self._findings) > SHRUNK or place[1] in ENDLESS:
            return
        path = self._options.folder / f"{name_of(found.world, found.seed, found.violation)}.json"

        def keep(smaller: Found) -> None:
            smaller.write(path)
            finding.found, finding.path = smaller, path

        await smallest(found, worker, SHRINK_S, keep)

    def _missing(self) -> list[str]:
        """Name the kinds that have run no world."""
        return [kind.name for kind, tally in self._tallies.items() if not tally.worlds]

    def _lines(self) -> Iterator[str]:
        for kind, tally in self._tallies.items():
            first, took = self._options.seeds[self._places[kind]], duration(tally.cpu_s)
            ran = f"{tally.worlds} worlds from seed {first} on"
            yield f"{kind.name}: {ran}, {len(tally.failures)} failed ({took} of CPU)"
        if missing := self._missing():
            yield f"No world ran of these kinds: {', '.join(missing)}"
        for finding in self._findings.values():
            yield from finding.lines()
        if self._findings:
            yield "To keep a plan as a test, once the fault is understood:"
            yield "  make keep PLAN=file NAME=what-it-is SHOWS='what was wrong'"
        worlds = sum(tally.worlds for tally in self._tallies.values())
        failed = sum(len(tally.failures) for tally in self._tallies.values())
        yield f"{worlds} fresh worlds, {failed} failed, on Python {platform.python_version()}"


async def fresh(kinds: Sequence[Kind], options: Options) -> int:
    """Run fresh worlds; 1 if one fails, or if a kind has run none."""
    return 0 if await Fresh(kinds, options).run() else 1

"""`make replay`, `make shrink`: one world again, with its trace; and a smaller plan that fails alike."""

import asyncio
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.simulation.runner.found import REGRESSIONS, Found
from tests.simulation.runner.pool import CPU_S, ROOT, Worker, environment
from tests.simulation.runner.shrink import Shrinker
from tests.simulation.runner.worker import quiet_process
from tests.simulation.runner.worlds import events_of, facts_of, kind_of, violation_of

SHOWN_ACTIONS = 40


def replay(found: Found, trace: Path | None = None) -> int:
    """Run a world again and print what happens in it; 1 if it fails."""
    worlds = kind_of(found.world).load()
    quiet_process()
    actions = found.actions(worlds)
    result = worlds.run(found.seed, actions, record=True)
    lines = result.lines or ()
    if trace is not None:
        trace.parent.mkdir(parents=True, exist_ok=True)
        trace.write_text("".join(f"{line}\n" for line in lines))
    else:
        print(*lines, sep="\n")
    print(f"{found.world} seed {found.seed}: a plan of {len(actions)} actions, {events_of(result)} events")
    for line in action_lines(actions):
        print(line)
    for name, number in sorted(facts_of(result).items()):
        print(f"    {name} {number}")
    print(f"hash {result.hash:016x}")
    print(result.failure or "no failure")
    if trace is not None:
        print(f"{len(lines)} lines of trace in {trace}")
    return 0 if result.failure is None else 1


async def shrink(found: Found, path: Path, seconds: float, limit_s: float = CPU_S) -> int:
    """Look for a smaller plan that fails with the same violation, write it, and print it; 0 if the world fails at all.

    The plans run in another process, so that one which does not end, or ends the process, does no harm.
    """
    smaller: list[Found] = []
    started = time.monotonic()
    async with Worker(kind_of(found.world), limit_s=limit_s) as worker:
        how = await smallest(found, worker, seconds, smaller.append)
    if not smaller:
        print(f"{found.world} seed {found.seed}: no failure")
        return 1
    worlds, last = kind_of(found.world).load(), replace(smaller[-1], name=path.stem)
    last.write(path)
    before, plan = found.actions(worlds), last.actions(worlds)
    print(f"  shrunk from {len(before)} actions to {len(plan)} ({how}, {time.monotonic() - started:.0f} s):")
    for line in action_lines(plan):
        print(line)
    print(f"  {short(last.violation)}")
    print(f"  replay: make replay PLAN={path}")
    return 0


async def smallest(found: Found, worker: Worker, seconds: float, on_smaller: Callable[[Found], None]) -> str:
    """Look for the smallest plan that fails with the same violation; say how much was tried.

    `on_smaller` gets the world with its whole plan, if that fails, and with each smaller one that does.
    """
    worlds, kind = kind_of(found.world).load(), ""
    actions, ends = found.actions(worlds), time.monotonic() + seconds

    async def fails(plan: tuple[Any, ...]) -> bool:
        nonlocal kind
        data = worlds.to_json(plan)
        failure = (await worker.run_plan(kind_of(found.world), found.seed, data)).failure
        if failure is None or (kind and violation_of(failure) != kind):
            return False
        kind = violation_of(failure)
        on_smaller(replace(found, plan=tuple(data), violation=failure))
        return True

    if not await fails(actions):
        return "1 world"
    shrinker = Shrinker(fails, lambda: time.monotonic() > ends)
    _, minimal = await shrinker.shrink(actions)
    return f"{shrinker.tried} worlds{'' if minimal else ', out of time'}"


def keep(found: Found, name: str, shows: str, folder: Path = REGRESSIONS) -> int:
    """Write a world that failed to the folder of those that must not fail again; 1 if it is none.

    With its whole plan: which one a seed gives changes with the worlds.
    """
    violation = found.violation or found.run().failure
    if violation is None:
        print(f"{found.world} seed {found.seed}: no failure")
        return 1
    worlds, path = kind_of(found.world).load(), folder / f"{name}.json"
    data = tuple(worlds.to_json(found.actions(worlds)))
    Found(name, found.world, found.seed, data, short(violation), shows).write(path)
    print(f"kept in {path}; tests/simulation/test_regressions.py runs it")
    return 0


async def compare(found: Found) -> int:
    """Run a world in two processes with different hash seeds and print where their traces part; 1 if they do."""
    with tempfile.TemporaryDirectory() as folder:
        plan = Path(folder) / "plan.json"
        found.write(plan)
        traces = [Path(folder) / name for name in ("one", "other")]
        await asyncio.gather(*(_traced(plan, trace, seed) for seed, trace in enumerate(traces, 1)))
        one, other = (trace.read_text().splitlines() for trace in traces)
    same = next((at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other)))
    if same == len(one) == len(other):
        print(f"{found.world} seed {found.seed}: the traces of two processes are alike ({same} lines)")
        return 0
    print(f"{found.world} seed {found.seed}: the traces of two processes part after {same} lines:")
    for mark, lines in (("   ", one[max(0, same - 3) : same]), ("1: ", one[same:][:3]), ("2: ", other[same:][:3])):
        for line in lines:
            print(f"    {mark}{short(line)}")
    return 1


async def _traced(plan: Path, trace: Path, hash_seed: int) -> None:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "tests.simulation.runner", "replay", "--plan", str(plan), "--trace", str(trace)),
        cwd=ROOT,
        env=environment() | {"PYTHONHASHSEED": str(hash_seed)},
        stdout=subprocess.DEVNULL,
    )
    try:
        await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


def action_lines(actions: tuple[Any, ...]) -> Iterator[str]:
    """Tell a plan, or how it begins."""
    for action in actions[:SHOWN_ACTIONS]:
        yield f"    {action}"
    if len(actions) > SHOWN_ACTIONS:
        yield f"    … and {len(actions) - SHOWN_ACTIONS} more"


def short(failure: str) -> str:
    """A failure in one line."""
    lines = failure.strip().splitlines()
    line = lines[-1] if lines[0].startswith("Traceback") else lines[0]
    return line if len(line) <= 500 else line[:500] + " …"


def name_of(world: str, seed: int, failure: str = "") -> str:
    """A name for a failure, good for a file."""
    return "-".join(filter(None, (*re.findall(r"[a-z0-9]+", violation_of(failure).lower()), world, str(seed))))

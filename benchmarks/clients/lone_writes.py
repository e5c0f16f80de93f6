"""Measures the Python client's CPU time for a lone write, blocking and with asyncio, by turns with other checkouts.

    python -m benchmarks.lone_writes [--against CHECKOUT ...] [--turns 8] [--writes 500] [--pause-ms 0] [--nodes 3]

A lone write is a `send_and_wait` of 100 bytes. The next begins when it has returned, or --pause-ms later. The CPU time
is that of the client's process, with gRPC's threads. Each other checkout needs its `.venv`. All clients write to the
same nodes, which are this checkout's. They stay up and take turns, every second time backwards, after a turn that is
not counted.

The summary has the median and the range of the turns. A ratio compares the statistics of one turn with those of the
first checkout in --against, or else of this one. The control is a second process with that same code.
"""

import argparse
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from penstock.cli.bench.machine import interpreter
from penstock.client import blocking

WRITER = Path(__file__).with_name("lone_writer.py")
TOPIC = "lone"
KINDS = ("blocking", "asyncio")
STATS = ("ms of CPU for a write", "ms for a write, p50")
THIS, CONTROL = "this checkout", "control"

Writer = subprocess.Popen[str]
type Turns = Mapping[str, Sequence[float]]
"""One statistic of each turn, by the name of the checkout. Ratios are over the first."""


@contextmanager
def writer(python: str, bootstrap: str, kind: str) -> Iterator[Writer]:
    """Start a client process, and kill it at the end."""
    command = [python, "-P", str(WRITER), bootstrap, TOPIC, kind]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:  # noqa: S603 - ours
        try:
            yield process
        finally:
            process.kill()


def turn_of(process: Writer, writes: int, pause_ms: float) -> list[float]:
    """Let a client write, and return its STATS. Raises RuntimeError if it has failed."""
    print(writes, pause_ms / 1000, file=process.stdin, flush=True)
    if not (answer := process.stdout and process.stdout.readline()):
        raise RuntimeError("a client has failed")
    return [1000 * float(seconds) for seconds in answer.split()]


def measure(writers: Mapping[tuple[str, str], Writer], asked: argparse.Namespace) -> Mapping[str, Turns]:
    """Let the clients, given by kind and checkout, take their turns. Return the results by their title."""
    results: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for process in writers.values():
        turn_of(process, asked.writes, 0)
    for turn in range(asked.turns):
        for kind, name in reversed(list(writers)) if turn % 2 else writers:
            values = turn_of(writers[kind, name], asked.writes, asked.pause_ms)
            for statistic, value in zip(STATS, values, strict=True):
                results[f"{kind}, {statistic}"][name].append(value)
    return results


def report(turns: Turns) -> Iterator[str]:
    """Return a line for each checkout."""
    (first, firsts), *others = turns.items()
    yield f"  {first}: {_spread(firsts)}"
    for name, values in others:
        ratios = [value / base for value, base in zip(values, firsts, strict=True)]
        yield f"  {name}: {_spread(values)}; over {first} {_spread(ratios)}"


def _spread(values: Sequence[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, nargs="+", default=[], metavar="CHECKOUT")
    parser.add_argument("--turns", type=int, default=8)
    parser.add_argument("--writes", type=int, default=500, help="of each client in a turn")
    parser.add_argument("--pause-ms", type=float, default=0, help="after each write")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    asked = parser.parse_args()
    if min(asked.turns, asked.writes, asked.nodes) < 1 or asked.pause_ms < 0:
        parser.error("it takes at least one turn, write and node, and the pause is not negative")
    pythons = {str(root): str(root / ".venv" / "bin" / "python") for root in asked.against} | {THIS: sys.executable}
    if missing := [python for python in pythons.values() if not Path(python).exists()]:
        parser.error(f"there is no {missing[0]}")
    pythons[CONTROL] = next(iter(pythons.values()))
    print(interpreter(), flush=True)
    with ExitStack() as stack:
        bootstrap = stack.enter_context(new_cluster(asked.nodes, asked.path)).bootstrap
        with blocking.Admin(bootstrap) as admin:
            admin.create_topic(TOPIC, 1)
        writers = {
            (kind, name): stack.enter_context(writer(python, bootstrap, kind))
            for kind in KINDS
            for name, python in pythons.items()
        }
        results = measure(writers, asked)
    for title, turns in results.items():
        print(title, *report(turns), sep="\n")


if __name__ == "__main__":
    main()

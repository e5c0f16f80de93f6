"""Measures the index of keys: what it costs writers, and reads and conditional appends beside JetStream's.

    python -m benchmarks.keys [--baseline FOLDER] [--rows bulk reads ...] [--rounds 5] [--scale 1] [--path DIR]

Needs Go, and about 10 GB of disk. Three nodes, six partitions, values of 100 bytes. The two sides of a line take turns,
and its ratio is the median of the rounds. A wrong result ends the program with an error. benchmarks/README.md has the
method. The rows:

    bulk     keyed writes in bulk to a topic with the index, over those to one without
    without  topics without the index, over those of the checkout that --baseline names
    reads    keys read by 64 callers, one or 100 in a call, over JetStream's single reads from its leader
    appends  conditional appends by 64 callers, over those of a JetStream that syncs
    size     the time of a read among 10 million records, over that among 1 million
"""

import argparse
import itertools
import os
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.common.checkout import Checkout, CheckoutError
from benchmarks.common.procfs import SERVERS_VARIABLE
from benchmarks.common.quiet import wait_quiet
from benchmarks.go_programs import KEY_CLIENT, PUBLISH_CLIENT, ClientError
from benchmarks.peers.jetstream import JetStream
from benchmarks.requests.keys_systems import (
    BRIEF,
    CALLERS,
    CheckError,
    JetStreamKeys,
    KeyLoad,
    PenstockKeys,
    Turn,
    keyed_records,
    sample,
)
from benchmarks.system import System, UnavailableError
from benchmarks.systems.penstock import BaselineSystem, PenstockSystem
from penstock.cli.bench.machine import interpreter, patient_gc

TURN_S = 1.0
BULK_RECORDS = 300_000
READ_KEYS, READ_VERSIONS = 100_000, 2
APPENDED_KEYS = 20 * CALLERS
FEW_RECORDS, MANY_RECORDS = 1_000_000, 10_000_000
SAMPLED_KEYS = 20_000
"""How many of a topic's keys one turn reads."""


class Side(NamedTuple):
    """The servers of one side of a ratio, and its turn."""

    pids: Mapping[str, int]
    turn: Callable[[], Turn]


class Line(NamedTuple):
    """A ratio that is to be measured."""

    name: str
    aim: str
    ours: Side
    other: Side


@dataclass(frozen=True, slots=True)
class RowRun:
    """The options of the run, and the servers of one row, which stop when `stack` closes."""

    stack: ExitStack
    path: Path | None
    scale: float
    baseline: Checkout | None

    @property
    def seconds(self) -> float:
        """The measured time of a turn that runs for a time."""
        return max(0.5, TURN_S * self.scale)

    def scaled(self, count: int) -> int:
        """Return a number of records or keys for this run."""
        return max(100, int(count * self.scale))

    def penstock(self, system: PenstockSystem | None = None) -> PenstockKeys:
        """Start three nodes."""
        return PenstockKeys(self._started(system or PenstockSystem()))

    def jetstream(self, name: str) -> JetStreamKeys:
        """Start three servers."""
        return JetStreamKeys(self._started(JetStream(name)))

    def _started[S: System](self, system: S) -> S:
        system.prepare()
        folder = self.stack.enter_context(tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=self.path))
        self.stack.callback(system.stop)
        system.start(Path(folder))
        return system


def bulk_side(run: RowRun, nodes: PenstockKeys, topic: str, *, key_index: bool) -> Side:
    """Return the side that writes new keys in each turn."""
    nodes.create(topic, key_index=key_index)
    count = run.scaled(BULK_RECORDS)
    firsts = itertools.count(0, count)

    def turn() -> Turn:
        first = next(firsts)
        return nodes.bulk(topic, keyed_records(range(first, first + count), 1))

    return Side(nodes.pids, turn)


def bulk(run: RowRun) -> Iterator[Line]:
    """Yield the lines of this row."""
    nodes = run.penstock()
    indexed, plain = bulk_side(run, nodes, "indexed", key_index=True), bulk_side(run, nodes, "plain", key_index=False)
    yield Line("bulk writes/s with the index, without", "0.6", indexed, plain)


def without(run: RowRun) -> Iterator[Line]:
    """Yield the lines of this row."""
    PUBLISH_CLIENT.build()
    both = run.penstock(), run.penstock(BaselineSystem(run.baseline))
    ours, other = (bulk_side(run, nodes, "plain", key_index=False) for nodes in both)
    yield Line("bulk writes/s without the index, baseline", "1", ours, other)
    ours, other = (Side(nodes.pids, partial(nodes.singles, "plain", run.seconds)) for nodes in both)
    yield Line("single writes/s without the index, baseline", "1", ours, other)


def reads(run: RowRun) -> Iterator[Line]:
    """Yield the lines of this row."""
    KEY_CLIENT.build()
    nodes, peer, keys = run.penstock(), run.jetstream("jetstream"), run.scaled(READ_KEYS)
    load = KeyLoad("table", "key_reads", range(keys), run.seconds, versions=READ_VERSIONS)
    nodes.create(load.topic, key_index=True)
    nodes.fill(load.topic, keys, READ_VERSIONS)
    peer.create(load)

    def side(system: PenstockKeys | JetStreamKeys, per_call: int) -> Side:
        asked = replace(load, per_call=per_call)
        return Side(system.pids, lambda: system.by_key(replace(asked, numbers=sample(keys, SAMPLED_KEYS))))

    yield Line("keys read/s, 1 in a call, JetStream", "0.5", side(nodes, 1), side(peer, 1))
    yield Line("keys read/s, 100 in a call, JetStream's 1", "1", side(nodes, 100), side(peer, 1))


def appends(run: RowRun) -> Iterator[Line]:
    """Yield the lines of this row."""
    KEY_CLIENT.build()
    nodes, peer = run.penstock(), run.jetstream("jetstream-synced")
    load = KeyLoad("accounts", "key_appends", range(run.scaled(APPENDED_KEYS)), run.seconds)
    nodes.create(load.topic, key_index=True)
    peer.create(load)
    ours, other = Side(nodes.pids, partial(nodes.by_key, load)), Side(peer.pids, partial(peer.by_key, load))
    yield Line("conditional appends/s, JetStream synced", "0.7", ours, other)


def size(run: RowRun) -> Iterator[Line]:
    """Yield the lines of this row."""
    KEY_CLIENT.build()
    nodes = run.penstock()

    def side(topic: str, keys: int) -> Side:
        nodes.create(topic, key_index=True)
        nodes.fill(topic, keys)

        def turn() -> Turn:
            rate = nodes.by_key(KeyLoad(topic, "key_reads", sample(keys, SAMPLED_KEYS), run.seconds, clients=1))
            return rate._replace(statistic=1e6 / rate.statistic)

        return Side(nodes.pids, turn)

    few, many = run.scaled(FEW_RECORDS), run.scaled(MANY_RECORDS)
    yield Line(f"µs of a read among {many:,}, {few:,}", "≤ 1.5", side("many", many), side("few", few))


ROWS = {row.__name__: row for row in (bulk, without, reads, appends, size)}
HEAD = f"{'':46}{'first':>10}{'second':>10}{'ratio':>7}  {'range':16}{'aim':7}servers' CPU µs for each"


def measured(line: Line, rounds: int) -> str:
    """Give both sides a turn to warm up, and then the rounds. Every second one runs backwards. Return the result."""
    sides, turns = (line.ours, line.other), (list[Turn](), list[Turn]())
    for number in range(rounds + 1):
        for at in sorted((0, 1), reverse=bool(number % 2)):
            os.sync()  # otherwise an fsync would wait for what the other side has left in the page cache
            wait_quiet({str(pid): pid for side in sides for pid in side.pids.values()}, patience=BRIEF)
            os.environ[SERVERS_VARIABLE] = " ".join(map(str, sides[at].pids.values()))
            turns[at].append(sides[at].turn())
    ours, other = (side[1:] for side in turns)
    ratios = [one.statistic / two.statistic for one, two in zip(ours, other, strict=True)]
    stats = "".join(f"{median(turn.statistic for turn in side):10,.0f}" for side in (ours, other))
    cpu = ", ".join(f"{median(turn.cpu_us for turn in side):.1f}" for side in (ours, other))
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    return f"{line.name:46}{stats}{median(ratios):7.2f}  {spread:16}{line.aim:7}{cpu}"


def main(arguments: list[str] | None = None) -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", nargs="+", choices=ROWS, help="default: all; `without` only with --baseline")
    parser.add_argument("--baseline", type=Path, help="another checkout, with its own .venv")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the records and the time of a turn")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    asked = parser.parse_args(arguments)
    rows = asked.rows or [name for name in ROWS if name != "without" or asked.baseline]
    if "without" in rows and asked.baseline is None:
        parser.error("the row `without` needs --baseline")
    if asked.rounds < 1 or asked.scale <= 0:
        parser.error("--rounds and --scale must be above 0")
    try:
        baseline = Checkout.checked(asked.baseline) if "without" in rows else None
        print(interpreter(), HEAD, sep="\n", flush=True)
        for name in rows:
            with ExitStack() as stack, patient_gc():
                for line in ROWS[name](RowRun(stack, asked.path, asked.scale, baseline)):
                    print(measured(line, asked.rounds), flush=True)
    except (CheckoutError, UnavailableError, ClientError, CheckError) as error:
        raise SystemExit(str(error)) from error


if __name__ == "__main__":
    main()

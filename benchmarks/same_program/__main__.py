"""Runs the same programs for Kafka, with their defaults, on Penstock and on Kafka by turns.

    python -m benchmarks.same_program [--rows a,b] [--systems a,b] [--baseline CHECKOUT] [--control] [--rounds N]
                                      [--scale X] [--cold] [--out FILE] [--folder DIR]
    python -m benchmarks.same_program --table FILE

It prints each row when it ends, and then writes the results so far to FILE. Above 1, a ratio is better for Penstock.
benchmarks/README.md has the method.

Exit codes: 0 everything ran, 1 a turn failed, 2 the run could not start, 130 interrupted.
"""

import argparse
import math
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path

from benchmarks.common import machine
from benchmarks.common.checkout import Checkout, CheckoutError
from benchmarks.common.disks import NoDiskError
from benchmarks.peers.kafka import jars
from benchmarks.registry import BASELINE, CONTROL, PRODUCT
from benchmarks.same_program import jvm, plan, report, sites
from benchmarks.same_program.results import Results, RowResult
from benchmarks.same_program.rows import ROWS, Row
from benchmarks.same_program.turns import RowRun
from benchmarks.system import UnavailableError

ROUNDS = 8


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    os.environ.setdefault("grpc_proxy", "")  # no HTTP proxy between the benchmark and its servers
    parser = _parser()
    asked = parser.parse_args(arguments)
    if asked.rounds < 1 or not 0 < asked.scale < math.inf:
        parser.error("--rounds and --scale must be above 0")
    if BASELINE in asked.systems and not asked.baseline:
        parser.error(f"{BASELINE} needs --baseline")
    try:
        if asked.table:
            _print(report.markdown(Results.load(asked.table).rows))
            return 0
        results = _run(asked)
    except (CheckoutError, NoDiskError, UnavailableError, OSError, RuntimeError, ValueError) as error:
        sys.stderr.write(f"{error}\n")
        return 2
    except KeyboardInterrupt:
        return 130
    _print(["", *report.markdown(results.rows)])
    return 1 if any(turn.error for row in results.rows for turn in row.turns) else 0


def _parser() -> argparse.ArgumentParser:
    rows = "rows:\n" + "\n".join(f"  {row.name}: {row.title}" for row in ROWS)
    parser = argparse.ArgumentParser(
        "benchmarks.same_program",
        description=__doc__,
        epilog=rows,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, names = parser.add_argument, [row.name for row in ROWS]
    usual = [PRODUCT, plan.KAFKA, plan.KAFKA_SYNCED]
    add("--rows", type=_some_of(names), default=names, help="names, comma separated; default: all")
    add("--systems", type=_some_of(plan.SYSTEMS), default=usual, help=f"likewise; default: {','.join(usual)}")
    add("--baseline", type=Path, help=f"adds {BASELINE}: the nodes of another checkout with a .venv")
    add("--control", action="store_true", help=f"adds {CONTROL}: a second cluster of this checkout")
    add("--rounds", type=int, default=ROUNDS, help=f"default: {ROUNDS}")
    add("--scale", type=float, default=1.0, help=f"multiplies the filled topics and a turn's {plan.TURN_S} s")
    add("--cold", action="store_true", help="leave out the brokers' first warm-up, which is unfair to Kafka")
    add("--out", type=Path, default=Path("bench-results/same-program.json"), help="default: %(default)s")
    add("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where the systems' data goes")
    add("--table", type=Path, help="measure nothing, and print the results in this file as Markdown")
    return parser


def _some_of(known: Sequence[str]) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"there is no {', '.join(unknown)}; there are {', '.join(known)}")
        return text.split(",")

    return names


def _run(asked: argparse.Namespace) -> Results:
    rows = [row for row in ROWS if row.name in asked.rows]
    systems = plan.order([*asked.systems, *[BASELINE] * bool(asked.baseline), *[CONTROL] * asked.control], 0)
    baseline = Checkout.checked(asked.baseline) if asked.baseline else None
    if any(row.needs_java for row in rows):
        jvm.prepare()
    settings = {"scale": asked.scale, "kafka": jars.kafka_version(), "baseline": baseline and baseline.commit}
    results = Results(machine.describe(asked.folder), settings)
    asked.out.parent.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=asked.folder) as folder,
        sites.running(systems, Path(folder), baseline) as running,
        closing(jvm.Jvm(Path(folder))) as client_jvm,
    ):
        kafka = next((site for site in running.values() if isinstance(site, sites.KafkaSite)), None)
        if kafka is not None and not asked.cold:
            results.settings["warm_up"] = asdict(kafka.warm_up())
        for row in rows:
            results.rows.append(_measure(row, running, client_jvm, asked))
            results.save(asked.out, report.summary(results.rows))
            _print(report.text(results.rows[-1]))
    return results


def _measure(row: Row, running: Mapping[str, sites.Site], client_jvm: jvm.Jvm, asked: argparse.Namespace) -> RowResult:
    began = time.monotonic()
    run = RowRun(row, running, client_jvm, asked.scale)
    run.warm_up()
    turns = [turn for number in range(asked.rounds) for turn in run.round(number)]
    run.close()
    return RowResult(row.name, row.title, turns, time.monotonic() - began)


def _print(lines: Iterable[str]) -> None:
    print(*lines, sep="\n", flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())

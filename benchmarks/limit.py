"""The ceiling: the best that this data path can reach on this machine with the same libraries.

    python -m benchmarks.limit [--short] [--path DIR] [--system NAME] [WORKLOAD ...]

Four processes, three servers and a client, do the bare minimum: the client sends to a leader, the leader to two
followers, over plain grpc.aio with coalesced messages. Each commits durably to LMDB and acknowledges. See
benchmarks/systems/limit*.py. Prints one line of JSON for each workload.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.plan import can
from benchmarks.registry import MODULES, prepare_client, system
from benchmarks.result import Load
from benchmarks.system import System
from benchmarks.workloads import Workload, workloads
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import interpreter


def run(name: str, workload: Workload, path: Path | None = None) -> Load:
    """Run one workload on a new system, in a temporary folder below `path`."""
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=path) as folder:
        servers = system(name)
        servers.prepare()
        try:
            servers.start(Path(folder))
            servers.create(workload)
            if workload.cold:
                client(servers, workload, "--fill")
                servers.restart()
            return Load.from_json(json.loads(client(servers, workload)))
        finally:
            servers.stop()


def client(servers: System, workload: Workload, *options: str) -> str:
    """Run the client process and return what it printed."""
    command = [sys.executable, "-m", "benchmarks.drive", servers.name, servers.bootstrap, *options]
    text = json.dumps(workload.to_json())
    ran = subprocess.run(command, input=text, check=True, stdout=subprocess.PIPE, text=True)  # noqa: S603 - our own
    return ran.stdout


def summary(name: str, workload: Workload, load: Load) -> dict[str, str | float]:
    """Return the most important statistics."""
    histogram = LatencyHistogram(load.latency)
    stats: dict[str, str | float] = {
        "system": name,
        "workload": workload.name,
        "interpreter": interpreter(),
        "records_s": round(load.records / load.seconds),
        "mb_s": round(load.bytes / load.seconds / 1e6, 1),
        "client_cpu": round(load.client_cpu_s / load.seconds, 2),
    }
    if histogram.count:
        for percent in (50, 99, 99.9):
            stats[f"p{percent}_ms"] = round(histogram.percentile(percent), 2)
        stats["max_ms"] = round(histogram.max_us / 1000, 2)
    return stats


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workload", nargs="*", help="names; default: all")
    parser.add_argument("--short", action="store_true", help="fewer records and seconds")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    parser.add_argument("--system", default="limit", choices=list(MODULES), help="measure another system instead")
    arguments = parser.parse_args()
    for workload in workloads(short=arguments.short):
        if workload.name in arguments.workload or (not arguments.workload and can(arguments.system, workload)):
            prepare_client(arguments.system, workload)
            load = run(arguments.system, workload, arguments.path)
            sys.stdout.write(json.dumps(summary(arguments.system, workload, load)) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()

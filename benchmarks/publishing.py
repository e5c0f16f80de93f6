"""Measures single calls of Publish, as the workloads `senders-*` do, but with any numbers, and on Penstock alone.

    python -m benchmarks.publishing [--senders 1 32 128] [--partitions 6] [--record-bytes 100] [--seconds 5]
                                    [--keys 0] [--rounds 3] [--kafka-port] [--path DIR]

Needs Go. Prints the median of the rounds: records a second, how long a call takes, and the nodes' processor time for
each call.
"""

import argparse
import tempfile
from dataclasses import replace
from pathlib import Path
from statistics import median

from benchmarks.archive import Run
from benchmarks.client_call import CallError, measured
from benchmarks.go_programs import PUBLISH_CLIENT
from benchmarks.summary import stats
from benchmarks.system import UnavailableError
from benchmarks.systems.penstock import PenstockSystem
from benchmarks.workloads import ACKS_ALL, Workload
from penstock.cli.bench.machine import interpreter

WARM_S = 1.5


def measure(system: PenstockSystem, workload: Workload, rounds: int) -> str:
    """Return the line for one number of senders."""
    runs = [stats(Run(system.name, workload.name, 1, measured(system, workload).load)) for _ in range(rounds)]
    rate, p50, p99, cpu = (median(run[name] for run in runs) for name in ("records_s", "p50_ms", "p99_ms", "cpu_us"))
    return (
        f"{workload.clients:4} senders {rate:8,.0f} records/s  p50 {p50:6.1f} ms  p99 {p99:6.1f} ms"
        f"  processor time of the nodes for a call: {cpu / 1000:.2f} ms"
    )


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--senders", type=int, nargs="+", default=[1, 32, 128])
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--record-bytes", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--keys", type=int, default=0, help="how many different keys the records have")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kafka-port", action="store_true", help="call at the port for Kafka's clients")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    asked = parser.parse_args()
    print(interpreter(), flush=True)
    workload = Workload("singles", "senders", asked.partitions, 3, ACKS_ALL, asked.record_bytes)
    workload = replace(workload, seconds=asked.seconds, warm_seconds=WARM_S, keys=asked.keys)
    system = PenstockSystem()
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=asked.path) as folder:
        try:
            PUBLISH_CLIENT.build()
            system.start(Path(folder))
            system.create(workload)
            if not asked.kafka_port:
                system.bootstrap = system.grpc_addresses()
            for senders in asked.senders:
                print(measure(system, replace(workload, clients=senders), asked.rounds), flush=True)
        except (UnavailableError, CallError) as error:
            raise SystemExit(str(error)) from error
        finally:
            system.stop()


if __name__ == "__main__":
    main()

"""Measures what TLS costs: two clusters on this machine, one with TLS and one without, by turns.

    python -m benchmarks.encryption [--clients grpc,kafka] [--megabytes 200] [--rounds 3] [--record-bytes 1024]

In each round and with each kind of client, a producer fills a new topic as fast as it can, and then a consumer reads
it: in one cluster, then in the other. The clusters differ in TLS alone, to clients and between nodes. The program
prints the medians of the rates and of the CPU time of nodes and client, and the ratio of the two rates.
"""

import argparse
import asyncio
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import median

from benchmarks.requests.encryption_clients import CLIENTS, Client, Topic
from benchmarks.requests.encryption_side import Result, Side
from penstock.cli.bench.machine import interpreter, patient_gc

PLAIN, TLS = "plain", "TLS"
type Results = dict[tuple[str, str], list[Result]]
"""The keys are the kind of client and the cluster. Each list has one result for each round."""


async def measure(clients: dict[str, Client], topic: Topic, rounds: int, sides: dict[str, Side]) -> Results:
    """Run all rounds. Each begins with the other cluster."""
    results: Results = defaultdict(list)
    for number in range(rounds):
        for name, client in clients.items():
            filled = topic._replace(name=f"{name}-{number}")
            for side in sorted(sides, reverse=bool(number % 2)):
                produced, consumed = await sides[side].measure(client, filled)
                results[f"{name} producer", side].append(produced)
                results[f"{name} consumer", side].append(consumed)
    return results


def shown(results: Results) -> list[str]:
    """Return the table."""
    lines = [f"{'':16}{'MB/s':>8}{'TLS':>8}{'share':>8}   CPU ms/MB of nodes, TLS; of the client, TLS"]
    for work in dict.fromkeys(work for work, _ in results):
        plain, tls = results[work, PLAIN], results[work, TLS]
        shares = [after.mb_s / before.mb_s for before, after in zip(plain, tls, strict=True)]
        rates = "".join(f"{median(result.mb_s for result in side):8.1f}" for side in (plain, tls))
        nodes = ", ".join(f"{median(result.node_ms_mb for result in side):.1f}" for side in (plain, tls))
        client = ", ".join(f"{median(result.client_ms_mb for result in side):.1f}" for side in (plain, tls))
        spread = f"({min(shares):.2f} to {max(shares):.2f})"
        lines.append(f"{work:16}{rates}{median(shares):8.2f}   {nodes}; {client}   {spread}")
    return lines


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", default=",".join(CLIENTS), help="kinds of clients, comma separated")
    parser.add_argument("--megabytes", type=int, default=200, help="size of each topic")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--record-bytes", type=int, default=1024)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    clients = {name: CLIENTS[name] for name in arguments.clients.split(",")}
    topic = Topic("", arguments.megabytes * 1_000_000 // arguments.record_bytes, arguments.record_bytes)
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=arguments.path) as folder:
        sides = {name: Side(Path(folder) / name, secure=name == TLS) for name in (PLAIN, TLS)}
        try:
            for side in sides.values():
                side.start()
            with patient_gc():
                results = asyncio.run(measure(clients, topic, arguments.rounds, sides))
        finally:
            for side in sides.values():
                side.stop()
    print("\n".join(shown(results)))


if __name__ == "__main__":
    main()

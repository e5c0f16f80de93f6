"""Puts load on the brokers before anything is measured, by running all code paths of the workloads.

Java compiles only code that runs often, so a broker that has just started answers ten times slower. After each start
there are some seconds of load (`run_in`). Only the full form has the time to go on until the latency is steady
(`warm_up`); `benchmarks.warmth` decides when it is.
"""

import os
import time
from collections.abc import Callable
from dataclasses import replace

from benchmarks import warmth
from benchmarks.peers.kafka.client import KafkaDriver
from benchmarks.warmth import WarmUp
from benchmarks.workloads import ACKS_ALL, Workload
from penstock.cli.bench.histogram import LatencyHistogram

_SEND = Workload("warm-up", "throughput", 6, 3, ACKS_ALL, 100, records=100_000)
_READ = replace(_SEND, kind="consume", cold=True)
"""`cold`: the consumer reads existing records and does not fill the topic first."""
_TRANSACTIONS = replace(_SEND, kind="transactions", records=200, per_round=10)
_PACE = Workload("warm-up-paced", "open_loop", 6, 3, ACKS_ALL, 1024, rate=2_000, seconds=3.0, linger_ms=1.0)
_MEASURED_PACE = replace(_PACE, rate=5_000, warm_seconds=1.0, seconds=5.0)
"""Each round has new connections. Their first second does not count."""
TOPICS = (_SEND, _PACE)
_QUEUE = Workload("warm-up-queue", "queue", 1, 3, ACKS_ALL, 100, 100_000, warm_records=1_000, clients=50, per_take=20)
QUEUE_LEAST_S = 30.0
"""How long share groups work in their warm-up. Filling and joining do not count."""
QUEUE_MOST_ROUNDS = 6


def run_in(bootstrap: str) -> None:
    """Run the most important workloads once on TOPICS, which must exist."""
    driver = KafkaDriver()
    for workload in (_SEND, _READ, _PACE):
        driver.drive(bootstrap, workload)


def warm_up(bootstrap: str) -> WarmUp:
    """Run rounds of all kinds of work on TOPICS, which must exist, until the latency is steady."""
    began = time.monotonic()
    rounds: list[LatencyHistogram] = []
    while (result := warmth.ended(time.monotonic() - began, rounds)) is None:
        rounds.append(_round(bootstrap))
    os.sync()  # otherwise the disk would still be busy with these records when the first workload begins
    return result


def warm_up_share_groups(bootstrap: str, create: Callable[[Workload], None]) -> None:
    """Warm up share groups on new topics, which `create` makes. Only this needs Go, so it is not in `warm_up`."""
    worked_s = 0.0
    for number in range(QUEUE_MOST_ROUNDS):
        workload = replace(_QUEUE, name=f"{_QUEUE.name}-{number}")
        create(workload)
        worked_s += KafkaDriver().drive(bootstrap, workload).seconds
        if worked_s >= QUEUE_LEAST_S:
            break
    os.sync()


def _round(bootstrap: str) -> LatencyHistogram:
    """Return the latencies of the paced work."""
    driver = KafkaDriver()
    for workload in (_SEND, _READ, _TRANSACTIONS):
        driver.drive(bootstrap, workload)
    return LatencyHistogram(driver.drive(bootstrap, _MEASURED_PACE).latency)

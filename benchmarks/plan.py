"""Plans the runs: which ones, in which order, and how long they will take. Pure.

In each repeat, each system gets a new cluster, one system after the other. Penstock and the ceiling follow each other,
in an order that changes with each repeat. Within a system the workloads keep their order, but those with very many
partitions come last: their topics stay in the cluster, and idle partitions cost CPU.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.registry import KAFKA_PROTOCOL
from benchmarks.summary import CEILING, PRODUCT
from benchmarks.workloads import ROUNDS, Workload

MANY_PARTITIONS = 100
COMPARED = (PRODUCT, CEILING, "penstock-kafka", "kafka-synced", "jetstream-synced")
"""The systems that the aims are about. They run first, so that only the others are dropped if time runs out."""
QUICK_LEFT_OUT = {
    "small-rf1-leader": "a weaker promise",
    "small-rf3-leader": "a weaker promise",
    "small-rf3-all-batches": "much like small-rf3-all",
    "open-10k": "much like open-5k",
    "one-100b": "much like small-rf3-all",
    "one-1k": "much like batch-64k",
    "batch-256k": "lies between its neighbours",
    "batch-64k-not-idempotent": "only explains batch-64k",
    "senders-128": "senders-128-keys is the harder case",
    "empty-calls-128": "only explains senders-128",
    "tail-5k": "much like open-5k",
    "open-5k-keyless": "for the comparison with Kafka, whose JVMs are not warm in this form",
    "partitions-10": "much like open-5k",
    "consume-records": "much like consume-batches",
    "consume-cold": "needs a restart",
    "rounds-1000": "only the base of transactions-1000",
    "rounds-100": "only the base of transactions-100",
    "rounds-1": "much like series",
    "transactions-1000": "transactions-1 shows what a transaction costs",
    "transactions-100": "transactions-1 shows what a transaction costs",
}
"""Workloads that `make bench` leaves out to save time, and why they matter least."""
WITH_TRANSACTIONS = (PRODUCT, "kafka", "kafka-synced")
"""The systems that can do the workloads of the kinds ROUNDS. The others have no transactions to compare with."""
PRODUCT_ONLY = ("tail-wait", "queue-wait", "empty-calls-128")
"""Workloads that are compared with each other, not between systems."""
START_S = 8.0
"""First estimate of how long a cluster takes to start and stop."""
RUN_S = {
    "throughput": 8.0,
    "open_loop": 10.0,
    "series": 9.0,
    "parallel": 9.0,
    "consume": 10.0,
    "tail": 10.0,
    "rounds": 5.0,
    "transactions": 8.0,
    "senders": 5.0,
    "commits": 15.0,
    "producers": 8.0,
    "queue": 9.0,
    "queue_tail": 6.0,
}
"""First estimate of how long a workload of each kind takes in its short form; a little too high."""
FULL_FACTOR = 2.2
"""How many times longer the full form takes."""


@dataclass(frozen=True, slots=True)
class Turn:
    """A new cluster of a system, and the workloads that run on it."""

    repeat: int
    system: str
    workloads: tuple[Workload, ...]


def turns(systems: Sequence[str], chosen: Sequence[Workload], repeats: int, *, quick: bool = False) -> list[Turn]:
    """Return all turns of all repeats, in order. `quick`: only Penstock and the ceiling get very many partitions."""
    ordered = sorted(chosen, key=lambda workload: workload.partitions > MANY_PARTITIONS)
    for_peers = [workload for workload in ordered if not quick or workload.partitions <= MANY_PARTITIONS]
    return [
        Turn(
            repeat, system, tuple(w for w in (ordered if system in (PRODUCT, CEILING) else for_peers) if can(system, w))
        )
        for repeat in range(1, repeats + 1)
        for system in order_of(systems, repeat)
    ]


def can(system: str, workload: Workload) -> bool:
    """Whether a system can run a workload."""
    if workload.name in PRODUCT_ONLY:
        return system == PRODUCT
    if workload.kind == "commits" or not workload.idempotent:
        return system in KAFKA_PROTOCOL
    if workload.kind in ("senders", "producers", "queue"):
        return system != CEILING
    return workload.kind not in ROUNDS or system in WITH_TRANSACTIONS


def order_of(systems: Sequence[str], repeat: int) -> list[str]:
    """Return the order of the systems in a repeat."""
    pair = [PRODUCT, CEILING] if repeat % 2 else [CEILING, PRODUCT]
    return [name for name in pair if name in systems] + [name for name in systems if name not in pair]


class Estimate:
    """Estimates the remaining time from the runs so far."""

    def __init__(self, plan: Sequence[Turn], *, short: bool) -> None:
        self._left = [(turn.system, workload) for turn in plan for workload in turn.workloads]
        self._starts = [turn.system for turn in plan]
        self._factor = 1.0 if short else FULL_FACTOR
        self._seen: dict[str, float] = {}
        """The last measured seconds of each workload, and of each system's start."""

    def started(self, system: str, seconds: float) -> None:
        """Note that a cluster was started; 0 seconds: it is not needed."""
        self._starts.remove(system)
        if seconds:
            self._seen[system] = seconds

    def done(self, system: str, workload: Workload, seconds: float | None) -> None:
        """Note that a workload has run; None: it was skipped."""
        self._left.remove((system, workload))
        if seconds is not None:
            self._seen[workload.name] = seconds

    def dropped(self, system: str) -> None:
        """Note that a system is not available."""
        self._left = [(name, workload) for name, workload in self._left if name != system]
        self._starts = [name for name in self._starts if name != system]

    def of(self, workload: Workload) -> float:
        """Return the seconds that a workload is expected to take."""
        return self._seen.get(workload.name, RUN_S[workload.kind] * self._factor)

    @property
    def left_s(self) -> float:
        """The estimated remaining time, in seconds."""
        runs = sum(self.of(workload) for _, workload in self._left)
        return runs + sum(self._seen.get(name, START_S) for name in self._starts)

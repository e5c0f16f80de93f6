"""Plans a run: which systems are compared, the order of their turns, and how much work a turn is. Pure.

The speed of a machine changes within minutes. So the systems of a comparison are up at the same time, and take short
turns. In a round, each system has one turn with each workload, and every second round runs backwards. Only turns of
one round are compared with each other.

Servers at rest use some CPU too. So there are several comparisons, each with few systems and a new cluster of Penstock.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from benchmarks.registry import BASELINE, CEILING, CONTROL, KAFKA_PROTOCOL, ON_JVM, PRODUCT, SECURE
from benchmarks.workloads import ROUNDS, Kind, Workload

MANY_PARTITIONS = 100
MAIN = "main"
COMPARISONS = {
    MAIN: (CEILING, BASELINE, PRODUCT, "jetstream-synced", "penstock-kafka", "jetstream"),
    "control": (CONTROL, PRODUCT, SECURE),
    "kafka": ("penstock-kafka", "kafka-synced", PRODUCT, "kafka"),
}
"""The systems that are up together, in the order of their turns. Penstock is next to those that matter most."""
REFERENCES = (PRODUCT, "penstock-kafka")
"""They are in several comparisons, and the other systems are compared with them."""
QUICK_LEFT_OUT = {
    "small-rf1-leader": "a weaker promise",
    "small-rf3-leader": "a weaker promise",
    "small-rf3-all-batches": "much like small-rf3-all",
    "open-10k": "much like open-5k",
    "one-100b": "much like small-rf3-all",
    "one-1k": "much like batch-64k",
    "batch-256k": "lies between its neighbours",
    "batch-64k-not-idempotent": "only explains batch-64k",
    "batch-64k-franz-go": "only explains batch-64k",
    "batch-64k-java": "only explains batch-64k",
    "queue-20-priorities": "a variant of queue-20",
    "queue-1-take": "only explains queue-1",
    "senders-128": "senders-128-keys is the harder case",
    "senders-128-shared": "a variant of senders-128-keys",
    "senders-128-one": "a variant of senders-128-keys",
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
_HEADLINES = ("small-rf3-all", "batch-1024k", "senders-128", "senders-128-keys", "series", "open-5k")
_SHARING_SENDERS = ("senders-128-shared", "senders-128-one")
_COMPARED = (*_HEADLINES, "batch-64k", "consume-batches", "queue-20", "queue-1", *_SHARING_SENDERS)
_EXPLAINING = ("empty-calls-128", "queue-1-take", "tail-wait", "queue-wait")
PUBLISHED: Mapping[str, Mapping[str, Collection[str]]] = {
    MAIN: {
        PRODUCT: (*_COMPARED, "transactions-1", *_EXPLAINING),
        BASELINE: (*_COMPARED, "transactions-1"),
        CEILING: ("small-rf3-all", "batch-64k", "consume-batches", "series"),
        "jetstream-synced": _COMPARED,
        "penstock-kafka": ("batch-64k", "batch-64k-not-idempotent", "batch-64k-franz-go", "batch-64k-java"),
    },
    "control": {
        PRODUCT: ("batch-64k", "senders-128-keys", "queue-1"),
        CONTROL: ("batch-64k", "senders-128-keys", "queue-1"),
        SECURE: ("batch-64k", "senders-128-keys"),
    },
    "kafka": dict.fromkeys((PRODUCT, *ON_JVM), _HEADLINES),
}
"""The workloads that the manual reports, by comparison and system."""
WITH_TRANSACTIONS = (PRODUCT, BASELINE, CONTROL, *ON_JVM)
"""The systems that can do the workloads of the kinds ROUNDS. The others have no transactions to compare with."""
PRODUCT_ONLY = ("tail-wait", "queue-wait", "empty-calls-128", "queue-1-take")
"""Workloads that are compared with each other, or with other nodes of Penstock."""
SECURE_WORKLOADS = ("batch-64k", "senders-128-keys")
WITH_NEW_TOPIC: tuple[Kind, ...] = ("tail", "queue", "queue_tail", "commits", "transactions")
"""These kinds get a new topic in each turn. The others keep theirs, since idle partitions cost CPU."""
WARM_SHARE = 0.2
"""Each turn has new connections, and so a warm-up of its own. This is its size, relative to the measured part."""
FIRST_SHARE = 0.05
"""The share of a workload's records in a turn that is the first of its kind, when no rate is known."""
RECORDS_STEP = 20
"""The topic of a queue is filled with batches of this size."""


@dataclass(frozen=True, slots=True)
class Turn:
    """A workload on a system."""

    system: str
    workload: Workload


@dataclass(frozen=True, slots=True)
class Comparison:
    """Systems that are up at the same time."""

    name: str
    turns: tuple[Turn, ...]

    @property
    def systems(self) -> list[str]:
        """The systems that have a turn."""
        return list(dict.fromkeys(turn.system for turn in self.turns))

    def is_needed(self, available: Iterable[str]) -> bool:
        """Whether it would add anything to the main comparison, if only these systems can run."""
        return self.name.startswith(MAIN) or any(system not in REFERENCES for system in available)

    def round(self, number: int) -> tuple[Turn, ...]:
        """Return the turns of a round in their order. Rounds count from 1."""
        return self.turns if number % 2 else self.turns[::-1]


def comparisons(
    systems: Collection[str], chosen: Sequence[Workload], *, quick: bool = False, published: bool = False
) -> list[Comparison]:
    """Return the comparisons in their order.

    `quick`: only Penstock and the ceiling get very many partitions. `published`: only the turns of PUBLISHED.
    """

    def is_wanted(name: str, turn: Turn) -> bool:
        if published:
            return turn.workload.name in PUBLISHED[name].get(turn.system, ())
        return not quick or turn.workload.partitions <= MANY_PARTITIONS or turn.system in (PRODUCT, CEILING)

    found: dict[str, list[Turn]] = {}
    for name, members in COMPARISONS.items():
        for workload in chosen:
            turns = [Turn(system, workload) for system in members if system in systems and can(system, workload)]
            turns = [turn for turn in turns if is_wanted(name, turn)]
            if turns and (name == MAIN or any(turn.system not in REFERENCES for turn in turns)):
                found.setdefault(name + _apart(workload), []).extend(turns)
    return [Comparison(name, tuple(turns)) for name, turns in found.items()]


def _apart(workload: Workload) -> str:
    """Return the suffix of a comparison for workloads that would disturb the others, and so get their own clusters."""
    if workload.partitions > MANY_PARTITIONS or workload.name == "partitions-10":
        return "-partitions"
    return "-cold" if workload.cold else ""


def can(system: str, workload: Workload) -> bool:
    """Whether a system can run a workload."""
    if system == SECURE:
        return workload.name in SECURE_WORKLOADS
    if workload.priorities:
        return system in (PRODUCT, CONTROL)
    if workload.name in PRODUCT_ONLY:
        return system in (PRODUCT, BASELINE, CONTROL)
    if workload.kind == "commits" or not workload.idempotent or workload.library:
        return system in KAFKA_PROTOCOL
    if workload.shared_connection:
        return system != CEILING and system not in KAFKA_PROTOCOL
    if workload.kind in ("senders", "producers", "queue"):
        return system != CEILING
    return workload.kind not in ROUNDS or system in WITH_TRANSACTIONS


def sized(workload: Workload, turn_s: float, records_s: float | None) -> Workload:
    """Return the work of one turn, whose measured part takes about `turn_s`.

    `records_s` is the system's rate in its last turn with this workload, if there was one.
    """
    if workload.rate:  # records pile up while the client connects, and the warm-up must work them off
        return replace(workload, seconds=turn_s, warm_seconds=turn_s)
    if workload.seconds:
        return replace(workload, seconds=turn_s, warm_seconds=turn_s * WARM_SHARE)
    records = workload.records * FIRST_SHARE if records_s is None else records_s * turn_s
    return replace(workload, records=_whole(workload, records), warm_records=_whole(workload, records * WARM_SHARE))


def _whole(workload: Workload, records: float) -> int:
    """Round up to whole rounds, takes and batches, and so that each client and each partition has some."""
    step = math.lcm(RECORDS_STEP, workload.per_round or 1, (workload.per_take or 1) * (workload.priorities or 1))
    least = max(workload.clients * (workload.per_take or 1), workload.partitions)
    return math.ceil(max(records, least) / step) * step

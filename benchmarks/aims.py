"""The performance goals of Penstock, as data, and whether given results reach them. Pure.

Each part of a goal is one Part: a statistic of Penstock, or its ratio to another statistic of the same round. The
median over all rounds is compared with a bound. `python -m benchmarks report` shows the table.

One goal has a program of its own, `benchmarks.crowd`: 200 producers in 11 processes reach 0.8 of what four do.
"""

from dataclasses import dataclass, replace
from typing import Any, Literal

from benchmarks.registry import BASELINE, CEILING, PRODUCT
from benchmarks.summary import Spread, Statistic, Summary

KAFKA = "kafka-synced"
JETSTREAM = "jetstream-synced"
BATCHES = ("batch-64k", "batch-256k", "batch-1024k")
CHANCE = 0.1
"""By so much the same code differs from itself."""
_AGAINST = {
    CEILING: "of the ceiling",
    KAFKA: "of Kafka synced",
    JETSTREAM: "of JetStream synced",
    BASELINE: "of the baseline",
}
type State = Literal["reached", "not reached", "not measured"]


@dataclass(frozen=True, slots=True)
class Part:
    """One bound."""

    text: str
    statistic: Statistic
    under: tuple[Statistic, ...]
    """The statistics to divide by; the largest of them is used. If there are none, the value is not divided."""
    bound: float
    at_least: bool
    strict: bool = False
    """Whether the value must exceed the bound, instead of just reaching it."""

    def holds(self, value: float) -> bool:
        """Whether this value is good enough."""
        if value == self.bound:
            return not self.strict
        return value > self.bound if self.at_least else value < self.bound


@dataclass(frozen=True, slots=True)
class Judgement:
    """The result of one part."""

    work: str
    part: str
    aim: str
    state: State
    value: float | None
    spread: Spread | None = None
    reason: str = ""
    """Why it was not measured."""

    @property
    def text(self) -> str:
        """As in the table: "reached: 0.85", "not reached: 0.6 instead of at least 0.8", "not measured: ..."."""
        if self.value is None:
            return f"{self.state}: {self.reason}"
        instead = "" if self.state == "reached" else f" instead of {self.aim}"
        return f"{self.state}: {number(self.value)}{instead}"


def _ratio(workload: str, statistic: str, system: str, bound: float, *, at_least: bool) -> Part:
    """Return a goal for the ratio of Penstock's statistic to another system's."""
    against = _AGAINST[system]
    names = {"mb_s": "bytes/s", "records_s": "records/s", "p50_ms": "p50", "p99_ms": "p99"}
    own = (PRODUCT, workload, statistic)
    return Part(f"{workload}: {names[statistic]} {against}", own, ((system, workload, statistic),), bound, at_least)


def _below(workload: str, statistic: str, system: str) -> Part:
    """Penstock must be faster than the other system."""
    return replace(_ratio(workload, statistic, system, 1.0, at_least=False), strict=True)


def _above(workload: str, system: str) -> Part:
    """Penstock must take more records a second than the other system."""
    return replace(_ratio(workload, "records_s", system, 1.0, at_least=True), strict=True)


def _senders(workload: str, system: str = KAFKA) -> list[Part]:
    """Penstock must beat the other system with both of its protocols."""
    part = _above(workload, system)
    text = f"{part.text}, by Kafka's protocol"
    return [part, replace(part, text=text, statistic=("penstock-kafka", workload, "records_s"))]


def _batches(workload: str, of_ceiling: float) -> list[Part]:
    """Compare with Kafka's best of the three batch sizes: its client is slow with small batches."""
    own = (PRODUCT, workload, "mb_s")
    peers = tuple((KAFKA, other, "mb_s") for other in BATCHES)
    return [
        _ratio(workload, "mb_s", CEILING, of_ceiling, at_least=True),
        Part(f"{workload}: bytes/s of Kafka synced at its best size", own, peers, 2.0, at_least=True),
    ]


def _paced(workload: str) -> list[Part]:
    tail: Statistic = (PRODUCT, workload, "p99.9_ms")
    return [
        _ratio(workload, "p99_ms", CEILING, 2.0, at_least=False),
        _ratio(workload, "p99_ms", KAFKA, 0.25, at_least=False),
        Part(f"{workload}: p99.9 of its own p99", tail, ((PRODUCT, workload, "p99_ms"),), 3.0, at_least=False),
    ]


def _consumed(workload: str, bound: float) -> Part:
    return Part(f"{workload}: records/s", (PRODUCT, workload, "records_s"), (), bound, at_least=True)


def _transactions(per_round: int, bound: float) -> Part:
    """Compare with the same rounds without transactions."""
    stats = [(PRODUCT, f"{kind}-{per_round}", "records_s") for kind in ("transactions", "rounds")]
    text = f"transactions-{per_round}: records/s of the same without transactions"
    return Part(text, stats[0], (stats[1],), bound, at_least=True)


def _with_kafkas_client(workload: str, statistic: str, bound: float, *, at_least: bool = True) -> Part:
    """Compare Penstock with `kafka-synced`, using the same Kafka client for both."""
    part = _ratio(workload, statistic, KAFKA, bound, at_least=at_least)
    return replace(part, statistic=("penstock-kafka", workload, statistic))


def _queue(system: str) -> list[Part]:
    """Penstock must settle at least as many jobs as the other system, with both of its protocols."""
    return [replace(part, strict=False) for part in _senders("queue-20", system)]


def _no_worse() -> list[Part]:
    """Compare with the baseline's nodes in the other workloads that the manual reports."""
    rates = ("small-rf3-all", "batch-64k", "batch-1024k", "consume-batches", "transactions-1")
    rates_of_many = ("senders-128", "senders-128-keys", "queue-20")
    return [
        *(_ratio(name, "records_s", BASELINE, 1 - CHANCE, at_least=True) for name in (*rates, *rates_of_many)),
        *(_ratio(name, "p50_ms", BASELINE, 1 + CHANCE, at_least=False) for name in ("series", "open-5k")),
    ]


AIMS: dict[str, list[Part]] = {
    "single jobs, against nodes without a stream for workers": [
        _ratio("queue-1", "records_s", BASELINE, 1.3, at_least=True)
    ],
    "50 workers of a queue": [
        _ratio("queue-1", "records_s", JETSTREAM, 0.55, at_least=True),
        _ratio("queue-20", "records_s", JETSTREAM, 0.8, at_least=True),
        *_queue(KAFKA),
    ],
    "a queue with four priorities": [
        Part(
            "queue-20-priorities: records/s of the baseline's queue-20",
            (PRODUCT, "queue-20-priorities", "records_s"),
            ((BASELINE, "queue-20", "records_s"),),
            0.9,
            at_least=True,
        ),
    ],
    "senders with keys": [_ratio("senders-128-keys", "records_s", JETSTREAM, 0.7, at_least=True)],
    "no worse than before": _no_worse(),
    "batches of 64 KiB to 1 MiB, RF3 acks=all": [
        *_batches("batch-64k", 0.8),
        _ratio("batch-64k", "mb_s", JETSTREAM, 1.5, at_least=True),
        *_batches("batch-256k", 0.8),
        *_batches("batch-1024k", 0.85),
    ],
    "one small batch in flight": [
        _ratio("series", "p50_ms", CEILING, 1.2, at_least=False),
        _ratio("series", "p99_ms", CEILING, 1.5, at_least=False),
        _ratio("series", "p50_ms", KAFKA, 0.5, at_least=False),
        _ratio("series", "p50_ms", JETSTREAM, 1.0, at_least=False),
        _below("series", "p99_ms", JETSTREAM),
    ],
    "one small batch in flight to each of 1,000 partitions": [
        _above("parallel-1000", KAFKA),
        _above("parallel-1000", JETSTREAM),
        Part(
            "parallel-1000: µs of CPU of all nodes for each batch",
            (PRODUCT, "parallel-1000", "cpu_us"),
            (),
            120.0,
            at_least=False,
        ),
    ],
    "senders with one record in flight each": [
        *_senders("senders-1"),
        *_senders("senders-32"),
        *_senders("senders-128"),
        *_senders("senders-128", JETSTREAM),
    ],
    "500 members that commit offsets, by Kafka's protocol": [
        replace(_with_kafkas_client("commits-500", "records_s", 1.0), text="commits-500: commits/s of Kafka synced"),
        _with_kafkas_client("commits-500", "p50_ms", 1.0, at_least=False),
    ],
    "100 B records, 6 partitions, RF3 acks=all, from one Python process": [
        _ratio("small-rf3-all", "records_s", CEILING, 0.7, at_least=True),
        _ratio("small-rf3-all", "records_s", KAFKA, 1.3, at_least=True),
    ],
    "open loop 5,000/s and 10,000/s": [*_paced("open-5k"), *_paced("open-10k")],
    "consume 100 B, one Python process": [
        _consumed("consume-batches", 2_000_000),
        _consumed("consume-records", 2_000_000),
    ],
    "transactions over 4 partitions, RF3": [
        _transactions(1_000, 0.7),
        _transactions(100, 0.4),
        _ratio("transactions-1", "records_s", KAFKA, 1.0, at_least=True),
        _below("transactions-1", "p50_ms", KAFKA),
    ],
    "Kafka's own client (librdkafka), pointed at Penstock": [
        _with_kafkas_client("batch-64k", "mb_s", 5.0),
        Part(
            "batch-64k: bytes/s of those by gRPC",
            ("penstock-kafka", "batch-64k", "mb_s"),
            ((PRODUCT, "batch-64k", "mb_s"),),
            0.7,
            at_least=True,
        ),
        _with_kafkas_client("batch-1024k", "mb_s", 2.0),
        _with_kafkas_client("small-rf3-all", "records_s", 1.5),
        _with_kafkas_client("open-5k", "p99_ms", 0.25, at_least=False),
        _with_kafkas_client("consume-batches", "records_s", 1.0),
    ],
    "a worker that waits for a job": [
        Part(
            "queue-wait: p50 of a consumer's",
            (PRODUCT, "queue-wait", "p50_ms"),
            ((PRODUCT, "tail-wait", "p50_ms"),),
            2.0,
            at_least=False,
        ),
    ],
    "1,000 partitions at the same total rate": [
        Part(
            "CPU of all nodes, of that with 10 partitions",
            (PRODUCT, "partitions-1000", "server_cpu_s"),
            ((PRODUCT, "partitions-10", "server_cpu_s"),),
            1.5,
            at_least=False,
        ),
        _ratio("partitions-1000", "p50_ms", CEILING, 3.0, at_least=False),
    ],
}
"""The parts of each goal, by the goal's name."""
SOAK_WORK = "memory of each node over an hour of mixed load"
SOAK_BOUND = 0.05
SOAK_HOUR_S = 3_500.0
"""A shorter soak does not count as an hour."""


def judge(summary: Summary, soak: dict[str, Any] | None = None) -> list[Judgement]:
    """Judge every part of every goal. `soak` is the result file of benchmarks.soak."""
    judged = [_judge(summary, work, part) for work, parts in AIMS.items() for part in parts]
    return judged + _judge_soak(soak)


def _judge(summary: Summary, work: str, part: Part) -> Judgement:
    found = summary.ratio(part.statistic, *part.under) if part.under else summary.value(*part.statistic)
    aim = f"{_limit(part)} {number(part.bound)}"
    if found is None:
        return Judgement(work, part.text, aim, "not measured", None, reason=_missing(summary, part))
    state: State = "reached" if part.holds(found.median) else "not reached"
    return Judgement(work, part.text, aim, state, found.median, found)


def _limit(part: Part) -> str:
    if part.strict:
        return "above" if part.at_least else "below"
    return "at least" if part.at_least else "at most"


def _missing(summary: Summary, part: Part) -> str:
    """Explain which result is missing."""
    for system, workload, statistic in (part.statistic, *part.under):
        if system in summary.results.skipped:
            return f"{system} was skipped"
        if workload in summary.results.skipped_workloads.get(system, {}):
            return f"{workload} was skipped on {system}"
        if summary.value(system, workload, statistic) is None:
            ran = summary.value(system, workload, "records_s") is not None
            return (
                f"the result of {workload} on {system} has no {statistic}"
                if ran
                else f"no result of {workload} on {system}"
            )
    return "no round has both"


def _judge_soak(soak: dict[str, Any] | None) -> list[Judgement]:
    aim = f"within {SOAK_BOUND:.0%}"
    text = "own memory, last quarter against the second"
    summary = (soak or {}).get("summary")
    if not summary or summary["seconds"] < SOAK_HOUR_S:
        reason = "no soak was given" if not summary else f"it took {summary['seconds'] / 60:.0f} minutes, not an hour"
        return [Judgement(SOAK_WORK, text, aim, "not measured", None, reason=reason)]
    judged = []
    for name, process in summary["processes"].items():
        if name.startswith("node-"):
            change = process["rss_anon"]["change"]
            state: State = "reached" if abs(change) <= SOAK_BOUND else "not reached"
            judged.append(Judgement(SOAK_WORK, f"{name}: {text} (change)", aim, state, change))
    return judged


def number(value: float) -> str:
    """Format a value with about three significant digits."""
    if abs(value) >= 1_000:
        return f"{value:,.0f}"
    return f"{value:.{1 if abs(value) >= 100 else 2 if abs(value) >= 0.1 else 3}f}"

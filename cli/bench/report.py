"""The results of a benchmark: the counters of each phase, and the report as statistics and as a JSON document. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import ClientResourceUsage, interpreter
from penstock.cli.bench.workload import BenchmarkPlan
from penstock.client.admin.descriptions import BrokerUsage
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome


@dataclass(slots=True)
class BenchmarkCounters:
    """The outcomes of the records in a phase, of one producer or consumer, or of several together.

    An instance is called a "tally". Times are nanoseconds of the monotonic clock.
    """

    sent: int = 0
    """Records handed to the producer; 0 for a reader."""
    done: int = 0
    """Records acknowledged, or read."""
    bytes: int = 0
    """Size of the values of these records. With form "batches": size of the batches as received, maybe compressed."""
    failures: Counter[str] = field(default_factory=Counter)
    """Failed records by reason, without those whose outcome is unknown."""
    unknown: int = 0
    """Records whose outcome is unknown."""
    first_ns: int = 0
    """Start of the phase; 0: it has not started."""
    last_ns: int = 0
    """Time of the last record in `done`; if there is none, the end of the phase."""
    latency: LatencyHistogram = field(default_factory=LatencyHistogram)

    @property
    def failed(self) -> int:
        """Records that were definitely not appended."""
        return self.failures.total()

    @property
    def seconds(self) -> float:
        """Time from the start to the last record."""
        return max(0, self.last_ns - self.first_ns) / 1e9

    @property
    def missing(self) -> int:
        """Records without an outcome so far."""
        return max(0, self.sent - self.done - self.failed - self.unknown)

    def fail(self, error: PenstockError, count: int) -> None:
        """Count records that were not acknowledged."""
        if error.outcome is Outcome.UNKNOWN:
            self.unknown += count
        elif count:
            self.failures[error.reason.name] += count

    def add_tally(self, other: BenchmarkCounters) -> None:
        """Add the counts of another tally."""
        self.sent += other.sent
        self.done += other.done
        self.bytes += other.bytes
        self.failures += other.failures
        self.unknown += other.unknown
        begun = [tally.first_ns for tally in (self, other) if tally.first_ns]
        self.first_ns = min(begun, default=0)
        self.last_ns = max(self.last_ns, other.last_ns)
        self.latency.merge(other.latency)

    def to_json(self) -> dict[str, Any]:
        """Return the tally as a JSON object."""
        plain = ("sent", "done", "bytes", "unknown", "first_ns", "last_ns")
        document: dict[str, Any] = {name: getattr(self, name) for name in plain}
        return document | {"failures": dict(self.failures), "latency": self.latency.to_json()}

    @classmethod
    def from_json(cls, content: dict[str, Any]) -> BenchmarkCounters:
        """Create a tally from the output of `to_json`."""
        converted = {"failures": Counter(content["failures"]), "latency": LatencyHistogram(content["latency"])}
        return cls(**{**content, **converted})


type Verb = Literal["produce", "consume", "e2e"]
NOTHING_USED = ClientResourceUsage(0.0, 0)
PERCENTILES = {"p50": 50.0, "p99": 99.0, "p99_9": 99.9}


@dataclass(frozen=True, slots=True)
class NodeResourceUsage:
    """The resource use of a node in the measured time. If it is unknown, the fields are None and `note` says why."""

    node_id: int
    cpu_s: float | None
    cpus: float | None
    """Average number of busy processors."""
    resident_bytes: int | None
    """Resident memory at the end."""
    note: str = ""


@dataclass(frozen=True, slots=True)
class LatencyMeasurement:
    """A histogram of the time between two events in a record's life, which `start` and `end` name."""

    start: str
    """ "due" or "sent"."""
    end: str
    """ "acknowledged", "written" (with acks none) or "consumed"."""
    histogram: LatencyHistogram


@dataclass(frozen=True, slots=True)
class BenchmarkReport:
    """Results of one run."""

    verb: Verb
    plan: BenchmarkPlan
    replication: int
    is_fresh: bool
    """The topic was created for the run."""
    tally: BenchmarkCounters
    form: str = ""
    """What the consumer has processed: "records" or "batches"."""
    latencies: Sequence[LatencyMeasurement] = ()
    """The last one is the command's main result."""
    nodes: Sequence[NodeResourceUsage] = ()
    client: ClientResourceUsage = NOTHING_USED
    """Resource use of all client processes."""
    watched_s: float = 0.0
    """Time in which the resource use was measured. It lasts until the last answer, maybe long after the last record."""
    warmup_failures: Mapping[str, int] = field(default_factory=dict)
    not_consumed: int = 0
    """Records that were acknowledged in the measured time, but did not reach the consumer."""
    interrupted: bool = False
    interpreter: str = field(default_factory=interpreter)
    """The Python of the client processes."""

    @property
    def is_complete(self) -> bool:
        """Whether every record was acknowledged and, with e2e, consumed."""
        return not (self.tally.failed or self.tally.unknown or self.warmup_failures or self.not_consumed)

    @property
    def records_per_s(self) -> float:
        """Records acknowledged (or read) per second."""
        return _per(self.tally.done, self.tally.seconds)

    @property
    def bytes_per_s(self) -> float:
        """Bytes per second; see BenchmarkCounters.bytes."""
        return _per(self.tally.bytes, self.tally.seconds)

    @property
    def client_cpus(self) -> float:
        """Average number of processors that the client kept busy."""
        return _per(self.client.cpu_s, self.watched_s)


def node_uses(before: Sequence[BrokerUsage], after: Sequence[BrokerUsage], seconds: float) -> list[NodeResourceUsage]:
    """Return the resource use of each node between two measurements, which are `seconds` apart."""
    before_by_node = {usage.node_id: usage for usage in before}
    return [_node_use(before_by_node.get(usage.node_id), usage, seconds) for usage in after]


def _node_use(before: BrokerUsage | None, after: BrokerUsage, seconds: float) -> NodeResourceUsage:
    if after.error is not None or after.cpu_time_ms is None or after.uptime_ms is None:
        return NodeResourceUsage(after.node_id, None, None, None, "unreachable")
    if before is None or before.cpu_time_ms is None or before.uptime_ms is None:
        return NodeResourceUsage(after.node_id, None, None, after.resident_bytes, "was unreachable at the start")
    if after.uptime_ms < before.uptime_ms:
        return NodeResourceUsage(after.node_id, None, None, after.resident_bytes, "was restarted")
    cpu_s = (after.cpu_time_ms - before.cpu_time_ms) / 1000
    return NodeResourceUsage(after.node_id, cpu_s, _per(cpu_s, seconds), after.resident_bytes)


def latency_document(latency: LatencyMeasurement) -> dict[str, Any]:
    """Return a latency as a JSON object. The histogram has rows with an upper bound in us and a count."""
    histogram = latency.histogram
    stats: dict[str, Any] = {"from": latency.start, "to": latency.end, "samples": histogram.count}
    if histogram.count:
        stats |= {f"{name}_ms": histogram.percentile(percent) for name, percent in PERCENTILES.items()}
        stats |= {"max_ms": histogram.max_us / 1000, "mean_ms": round(histogram.mean_ms, 3)}
    return stats | {"histogram_us": histogram.to_json()}


def document(report: BenchmarkReport) -> dict[str, Any]:
    """Return a report as a JSON object."""
    tally, client = report.tally, report.client
    nodes = [{**asdict(use), "cpus": _rounded(use.cpus)} for use in report.nodes]
    return {
        "bench": report.verb,
        "topic": report.plan.topic,
        "options": options_document(report),
        "interrupted": report.interrupted,
        "records": tally.done,
        "bytes": tally.bytes,
        "seconds": round(tally.seconds, 6),
        "records_per_s": round(report.records_per_s, 1),
        "bytes_per_s": round(report.bytes_per_s, 1),
        "sent": tally.sent,
        "failed": tally.failed,
        "outcome_unknown": tally.unknown,
        "failures": dict(tally.failures),
        "warmup_failures": dict(report.warmup_failures),
        "not_consumed": report.not_consumed,
        "latencies": [latency_document(latency) for latency in report.latencies],
        "nodes": nodes,
        "client": {
            "cpu_s": round(client.cpu_s, 3),
            "cpus": _rounded(report.client_cpus),
            "resident_bytes": client.resident_bytes,
            "interpreter": report.interpreter,
        },
    }


def options_document(report: BenchmarkReport) -> dict[str, Any]:
    """Return the options of the run, with defaults filled in."""
    plan, options = report.plan, dict(report.plan.options)
    settings: dict[str, Any] = {
        "partitions": plan.partitions,
        "replication_factor": report.replication,
        "fresh_topic": report.is_fresh,
        "records": plan.phase.records,
        "duration_s": plan.phase.seconds,
        "warmup_s": plan.warmup_s,
    }
    if report.form:
        settings["form"] = report.form
    if report.verb == "consume" and not report.is_fresh:
        return settings
    settings |= {"rate": plan.rate, "record_bytes": plan.record_bytes, "producers": plan.producers, "keys": plan.keys}
    names = ("acks", "compression", "batch_bytes", "linger_ms", "buffer_bytes")
    return settings | {name: options[name] for name in names if name in options} | {"compressible": plan.compressible}


def _per(amount: float, seconds: float) -> float:
    return amount / seconds if seconds else 0.0


def _rounded(number: float | None) -> float | None:
    return None if number is None else round(number, 3)

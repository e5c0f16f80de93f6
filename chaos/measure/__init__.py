"""Measures a chaos run: the share of acknowledged writes, time series, and availability and recovery for each fault.

Pure: it computes numbers from the entries of a history. `chaos.checker` checks correctness. Each module of this
package defines the numbers that it computes. `f` is the name of an operation in the history, such as `send`. A `Share`
counts writes by outcome. An "episode" is a set of faults that overlap in time.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from math import isinf
from typing import Any

from penstock.chaos.history import Entry
from penstock.chaos.measure.aims import Aim, Availability, aims_of, availability_of
from penstock.chaos.measure.jobs import FUNCTIONS as OF_QUEUES
from penstock.chaos.measure.jobs import Jobs
from penstock.chaos.measure.judged import Judged
from penstock.chaos.measure.latency import Latency, latency_of
from penstock.chaos.measure.recovery import Recovery, recoveries
from penstock.chaos.measure.series import Reads, Series, series_of
from penstock.chaos.measure.windows import Episode, Fault, Faults, Status, episodes
from penstock.chaos.measure.writes import METADATA_WRITES, RECORD_WRITES, WRITES, Outcome, Share, Writes

__all__ = ["Aim", "Availability", "Fault", "FaultMeasure", "Measures", "Recovery", "Series", "Share", "measure"]

LOAD_ENDS = "stopping"
"""The phase in which clients start no more operations."""


@dataclass(frozen=True, slots=True)
class FaultMeasure:
    """A fault with the cluster's availability and recovery."""

    fault: Fault
    availability: Availability
    recovery: Recovery
    """If faults overlapped, the recovery from all of them together."""

    def to_json(self) -> dict[str, Any]:
        """Return the fields. Missing times are null."""
        window = asdict(self.fault) | {"healed": None if isinf(self.fault.healed) else self.fault.healed}
        return {**window, "availability": self.availability.to_json(), "recovery": asdict(self.recovery)}


@dataclass(frozen=True, slots=True)
class Measures:
    """All measurements of a run. Times are in seconds since it began."""

    duration_s: float
    """Time of the last entry."""
    load: tuple[float, float]
    """From the first send or append to the phase LOAD_ENDS, or without it to the last send or append."""
    phases: tuple[tuple[str, float], ...]
    """The name and start of each phase of the run."""
    records: Share
    """The outcomes of sends, appends and transactions."""
    metadata: Share
    """The outcomes of changes of topics."""
    hosts: dict[str, Share]
    """Sends, appends and transactions by client host."""
    by_f: dict[str, Share]
    judged: Share
    """The outcomes of the writes that should have succeeded despite the faults. The module `judged` selects them."""
    polls: int
    records_read: int
    faults: tuple[FaultMeasure, ...]
    aims: tuple[Aim, ...]
    """The availability targets, and whether the run reached them."""
    series: Series
    latency: Latency
    """The latency of sends."""
    queues: tuple[dict[str, Any], ...] = ()
    """The measurements of each queue. See `jobs`."""
    health: dict[str, int] = field(default_factory=dict)
    """How many health reports said `healthy`, and how many named each kind of problem."""

    def to_json(self) -> dict[str, Any]:
        """Return everything except the availability targets (`aims`), which the verdict has separately."""
        return {
            "duration_s": self.duration_s,
            "load": list(self.load),
            "phases": [{"name": name, "time": time} for name, time in self.phases],
            "records": self.records.to_json(),
            "metadata": self.metadata.to_json(),
            "hosts": {host: found.to_json() for host, found in sorted(self.hosts.items())},
            "by_f": {f: found.to_json() for f, found in self.by_f.items()},
            "judged": self.judged.to_json(),
            "polls": self.polls,
            "records_read": self.records_read,
            "faults": [found.to_json() for found in self.faults],
            "series": self.series.to_json(),
            "latency": self.latency.to_json(),
            "queues": list(self.queues),
            "health": self.health,
        }


def measure(history: Iterable[Entry]) -> Measures:
    """Measure a history in one pass."""
    gathered = _Gathered()
    for entry in history:
        gathered.feed(entry)
    return gathered.result()


class _Gathered:
    """The columns of a history from which everything is computed."""

    def __init__(self) -> None:
        self.writes = Writes()
        self.reads = Reads()
        self.faults = Faults()
        self.jobs = Jobs()
        self.health: Counter[str] = Counter()
        self.phases: list[tuple[str, float]] = []
        self.end = 0.0

    def feed(self, entry: Entry) -> None:
        f, self.end = entry["f"], max(self.end, entry["time"])
        if f in WRITES:
            self.writes.feed(entry)
        elif f == "poll":
            self.reads.feed(entry)
        elif f in OF_QUEUES:
            self.jobs.feed(entry)
        elif f == "fault":
            self.faults.feed(entry)
        elif f == "health":
            self.health.update(["healthy"] if entry["healthy"] else entry["reasons"])
        elif f == "phase":
            self.phases.append((entry["name"], self.end))

    def result(self) -> Measures:
        load = self._load()
        faults, judged = self.faults.result(), Judged(self.writes, self.faults.result())
        availabilities = [
            (fault, availability_of(fault, judged.within(fault.inject, fault.healed))) for fault in faults
        ]
        merged = episodes(faults)
        episode_recoveries = list(zip(merged, recoveries(_ack_times(self.writes), load, merged), strict=True))
        overall = judged.within(0.0, self.end + 1)
        by_f = _shares(self.writes, self.writes.f, WRITES)
        is_record_write = bytes(WRITES[f] in RECORD_WRITES for f in self.writes.f)
        series = series_of(self.writes, self.reads, self.end)
        return Measures(
            duration_s=self.end,
            load=load,
            phases=tuple(self.phases),
            records=_sum(by_f, RECORD_WRITES),
            metadata=_sum(by_f, METADATA_WRITES),
            hosts=_shares(self.writes, self.writes.host, self.writes.hosts, is_record_write),
            by_f=by_f,
            judged=overall,
            polls=self.reads.polls,
            records_read=self.reads.records,
            faults=tuple(
                FaultMeasure(fault, availability, _recovery_of(fault, episode_recoveries))
                for fault, availability in availabilities
            ),
            aims=aims_of(overall, availabilities, episode_recoveries),
            series=series,
            latency=latency_of(self.writes, load, faults),
            queues=self.jobs.result(load, series.bin_s, len(series.records_read)),
            health=dict(self.health.most_common()),
        )

    def _load(self) -> tuple[float, float]:
        rows = zip(self.writes.f, self.writes.invoked, strict=True)
        # `f` is an index into WRITES, which begins with RECORD_WRITES.
        times = [invoked for f, invoked in rows if f < len(RECORD_WRITES)] or [0.0]
        ends = (time for name, time in self.phases if name == LOAD_ENDS)
        return times[0], next(ends, times[-1])


def _ack_times(writes: Writes) -> list[float]:
    """Return the times at which records' writes were acknowledged, ascending."""
    columns = zip(writes.f, writes.outcome, writes.completed, strict=True)
    return sorted(at for f, outcome, at in columns if outcome == Outcome.ACKED and f < len(RECORD_WRITES))


def _shares(
    writes: Writes, keys: Sequence[int], names: Sequence[str], counted: bytes | None = None
) -> dict[str, Share]:
    """Count the outcomes of rows, grouped by a column. `counted` marks the rows to count."""
    shares: dict[int, Share] = {}
    for row, (key, outcome) in enumerate(zip(keys, writes.outcome, strict=True)):
        if counted is None or counted[row]:
            shares.setdefault(key, Share()).count(outcome)
    return {name: shares[key] for key, name in enumerate(names) if key in shares}


def _sum(by_f: dict[str, Share], names: Iterable[str]) -> Share:
    shares = [by_f[name] for name in names if name in by_f]
    return Share(
        acked=sum(share.acked for share in shares),
        failed=sum(share.failed for share in shares),
        unknown=sum(share.unknown for share in shares),
        refused=sum(share.refused for share in shares),
    )


def _recovery_of(fault: Fault, episode_recoveries: Iterable[tuple[Episode, Recovery]]) -> Recovery:
    found = (result for episode, result in episode_recoveries if any(fault.id == each.id for each in episode.faults))
    return next(found, Recovery(None, None, "not injected" if fault.status is Status.SKIPPED else ""))

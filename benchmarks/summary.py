"""Computes what is reported from single runs: their statistics, medians over rounds, and ratios. Pure.

A ratio of two systems (or of two workloads) is computed for each round, from turns that followed each other. The median
of these ratios is reported, so that changes of the machine between rounds do not matter. A system that is in several
comparisons has the statistics of the first, and ratios from those that it shares with the other system.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

from benchmarks.archive import Results, Run
from benchmarks.registry import BASELINE, CEILING, CONTROL, PRODUCT
from benchmarks.result import Load
from benchmarks.workloads import ROUNDS, Workload
from penstock.cli.bench.histogram import LatencyHistogram

LATENCY_KINDS = {"open_loop", "series", "parallel", "tail", "senders", "commits", "queue", "queue_tail", *ROUNDS}
PERCENTS = {"p50_ms": 50.0, "p99_ms": 99.0, "p99.9_ms": 99.9}


type Statistic = tuple[str, str, str]
"""System, workload and name of a statistic (see `stats`)."""
type Round = tuple[str, int]
"""The name of a comparison, and the number of one of its rounds."""


@dataclass(frozen=True, slots=True)
class Spread:
    """The values of a statistic over all rounds."""

    median: float
    least: float
    most: float
    count: int


def spread(values: Iterable[float]) -> Spread | None:
    """Summarize values; None if there are none."""
    found = list(values)
    return Spread(median(found), min(found), max(found), len(found)) if found else None


def stats(run: Run) -> dict[str, float]:
    """Return all statistics of a run, by name; none if it failed.

    records_s and mb_s; pXX_ms and max_ms if latency was measured; server_cpu_s: of all servers during the client's
    whole call; cpu_us: of all servers in the measured time, for each record of that time, if the file has it;
    client_cpu_s; anon_mb: memory of all servers together, without mapped files.
    """
    load = run.load
    if load is None:
        return {}
    server_cpu_s = sum(cost.cpu_s for cost in run.servers.values())
    return {
        "records_s": load.records / load.seconds if load.seconds else 0.0,
        "mb_s": load.bytes / load.seconds / 1e6 if load.seconds else 0.0,
        **_latency(load),
        "server_cpu_s": server_cpu_s,
        **_cpu_for_each(load),
        "client_cpu_s": load.client_cpu_s,
        "anon_mb": sum(cost.rss_anon for cost in run.servers.values()) / 1e6,
    }


def _cpu_for_each(load: Load) -> dict[str, float]:
    if load.server_cpu_s is None or not load.records:
        return {}
    return {"cpu_us": load.server_cpu_s / load.records * 1e6}


def _latency(load: Load) -> dict[str, float]:
    histogram = LatencyHistogram(load.latency)
    if not histogram.count:
        return {}
    percentiles = {name: histogram.percentile(percent) for name, percent in PERCENTS.items()}
    return {**percentiles, "max_ms": histogram.max_us / 1000}


class Summary:
    """All statistics of some results."""

    def __init__(self, results: Results) -> None:
        self.results = results
        self._runs: dict[tuple[str, str], dict[Round, dict[str, float]]] = {}
        self._first: dict[tuple[str, str], str] = {}
        """The first comparison that has a result of a system and workload."""
        for run in results.runs:
            if run.load is not None:
                self._runs.setdefault((run.system, run.workload), {})[run.comparison, run.repeat] = stats(run)
                self._first.setdefault((run.system, run.workload), run.comparison)
        measured = {system for system, _ in self._runs}
        self.systems = [name for name in dict.fromkeys(run.system for run in results.runs) if name in measured]
        """Systems with a result: first Penstock, then the ceiling, then the others."""
        self.systems.sort(key=lambda name: (name != PRODUCT, name != CEILING))

    @property
    def distinct_systems(self) -> list[str]:
        """The systems without the control and the baseline, of which only the ratios matter."""
        return [system for system in self.systems if system not in (CONTROL, BASELINE)]

    def workloads(self, *kinds: str) -> list[Workload]:
        """Return the workloads of these kinds (default: all) that have a result."""
        wanted = [workload for workload in self.results.workloads if not kinds or workload.kind in kinds]
        return [w for w in wanted if any((system, w.name) in self._runs for system in self.systems)]

    def value(self, system: str, workload: str, statistic: str) -> Spread | None:
        """Return a statistic over all rounds; None if it was not measured."""
        first, values = self._first.get((system, workload)), self._statistic((system, workload, statistic))
        return spread(value for (comparison, _), value in values.items() if comparison == first)

    def ratio(self, over: Statistic, *under: Statistic) -> Spread | None:
        """Divide `over` by the largest of `under` in each round that has both. None if no round has."""
        above, below = self._statistic(over), [self._statistic(statistic) for statistic in under]
        return spread(
            above[repeat] / max(others)
            for repeat in sorted(above)
            if (others := [found[repeat] for found in below if found.get(repeat)])
        )

    def _statistic(self, statistic: Statistic) -> dict[Round, float]:
        """Return a statistic's value in each round."""
        system, workload, name = statistic
        repeats = self._runs.get((system, workload), {})
        return {repeat: found[name] for repeat, found in repeats.items() if name in found}

    def histogram(self, system: str, workload: str) -> LatencyHistogram:
        """Return the latencies of all rounds together."""
        whole, wanted = LatencyHistogram(), (system, workload, self._first.get((system, workload)))
        for run in self.results.runs:
            if (run.system, run.workload, run.comparison) == wanted and run.load is not None:
                whole.merge(LatencyHistogram(run.load.latency))
        return whole

"""Computes what is reported from single runs: their figures, medians over repeats, and ratios. Pure.

A ratio of two systems (or of two workloads) is computed for each repeat, from runs that followed each other. The median
of these ratios is reported, so that changes of the machine between repeats do not matter.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

from benchmarks.archive import Results, Run
from benchmarks.result import Load
from benchmarks.workloads import ROUNDS, Workload
from penstock.client.bench.histogram import LatencyHistogram

CEILING = "limit"
PRODUCT = "penstock"
ON_JVM = ("kafka", "kafka-synced")
"""The systems whose servers run on a JVM."""
LATENCY_KINDS = {"open_loop", "series", "parallel", "tail", "senders", "commits", "queue", "queue_tail", *ROUNDS}
PERCENTS = {"p50_ms": 50.0, "p99_ms": 99.0, "p99.9_ms": 99.9}


Figure = tuple[str, str, str]
"""System, workload and name of a figure (see `figures`)."""


@dataclass(frozen=True, slots=True)
class Spread:
    """The values of a figure over all repeats."""

    median: float
    least: float
    most: float
    count: int


def spread(values: Iterable[float]) -> Spread | None:
    """Summarize values; None if there are none."""
    found = list(values)
    return Spread(median(found), min(found), max(found), len(found)) if found else None


def figures(run: Run) -> dict[str, float]:
    """Return all figures of a run, by name; none if it failed.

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
    """All figures of some results."""

    def __init__(self, results: Results) -> None:
        self.results = results
        self._runs: dict[tuple[str, str], dict[int, dict[str, float]]] = {}
        for run in results.runs:
            if run.load is not None:
                self._runs.setdefault((run.system, run.workload), {})[run.repeat] = figures(run)
        measured = {system for system, _ in self._runs}
        self.systems = [name for name in dict.fromkeys(run.system for run in results.runs) if name in measured]
        """Systems with a result: first Penstock, then the ceiling, then the others."""
        self.systems.sort(key=lambda name: (name != PRODUCT, name != CEILING))

    def workloads(self, *kinds: str) -> list[Workload]:
        """Return the workloads of these kinds (default: all) that have a result."""
        wanted = [workload for workload in self.results.workloads if not kinds or workload.kind in kinds]
        return [w for w in wanted if any((system, w.name) in self._runs for system in self.systems)]

    def value(self, system: str, workload: str, figure: str) -> Spread | None:
        """Return a figure over all repeats; None if it was not measured."""
        repeats = self._runs.get((system, workload), {})
        return spread(found[figure] for found in repeats.values() if figure in found)

    def ratio(self, over: Figure, *under: Figure) -> Spread | None:
        """Divide `over` by the largest of `under` in each repeat that has both. None if no repeat has."""
        above, below = self._figure(over), [self._figure(figure) for figure in under]
        return spread(
            above[repeat] / max(others)
            for repeat in sorted(above)
            if (others := [found[repeat] for found in below if found.get(repeat)])
        )

    def _figure(self, figure: Figure) -> dict[int, float]:
        """Return a figure's value in each repeat."""
        system, workload, name = figure
        repeats = self._runs.get((system, workload), {})
        return {repeat: found[name] for repeat, found in repeats.items() if name in found}

    def histogram(self, system: str, workload: str) -> LatencyHistogram:
        """Return the latencies of all repeats together."""
        whole = LatencyHistogram()
        for run in self.results.runs:
            if (run.system, run.workload) == (system, workload) and run.load is not None:
                whole.merge(LatencyHistogram(run.load.latency))
        return whole

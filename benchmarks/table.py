"""The tables of a report, for a terminal and for a document. Pure.

A cell over several rounds has the median, with minimum and maximum in parentheses.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from statistics import median
from typing import Any

from benchmarks.aims import Judgement, judge, number
from benchmarks.common.machine import interpreter_of
from benchmarks.registry import BASELINE, CEILING, CONTROL, ON_JVM, PRODUCT
from benchmarks.summary import LATENCY_KINDS, Spread, Summary
from benchmarks.warmth import describe
from benchmarks.workloads import ROUNDS
from penstock.protocol.wording import counted

NOTHING = "-"
RATES = ("throughput", "parallel", "consume", "senders", "producers", "commits", "queue", *ROUNDS)
REFERENCES = {CEILING: "the ceiling", "kafka-synced": "Kafka synced"}
PAIRS = {
    "Kafka's protocol over gRPC: librdkafka": (("penstock-kafka", "batch-64k"), "batch-64k"),
    "the same, not idempotent": (("penstock-kafka", "batch-64k-not-idempotent"), "batch-64k"),
    "Kafka's protocol over gRPC: franz-go": (("penstock-kafka", "batch-64k-franz-go"), "batch-64k"),
    "Kafka's protocol over gRPC: Java": (("penstock-kafka", "batch-64k-java"), "batch-64k"),
    "a worker's stream over calls of Take": ((PRODUCT, "queue-1"), "queue-1-take"),
}
"""Results that are compared with another workload of Penstock."""
MEMORY_AFTER = ("batch-64k", "batch-1024k", "senders-128-keys")
"""The workloads whose memory is compared. It differs little, as servers keep what they took for an earlier one."""


type Line = tuple[str, str, str]
"""Label, workload, statistic."""
type Get = Callable[[str, str, str], Spread | None]
"""Returns a statistic, given its system, workload and name."""


@dataclass(frozen=True, slots=True)
class Table:
    """A title, an explanation, and the cells as text."""

    title: str
    note: str
    header: Sequence[str]
    rows: Sequence[Sequence[str]]

    def text(self) -> str:
        """Return the table for a terminal, with aligned columns."""
        every = [self.header, *self.rows]
        widths = [max(len(row[column]) for row in every) for column in range(len(self.header))]
        lines = [
            "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in every
        ]
        return "\n".join([self.title, *([self.note] if self.note else []), "", lines[0], *lines[1:]])

    def markdown(self) -> str:
        """Return the table as Markdown, with numbers aligned to the right."""
        ruler = ["---", *("---:" for _ in self.header[1:])]
        rows = ["| " + " | ".join(row) + " |" for row in (self.header, ruler, *self.rows)]
        return "\n".join([f"### {self.title}", "", *([self.note, ""] if self.note else []), *rows])


def cell(found: Spread | None) -> str:
    """Return the text of a statistic over all rounds."""
    if found is None:
        return NOTHING
    if found.count == 1:
        return number(found.median)
    return f"{number(found.median)} ({number(found.least)} to {number(found.most)})"


def tables(summary: Summary, soak: dict[str, Any] | None = None) -> list[Table]:
    """Return all tables for which there are results."""
    every = [
        _paired(summary, summary.systems),
        _pairs(summary),
        *_rates(summary, summary.systems),
        _latencies(summary),
        *(_ratios(summary, system, name) for system, name in REFERENCES.items()),
        _costs(summary),
        aims(judge(summary, soak)),
        _problems(summary),
    ]
    return [table for table in every if table.rows]


def published_tables(summary: Summary) -> list[Table]:
    """Return the shorter tables for the manual, with a column for each system.

    They leave out the aims and the baseline. The latency of many clients that each wait for an answer follows from
    their rate.
    """
    header, systems = ["workload", *summary.distinct_systems], summary.distinct_systems
    timed = [w.name for w in summary.workloads(*LATENCY_KINDS) if w.rate or w.clients == 1]
    costs = [(w.name, w.name, "cpu_us") for w in summary.workloads(*RATES)]

    def only_median(system: str, workload: str, statistic: str) -> Spread | None:
        found = summary.value(system, workload, statistic)
        return found and replace(found, count=1)

    compared = [system for system in summary.systems if system != BASELINE]
    every = [_paired(summary, compared), _pairs(summary), *_rates(summary, systems)]
    for percentile in ("p50", "p99"):
        lines = [(name, name, f"{percentile}_ms") for name in timed]
        every.append(Table(f"Latency in milliseconds: {percentile}", "", header, _grid(systems, lines, summary.value)))
    every.append(Table("Microseconds of CPU for a record", "All servers.", header, _grid(systems, costs, only_median)))
    memory = _grid(systems, [(name, name, "anon_mb") for name in MEMORY_AFTER], summary.value)
    every.append(Table("Own memory in MB", "All servers together, at the end of a turn.", header, memory))
    return [table for table in (*every, _problems(summary)) if table.rows]


def _grid(systems: Sequence[str], lines: Iterable[Line], get: Get) -> list[list[str]]:
    """Return a row for each line with a column for each system. Rows without any statistic are left out."""
    rows = [[label, *(cell(get(system, name, statistic)) for system in systems)] for label, name, statistic in lines]
    return [row for row in rows if any(text != NOTHING for text in row[1:])]


def _by_system(summary: Summary, workload: str, stats: Sequence[str]) -> list[list[str]]:
    """Return a row for each system that has run the workload, with a column for each statistic."""
    rows = [
        [workload, system, *(cell(summary.value(system, workload, statistic)) for statistic in stats)]
        for system in summary.systems
    ]
    return [row for row in rows if any(text != NOTHING for text in row[2:])]


def _paired(summary: Summary, systems: Sequence[str]) -> Table:
    """Return the table of Penstock's results over those of each other system in the same round."""
    others = sorted((system for system in systems if system != PRODUCT), key=lambda system: system == CONTROL)
    lines = [(w.name, w.name, "records_s") for w in summary.workloads(*RATES)]
    for workload in summary.workloads(*LATENCY_KINDS):
        if workload.rate or workload.clients == 1:
            lines += [(f"{workload.name} {name}", workload.name, f"{name}_ms") for name in ("p50", "p99")]
    lines += [(f"{name} memory", name, "anon_mb") for name in MEMORY_AFTER]

    def ratio(system: str, workload: str, statistic: str) -> Spread | None:
        return summary.ratio((PRODUCT, workload, statistic), (system, workload, statistic))

    note = "Of records a second, more is better for Penstock. Of latencies (p50, p99) and memory, less is."
    if CONTROL in others:
        note += f" {CONTROL} runs the same code, so its column shows what is chance."
    return Table("Penstock over each other system", note, ["workload", *others], _grid(others, lines, ratio))


def _pairs(summary: Summary) -> Table:
    rows = [
        [label, f"{over[1]} over {under}", cell(found)]
        for label, (over, under) in PAIRS.items()
        if (found := summary.ratio((*over, "records_s"), (PRODUCT, under, "records_s")))
    ]
    return Table("Penstock in one workload over another", "Records a second.", ["what", "workloads", "ratio"], rows)


def _rates(summary: Summary, grid: Sequence[str]) -> list[Table]:
    rates = summary.workloads(*RATES)
    header = ["workload", *grid]
    records = [(w.name, w.name, "records_s") for w in rates]
    volume = [(w.name, w.name, "mb_s") for w in rates if w.record_bytes >= 1024]
    units = {"commits": "For commits-*: commits a second.", "queue": "For queue-*: jobs settled a second."}
    note = " ".join(text for kind, text in units.items() if summary.workloads(kind))
    return [
        Table("Records a second", note, header, _grid(grid, records, summary.value)),
        Table("Megabytes of values a second", "", header, _grid(grid, volume, summary.value)),
    ]


def _latencies(summary: Summary) -> Table:
    rows = [row for w in summary.workloads(*LATENCY_KINDS) for row in _by_system(summary, w.name, _LATENCIES)]
    percentiles = [statistic.removesuffix("_ms") for statistic in _LATENCIES]
    return Table("Latency in milliseconds", "", ["workload", "system", *percentiles], rows)


_LATENCIES = ("p50_ms", "p99_ms", "p99.9_ms", "max_ms")


def _ratios(summary: Summary, reference: str, name: str) -> Table:
    """Return the table of all results as ratios to a reference system."""
    others = [system for system in summary.systems if system != reference]
    lines = [(w.name, w.name, "records_s") for w in summary.workloads(*RATES)]
    for workload in summary.workloads(*LATENCY_KINDS):
        lines += [
            (f"{workload.name} {statistic.removesuffix('_ms')}", workload.name, statistic)
            for statistic in _LATENCIES[:3]
        ]

    def ratio(system: str, workload: str, statistic: str) -> Spread | None:
        return summary.ratio((system, workload, statistic), (reference, workload, statistic))

    note = "Records a second: more is better. Latencies (p50, p99, p99.9): less is better."
    return Table(f"Ratio to {name}", note, ["workload", *others], _grid(others, lines, ratio))


def _costs(summary: Summary) -> Table:
    """Return the table of CPU and memory use."""
    rows = []
    for workload in summary.workloads():
        statistic, unit = ("server_cpu_s", "s") if workload.rate else ("cpu_us", "µs")
        for name, system, cpu, memory in _by_system(summary, workload.name, (statistic, "anon_mb")):
            rows.append([name, system, cpu if cpu == NOTHING else f"{cpu} {unit}", memory])
    note = (
        "All servers together. CPU is in µs per record during the measured time; at a fixed rate, in seconds during "
        "the client's whole run, warm-up included. Own MB: resident memory that no file backs, at the end of the run."
    )
    return Table("What it takes", note, ["workload", "system", "CPU", "own MB"], rows)


def aims(judged: Sequence[Judgement]) -> Table:
    """Return the table of Penstock's performance goals."""
    rows = [[entry.work, entry.part, entry.aim, cell(entry.spread), entry.text] for entry in judged]
    return Table("Aims", "Medians over the rounds.", ["work", "measured", "aim", "value (range)", "state"], rows)


def _problems(summary: Summary) -> Table:
    """Return the table of missing results and their reasons."""
    results = summary.results
    rows = [[system, "all", "skipped: " + _one_line(why)] for system, why in results.skipped.items()]
    rows += [[run.system, f"{run.workload}, round {run.repeat}", _cause(run.error)] for run in results.failed]
    rows += [[*text.split(": ", 1), "there was no time left"] for text in results.left_out]
    for system, reasons in results.skipped_workloads.items():
        rows += [[system, workload, "skipped: " + _one_line(why)] for workload, why in reasons.items()]
    return Table("What is missing", "", ["system", "workload", "reason"], rows)


def _cause(error: str) -> str:
    """Return the text of an error, or only the last line of a traceback, which names the cause and no local path."""
    return _one_line(error.strip().splitlines()[-1] if '  File "' in error else error)


def _one_line(text: str, most: int = 300) -> str:
    short = " ".join(text.split()).replace("|", "/")
    return short if len(short) <= most else short[: most - 1] + "…"


def machine_lines(summary: Summary) -> list[str]:
    """Describe the machine and software of the run."""
    results, machine = summary.results, summary.results.machine
    syncs = machine["disk"]["fsync_4k_ms"]
    repeats = len({run.repeat for run in results.runs})
    packages = ", ".join(f"{name} {version}" for name, version in machine["packages"].items())
    form = "short form" if results.short else "full form"
    unit = "round" if results.turn_s else "repeat"
    commit = f", commit {machine['commit']}" if machine.get("commit") else ""
    memory = f"{machine['memory_bytes'] / 1e9:.1f} GB of memory"
    syncs_text = f"p50 {syncs['p50']:.2f} ms, p99 {syncs['p99']:.2f} ms, at most {syncs['max']:.2f} ms"
    return [
        f"{form}, {counted(repeats, unit)}, begun {results.began}{commit}",
        f"{machine['cpu']}, {machine['cores']} cores, {memory}, {machine['kernel']}",
        f"disk: {machine['disk']['filesystem']}; a bare 4 KiB append with fsync takes {syncs_text}",
        f"{interpreter_of(machine)}, {packages}",
        *_method(summary),
        *_warmth(summary),
    ]


def _method(summary: Summary) -> list[str]:
    """Say which systems took turns with each other. Older results have no turns."""
    results = summary.results
    if not results.turn_s:
        return []
    turns = f"turns of about {results.turn_s:g} s after a warm-up, in alternating order"
    lines = [f"{turns}; a ratio is of turns of one round, and cells have the median and the range"]
    runs = [run for run in results.runs if run.load is not None]
    for comparison in dict.fromkeys(run.comparison for run in runs):
        own = [run for run in runs if run.comparison == comparison]
        systems, rounds = ", ".join(dict.fromkeys(run.system for run in own)), len({run.repeat for run in own})
        resting = median(run.resting_cores for run in own)
        lines.append(f"up together for {counted(rounds, 'round')}: {systems}; those at rest used {resting:.2f} cores")
    if len(lines) > 2:
        lines.append("a system has the figures of the first of these comparisons that ran the workload on it")
    if results.baseline:
        lines.append(f"{BASELINE}: the nodes of {results.baseline}, with the same clients")
    return lines


def _warmth(summary: Summary) -> list[str]:
    """Say how warm the JVMs were, if there are results of systems that run on one."""
    runs = [run for run in summary.results.runs if run.system in ON_JVM and run.load is not None]
    names = ", ".join(dict.fromkeys(run.system for run in runs))
    return [f"{names}: {describe([run.warm_up for run in runs])}"] if runs else []

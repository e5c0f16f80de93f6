"""Medians and ratios of a row, as text, JSON and Markdown. Pure.

A ratio compares Penstock's turn with another system's turn of the same round. Above 1 is better for Penstock, also for
latencies.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from statistics import median

from benchmarks.registry import BASELINE, CONTROL, PRODUCT
from benchmarks.same_program.plan import KAFKA, KAFKA_SYNCED
from benchmarks.same_program.results import RowResult
from benchmarks.summary import Spread, spread

HEADINGS = {
    KAFKA: "over Kafka, no fsync",
    KAFKA_SYNCED: "over Kafka, fsync on",
    BASELINE: "over the baseline",
    CONTROL: "over itself",
}


@dataclass(frozen=True, slots=True)
class Stats:
    """A system's medians in a row."""

    per_second: float
    latency_ms: float | None
    servers_cpu_us: float
    """For each record or transaction, as is the next."""
    client_cpu_us: float
    compiling_share: float
    ratio: Spread | None
    """Penstock over this system."""


def stats(row: RowResult) -> dict[str, Stats]:
    """Return the statistics of each system that has a good turn, Penstock's first."""
    good = {name: [t for t in row.turns if t.system == name and not t.error] for name in (PRODUCT, *HEADINGS)}
    ours = {turn.round_number: turn.speed for turn in good[PRODUCT]}
    found = {}
    for system, turns in good.items():
        if turns:
            latencies = [turn.latency_ms for turn in turns if turn.latency_ms is not None]
            ratios = (ours[turn.round_number] / turn.speed for turn in turns if turn.round_number in ours)
            found[system] = Stats(
                median(turn.count / turn.seconds for turn in turns),
                median(latencies) if latencies else None,
                median(turn.servers_cpu_s / turn.count * 1e6 for turn in turns),
                median(turn.client_cpu_s / turn.count * 1e6 for turn in turns),
                median(turn.compiling_share for turn in turns),
                None if system == PRODUCT else spread(ratios),
            )
    return found


def summary(rows: Sequence[RowResult]) -> dict[str, dict[str, object]]:
    """Return the statistics by row and system, as a JSON object."""
    return {row.name: {system: asdict(own) for system, own in stats(row).items()} for row in rows}


def text(row: RowResult) -> Iterator[str]:
    """Yield a line for each system, and one for each turn that failed."""
    yield f"{row.name}: {row.title} (took {row.seconds:.0f} s)"
    for system, own in stats(row).items():
        cpu = f"CPU for each: servers {own.servers_cpu_us:,.1f} us, client {own.client_cpu_us:,.1f} us"
        cpu += f"; the JVMs compiled for {own.compiling_share:.0%} of theirs" if own.compiling_share else ""
        ratio = f"; penstock over it {_ratio(own.ratio)}" if own.ratio else ""
        yield f"  {system:<18}{_value(own):>12}  {cpu}{ratio}"
    for turn in row.turns:
        if turn.error:
            yield f"  FAILED: {turn.system} in round {turn.round_number + 1}: {turn.error}"


def markdown(rows: Sequence[RowResult]) -> Iterator[str]:
    """Yield the lines of a table with Penstock's statistic and its ratios."""
    found = [stats(row) for row in rows]
    others = [system for system in HEADINGS if any(system in systems for systems in found)]
    yield _line("", "Penstock", *(HEADINGS[system] for system in others))
    yield _line("---", *["---:"] * (1 + len(others)))
    for row, systems in zip(rows, found, strict=True):
        ratios = (_ratio(systems[system].ratio if system in systems else None) for system in others)
        yield _line(row.title, _value(systems[PRODUCT]) if PRODUCT in systems else "none", *ratios)
    if failed := [f"{turn.system} in {row.name}" for row in rows for turn in row.turns if turn.error]:
        yield ""
        yield f"Turns that failed, and do not count: {', '.join(failed)}."


def _value(own: Stats) -> str:
    if own.latency_ms is not None:
        return f"{own.latency_ms:.1f} ms"
    return f"{float(f'{own.per_second:.3g}'):,.0f}/s"


def _ratio(ratio: Spread | None) -> str:
    return f"{ratio.median:.2f} ({ratio.least:.2f} to {ratio.most:.2f})" if ratio else "none"


def _line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"

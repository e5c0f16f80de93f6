"""Decides when servers on a JVM are warm: when their latency under load has become steady. Pure.

A JVM interprets new code, and compiles in several steps what runs often. So for about a minute, servers that have just
started answer faster and faster. The load that warms them comes in rounds of some seconds, and each round gives the
histogram of its latencies.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from penstock.cli.bench.histogram import LatencyHistogram

LEAST_S = 45.0
"""A JVM with less load is not warm, however steady its latency looks."""
MOST_S = 120.0
"""The longest warm-up. No round begins later, and the report then says that the latency was not steady."""
COMPARED_ROUNDS = 2
"""The last rounds are compared with as many before them."""
TOLERANCES = {50.0: 0.15, 99.0: 0.3}
"""By how much these percentiles may differ between steady rounds, relative to the larger value. Stalls of the disk move
the upper one, even on a warm JVM."""


@dataclass(frozen=True, slots=True)
class WarmUp:
    """How a warm-up ended."""

    seconds: float
    is_steady: bool
    """False if the latency was still changing at MOST_S."""


def ended(seconds: float, rounds: Sequence[LatencyHistogram]) -> WarmUp | None:
    """Return the result of a warm-up after so many seconds, or None if it needs another round."""
    steady = is_steady(rounds)
    if seconds >= MOST_S or (steady and seconds >= LEAST_S):
        return WarmUp(round(seconds, 1), steady)
    return None


def is_steady(rounds: Sequence[LatencyHistogram]) -> bool:
    """Whether the last COMPARED_ROUNDS have about the same latencies as those before them."""
    if len(rounds) < 2 * COMPARED_ROUNDS:
        return False
    last, before = _merged(rounds[-COMPARED_ROUNDS:]), _merged(rounds[-2 * COMPARED_ROUNDS : -COMPARED_ROUNDS])
    return all(
        _are_close(last.percentile(percent), before.percentile(percent), tolerance)
        for percent, tolerance in TOLERANCES.items()
    )


def _merged(rounds: Sequence[LatencyHistogram]) -> LatencyHistogram:
    whole = LatencyHistogram()
    for histogram in rounds:
        whole.merge(histogram)
    return whole


def _are_close(one: float, other: float, tolerance: float) -> bool:
    return abs(one - other) <= tolerance * max(one, other)


def describe(found: Sequence[WarmUp | None]) -> str:
    """Say for a report how warm the JVMs were in some runs. None: they had no warm-up of this kind."""
    warmed = [warm_up for warm_up in found if warm_up is not None]
    if len(warmed) < len(found):
        where = f" in {len(found) - len(warmed)} of {len(found)} runs" if warmed else ""
        return f"the JVMs were not warm{where}, they had load for only a few seconds before"
    seconds = [round(warm_up.seconds) for warm_up in warmed]
    least, most = min(seconds), max(seconds)
    text = f"the JVMs were warmed for {least if least == most else f'{least} to {most}'} s"
    restless = sum(not warm_up.is_steady for warm_up in warmed)
    return f"{text}; in {restless} of {len(found)} runs their latency was not steady" if restless else text

"""The systems, the order of their turns, and how much work a turn gets. Pure."""

from collections.abc import Collection, Sequence
from statistics import median

from benchmarks.registry import BASELINE, CONTROL, PRODUCT

KAFKA, KAFKA_SYNCED = "kafka", "kafka-synced"
SYSTEMS = (CONTROL, BASELINE, PRODUCT, KAFKA, KAFKA_SYNCED)
"""In the order of their turns. Penstock is next to those that matter most."""
TURN_S = 1.5
"""The measured time that a turn aims at."""
LEAST_COUNT = 10
RECENT_TURNS = 3
MOST_WARM_TURNS = 16
COMPILING_SHARE = 0.1
"""The brokers are warm when their compilers take less than this share of their CPU time."""


def order(systems: Collection[str], round_number: int) -> list[str]:
    """Return the order of a round, counted from 0. Every second one runs backwards."""
    forwards = [system for system in SYSTEMS if system in systems]
    return forwards[::-1] if round_number % 2 else forwards


def scaled(count: int, scale: float) -> int:
    """Return a row's number at another scale."""
    return max(LEAST_COUNT, round(count * scale))


def next_count(first: int, rates: Sequence[float], scale: float) -> int:
    """Return the work that fills a turn at a system's recent rates.

    Turns of equal length lose the same share of their time to a program's start and end, which equal work would not.
    """
    return scaled(round(median(rates[-RECENT_TURNS:]) * TURN_S) if rates else first, scale)


def is_warm(compiling_shares: Sequence[float], least: int) -> bool:
    """Whether Kafka has had enough turns of warm-up, given `Turn.compiling_share` of each.

    A steady rate would not show it: with few cores, the compilers keep the rate low for as long as they work.
    """
    turns = len(compiling_shares)
    return turns >= least and (turns >= MOST_WARM_TURNS or compiling_shares[-1] < COMPILING_SHARE)


def passes(count: int, filled: int) -> list[int]:
    """Split a turn's work into runs of a program, which reads a filled topic at most once in each."""
    return [filled] * round(count / filled) if 0 < filled < count else [count]

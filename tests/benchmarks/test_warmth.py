"""When the JVMs of peers count as warm, and what a report says about it."""

import pytest

from benchmarks.summary import Summary
from benchmarks.table import machine_lines
from benchmarks.warmth import LEAST_S, MOST_S, WarmUp, describe, ended, is_steady
from penstock.cli.bench.histogram import LatencyHistogram
from tests.benchmarks.fakes import results, run, workload

pytestmark = pytest.mark.long


def rounds(*medians_us: int, tail: int = 10) -> list[LatencyHistogram]:
    """Of 1,000 latencies in each round, 20 are `tail` times the median."""
    return [LatencyHistogram([(median_us, 980), (median_us * tail, 20)]) for median_us in medians_us]


STEADY = rounds(9_000, 2_000, 2_100, 1_950, 2_050)


def test_latencies_that_still_fall_are_not_steady() -> None:
    assert not is_steady(rounds(9_000, 6_000, 4_000, 3_000))
    assert is_steady(STEADY)


def test_the_slowest_records_count_too() -> None:
    assert not is_steady([*rounds(2_000, 2_000, tail=50), *rounds(2_000, 2_000, tail=20)])


def test_a_few_rounds_prove_nothing() -> None:
    assert not is_steady([])
    assert not is_steady(rounds(2_000, 2_000, 2_000))


@pytest.mark.parametrize(
    ("seconds", "seen", "expected"),
    [
        (LEAST_S - 1, STEADY, None),
        (LEAST_S, STEADY, WarmUp(LEAST_S, is_steady=True)),
        (MOST_S - 1, rounds(9_000, 6_000, 4_000, 3_000), None),
        (MOST_S, rounds(9_000, 6_000, 4_000, 3_000), WarmUp(MOST_S, is_steady=False)),
    ],
)
def test_a_warm_up_ends_when_it_is_long_enough_and_steady_or_at_its_limit(
    seconds: float, seen: list[LatencyHistogram], expected: WarmUp | None
) -> None:
    assert ended(seconds, seen) == expected


def test_a_report_says_how_warm_the_jvms_were() -> None:
    warm, restless = WarmUp(46.2, is_steady=True), WarmUp(121, is_steady=False)
    assert describe([warm]) == "the JVMs were warmed for 46 s"
    text = "the JVMs were warmed for 46 to 121 s; in 1 of 2 runs their latency was not steady"
    assert describe([warm, restless]) == text
    assert describe([warm, None]).startswith("the JVMs were not warm in 1 of 2 runs")


def test_a_short_run_says_that_the_jvms_were_not_warm() -> None:
    series = workload("series", "series")
    runs = [run(system, "series", 1) for system in ("penstock", "kafka", "kafka-synced")]
    last = machine_lines(Summary(results([series], runs)))[-1]
    assert last.startswith("kafka, kafka-synced: the JVMs were not warm,")
    assert "JVM" not in "".join(machine_lines(Summary(results([series], runs[:1]))))

"""The arithmetic of `benchmarks.features`, its table, and its choice of rows."""

import json
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from benchmarks.features import clients, inputs, report
from benchmarks.features.checks import expect
from benchmarks.features.meter import Meter
from benchmarks.features.results import Aim, Cost, Method, Results, Round, RowResult, Statistic, joined
from benchmarks.features.row import Row
from benchmarks.features.rows import reading
from benchmarks.features.site import Site
from benchmarks.features.worker import measure

pytestmark = pytest.mark.long


def turns(fixed_s: float, each_s: float, n: int = 100) -> list[Cost]:
    """The nodes have a quarter of the cost of each unit."""
    return [Cost(fixed_s + 0.75 * each_s * size, 0.25 * each_s * size, fixed_s + size) for size in (n, 10 * n)]


def result(*each_s: float, **fields: object) -> RowResult:
    """A row with a round for each cost. The baseline has another fixed cost, and takes 2 µs a record."""
    rounds = [Round(turns(0.5, one), turns(0.01, 2e-6)) for one in each_s]
    return replace(
        RowResult("send", "`send`", "kcat", "record", Method.EACH, 100, rounds=rounds, commit="a1"), **fields
    )


def cells(row: RowResult) -> list[str]:
    return [cell.strip() for cell in report.line(row).split("|")[1:-1]]


def test_the_fixed_costs_of_both_sides_cancel_out() -> None:
    row = result(8e-6)
    assert row.cost(row.rounds[0].ours) == pytest.approx((6e-6, 2e-6, 1))
    assert row.values(Statistic.RATIO) == pytest.approx([4])


def test_growth_compares_the_whole_costs() -> None:
    linear, quadratic = (Round([Cost(1, 1, 0), Cost(factor, factor, 0)], []) for factor in (10, 100))
    row = result(rounds=[linear, quadratic])
    assert row.values(Statistic.GROWTH) == [10, 100]
    assert row.values(Statistic.RATIO) == []


def test_among_many_things_the_large_turns_are_compared_whole() -> None:
    rounds = [Round([Cost(1, 0, 0), Cost(4, 2, 0)], [Cost(1, 0, 0), Cost(1, 1, 0)])]
    row = result(method=Method.AMONG, unit="topic", rounds=rounds, aim=Aim(10, Statistic.GROWTH))
    assert cells(row)[2:] == [
        "4.0 s + 2.0 s with 1,000 topics",
        "kcat",
        "1.0 s + 1.0 s",
        "3.0",
        "6.0",
        "growth 10: met",
    ]


def test_a_job_without_a_size_costs_its_average_and_has_no_growth() -> None:
    rounds = [Round([Cost(1.2, 0.04, 2)], [Cost(0.1, 0.024, 1)])]
    row = result(method=Method.ONCE, n=4, unit="run", rounds=rounds, aim=Aim(0.25, Statistic.ELAPSED))
    assert cells(row)[2] == "300 ms + 10.0 ms a run"
    assert cells(row)[5:] == ["10.0", "", "250 ms from start to end: **missed** with 500 ms"]


def test_a_difference_below_zero_gives_no_ratio_and_meets_no_aim() -> None:
    row = result(-1e-6, aim=Aim(2))
    assert row.values(Statistic.RATIO) == []
    assert cells(row)[-1] == "ratio 2"


@pytest.mark.parametrize(("most", "verdict"), [(3.1, "ratio 3.1: met"), (2.9, "ratio 2.9: **missed**")])
def test_the_median_decides_on_an_aim_and_the_range_is_shown(most: float, verdict: str) -> None:
    shown = cells(result(40e-6, 4e-6, 6e-6, aim=Aim(most)))
    assert shown[2:6] == ["4.5 µs + 1.5 µs a record", "kcat", "1.5 µs + 0.50 µs", "3.0 (2.0 to 20.0)"]
    assert shown[-1] == verdict


def test_rows_without_statistics_stay_in_the_table_with_their_reasons() -> None:
    rows = [result(8e-6), result(name="a", skipped="there is no kcat command"), result(name="b", error="two\nlines")]
    lines = report.markdown(rows, before=[result(16e-6)])
    assert {line.count("|") for line in lines[:5]} == {10}
    assert lines[2].endswith("| ratio 8.0 |")
    assert lines[5:] == ["", "- `a` was skipped: there is no kcat command", "- `b` failed: two lines"]


def test_results_come_back_from_json() -> None:
    results = Results({"cores": 2}, [result(8e-6, 9e-6, aim=Aim(10, Statistic.GROWTH)), result(error="no")])
    loaded = Results.from_json(results.to_json())
    assert loaded == results
    assert report.markdown(loaded.rows) == report.markdown(results.rows)


@pytest.mark.parametrize("text", ["", "[]", json.dumps({"machine": {}, "rows": [{"name": "send"}]})])
def test_other_files_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="no results of"):
        Results.from_json(text)


def test_rounds_of_the_same_code_and_size_are_put_together() -> None:
    assert joined([result(1e-6), result(5e-6, name="other"), result(2e-6)]) == [
        result(1e-6, 2e-6),
        result(5e-6, name="other"),
    ]


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        (result(1e-6), result(2e-6, commit="b2")),
        (result(1e-6), result(2e-6, n=50)),
        (result(1e-6, commit="a1+"), result(2e-6, commit="a1+")),
        (result(1e-6), result(error="no")),
        (result(error="no"), result(2e-6)),
    ],
)
def test_otherwise_the_later_result_counts(earlier: RowResult, later: RowResult) -> None:
    assert joined([earlier, later]) == [later]


def test_a_skipped_row_replaces_no_result() -> None:
    assert joined([result(1e-6), result(skipped="no kcat")]) == [result(1e-6)]


def measured(row: Row, folder: Path, rounds: int = 1) -> RowResult:
    with ExitStack() as stack:
        return measure(row, row.planned(1), rounds, Site(folder / "site", stack, meter := Meter()), meter)


def test_the_sides_take_turns_after_a_warm_up_and_every_second_round_runs_backwards(tmp_path: Path) -> None:
    seen = []

    def side(name: str):
        def turn(site: Site, n: int) -> None:
            with site.timed_without_nodes():
                seen.append(f"{name} {n}")

        return turn

    found = measured(Row("row", "", 3, side("ours"), "theirs", side("theirs")), tmp_path, rounds=2)
    one_round = ["ours 3", "theirs 3", "ours 30", "theirs 30"]
    assert seen == ["ours 3", "theirs 3", *one_round, *one_round[::-1]]
    assert [(len(one.ours), len(one.baseline)) for one in found.rounds] == [(2, 2), (2, 2)]


def test_a_turn_that_has_not_done_its_work_fails_the_row(tmp_path: Path) -> None:
    def loses_records(site: Site, n: int) -> None:
        with site.timed_without_nodes():
            sent = min(n, 10)
        expect("records", sent, n)

    found = measured(Row("row", "", 3, loses_records), tmp_path)
    assert (found.error, found.rounds) == ("NotDoneError: records: 10 instead of 30", ())


def test_a_row_without_its_program_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    assert Row("row", "", 3, print, needs="kcat").planned(1).skipped == "there is no kcat command"


def test_the_inputs_repeat_from_run_to_run_and_vary_from_record_to_record() -> None:
    records = inputs.records(200, inputs.FIVE_HEADERS)
    assert inputs.records.__wrapped__(200, inputs.FIVE_HEADERS) == records
    for part in (lambda one: one.key, lambda one: one.value, lambda one: one.headers[-1][1]):
        assert len({len(part(one)) for one in records}) >= 4
    assert not all(one.key.isascii() for one in records)


@pytest.mark.parametrize(
    ("name", "fills"), [("console-search", 1), ("console-search-5-headers", 2), ("kafka-reads-python", 2)]
)
def test_no_turn_reads_what_the_node_has_converted_for_an_earlier_one(
    name: str, fills: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "fill", fill := Mock())
    monkeypatch.setattr(Site, "timed", Mock(side_effect=InterruptedError))
    (row,) = (row for row in reading.ROWS if row.name == name)
    site = Site(tmp_path / "site", ExitStack(), Meter())
    for _ in range(2):
        with pytest.raises(InterruptedError):
            row.ours(site, 10)
    assert fill.call_count == fills

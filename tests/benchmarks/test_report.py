"""Ratios, aims, tables and documents from given results."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import archive, report
from benchmarks.__main__ import main
from benchmarks.aims import Judgement, judge, number
from benchmarks.archive import ArchiveError, Run
from benchmarks.common import disks
from benchmarks.summary import Spread, Summary
from benchmarks.table import Table, aims, cell, tables
from tests.benchmarks.fakes import results, run, workload

pytestmark = pytest.mark.long

BATCH = workload("batch-64k", records=1000, record_bytes=1024)
OPEN = workload("open-5k", "open_loop", records=0, rate=5000, record_bytes=1024)
CPU_AIM = "parallel-1000: µs of CPU of all nodes for each batch"


def state(judged: list[Judgement], part: str) -> str:
    return next(entry.text for entry in judged if entry.part == part)


def test_ratios_are_taken_within_repeats_and_the_median_is_theirs() -> None:
    rates = {"penstock": (800, 300, 90), "limit": (1000, 1000, 100)}
    runs = [run(s, "batch-64k", n, rate=r) for s, given in rates.items() for n, r in enumerate(given, 1)]
    summary = Summary(results([BATCH], [*runs, run("penstock", "batch-64k", 4, rate=1e9)]))
    over, under = ("penstock", "batch-64k", "records_s"), ("limit", "batch-64k", "records_s")
    ratio = summary.ratio(over, under)
    assert ratio is not None  # the quotient of the medians would be 0.55; repeat 4 has no pair
    assert (ratio.median, ratio.least, ratio.most, ratio.count) == pytest.approx((0.8, 0.3, 0.9, 3))
    assert summary.ratio(over, ("kafka", "batch-64k", "records_s")) is None


def test_statistics_of_a_run() -> None:
    summary = Summary(results([OPEN], [run("penstock", "open-5k", 1, rate=500, us=4000, cpu_s=2)]))
    found = {
        name: summary.value("penstock", "open-5k", name)
        for name in ("records_s", "mb_s", "p50_ms", "p99.9_ms", "max_ms", "server_cpu_s", "cpu_us", "anon_mb")
    }
    medians = {name: value.median for name, value in found.items() if value}
    latencies = {"p50_ms": 4.0, "p99.9_ms": 4.0, "max_ms": 4.0}
    assert medians == {"records_s": 500, "mb_s": 0.512, **latencies, "server_cpu_s": 2, "cpu_us": 1500, "anon_mb": 20}


def test_latencies_and_costs_have_a_row_for_each_system_that_ran() -> None:
    runs = [run("penstock", "open-5k", 1, us=4000, cpu_s=2), run("limit", "batch-64k", 1, cpu_s=2)]
    rows = {table.title: table.rows for table in tables(Summary(results([OPEN, BATCH], runs)))}
    assert rows["Latency in milliseconds"] == [["open-5k", "penstock", "4.00", "4.00", "4.00", "4.00"]]
    assert rows["What it takes"] == [
        ["open-5k", "penstock", "2.00 s", "20.00"],
        ["batch-64k", "limit", "1,500 µs", "20.00"],
    ]


def test_failed_runs_count_nowhere_and_are_told() -> None:
    failed = Run("penstock", "batch-64k", 2, None, "a | b\nc")
    summary = Summary(results([BATCH], [run("penstock", "batch-64k", 1), failed]))
    value = summary.value("penstock", "batch-64k", "records_s")
    assert value is not None
    assert value.count == 1
    missing = tables(summary)[-1]
    assert missing.rows == [["penstock", "batch-64k, round 2", "a / b c"]]


@pytest.mark.parametrize(
    ("rate", "expected"), [(800, "reached: 0.80"), (600, "not reached: 0.60 instead of at least 0.80")]
)
def test_an_aim_is_reached_or_not(rate: float, expected: str) -> None:
    runs = [run("penstock", "batch-64k", 1, rate=rate), run("limit", "batch-64k", 1, rate=1000)]
    judged = judge(Summary(results([BATCH], runs)))
    assert state(judged, "batch-64k: bytes/s of the ceiling") == expected
    told = "not measured: no result of batch-64k on kafka-synced"
    assert state(judged, "batch-64k: bytes/s of Kafka synced at its best size") == told


def test_kafka_is_taken_at_its_best_size_of_batches() -> None:
    sizes = [workload(f"batch-{size}", records=1000, record_bytes=1024) for size in ("64k", "256k", "1024k")]
    rates = {"batch-64k": (20, 20), "batch-256k": (30, 45), "batch-1024k": (40, 40)}
    runs = [run("kafka-synced", name, n, rate=r) for name, given in rates.items() for n, r in enumerate(given, 1)]
    runs += [run("penstock", "batch-64k", n, rate=90) for n in (1, 2)]
    judged = judge(Summary(results(sizes, runs)))
    assert state(judged, "batch-64k: bytes/s of Kafka synced at its best size") == "reached: 2.12"  # 90/40 and 90/45


def test_below_means_below() -> None:
    series = workload("series", "series")
    runs = [run(system, "series", 1, us=2000) for system in ("penstock", "jetstream-synced", "limit")]
    judged = judge(Summary(results([series], runs)))
    assert state(judged, "series: p99 of JetStream synced") == "not reached: 1.00 instead of below 1.00"
    assert state(judged, "series: p50 of JetStream synced") == "reached: 1.00"
    assert state(judged, "series: p99 of the ceiling") == "reached: 1.00"


def test_a_skipped_system_is_the_reason() -> None:
    whole = results([BATCH], [run("penstock", "batch-64k", 1)])
    whole.skipped["kafka-synced"] = "no Java"
    judged = judge(Summary(whole))
    assert (
        state(judged, "batch-64k: bytes/s of Kafka synced at its best size") == "not measured: kafka-synced was skipped"
    )


def test_the_cpu_of_many_partitions_is_compared_with_that_of_few() -> None:
    both = [workload(f"partitions-{count}", "open_loop", rate=2000) for count in (10, 1000)]
    runs = [run("penstock", "partitions-10", 1, cpu_s=2), run("penstock", "partitions-1000", 1, cpu_s=4)]
    judged = judge(Summary(results(both, runs)))
    assert state(judged, "CPU of all nodes, of that with 10 partitions").startswith("not reached: 2.00 instead")


@pytest.mark.parametrize(
    ("cpu_s", "expected"), [(0.15, "reached: 112.5"), (0.2, "not reached: 150.0 instead of at most 120.0")]
)
def test_the_cpu_for_each_batch_is_that_of_the_measured_time(cpu_s: float, expected: str) -> None:
    whole = results([workload("parallel-1000", "parallel")], [run("penstock", "parallel-1000", 1, cpu_s=cpu_s)])
    assert state(judge(Summary(whole)), CPU_AIM) == expected


def test_senders_are_judged_by_both_protocols() -> None:
    rates = {"penstock": 2000, "penstock-kafka": 1000, "kafka-synced": 1000, "jetstream-synced": 4000}
    runs = [run(system, "senders-128", 1, rate=rate) for system, rate in rates.items()]
    judged = judge(Summary(results([workload("senders-128", "senders")], runs)))
    assert [entry.text for entry in judged if entry.work.startswith("senders with one") and "128" in entry.part] == [
        "reached: 2.00",
        "not reached: 1.00 instead of above 1.00",
        "not reached: 0.50 instead of above 1.00",
        "not reached: 0.25 instead of above 1.00",
    ]


def test_a_file_without_the_newer_fields_is_read(tmp_path: Path) -> None:
    file, parallel = tmp_path / "results.json", workload("parallel-1000", "parallel")
    results([parallel], [run("penstock", "parallel-1000", 1)]).save(file)
    content = json.loads(file.read_text())
    del content["skipped_workloads"], content["runs"][0]["load"]["server_cpu_s"]
    del content["workloads"][0]["clients"], content["workloads"][0]["buffer_bytes"]
    del content["workloads"][0]["per_take"], content["workloads"][0]["library"], content["turn_s"], content["baseline"]
    del content["runs"][0]["comparison"], content["runs"][0]["resting_cores"]
    file.write_text(json.dumps(content))
    found = archive.load(file)
    assert found.workloads == [parallel]
    assert (
        state(judge(Summary(found)), CPU_AIM) == "not measured: the result of parallel-1000 on penstock has no cpu_us"
    )


def test_a_workload_that_another_file_has_run_is_not_skipped() -> None:
    first, second = results([], []), results([], [run("penstock", "senders-1", 1)])
    first.skipped_workloads = {"penstock": {"senders-1": "no Go", "senders-32": "no Go"}}
    summary = Summary(archive.merge([first, second]))
    assert tables(summary)[-1].rows == [["penstock", "senders-32", "skipped: no Go"]]
    assert (
        state(judge(summary), "senders-32: records/s of Kafka synced")
        == "not measured: senders-32 was skipped on penstock"
    )


def by_turns() -> Summary:
    """The machine was half as fast while the control ran."""
    rates = {
        "main": {"penstock": 1000, "penstock-baseline": 500, "jetstream-synced": 250},
        "control": {"penstock": 500, "penstock-control": 400},
    }
    runs = [
        replace(run(system, "batch-64k", 1, rate=rate), comparison=comparison, resting_cores=0.2)
        for comparison, given in rates.items()
        for system, rate in given.items()
    ]
    return Summary(replace(results([BATCH], runs), turn_s=0.8, baseline="0123abc"))


def test_a_ratio_is_taken_within_a_comparison_and_a_statistic_from_the_first() -> None:
    paired, rates = tables(by_turns())[:2]
    assert paired.header[1:] == ["penstock-baseline", "jetstream-synced", "penstock-control"]
    assert paired.rows == [["batch-64k", "2.00", "4.00", "1.25"], ["batch-64k memory", "1.00", "1.00", "1.00"]]
    assert rates.rows[0][:2] == ["batch-64k", "1,000"]
    assert state(judge(by_turns()), "batch-64k: records/s of the baseline") == "reached: 2.00"


def test_a_document_has_the_method_and_the_control_and_no_statistic_of_the_baseline() -> None:
    written = report.markdown(by_turns(), "plots", [])
    assert "- turns of about 0.8 s" in written
    assert "- up together for 1 round: penstock, penstock-control; those at rest used 0.20 cores" in written
    assert "| workload | jetstream-synced | penstock-control |" in written
    assert "| workload | penstock | jetstream-synced |" in written


def test_resuming_a_file_without_turns_keeps_it_and_begins_anew(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disks, "MEMORY_FILESYSTEMS", set())  # the temporary folder may be in memory
    results([], []).save(tmp_path / "results.json")
    older = (tmp_path / "results.json").read_bytes()
    monkeypatch.setattr("benchmarks.suite.Suite.prepare", lambda _: None)
    assert main(["run", "--resume", "--minutes", "0", "--systems", "penstock", "--out", str(tmp_path)]) == 0
    assert "all is measured again" in capsys.readouterr().err
    assert (tmp_path / "results.before.json").read_bytes() == older


@pytest.mark.parametrize(("change", "expected"), [(0.04, "reached"), (-0.06, "not reached"), (0.2, "not reached")])
def test_memory_is_flat_or_not(change: float, expected: str) -> None:
    process = {"rss_anon": {"change": change}}
    soak = {"summary": {"seconds": 3600, "processes": {"node-1": process, "client": process}}}
    judged = judge(Summary(results([], [])), soak)
    assert [entry.state for entry in judged if entry.work.startswith("memory")] == [expected]


def test_a_short_soak_says_nothing() -> None:
    soak = {"summary": {"seconds": 600, "processes": {}}}
    judged = judge(Summary(results([], [])), soak)
    assert judged[-1].text == "not measured: it took 10 minutes, not an hour"


def test_cells_and_tables() -> None:
    assert [number(value) for value in (1234567.8, 123.44, 1.234, 0.01234)] == ["1,234,568", "123.4", "1.23", "0.012"]
    assert cell(None) == "-"
    assert cell(Spread(2, 1, 3, 3)) == "2.00 (1.00 to 3.00)"
    table = Table("Title", "A note.", ["a", "long"], [["wide", "1"]])
    assert table.text() == "Title\nA note.\n\na     long\nwide  1"
    assert table.markdown() == "### Title\n\nA note.\n\n| a | long |\n| --- | ---: |\n| wide | 1 |"
    assert aims(judge(Summary(results([], [])))).rows


def test_a_document_takes_the_report_between_its_marks(tmp_path: Path) -> None:
    document = tmp_path / "performance.md"
    document.write_text(f"before\n{report.BEGIN}\nold\n{report.END}\nafter\n")
    runs = [run(system, name, 1) for system in ("penstock", "limit") for name in ("batch-64k", "open-5k")]
    summary = Summary(results([BATCH, OPEN], runs))
    files = report.write_into(document, summary)
    written = document.read_text()
    assert written.startswith(f"before\n{report.BEGIN}\n")
    assert written.endswith(f"{report.END}\nafter\n")
    assert "old" not in written
    assert "| batch-64k | 1,000 | 1,000 |" in written
    assert "| batch-64k | 20.00 | 20.00 |" in written.partition("### Own memory in MB")[2]
    assert "| batch-64k memory | 1.00 |" in written
    assert "Ratio to the ceiling" in report.text(summary)
    assert "### Ratio to" not in written
    assert "\nAims\n" in report.text(summary)
    assert "### Aims" not in written
    assert [file.name for file in files[1:]] == ["throughput.svg", "latency.svg", "ceiling.svg"]
    assert all(f"](performance/{file.name})" in written and file.stat().st_size for file in files[1:])
    drawn = [file.read_bytes() for file in files]
    report.write_into(document, summary)
    assert [file.read_bytes() for file in files] == drawn  # the same results, the same report


def test_a_document_without_marks_is_left_alone(tmp_path: Path) -> None:
    document = tmp_path / "performance.md"
    document.write_text("nothing")
    with pytest.raises(report.ReportError, match="once each"):
        report.write_into(document, Summary(results([], [])))
    assert document.read_text() == "nothing"


def test_files_become_one_and_their_repeats_are_no_pairs(tmp_path: Path) -> None:
    first = results([BATCH], [run("penstock", "batch-64k", n) for n in (1, 2)])
    second = results([BATCH, OPEN], [run("limit", "batch-64k", 1), run("penstock", "open-5k", 1)])
    first.skipped = {"limit": "it was broken", "kafka": "no Java"}
    for name, content in (("a.json", first), ("b.json", second)):
        content.save(tmp_path / name)
    whole = archive.merge([archive.load(tmp_path / name) for name in ("a.json", "b.json")])
    assert [(r.system, r.workload, r.repeat) for r in whole.runs] == [
        ("penstock", "batch-64k", 1),
        ("penstock", "batch-64k", 2),
        ("limit", "batch-64k", 3),
        ("penstock", "open-5k", 3),
    ]
    assert whole.skipped == {"kafka": "no Java"}
    assert [workload.name for workload in whole.workloads] == ["batch-64k", "open-5k"]
    ratio = Summary(whole).ratio(("penstock", "batch-64k", "mb_s"), ("limit", "batch-64k", "mb_s"))
    assert ratio is None
    assert first.runs[0].repeat == 1


def test_what_cannot_be_one_is_refused() -> None:
    with pytest.raises(ArchiveError, match="batch-64k"):
        archive.merge([results([BATCH], []), results([workload("batch-64k")], [])])
    with pytest.raises(ArchiveError, match="turns"):
        archive.merge([results([], []), replace(results([], []), turn_s=1.0)])
    with pytest.raises(ArchiveError, match="baselines"):
        archive.merge([replace(results([], []), baseline=commit) for commit in ("a", "b")])
    other = results([], [])
    other.machine = {**other.machine, "cores": 64}
    with pytest.raises(ArchiveError, match="machines"):
        archive.merge([results([], []), other])
    other.machine = {**results([], []).machine, "interpreter": "CPython 3.14.0 (optimized)"}
    with pytest.raises(ArchiveError, match="interpreters"):
        archive.merge([results([], []), other])


def test_the_program_reports_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "results.json"
    results([BATCH], [run("penstock", "batch-64k", 1)]).save(file)
    assert main(["report", str(file)]) == 0
    assert "batch-64k  1,000" in capsys.readouterr().out
    assert main(["report", str(file), "--out", str(tmp_path / "out")]) == 0
    names = sorted(path.name for path in (tmp_path / "out").iterdir())
    assert names == ["report.txt", "throughput.png", "throughput.svg"]
    file.write_text(json.dumps({"schema": 99}))
    assert main(["report", str(file)]) == 2
    assert "schema 99" in capsys.readouterr().err


def test_the_program_refuses_what_there_is_not(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["run", "--systems", "penstock,fastest", "--out", str(tmp_path)]) == 2
    assert "there is no system fastest" in capsys.readouterr().err
    assert main(["list"]) == 0
    assert "small-rf3-all: throughput" in capsys.readouterr().out


def test_a_document_names_the_cause_of_a_failed_run_and_no_local_path() -> None:
    error = (
        'the client ended with 1:   File "/home/ada/drive.py", line 49, in main\n    drive()\nClientError: refused\n'
    )
    runs = [run("penstock", "open-5k", 1), replace(run("limit", "open-5k", 1), load=None, error=error)]
    written = report.markdown(Summary(results([OPEN], runs)), "plots", [])
    assert "| limit | open-5k, round 1 | ClientError: refused |" in written
    assert "### Latency in milliseconds: p99" in written

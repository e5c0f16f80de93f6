"""The benchmark that runs the same programs on Penstock and on Kafka."""

import json
import os
import subprocess
import sys
from dataclasses import replace

import pytest

from benchmarks.common.procfs import threads_cpu_s
from benchmarks.programs import HERE
from benchmarks.same_program import java_tools, plan, report, streams, turns
from benchmarks.same_program.__main__ import main
from benchmarks.same_program.librdkafka import FILL_KEYS
from benchmarks.same_program.results import Results, RowResult, Turn
from benchmarks.same_program.rows import Row
from benchmarks.same_program.work import Done, TurnError, Work

pytestmark = pytest.mark.nightly

WORK = Work("127.0.0.1:1", "run", "topic", 6, 1000)


def test_every_second_round_runs_backwards():
    systems = {"kafka", "penstock", "penstock-baseline"}
    assert plan.order(systems, 0) == plan.order(systems, 2) == ["penstock-baseline", "penstock", "kafka"]
    assert plan.order(systems, 1) == ["kafka", "penstock", "penstock-baseline"]


def test_a_turn_gets_the_work_that_fills_it_at_the_recent_rates():
    assert plan.next_count(500, [], 2.0) == 1000
    assert plan.next_count(500, [1, 1, 900, 1000, 5000], 1.0) == 1000 * plan.TURN_S
    assert plan.next_count(500, [0.1], 1.0) == plan.LEAST_COUNT


def test_kafka_is_warm_when_it_compiles_little():
    assert not plan.is_warm([0.0, 0.0], 3)
    assert not plan.is_warm([0.0, 0.5, 0.2], 3)
    assert plan.is_warm([0.5, 0.5, 0.05], 3)
    assert plan.is_warm([0.5] * plan.MOST_WARM_TURNS, 3)


def test_only_the_compilers_threads_count_as_compiling(tmp_path):
    for thread, name in enumerate(["C1 CompilerThre", "C2 CompilerThre", "data-plane (1)"]):
        (tmp_path / f"7/task/{thread}").mkdir(parents=True)
        (tmp_path / f"7/task/{thread}/stat").write_text(f"{thread} ({name}) S{' 0' * 10} 30 20 9 9")
    assert threads_cpu_s(7, turns.COMPILERS, tmp_path) == 100 / os.sysconf("SC_CLK_TCK")


def test_no_pass_reads_more_than_the_topic_has():
    assert plan.passes(700, 0) == [700]
    assert plan.passes(150, 200) == [150]
    assert plan.passes(210, 200) == [200]
    assert plan.passes(590, 200) == [200, 200, 200]


def rates(system, *counts):
    return [Turn(system, number, count, 1.0, servers_cpu_s=1.0) for number, count in enumerate(counts)]


def test_ratios_compare_turns_of_one_round_and_leave_out_those_that_failed():
    ours = [*rates("penstock", 100, 10, 50), Turn("penstock", 3, error="lost")]
    row = RowResult("row", "A row", [*rates("kafka", 200, 10, 25, 1), *ours])
    assert list(report.markdown([row])) == [
        "|  | Penstock | over Kafka, no fsync |",
        "| --- | ---: | ---: |",
        "| A row | 50/s | 1.00 (0.50 to 2.00) |",
        "",
        "Turns that failed, and do not count: penstock in row.",
    ]
    assert report.stats(row)["penstock"].servers_cpu_us == 20_000
    assert list(report.text(row))[-1] == "  FAILED: penstock in round 4: lost"


def test_a_longer_latency_gives_a_ratio_below_one():
    row = RowResult("row", "A row", [Turn("penstock", 0, 9, 1.0, 8.0), Turn("kafka-synced", 0, 9, 1.0, 2.0)])
    assert list(report.markdown([row]))[2] == "| A row | 8.0 ms | 0.25 (0.25 to 0.25) |"


def test_the_table_is_printed_from_the_file(tmp_path, capsys):
    rows, path = [RowResult("row", "A row", rates("penstock", 123_456) + rates("kafka", 61_728))], tmp_path / "r.json"
    Results({}, {}, rows).save(path, report.summary(rows))
    assert json.loads(path.read_text())["summary"]["row"]["kafka"]["ratio"]["median"] == 2
    assert main(["--table", str(path)]) == 0
    assert capsys.readouterr().out.splitlines()[2] == "| A row | 123,000/s | 2.00 (2.00 to 2.00) |"
    path.write_text("{}")
    assert main(["--table", str(path)]) == 2


@pytest.mark.parametrize("words", ["--rows none", "--systems penstock-baseline", "--scale 0", "--rounds 0"])
def test_a_wrong_option_starts_nothing(words):
    with pytest.raises(SystemExit, match="2"):
        main(words.split())


class Printing:
    """A JVM whose tools print these lines."""

    def __init__(self, *lines):
        self.lines = list(lines)

    def run(self, *arguments):
        return self.lines

    def cpu_s(self):
        return 0.0


def test_the_tools_results_are_read_and_checked():
    interim = "600 records sent, 120.0 records/sec (0.11 MB/sec), 9.0 ms avg latency, 20.0 ms max latency."
    total = "1000 records sent, 500.0 records/sec (0.48 MB/sec), 9.00 ms avg latency, 8 ms 50th, 20 ms 99.9th."
    assert java_tools.produce(Printing(interim, total), WORK, size=1) == Done(1000, 2.0)
    with pytest.raises(TurnError, match="no result"):
        java_tools.produce(Printing(interim), WORK, size=1)
    read = Printing("2027-01-04 20:00:00:000, 2027-01-04 20:00:01:000, 0.95, 0.95, 1000, 1000.0, 750, 250, 3.8, 4000.0")
    assert java_tools.consume(read, WORK) == Done(1000, 0.25)
    with pytest.raises(TurnError, match="only 1000 of 1001"):
        java_tools.consume(read, replace(WORK, count=1001))
    assert java_tools.end_to_end(Printing("Avg latency: 2.5000 ms", "Percentiles"), WORK) == Done(1000, 2.5, 2.5)


COUNTS = [(b"%d" % (number % FILL_KEYS), number // FILL_KEYS + 1) for number in range(2 * FILL_KEYS + 5)]


@pytest.mark.parametrize(
    "output",
    [COUNTS[1:], COUNTS[:-1], [*COUNTS, COUNTS[-1]], [*COUNTS[:-1], (b"7", 3)], [*COUNTS, (b"4", 4)]],
    ids=["a gap", "incomplete", "written twice", "another key", "counted twice"],
)
def test_the_output_of_streams_must_have_each_count_once(output):
    streams.check_counts(COUNTS, len(COUNTS))
    with pytest.raises(TurnError):
        streams.check_counts(output, len(COUNTS))


class FakeSite:
    """A cluster that keeps only the number of records in each topic."""

    def __init__(self, name):
        self.bootstrap, self.pids, self.topics, self.stored = name, {}, self, {}

    def create(self, settings, partitions):
        self.stored |= dict.fromkeys(settings, 0)

    def records(self, topic, partitions):
        return self.stored[topic]

    def delete(self, names):
        for name in names:
            del self.stored[name]

    def begin_turn(self):
        pass

    def wait_deleted(self, topics):
        pass


@pytest.mark.parametrize("bulky", [False, True])
def test_a_turn_whose_records_are_missing_fails_alone_and_leaves_no_topic(monkeypatch, bulky):
    monkeypatch.setattr(turns.librdkafka, "touch", lambda work: None)
    monkeypatch.setattr(turns, "wait_quiet", lambda pids, patience: True)
    monkeypatch.setattr(turns.os, "sync", lambda: None)
    sites = {name: FakeSite(name) for name in ("penstock", "kafka")}

    def write(jvm, work):
        sites[work.bootstrap].stored[work.topic] += work.count - (work.bootstrap == "penstock")
        return Done(work.count, plan.TURN_S)

    run = turns.RowRun(Row("row", "A row", write, 100, bulky=bulky), sites, Printing(), 1.0)
    found = [(turn.system, turn.count, turn.error) for number in range(2) for turn in run.round(number)]
    run.close()
    failed = ("penstock", 0, "only 99 of 100 records are in the topic")
    assert found == [failed, ("kafka", 100, ""), ("kafka", 100, ""), failed]
    assert [site.stored for site in sites.values()] == [{}, {}]


def test_a_short_run_on_penstock_stores_its_rows_and_leaves_nothing_else(tmp_path):
    rows, out = ["rdkafka-1k", "rdkafka-commit-each", "rdkafka-transactions-8"], tmp_path / "results.json"
    options = f"--systems penstock --rows {','.join(rows)} --rounds 1 --scale 0.02 --folder {tmp_path} --out {out}"
    command = [sys.executable, "-m", "benchmarks.same_program", *options.split()]
    ran = subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, timeout=300, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    stored = Results.load(out).rows
    assert [row.name for row in stored] == rows
    assert all(report.stats(row)["penstock"].per_second > 0 for row in stored)
    assert list(tmp_path.iterdir()) == [out]

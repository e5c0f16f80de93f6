"""The runner on a fake system and client: what it does in which order, what it records, what it leaves."""

import contextlib
import os
import signal
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import archive, client_call
from benchmarks.archive import Results
from benchmarks.client_call import CallError, Client
from benchmarks.plan import comparisons
from benchmarks.suite import Suite, SuiteDependencies, uninterrupted
from benchmarks.system import System
from benchmarks.warmth import WarmUp
from benchmarks.workloads import Workload
from tests.benchmarks.fakes import DRIVE, FakeSystem, results, workload

pytestmark = pytest.mark.nightly


class Bench:
    """A suite of fakes in a folder."""

    def __init__(self, path: Path, workloads: list[Workload], **faults: str) -> None:
        self.folder = path / "data"
        self.folder.mkdir()
        self.file = path / "results.json"
        self.asked: list[str] = []
        self.results = replace(results(workloads, []), turn_s=4.0)
        self.workloads = workloads
        self.faults = faults
        self.made: dict[str, FakeSystem] = {}
        self.say: Callable[[str], None] = lambda _text: None

    def make(self, name: str) -> System:
        self.made[name] = FakeSystem(name, self.asked, self.faults.get(name, ""))
        return self.made[name]

    def run(self, *systems: str, rounds: int = 1, limit_s: float = float("inf")) -> Results:
        dependencies = SuiteDependencies(self.folder, self.file, self.make, DRIVE, self.say)
        suite = Suite(dependencies, self.results, comparisons(systems, self.workloads), rounds)
        suite.prepare()
        suite.run(limit_s)
        return archive.load(self.file)

    def steps(self, *endings: str) -> list[str]:
        return [what for what in self.asked if what.endswith(endings)]

    def left(self) -> list[Path]:
        return list(self.folder.iterdir())


def test_the_systems_stay_up_and_take_turns_in_alternating_order(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one"), workload("two")])
    found = bench.run("penstock", "limit", rounds=2)
    assert bench.steps("start", "stop") == ["limit start", "penstock start", "limit stop", "penstock stop"]
    forwards = [("limit", "one"), ("penstock", "one"), ("limit", "two"), ("penstock", "two")]
    assert [(r.system, r.workload) for r in found.runs] == [*forwards, *reversed(forwards)]
    assert [r.repeat for r in found.runs] == [1] * 4 + [2] * 4
    first = found.runs[0]
    assert first.load is not None
    assert (first.load.seconds, first.load.client_cpu_s, first.load.latency) == (2.0, 0.5, [(1000, 3), (4000, 1)])
    assert first.servers["only"].rss_anon > 0
    assert not found.failed
    assert not bench.left()


def test_a_first_turn_does_not_count_and_each_sizes_the_next(tmp_path: Path) -> None:
    found = Bench(tmp_path, [workload("one", records=2000)]).run("penstock", rounds=2)
    assert [run.load.records for run in found.runs] == [200, 400]  # the fake took 2 s for 100, and a turn has 4 s


def test_a_system_keeps_its_client_process_until_the_comparison_ends(tmp_path: Path) -> None:
    found = Bench(tmp_path, [workload("one"), workload("two")]).run("penstock", rounds=2)
    (pid,) = {run.load.bytes for run in found.runs}
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_only_the_kinds_that_need_it_get_a_new_topic_for_each_turn(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one"), workload("tail", "tail"), workload("read", "consume")])
    bench.run("penstock", rounds=2)
    topics = [what.split()[-1].partition("-")[0] for what in bench.asked if " create " in what]
    assert {name: topics.count(name) for name in topics} == {"one": 1, "tail": 3, "read": 2}


def test_a_cold_topic_is_read_after_a_restart_and_a_warm_up(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("cold", "consume", cold=True)])
    bench.results.short = False
    found = bench.run("kafka")
    turn = ["create", "restart", "warm"]
    assert [what.split()[1] for what in bench.asked] == ["prepare", "start", "warm", *turn, *turn, "stop"]
    assert [run.warm_up for run in found.runs] == [WarmUp(50.0, is_steady=True)]


def test_systems_that_share_servers_have_their_own_topics(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one")])
    bench.run("kafka", "kafka-synced")
    assert bench.steps("start") == ["kafka start"]
    assert [what for what in bench.asked if " create " in what] == [
        "kafka-synced create one-1",
        "kafka create one-2",
    ]


def test_what_fails_is_recorded_and_given_up_and_the_others_go_on(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("broken"), workload("whole")], limit="lame")
    found = bench.run("limit", "penstock", rounds=3)
    broken = {(run.system, run.workload): run.error for run in found.failed}
    assert broken[("penstock", "broken")] == "the client ended with 1: it broke"
    assert "it did not serve" in broken[("limit", "broken")]
    assert "it did not serve" in broken[("limit", "whole")]
    assert {run.repeat for run in found.failed} == {1, 2}
    assert bench.asked.count("limit start") == 1
    assert all(found.done("penstock", "whole", number, "main") for number in (1, 2, 3))
    assert not bench.left()


def test_servers_that_have_ended_cost_one_turn_and_are_replaced(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one")])

    def kill_after_the_first_round(text: str) -> None:
        if "round 1 of 3, penstock" in text:
            bench.made["penstock"].process.kill()
            bench.made["penstock"].process.wait()

    bench.say = kill_after_the_first_round
    found = bench.run("limit", "penstock", rounds=3)
    assert [(run.system, run.repeat) for run in found.failed] == [("penstock", 2)]
    assert len(found.runs) == 6
    assert bench.asked.count("penstock start") == 2
    assert not bench.left()


def test_what_is_not_available_is_skipped_with_its_reason(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one")], limit="absent", jetstream="ill")
    found = bench.run("limit", "jetstream", "penstock", rounds=2)
    assert found.skipped == {"limit": "it cannot be had", "jetstream": "it does not start here"}
    assert bench.asked.count("jetstream start") == 1
    assert "limit start" not in bench.asked
    assert {run.system for run in found.runs} == {"penstock"}
    assert not bench.left()


def test_a_comparison_whose_peers_are_all_missing_is_not_run(tmp_path: Path) -> None:
    found = Bench(tmp_path, [workload("one")], kafka="absent").run("penstock", "kafka")
    assert [(run.comparison, run.system) for run in found.runs] == [("main", "penstock")]


def test_without_go_only_its_workloads_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    bench = Bench(tmp_path, [workload("senders", "senders"), workload("commits", "commits"), workload("one")])
    found = bench.run("penstock", "kafka")
    skipped = found.skipped_workloads
    assert {system: list(names) for system, names in skipped.items()} == {
        "penstock": ["senders"],
        "kafka": ["senders", "commits"],
    }
    assert all("install Go" in why for reasons in skipped.values() for why in reasons.values())
    assert {(run.system, run.workload) for run in found.runs} == {("penstock", "one"), ("kafka", "one")}
    assert not found.failed


def test_the_client_is_told_the_servers(tmp_path: Path) -> None:
    client = (
        "import json, os; pid = int(os.environ['BENCHMARK_SERVER_PIDS']);"
        "print(json.dumps({'records': pid, 'bytes': 0, 'seconds': 1, 'latency': []}))"
    )
    system = FakeSystem("penstock", [])
    system.start(tmp_path)
    with contextlib.ExitStack() as stack:
        stack.callback(system.stop)
        found = client_call.measured(system, workload("one"), [sys.executable, "-c", client])
        assert found.load.records == system.pids()["only"]


def test_an_interrupt_stops_everything_and_what_was_measured_is_written(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one"), workload("two")])

    def interrupt(text: str) -> None:
        if "one: " in text:
            raise KeyboardInterrupt

    bench.say = interrupt
    with pytest.raises(KeyboardInterrupt):
        bench.run("penstock", "limit")
    assert bench.asked[-2:] == ["limit stop", "penstock stop"]
    assert not bench.left()
    assert [run.workload for run in archive.load(bench.file).runs] == ["one"]


def test_a_run_that_goes_on_does_what_is_missing_or_failed(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one"), workload("broken")])
    bench.run("penstock", "limit")
    bench.asked.clear()
    bench.workloads = [workload("one"), workload("broken"), workload("three")]
    bench.results = archive.load(bench.file)
    found = bench.run("penstock")
    assert [what.split()[-1] for what in bench.asked if "create" in what] == ["broken-1", "three-2"]
    assert [run.workload for run in found.runs if run.system == "penstock"] == ["one", "broken", "three"]
    bench.asked.clear()
    bench.workloads = [workload("one")]
    bench.run("penstock")
    assert "penstock start" not in bench.asked


def test_what_there_is_no_time_for_is_left_out_and_told(tmp_path: Path) -> None:
    bench = Bench(tmp_path, [workload("one"), workload("two")])
    found = bench.run("penstock", rounds=2, limit_s=bench.results.turn_s / 2)
    assert not found.runs
    assert bench.asked == ["penstock prepare"]
    assert found.left_out == ["penstock: 4 turns, from round 1 on"]


def test_a_client_that_does_not_answer_is_given_up(tmp_path: Path) -> None:
    system = FakeSystem("penstock", [])
    system.start(tmp_path)
    with contextlib.ExitStack() as stack:
        stack.callback(system.stop)
        client = stack.enter_context(contextlib.closing(Client(system, DRIVE)))
        with pytest.raises(CallError, match="did not end within 1 s"):
            client.measure(workload("stuck"), timeout_s=1)


def test_a_server_that_is_gone_fails_the_run(tmp_path: Path) -> None:
    system = FakeSystem("penstock", [])
    system.start(tmp_path)
    assert system.process is not None
    pid = system.process.pid
    system.stop()
    system.process = type("Gone", (), {"pid": pid})()  # all that pids() asks of it
    with pytest.raises(CallError, match=f"only: process {pid} is gone"):
        client_call.measured(system, workload("one"), DRIVE)


def test_a_signal_waits_until_what_must_be_whole_is_done() -> None:
    done: list[str] = []

    def note(_number: int, _frame: object) -> None:
        done.append("signal")

    before = signal.signal(signal.SIGTERM, note)
    try:
        with uninterrupted():
            os.kill(os.getpid(), signal.SIGTERM)
            done.append("work")
        assert done == ["work", "signal"]
    finally:
        signal.signal(signal.SIGTERM, before)

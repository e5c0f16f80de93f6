"""What a program with one of Kafka's clients is told to send is in the history, and so are the outcomes."""

import asyncio
import sys
from pathlib import Path

import pytest

from penstock.chaos.history import Entry, Recorder, entries
from penstock.chaos.programs import prepare
from penstock.chaos.workload import Access, ProgramSenders, TopicPlan, WorkloadOptions
from penstock.chaos.workload.process import Common
from penstock.chaos.workload.program_senders import ProgramSender
from tests.chaos.workload.running import until

pytestmark = pytest.mark.long

OUTCOMES = """
import json, sys
def tell(**line): print(json.dumps(line), flush=True)
tell(ready=True)
values = [json.loads(sys.stdin.readline())["value"] for _ in range(3)]
tell(sent=values[0], offset=7)
tell(sent=values[1], error="TimeoutException", message="too late")
for line in sys.stdin:
    if json.loads(line)["order"] == "leave":
        break
"""
FENCED = 'print(\'{"error": "ProducerFencedException", "message": "another one", "fatal": true}\', flush=True)'


async def history(path: Path, monkeypatch: pytest.MonkeyPatch, program: str) -> tuple[list[Entry], Common]:
    """Run a sender with this program, until there is an error."""
    options = WorkloadOptions(topics=(TopicPlan("orders", 1),), program_senders=ProgramSenders(("java",)))
    monkeypatch.setattr(prepare, "command", lambda _: (sys.executable, "-c", program))
    with Recorder(path) as recorder:
        common = Common(recorder, options, 1)
        sender = ProgramSender(common, "kafka", 2, Access(kafka="127.0.0.1:1"), "java")
        running = asyncio.create_task(sender.run())
        await until(lambda: common.progress.unknown or common.faults)
        common.stopping.set()
        await running
    return list(entries(path)), common


async def test_outcomes_and_the_lack_of_one_are_in_the_history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found, common = await history(tmp_path / "history", monkeypatch, OUTCOMES)
    values = [one["value"] for one in found if one["type"] == "invoke"]
    assert values == list(range(1, len(values) + 1))
    ends = {one["op"]: (one["type"], one.get("offset"), one.get("error")) for one in found if one["type"] != "invoke"}
    assert list(ends) == list(range(1, len(values) + 1))
    assert list(ends.values())[:3] == [("ok", 7, None), ("info", None, "TimeoutException"), ("info", None, "KILLED")]
    assert list(common.written.values()) == [8]
    assert not common.faults


async def test_a_program_that_ends_by_an_error_fails_the_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, common = await history(tmp_path / "history", monkeypatch, FENCED)
    assert common.faults[0] == "kafka/java-send2.0 ended by ProducerFencedException: another one"

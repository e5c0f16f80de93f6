"""Scenarios with Kafka's clients say what they need before anything starts."""

import json
import shutil
from pathlib import Path

import pytest

from penstock.chaos.programs import prepare
from penstock.chaos.run import HISTORY, VALID, Run, RunError, RunOptions
from penstock.chaos.scenario import SCENARIOS

pytestmark = pytest.mark.long


def missing() -> dict[str, str]:
    return {name: found.missing for name, found in SCENARIOS.items() if found.missing is not None}


def test_without_the_libraries_they_are_not_possible(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(prepare, "find_spec", lambda _: None)
    of_python = (
        (
            "lasting",
            "nearest-lasting",
            "two-of-five",
            "nearest",
            "kafka",
            "quick-kafka",
            "queues",
            "queue-links",
            "quick-queues",
            "backups",
            "quick-backups",
            "teams",
            "quick-teams",
        ),
        "it needs the Python package confluent-kafka",
    )
    of_all = ("clients", "full-stop", "quick-clients"), "it needs the Python package aiokafka"
    assert missing() == dict.fromkeys(*of_python) | dict.fromkeys(*of_all)
    monkeypatch.setattr(prepare, "find_spec", lambda _: object())
    monkeypatch.setattr(shutil, "which", lambda command: None if command == "mvn" else command)
    assert missing() == dict.fromkeys(("clients", "full-stop", "nearest", "quick-clients"), "it needs the command mvn")
    monkeypatch.setattr(prepare, "find_spec", lambda _: None)
    with pytest.raises(RunError, match="needs the Python package confluent-kafka"):
        Run(RunOptions(SCENARIOS["quick-kafka"], 1, tmp_path)).perform()


def test_they_need_a_cluster_of_their_own(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(prepare, "find_spec", lambda _: object())
    options = RunOptions(SCENARIOS["quick-kafka"], 1, tmp_path, cluster_file=tmp_path / "cluster.toml")
    with pytest.raises(RunError, match="needs a cluster of its own"):
        Run(options).perform()


@pytest.mark.nightly
@pytest.mark.timeout(1_200)
def test_each_client_works_again_after_a_full_stop(tmp_path: Path) -> None:
    scenario = SCENARIOS["full-stop"]
    if scenario.missing is not None:
        pytest.skip(scenario.missing)
    document = Run(RunOptions(scenario, 1, tmp_path, 110.0, say=print)).perform()
    assert document["verdict"] == VALID, (tmp_path, document["reasons"], document["anomalies"])
    lines = [json.loads(line) for line in (tmp_path / HISTORY).read_text().splitlines()]
    stops = [line for line in lines if line["f"] == "fault" and line["phase"] == "healed"]
    assert stops[-1]["hit"]
    work = [line for line in lines if line["f"] in {"send", "group_commit"} and line["type"] == "ok"]
    working = {line["process"].split("/")[1].rpartition(".")[0] for line in work if line["time"] > stops[-1]["time"]}
    assert {name.rstrip("0123456789") for name in working} >= {
        *(f"{client}-send" for client in ("kafka", "java", "franz-go", "aiokafka")),
        *(f"{client}-member" for client in ("librdkafka", "java", "franz-go", "aiokafka")),
    }

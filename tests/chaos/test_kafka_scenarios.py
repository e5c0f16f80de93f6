"""Scenarios with Kafka's clients say what they need before anything starts."""

import shutil
from pathlib import Path

import pytest

from penstock.chaos.programs import prepare
from penstock.chaos.run import Run, RunError, RunOptions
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
    of_all = ("clients", "quick-clients"), "it needs the Python package aiokafka"
    assert missing() == dict.fromkeys(*of_python) | dict.fromkeys(*of_all)
    monkeypatch.setattr(prepare, "find_spec", lambda _: object())
    monkeypatch.setattr(shutil, "which", lambda command: None if command == "mvn" else command)
    assert missing() == dict.fromkeys(("clients", "nearest", "quick-clients"), "it needs the command mvn")
    monkeypatch.setattr(prepare, "find_spec", lambda _: None)
    with pytest.raises(RunError, match="needs the Python package confluent-kafka"):
        Run(RunOptions(SCENARIOS["quick-kafka"], 1, tmp_path)).perform()


def test_they_need_a_cluster_of_their_own(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(prepare, "find_spec", lambda _: object())
    options = RunOptions(SCENARIOS["quick-kafka"], 1, tmp_path, cluster_file=tmp_path / "cluster.toml")
    with pytest.raises(RunError, match="needs a cluster of its own"):
        Run(options).perform()

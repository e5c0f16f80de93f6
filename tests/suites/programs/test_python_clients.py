"""The programs of Python's clients see on Penstock what they saw on Kafka."""

from pathlib import Path

import pytest

from penstock.client.local.cluster import DevCluster
from tests.kafka.conftest import kafka  # noqa: F401  a fixture
from tests.suites.programs import catalogue, kept, processes
from tests.suites.programs.judge import judge
from tests.suites.programs.observations import observe
from tests.suites.programs.playing import play
from tests.suites.programs.system import PENSTOCK_LIMITS, System

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def kafka_limits() -> dict[str, int]:
    return PENSTOCK_LIMITS


LIGHT = ("produce", "commit-map", "transactions", "read-committed")
"""On a busy machine, all programs at once cannot keep up with their input, and compaction may take minutes."""


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(LIGHT, marks=pytest.mark.long, id="light"),
        pytest.param(catalogue.NAMES, marks=pytest.mark.nightly, id="all"),
    ],
)
@pytest.mark.own_cluster
def test_the_programs_see_what_they_saw_on_kafka(kafka: DevCluster, tmp_path: Path, names) -> None:  # noqa: F811  the fixture
    commands = processes.commands(catalogue.PYTHON, tmp_path)
    histories = play(System.of_penstock(kafka), catalogue.programs(catalogue.PYTHON, names), commands, tmp_path)
    on_kafka = kept.parse(kept.FILE.read_text())
    faults = [
        f"{program}: {fault}"
        for program, history in histories.items()
        for fault in judge(program, observe(program, history), on_kafka[str(program)]).faults
    ]
    assert not faults, "\n".join([*faults, f"events and logs: {tmp_path}"])

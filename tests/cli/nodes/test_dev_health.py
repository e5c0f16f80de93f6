"""`penstock cluster health` speaks of a dev cluster as `penstock dev` does."""

from pathlib import Path

import pytest

from penstock.cli.nodes.health import as_dev, dev_advice
from penstock.client import HealthProblem, HealthReport
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan

pytestmark = pytest.mark.long

CLUSTER = DevCluster(Path("/dev-home"), make_plan(range(6)).with_kafka(9092))


def fenced(address: str) -> HealthReport:
    problem = HealthProblem("BROKER_FENCED", f"broker 2 at {address} is fenced", {"node_id": "2"})
    return HealthReport(healthy=False, problems=(problem,), metadata_version=1)


def test_a_node_of_the_dev_cluster_has_its_usual_address_and_is_started_by_dev_up() -> None:
    (problem,) = as_dev(fenced("127.0.0.1:9099"), CLUSTER).problems
    assert problem.message == "broker 2 at 127.0.0.1:9094 is fenced"
    advice = dev_advice(problem)
    assert advice is not None
    assert advice.remedy.startswith("`penstock dev up`")
    assert "/dev-home/node-2/node.log" in advice.remedy


def test_a_node_of_another_cluster_is_left_as_it_is() -> None:
    report = fenced("node-2.example.org:9099")
    assert as_dev(report, CLUSTER) == report
    assert dev_advice(report.problems[0]) is None

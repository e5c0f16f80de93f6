"""Celery's commands end cleanly and in time, and a worker says which order of priorities applies."""

from collections.abc import Callable
from pathlib import Path

import pytest

from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import open_site
from tests.waiting import PATIENCE_S, wait_until

StartCluster = Callable[..., DevCluster]
pytestmark = pytest.mark.long


def test_a_command_ends_without_an_error(start_cluster: StartCluster, tmp_path: Path) -> None:
    with open_site(start_cluster(1), tmp_path) as site:
        site.run("purge", "purge", "-f")
        assert site.processes["purge"].wait(PATIENCE_S) == 0
        assert "excepthook" not in site.log("purge")


@pytest.mark.nightly
def test_a_worker_names_its_order(start_cluster: StartCluster, tmp_path: Path) -> None:
    options = {"visibility_timeout": 60}
    with open_site(start_cluster(1), tmp_path, task_queue_max_priority=10, broker_transport_options=options) as site:
        site.start("a", options="--pool threads --queues celery,other")
        assert site.log("a").count("WARNING/MainProcess] the highest priority goes first") == 1


@pytest.mark.nightly
def test_beat_stops_while_all_nodes_are_down(start_cluster: StartCluster, tmp_path: Path) -> None:
    schedule = {"often": {"task": "add", "schedule": 0.01}}
    with open_site(start_cluster(1), tmp_path, beat_schedule=schedule) as site:
        site.run("beat", "beat", "--loglevel", "debug")
        site.await_log("beat", "add sent")
        site.cluster.kill(1)
        wait_until(lambda: "Sending due task" in site.log("beat").rpartition("add sent")[2])
        site.processes["beat"].terminate()
        assert site.processes["beat"].wait(20) == 0

"""A Celery program with late acks on three nodes, while workers, their children and each node in turn are killed."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import LATE, Site, open_site
from tests.waiting import PATIENCE_S, wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]
PREFORK = "--pool prefork --task-events"
LEASE_MS = 15_000
OUTAGE_S = 35
"""Longer than the default lease, and than Celery tries to connect by itself."""


def send_all(site: Site, kind: str, count: int) -> list[str]:
    names = [f"{kind}-{number}" for number in range(count)]
    for name in names:
        site.send("work", name)
    return names


def kill_a_worker(site: Site) -> list[str]:
    """In mid-task, after later tasks have finished, and while a delayed one waits."""
    site.send("work", "victim", "killed")
    site.send("work", "waiting", countdown=LEASE_MS / 1000)
    site.await_all("start", "victim")
    site.await_all("end", *(beside := send_all(site, "beside", 6)))
    name = site.lines("start", "victim")[0]["worker"]
    site.kill(name)
    site.open_gate("killed")
    site.start("c", options=PREFORK)
    site.await_all("end", "victim", "waiting")
    assert site.count("start")["victim"] == 2
    return ["victim", "waiting", *beside]


def kill_a_child(site: Site) -> list[str]:
    """In mid-task. Its successor is forked from a connected process."""
    site.send("work", "orphan", "reforked")
    site.await_all("start", "orphan")
    os.kill(site.lines("start", "orphan")[0]["pid"], signal.SIGKILL)
    wait_until(lambda: site.count("start")["orphan"] == 2)
    site.open_gate("reforked")
    site.await_all("end", "orphan")
    names = [f"retried-{number}" for number in range(4)]
    for name in names:
        site.send("flaky", name)
    site.await_all("end", *names)
    return ["orphan", *names]


def kill_a_node(site: Site, node_id: int) -> list[str]:
    """While tasks run, wait and are delayed. The program sends, retries and pings before the node is back."""
    running, later, retried = (f"{kind}-{node_id}" for kind in ("across", "later", "flaky"))
    site.send("work", running, running)
    site.await_all("start", running)
    site.send("work", later, countdown=3)
    names = [later, retried, *send_all(site, f"before-{node_id}", 15)]
    site.cluster.kill(node_id)
    site.send("flaky", retried)
    names += send_all(site, f"during-{node_id}", 15)
    site.await_all("end", *names)
    assert len(site.app.control.ping(timeout=PATIENCE_S, limit=2)) == 2
    site.open_gate(running)
    site.await_all("end", running)
    site.cluster.start([node_id])
    site.cluster.wait_serving()
    with blocking.Admin(site.cluster.bootstrap) as admin:
        wait_until(
            lambda: not admin.check_downtime(node_id % 3 + 1).objections, every_s=0.5, what="the next node may go"
        )
    return [running, *names]


def test_no_task_is_lost_and_only_those_of_the_killed_start_again(
    start_cluster: Callable[..., DevCluster], tmp_path: Path
) -> None:
    with open_site(start_cluster(3), tmp_path, **LATE, broker_transport_options={"lease_ms": LEASE_MS}) as site:
        site.start("a", "b", options=PREFORK)
        sent = kill_a_worker(site) + kill_a_child(site)
        site.await_counts(waiting=0, leased=0)
        before = site.count("start")
        for node_id in site.cluster.node_ids:
            sent += kill_a_node(site, node_id)
        site.await_counts(waiting=0, leased=0, given_up=0)
        assert site.count("end").keys() == set(sent)
        starts = site.count("start") - before
        assert starts == {name: 3 if name.startswith("flaky") else 1 for name in starts}
        assert [site.stop(name) for name in list(site.processes)] == [0, 0]


def test_a_new_program_starts_while_the_first_node_of_its_url_is_down(
    start_cluster: Callable[..., DevCluster], tmp_path: Path
) -> None:
    with open_site(start_cluster(3), tmp_path, result_backend="rpc://") as site:
        site.cluster.kill(1)
        site.start("a", options=PREFORK)
        assert site.send("flaky", "retried").get(PATIENCE_S) == "retried"


def test_a_new_child_waits_for_the_end_of_an_outage_to_retry(
    start_cluster: Callable[..., DevCluster], tmp_path: Path
) -> None:
    with open_site(start_cluster(1), tmp_path, **LATE) as site:
        site.start("a", options=PREFORK)
        site.send("flaky", "retried", "down")
        site.await_all("start", "retried")
        site.cluster.kill(1)
        site.open_gate("down")
        until_s = time.monotonic() + OUTAGE_S
        wait_until(lambda: time.monotonic() >= until_s, what="the outage's end")
        site.cluster.start()
        site.cluster.wait_serving()
        site.await_counts(done=3, given_up=0)
        assert site.count("start") == {"retried": 3}

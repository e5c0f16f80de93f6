"""A worker gets SIGTERM while its cluster is in trouble. Events, mingling and gossip are on."""

import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from penstock.client.celery.stopping import ACKS_S
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import LATE, Site, open_site, records
from tests.waiting import PATIENCE_S, wait_until

StartCluster = Callable[..., DevCluster]
pytestmark = pytest.mark.long
nightly = pytest.mark.nightly
STOP_S = 20
"""Docker's 10 s, and time for a busy machine. Each wait of the client that could hold up the worker has 30 s."""
OUTAGES = {"refusing": signal.SIGKILL, "frozen": signal.SIGSTOP}


def start(site: Site, pool: str, queues: int, *, waits: bool = True) -> None:
    names = ",".join(["celery", *(f"idle-{number}" for number in range(1, queues))])
    site.start("a", options=f"--pool {pool} --task-events --queues {names}", mingles=True, waits=waits)


def assert_stops_in_time(site: Site) -> None:
    began_s = time.monotonic()
    try:
        assert site.stop("a") == 0
    finally:
        site.cluster.kill(1)
    print(f"it has stopped after {time.monotonic() - began_s:.1f} s")
    assert time.monotonic() - began_s < STOP_S
    assert "Traceback" not in site.log("a")


@pytest.mark.parametrize(
    ("outage", "pool", "queues"),
    [
        ("refusing", "prefork", 20),
        pytest.param("frozen", "prefork", 1, marks=nightly),
        pytest.param("frozen", "threads", 20, marks=nightly),
        pytest.param("refusing", "threads", 1, marks=nightly),
        pytest.param("frozen", "gevent", 1, marks=nightly),
    ],
)
def test_a_worker_with_an_ack_to_send_stops_while_all_nodes_are_down(
    start_cluster: StartCluster, tmp_path: Path, outage: str, pool: str, queues: int
) -> None:
    with open_site(start_cluster(1), tmp_path, **LATE) as site:
        start(site, pool, queues)
        site.send("work", "task", "down")
        events = f"{site.prefix}.broadcast.celeryev"
        wait_until(lambda: any(b"task-started" in one.value for one in records(site.cluster, events)), every_s=0.5)
        site.cluster.signal(1, OUTAGES[outage])
        site.open_gate("down")
        site.await_log("a", "succeeded")
        assert_stops_in_time(site)
        assert site.log("a").count("are not confirmed, so their tasks may run again") == 1


@nightly
@pytest.mark.parametrize(("outage", "pool"), [("frozen", "prefork"), ("frozen", "threads"), ("refusing", "prefork")])
def test_a_worker_that_began_during_the_outage_stops(
    start_cluster: StartCluster, tmp_path: Path, outage: str, pool: str
) -> None:
    with open_site(start_cluster(1), tmp_path) as site:
        site.cluster.signal(1, OUTAGES[outage])
        start(site, pool, 20, waits=False)
        site.await_log("a", "[tasks]")
        until_s = time.monotonic() + 3
        wait_until(lambda: time.monotonic() >= until_s, what="it tries to connect")
        assert_stops_in_time(site)


@nightly
def test_a_worker_stops_if_the_outage_began_while_it_mingled(start_cluster: StartCluster, tmp_path: Path) -> None:
    with open_site(start_cluster(1), tmp_path) as site:
        start(site, "prefork", 20, waits=False)
        site.await_log("a", "mingle: searching")
        site.cluster.signal(1, signal.SIGSTOP)
        until_s = time.monotonic() + 3
        wait_until(lambda: time.monotonic() >= until_s, what="it waits for the cluster")
        assert_stops_in_time(site)


@nightly
def test_a_worker_waits_with_its_acks_while_a_node_answers(start_cluster: StartCluster, tmp_path: Path) -> None:
    with open_site(start_cluster(3), tmp_path, **LATE, broker_transport_options={"lease_ms": 300_000}) as site:
        start(site, "prefork", 1)
        site.send("work", "task", "down")
        site.await_all("start", "task")
        for node_id in (1, 2):
            site.cluster.signal(node_id, signal.SIGSTOP)
        site.open_gate("down")
        site.processes["a"].terminate()
        until_s = time.monotonic() + 2 * ACKS_S
        wait_until(lambda: time.monotonic() >= until_s, what="a worker without any node would have given up")
        for node_id in (1, 2):
            site.cluster.signal(node_id, signal.SIGCONT)
        assert site.processes["a"].wait(PATIENCE_S) == 0
        site.await_counts(done=1, leased=0)

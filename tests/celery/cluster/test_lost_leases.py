"""A worker whose leases have ended starts none of the tasks that it has prefetched."""

import os
import signal
import time
from collections.abc import Callable

import pytest

from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import Site
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long

MakeSite = Callable[..., Site]
NAMES = [f"task-{number}" for number in range(3)]
LEASE = {"broker_transport_options": {"lease_ms": 4_000}}
BLOCKING = "tests.celery.cluster.blocking_task"
nightly = pytest.mark.nightly


def hold_tasks(site: Site, pool: str, **options: object) -> None:
    """Have worker a run one task until the gate opens, and hold the others."""
    site.start("a", options=f"--pool {pool} --concurrency 1 --prefetch-multiplier 5 --without-heartbeat")
    site.send("work", "running", "gate")
    site.await_all("start", "running")
    for name in NAMES:
        site.send("work", name, **options)
    wait_until(lambda: (counts := site.counts()) and counts.leased + counts.done == 4 and not counts.waiting)


@pytest.mark.parametrize(
    ("pool", "is_late"),
    [
        pytest.param("threads", False, marks=pytest.mark.long),
        pytest.param("threads", True, marks=nightly),
        pytest.param("prefork", False, marks=pytest.mark.long),
        pytest.param("prefork", True, marks=nightly),
        pytest.param("gevent", False, marks=nightly),
        pytest.param("gevent", True, marks=nightly),
        pytest.param("solo", True, marks=nightly),
    ],
)
def test_a_worker_that_wakes_starts_no_task_that_another_has_run(make_site: MakeSite, pool: str, is_late: bool) -> None:
    site = make_site(task_acks_late=is_late, **LEASE)
    hold_tasks(site, pool)
    os.killpg(site.processes["a"].pid, signal.SIGSTOP)
    site.open_gate("gate")
    site.start("b")
    site.await_all("end", *NAMES)
    site.await_counts(done=4)
    assert site.stop("b") == 0
    os.killpg(site.processes["a"].pid, signal.SIGCONT)
    site.send("work", "afterwards")
    site.await_all("end", "afterwards")
    assert [site.count("start")[name] for name in NAMES] == [1, 1, 1]
    # The pool solo takes no task while it runs one, so the transport may drop the held ones before Celery sees them.
    has_received = pool != "solo" or site.log("a").count("] received") > len(["running", "afterwards"])
    assert site.log("a").count("is not started here") == int(has_received)
    inspect = site.app.control.inspect(["a@test"], timeout=PATIENCE_S)
    wait_until(lambda: inspect.reserved() == {"a@test": []})


@nightly
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_worker_that_wakes_starts_no_dead_letter(make_site: MakeSite, pool: str) -> None:
    site = make_site(broker_transport_options={"lease_ms": 4_000, "max_deliveries": 1})
    hold_tasks(site, pool)
    site.await_counts(done=1)
    os.killpg(site.processes["a"].pid, signal.SIGSTOP)
    site.open_gate("gate")
    wait_until(lambda: len(site.dead_ids()) == len(NAMES))
    os.killpg(site.processes["a"].pid, signal.SIGCONT)
    site.send("work", "afterwards")
    site.await_all("end", "afterwards")
    assert site.count("start") == {"running": 1, "afterwards": 1}


@nightly
def test_a_task_that_another_worker_has_run_in_time_does_not_expire(make_site: MakeSite) -> None:
    site = make_site(**LEASE)
    site.start("b", options="--pool threads --queues unused")
    hold_tasks(site, "prefork", expires=15)
    expired_s = time.monotonic() + 15
    os.killpg(site.processes["a"].pid, signal.SIGSTOP)
    site.app.control.add_consumer("celery", destination=["b@test"])
    site.open_gate("gate")
    site.await_counts(done=4)
    wait_until(lambda: time.monotonic() > expired_s)
    assert site.stop("b") == 0
    os.killpg(site.processes["a"].pid, signal.SIGCONT)
    site.send("work", "afterwards")
    site.await_all("end", "afterwards")
    assert "Discarding revoked task" not in site.log("a")


@nightly
@pytest.mark.own_cluster
@pytest.mark.parametrize("max_deliveries", [1, 2, 5])
def test_a_lone_worker_runs_each_task_once_after_a_long_outage(
    make_site: MakeSite, node: DevCluster, max_deliveries: int
) -> None:
    site = make_site(broker_transport_options={"lease_ms": 4_000, "max_deliveries": max_deliveries})
    hold_tasks(site, "prefork")
    site.await_counts(done=1)
    node.kill(1)
    over_s = time.monotonic() + 4
    wait_until(lambda: time.monotonic() > over_s)
    site.open_gate("gate")
    if max_deliveries > 1:
        site.await_log("a", "is not started here")
    node.start()
    node.wait_serving()
    site.await_all("end", *NAMES)
    site.await_counts(done=4)
    assert site.count("start") == dict.fromkeys(["running", *NAMES], 1)
    assert not site.dead_ids()


@nightly
def test_a_task_that_waits_for_its_rate_limit_is_not_started_either(make_site: MakeSite) -> None:
    site = make_site(task_annotations={"flaky": {"rate_limit": "4/m"}}, **LEASE)
    site.start("a")
    site.send("flaky", "first", retries=2)
    site.send("flaky", "limited", retries=2)
    site.await_counts(done=1, leased=1)
    os.killpg(site.processes["a"].pid, signal.SIGSTOP)
    site.start("b")
    site.await_counts(done=2)
    os.killpg(site.processes["a"].pid, signal.SIGCONT)
    site.await_log("a", "is not started here")
    assert site.count("start") == {"first": 1, "limited": 1}


@nightly
def test_the_tasks_behind_one_that_blocks_its_worker_run_once(make_site: MakeSite) -> None:
    site = make_site(imports=[BLOCKING], **LEASE)
    site.start("a", options="--pool threads --concurrency 1 --prefetch-multiplier 5")
    site.app.send_task("block", ["blocking", "gate", 6])
    site.await_counts(done=1)
    for name in NAMES:
        site.send("work", name)
    site.await_counts(leased=3)
    site.open_gate("gate")
    site.await_all("end", *NAMES)
    site.await_counts(done=4)
    assert site.count("start") == dict.fromkeys(["blocking", *NAMES], 1)

"""A worker of a paused queue finishes its running tasks, and gives back those that it has reserved."""

import pytest

from penstock.client import blocking
from tests.celery.cluster.test_lost_leases import NAMES, MakeSite, hold_tasks

pytestmark = pytest.mark.long

nightly = pytest.mark.nightly


@pytest.mark.parametrize(
    ("pool", "is_late"),
    [
        ("prefork", False),
        pytest.param("threads", True, marks=nightly),
        pytest.param("gevent", False, marks=nightly),
        pytest.param("solo", True, marks=nightly),
    ],
)
def test_reserved_tasks_start_only_after_the_pause(make_site: MakeSite, pool: str, is_late: bool) -> None:
    site = make_site(task_acks_late=is_late, broker_transport_options={"max_deliveries": 1})
    hold_tasks(site, pool)
    with blocking.Admin(site.cluster.bootstrap) as admin:
        admin.pause_queue(f"{site.prefix}.celery")
        site.await_log("a", "is paused")
        site.open_gate("gate")
        site.await_all("end", "running")
        site.await_counts(done=1, leased=0, waiting=len(NAMES))
        assert site.count("start") == {"running": 1}
        admin.resume_queue(f"{site.prefix}.celery")
    site.await_all("end", *NAMES)
    site.await_counts(done=4, given_up=0, expired=0)
    assert site.count("start") == dict.fromkeys(["running", *NAMES], 1)

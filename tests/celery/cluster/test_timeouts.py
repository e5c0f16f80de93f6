"""In an outage, `delay()` keeps to the limits that its program has set, and a worker does not."""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
from kombu.exceptions import OperationalError

from penstock.client import PenstockError
from penstock.client.blocking.base import BlockingClient
from penstock.client.blocking.producer import Producer
from penstock.client.celery import apps
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import LATE, Site, open_site, records
from tests.waiting import wait_until

pytestmark = pytest.mark.long

STEPS = {"priority_steps": [0, 5]}
ONCE = {"broker_connection_timeout": 1, "task_publish_retry": False}
CASES: list[tuple[dict[str, Any], dict[str, Any], int]] = [
    (ONCE, {}, 1),
    (ONCE | {"broker_transport_options": STEPS}, {"priority": 5}, 1),
    (ONCE | {"with_exchanges": True}, {"exchange": "media", "routing_key": "image.png"}, 1),
    ({"broker_transport_options": {"socket_timeout": 1}}, {"retry_policy": {"max_retries": 1}}, 2),
    ({"broker_transport_options": {"publish_timeout_ms": 1_000}}, {}, 4),
    ({}, {"timeout": 1}, 4),
]
"""A program's settings, the options of its call, and the attempts of one second that the call may make."""


def sends(site: Site, options: dict[str, Any]) -> bool:
    with suppress(OperationalError):  # a second is short on a busy machine
        return bool(site.send("work", "before", **options))
    return False


def note_failed_waits(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return a list that gets the seconds of each call of this thread that waits for the cluster in vain."""
    waits, thread = list[float](), threading.current_thread()

    def timed(call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*arguments: Any, **options: Any) -> Any:
            began_s = time.monotonic()
            try:
                return call(*arguments, **options)
            except PenstockError:
                waits.extend([time.monotonic() - began_s] * (threading.current_thread() is thread))
                raise

        return wrapper

    monkeypatch.setattr(BlockingClient, "_run", timed(BlockingClient._run))
    monkeypatch.setattr(Producer, "send_and_wait", timed(Producer.send_and_wait))
    return waits


def test_a_call_makes_its_attempts_and_its_task_is_not_sent_afterwards(
    start_cluster: Callable[..., DevCluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(apps, "_worker_made", threading.Event())
    cluster = start_cluster(1)
    with ExitStack() as stack:
        sites = [stack.enter_context(open_site(cluster, tmp_path, **settings)) for settings, _, _ in CASES]
        for site, (_, options, _) in zip(sites, CASES, strict=True):
            wait_until(lambda: sends(site, options))  # noqa: B023 - it is called at once
        cluster.kill(1)
        waits = note_failed_waits(monkeypatch)
        for site, (settings, options, attempts) in zip(sites, CASES, strict=True):
            waits.clear()
            with pytest.raises(OperationalError):
                site.send("work", "refused", **options)
            assert len(waits) == attempts, settings
            assert max(waits) < 25, "without a limit, a wait takes 30 s or more"
        cluster.start()
        cluster.wait_serving()
        wait_until(lambda: sends(sites[0], {}))
        assert not [one for one in records(cluster, f"{sites[0].prefix}.tasks.celery") if b"refused" in one.value]


@pytest.mark.nightly
def test_a_workers_retry_outlasts_the_limits_of_its_program(
    start_cluster: Callable[..., DevCluster], tmp_path: Path
) -> None:
    cluster = start_cluster(1)
    with open_site(cluster, tmp_path, **LATE, **ONCE) as site:
        site.start("a", options="--pool prefork")
        site.send("flaky", "retried", "gate", timeout=60)
        site.await_all("start", "retried")
        cluster.kill(1)
        site.open_gate("gate")
        with pytest.raises(OperationalError):
            site.send("work", "takes longer than the limit", timeout=5)
        cluster.start()
        site.await_all("end", "retried")
        assert site.dead_ids() == []

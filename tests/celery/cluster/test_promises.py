"""The promises of docs/celery.md, on a real node. test_bad_day.py has those about nodes that are killed."""

import signal
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from penstock.client import OutcomeUnknownError, UnavailableError
from penstock.client.celery import feed
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.messaging import Messaging, open_messaging
from tests.celery.cluster.sites import LATE, Site, records
from tests.waiting import wait_until

pytestmark = pytest.mark.long

MakeSite = Callable[..., Site]
nightly = pytest.mark.nightly
HOUR_MS, DAY_MS = (timedelta(hours=hours) // timedelta(milliseconds=1) for hours in (1, 24))
LEASE_S = 8
"""For tests in which a lease must not run out: it is extended at its half, and a process may stall for seconds."""


def declares(connection: Connection) -> bool:
    with suppress(OperationalError, OutcomeUnknownError, UnavailableError):  # its timeout is short for a busy machine
        Queue("jobs")(connection.default_channel).declare()
        return True
    return False


def test_sending_returns_only_when_the_node_has_the_task(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster(1)
    with open_messaging(cluster) as kombu:
        kombu.send("kept")
        impatient = kombu.connect(publish_timeout_ms=1_000)
        wait_until(partial(declares, impatient))
        cluster.signal(1, signal.SIGSTOP)
        with pytest.raises((OutcomeUnknownError, UnavailableError)):
            impatient.Producer().publish("unanswered", routing_key="jobs")
        cluster.kill(1)
        cluster.start()
        cluster.wait_serving()
        assert [record.key for record in records(cluster, f"{kombu.prefix}.tasks.jobs")] == [b"kept"]


def test_the_cluster_keeps_a_delay_and_no_worker_holds_it(kombu: Messaging) -> None:
    kombu.send("in a year", delay_s=365 * 86_400)
    kombu.send("soon", delay_s=0.2)
    inbox = kombu.inbox("jobs")
    assert inbox.receive(1) == ["soon"]
    kombu.await_counts(delayed=1, leased=1)


def test_delayed_tasks_that_fill_the_queue_are_warned_of_and_others_pass(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(feed, "WATCH_S", 0)
    Queue("jobs")(kombu.sender.default_channel).declare()
    kombu.admin.alter_queue(f"{kombu.prefix}.jobs", max_open=22)
    kombu.send(*range(30), delay_s=3600)
    inbox = kombu.inbox("jobs")
    wait_until(lambda: f"`penstock queue alter {kombu.prefix}.jobs --max-open N`" in caplog.text)
    kombu.send("due")
    assert inbox.receive(1) == ["due"]


def test_each_topic_has_a_limit_and_a_waiting_task_has_none(kombu: Messaging) -> None:
    kombu.inbox("jobs", Queue("box", Exchange("events", "topic"), exclusive=True))
    topics = [topic for topic in kombu.admin.list_topics() if topic.name.startswith(kombu.prefix)]
    found = {
        topic.name.removeprefix(kombu.prefix): (
            config.cleanup_policy,
            config.retention_ms,
            config.finished_retention_ms,
        )
        for topic in topics
        for config in [topic.config]
    }
    assert found == {
        ".bindings": ("compact", None, None),
        ".tasks.jobs": ("delete", None, HOUR_MS),
        ".delayed.jobs": ("delete", None, HOUR_MS),
        ".dead.jobs": ("delete", None, HOUR_MS),
        ".broadcast.events": ("delete", 600_000, None),
        ".replies": ("delete", 600_000, None),
    }


@pytest.mark.parametrize(("days", "is_worker", "is_ended"), [(7, True, True), (7, False, False), (3, True, False)])
def test_a_worker_ends_the_expiry_of_dead_letters_unless_it_is_the_operators(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch, days: int, *, is_worker: bool, is_ended: bool
) -> None:
    monkeypatch.setattr("penstock.client.celery.apps.is_worker", lambda: is_worker)
    kombu.admin.create_topic(letters := f"{kombu.prefix}.dead.jobs", 1, config={"retention_ms": days * DAY_MS})
    kombu.inbox("jobs")
    config = kombu.admin.describe_topic(letters).config
    expected = (None, HOUR_MS) if is_ended else (days * DAY_MS, None)
    assert (config.retention_ms, config.finished_retention_ms) == expected


@nightly
def test_finished_tasks_are_deleted_although_an_older_one_is_delayed(kombu: Messaging) -> None:
    kombu.send("tomorrow", delay_s=86_400)
    kombu.send("finished", "running")
    for kind in ("tasks", "delayed"):
        kombu.admin.alter_topic(f"{kombu.prefix}.{kind}.jobs", {"finished_retention_ms": 0})
    inbox = kombu.inbox("jobs")
    inbox.receive(2)
    inbox.messages[0].ack()

    def kept() -> list[bytes | None]:
        topics = [f"{kombu.prefix}.{kind}.jobs" for kind in ("tasks", "delayed")]
        return [record.key for topic in topics for record in records(kombu.cluster, topic)]

    wait_until(kept, [b"running", b"tomorrow"].__eq__, timeout_s=120, every_s=0.5)


@nightly
def test_a_lease_is_kept_beyond_the_clients_own_limit(kombu: Messaging, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "AUTO_EXTEND_MS", 1_000)
    kombu.send("long")
    inbox = kombu.inbox("jobs", lease_ms=LEASE_S * 1000)
    inbox.receive(1)
    assert inbox.drain_for(1.5 * LEASE_S) == ["long"]


@nightly
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent", "solo"])
def test_a_task_that_outlasts_its_lease_starts_once(make_site: MakeSite, pool: str) -> None:
    site = make_site(**LATE, broker_transport_options={"lease_ms": LEASE_S * 1000})
    site.start("a", options=f"--pool {pool}")
    site.send("work", "long", "gate")
    site.await_all("start", "long")
    site.send("work", "later", countdown=1.5 * LEASE_S)
    due_s = time.time() + 1.5 * LEASE_S
    site.start("b")
    wait_until(lambda: time.time() >= due_s, what="the delay's end")
    site.open_gate("gate")
    site.await_counts(done=2, expired=0)
    assert site.count("start") == {"long": 1, "later": 1}


@nightly
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("pool", "how", "queue"),
    [("prefork", "worker", "celery"), ("prefork", "worker", "other"), ("solo", "memory", "celery")],
)
def test_a_task_that_kills_its_workers_is_the_only_dead_letter(
    make_site: MakeSite, pool: str, how: str, queue: str
) -> None:
    """The good tasks take longer than the bad one needs to kill, so each that runs beside it loses a delivery."""
    site = make_site(**LATE, broker_transport_options={"lease_ms": 3_000})
    bad = site.send("fatal", "bad", how)
    names = [f"good-{number}" for number in range(2)]
    for name in names:
        site.send("work", name, None, 2, queue=queue)

    def supervise() -> Any:
        if "a" not in site.processes or site.processes["a"].poll() is not None:
            site.start("a", options=f"--pool {pool} --concurrency 3 --queues celery,other", waits=False)
        counts = [site.counts(name) for name in {"celery", queue}]
        return sum(one.done + one.given_up for one in counts if one) == 3

    wait_until(supervise, timeout_s=280, every_s=0.2)
    assert wait_until(site.dead_ids) == [bad.id]
    assert site.count("end").keys() == set(names)


@nightly
def test_with_greenlets_an_early_ack_is_durable_before_its_task_starts(make_site: MakeSite) -> None:
    """A task that computes or kills lets no other greenlet run, also not the one that sends the acks."""
    site = make_site(broker_transport_options={"lease_ms": 3_000})
    site.start("a", options="--pool gevent --concurrency 20")
    names = [f"good-{number}" for number in range(20)]
    for name in names:
        site.send("work", name)
    site.await_all("end", *names)
    site.send("fatal", "bad", "worker")
    wait_until(lambda: site.processes["a"].poll() is not None)
    site.await_counts(done=21, expired=0)


@nightly
def test_a_task_that_kills_its_child_or_is_rejected_is_a_dead_letter(make_site: MakeSite) -> None:
    site = make_site(**LATE, broker_transport_options={"max_deliveries": 2})
    site.start("a", options="--pool prefork")
    bad = [site.send("fatal", "killing", "child"), site.send("fatal", "rejected", "reject")]
    bad.append(site.app.send_task("unknown"))
    wait_until(lambda: set(site.dead_ids()) == {task.id for task in bad}, every_s=0.2)
    assert site.count("start") == {"killing": 2, "rejected": 1}

"""Revocations that the cluster keeps for workers that did not hear them."""

import os
import signal
from collections.abc import Callable
from contextlib import closing

import pytest
from celery import chain

from penstock.client import blocking
from penstock.client.celery import revocation_reader, revocations
from penstock.client.celery.broker import broker_for
from penstock.client.celery.revocation_reader import RevocationReader
from penstock.client.celery.revocations import Revocations
from penstock.client.celery.revoked import Revocation
from penstock.client.celery.settings import settings_of
from penstock.client.clock import SystemClock
from tests.celery.cluster.sites import Site, records
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long

MakeSite = Callable[..., Site]


def has_topic(site: Site) -> bool:
    with blocking.Admin(site.cluster.bootstrap) as admin:
        return any(topic.name == f"{site.prefix}.revocations" for topic in admin.list_topics())


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocations, "STORE_S", PATIENCE_S)


@pytest.mark.parametrize(
    "pool",
    [
        pytest.param("prefork", marks=pytest.mark.long),
        *(pytest.param(pool, marks=pytest.mark.nightly) for pool in ("threads", "gevent", "solo")),
    ],
)
def test_the_first_worker_runs_no_task_that_was_revoked_before(make_site: MakeSite, pool: str) -> None:
    site = make_site(result_backend="rpc://", control_exchange="own")
    work, control = site.app.tasks["work"], site.app.control
    stamped = work.si("stamped")
    stamped.stamp(shop="closed")
    gone = [site.send("work", "due"), site.send("work", "late", countdown=1), site.send("work", "fixed", task_id="x")]
    control.revoke([one.id for one in gone], terminate=True)
    gone.append(stamped.delay())
    control.revoke_by_stamped_headers({"shop": "closed"})
    control.revoke(chain(work.si("first"), work.si("second"))().id)
    control.revoke(site.send("work", "for another worker").id, destination=["b@test"])
    site.start("a", options=f"--pool {pool}")
    wait_until(lambda: {one.state for one in gone} == {"REVOKED"})
    site.send("work", "id again", task_id="x")
    stamped.clone().replace(args=["stamp again"]).delay()
    site.await_counts(done=9)
    site.await_all("end", "first", "for another worker", "id again", "stamp again")
    assert site.count("start").total() == 4


def test_what_is_sent_right_after_a_revocation_runs(make_site: MakeSite) -> None:
    site = make_site()
    work, control = site.app.tasks["work"], site.app.control
    for name, task_id in {"own id": "reminder", "random id": site.send("work", "old").id}.items():
        site.send("work", "old", task_id=task_id)
        control.revoke(task_id)
        site.send("work", name, task_id=task_id)
    work.si("old").stamp(order="7").delay()
    control.revoke_by_stamped_headers({"order": "7"})
    work.si("stamp").stamp(order="7").delay()
    site.start("a", options="--pool solo")
    site.await_counts(done=7)
    site.await_all("end", "own id", "random id", "stamp")
    assert site.count("start").total() == 3


def test_a_revoked_step_does_not_run_whatever_its_id(make_site: MakeSite) -> None:
    site = make_site()
    work = site.app.tasks["work"]
    chain(work.si("first"), work.si("own id").set(task_id="invoice")).delay()
    chain(work.si("first"), work.si("first"), work.si("stamp").stamp(mail="7")).delay()
    work.si("first").apply_async(link=work.si("callback").stamp(mail="7"))
    site.app.control.revoke("invoice")
    site.app.control.revoke_by_stamped_headers({"mail": "7"})
    site.start("a", options="--pool prefork --concurrency 1 --without-mingle --without-gossip")
    site.await_counts(done=7)
    wait_until(lambda: site.log("a").count("Discarding revoked task") == 3)
    assert site.count("start") == {"first": 4}


@pytest.mark.nightly
def test_a_worker_that_hears_late_stores_when_the_command_was_sent(
    make_site: MakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Revocations, "on_publish", lambda *_: None)
    site = make_site()
    site.start("a")
    assert site.app.control.ping(limit=1, timeout=PATIENCE_S)
    os.killpg(site.processes["a"].pid, signal.SIGSTOP)
    before_ms = SystemClock().wall_ms()
    site.app.control.revoke("x")
    after_ms = SystemClock().wall_ms()
    wait_until(lambda: SystemClock().wall_ms() > after_ms)
    os.killpg(site.processes["a"].pid, signal.SIGCONT)
    topic = f"{site.prefix}.revocations"
    wait_until(lambda: has_topic(site) and records(site.cluster, topic))
    assert before_ms <= Revocation.decode(records(site.cluster, topic)[0].value).time_ms <= after_ms


@pytest.mark.nightly
def test_the_retry_of_a_revoked_task_does_not_run_at_a_later_worker(make_site: MakeSite) -> None:
    site = make_site()
    site.start("a", options="--pool threads --concurrency 1")
    result = site.send("flaky", "retried", "gate", task_id="fixed")
    site.await_all("start", "retried")
    assert site.app.control.cancel_consumer("celery", reply=True, limit=1, timeout=PATIENCE_S)
    result.revoke()
    site.open_gate("gate")
    site.await_counts(done=1)
    assert site.stop("a") == 0
    site.start("b")
    site.await_counts(done=2)
    assert site.count("start") == {"retried": 1}


@pytest.mark.nightly
def test_a_worker_stores_what_a_sender_of_0_20_revokes(make_site: MakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Revocations, "on_publish", lambda *_: None)
    site = make_site()
    site.start("a")
    result = site.send("work", "revoked", queue="other")
    site.send("work", "usual")
    site.await_all("end", "usual")
    assert not has_topic(site)
    result.revoke()
    wait_until(lambda: has_topic(site) and records(site.cluster, f"{site.prefix}.revocations"))
    site.kill("a")
    site.start("b", options="--pool threads --queues other")
    site.await_counts("other", done=1)
    assert site.count("start") == {"usual": 1}


def test_an_old_task_waits_for_the_old_revocations(make_site: MakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocation_reader, "READ_S", PATIENCE_S)
    monkeypatch.setattr(revocation_reader, "LOOK_S", 0.1)
    site = make_site()
    cluster = broker_for(settings_of(site.app.connection())).cluster
    cluster.admin.create_topic(topic := cluster.names.revocations, partitions=1)
    day_ago_ms = SystemClock().wall_ms() - 86_400_000
    old = [Revocation(day_ago_ms, "celery.pidbox", [], [f"{part}-{one}" for one in range(1_000)]) for part in range(30)]
    for value in (b"no revocation", *(one.encode() for one in old)):
        cluster.producer.send_and_wait(topic, value, timestamp_ms=day_ago_ms)
    with closing(RevocationReader(cluster)) as reader:
        reader.await_read(day_ago_ms)
        assert all(reader.revoked.has(one) for one in reversed(old))
        site.app.control.revoke("new")
        wait_until(lambda: reader.revoked.has(Revocation(day_ago_ms, "celery.pidbox", [], ["new"])))
        cluster.admin.delete_topic(topic)
        site.app.control.revoke("newer")
        wait_until(lambda: reader.revoked.has(Revocation(day_ago_ms, "celery.pidbox", [], ["newer"])))


def test_revocations_leave_a_team_its_quotas(make_site: MakeSite, caplog: pytest.LogCaptureFixture) -> None:
    site = make_site()
    with blocking.Admin(site.cluster.bootstrap) as admin:
        admin.set_prefix_quota(f"{site.prefix}.", {"partitions": 2, "stored_bytes": 50 << 20})
        site.app.control.revoke("x")
        assert "raise the quota of partitions" in caplog.text
        assert not has_topic(site)
        admin.set_prefix_quota(f"{site.prefix}.", {"partitions": 10})
        site.app.control.revoke("x")
        assert admin.describe_topic(f"{site.prefix}.revocations").config.retention_bytes == 1 << 20


def test_a_deleted_topic_is_made_again(make_site: MakeSite) -> None:
    site = make_site()
    site.app.control.revoke("x")
    with blocking.Admin(site.cluster.bootstrap) as admin:
        admin.delete_topic(topic := f"{site.prefix}.revocations")
    site.app.control.revoke("y")
    assert [Revocation.decode(record.value).names for record in records(site.cluster, topic)] == [["y"]]


def test_a_command_in_another_serializer_is_stored(make_site: MakeSite) -> None:
    site = make_site(task_serializer="pickle")
    site.app.control.revoke("x")
    stored = records(site.cluster, f"{site.prefix}.revocations")
    assert [Revocation.decode(record.value).names for record in stored] == [["x"]]


def test_a_topic_that_refuses_writes_does_not_stop_the_command(
    make_site: MakeSite, caplog: pytest.LogCaptureFixture
) -> None:
    site = make_site()
    with blocking.Admin(site.cluster.bootstrap) as admin:  # a compacted topic refuses records without a key
        admin.create_topic(f"{site.prefix}.revocations", partitions=1, config={"cleanup_policy": "compact"})
    site.app.control.revoke("x")
    assert "cannot store revocations" in caplog.text

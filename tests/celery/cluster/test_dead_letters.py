"""A task that has become a dead letter fails, with real workers on a real node."""

import gc
import json
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis
from celery import chain, chord
from celery.exceptions import ChordError, NotRegistered, TaskError

from penstock.client import TopicPartition, blocking
from penstock.client.celery import dead_letters
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.letters_program import add_tasks
from tests.celery.cluster.sites import LATE, Site, records
from tests.waiting import PATIENCE_S, wait_until

MakeSite = Callable[..., Site]
nightly = pytest.mark.nightly
pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture
def site_with(make_site: MakeSite, tmp_path: Path) -> MakeSite:
    """Sites whose workers run letters_program.py, with two deliveries, and by default with results in files."""

    def make(**settings: Any) -> Site:
        (tmp_path / "results").mkdir()
        options = {"max_deliveries": 2, "lease_ms": 3_000}
        usual = {"result_backend": f"file://{tmp_path}/results", "broker_transport_options": options}
        site = make_site(**LATE | usual | settings)
        add_tasks(site.app)
        run = site.run
        site.run = lambda name, *words: run(name, "-A", "tests.celery.cluster.letters_program:app", *words)
        return site

    return make


@pytest.fixture
def admin(node: DevCluster) -> Iterator[blocking.Admin]:
    with blocking.Admin(node.bootstrap) as opened:
        yield opened


def send(site: Site, task: str, *arguments: object, **options: Any) -> Any:
    return site.send(task, *arguments, link_error=site.app.signature("on_error"), **options)


def state_of(site: Site, task: Any) -> str:
    return site.app.backend.get_task_meta(task.id, cache=False)["status"]


def await_reported(site: Site, admin: blocking.Admin, count: int, queue: str = "celery") -> None:
    group, dead = f"{site.prefix}.dead-letters:results", TopicPartition(f"{site.prefix}.dead.{queue}", 0)
    wait_until(lambda: getattr(admin.group_offsets(group).get(dead), "offset", 0) == count, every_s=0.1)


def give_up(site: Site, count: int) -> None:
    """Make dead letters of waiting tasks while no worker of Celery runs."""
    topics = [f"{site.prefix}.{kind}.celery" for kind in ("tasks", "delayed")]
    with blocking.Consumer(site.cluster.bootstrap, queue=f"{site.prefix}.celery", topics=topics) as consumer:
        for _ in range(count):
            consumer.give_up(wait_until(lambda: consumer.poll_jobs(1)), reason="the test says so")
    site.await_counts(dying=0)


def supervise(site: Site, is_over: Callable[[], object], pool: str = "threads") -> None:
    def restart() -> object:
        if "a" not in site.processes or site.processes["a"].poll() is not None:
            site.start("a", options=f"--pool {pool}", waits=False)
        return is_over()

    wait_until(restart, timeout_s=280, every_s=0.2)


@contextmanager
def redis_at(port: int, folder: Path) -> Iterator[None]:
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert any("Ready to accept" in line for line in server.stdout)
            yield
        finally:
            server.kill()


@pytest.fixture
def redis_port() -> int:
    if not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def test_each_kind_of_dead_letter_fails_once_and_can_be_retried(site_with: MakeSite, admin: blocking.Admin) -> None:
    site = site_with(task_track_started=True)
    site.start("a", "b", options="--pool prefork --task-events")
    lost, requeued = send(site, "fatal", "lost", "child"), send(site, "requeues", "requeued")
    rejected = send(site, "fatal", "rejected", "reject")
    unknown = site.app.send_task("unknown", link_error=site.app.signature("on_error"))
    ignored = send(site, "requeues", "ignored", ignore_result=True)
    forbidden = send(site, "work", "explodes", serializer="risky")
    with blocking.Producer(site.cluster.bootstrap) as producer:
        producer.send_and_wait(f"{site.prefix}.tasks.celery", b"no message")
    await_reported(site, admin, 7)

    for task in (lost, requeued):
        with pytest.raises(TaskError, match=f"delivery 2: its worker has requeued.*queue retry {site.prefix}.celery`"):
            task.get(PATIENCE_S)
    assert [state_of(site, task) == "FAILURE" for task in (rejected, forbidden, ignored)] == [True, True, False]
    assert isinstance(unknown.result, NotRegistered)
    assert site.count("errback") == {task.id: 1 for task in (lost, requeued, rejected, unknown, ignored)}
    assert site.count("signal") == {task.id: 1 for task in (lost, requeued, rejected, forbidden, ignored)}
    assert not site.count("decoded")

    site.open_gate("fixed")
    admin.retry_jobs(f"{site.prefix}.celery")
    wait_until(lambda: state_of(site, requeued) == "SUCCESS", every_s=0.1)
    assert [queue.name for queue in admin.list_queues() if site.prefix in queue.name] == [f"{site.prefix}.celery"]


def test_old_retried_and_finished_tasks_are_left_alone(site_with: MakeSite, admin: blocking.Admin) -> None:
    site = site_with()
    before_upgrade = send(site, "work", "old")
    give_up(site, 1)
    site.start("a")
    await_reported(site, admin, 1)
    assert site.stop("a") == 0

    retried = send(site, "work", "retried", ignore_result=True)
    give_up(site, 1)
    assert admin.change_jobs(f"{site.prefix}.celery", "retry", [(f"{site.prefix}.tasks.celery", 0, 1)])[0].changed
    assert admin.change_jobs(f"{site.prefix}.celery", "drop", [(f"{site.prefix}.tasks.celery", 0, 1)])[0].changed
    finished, dead = send(site, "work", "finished"), send(site, "work", "dead")
    site.app.backend.mark_as_revoked(finished.id)
    give_up(site, 2)
    last = dead_letters.letter_of(records(site.cluster, f"{site.prefix}.dead.celery")[1])
    wait_until(lambda: last.age_s > dead_letters.FRESH_S, every_s=0.1)
    site.start("b")
    await_reported(site, admin, 4)
    states = [state_of(site, task) for task in (before_upgrade, retried, finished, dead)]
    assert states == ["PENDING", "PENDING", "REVOKED", "FAILURE"]
    assert site.count("errback") == {dead.id: 1}


@nightly
def test_a_letter_older_than_the_results_is_left_alone(site_with: MakeSite, admin: blocking.Admin) -> None:
    site = site_with(result_expires=1)
    site.start("a")
    assert site.stop("a") == 0
    task = send(site, "work", "old")
    give_up(site, 1)
    letter = dead_letters.letter_of(records(site.cluster, f"{site.prefix}.dead.celery")[0])
    wait_until(lambda: letter.age_s > 1, every_s=0.1)
    site.start("b")
    await_reported(site, admin, 1)
    assert state_of(site, task) == "PENDING"
    assert not site.count("errback")


@nightly
@pytest.mark.parametrize(("pool", "backend"), [("threads", "rpc://"), ("gevent", "rpc://"), ("solo", None)])
def test_without_a_result_to_read_callbacks_and_events_come_once(
    site_with: MakeSite, admin: blocking.Admin, pool: str, backend: str | None
) -> None:
    site = site_with(result_backend=backend)
    site.start("a", options=f"--pool {pool} --task-events")
    site.app.control.add_consumer("added", reply=True, limit=1, timeout=PATIENCE_S)
    requeued, rejected = send(site, "requeues", "requeued", queue="added"), send(site, "fatal", "rejected", "reject")
    if backend is not None:
        with pytest.raises(TaskError, match="dead letter"):
            requeued.get(PATIENCE_S)
    await_reported(site, admin, 1)
    await_reported(site, admin, 1, "added")
    assert site.count("errback") == {requeued.id: 1, rejected.id: 1}

    def failed() -> list[str]:
        sent = [json.loads(record.value) for record in records(site.cluster, f"{site.prefix}.broadcast.celeryev")]
        return [one["body"] for one in sent if "TaskError" in one["body"] and requeued.id in one["body"]]

    (event,) = wait_until(failed, every_s=0.2)
    assert json.loads(event)["type"] == "task-failed"


@nightly
def test_a_task_that_kills_each_worker_from_the_first_one_on_fails(site_with: MakeSite) -> None:
    site = site_with()
    task = send(site, "fatal", "bad", "worker")
    supervise(site, lambda: site.count("errback"), "prefork")
    with pytest.raises(TaskError, match="the lease of its last delivery ran out"):
        task.get(PATIENCE_S)


@nightly
@pytest.mark.parametrize("killer", ["body", "errback"])
def test_a_letter_kills_only_two_workers(site_with: MakeSite, admin: blocking.Admin, killer: str) -> None:
    site = site_with(accept_content=["json", "risky"])
    site.start("a")
    assert site.stop("a") == 0
    task = send(site, "work", "explodes" if killer == "body" else "kills", serializer="risky")
    later = send(site, "work", "later")
    give_up(site, 2)
    supervise(site, lambda: state_of(site, later) == "FAILURE")
    assert state_of(site, task) == "FAILURE"
    assert site.count("decoded")["bomb"] + site.count("errback")[task.id] == 2


@nightly
def test_chains_and_chords_fail_with_redis(site_with: MakeSite, redis_port: int, tmp_path: Path) -> None:
    site = site_with(result_backend=f"redis://127.0.0.1:{redis_port}")
    add, requeues = site.app.tasks["add"], site.app.tasks["requeues"]

    def error_of(work: Any) -> object:
        task_id = work.apply_async().id
        wait_until(lambda: site.app.backend.get_state(task_id) == "FAILURE", every_s=0.1)
        return site.app.backend.get_result(task_id)

    with redis_at(redis_port, tmp_path):
        site.start("a", options="--pool prefork --max-tasks-per-child 1")
        errors = [error_of(chain(requeues.si("chained"), add.si(1), add.si(2), app=site.app))]
        parts = requeues.si("part"), site.app.signature("unknown")
        errors += [error_of(chord([add.si(1), part], add.s(), app=site.app)) for part in parts]
        site.app.backend._pending_results.concrete.clear()
        gc.collect()  # a result calls Redis when it is freed
    assert [type(error) for error in errors] == [TaskError, ChordError, ChordError]


@nightly
def test_a_letter_is_reported_when_the_backend_is_back(site_with: MakeSite, redis_port: int, tmp_path: Path) -> None:
    site = site_with(result_backend=None)
    site.settings["result_backend"] = f"redis://127.0.0.1:{redis_port}"  # only the worker's
    task = send(site, "requeues", "outage")
    site.start("a")
    wait_until(lambda: site.log("a").count("cannot report dead letters") >= 3, every_s=0.2)
    with redis_at(redis_port, tmp_path), redis.Redis("127.0.0.1", redis_port) as results:
        site.await_all("errback", task.id)
        assert json.loads(results.get(f"celery-task-meta-{task.id}"))["status"] == "FAILURE"


@nightly
def test_a_worker_works_although_a_quota_refuses_the_group(site_with: MakeSite, admin: blocking.Admin) -> None:
    site = site_with()
    task = site.send("work", "good")
    admin.alter_offsets(f"{site.prefix}.own", {TopicPartition(f"{site.prefix}.tasks.celery", 0): 0})
    admin.set_prefix_quota(f"{site.prefix}.", {"groups": 1})
    try:
        wait_until(lambda: "groups" in str(admin.list_prefix_quotas()))
        site.start("a")
        assert task.get(PATIENCE_S) == "good"
        site.await_log("a", "dead letters do not become failures")
        assert site.stop("a") == 0
    finally:
        admin.remove_prefix_quota(f"{site.prefix}.")

"""Celery's workers and tools on a real node, as people run them."""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from celery import chord, group
from kombu.exceptions import OperationalError

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.ports import free_ports
from tests.celery.cluster.sites import LATE, Site
from tests.client.test_docs import examples
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long

MakeSite = Callable[..., Site]
nightly = pytest.mark.nightly


def nightly_case(*values: object) -> Any:
    return pytest.param(*values, marks=nightly)


@pytest.mark.parametrize(
    ("pool", "acks"),
    [
        ("prefork", "late"),
        nightly_case("prefork", "early"),
        *(nightly_case(pool, acks) for pool in ("threads", "gevent", "solo") for acks in ("early", "late")),
    ],
)
def test_a_pool_runs_tasks_retries_and_commands(make_site: MakeSite, pool: str, acks: str) -> None:
    site = make_site(result_backend="rpc://", task_acks_late=acks == "late")
    names = [f"task-{number}" for number in range(12)]
    results = [site.send("work", name) for name in names]
    site.start("a", options=f"--pool {pool}")
    results += [site.send("flaky", "retried"), site.send("work", "later", countdown=0.5)]
    assert [result.get(PATIENCE_S) for result in results] == [*names, "retried", "later"]
    assert site.app.control.ping(timeout=PATIENCE_S, limit=1) == [{"a@test": {"ok": "pong"}}]
    assert site.stop("a") == 0
    site.await_counts(done=16, waiting=0, leased=0, given_up=0)
    assert site.count("start") == dict.fromkeys([*names, "later"], 1) | {"retried": 3}
    assert "Traceback" not in site.log("a")


def test_a_new_worker_works_off_the_backlog_at_the_quota(make_site: MakeSite, node: DevCluster) -> None:
    site = make_site(result_backend="rpc://", **LATE)
    chained = site.app.tasks["work"].si("first") | site.app.tasks["work"].si("second")
    results = [site.send("flaky", "retried"), chained.delay()]
    with blocking.Admin(node.bootstrap) as admin:
        admin.set_prefix_quota(site.prefix, {"stored_bytes": 1})
        wait_until(lambda: any(one.used for one in admin.list_prefix_quotas() if one.prefix == site.prefix))
    site.start("a", mingles=True)
    assert [result.get(PATIENCE_S) for result in results] == ["retried", "second"]
    options = {"publish_timeout_ms": 1_000}
    with site.app.connection_for_write(transport_options=options) as connection:

        def refusal() -> str:
            with pytest.raises(OperationalError) as raised:
                site.send("work", '"retries": 1', connection=connection, retry_policy={"max_retries": 0})
            return str(raised.value)

        wait_until(refusal, lambda message: "of its quota stored_bytes=1:" in message)
    assert site.count("start") == {"retried": 3, "first": 1, "second": 1}


def test_children_that_replace_others_call_grpc_services(make_site: MakeSite, node: DevCluster) -> None:
    site = make_site(**LATE)
    names = ["first", "second", "third"]
    for name in names:
        site.send("call_grpc", name, node.bootstrap)
    site.start("a", options="--pool prefork --concurrency 1 --max-tasks-per-child 1 --queues celery")
    site.await_all("end", *names)
    assert len({line["pid"] for line in site.lines("end")}) == 3
    assert site.stop("a") == 0


@nightly
def test_an_idle_worker_gets_what_a_busy_one_has_no_slot_for(make_site: MakeSite) -> None:
    site = make_site(**LATE, worker_prefetch_multiplier=1)
    for number in range(4):
        site.send("work", f"task-{number}", "gate", queue=("celery", "other")[number % 2])
    site.start("a", options="--pool threads --queues celery,other")
    wait_until(lambda: len(site.lines("start")) == 2)
    site.start("b", options="--pool threads --queues celery,other")
    wait_until(lambda: len(site.lines("start")) == 4)
    assert sorted(line["worker"] for line in site.lines("start")) == ["a", "a", "b", "b"]


@nightly
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_worker_that_stops_finishes_its_tasks_and_gives_the_others_back(make_site: MakeSite, pool: str) -> None:
    site = make_site(**LATE, broker_transport_options={"lease_ms": 3_600_000})
    names = [f"task-{number}" for number in range(6)]
    site.start("a", options=f"--pool {pool}")
    for name in names:
        site.send("work", name, "gate")
    wait_until(lambda: len(site.lines("start")) == 2)
    site.processes["a"].terminate()
    site.await_log("a", "Warm shutdown")
    site.open_gate("gate")
    assert site.processes["a"].wait(PATIENCE_S) == 0
    site.start("b")
    site.await_counts(done=6, expired=0)
    assert site.count("start") == dict.fromkeys(names, 1)


@nightly
def test_an_eta_is_kept_with_and_without_a_time_zone(make_site: MakeSite) -> None:
    site = make_site()
    site.start("a")
    due = datetime.fromtimestamp(time.time() + 2, UTC)
    site.send("work", "aware", eta=due)
    site.send("work", "naive", eta=due.replace(tzinfo=None))
    site.send("work", "expired", expires=-1)
    site.await_all("end", "aware", "naive")
    site.await_counts(done=3)
    assert [line["at"] >= due.timestamp() for line in site.lines("start")] == [True, True]


@nightly
def test_tasks_are_routed_by_queues_exchanges_and_broadcasts(make_site: MakeSite) -> None:
    site = make_site(with_exchanges=True, worker_direct=True)
    site.start("a", options="--pool threads --queues celery,everybody")
    site.start("b", options="--pool threads --queues images,everybody")
    site.send("work", "default")
    site.send("work", "named", queue="images")
    site.send("work", "matched", exchange="media", routing_key="image.png")
    site.send("work", "broadcast", queue="everybody")
    site.send("work", "direct", exchange="C.dq2", routing_key="b@test")
    site.send("work", "added", queue="new one")
    site.app.control.add_consumer("new one", destination=["a@test"])
    expected = [("added", "a"), ("broadcast", "a"), ("broadcast", "b"), ("default", "a")]
    expected += [("direct", "b"), ("matched", "b"), ("named", "b")]
    wait_until(lambda: sorted((line["name"], line["worker"]) for line in site.lines("end")), expected.__eq__)


@nightly
def test_chains_groups_and_chords(make_site: MakeSite, tmp_path: Path) -> None:
    (tmp_path / "results").mkdir()
    site = make_site(**LATE, result_backend=f"file://{tmp_path}/results")
    site.start("a", options="--pool prefork")
    add = site.app.tasks["add"]
    assert (add.s(1, 2) | add.s(3) | add.s(4)).delay().get(PATIENCE_S) == 10
    assert group([add.s(number, 1) for number in range(5)], app=site.app).delay().get(PATIENCE_S) == [1, 2, 3, 4, 5]
    assert chord([add.s(number) for number in range(5)], add.s(100), app=site.app).delay().get(PATIENCE_S) == 110


@nightly
def test_beat_sends_its_tasks(make_site: MakeSite) -> None:
    site = make_site(beat_schedule={"tick": {"task": "work", "schedule": 0.2, "args": ["tick"]}})
    site.run("beat", "beat")
    site.start("a")
    wait_until(lambda: site.count("end")["tick"] >= 3)


@nightly
def test_a_new_worker_learns_from_another_what_is_revoked(make_site: MakeSite) -> None:
    site = make_site()
    site.start("a")
    revoked = site.send("work", "revoked", queue="other")
    assert site.app.control.revoke(revoked.id, reply=True, limit=1, timeout=PATIENCE_S)

    def has_learnt() -> bool:  # Celery waits only a second for the others' answers
        name = f"b{len(list(site.folder.glob('b*.log')))}"
        site.start(name, options="--pool threads --queues unused", mingles=True)
        if "mingle: sync with 1 nodes" not in site.log(name):
            return site.kill(name) or False
        site.app.control.add_consumer("other", destination=[f"{name}@test"])
        return True

    wait_until(has_learnt)
    site.await_counts("other", done=1)
    assert not site.lines("start")


@nightly
def test_commands_inspect_terminate_purge_and_stop(make_site: MakeSite) -> None:
    site = make_site()
    site.send("work", "purged")
    site.send("work", "purged later", countdown=3600)
    site.await_counts(waiting=2)
    assert site.app.control.purge() == 2
    site.start("a", options="--pool prefork")
    endless = site.send("work", "endless", "gate")
    site.await_all("start", "endless")
    inspect = site.app.control.inspect(["a@test"], timeout=PATIENCE_S)
    wait_until(lambda: [task["id"] for task in inspect.active()["a@test"]] == [endless.id])
    site.run("stats", "inspect", "stats", "--destination", "a@test", "--timeout", str(PATIENCE_S))
    assert site.processes["stats"].wait(2 * PATIENCE_S) == 0
    site.app.control.terminate(endless.id, signal="SIGKILL")
    wait_until(lambda: inspect.active() == {"a@test": []})
    site.app.control.shutdown()
    assert site.processes["a"].wait(PATIENCE_S) == 0
    assert site.count("start") == {"endless": 1}


@nightly
def test_flower_shows_workers_and_tasks(make_site: MakeSite) -> None:
    site, (port,) = make_site(task_send_sent_event=True), free_ports(1)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ask(path: str) -> Any:
        with suppress(OSError):
            try:
                with opener.open(f"http://127.0.0.1:{port}/{path}", timeout=PATIENCE_S) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as refusal:
                refusal.close()
        return {}

    site.start("a", options="--pool prefork --task-events")
    site.run("flower", "flower", "--address=127.0.0.1", f"--port={port}", FLOWER_UNAUTHENTICATED_API="true")
    wait_until(lambda: ask("api/workers?status=true") == {"a@test": True}, what="Flower gets heartbeats")
    task = site.send("work", "watched")
    wait_until(lambda: ask(f"api/task/info/{task.id}"), lambda info: info.get("state") == "SUCCESS")
    wait_until(lambda: "stats" in ask("api/workers?refresh=true").get("a@test", {}), what="Flower's commands")


@nightly
def test_the_manuals_program_runs(node: DevCluster, tmp_path: Path) -> None:
    program = examples("celery.md")[0].replace("127.0.0.1:9092", node.bootstrap)
    (tmp_path / "tasks.py").write_text(program)
    python, log = [sys.executable], tmp_path / "log"
    subprocess.run([*python, "-c", "from tasks import add; add.delay(2, 3)"], cwd=tmp_path, check=True, timeout=200)
    with log.open("wb") as output:
        command = [*python, "-m", "celery", "-A", "tasks", "worker", "--loglevel", "info", "--concurrency", "1"]
        worker = subprocess.Popen(command, cwd=tmp_path, stdout=output, stderr=output, start_new_session=True)
    try:
        wait_until(log.read_text, lambda text: "s: 5\n" in text)
    finally:
        os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()

"""A queue with the defaults keeps each job that it gives up, on a real node."""

import re
import shlex
import subprocess
import sys
from dataclasses import replace

import grpc
import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient

from penstock.client import PenstockError, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.health_advice import CONDITIONS
from penstock.protocol.reasons import Reason
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS, Jobs
from tests.cluster.queues.queueing import GIVE_UP, PATIENCE_S
from tests.commands import Commands
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

DYING_WORKER = """
import os, sys
from penstock.client.blocking import Consumer

with Consumer(sys.argv[1], queue=sys.argv[2], topics=[sys.argv[3]]) as consumer:
    while not consumer.poll():
        pass
    os._exit(3)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    *ports, kafka_port = free_ports(3)
    plan = make_plan(ports, limits=CALM | FEW_PARTITIONS)
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port),))
    with running(formatted(tmp_path_factory.mktemp("node"), plan)) as started:
        yield started


@pytest.fixture
def admin(cluster):
    with blocking.Admin(cluster.bootstrap) as opened:
        yield opened


@pytest.fixture
def shell(capsys, cluster):
    return Commands(capsys, cluster.bootstrap)


@pytest.fixture
def jobs(cluster, admin):
    """A topic, of which no queue knows yet."""
    with grpc.insecure_channel(cluster.bootstrap) as channel:
        made = Jobs(cluster.bootstrap, channel)
        made.dead = f"{made.queue}.__dead__.{made.topic}"
        admin.create_topic(made.topic, 1)
        yield made


def give_up(jobs, count):
    jobs.send(count)
    jobs.settle(jobs.take(count), GIVE_UP)
    jobs.until(dead=count, dying=0)


def log_start(admin, topic):
    return admin.list_offsets(topic, "earliest")[0].offset


def test_the_jobs_that_a_polling_worker_puts_back_are_shown_and_retried(shell, admin, jobs):
    jobs.send(20)
    with blocking.Consumer(jobs.bootstrap, queue=jobs.queue, topics=[jobs.topic]) as consumer:

        def fail():
            for job in consumer.poll(20, timeout=0.1):
                consumer.again(job, reason="the database is down")
            return sum(one.counts.dead for one in admin.list_queues() if one.name == jobs.queue and one.counts)

        wait_until(fail, lambda dead: dead == 20)
    jobs.until(waiting=0, open=0, given_up=20)
    assert "20 dead letters" in shell.run("queue", "list").out
    assert shell("queue", "describe", jobs.queue)["queues"][0]["dead_letter_topics"] == [jobs.dead]
    described = shell.run("queue", "describe", jobs.queue).out
    assert f"20 dead letters in {jobs.dead}" in described
    why, retry = (shlex.split(one) for one in re.findall(r": penstock (.*)", described))
    assert shell.run(*why).out.count("the database is down") == 20
    wait_until(
        lambda: shell.run("cluster", "health", code=None).out, lambda out: f"{jobs.queue}' has given up 20 jobs" in out
    )
    assert shell(*retry)["retried"] == 20
    assert jobs.take_all(20) == [(offset, 1) for offset in range(20)]
    jobs.until(dead=0)


def test_the_job_that_a_worker_of_kafka_rejects_is_retried(admin, jobs):
    jobs.send(1)
    admin.create_queue(jobs.queue, [jobs.topic])
    settings = {"bootstrap.servers": jobs.bootstrap, "group.id": jobs.queue, "share.acknowledgement.mode": "explicit"}
    worker = ShareConsumer(settings)
    try:
        worker.subscribe([jobs.topic])
        (message,) = wait_until(lambda: list(worker.poll(0.2)))
        worker.acknowledge(message, AcknowledgeType.REJECT)
        worker.commit_sync()
    finally:
        worker.close()
    jobs.until(dead=1, waiting=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(1) == [(0, 1)]


def test_the_job_that_kills_its_workers_is_retried(admin, jobs):
    jobs.send(1)
    admin.create_queue(jobs.queue, [jobs.topic], max_deliveries=2)
    command = [sys.executable, "-c", DYING_WORKER, jobs.bootstrap, jobs.queue, jobs.topic]
    for _ in range(2):
        assert subprocess.run(command, timeout=PATIENCE_S, check=False).returncode == 3
        (lease,) = admin.list_leases(jobs.queue)
        admin.change_jobs(jobs.queue, "release", worker=lease.worker)  # this spares the wait for its lease
    jobs.until(dead=1, waiting=0)
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(1) == [(0, 1)]


@pytest.mark.own_cluster
def test_a_letter_keeps_neither_its_key_nor_later_records_and_gives_the_same_job(cluster, admin, jobs):
    def content(job):
        return job.offset, job.key, job.value, list(job.headers), job.time

    admin.create_queue(jobs.queue, [jobs.topic], ordered=True, lease_ms=600_000)
    admin.alter_topic(jobs.topic, {"finished_retention_ms": 0})
    with blocking.Producer(jobs.bootstrap) as producer:
        for value in (b"bad", b"good"):
            producer.send(jobs.topic, value, key=b"ada", headers=[("trace", b"7"), ("none", None)], timestamp_ms=5_000)
    (first,) = jobs.take(1)
    jobs.settle([first], GIVE_UP)
    assert jobs.take_all(1) == [(1, 1)]
    wait_until(lambda: log_start(admin, jobs.topic) == 2)
    admin.alter_topic(jobs.dead, {"finished_retention_ms": 0})

    assert admin.retry_jobs(jobs.queue).retried == 1
    cluster.kill(1)
    cluster.start()
    cluster.wait_serving()
    wait_until(lambda: admin.describe_queue(jobs.queue).summary.counts.waiting == 1)
    (second,) = jobs.take(1)
    jobs.settle([second], GIVE_UP)
    jobs.until(dead=1, dying=0)
    wait_until(lambda: log_start(admin, jobs.dead) == 1)
    assert admin.retry_jobs(jobs.queue).retried == 1
    (third,) = jobs.take(1)
    assert content(first) == content(second) == content(third)
    jobs.settle([third])
    wait_until(lambda: log_start(admin, jobs.dead) == 2)


def test_no_command_takes_dead_letters_without_saying_so(shell, admin, jobs):
    give_up(jobs, 3)
    for command, words in (
        (("queue", "delete", jobs.queue, "--force"), "3 dead letters"),
        (("topic", "trim", jobs.dead, "--everything"), "would lose up to 3 dead letter(s)"),
        (("topic", "alter", jobs.dead, "--config", "retention_ms=1"), "would lose up to 3 dead letter(s)"),
        (("topic", "delete", jobs.dead), "would lose up to 3 dead letter(s)"),
        (("topic", "delete", jobs.topic), "could not retry up to 3 dead letter(s)"),
    ):
        assert "--yes" in shell.run(*command, code=2).err, command
        assert words in shell.run(*command, "--dry-run").err, command
    assert "affected" not in shell("topic", "trim", jobs.topic, "--everything", "--yes")
    assert admin.retry_jobs(jobs.queue, validate_only=True).retried == 3


@pytest.mark.parametrize("way", ["job", "advice"])
def test_dead_letters_are_dropped(shell, admin, jobs, way):
    give_up(jobs, 1)
    (advice,) = re.findall(r"`penstock (topic trim.*?)`", CONDITIONS["JOBS_GIVEN_UP"][1])
    commands = {
        "job": ("queue", "job", "drop", jobs.queue, f"{jobs.topic}:0:0"),
        "advice": (*advice.replace("TOPIC", jobs.dead).split(), "--yes"),
    }
    shell(*commands[way])
    jobs.until(dead=0)
    assert admin.retry_jobs(jobs.queue).retried == 0


def test_a_purge_leaves_dead_letters_and_drops_retried_jobs(shell, admin, jobs):
    give_up(jobs, 3)
    admin.retry_jobs(jobs.queue, max_jobs=1)
    jobs.send(1)
    assert shell("queue", "purge", jobs.queue, "--yes")["purged"] == 2
    jobs.until(waiting=0, dead=2)
    assert admin.retry_jobs(jobs.queue).retried == 2
    assert jobs.take_all(2) == [(1, 1), (2, 1)]


def retry_two_of_four_without_records(admin, jobs):
    """Job 0 is retried and done, 1 is retried and waits, 2 and 3 are dead."""
    give_up(jobs, 4)
    admin.trim_topic(jobs.topic, 4)
    admin.retry_jobs(jobs.queue, max_jobs=1)
    jobs.take_all(1)
    admin.retry_jobs(jobs.queue, max_jobs=1)


@pytest.mark.parametrize("client", ["command", "kafka"])
def test_a_trim_drops_the_dead_letters_but_no_retried_job(shell, admin, jobs, client):
    retry_two_of_four_without_records(admin, jobs)
    if client == "command":
        assert "retried jobs need" in shell.run("topic", "trim", jobs.dead, "--everything", "--yes").err
    else:
        kafka = AdminClient({"bootstrap.servers": jobs.bootstrap})
        (deleted,) = kafka.delete_records([TopicPartition(jobs.dead, 0, -1)]).values()
        assert deleted.result(PATIENCE_S).low_watermark == 1
    assert (log_start(admin, jobs.dead), admin.retry_jobs(jobs.queue).retried) == (1, 0)
    assert jobs.take_all(1) == [(1, 1)]
    assert admin.trim_topic(jobs.dead, "everything")[0].log_start_offset == 4


def test_retention_waits_for_a_retried_job(admin, jobs):
    retry_two_of_four_without_records(admin, jobs)
    admin.alter_topic(jobs.dead, {"retention_ms": 1})
    assert wait_until(lambda: log_start(admin, jobs.dead)) == 1
    assert jobs.take_all(1) == [(1, 1)]
    wait_until(lambda: log_start(admin, jobs.dead) == 4)


def test_a_queue_keeps_its_dead_letter_topic_while_a_retried_job_needs_it(admin, jobs):
    retry_two_of_four_without_records(admin, jobs)
    admin.create_topic(other := f"{jobs.queue}-other", 1)
    with pytest.raises(PenstockError, match=r"retried jobs \(1\)") as refused:
        admin.alter_queue(jobs.queue, dead_letter_topic=other)
    assert refused.value.reason is Reason.QUEUE_IN_USE
    jobs.take_all(1)
    admin.trim_topic(jobs.dead, "everything")
    assert admin.alter_queue(jobs.queue, dead_letter_topic=other).dead_letter_topic == other


@pytest.mark.parametrize("way", ["retry", "trim", "delete"])
def test_a_queue_keeps_its_dead_letter_topic_while_letters_wait_there(shell, admin, jobs, way):
    give_up(jobs, 3)
    admin.create_topic(other := f"{jobs.queue}-other", 1)
    alter = "queue", "alter", jobs.queue, "--dead-letter-topic", other
    for options in (("--dry-run",), ("--yes",)):
        told = shell.run(*alter, *options, code=1).err
        assert "has 3 dead letters, which no retry would find in another topic: first run `penstock queue retry" in told
    if way == "retry":
        assert shell("queue", "retry", jobs.queue)["retried"] == 3
    else:
        shell("topic", way, jobs.dead, *["--everything"] * (way == "trim"), "--yes")
    assert shell(*alter)["settings"]["dead_letter_topic"] == other


def test_a_retry_says_that_it_breaks_the_order(shell, admin, jobs):
    admin.create_queue(jobs.queue, [jobs.topic], ordered=True)
    give_up(jobs, 1)
    assert "run after the newer ones of their keys" in shell.run("queue", "retry", jobs.queue).err


@pytest.mark.parametrize("suffix", ["", "-renamed"])
def test_a_backup_of_a_topic_has_its_letters(shell, admin, jobs, tmp_path, suffix):
    """Job 0 is retried and done, 1 is retried and waits, 2 is dropped, and 3 is dead. Their records are deleted."""
    give_up(jobs, 4)
    admin.trim_topic(jobs.topic, 4)
    admin.retry_jobs(jobs.queue, max_jobs=1)
    jobs.take_all(1)
    admin.retry_jobs(jobs.queue, max_jobs=1)
    admin.change_jobs(jobs.queue, "drop", [(jobs.topic, 0, 2)])
    shell("backup", "create", tmp_path, "--topics", jobs.topic)
    admin.delete_queue(jobs.queue, force=True)
    admin.delete_topic(jobs.topic)

    choice = ("--rename", f"{jobs.topic}={jobs.topic}{suffix}") if suffix else ("--topics", jobs.topic)
    shell("backup", "restore", tmp_path, *choice, "--config", "retention_bytes=1000000", "--no-metadata")
    jobs.topic += suffix
    assert not admin.describe_topic(jobs.dead + suffix).config.retention_bytes
    jobs.until(waiting=1, dead=1)
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert sorted(job.value for job in jobs.take(2)) == [b"1", b"3"]
    jobs.until(waiting=0, dead=0)


@pytest.mark.nightly  # it waits until the queue has forgotten its worker
def test_a_topic_that_was_deleted_by_mistake_comes_back_with_its_letters(shell, admin, jobs, tmp_path):
    jobs.send(1)
    admin.create_queue(jobs.queue, [jobs.topic])
    jobs.settle(jobs.take(1), GIVE_UP)
    jobs.until(dead=1)
    shell("backup", "create", tmp_path, "--topics", jobs.topic)
    admin.delete_topic(jobs.topic)
    wait_until(lambda: not admin.describe_queue(jobs.queue).workers)
    shell("backup", "restore", tmp_path, "--topics", jobs.topic, "--no-metadata")
    assert admin.retry_jobs(jobs.queue).retried == 1
    assert jobs.take_all(1) == [(0, 1)]

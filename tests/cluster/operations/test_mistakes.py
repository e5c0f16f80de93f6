"""Commands that could cost records or offsets say so first. On a real node."""

import asyncio
import time
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest
import typer

from penstock.backup.restore.restore_job import RestoreJob
from penstock.cli.topics import deletions, readers
from penstock.client import Admin, TopicPartition, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS
from tests.commands import Commands
from tests.mutation import SourceMutant
from tests.names import new_name
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

DAY_MS = 86_400_000
A_DAY = ("--config", f"retention.ms={DAY_MS}")


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    plan = make_plan(free_ports(2), limits=CALM | FEW_PARTITIONS)
    with running(formatted(tmp_path_factory.mktemp("node"), plan)) as cluster:
        yield cluster.bootstrap


@pytest.fixture
def admin(bootstrap):
    with blocking.Admin(bootstrap) as opened:
        yield opened


@pytest.fixture
def shell(capsys, bootstrap):
    return Commands(capsys, bootstrap)


@pytest.fixture
def topic(admin, bootstrap):
    """Each of two partitions has three records that are two days old, and two new ones. Each is a batch."""
    name, now_ms = new_name("topic"), int(time.time() * 1000)
    admin.create_topic(name, 2)
    with blocking.Producer(bootstrap) as producer:
        for age in (2, 2, 2, 0, 0):
            for partition in (0, 1):
                producer.send(name, b"x" * 100, key=b"k", partition=partition, timestamp_ms=now_ms - age * DAY_MS)
            producer.flush()
    return name


def kept(admin, topic):
    logs = [log for node in admin.list_logs(topics=[topic]) for log in node.logs]
    return sum(log.record_count for log in logs), sum(log.size_bytes for log in logs)


# ---- settings


def test_a_script_is_told_what_retention_deletes(shell, admin, topic):
    told = f"this change deletes from topic {topic} up to 6 of 10 records, by their age"
    assert told in shell.run("topic", "alter", "--topic", topic, *A_DAY, "--dry-run").out
    assert told in shell.run("topic", "alter", topic, *A_DAY, "--dry-run", "--format", "tsv").err
    assert "deletes" not in shell("topic", "alter", topic, "--config", f"retention_ms={3 * DAY_MS}")
    assert told in shell.run("topic", "alter", topic, *A_DAY, "--yes").err
    wait_until(lambda: kept(admin, topic)[0] == 4)
    assert "deletes" not in shell("topic", "alter", topic, "--config", "max_batch_bytes=4096")


def test_the_bytes_that_go_are_at_most_those_that_were_told(shell, admin, topic):
    _, size = kept(admin, topic)
    told = shell("topic", "alter", topic, "--config", f"retention_bytes={size // 4}", "--yes")["deletes"]
    assert told == {"records": None, "bytes": size - 2 * (size // 4), "is_known": True}
    assert size - wait_until(lambda: kept(admin, topic), lambda left: left[0] == 6)[1] <= told["bytes"]


def test_what_begins_to_apply_counts_too(shell, admin, topic):
    dry = ("topic", "alter", topic, "--dry-run")
    assert shell(*dry, "--config", "cleanup.policy=compact")["deletes"]["records"] == 10
    admin.alter_topic(topic, {"retention_ms": DAY_MS, "restoring": "monday"})
    assert shell(*dry, "--reset", "restoring")["deletes"]["records"] == 6
    admin.alter_topic(topic, {"cleanup_policy": "none", "restoring": "monday"})
    admin.alter_topic(topic, reset=["restoring"])
    assert shell(*dry, "--delete-config", "cleanup.policy")["deletes"]["records"] == 6


def test_a_person_is_asked_and_may_say_no(shell, admin, topic, monkeypatch):
    def refuse(*_, **__):
        raise typer.Abort

    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    monkeypatch.setattr("penstock.cli.common.arguments.is_typed", lambda: True)
    monkeypatch.setattr(typer, "confirm", refuse)
    assert "up to 6 of 10 records" in shell.run("topic", "alter", topic, *A_DAY, code=1).err
    assert admin.describe_topic(topic).config.retention_ms is None
    shell("topic", "alter", topic, "--config", f"retention_ms={3 * DAY_MS}")
    assert shell("topic", "alter", topic, *A_DAY, "--yes")["topic"]["config"]["retention_ms"] == DAY_MS


def test_a_script_on_a_terminal_is_not_asked_about_what_was_read(shell, admin, topic, monkeypatch):
    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    monkeypatch.setattr("penstock.cli.common.arguments.is_typed", lambda: False)
    monkeypatch.setattr(typer, "confirm", lambda question, **_: pytest.fail(question))
    admin.create_queue(topic, dead_letter_topic=topic)
    shell("queue", "alter", topic, "--no-dead-letter-topic")
    assert not admin.describe_queue(topic).summary.settings.dead_letter_topic
    admin.alter_offsets(f"{topic}-reader", {TopicPartition(topic, at): 5 for at in (0, 1)})
    monkeypatch.setattr(readers, "TIMEOUT_SHARE", 2)  # a busy machine may stall
    assert "up to 6 of 10 records" in shell.run("topic", "alter", topic, *A_DAY).err
    assert admin.describe_topic(topic).config.retention_ms == DAY_MS


def test_a_partition_without_a_leader_is_not_taken_for_empty(bootstrap, topic):
    async def warning():
        async with Admin(bootstrap) as admin:
            planned = await admin.alter_topic(topic, {"retention_ms": DAY_MS}, validate_only=True)
            first, second = planned.partitions
            leaderless = replace(planned, partitions=(first, replace(second, leader=None)))
            return (await deletions.DeletionEstimate.of(admin, leaderless)).warning

    text, document = asyncio.run(warning())
    assert "1 partition(s) have no leader" in text
    assert document == {"deletes": {"records": 3, "bytes": None, "is_known": False}}


# ---- restores


@pytest.fixture
def restore(shell, admin, topic, tmp_path):
    """The command that brings back the topic, which was deleted. A group of the same name had read 4 records."""
    admin.alter_offsets(topic, {TopicPartition(topic, 0): 4})
    shell("backup", "create", tmp_path, "--topics", topic)
    admin.delete_topic(topic)
    admin.create_topic(f"{topic}-other", 1)
    return "backup", "restore", tmp_path, "--topics", topic


@contextmanager
def member(bootstrap, admin, group):
    with blocking.Consumer(bootstrap, group=group, topics=[f"{group}-other"]) as consumer:
        wait_until(lambda: consumer.poll(timeout=0.05) or admin.describe_group(group, lag=False).members)
        yield


def offsets(admin, group):
    return {place.partition: one.offset for place, one in admin.group_offsets(group).items() if place.topic == group}


def test_a_restore_beside_a_running_group_changes_nothing(bootstrap, shell, admin, topic, restore):
    with member(bootstrap, admin, topic):
        for more in ((), ("--dry-run",)):
            assert f"group '{topic}' has members. Nothing was changed" in shell.refusal(*restore, *more)
        assert topic not in [one.name for one in admin.list_topics()]
        assert shell(*restore, "--skip-groups", "topic*")["groups"] == 0
    assert (kept(admin, topic)[0], offsets(admin, topic)) == (10, {})


def test_a_group_that_starts_meanwhile_fails_the_restore_until_it_is_repeated(
    bootstrap, shell, admin, topic, restore, monkeypatch
):
    with ExitStack() as members, monkeypatch.context() as patch:
        fill = RestoreJob._fill

        async def fill_and_join(*arguments):
            await fill(*arguments)
            await asyncio.to_thread(members.enter_context, member(bootstrap, admin, topic))

        patch.setattr(RestoreJob, "_fill", fill_and_join)
        assert f"the offsets of group '{topic}' are not restored" in shell.refusal(*restore)
    assert admin.describe_topic(topic).config.restoring
    wait_until(lambda: not admin.describe_group(topic, lag=False).members)
    assert shell(*restore, "--config", f"retention_ms={9 * DAY_MS}")["groups"] == 1
    config = admin.describe_topic(topic).config
    assert (config.restoring, config.retention_ms) == ("", 9 * DAY_MS)
    assert (kept(admin, topic)[0], offsets(admin, topic)) == (10, {0: 4})


def test_a_restore_that_does_not_look_at_groups_first_is_noticed(bootstrap, shell, admin, topic, restore):
    test = test_a_restore_beside_a_running_group_changes_nothing
    mutant = SourceMutant(test, RestoreJob, "_plan_groups", "if problems:", "if False:")
    mutant.check(bootstrap, shell, admin, topic, restore)

"""`topic trim`, `delete` and `alter` name who would lose something, and an open Admin sees topics as they are."""

import sys
import uuid

import grpc
import pytest
import typer

from penstock.cli.topics import readers
from penstock.client import TopicPartition, UnknownTopicError, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS, Jobs
from tests.cluster.queues.queueing import GIVE_UP
from tests.commands import Commands
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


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
def shell(capsys, bootstrap, monkeypatch):
    monkeypatch.setattr(readers, "TIMEOUT_SHARE", 2)  # a busy machine may stall
    return Commands(capsys, bootstrap)


@pytest.fixture
def jobs(bootstrap, admin):
    """Ten records. The queue has finished four, the group "slow" has read two, and the group "fast" all."""
    with grpc.insecure_channel(bootstrap) as channel:
        made = Jobs(bootstrap, channel).create(admin, 10)
        made.settle(made.take(4))
        for group, offset in (("slow", 2), ("fast", 10)):
            assert admin.alter_offsets(group, {TopicPartition(made.topic, 0): offset})[0].error is None
        yield made


def losses(shell, *words):
    affected = shell("topic", *words).get("affected", {"losses": [], "unknown": []})
    assert affected["unknown"] == []
    return [(one["name"], one["loses"], one["at_most"]) for one in affected["losses"]]


def test_a_trim_names_only_those_that_have_not_passed_it(shell, jobs):
    trim = ("trim", jobs.topic, "--before")
    assert losses(shell, *trim, 2, "--dry-run") == []
    assert losses(shell, *trim, 4, "--dry-run") == [("slow", "unread_records", 2)]
    assert losses(shell, *trim, 7, "--yes") == [("slow", "unread_records", 5), (jobs.queue, "unfinished_jobs", 3)]
    assert losses(shell, *trim, 7, "--yes") == []


def test_new_settings_name_those_whose_records_they_delete(shell, jobs):
    alter = ("alter", jobs.topic, "--dry-run", "--config")
    both = [("slow", "unread_records", 8), (jobs.queue, "unfinished_jobs", 6)]
    for setting in ("retention_ms=1", "retention_bytes=1", "cleanup_policy=compact"):
        assert losses(shell, *alter, setting) == both
    assert losses(shell, *alter, "finished_retention_ms=0") == both[:1]
    assert losses(shell, *alter, "retention_ms=86400000") == []


@pytest.fixture
def events(bootstrap, admin):
    """An event store whose three records a group has read."""
    name = admin.create_topic(f"events-{uuid.uuid4().hex}", config={"key_index": True}).name
    with blocking.KeyedTopic(bootstrap, name) as topic:
        topic.append(b"ada", [b"100", b"-70", b"5"], expected_offset=None)
    assert admin.alter_offsets(f"{name}-model", {TopicPartition(name, 0): 3})[0].error is None
    return name


def asks(shell, *words):
    result = shell.run(*words, code=None)
    return result.code != 0 and "--yes" in result.err


def test_an_event_store_loses_no_record_without_yes_whoever_has_read_it(shell, admin, events):
    before, alter = admin.describe_topic(events).config, ("topic", "alter", events, "--config")
    limits = ("cleanup_policy=compact", "retention_ms=1s", "retention_ms=365d", "retention_bytes=1")
    for setting in (*limits, "retention_bytes=1000000000", "finished_retention_ms=0"):
        assert asks(shell, *alter, setting)
        assert asks(shell, *alter, setting, "--config", "key_index=false")
    assert asks(shell, "topic", "trim", events, "--before", 1)
    assert asks(shell, "topic", "delete", events)
    assert admin.describe_topic(events).config == before
    assert "may get a wrong state" in shell.run(*alter, "retention_ms=365d", "--yes").err
    for setting in ("retention_ms=400d", "max_batch_bytes=100000"):
        shell.run(*alter, setting)


def test_an_empty_topic_with_an_index_becomes_a_table_without_yes(shell, admin):
    name = admin.create_topic(f"table-{uuid.uuid4().hex}", config={"key_index": True}).name
    shell.run("topic", "alter", name, "--config", "cleanup_policy=compact")
    assert admin.describe_topic(name).config.cleanup_policy == "compact"


def test_neither_a_copy_nor_a_restore_compacts_an_event_store_without_yes(shell, admin, events, tmp_path):
    admin.create_topic(f"{events}-copy", config={"cleanup_policy": "compact"})
    assert asks(shell, "topic", "copy", events, f"{events}-copy")
    shell.run("backup", "create", tmp_path / "backups", "--topics", events)
    restore = ("backup", "restore", tmp_path / "backups", "--rename", f"{events}={events}-restored", "--config")
    for setting in ("cleanup_policy=compact", "retention_ms=7d"):
        assert asks(shell, *restore, setting)
    assert f"{events}-restored" not in [topic.name for topic in admin.list_topics()]
    shell.run(*restore, "max_batch_bytes=100000", "--dry-run")
    shell.run(*restore, "cleanup_policy=compact", "--yes")


def test_dead_letters_need_both_topics(shell, jobs):
    jobs.settle(jobs.take(2), GIVE_UP)
    jobs.until(given_up=2, dying=0)
    assert losses(shell, "trim", jobs.topic, "--before", 6, "--dry-run") == [("slow", "unread_records", 4)]
    assert (jobs.queue, "retries", 2) in losses(shell, "delete", jobs.topic, "--dry-run")
    assert jobs.queue in shell.refusal("topic", "alter", jobs.dead, "--config", "cleanup_policy=compact", "--dry-run")
    delete = ("delete", jobs.dead, "--yes", "--if-exists")
    assert losses(shell, *delete) == [(jobs.queue, "dead_letter_topic", None), (jobs.queue, "dead_letters", 2)]
    assert losses(shell, *delete) == []


def test_a_deletion_names_them_before_its_question(shell, jobs, monkeypatch):
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", lambda question, **_: sys.stderr.write(f"{question}\n"))
    assert shell.run("topic", "delete", jobs.topic).err.splitlines()[:4] == [
        f"group 'fast' would lose its offsets in topic {jobs.topic}",
        f"group 'slow' would lose up to 8 record(s) of topic {jobs.topic} that it has not read",
        f"queue '{jobs.queue}' would lose up to 6 unfinished job(s) of topic {jobs.topic}",
        f"Delete {jobs.topic} with all records?",
    ]


def test_a_trim_spares_a_topic_that_was_created_anew_during_its_question(shell, admin, jobs, monkeypatch):
    def recreate(*_, **__):
        admin.delete_topic(jobs.topic)
        admin.create_topic(jobs.topic)
        jobs.send(10)

    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", recreate)
    assert "deleted meanwhile" in shell.refusal("topic", "trim", jobs.topic, "--everything")
    assert admin.list_offsets(jobs.topic, "earliest")[0].offset == 0


def test_an_open_admin_sees_added_partitions_and_new_and_deleted_topics(shell, admin, jobs):
    assert len(admin.list_offsets(jobs.topic)) == 1
    admin.add_partitions(jobs.topic, 2)
    jobs.send(3, partition=1)
    assert [one.log_start_offset for one in admin.trim_topic(jobs.topic, "everything")] == [10, 3]
    shell("topic", "delete", jobs.topic, "--yes")
    shell("topic", "create", jobs.topic, "--partitions", 3)
    assert [one.offset for one in admin.list_offsets(jobs.topic)] == [0, 0, 0]
    admin.delete_topic(jobs.topic)
    with pytest.raises(UnknownTopicError):
        admin.list_offsets(jobs.topic)

"""`topic trim`, `delete` and `alter` name who would lose something, and an open Admin sees topics as they are."""

import sys

import grpc
import pytest
import typer

from penstock.client import TopicPartition, UnknownTopicError, blocking
from penstock.client.cli.topics import readers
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

"""The priorities of a queue in the command line, the Python client and backups, on a real node."""

from dataclasses import replace

import grpc
import pytest

from penstock.client import InvalidRequestError, blocking
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS, Jobs
from tests.commands import Commands

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster):
    return start_cluster(1, **FEW_PARTITIONS, **CALM)


@pytest.fixture
def admin(cluster):
    with blocking.Admin(cluster.bootstrap) as opened:
        yield opened


@pytest.fixture
def shell(capsys, cluster):
    return Commands(capsys, cluster.bootstrap)


@pytest.fixture
def jobs(cluster, admin):
    """A queue with three jobs, and a topic `urgent` with two that it does not read yet."""
    with grpc.insecure_channel(cluster.bootstrap) as channel:
        made = Jobs(cluster.bootstrap, channel).create(admin, 3)
        made.urgent = f"{made.queue}-urgent"
        admin.create_topic(made.urgent, 2)
        with blocking.Producer(made.bootstrap) as producer:
            for partition in range(2):
                producer.send(made.urgent, b"now", partition=partition)
        yield made


def test_describe_shows_the_backlog_of_each_priority_and_nothing_new_without_any(shell, jobs):
    def texts():
        return "".join(shell.run("queue", "describe", jobs.queue, "--format", form).out for form in ("json", "table"))

    assert "priorit" not in texts().lower()
    words = "--priority", f"{jobs.urgent}=10", "--lower-priority-percent", 5, "--include-priority-topics"
    _, out, err = shell.run("queue", "alter", jobs.queue, *words)
    assert out.endswith(f"priorities {jobs.urgent}=10, 5% for lower priorities, includes priority topics\n")
    assert "warning" not in err
    jobs.until(waiting=5)
    backlogs = shell("queue", "describe", jobs.queue)["queues"][0]["priorities"]
    assert [(one["priority"], one["topics"], one["waiting"]) for one in backlogs] == [
        (10, [jobs.urgent], 2),
        (0, [jobs.topic], 3),
    ]
    assert ["10", jobs.urgent, "2"] in [line.split()[:3] for line in texts().splitlines()]
    assert shell("queue", "alter", jobs.queue, "--lease", "1m")["settings"]["priorities"] == {jobs.urgent: 10}
    words = "--priority", f"{jobs.urgent}=0", "--lower-priority-percent", 0, "--no-include-priority-topics"
    shell("queue", "alter", jobs.queue, *words)
    assert "priorit" not in texts().lower()


@pytest.mark.parametrize("words", [("alter",), ("alter", "--dry-run"), ("create",), ("create", "--dry-run")])
def test_a_priority_without_effect_gets_a_warning(shell, jobs, words):
    target = [jobs.queue] if words[0] == "alter" else [f"{jobs.queue}-new", "--topic", jobs.topic]
    options = [f"--priority={topic}=1" for topic in (jobs.topic, jobs.urgent, "typo")]
    _, unread, missing = shell.run("queue", *words, *target, *options).err.splitlines()
    assert f"does not read topic {jobs.urgent} yet" in unread
    assert "topic typo has a priority, but does not exist" in missing


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_the_warning_says_if_jobs_are_skipped_until_a_worker_names_the_topic(shell, jobs, start):
    options = [f"--priority={topic}=1" for topic in (jobs.topic, jobs.urgent, "later")]
    warnings = shell.run("queue", "alter", jobs.queue, "--start", start, *options).err.splitlines()[1:]
    assert ["are skipped" in one for one in warnings] == [start == "latest"] * 2


@pytest.mark.parametrize("option", ["--priority={}=0", "--no-include-priority-topics"])
def test_jobs_that_are_no_longer_included_get_a_warning(admin, shell, jobs, option):
    def warnings(*words):
        return shell.run("queue", "alter", jobs.queue, *words).err.splitlines()[1:]

    admin.alter_queue(jobs.queue, priorities={jobs.urgent: 10, "later": 1}, include_priority_topics=True)
    jobs.until(waiting=5)
    assert not warnings("--priority=later=0")
    for words in (["--dry-run"], []):
        (warning,) = warnings(option.format(jobs.urgent), *words)
        assert f"topic {jobs.urgent} has 2 unfinished jobs" in warning
    assert not warnings(option.format(jobs.urgent))


@pytest.mark.parametrize("words", ["a", "a=", "a=1.5", "a=1001", "=1", "a/b=1", "a=1 --priority a=2"])
def test_a_bad_priority_is_a_usage_error(shell, words):
    assert "--priority" in shell.run("queue", "alter", "any", "--priority", *words.split(), code=2).err


@pytest.mark.parametrize(
    "settings",
    [
        *({"priorities": one} for one in (["a"], "a=1", {1: 1}, {"a": "1"}, {"a": True}, {"a": -1001}, {"": 1})),
        {"include_priority_topics": "no"},
        {"lower_priority_percent": 51},
    ],
)
def test_the_client_refuses_bad_settings(admin, settings):
    with pytest.raises(InvalidRequestError, match="priorit"):
        admin.alter_queue("any", **settings)


@pytest.fixture
def saved(admin, shell, jobs, tmp_path):
    """The settings of a queue with priorities, which is deleted with its topics after a backup."""
    priorities = {jobs.urgent: 10, "later": -1}
    settings = admin.alter_queue(
        jobs.queue, priorities=priorities, lower_priority_percent=5, include_priority_topics=True
    )
    shell("backup", "create", tmp_path, "--topics", f"{jobs.queue}-*")
    admin.delete_queue(jobs.queue)
    for topic in (jobs.topic, jobs.urgent, jobs.dead):
        admin.delete_topic(topic)
    return settings


def test_a_restore_brings_the_priorities_under_the_new_names(admin, shell, jobs, saved, tmp_path):
    renamed = f"{jobs.urgent}-new"
    words = "--topics", f"{jobs.queue}-*", "--rename", f"{jobs.urgent}={renamed}"
    assert "comes back without" not in shell.run("backup", "restore", tmp_path, *words).output
    assert admin.describe_queue(jobs.queue).summary.settings == replace(saved, priorities={renamed: 10, "later": -1})
    assert sorted(job.topic for job in jobs.take(5)) == [jobs.topic] * 3 + [renamed] * 2


def test_a_restore_gives_no_priority_to_a_live_topic_that_it_would_include(admin, shell, jobs, saved, tmp_path):
    admin.create_topic(jobs.urgent, 1)
    with blocking.Producer(jobs.bootstrap) as producer:
        producer.send(jobs.urgent, b"live")
    text = shell.run("backup", "restore", tmp_path, "--topics", jobs.topic, "--topics", jobs.dead).output
    assert admin.describe_queue(jobs.queue).summary.settings == replace(saved, priorities={"later": -1})
    assert f"gives no priority to {jobs.urgent}" in text
    assert [job.topic for job in jobs.take(3)] == [jobs.topic] * 3

"""The topics with a priority that a queue gives to workers which have not named them, on a node with access control."""

import copy
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.client import blocking
from penstock.protocol.limits import MAX_QUEUE_TOPICS
from penstock.v1 import queue_service_pb2 as pb
from tests.access.test_queues import node, site
from tests.cluster.queues.queueing import PATIENCE_S, seconds
from tests.waiting import wait_until

__all__ = ["node", "site"]
pytestmark = pytest.mark.long


def filled(site, suffix, count=2, config=None):
    """Create a topic with jobs, and return its name."""
    name = f"{site.queue}-{suffix}"
    site.admin.create_topic(name, 1, config=config)
    send(site, name, count)
    return name


def send(site, topic, count):
    with blocking.Producer(site.jobs.bootstrap) as producer:
        for _ in range(count):
            producer.send(topic, b"job")


def let_read(site, user, topic):
    site.shell("acl", "add", user, "--read", f"topic:{topic}")


def drain(site, count):
    """Take and settle so many jobs as the worker, see that it gets no more, and return their topics."""
    jobs = site.worker.take(count)
    assert not site.worker.call("Take", topics=[site.topic], wait=seconds(0)).jobs
    site.worker.settle(jobs)
    return sorted(job.topic for job in jobs)


def topics_of(site):
    return list(site.admin.describe_queue(site.queue).summary.topics)


def test_a_worker_gets_the_topics_that_it_may_read_and_no_other_fails_its_call(site, node):
    urgent, secret = filled(site, "urgent"), filled(site, "secret")
    priorities = {urgent: 5, secret: 9, "missing": 3, "__queues": 1}
    site.admin.create_queue(site.queue, priorities=priorities)
    site.grant_worker()
    let_read(site, site.mailer, urgent)
    let_read(site, site.mailer, "__queues")
    assert drain(site, 6) == [site.topic] * 6
    assert topics_of(site) == [site.topic]
    site.admin.alter_queue(site.queue, include_priority_topics=True)
    assert drain(site, 2) == [urgent] * 2
    site.admin.delete_topic(urgent)
    assert drain(site, 0) == []
    lines = (node.data_dir(1) / "audit.log").read_text().splitlines()
    assert not [line for line in lines if site.mailer in line and "refusal" in line]


@pytest.mark.parametrize("last", ["setting", "topic", "right"])
def test_a_waiting_call_on_a_stream_gets_a_topic_as_soon_as_it_is_included(site, last):
    urgent = f"{site.queue}-urgent"
    steps = {
        "setting": lambda: site.admin.alter_queue(site.queue, priorities={urgent: 1}, include_priority_topics=True),
        "topic": lambda: filled(site, "urgent"),
        "right": lambda: let_read(site, site.mailer, urgent),
    }
    site.grant_worker()
    drain(site, 6)
    for step in steps.keys() - {last}:
        steps[step]()
    request = pb.TakeRequest(queue=site.queue, topics=[site.topic], worker="waiting", wait=seconds(45))
    stream = site.stub.Work(iter([request]), timeout=PATIENCE_S, metadata=[site.header])
    wait_until(lambda: site.admin.describe_queue(site.queue).workers, lambda all_: "waiting" in str(all_))
    steps[last]()
    assert [(job.topic, job.offset) for job in next(stream).jobs] == [(urgent, 0)]


def test_a_waiting_call_that_loses_a_right_goes_on_without_that_topic(site):
    urgent = filled(site, "urgent", 0)
    site.admin.create_queue(site.queue, priorities={urgent: 1}, include_priority_topics=True)
    site.grant_worker()
    let_read(site, site.mailer, urgent)
    drain(site, 6)
    with ThreadPoolExecutor() as pool:
        call = pool.submit(site.worker.call, "Take", topics=[site.topic], worker="waiting", wait=seconds(45))
        wait_until(lambda: site.admin.describe_queue(site.queue).workers, lambda all_: "waiting" in str(all_))
        site.shell("acl", "remove", site.mailer, "--read", f"topic:{urgent}", "--yes")
        send(site, urgent, 1)
        site.jobs.send(1)
        assert [job.topic for job in call.result().jobs] == [site.topic]


def test_a_queue_begins_in_the_included_topics_that_whoever_sets_them_may_read(site):
    urgent, secret = filled(site, "urgent"), filled(site, "secret")
    site.admin.create_queue(site.queue, [site.topic])
    site.grant_operator()
    let_read(site, site.olga, urgent)
    settings = pb.QueueSettings(priorities={urgent: 1, secret: 2}, include_priority_topics=True)
    olga = ("authorization", f"Bearer {site.as_olga[1].read_text()}")
    site.stub.AlterQueue(pb.AlterQueueRequest(queue=site.queue, settings=settings), timeout=PATIENCE_S, metadata=[olga])
    assert topics_of(site) == [site.topic, urgent]
    site.jobs.until(waiting=8)


def test_a_queue_begins_in_a_new_topic_if_its_creator_could_take_its_jobs(site):
    first, second = f"{site.queue}-first", f"{site.queue}-second"
    site.admin.create_queue(site.queue, priorities={first: 1, second: 2}, include_priority_topics=True, start="latest")
    site.shell("acl", "add", site.olga, "--all", f"topic:{site.queue}-*")
    site.shell("topic", "create", first, *site.as_olga)
    site.shell("acl", "add", site.olga, "--read", f"queue:{site.queue}")
    site.shell("topic", "create", second, *site.as_olga)
    assert topics_of(site) == [second]
    send(site, second, 2)
    site.jobs.until(waiting=2)


def test_priorities_are_shown_only_for_the_topics_that_a_user_may_describe_and_others_stay(site):
    site.admin.create_queue(site.queue, [site.topic], priorities={site.topic: 1, "secret": 2})
    site.grant_operator()
    site.shell("acl", "add", site.olga, "--describe", f"queue:{site.queue}")
    assert site.operate("alter", "--priority", "hers=3")["settings"]["priorities"] == {site.topic: 1, "hers": 3}
    assert site.operate("describe")["queues"][0]["settings"]["priorities"] == {site.topic: 1}
    assert site.shell("queue", "list", *site.as_olga)["queues"][0]["settings"]["priorities"] == {site.topic: 1}
    site.shell("acl", "add", site.olga, "--describe", "cluster")  # as backups and mirrors have it
    assert site.operate("describe")["queues"][0]["settings"]["priorities"] == {site.topic: 1, "hers": 3, "secret": 2}


def test_the_audit_log_has_the_changed_priorities_up_to_a_limit(site, node):
    def last_change():
        lines = map(json.loads, (node.data_dir(1) / "audit.log").read_text().splitlines())
        return [line for line in lines if line["event"] == "change"][-1]["settings"]

    site.admin.create_queue(site.queue)
    site.admin.alter_queue(site.queue, priorities={f"t{number}": 1 for number in range(1000)})
    assert last_change()[100:] == [{"name": "more_priorities", "new": 900}]
    site.admin.alter_queue(site.queue, priorities={"t7": 0})
    assert last_change() == [{"name": "priority", "topic": "t7", "old": 1, "new": 0}]


def test_finished_retention_keeps_the_jobs_of_an_included_topic_before_any_worker_has_come(site):
    urgent = filled(site, "urgent", 3, {"finished_retention_ms": 0})
    site.admin.create_queue(site.queue, priorities={urgent: 1}, include_priority_topics=True)
    other = copy.copy(site.jobs)
    other.queue, other.topic = f"{site.queue}-other", urgent
    other.settle(other.take(3))
    site.jobs.settle(site.jobs.call("Take", topics=[urgent], wait=seconds(45)).jobs)
    wait_until(lambda: site.admin.list_offsets(urgent, "earliest"), lambda starts: starts[0].offset == 1)
    assert site.admin.purge_queue(site.queue).purged == 2


@pytest.mark.nightly
def test_a_topic_beyond_the_limits_of_the_queue_is_left_out(site):
    first, second = filled(site, "first"), filled(site, "second")
    site.admin.create_queue(site.queue, [site.topic])
    for number in range(MAX_QUEUE_TOPICS - 2):  # a deleted topic keeps its place
        site.admin.create_topic(name := f"{site.queue}-{number}", 1)
        site.admin.reset_queue(site.queue, "earliest", topics=[name])
        site.admin.delete_topic(name)
    site.admin.alter_queue(site.queue, priorities={first: 2, "late": 1}, include_priority_topics=True)
    site.admin.alter_queue(site.queue, priorities={second: 1})
    site.admin.create_topic("late", 1)
    site.grant_worker()
    let_read(site, site.mailer, "*")
    assert drain(site, 8) == [first] * 2 + [site.topic] * 6

"""The topics with a priority that a queue gives to workers which have not named them, on a node with access control."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.client import blocking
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

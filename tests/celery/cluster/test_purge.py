"""While a queue has workers, tasks that are not due are neither counted nor purged."""

import logging
from datetime import timedelta

import pytest
from kombu import Queue

from penstock.client import blocking, not_before
from tests.celery.cluster.messaging import Messaging
from tests.waiting import wait_until

pytestmark = pytest.mark.long


def with_busy_worker(kombu: Messaging) -> Queue:
    """Return a queue whose only worker holds a task, and takes no other."""
    kombu.send("running")
    queue = Queue("jobs", max_priority=5)(kombu.sender.default_channel)
    queue.declare()
    wait_until(queue.get)
    return queue


def await_count(queue: Queue, count: int) -> None:
    wait_until(lambda: queue.queue_declare(passive=True).message_count, lambda found: found == count)


def test_a_purge_beside_a_worker_leaves_what_is_not_due(kombu: Messaging) -> None:
    queue = with_busy_worker(kombu)
    for priority in (0, 5):
        kombu.send("later", delay_s=3600, priority=priority)
        kombu.send("due", delay_s=-1, priority=priority)
        kombu.send("plain", priority=priority)
        kombu.send("later", delay_s=3600, priority=priority)
    kombu.await_counts(waiting=8)
    await_count(queue, 4)
    assert queue.purge() == 4
    kombu.await_counts(waiting=4)
    await_count(queue, 0)
    queue.delete(if_empty=True)
    assert queue.purge() == 0
    kombu.await_counts(waiting=4)
    queue.delete()
    kombu.await_counts(waiting=0)


def test_a_task_that_the_queue_has_held_until_it_was_due_is_purged(kombu: Messaging) -> None:
    queue, topic = with_busy_worker(kombu), f"{kombu.prefix}.delayed.jobs"
    kombu.send("hastened", "later", delay_s=3600)
    kombu.admin.change_jobs(f"{kombu.prefix}.jobs", "retry", [(topic, 0, 0)])
    kombu.await_counts(waiting=2)
    await_count(queue, 1)
    assert queue.purge() == 1
    kombu.await_counts(waiting=1)


def test_without_workers_all_are_counted_and_purged(kombu: Messaging) -> None:
    queue = Queue("jobs", max_priority=5)(kombu.sender.default_channel)
    queue.declare()
    kombu.send("later", delay_s=3600, priority=3)
    kombu.send("plain", priority=5)
    await_count(queue, 2)
    assert queue.purge() == 2


@pytest.mark.nightly
@pytest.mark.parametrize(("due_every", "purged"), [(1, 100_000), (5, 20_000), (50, None)])
def test_a_purge_works_with_more_delayed_tasks_than_the_queue_opens(
    kombu: Messaging, due_every: int, purged: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    queue, total = with_busy_worker(kombu), 100_000
    with blocking.Producer(kombu.cluster.bootstrap) as producer:
        for index in range(total):
            delay = not_before(timedelta(hours=1 if index % due_every else -1))
            producer.send(f"{kombu.prefix}.delayed.jobs", b"x" * 500, headers=[delay])
    kombu.await_counts(waiting=total)
    await_count(queue, total // due_every)
    dropped = queue.purge()
    left = [line.args[0] for line in caplog.records if line.levelno == logging.WARNING and "not purged" in line.msg]
    assert (dropped + sum(left), bool(left)) == (total // due_every, purged is None)
    kombu.await_counts(waiting=total - dropped)

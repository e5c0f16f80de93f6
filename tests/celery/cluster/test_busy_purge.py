"""A purge spares what is not due beside a worker that asks the queue for nothing, and in doubt."""

from collections.abc import Callable

import pytest
from kombu import Queue

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.messaging import Messaging, open_messaging
from tests.waiting import wait_until

pytestmark = pytest.mark.long


def mail_beside_a_full_worker(kombu: Messaging, *, consumes_mail: bool) -> Queue:
    """Return a queue with a task that is due and one that is not. The only worker has never asked it for tasks."""
    kombu.send("long", queue="reports")
    inbox = kombu.inbox("reports", prefetch=1)
    inbox.receive(1)
    mail = Queue("mail")(kombu.sender.default_channel)
    mail.declare()
    kombu.send("later", queue="mail", delay_s=3600)
    kombu.send("now", queue="mail")
    kombu.await_counts("mail", waiting=2)
    if consumes_mail:
        inbox.consumer.add_queue(Queue("mail"))
        inbox.consumer.consume()
    return mail


def count_and_purge(queue: Queue) -> tuple[int, int]:
    return queue.queue_declare(passive=True).message_count, queue.purge()


def test_a_full_worker_counts_at_each_of_its_queues(kombu: Messaging, caplog: pytest.LogCaptureFixture) -> None:
    mail = mail_beside_a_full_worker(kombu, consumes_mail=True)
    wait_until(lambda: kombu.admin.describe_queue(f"{kombu.prefix}.mail").summary.workers == 1)
    assert count_and_purge(mail) == (1, 1)
    assert "1 tasks that are not due stay" in caplog.text


def test_a_worker_of_a_queue_that_is_not_kombus_spares_nothing(kombu: Messaging) -> None:
    name, bootstrap = f"{kombu.prefix}.orders", kombu.cluster.bootstrap
    kombu.admin.create_topic(name, 1)
    with blocking.Producer(bootstrap) as producer, blocking.Consumer(bootstrap, queue=name, topics=[name]) as worker:
        producer.send_and_wait(name, b"order")
        wait_until(lambda: worker.poll_jobs(1, 1))
        assert count_and_purge(mail_beside_a_full_worker(kombu, consumes_mail=False)) == (2, 2)


def test_a_worker_of_other_queues_spares_nothing(kombu: Messaging) -> None:
    assert count_and_purge(mail_beside_a_full_worker(kombu, consumes_mail=False)) == (2, 2)


@pytest.mark.nightly
def test_a_new_coordinator_spares_until_it_knows_its_workers(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster(1)
    with open_messaging(cluster) as kombu:
        kombu.send("later", delay_s=3600)
        queue = Queue("jobs")(kombu.sender.default_channel)
        cluster.kill(1)
        cluster.start()
        cluster.wait_serving()
        assert queue.purge() == 0
        wait_until(lambda: kombu.admin.describe_queue(f"{kombu.prefix}.jobs").knows_workers)
        assert queue.purge() == 1

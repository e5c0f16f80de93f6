"""The queue with priorities in a release's cluster (see contents.py)."""

from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from penstock.client import blocking
from tests.released.calls import POLL_S
from tests.waiting import wait_until

QUEUE, ORDINARY, URGENT, BULK = "mailing", "mails", "resets", "newsletters"
TOPICS = (ORDINARY, URGENT, BULK)
SETTINGS: dict[str, Any] = {
    "priorities": {URGENT: 10, BULK: -1},
    "lower_priority_percent": 5,
    "include_priority_topics": True,
}


def fill(bootstrap: str, admin: blocking.Admin) -> None:
    """Leave a job of each priority."""
    with blocking.Producer(bootstrap) as producer:
        for topic in TOPICS:
            admin.create_topic(topic, 1, 3)
            producer.send(topic, b"job")
    admin.create_queue(QUEUE, [ORDINARY], **SETTINGS)


def describe(admin: blocking.Admin) -> Iterator[tuple[str, Any]]:
    """Give the settings of each queue that has priorities, as Celery's have too."""
    for queue in (each for each in admin.list_queues() if each.settings.priorities):
        yield from ((f"queue {queue.name} {name}", value) for name, value in asdict(queue.settings).items())


def check_that_a_worker_gets_every_priority(bootstrap: str) -> None:
    """The worker names only the ordinary topic."""
    topics = []

    def taken() -> list[str]:
        topics.extend(job.topic for job in worker.poll(timeout=POLL_S))
        return sorted(topics)

    with blocking.Consumer(bootstrap, queue=QUEUE, topics=[ORDINARY]) as worker:
        wait_until(taken, lambda found: found == sorted(TOPICS), what="a job of each topic has come")

"""Tasks go by the priorities that their program has configured, and none is stranded."""

from typing import Any

import pytest
from kombu import Connection, Queue

from tests.cluster.celery.messaging import Messaging
from tests.waiting import wait_until

STEPS = {"priority_steps": list(range(10)), "sep": ":"}


def send(connection: Connection, *priorities: object, queue: Queue | None = None) -> None:
    """Send a task for each priority, which is also its body."""
    for priority in priorities:
        headers, declared = {"task": "work", "id": str(priority)}, [] if queue is None else [queue]
        connection.Producer().publish([priority], "jobs", headers=headers, priority=priority, declare=declared)


def taken(kombu: Messaging, count: int) -> list[Any]:
    """Take so many tasks one by one, as a worker that knows nothing of priorities."""
    kombu.await_counts(waiting=count)
    queue = Queue("jobs")(kombu.sender.default_channel)
    return [wait_until(lambda: queue.get(no_ack=True)).payload[0] for _ in range(count)]


@pytest.mark.parametrize(
    ("options", "max_priority", "expected"),
    [
        (STEPS, None, [None, 1, 4, "5", 99, 9]),
        ({"queue_order_strategy": "priority"}, None, [1, None, "5", 4, 99, 9]),
        ({}, 5, [99, "5", 9, 4, 1, None]),
    ],
    ids=["steps", "strategy", "max_priority"],
)
def test_tasks_that_wait_for_the_first_worker_are_ordered(
    kombu: Messaging, options: dict[str, Any], max_priority: int | None, expected: list[Any]
) -> None:
    send(kombu.connect(**options), 99, "5", 1, 9, None, 4, queue=Queue("jobs", max_priority=max_priority))
    assert taken(kombu, 6) == expected

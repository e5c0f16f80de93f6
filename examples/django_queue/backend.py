"""Enqueues tasks. Each of Django's queues is a topic, a queue of the same name, and a dead-letter topic.

It stores no results and has no priorities, and Django refuses to ask it for either.
"""

import functools
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from django.tasks import Task, TaskResult, signals
from django.tasks.backends.base import BaseTaskBackend

from penstock.client import QueueExistsError, TopicExistsError, blocking, not_before

from . import messages

FINISHED_RETENTION_MS = 3_600_000


class PenstockBackend(BaseTaskBackend):  # type: ignore[misc]  # Django has no types
    """A backend of Django's tasks."""

    supports_defer = True
    supports_async_task = True

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Return when the task is on disk. Raises PenstockError; after OutcomeUnknownError, the task may still run."""
        self.validate_task(task)
        call = messages.new_call(task, args, kwargs)
        headers = [not_before(task.run_after.astimezone())] if task.run_after else []
        producer = _producer(self.options["BOOTSTRAP"])
        producer.send_and_wait(self.declare(task.queue_name), messages.encode(call), headers=headers)
        signals.task_enqueued.send(type(self), task_result=call)
        return call

    def declare(self, queue: str) -> str:
        """Create what one of Django's queues needs, unless it exists, and return the name of its topic and queue."""
        name: str = self.options.get("PREFIX", "tasks.") + queue
        _create(self.options["BOOTSTRAP"], name)
        return name


@functools.cache
def _producer(bootstrap: str) -> blocking.Producer:
    """Django makes a backend for each thread, but they share a producer. It connects again in a forked process."""
    producer = blocking.Producer(bootstrap, linger_ms=0)
    producer.open()
    return producer


@functools.cache
def _create(bootstrap: str, name: str) -> None:
    with blocking.Admin(bootstrap) as admin:
        with suppress(TopicExistsError):
            admin.create_topic(name, config={"finished_retention_ms": FINISHED_RETENTION_MS})
        with suppress(TopicExistsError):
            admin.create_topic(f"{name}-dead")
        with suppress(QueueExistsError):
            admin.create_queue(name, [name], dead_letter_topic=f"{name}-dead")

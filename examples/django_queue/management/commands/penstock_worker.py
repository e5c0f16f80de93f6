"""The worker. Django has no retries, so a task that raises an exception becomes a dead letter at once.

A job that cannot be read is retried first, since a worker with newer code may know its task.
"""

import signal
import uuid
from argparse import ArgumentParser
from typing import Any

from django.core.management import BaseCommand, CommandError
from django.db import close_old_connections
from django.tasks import task_backends

from penstock.client import Job, blocking

from ... import messages, running  # noqa: TID252 - the folder is copied, and may get any name


class Command(BaseCommand):  # type: ignore[misc]  # Django has no types
    """The command `penstock_worker`."""

    help = "Runs the tasks of one queue, until SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the options."""
        parser.add_argument("--backend", default="default", help="its name in TASKS")
        parser.add_argument("--queue", default="default")
        parser.add_argument("--concurrency", type=int, default=4, help="tasks that run at once, in threads")
        parser.add_argument("--timeout", type=int, default=3600, help="seconds that a task may take")

    def handle(self, *, backend: str, queue: str, concurrency: int, timeout: int, **_: Any) -> None:
        """Run tasks."""
        tasks, worker = task_backends[backend], uuid.uuid4().hex
        if tasks.queues and queue not in tasks.queues:
            raise CommandError(f"the QUEUES of the backend {backend} do not have {queue}")
        name, options = tasks.declare(queue), tasks.options

        def work(job: Job) -> None:
            call = messages.decode(job.value or b"", backend, queue)
            close_old_connections()
            try:
                running.run(call, worker, job.deliveries)
            finally:
                close_old_connections()
            if call.errors:
                consumer.give_up(job, reason=call.errors[-1].traceback.strip().splitlines()[-1])

        with blocking.Consumer(
            options["BOOTSTRAP"], queue=name, topics=[name], lease_ms=options.get("LEASE_MS"), client_id=worker
        ) as consumer:
            signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
            consumer.process(work, concurrency=concurrency, job_timeout_ms=timeout * 1000)

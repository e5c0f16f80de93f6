"""`penstock consume --queue`: takes jobs as a worker of a queue. Each is done when it was printed, and not before."""

import asyncio
import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from penstock.client import Admin, Consumer, Record, UnknownQueueError
from penstock.client.consumer.options import ConsumerOptions

POLL_JOBS = 100
"""Few, so that other workers get their share, and so that few are held while the output is slow."""
POLL_TIMEOUT_S = 0.5


@dataclass(frozen=True, slots=True)
class QueueConsumeJob:
    """The topics whose jobs are taken, and when to stop."""

    servers: str
    queue: str
    topics: tuple[str, ...]
    exit_at_end: bool
    """When no job waits any more, other than delayed ones."""
    max_records: int | None
    options: ConsumerOptions


async def work_off(job: QueueConsumeJob, write: Callable[[Sequence[Record]], None]) -> None:
    """Take jobs until done or cancelled. If writing fails, closing the consumer puts back what it was given."""
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    options: ConsumerOptions = {**job.options, "queue": job.queue, "topics": job.topics}
    admin = Admin(job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"])
    async with admin, Consumer(job.servers, **options) as consumer:
        left = job.max_records
        while left != 0:
            jobs = await consumer.poll(min(left or POLL_JOBS, POLL_JOBS), POLL_TIMEOUT_S)
            if jobs:
                write(jobs)
                consumer.done(jobs)
                await consumer.commit()
                left = None if left is None else left - len(jobs)
            elif job.exit_at_end and await _is_at_end(admin, job):
                return


async def _is_at_end(admin: Admin, job: QueueConsumeJob) -> bool:
    """Ask the queue: a poll is also empty while the queue is made, or its coordinator moves."""
    try:
        partitions = [one for one in (await admin.describe_queue(job.queue)).partitions if one.topic in job.topics]
    except UnknownQueueError:
        return False
    return {one.topic for one in partitions} == set(job.topics) and all(
        one.end_offset is not None and one.counts.waiting == one.counts.delayed for one in partitions
    )

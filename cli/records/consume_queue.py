"""`penstock consume --queue`: takes records as jobs of a queue, and acknowledges each as done after it is printed.

A queue leases each job to one worker, much like a Kafka share group. Printing is the handler of `Consumer.process`, so
it runs in a thread while the leases are extended. A job that is not printed is put back, and that delivery does not
count.
"""

import asyncio
import os
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from penstock.cli.common.output import say
from penstock.cli.records.consume_ends import await_shared, log_ends, report_blocked
from penstock.client import (
    Admin,
    Consumer,
    HandlerError,
    QueueDescription,
    QueuePartitionDescription,
    Record,
    Stop,
    TopicPartition,
    UnknownQueueError,
)
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.consumer.processing.options import MAX_TIMEOUT_MS
from penstock.client.tasks import end_tasks
from penstock.protocol.wording import counted

HELD_JOBS = 500
"""The most jobs that are held at once. It is reached only while the output is fast."""
LOOK_INTERVAL_S = 0.5
STILL_LOOKS = 5
"""With --exit-at-end, stop after this many idle checks in which all waiting jobs may be held up by delayed ones. The
queue's counts cannot prove that, but a ready job would have arrived by then."""


@dataclass(frozen=True, slots=True)
class QueueConsumeJob:
    """The topics whose jobs are taken, and when to stop."""

    servers: str
    queue: str
    topics: tuple[str, ...]
    exit_at_end: bool
    """Stop when no job waits any more, other than delayed ones and those that they hold up."""
    max_records: int | None
    options: ConsumerOptions
    transaction_wait_ms: int | None = None


async def work_off(job: QueueConsumeJob, write: Callable[[Sequence[Record]], None]) -> bool:
    """Take jobs until done or cancelled. Return whether it has got all that it was to. Raises what `write` raises."""
    task = cast("asyncio.Task[None]", asyncio.current_task())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    worker, printed = f"{socket.gethostname()[:64]}-consume-{os.getpid()}", 0
    options: ConsumerOptions = {**job.options, "queue": job.queue, "topics": job.topics, "client_id": worker}

    def handle(record: Record) -> None:
        nonlocal printed
        try:
            write([record])
        except BaseException:
            consumer.again(record, untouched=True)  # the output has failed, not the job
            raise
        printed += 1
        if printed == job.max_records:
            consumer.stop()

    async with Consumer(job.servers, **options) as consumer:
        watching = asyncio.create_task(_until_end(job, consumer, worker))
        watching.add_done_callback(lambda _: consumer.stop())
        try:
            await consumer.process(
                handle,
                concurrency=1,
                on_failure=Stop(),
                max_in_flight=min(job.max_records or HELD_JOBS, HELD_JOBS),
                job_timeout_ms=MAX_TIMEOUT_MS,
                stop_timeout_ms=MAX_TIMEOUT_MS,  # a job that is half printed stays with this worker
            )
        except HandlerError as error:
            raise error.failure.error from None
        finally:
            await end_tasks([cast("asyncio.Task[Any]", watching)])
        return watching.cancelled() or watching.result()


async def _until_end(job: QueueConsumeJob, consumer: Consumer, worker: str) -> bool:
    """Wait until the queue reports no jobs. Return whether neither a pause nor a transaction holds any back.

    An idle worker is no proof: the queue may be starting or moving.
    """
    if not job.exit_at_end:
        await asyncio.Event().wait()
    options, idle_checks, blocked = job.options, 0, None
    async with Admin(
        job.servers, timeout_ms=options["request_timeout_ms"], address_map=options["address_map"]
    ) as admin:
        while True:
            before = consumer.statistics()
            await asyncio.sleep(LOOK_INTERVAL_S)
            queue = None if before.in_flight or consumer.statistics() != before else await _described(admin, job)
            if queue is None or not _is_idle(worker, queue):
                idle_checks = 0
                continue
            unfinished = [one for one in queue.partitions if one.topic in job.topics and not _is_at_end(one)]
            if queue.summary.paused and (waiting := sum(one.counts.waiting - one.counts.delayed for one in unfinished)):
                say(f"penstock: queue {job.queue!r} is paused, and still has {counted(waiting, 'job')}")
                return False
            idle_checks = idle_checks + 1 if all(_may_be_held_up(one, queue) for one in unfinished) else 0
            if not unfinished or idle_checks >= STILL_LOOKS:
                if blocked is None:  # only once: a busy producer always has another transaction open
                    blocked = await await_shared(admin, consumer, job.topics, job.transaction_wait_ms)
                stable = await log_ends(admin, job.topics, "read_committed")
                if _knows_ends(queue, stable):
                    return not report_blocked([one for one, end in blocked.items() if stable.get(one, 0) < end])


async def _described(admin: Admin, job: QueueConsumeJob) -> QueueDescription | None:
    """Return the queue's description, or None until the queue has begun to read all the topics."""
    try:
        queue = await admin.describe_queue(job.queue)
    except UnknownQueueError:
        return None
    return queue if {one.topic for one in queue.partitions} >= set(job.topics) else None


def _knows_ends(queue: QueueDescription, ends: Mapping[TopicPartition, int]) -> bool:
    """Return whether the queue knows the leaders' current log ends. It counts jobs only up to the ends it knows."""
    known_ends = {(one.topic, one.partition): one.end_offset or 0 for one in queue.partitions}
    return all(known_ends.get(partition, 0) >= end for partition, end in ends.items())


def _is_idle(worker: str, queue: QueueDescription) -> bool:
    """Return whether a worker has asked for jobs and holds none."""
    return any(one.worker == worker and not one.leased for one in queue.workers)


def _is_at_end(partition: QueuePartitionDescription) -> bool:
    return partition.end_offset is not None and partition.counts.waiting == partition.counts.delayed


def _may_be_held_up(partition: QueuePartitionDescription, queue: QueueDescription) -> bool:
    """Return whether delayed jobs can be why the waiting ones do not come."""
    counts, summary = partition.counts, queue.summary
    if partition.end_offset is None or partition.error or summary.write_error or counts.leased:
        return False
    if summary.full:
        return summary.counts is not None and summary.counts.delayed > 0 and not summary.counts.leased
    is_behind_keys = summary.settings.ordered and counts.waiting == counts.open - counts.dying
    return counts.delayed > 0 and (partition.full or is_behind_keys)

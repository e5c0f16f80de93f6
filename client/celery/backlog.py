"""Counts and purges the tasks that wait in a queue. While it has workers, those that are not due are left out.

That is as with Redis, where the workers hold them. A queue knows a task's delay only once it has opened its job, so the
later records of a delayed topic are read here. In doubt, a queue counts as having workers.
"""

import time
from collections.abc import Iterator
from contextlib import suppress

from penstock.client import (
    JobOutcome,
    QueueDescription,
    QueueLimitError,
    QueuePartitionDescription,
    Record,
    TopicPartition,
    UnknownQueueError,
    UnknownTopicError,
)
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import LOG
from penstock.client.celery.names import priority_of
from penstock.protocol.due_times import due_ms_of
from penstock.protocol.limits import MAX_SETTLEMENTS

POLL_S = 0.1
STALL_S = 30.0
"""How long the reading of a topic may make no progress."""
REACH_RETRIES = 30
"""How often a queue is asked again to drop jobs that it has not reached in time. Each call opens more of them."""
_SPARED = (
    "%d tasks that are not due stay in queue %r, since it has workers, or may have had some in the last seconds. "
    "`penstock queue purge %s` drops them too"
)


def count(cluster: Cluster, queue: str, *, only_due: bool) -> int:
    """Return how many messages wait. With `only_due`, it is as many as `purge` would drop. It may be a second old."""
    described = _described(cluster, queue)
    waiting = 0 if described.summary.counts is None else described.summary.counts.waiting
    for one in _delayed(cluster, queue, described) if only_due and _spares(cluster, queue, described) else ():
        unread_due = sum(1 for _ in _unread_due(cluster, one, one.end_offset or 0))
        waiting -= one.counts.waiting - _open_due(one) - unread_due
    return waiting


def purge(cluster: Cluster, queue: str, *, only_due: bool) -> int:
    """Drop the messages that wait, and return their number. `only_due` spares the others if the queue has workers."""
    name = cluster.names.queue(queue)
    try:
        if not only_due or (described := _described_if_sparing(cluster, queue)) is None:
            return cluster.admin.purge_queue(name).purged
        delayed = _delayed(cluster, queue, described)
        ends, spared = cluster.admin.purge_queue(name, validate_only=True).below, {one.topic for one in delayed}
        purged = cluster.admin.purge_queue(name, below=[end for end in ends if end.topic not in spared]).purged
    except UnknownQueueError:
        return 0
    listed = cluster.admin.list_leases(name, all_open=True) if any(map(_open_due, delayed)) else []
    due = {(job.topic, job.partition, job.offset) for job in listed if job.topic in spared and job.state == "waiting"}
    end_of = {(end.topic, end.partition): end.offset for end in ends}
    for one in delayed:
        offsets = _unread_due(cluster, one, end_of.get((one.topic, one.partition), 0))
        due.update((one.topic, one.partition, offset) for offset in offsets)
    purged += _drop(cluster, name, sorted(due, key=lambda job: job[2]))
    if (left := sum(one.counts.waiting for one in delayed) - len(due)) > 0:
        LOG.warning(_SPARED, left, name, name)
    return purged


def _described_if_sparing(cluster: Cluster, queue: str) -> QueueDescription | None:
    """Describe a queue, unless a purge is to drop all its tasks."""
    described = _described(cluster, queue)
    return described if described.workers or not described.knows_workers else None


def _spares(cluster: Cluster, queue: str, described: QueueDescription) -> bool:
    return bool(described.workers) or (not described.knows_workers and _has_delayed(cluster, queue, described))


def _has_delayed(cluster: Cluster, queue: str, described: QueueDescription) -> bool:
    return any(one.counts.waiting or one.end_offset is None for one in _delayed(cluster, queue, described))


def _described(cluster: Cluster, queue: str) -> QueueDescription:
    described = cluster.describe(queue)
    if described.summary.error is not None:
        raise described.summary.error
    return described


def _delayed(cluster: Cluster, queue: str, described: QueueDescription) -> list[QueuePartitionDescription]:
    return [one for one in described.partitions if one.topic == cluster.names.delayed(queue, priority_of(one.topic))]


def _open_due(partition: QueuePartitionDescription) -> int:
    counts = partition.counts
    return counts.open - counts.leased - counts.dying - counts.delayed


def _unread_due(cluster: Cluster, described: QueuePartitionDescription, end: int) -> Iterator[int]:
    """Yield the offsets below `end` of the records that are due, and that the queue has not opened yet."""
    unread = described.counts.waiting - described.counts.delayed - _open_due(described)
    start = (described.start_offset or 0) if described.end_offset is None else described.end_offset - unread
    if start < end:
        now_ms = time.time_ns() // 1_000_000
        records = _records(cluster, TopicPartition(described.topic, described.partition), start, end)
        yield from (record.offset for record in records if due_ms_of(record.headers, record.timestamp_ms) <= now_ms)


def _records(cluster: Cluster, partition: TopicPartition, start: int, end: int) -> Iterator[Record[bytes, bytes]]:
    reader, until_s = cluster.consumer(), time.monotonic() + STALL_S
    try:
        with suppress(UnknownTopicError):  # its tasks are gone
            reader.assign({partition: start})
            while reader.position(partition) < end:
                if records := reader.poll(timeout=POLL_S):
                    yield from (record for record in records if record.offset < end)
                    until_s = time.monotonic() + STALL_S
                elif time.monotonic() >= until_s:
                    raise ConnectionError(f"topic {partition.topic!r} could not be read for {STALL_S:.0f} s")
    finally:
        reader.close()


def _drop(cluster: Cluster, name: str, jobs: list[tuple[str, int, int]]) -> int:
    """Drop jobs, whose offsets ascend. Only an open job can be dropped, and each one frees a slot for a later one."""
    dropped, unreached = 0, 0
    for first in range(0, len(jobs), MAX_SETTLEMENTS):
        left, changed = jobs[first : first + MAX_SETTLEMENTS], 1
        while left and changed:
            outcomes = _drop_some(cluster, name, left)
            left = [one.job[:3] for one in outcomes if one.state == "unread"]
            dropped += (changed := sum(one.changed for one in outcomes))
        unreached += len(left)
    if unreached:
        LOG.warning(
            "%d due tasks are not purged, since queue %r is full of delayed ones. Raise its limit with "
            "`penstock queue alter %s --max-open N`, and purge again",
            *(unreached, name, name),
        )
    return dropped


def _drop_some(cluster: Cluster, name: str, jobs: list[tuple[str, int, int]]) -> list[JobOutcome]:
    for _ in range(REACH_RETRIES):
        with suppress(QueueLimitError):
            return cluster.admin.change_jobs(name, "drop", jobs)
    return cluster.admin.change_jobs(name, "drop", jobs)

"""Finds a queue's holds: in each partition, the lowest offset that `finished_retention_ms` must keep for it (rule 82).

A queue needs the records of its unfinished jobs. Of its dead letters, it needs those that no retry has passed, and
those whose jobs are open again. The latter are kept from trims and retention too (rule 81).
Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable
from functools import partial

from penstock.internal.v1.queues_pb2 import QueueHolds, RecordHold
from penstock.node.coordinators.queue.administration import queue_info
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.operations import letter_partitions, move_retry_position
from penstock.node.coordinators.queue.partition import NO_EPOCH
from penstock.node.coordinators.queue.queue import Queue


async def find_holds(at: QueueCoordinator, request: QueueHolds, _: float) -> QueueHolds:
    """Return the queue's holds."""
    if request.HasField("deletion"):
        return await _ask(at, request, partial(_before_deletion, request))
    if not request.topic_ids:
        return await _ties_to_letters(at, at.core.view(queue_info(at, request.queue)))
    return await _ask(at, request, partial(_holds, request))


async def _ask[Answer](at: QueueCoordinator, request: QueueHolds, question: Callable[[Queue], Answer]) -> Answer:
    info = queue_info(at, request.queue)
    return await at.operate(info, question) if request.committed else question(at.core.view(info))


def _holds(request: QueueHolds, queue: Queue) -> QueueHolds:
    """Return the holds in those of the queue's topics and dead-letter topics that the request names."""
    response, topic_ids = QueueHolds(queue=request.queue), set(request.topic_ids)
    for one in (partition for topic_id in request.topic_ids for partition in queue.partitions.get(topic_id, ())):
        hold = response.holds.add(
            topic_id=one.topic_id, partition=one.index, offset=min(one.entries, default=one.cursor)
        )
        hold.last_epoch, hold.cause = one.cursor_epoch, "has not finished the job there"
    letters = letter_partitions(queue.context.coordinator.image, queue.info, queue.topics)
    needed = {dlq: queue.retried.get(dlq, 0) for dlq in letters}
    for topic_id, index, offset in queue.context.by_letter:
        needed[topic_id, index] = min(offset, needed.get((topic_id, index), offset))
    for (topic_id, index), offset in needed.items():
        if topic_id in topic_ids:
            cause = "may still retry the dead letter there"
            response.holds.add(topic_id=topic_id, partition=index, offset=offset, last_epoch=NO_EPOCH, cause=cause)
    return response


def _before_deletion(request: QueueHolds, queue: Queue) -> QueueHolds:
    """Return the first of the letters to be deleted that an open job needs. In a step, retire them all."""
    dlq, end = (request.deletion.topic_id, request.deletion.partition), request.deletion.offset
    if request.committed and end > queue.retried.get(dlq, 0):
        move_retry_position(queue, dlq, end)
    first = min((letter.offset for letter in queue.context.by_letter if letter[:2] == dlq), default=end)
    holds = [RecordHold(topic_id=dlq[0], partition=dlq[1], offset=first)] if first < end else []
    return QueueHolds(queue=request.queue, holds=holds)


async def _ties_to_letters(at: QueueCoordinator, queue: Queue) -> QueueHolds:
    """Return what the queue would lose with its dead-letter topics. One that is deleted has nothing."""
    await at.letter_counter.count(queue)
    letters = queue.letter_counts.by_partition.total()
    return QueueHolds(queue=queue.info.name, jobs_in_letters=_jobs_in_letters(queue), letters=letters)


def _jobs_in_letters(queue: Queue) -> int:
    """Count the jobs that may have nothing but their letters. One that is given up again needs a topic that works."""
    topics = queue.context.coordinator.image.topics
    compacted = {topic_id for topic_id in queue.partitions if topic_id in topics and topics[topic_id].config.compacts}
    return sum(
        entry.partition.letter_to_read(entry) is not None or entry.partition.topic_id in compacted
        for letter, entry in queue.context.by_letter.items()
        if entry.letter_batch is None and letter.topic_id in topics
    )

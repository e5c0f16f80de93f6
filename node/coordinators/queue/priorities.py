"""The order in which a queue's priorities give jobs. Pure."""

from collections import deque
from collections.abc import Iterable

from penstock.node.coordinators.queue.partition import QueueContext, QueuePartition


def by_priority(queue: QueueContext, partitions: Iterable[QueuePartition]) -> list[deque[QueuePartition]]:
    """Group partitions by the priority of their topics, the highest first."""
    priorities, topics = queue.info.priorities, queue.coordinator.image.topics
    if not priorities:
        return [deque(partitions)]
    levels: dict[int, deque[QueuePartition]] = {}
    for partition in partitions:
        levels.setdefault(priorities.get(topics[partition.topic_id].name, 0), deque()).append(partition)
    return [levels[priority] for priority in sorted(levels, reverse=True)]

"""Completes the description of a queue with what follows from the parts that its caller may see. Pure."""

from collections.abc import Sequence

from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.v1 import queue_service_pb2 as pb

_SUMMED = [field.name for field in pb.QueueCounts.DESCRIPTOR.fields if field.name != "oldest_age"]


def dead_letter_topics(summary: pb.QueueSummary) -> list[str]:
    """Return the names of the topics that take the dead letters of the summary's topics."""
    if named := summary.settings.dead_letter_topic:
        return [named]
    return [dead_letter_topic_of(summary.queue, None, topic) for topic in summary.topics]


def priorities(queue: pb.DescribeQueueResponse) -> list[pb.QueuePriority]:
    """Return the backlog of each priority, the highest first. A queue without priorities has none."""
    given = dict(queue.summary.settings.priorities)
    topics: dict[int, list[str]] = {}
    for topic in sorted({*given, *queue.summary.topics}) if given else ():
        topics.setdefault(given.get(topic, 0), []).append(topic)
    counts: dict[int, list[pb.QueueCounts]] = {}
    for one in queue.partitions:
        counts.setdefault(given.get(one.topic, 0), []).append(one.counts)
    return [
        pb.QueuePriority(priority=one, topics=topics[one], counts=_summed(counts.get(one, ())))
        for one in sorted(topics, reverse=True)
    ]


def _summed(counts: Sequence[pb.QueueCounts]) -> pb.QueueCounts:
    total = pb.QueueCounts()
    for name in _SUMMED:
        setattr(total, name, sum(getattr(one, name) for one in counts))
    if ages_ms := [one.oldest_age.ToMilliseconds() for one in counts if one.HasField("oldest_age")]:
        total.oldest_age.FromMilliseconds(max(ages_ms))
    return total

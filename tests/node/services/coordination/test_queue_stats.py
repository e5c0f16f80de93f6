"""What a node adds to the description of a queue."""

from penstock.node.services.coordination.queue_stats import dead_letter_topics, priorities
from penstock.protocol.dead_letter_rules import is_default_of
from penstock.v1 import queue_service_pb2 as pb


def test_a_queue_with_an_unusual_name_has_the_real_names_of_its_dead_letter_topics():
    names = dead_letter_topics(pb.QueueSummary(queue="a/b", topics=["mails", "news"]))
    assert [is_default_of("a/b", name) for name in names] == [True, True]
    assert dead_letter_topics(pb.QueueSummary(settings={"dead_letter_topic": "dead"}, topics=["a", "b"])) == ["dead"]


def test_each_priority_has_the_sums_and_the_oldest_job_of_its_partitions():
    partitions = [
        {"topic": "mails", "counts": {"delayed": 1, "oldest_age": {"seconds": 9}}},
        {"topic": "news", "counts": {"delayed": 2, "oldest_age": {"seconds": 3}}},
    ]
    queue = pb.DescribeQueueResponse(summary={"topics": ["mails", "news"]}, partitions=partitions)
    assert priorities(queue) == []
    queue.summary.settings.priorities["resets"] = 10
    assert priorities(queue) == [
        pb.QueuePriority(priority=10, topics=["resets"], counts={}),
        pb.QueuePriority(topics=["mails", "news"], counts={"delayed": 3, "oldest_age": {"seconds": 9}}),
    ]

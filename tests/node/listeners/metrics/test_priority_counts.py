"""The series that the priorities of a queue have."""

from dataclasses import replace

import pytest

from penstock.node.listeners.metrics.families import queue_metrics
from penstock.node.listeners.metrics.queue_counts import MAX_PRIORITIES, priority_backlogs
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.v1 import queue_service_pb2 as pb
from tests.node.listeners.metrics.test_queue_counts import Coordinator

pytestmark = pytest.mark.long


async def test_only_a_queue_with_priorities_has_series_for_them():
    coordinator = Coordinator("ab")
    infos = coordinator.image.queues
    urgent = replace(infos["a"], settings=QueueSettings(priorities=(("t", 10),)))
    coordinator.image = replace(coordinator.image, queues={**infos, "a": urgent})
    for queue in coordinator.core.queues.values():
        queue.all_partitions()[0].end_offset = 7
    await coordinator.waiting()
    families = {one.name: one.samples for one in queue_metrics(coordinator.monitor.stats, 1)}
    samples = families["penstock_queue_priority_waiting_jobs"]
    assert [(one.labels, one.value) for one in samples] == [({"queue": "a", "priority": "10"}, 7)]


def test_the_lowest_of_many_priorities_are_counted_together():
    priorities = tuple((f"t{number}", number) for number in range(1, 1001))
    partitions = [pb.QueuePartition(topic=f"t{number}", counts={"waiting": 2}) for number in range(1001)]
    backlogs = priority_backlogs(QueueInfo("q", 1, 1, QueueSettings(priorities=priorities)), partitions)
    highest = [(str(1000 - rank), 2) for rank in range(MAX_PRIORITIES)]
    assert [(one.priority, one.waiting) for one in backlogs] == [*highest, ("lower", 2 * (1001 - MAX_PRIORITIES))]

"""The work and the series that many queues cost."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.listeners.metrics import queue_counts
from penstock.node.listeners.metrics.families import queue_metrics
from penstock.node.listeners.metrics.queue_counts import MAX_QUEUES, QueueCountMonitor
from penstock.protocol import limits
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.storage import PartitionKey
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


class Coordinator:
    """A core without a log, on a node where it coordinates all queues. Each has one partition."""

    def __init__(self, names):
        world = World.with_nodes(3)
        world.create("t")
        (topic,) = world.image.topics.values()
        infos = {name: QueueInfo(name, number, 0, QueueSettings()) for number, name in enumerate(names)}
        self.image = replace(world.image, queues=infos)
        self.core, self.state, self.refusal = QueueCoordinatorCore(1), CoordinatorState.ACTIVE, None
        self.partition = SimpleNamespace(key=PartitionKey(topic.topic_id, 0))
        self.dependencies = SimpleNamespace(image=lambda: self.image)
        for info in infos.values():
            queue = self.core.queues[info.queue_id] = self.core.view(info)
            queue.meet(topic, [0])
        self.monitor = QueueCountMonitor(lambda: self.image, SimpleNamespace(topic=topic, all=lambda: [self]))

    async def waiting(self):
        await self.monitor.refresh()
        return {one.queue: one.counts.waiting for one in self.monitor.stats.shown}


async def test_a_limited_number_of_queues_is_shown_and_others_have_turns_meanwhile():
    names = [f"q{number:04}" for number in range(limits.MAX_QUEUES)]
    coordinator, turns = Coordinator(reversed(names)), 0
    counting = asyncio.create_task(coordinator.waiting())
    while not counting.done():
        turns += 1
        await asyncio.sleep(0)
    assert len(counting.result()) == MAX_QUEUES
    assert coordinator.monitor.left_out() == len(names) - MAX_QUEUES
    assert turns > 8
    assert coordinator.monitor.stats.queues == len(names)
    assert sum(len(family.samples) for family in queue_metrics(coordinator.monitor.stats, 1)) == 3 + 16 * MAX_QUEUES


async def test_queues_take_turns_if_they_have_many_partitions(monkeypatch):
    monkeypatch.setattr(queue_counts, "ROUND_PARTITIONS", 2)
    coordinator = Coordinator("abc")
    for end, expected in enumerate(({"a": 0, "b": 0}, {"a": 1, "b": 0, "c": 1}, {"a": 1, "b": 2, "c": 2})):
        for queue in coordinator.core.queues.values():
            queue.all_partitions()[0].end_offset = end
        assert await coordinator.waiting() == expected


async def test_queues_that_go_during_a_round_are_left_out():
    coordinator = Coordinator(map(str, range(MAX_QUEUES)))
    counting = asyncio.create_task(coordinator.waiting())
    await asyncio.sleep(0)
    coordinator.image = replace(coordinator.image, queues={})
    assert 0 < len(await counting) < MAX_QUEUES
    assert not await coordinator.waiting()


async def test_a_coordinator_that_does_not_serve_shows_nothing():
    coordinator = Coordinator("a")
    assert await coordinator.waiting() == {"a": 0}
    coordinator.state = CoordinatorState.LOADING
    assert not await coordinator.waiting()


async def test_a_queue_that_is_left_out_comes_in_when_jobs_wait(monkeypatch):
    monkeypatch.setattr(queue_counts, "MAX_QUEUES", 2)
    coordinator = Coordinator("abcdef")
    assert await coordinator.waiting() == {"a": 0, "b": 0}
    coordinator.core.queues[5].all_partitions()[0].end_offset = 3
    await coordinator.waiting()  # the turn of two others
    assert await coordinator.waiting() == {"a": 0, "f": 3}

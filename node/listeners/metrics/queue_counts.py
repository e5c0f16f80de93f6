"""Counts the jobs of the queues that this node coordinates, while somebody reads the metrics.

A queue is Penstock's share group, and a job is one of its records. A round of counting is spread over turns of the
event loop, and covers a limited number of partitions. The queues with the oldest counts come first. Those that are
left out of the metrics are counted in turns too, so that one comes in when it gets workers or jobs.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue import administration
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.local_coordinators import LocalQueueCoordinators
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.services.health.selection import Backlog, Urgency, choose
from penstock.raft.metadata.image import MetadataImage, queues_index
from penstock.raft.metadata.queues import QueueInfo
from penstock.v1 import queue_service_pb2 as pb

MAX_QUEUES = 1_000
"""How many queues have their jobs shown. A round counts as many of the others."""
MAX_PRIORITIES = 16
"""How many priorities of a queue are shown, the highest first. The others are counted together as "lower"."""
ROUND_PARTITIONS = 20_000
"""A round counts no further queue once it has counted this many partitions."""
QUEUE_ITEMS, PARTITION_ITEMS, JOBS_PER_ITEM = 20, 3, 50
"""The estimated work for counting a queue, in the items of LoopWorkBudget."""


class PriorityBacklog(NamedTuple):
    """The jobs of one priority of a queue."""

    queue: str
    priority: str
    waiting: int
    delayed: int
    oldest_age_ms: int


def priority_backlogs(info: QueueInfo, partitions: Sequence[pb.QueuePartition]) -> list[PriorityBacklog]:
    """Sum up the counts of a queue's partitions by priority, the highest first."""
    priorities = sorted({info.priorities.get(one.topic, 0) for one in partitions}, reverse=True)
    labels = {priority: str(priority) if rank < MAX_PRIORITIES else "lower" for rank, priority in enumerate(priorities)}
    counts: dict[str, list[pb.QueueCounts]] = {label: [] for label in labels.values()}
    for one in partitions:
        counts[labels[info.priorities.get(one.topic, 0)]].append(one.counts)
    return [
        PriorityBacklog(
            info.name,
            label,
            waiting=sum(one.waiting for one in some),
            delayed=sum(one.delayed for one in some),
            oldest_age_ms=max(one.oldest_age.ToMilliseconds() for one in some),
        )
        for label, some in counts.items()
    ]


class QueueStats(NamedTuple):
    """What a round has found. It is never changed, so a thread may read it."""

    queues: int = 0
    """The number of all queues that this node coordinates."""
    cached_bytes: int = 0
    shown: Sequence[pb.QueueSummary] = ()
    """The summaries of the queues that are shown, sorted by name. Their only setting is `max_open`."""
    priorities: Sequence[PriorityBacklog] = ()
    """Only of the shown queues that have priorities."""


class _Counted(NamedTuple):
    """What was last found for a queue."""

    summary: pb.QueueSummary
    backlog: Backlog
    urgency: Urgency
    priorities: Sequence[PriorityBacklog]


def _counted(info: QueueInfo, description: pb.DescribeQueueResponse, former: _Counted | None) -> _Counted:
    summary = pb.QueueSummary()
    summary.CopyFrom(description.summary)  # a part of a message would keep all its partitions in memory
    summary.settings.max_open = info.settings.max_open
    size, age_s = summary.counts.waiting - summary.counts.delayed, summary.counts.oldest_age.seconds
    backlog = Backlog(size, age_s) if former is None else former.backlog.then(size, age_s)
    urgency = backlog.urgency(has_members=summary.workers > 0)
    return _Counted(summary, backlog, urgency, priority_backlogs(info, description.partitions))


class QueueCountMonitor:
    """The latest counts of the queues that this node coordinates. One `refresh` at a time, on the loop thread."""

    def __init__(self, image: Callable[[], MetadataImage], coordinators: LocalQueueCoordinators) -> None:
        self._image = image
        self._coordinators = coordinators
        self._counted: dict[int, _Counted] = {}
        """The latest counts of each queue, by id, oldest first."""
        self._chosen: set[str] = set()
        self.stats = QueueStats()

    async def refresh(self) -> None:
        """Count again."""
        image, pace = self._image(), LoopWorkBudget()
        coordinators = await self._own(image, pace)
        ids = {name: image.queues[name].queue_id for name in coordinators}
        present = set(ids.values())
        counted = self._counted = {queue_id: one for queue_id, one in self._counted.items() if queue_id in present}
        if len(ids) > MAX_QUEUES:
            await self._count(
                image, {name: one for name, one in coordinators.items() if name not in self._chosen}, pace
            )
        urgencies = {name: counted[one].urgency if one in counted else Urgency.IDLE for name, one in ids.items()}
        self._chosen = choose(urgencies, MAX_QUEUES, image.prefix_quotas)
        chosen = sorted(self._chosen)
        await self._count(image, {name: coordinators[name] for name in chosen}, pace)
        cached_bytes = sum(one.core.context.cached_bytes for one in self._coordinators.all())
        shown = [counted[ids[name]] for name in chosen if ids[name] in counted]
        priorities = [backlog for one in shown for backlog in one.priorities]
        self.stats = QueueStats(len(coordinators), cached_bytes, [one.summary for one in shown], priorities)

    def left_out(self) -> int:
        """Return how many of this node's queues have no metrics, also while nobody reads them."""
        names, topic = self._image().queues, self._coordinators.topic
        if topic is None or len(names) <= MAX_QUEUES:
            return 0
        own = {one.partition.key.partition for one in self._coordinators.all()}
        return max(0, sum(queues_index(name, len(topic.partitions)) in own for name in names) - MAX_QUEUES)

    async def _count(
        self, image: MetadataImage, coordinators: Mapping[str, QueueCoordinator], pace: LoopWorkBudget
    ) -> None:
        """Count some of these queues: the new ones, and then those with the oldest counts."""
        names_by_id, counted = {image.queues[name].queue_id: name for name in coordinators}, self._counted
        in_turn = [*(one for one in names_by_id if one not in counted), *(one for one in counted if one in names_by_id)]
        partitions_left = ROUND_PARTITIONS
        for queue_id in in_turn[:MAX_QUEUES]:
            if partitions_left <= 0:
                break
            coordinator = coordinators[names_by_id[queue_id]]
            queue = coordinator.core.view(image.queues[names_by_id[queue_id]])
            partitions = sum(map(len, queue.partitions.values()))
            partitions_left -= partitions
            await pace.admit(QUEUE_ITEMS + PARTITION_ITEMS * partitions + queue.context.open_jobs // JOBS_PER_ITEM)
            former = counted.pop(queue_id, None)
            info = self._image().queues.get(names_by_id[queue_id])
            if info is not None and coordinator.state is CoordinatorState.ACTIVE:  # it may have moved or gone meanwhile
                description = administration.description(coordinator, info.name, with_details=bool(info.priorities))
                counted[queue_id] = _counted(info, description, former)

    async def _own(self, image: MetadataImage, pace: LoopWorkBudget) -> dict[str, QueueCoordinator]:
        """Return the coordinators that serve on this node, by the names of their queues."""
        topic, coordinators = self._coordinators.topic, {}
        serving = {
            one.partition.key.partition: one for one in self._coordinators.all() if one.state is CoordinatorState.ACTIVE
        }
        if topic is not None and serving:
            for name in image.queues:
                await pace.admit(1)
                if (coordinator := serving.get(queues_index(name, len(topic.partitions)))) is not None:
                    coordinators[name] = coordinator
        return coordinators

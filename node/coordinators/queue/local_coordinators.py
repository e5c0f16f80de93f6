"""This node's queue coordinators. Finds the one of a queue, or raises an error that says where it is."""

from penstock.node.coordinators.internal_log.local_coordinators import (
    CoordinatorHostNode,
    CoordinatorKind,
    LocalCoordinators,
)
from penstock.node.coordinators.queue.coordinator import QueueCoordinator, QueueCoordinatorDependencies
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import QUEUES_TOPIC, queues_index

_QUEUES = CoordinatorKind(QUEUES_TOPIC, "queues", "queues_partition")


class LocalQueueCoordinators(LocalCoordinators[QueueCoordinator]):
    """The queue coordinators of this node, found by the name of a queue."""

    def __init__(self, host: CoordinatorHostNode, dependencies: QueueCoordinatorDependencies) -> None:
        super().__init__(
            _QUEUES, host, lambda partition, epoch: QueueCoordinator(partition, epoch, dependencies, self.all)
        )

    def find(self, queue: str) -> QueueCoordinator:
        """Return the queue's coordinator if it is on this node and serves. Raises the errors of `at`."""
        topic = self.topic
        if topic is None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"this node does not know topic {QUEUES_TOPIC} yet")
        return self.at(topic, queues_index(queue, len(topic.partitions)))

    async def ensure_topic(self, timeout_s: float) -> None:
        """Create __queues if it does not exist. Raises UNSUPPORTED."""
        if self.topic is None and QUEUES_TOPIC in self._host.image().topic_ids:
            text = (
                f"queues need the name {QUEUES_TOPIC} for their state, but a topic of yours has it: delete that topic"
            )
            raise PenstockError(Reason.UNSUPPORTED, text)
        await self.create_topic(timeout_s)

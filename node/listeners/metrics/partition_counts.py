"""Counts partitions with problems, and their changes, from the metadata.

Each partition is counted by one node: its leader, or the controller if it has no leader. So the sum of a metric over
all nodes is the cluster's total.
"""

from collections import Counter

from penstock.node.services.health.problems import partition_problem
from penstock.raft.metadata.image import MetadataImage, PartitionInfo

OFFLINE, UNDER_MIN_ISR = "OFFLINE_PARTITION", "UNDER_MIN_ISR"
WITHOUT_ROOM = "WITHOUT_ROOM"
"""Counted instead of UNDER_MIN_ISR where no replica is missing, but one is full."""


def problem_counts(image: MetadataImage, node_id: int, *, is_controller: bool) -> Counter[str]:
    """Return how many of the partitions that this node counts have each problem, such as UNDER_MIN_ISR."""
    counts: Counter[str] = Counter()
    for topic in image.topics.values():
        for info in topic.partitions:
            problem = partition_problem(topic, info, image.nodes)
            if problem is not None and (is_controller if problem == OFFLINE else info.leader == node_id):
                lacks_room = problem == UNDER_MIN_ISR and not partition_problem(topic, info)
                counts[WITHOUT_ROOM if lacks_room else problem] += 1
    return counts


class PartitionChangeCounter:
    """A counter of the changes of partitions in the metadata, from its creation on."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self.elections = 0
        """How many leaderships this node has gained."""
        self.isr_shrinks = 0
        self.isr_expansions = 0

    def on_view(self, old: MetadataImage, new: MetadataImage) -> None:
        """Count the changes between two images."""
        if old.topics is new.topics:
            return
        for topic_id, topic in new.topics.items():
            old_topic = old.topics.get(topic_id)
            if old_topic is None or old_topic is topic:
                continue
            for before, after in zip(old_topic.partitions, topic.partitions, strict=False):  # there may be more now
                if before is not after and after.leader == self._node_id:
                    self._count(before, after)

    def _count(self, before: PartitionInfo, after: PartitionInfo) -> None:
        self.elections += before.leader_epoch != after.leader_epoch
        self.isr_shrinks += not set(before.isr) <= set(after.isr)
        self.isr_expansions += not set(after.isr) <= set(before.isr)

"""Detects partitions and nodes that flap: their state keeps changing, so they look healthy half of the time. Pure.

The difference of a partition's epochs at two checks is its number of changes. A node's restart changes partitions too,
so it resets all counts.
"""

from collections.abc import Iterator
from typing import NamedTuple

from penstock.node.services.health.problems import partitions_text
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage, TopicInfo
from penstock.v1.cluster_service_pb2 import HealthProblem

CHANGES = 8
"""This many changes in a row count as flapping. That is more than stopping or restarting all replicas causes."""
CALM_MS = 20_000
"""A series of changes ends after a pause of this length."""
FOLLOWED = 5_000
"""The limit on partitions tracked at a time. A node's failure changes very many, and failover must stay fast."""
STARTS, STARTS_MS = 4, 5 * 60_000
"""A node that starts this many times within this time is in a crash loop."""


class _Changes(NamedTuple):
    """A series of changes of a partition, and the nodes that were seen to leave its ISR."""

    since_ms: int
    last_ms: int
    number: int = 0
    left: frozenset[int] = frozenset()
    deserted: int = 0
    """The last leader whose followers all left the ISR. It is named as the cause, instead of its successor."""


class FlappingDetector:
    """Detects repeated changes in the metadata, which it is shown about once a second."""

    def __init__(self) -> None:
        self._image = EMPTY_IMAGE
        self._rows: dict[tuple[bytes, int], _Changes] = {}
        self._starts: list[tuple[int, int]] = []
        """The node and the time of each recent start."""

    def observe(self, image: MetadataImage, now_ms: int) -> None:
        """Count what has changed, and forget what is calm."""
        old_image, self._image = self._image, image
        new_starts = [
            (key, now_ms) for key, one in image.nodes.items() if one.start_id != old_image.nodes.get(key, one).start_id
        ]
        self._starts = [
            one for one in self._starts if now_ms - one[1] < STARTS_MS and one[0] in image.nodes
        ] + new_starts
        kept = () if new_starts else self._rows.items()
        self._rows = {key: row for key, row in kept if now_ms - row.last_ms < CALM_MS and key[0] in image.topics}
        for topic_id, topic in image.topics.items():
            self._count(old_image.topics.get(topic_id, topic), topic, now_ms)

    def _count(self, old_topic: TopicInfo, topic: TopicInfo, now_ms: int) -> None:
        """Count a topic's partition changes, except new settings and reassignments: an operator asked for those."""
        if old_topic is topic or old_topic.config_epoch != topic.config_epoch:
            return
        rows = self._rows
        for old, new in zip(old_topic.partitions, topic.partitions, strict=False):  # there may be more now
            key, more = (topic.topic_id, new.partition), new.partition_epoch - old.partition_epoch
            if more and (key in rows or len(rows) < FOLLOWED) and old.replicas == new.replicas and not old.target:
                since_ms, _, number, left, deserted = rows.get(key) or _Changes(now_ms, now_ms)
                # The ISR has just shrunk to the old leader alone.
                if new.isr == (old.leader,) != old.isr:
                    deserted = old.leader
                rows[key] = _Changes(since_ms, now_ms, number + more, left | {*old.isr} - {*new.isr}, deserted)

    def warnings(self, now_ms: int) -> Iterator[HealthProblem]:
        """Yield a warning for each node that keeps starting."""
        for node_id in sorted(dict(self._starts)):
            if len(times := [at_ms for node, at_ms in self._starts if node == node_id]) >= STARTS:
                text = f"broker {node_id} has started {len(times)} times in the last 5 minutes"
                names = {"node_id": str(node_id)}
                yield HealthProblem(reason="BROKER_RESTARTS", message=text, metadata=names, age_ms=now_ms - times[0])

    def problems(self, now_ms: int) -> Iterator[HealthProblem]:
        """Yield a problem for each node blamed for flapping: the only replica that left the ISR, or else the leader."""
        by_node: dict[int, list[tuple[int, str, int]]] = {}
        for (topic_id, index), row in self._rows.items():
            if row.number >= CHANGES and (topic := self._image.topics[topic_id]).partitions[index].isr:
                node_id = min(row.left) if len(row.left) == 1 else row.deserted or topic.partitions[index].leader
                by_node.setdefault(node_id, []).append((now_ms - row.since_ms, topic.name, index))
        for node_id, partitions in sorted(by_node.items()):
            text = f"leader or in-sync replicas keep changing around broker {node_id}, in {partitions_text(partitions)}"
            names = {"node_id": str(node_id)}
            yield HealthProblem(reason="PARTITION_FLAPPING", message=text, metadata=names, age_ms=max(partitions)[0])

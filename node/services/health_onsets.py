"""Remembers since when this node has seen each problem that the metadata shows. Pure; times are monotonic ms.

The metadata has no times. So a problem that was there when the node began to look may be older than it knows.
"""

from collections.abc import Iterable, Mapping

from penstock.node.services.health import of_cluster, partition_problem, warnings
from penstock.node.services.unfinished import unfinished
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage, TopicInfo
from penstock.v1 import cluster_service_pb2 as pb

Key = tuple[str, str]
"""A problem's reason, and the node, backup or partition that it is about."""


class Onsets:
    """Is shown the metadata about once a second, and before each question."""

    def __init__(self) -> None:
        self._began_ms: int | None = None
        self._image = EMPTY_IMAGE
        self._controller: int | None = None
        self._of_cluster: dict[Key, int] = {}
        self._of_topics: dict[str, dict[Key, int]] = {}

    def observe(self, image: MetadataImage, controller: int | None, now_ms: int) -> None:
        """Note what has begun, and forget what is over."""
        former, is_first = self._image, self._began_ms is None
        is_alike = image.nodes is former.nodes and image.topics is former.topics and controller == self._controller
        if is_alike and image.voter_change == former.voter_change and not is_first:
            return
        self._began_ms = now_ms if is_first else self._began_ms
        self._image, self._controller = image, controller
        found = [*of_cluster(image, controller), *warnings(image), *unfinished(image)]
        self._of_cluster = _go_on(self._of_cluster, map(_key, found), now_ms)
        self._of_topics = {
            topic.name: self._of_topic(topic, former.topics.get(topic_id), now_ms)
            for topic_id, topic in image.topics.items()
        }

    def _of_topic(self, topic: TopicInfo, former: TopicInfo | None, now_ms: int) -> dict[Key, int]:
        known = {} if former is None else self._of_topics[former.name]
        if topic is former:
            return known
        reasons = ((partition_problem(topic, info), info.partition) for info in topic.partitions)
        return _go_on(known, ((reason, str(partition)) for reason, partition in reasons if reason), now_ms)

    def date(self, problems: Iterable[pb.HealthProblem], now_ms: int) -> None:
        """Give an age to the problems of the metadata that was observed last."""
        for problem in problems:
            topic = problem.metadata.get("topic")
            since_ms = (self._of_cluster if topic is None else self._of_topics.get(topic, {})).get(_key(problem))
            if since_ms is not None:
                problem.age_ms, problem.is_older = now_ms - since_ms, since_ms == self._began_ms


def _key(problem: pb.HealthProblem) -> Key:
    names = problem.metadata
    return problem.reason, names.get("partition") or names.get("node_id") or names.get("backup") or ""


def _go_on(known: Mapping[Key, int], present: Iterable[Key], now_ms: int) -> dict[Key, int]:
    return {key: known.get(key, now_ms) for key in present}

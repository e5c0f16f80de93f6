"""Creates, counts and deletes topics, with the same requests on every system."""

import time
from collections.abc import Callable, Mapping, Sequence

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec  # type: ignore[attr-defined]  # not marked as exports

from benchmarks.same_program.work import TIMEOUT_S, TurnError

REPLICAS = 3
POLL_S = 0.01
_FATAL_ONLY = 2
"""log_level. Hides refused connections when the servers stop."""


class Topics:
    """The topics of a cluster. Methods raise TurnError and KafkaException."""

    def __init__(self, bootstrap: str) -> None:
        self._admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": _FATAL_ONLY})

    def create(self, settings: Mapping[str, Mapping[str, str]], partitions: int) -> None:
        """Create topics, given their settings by name, and wait until all replicas are in sync."""
        topics = [NewTopic(name, partitions, REPLICAS, config=dict(own)) for name, own in settings.items()]
        for created in self._admin.create_topics(topics, request_timeout=TIMEOUT_S).values():
            created.result()
        wait(lambda: self._are_ready(settings, partitions), "the leaders of new topics")

    def records(self, topic: str, partitions: int) -> int:
        """Return the sum of the end offsets."""
        latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
        asked = {TopicPartition(topic, partition): latest for partition in range(partitions)}
        return sum(end.result().offset for end in self._admin.list_offsets(asked, request_timeout=TIMEOUT_S).values())

    def delete(self, names: Sequence[str]) -> None:
        """Delete topics."""
        for deleted in self._admin.delete_topics(list(names), request_timeout=TIMEOUT_S).values():
            deleted.result()

    def _are_ready(self, names: Mapping[str, object], partitions: int) -> bool:
        topics = self._admin.list_topics(timeout=TIMEOUT_S).topics
        found = [partition for name in names if name in topics for partition in topics[name].partitions.values()]
        return sum(p.leader >= 0 and len(p.isrs) == REPLICAS for p in found) == len(names) * partitions


def wait(condition: Callable[[], bool], what: str) -> None:
    """Wait for a condition. Raises TurnError."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TurnError(f"waited {TIMEOUT_S:g} s for {what}")
        time.sleep(POLL_S)

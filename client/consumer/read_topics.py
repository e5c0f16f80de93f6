"""Finds the id of a record's topic, which a record does not carry, at the consumer of this process that has read it."""

from typing import Protocol
from weakref import WeakValueDictionary


class TopicReader(Protocol):
    """The runtime of a consumer."""

    def topic_id(self, name: str) -> bytes | None:
        """Return the id of a topic, with its lineage, if it is known now. Any thread may ask."""


readers: WeakValueDictionary[str, TopicReader] = WeakValueDictionary()
"""The consumer that was opened last for each "group NAME" and "queue NAME", and for "" without either."""


def topic_id_of(reader: str, topic: str) -> bytes | None:
    """Return the id of a topic that this group or queue reads, or None if no consumer of this process knows it."""
    runtime = readers.get(reader)
    return None if runtime is None else runtime.topic_id(topic)

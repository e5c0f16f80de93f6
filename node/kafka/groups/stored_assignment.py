"""Reads what the leader of a group of consumers has assigned, where the members assign. Loop thread only."""

from collections import Counter
from typing import NamedTuple
from weakref import WeakKeyDictionary

from penstock.node.coordinators.group.client_assigned.core import ClientAssignedGroupCore, SavedClassicGroup
from penstock.node.kafka.api import RequestContext, StateKey
from penstock.node.kafka.groups.consumer_protocol import assigned_partitions, read_subscription
from penstock.node.kafka.wire import KafkaDecodeError


class StoredAssignment(NamedTuple):
    """The partitions of a stored generation. None counts as assigned if the leader does not write the usual format."""

    owners: dict[tuple[str, int], set[str]]
    """The members to which each partition is assigned, by its topic's name. A leader may give one to several."""
    counts: dict[str, int]
    """How many partitions are assigned of each topic to which a member subscribes."""


_READ = StateKey[WeakKeyDictionary[ClientAssignedGroupCore, tuple[SavedClassicGroup, StoredAssignment]]]()


def stored_assignment(core: ClientAssignedGroupCore, context: RequestContext) -> StoredAssignment:
    """Return the assignment of the stored generation, which is read once."""
    cache, stored = context.services.state.get_or_create(_READ, WeakKeyDictionary), core.stored
    if stored is None:
        return StoredAssignment({}, {})
    if core not in cache or cache[core][0] is not stored:
        owners = _owners(stored)
        assigned = Counter(topic for topic, _ in owners)
        topics = {topic for member in stored.members for topic in topics_of(member.metadata)}
        cache[core] = stored, StoredAssignment(owners, {topic: assigned[topic] for topic in topics})
    return cache[core][1]


def has_unassigned_partitions(core: ClientAssignedGroupCore, context: RequestContext) -> bool:
    """Return whether a subscribed topic has a partition that the stored generation gives to nobody."""
    image = context.services.image
    return any(
        (topic := image.topics.get(image.topic_ids.get(name, b""))) is not None and len(topic.partitions) > count
        for name, count in stored_assignment(core, context).counts.items()
    )


def topics_of(metadata: bytes) -> set[str]:
    """Return the topics of a subscription, or none if it cannot be read."""
    try:
        return set(read_subscription(metadata).topics)
    except KafkaDecodeError:
        return set()


def _owners(stored: SavedClassicGroup) -> dict[tuple[str, int], set[str]]:
    owners: dict[tuple[str, int], set[str]] = {}
    try:
        for member in stored.members:
            for partition in assigned_partitions(member.assignment):
                owners.setdefault(partition, set()).add(member.member_id)
    except KafkaDecodeError:  # nothing obliges a leader to write the usual format
        return {}
    return owners

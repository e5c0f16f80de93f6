"""DeleteOffsets: deletes a group's offsets of topics that no member subscribes to, as Kafka's OffsetDelete does."""

import struct
from collections.abc import Iterator, Set

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.membership.join_request import subscription_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition

_CONSUMER = "consumer"
"""The protocol type of Kafka's consumers. Only their members' metadata is known to name topics."""
_VERSION_AND_COUNT = struct.Struct(">hI")
_LENGTH = struct.Struct(">H")


def check_unsubscribed(
    group: ConsumerGroupMetadata, partitions: Set[GroupPartition], coordinator: GroupCoordinator
) -> None:
    """Raise GROUP_NOT_EMPTY if a member subscribes to a topic of these partitions, or does not say what it reads."""
    catalog = coordinator.membership.catalog
    if coordinator.client_assigned.has_members(group.group_id):
        subscribed = {catalog.ids.get(name) for name in _client_assigned_topics(group.group_id, coordinator)}
    else:
        subscriptions = {subscription_of(member) for member in group.members.values()}
        subscribed = {topic_id for one in subscriptions for topic_id in one.selected(catalog)}
    if in_use := subscribed & {partition.topic_id for partition in partitions}:
        topic = min(name for name, topic_id in catalog.ids.items() if topic_id in in_use)
        text = f"members of group {group.group_id!r} subscribe to topic {topic!r}: stop or unsubscribe them first"
        raise PenstockError(Reason.GROUP_NOT_EMPTY, text, {"topic": topic})


def _client_assigned_topics(group_id: str, coordinator: GroupCoordinator) -> set[str]:
    core = coordinator.client_assigned.find(group_id)
    text = f"group {group_id!r} has members that do not say which topics they read: stop them first"
    if core is None or core.protocol_type != _CONSUMER:
        raise PenstockError(Reason.GROUP_NOT_EMPTY, text)
    try:
        return {topic for metadata in {member.metadata for member in core.members} for topic in _topics_in(metadata)}
    except struct.error, UnicodeDecodeError:
        raise PenstockError(Reason.GROUP_NOT_EMPTY, text) from None


def _topics_in(subscription: bytes) -> Iterator[str]:
    """Yield the topics of a ConsumerProtocolSubscription, which all its versions begin with."""
    (_, count), at = _VERSION_AND_COUNT.unpack_from(subscription), _VERSION_AND_COUNT.size
    for _ in range(count):
        (length,) = _LENGTH.unpack_from(subscription, at)
        (name,) = struct.unpack_from(f"{length}s", subscription, at + _LENGTH.size)
        at += _LENGTH.size + length
        yield name.decode()

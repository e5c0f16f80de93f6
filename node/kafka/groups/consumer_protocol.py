"""Translates members, subscriptions and assignments between Kafka's consumer protocol and the coordinator. Pure."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from struct import Struct
from typing import NamedTuple

from penstock.node.coordinators.group.membership.join_request import MAX_POLL_INTERVAL_MS, invalid
from penstock.node.coordinators.group.membership.subscription import (
    MemberSubscription,
    check_subscription,
)
from penstock.node.kafka.messages.consumer_protocol_assignment import (
    CONSUMER_PROTOCOL_ASSIGNMENT,
    ConsumerProtocolAssignment,
)
from penstock.node.kafka.messages.consumer_protocol_assignment import TopicPartition as Assigned
from penstock.node.kafka.messages.consumer_protocol_subscription import (
    CONSUMER_PROTOCOL_SUBSCRIPTION,
    ConsumerProtocolSubscription,
)
from penstock.node.kafka.messages.consumer_protocol_subscription import TopicPartition as Owned
from penstock.node.kafka.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from penstock.node.kafka.wire import KafkaDecodeError, WriteBuffer
from penstock.protocol.limits import (
    MAX_MEMBER_HOST,
    MAX_MEMBER_ID,
    topic_name_problem,
)
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb

# ---- the bytes inside of JoinGroup and SyncGroup
#
# These bytes are opaque to a Kafka broker, but a server that assigns partitions must parse them. They begin with their
# version: 0 to 3 by now, and later ones only add fields at the end.

LATEST = 3
ASSIGNMENT_VERSION = 0
"""The version in which assignments are written. Every client reads it, and later versions add nothing."""
SUBSCRIPTION_VERSION = 1
"""The first version that includes the member's owned partitions."""
MAX_ITEMS = 25_000
"""The maximum number of topics and partitions in a subscription: twice what a group may have."""
_VERSION = Struct(">h")

type Partitions = Mapping[str, Sequence[int]]
"""Partition indexes by topic name."""


def read_subscription(data: bytes) -> ConsumerProtocolSubscription:
    """Return a member's subscription. Raises KafkaDecodeError.

    Missing fields get their defaults, because kafka-go declares version 1 but writes only the fields of version 0. A
    Kafka broker does not notice that, since only the members read each other's subscriptions.
    """
    for version in range(_version(data), 0, -1):
        with suppress(KafkaDecodeError):
            return CONSUMER_PROTOCOL_SUBSCRIPTION.read_within(MAX_ITEMS, version, memoryview(data), _VERSION.size)[0]
    return CONSUMER_PROTOCOL_SUBSCRIPTION.read_within(MAX_ITEMS, 0, memoryview(data), _VERSION.size)[0]


def write_subscription(topics: Iterable[str], owned: Partitions) -> bytes:
    """Return a subscription's bytes."""
    message = ConsumerProtocolSubscription(list(topics), owned_partitions=[Owned(*one) for one in owned.items()])
    out = WriteBuffer()
    out += _VERSION.pack(SUBSCRIPTION_VERSION)
    CONSUMER_PROTOCOL_SUBSCRIPTION.writers[SUBSCRIPTION_VERSION](out, message)
    return bytes(out)


def write_assignment(partitions: Partitions) -> bytes:
    """Return an assignment's bytes."""
    out = WriteBuffer()
    out += _VERSION.pack(ASSIGNMENT_VERSION)
    message = ConsumerProtocolAssignment([Assigned(*one) for one in partitions.items()])
    CONSUMER_PROTOCOL_ASSIGNMENT.writers[ASSIGNMENT_VERSION](out, message)
    return bytes(out)


def assigned_partitions(data: bytes) -> frozenset[tuple[str, int]]:
    """Return the topic names and partition indexes in what a leader has assigned. Raises KafkaDecodeError."""
    if not data:
        return frozenset()
    message = CONSUMER_PROTOCOL_ASSIGNMENT.read_within(MAX_ITEMS, _version(data), memoryview(data), _VERSION.size)[0]
    return frozenset((topic, index) for topic, indexes in message.assigned_partitions for index in indexes)


def _version(data: bytes) -> int:
    if len(data) < _VERSION.size:
        raise KafkaDecodeError("a consumer's metadata has no version")
    version = int(_VERSION.unpack_from(data)[0])
    if version < 0:
        raise KafkaDecodeError(f"a consumer's metadata has version {version}")
    return min(version, LATEST)


# ---- JoinGroup, and a member's first ConsumerGroupHeartbeat
#
# The names of assignors are those of Kafka's clients.

CONSUMER = "consumer"
"""The protocol type of consumers, whose partitions the server assigns."""
MAX_METADATA_BYTES = 1 << 20
"""The maximum size of a member's metadata in JoinGroup, for all its protocols together."""
MAX_PROTOCOLS = 100
"""The maximum number of protocols in a JoinGroup. Their names are limited like member ids."""
ASSIGNORS = {
    "range": pb.ASSIGNOR_RANGE,
    "roundrobin": pb.ASSIGNOR_ROUND_ROBIN,
    "RoundRobinAssigner": pb.ASSIGNOR_ROUND_ROBIN,  # KafkaJS
    "sticky": pb.ASSIGNOR_STICKY,
    "cooperative-sticky": pb.ASSIGNOR_STICKY,
    "uniform": pb.ASSIGNOR_STICKY,  # KIP-848
}
_GENERATED_ID_SUFFIX = re.compile(r"-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z")


class MemberClientInfo(NamedTuple):
    """The client id and host of a member's process."""

    client_id: str
    host: str


def known_protocol(protocols: Sequence[JoinGroupRequestProtocol]) -> JoinGroupRequestProtocol | None:
    """Return the first protocol whose assignor the server has, or None."""
    return next((protocol for protocol in protocols if protocol.name in ASSIGNORS), None)


def new_member_id(client_id: str, unique: str) -> str:
    """Return a member id that people recognize in lists, as Kafka does."""
    return f"{client_id[: MAX_MEMBER_ID - len(unique) - 1]}-{unique}"


def is_given(member_id: str) -> bool:
    """Return whether JoinGroup generated this member id. Members of the newer protocol have a bare UUID."""
    return _GENERATED_ID_SUFFIX.search(member_id) is not None


def check_texts(member_id: str, instance_id: str | None) -> None:
    """Raise INVALID_ARGUMENT if either id is too long."""
    texts = {"the member id": member_id, "group.instance.id": instance_id or ""}
    for what, text in texts.items():
        if len(text) > MAX_MEMBER_ID:
            raise invalid(f"{what} has {len(text)} characters, the limit is {MAX_MEMBER_ID}")


def classic_member(request: JoinGroupRequest, assignor: int, who: MemberClientInfo) -> GroupMemberInfo:
    """Return the member without its subscription. Its session_timeout is checked already."""
    rebalance_ms = request.rebalance_timeout_ms if request.rebalance_timeout_ms > 0 else request.session_timeout_ms
    return GroupMemberInfo(
        member_id=request.member_id,
        instance_id=request.group_instance_id or "",
        client_id=who.client_id[:MAX_MEMBER_ID],
        host=who.host[:MAX_MEMBER_HOST],
        assignor=assignor,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=min(rebalance_ms, MAX_POLL_INTERVAL_MS),
    )


# ---- subscriptions


def kafka_subscription(names: Iterable[str], regex: str) -> MemberSubscription:
    """Return the subscription to these names and to what matches `regex`, an RE2 expression or "".

    The topics need not exist yet. Names that no topic can have are left out. Raises INVALID_SUBSCRIPTION.
    """
    wanted = [name for name in names if topic_name_problem(name) is None]
    return check_subscription(wanted, regex) if wanted or regex else MemberSubscription()


# ---- partitions: older messages name the topic, while the coordinator uses its id


def partitions_of(indexes: Mapping[str, Iterable[int]], image: MetadataImage) -> frozenset[GroupPartition]:
    """Return the partitions of the topics that exist."""
    by_topic_id = ((image.topic_ids.get(name), topic_indexes) for name, topic_indexes in indexes.items())
    return frozenset(
        GroupPartition(topic_id, index)
        for topic_id, topic_indexes in by_topic_id
        if topic_id
        for index in topic_indexes
    )


def indexes_by_topic(partitions: Iterable[GroupPartition]) -> dict[bytes, list[int]]:
    """Return the partition indexes by topic id. Topics and indexes are sorted."""
    by_topic: dict[bytes, list[int]] = {}
    for topic_id, index in sorted(partitions):
        by_topic.setdefault(topic_id, []).append(index)
    return by_topic


def indexes_by_name(partitions: Iterable[GroupPartition], image: MetadataImage) -> dict[str, Sequence[int]]:
    """Return the partition indexes by topic name, sorted. Deleted topics are left out."""
    topics = image.topics
    return {
        topics[topic_id].name: topic_indexes
        for topic_id, topic_indexes in indexes_by_topic(partitions).items()
        if topic_id in topics
    }

"""Converts the metadata image to and from the protobuf in Raft snapshots. Equal images have equal bytes."""

import sys
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from itertools import groupby

from google.protobuf.message import DecodeError

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.topic_settings import TOPIC_SETTINGS
from penstock.protocol.varints import varint
from penstock.raft.metadata.access import NO_ACCESS_TABLE, AccessSnapshotEncoder, table_of
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.image import (
    Address,
    CompletedTopicCreation,
    ConsumerGroupMetadata,
    GroupMemberInfo,
    GroupPartition,
    MetadataImage,
    NodeInfo,
    NodeListener,
    PartitionInfo,
    PendingVoterChange,
    RestartReservation,
    TopicInfo,
)
from penstock.raft.metadata.prefix_quotas import prefix_quota_records, prefix_quotas_of
from penstock.raft.metadata.queues import queue_of
from penstock.raft.metadata.quotas import QuotaSnapshotEncoder, quotas_of
from penstock.raft.metadata.schemas import SchemaSnapshotEncoder, registry_of
from penstock.raft.metadata.topic_config import TopicConfig

FORMAT = 1

_ALWAYS_STORED = tuple(one.attribute for one in TOPIC_SETTINGS if one.feature_level == 1 and one.default is not None)
_UNSTORED_DEFAULTS = {one.attribute: one.default for one in TOPIC_SETTINGS if one.attribute not in _ALWAYS_STORED}
"""These settings are stored only if they differ from the default, so that data of lower levels stays the same."""
_TOPIC_AS_PARTITIONS = 4
"""A topic's name and settings take as long to encode as this many partitions."""


class SnapshotError(Exception):
    """The snapshot cannot be read, and the node cannot run without it."""


class GroupSnapshotEncoder:
    """An encoder of the groups of successive images for MetadataSnapshot, which encodes only those that changed.

    Consensus stops while a snapshot is made. Encoding thousands of groups would take longer than an election timeout.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[ConsumerGroupMetadata, bytes]] = {}

    def encode(self, groups: Mapping[str, ConsumerGroupMetadata]) -> bytes:
        """Return the serialized field `groups` of MetadataSnapshot."""
        old_cache, self._known = self._known, {}
        for group_id in sorted(groups):
            group, cached = groups[group_id], old_cache.get(group_id)
            is_unchanged = cached is not None and cached[0] is group
            self._known[group_id] = cached if cached is not None and is_unchanged else (group, _group_field(group))
        return b"".join(field for _, field in self._known.values())


class TopicSnapshotEncoder:
    """An encoder of the topics of successive images for MetadataSnapshot, which encodes only those that changed.

    Fencing a node changes most topics at once. So `prepare` does the work in portions, between which Raft goes on.
    """

    def __init__(self) -> None:
        self._known: dict[bytes, tuple[TopicInfo, bytes]] = {}

    def prepare(self, topics: Mapping[bytes, TopicInfo], partitions: int) -> bool:
        """Encode changed topics with about this many partitions in total. Return whether none is left."""
        for topic in topics.values():
            cached = self._known.get(topic.topic_id)
            if cached is None or cached[0] is not topic:
                if partitions <= 0:
                    return False
                self._known[topic.topic_id] = (topic, _topic_field(topic))
                partitions -= len(topic.partitions) + _TOPIC_AS_PARTITIONS
        return True

    def encode(self, topics: Mapping[bytes, TopicInfo]) -> bytes:
        """Return the serialized field `topics` of MetadataSnapshot."""
        self.prepare(topics, sys.maxsize)
        self._known = {topic_id: self._known[topic_id] for topic_id in sorted(topics)}
        return b"".join(field for _, field in self._known.values())


def encode_image(
    image: MetadataImage,
    groups: GroupSnapshotEncoder | None = None,
    schemas: SchemaSnapshotEncoder | None = None,
    access: AccessSnapshotEncoder | None = None,
    quotas: QuotaSnapshotEncoder | None = None,
    topics: TopicSnapshotEncoder | None = None,
) -> bytes:
    """Encode an image as a snapshot. Callers that encode successive images keep the encoders of the larger parts."""
    snapshot = pb.MetadataSnapshot(
        format=FORMAT,
        version=image.version,
        cluster_id=image.cluster_id,
        feature_level=image.feature_level,
        next_producer_id=image.next_producer_id,
        nodes=[_node_record(image.nodes[node_id]) for node_id in sorted(image.nodes)],
    )
    requests = pb.MetadataSnapshot(
        requests=[
            pb.RequestRecord(request_id=request_id, topic_id=request.topic_id, name=request.name)
            for request_id, request in image.requests.items()
        ],
    )
    voters_and_uuid = pb.MetadataSnapshot(
        voter_change=_change_record(image.voter_change), cluster_uuid=image.cluster_uuid
    )
    operations = pb.MetadataSnapshot(
        restart=_restart_record(image.restart),
        copy_bytes_per_second=image.copy_bytes_per_second,
        tiers=[tiers[index] for _, tiers in sorted(image.tiers.items()) for index in sorted(tiers)],
        has_removed_rights=image.has_removed_rights,
        origins=sorted(image.origins),
        tier_location=image.tier_location if image.tier_location.ByteSize() else None,
        backup_reports=image.backup_reports.values(),
        prefix_quotas=prefix_quota_records(image.prefix_quotas),
    )
    # The parts are in the order of their field numbers, so this equals a serialization of the complete message.
    return b"".join(
        (
            snapshot.SerializeToString(deterministic=True),
            (topics or TopicSnapshotEncoder()).encode(image.topics),
            requests.SerializeToString(deterministic=True),
            (groups or GroupSnapshotEncoder()).encode(image.groups),
            (schemas or SchemaSnapshotEncoder()).encode(image.schemas),
            (access or AccessSnapshotEncoder()).encode(image.access),
            (quotas or QuotaSnapshotEncoder()).encode(image.quotas),
            voters_and_uuid.SerializeToString(deterministic=True),
            *(image.queues[name].snapshot_field for name in sorted(image.queues)),
            operations.SerializeToString(deterministic=True),
        )
    )


def decode_image(data: bytes) -> MetadataImage:
    """Decode a snapshot. Raises SnapshotError."""
    try:
        snapshot = pb.MetadataSnapshot.FromString(data)
    except DecodeError as error:
        raise SnapshotError(f"the metadata snapshot is not readable: {error}") from error
    if snapshot.format != FORMAT:
        text = f"the metadata snapshot has format {snapshot.format}, but this version reads {FORMAT}: upgrade this node"
        raise SnapshotError(text)
    if snapshot.feature_level > SUPPORTED_LEVEL:  # it may contain data that this version would drop
        text = f"the metadata snapshot has feature level {snapshot.feature_level}, this node supports {SUPPORTED_LEVEL}"
        raise SnapshotError(f"{text}: upgrade this node")
    topics = {record.topic_id: _topic_of(record) for record in snapshot.topics}
    return MetadataImage(
        version=snapshot.version,
        cluster_id=snapshot.cluster_id,
        cluster_uuid=snapshot.cluster_uuid,
        feature_level=snapshot.feature_level,
        nodes={record.node_id: _node_of(record) for record in snapshot.nodes},
        topics=topics,
        topic_ids={topic.name: topic.topic_id for topic in topics.values()},
        next_producer_id=snapshot.next_producer_id,
        has_removed_rights=snapshot.has_removed_rights if snapshot.HasField("has_removed_rights") else None,
        origins=frozenset(snapshot.origins),
        requests={
            record.request_id: CompletedTopicCreation(record.topic_id, record.name) for record in snapshot.requests
        },
        groups={record.group_id: group_of(record) for record in snapshot.groups},
        schemas=registry_of(snapshot.schemas),
        access=table_of(snapshot.access) if snapshot.HasField("access") else NO_ACCESS_TABLE,
        quotas=quotas_of(snapshot.quotas),
        queues={record.name: queue_of(record) for record in snapshot.queues},
        voter_change=_change_of(snapshot.voter_change) if snapshot.HasField("voter_change") else None,
        restart=_restart_of(snapshot.restart) if snapshot.HasField("restart") else None,
        copy_bytes_per_second=snapshot.copy_bytes_per_second if snapshot.HasField("copy_bytes_per_second") else None,
        tiers={
            topic_id: {tier.partition: copy(tier) for tier in tiers}  # the original would keep the snapshot in memory
            for topic_id, tiers in groupby(snapshot.tiers, lambda tier: tier.topic_id)
        },
        tier_location=copy(snapshot.tier_location),
        backup_reports={report.location: copy(report) for report in snapshot.backup_reports},
        prefix_quotas=prefix_quotas_of(snapshot.prefix_quotas),
    )


def _restart_record(restart: RestartReservation | None) -> pb.RestartRecord | None:
    if restart is None:
        return None
    starts = [pb.NodeStart(node_id=node_id, start_id=start_id) for node_id, start_id in restart.starts]
    return pb.RestartRecord(
        index=restart.raft_index, starts=starts, request_id=restart.request_id, holder=restart.holder
    )


def _restart_of(record: pb.RestartRecord) -> RestartReservation:
    starts = tuple((one.node_id, one.start_id) for one in record.starts)
    return RestartReservation(record.index, starts, record.request_id, record.holder)


def _change_record(change: PendingVoterChange | None) -> pb.ChangeVoters | None:
    return None if change is None else pb.ChangeVoters(node_id=change.node_id, voter=change.voter)


def _change_of(record: pb.ChangeVoters) -> PendingVoterChange:
    return PendingVoterChange(record.node_id, record.voter)


def config_record(config: TopicConfig) -> pb.StoredTopicConfig:
    """Return the stored form of a topic's settings."""
    return pb.StoredTopicConfig(
        **{name: getattr(config, name) for name in _ALWAYS_STORED},
        **{name: value for name, default in _UNSTORED_DEFAULTS.items() if (value := getattr(config, name)) != default},
        explicit=sorted(config.explicit),
        lineage=config.lineage or None,
    )


def config_of(record: pb.StoredTopicConfig) -> TopicConfig:
    """Read the stored form of a topic's settings."""
    return TopicConfig(
        **{name: getattr(record, name) for name in _ALWAYS_STORED},
        **{field.name: value for field, value in record.ListFields() if field.name in _UNSTORED_DEFAULTS},
        explicit=frozenset(record.explicit),
        lineage=record.lineage,
    )


def _node_record(node: NodeInfo) -> pb.NodeRecord:
    return pb.NodeRecord(
        node_id=node.node_id,
        node_epoch=node.node_epoch,
        store_id=node.store_id,
        start_id=node.start_id,
        client_address=_address_record(node.client_address),
        peer_address=_address_record(node.peer_address),
        rack=node.rack,
        fenced=node.fenced,
        draining=node.draining,
        durability=node.durability,
        version=node.version,
        supported_level=node.supported_level,
        voter=node.voter,
        journal_id=node.journal_id,
        may_vote=node.may_vote,
        store_state=node.store_state,
        has_reserve=node.has_reserve,
        kafka_address=_address_record(node.kafka_address) if node.kafka_address is not None else None,
        open_listeners=node.open_listeners,
        machine=node.machine,
        listeners=map(listener_record, node.listeners),
    )


def _node_of(record: pb.NodeRecord) -> NodeInfo:
    return NodeInfo(
        node_id=record.node_id,
        node_epoch=record.node_epoch,
        store_id=record.store_id,
        start_id=record.start_id,
        client_address=_address_of(record.client_address),
        peer_address=_address_of(record.peer_address),
        rack=record.rack,
        fenced=record.fenced,
        draining=record.draining,
        durability=record.durability,
        version=record.version,
        supported_level=record.supported_level,
        voter=record.voter,
        journal_id=record.journal_id,
        may_vote=record.may_vote,
        store_state=record.store_state,
        has_reserve=record.has_reserve,
        kafka_address=_address_of(record.kafka_address) if record.HasField("kafka_address") else None,
        open_listeners=tuple(record.open_listeners),
        machine=record.machine,
        listeners=tuple(map(listener_of, record.listeners)),
    )


def listener_record(listener: NodeListener) -> pb.NodeListener:
    """Return a named listener as registrations and snapshots have it."""
    client, kafka = (None if one is None else _address_record(one) for one in (listener.client, listener.kafka))
    return pb.NodeListener(name=listener.name, client=client, kafka=kafka)


def listener_of(record: pb.NodeListener) -> NodeListener:
    """Return a named listener as the image has it."""
    client = _address_of(record.client) if record.HasField("client") else None
    return NodeListener(record.name, client, _address_of(record.kafka) if record.HasField("kafka") else None)


def _address_record(address: Address) -> pb.NodeAddress:
    return pb.NodeAddress(host=address.host, port=address.port)


def _address_of(record: pb.NodeAddress) -> Address:
    return Address(record.host, record.port)


_TOPICS_TAG = varint(pb.MetadataSnapshot.TOPICS_FIELD_NUMBER << 3 | 2)  # protobuf's wire type 2: length-delimited


def _topic_record(topic: TopicInfo) -> pb.TopicRecord:
    return pb.TopicRecord(
        topic_id=topic.topic_id,
        name=topic.name,
        config=config_record(topic.config),
        partitions=[_partition_record(info) for info in topic.partitions],
        internal=topic.internal,
        config_epoch=topic.config_epoch,
    )


def _topic_field(topic: TopicInfo) -> bytes:
    data = _topic_record(topic).SerializeToString(deterministic=True)
    return _TOPICS_TAG + varint(len(data)) + data


def _topic_of(record: pb.TopicRecord) -> TopicInfo:
    return TopicInfo(
        topic_id=record.topic_id,
        name=record.name,
        config=config_of(record.config),
        partitions=tuple(_partitions_of(record.partitions)),
        internal=record.internal,
        config_epoch=record.config_epoch,
    )


def _partition_record(info: PartitionInfo) -> pb.PartitionRecord:
    return pb.PartitionRecord(
        replicas=info.replicas,
        isr=info.isr,
        elr=info.elr,
        leader=info.leader,
        leader_epoch=info.leader_epoch,
        partition_epoch=info.partition_epoch,
        leader_node_epoch=info.leader_node_epoch,
        adding=info.adding,
        target=info.target,
        colocated=[pb.ColocatedReplica(node_id=node, counts_as=other) for node, other in info.colocated] or None,
    )


def _partitions_of(records: Iterable[pb.PartitionRecord]) -> Iterable[PartitionInfo]:
    for index, record in enumerate(records):
        yield PartitionInfo(
            partition=index,
            replicas=tuple(record.replicas),
            isr=tuple(record.isr),
            elr=tuple(record.elr),
            leader=record.leader,
            leader_epoch=record.leader_epoch,
            partition_epoch=record.partition_epoch,
            leader_node_epoch=record.leader_node_epoch,
            adding=tuple(record.adding),
            target=tuple(record.target),
            colocated=tuple((one.node_id, one.counts_as) for one in record.colocated),
        )


# ---- consumer groups


def group_record(group: ConsumerGroupMetadata) -> pb.GroupRecord:
    """Return the stored form of a group."""
    return pb.GroupRecord(
        group_id=group.group_id,
        group_epoch=group.group_epoch,
        generation=group.generation,
        assignor=group.assignor,
        members=[member_record(group.members[member_id]) for member_id in sorted(group.members)],
        cause=group.cause,
        rebalanced_ms=group.rebalanced_ms,
        emptied_ms=group.emptied_ms,
    )


_GROUPS_TAG = varint(pb.MetadataSnapshot.GROUPS_FIELD_NUMBER << 3 | 2)


def _group_field(group: ConsumerGroupMetadata) -> bytes:
    data = group_record(group).SerializeToString(deterministic=True)
    return _GROUPS_TAG + varint(len(data)) + data


def group_of(record: pb.GroupRecord) -> ConsumerGroupMetadata:
    """Read the stored form of a group."""
    return ConsumerGroupMetadata(
        group_id=record.group_id,
        group_epoch=record.group_epoch,
        generation=record.generation,
        assignor=record.assignor,
        members={member.member_id: member_of(member) for member in record.members},
        cause=record.cause,
        rebalanced_ms=record.rebalanced_ms,
        emptied_ms=record.emptied_ms,
    )


def member_record(member: GroupMemberInfo) -> pb.GroupMemberRecord:
    """Return the stored form of a member, which is also used in a GroupChange."""
    return pb.GroupMemberRecord(
        member_id=member.member_id,
        instance_id=member.instance_id,
        client_id=member.client_id,
        host=member.host,
        topics=member.topics,
        pattern=member.pattern,
        assignor=member.assignor,
        session_timeout_ms=member.session_timeout_ms,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        max_poll_interval_ms=member.max_poll_interval_ms,
        joined_ms=member.joined_ms,
        owned=_owned(member.owned),
        target=_target(member.target),
    )


def member_of(record: pb.GroupMemberRecord) -> GroupMemberInfo:
    """Read the stored form of a member."""
    return GroupMemberInfo(
        member_id=record.member_id,
        instance_id=record.instance_id,
        client_id=record.client_id,
        host=record.host,
        topics=tuple(record.topics),
        pattern=record.pattern,
        assignor=record.assignor,
        session_timeout_ms=record.session_timeout_ms,
        rebalance_timeout_ms=record.rebalance_timeout_ms,
        max_poll_interval_ms=record.max_poll_interval_ms,
        joined_ms=record.joined_ms,
        owned={
            GroupPartition(share.topic_id, index): granted
            for share in record.owned
            for index, granted in zip(share.partitions, share.granted_generations, strict=True)
        },
        target=frozenset(
            GroupPartition(share.topic_id, index) for share in record.target for index in share.partitions
        ),
    )


def _owned(owned: Mapping[GroupPartition, int]) -> Iterator[pb.GroupShareRecord]:
    by_topic: dict[bytes, list[tuple[int, int]]] = {}
    for (topic_id, index), granted in owned.items():
        by_topic.setdefault(topic_id, []).append((index, granted))
    for topic_id in sorted(by_topic):
        indexes, generations = zip(*sorted(by_topic[topic_id]), strict=True)
        yield pb.GroupShareRecord(topic_id=topic_id, partitions=indexes, granted_generations=generations)


def _target(target: Iterable[GroupPartition]) -> Iterator[pb.GroupShareRecord]:
    by_topic: dict[bytes, list[int]] = {}
    for topic_id, index in target:
        by_topic.setdefault(topic_id, []).append(index)
    for topic_id in sorted(by_topic):
        yield pb.GroupShareRecord(topic_id=topic_id, partitions=sorted(by_topic[topic_id]))

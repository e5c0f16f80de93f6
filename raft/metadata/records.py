"""Converts the image to and from its stored form (MetadataSnapshot). Equal images have equal bytes."""

from collections.abc import Iterable

from google.protobuf.message import DecodeError

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.access_image import NO_ACCESS_TABLE
from penstock.raft.metadata.access_records import AccessEncoder, table_of
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.group_records import GroupEncoder, group_of
from penstock.raft.metadata.image import (
    Address,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    RememberedRequest,
    TopicInfo,
    VoterChange,
)
from penstock.raft.metadata.quota_records import QuotaEncoder, quotas_of
from penstock.raft.metadata.schema_records import RegistryEncoder, registry_of
from penstock.raft.metadata.topic_config import TopicConfig

FORMAT = 1

_LATER = (
    "delete_retention_ms",
    "min_compaction_lag_ms",
    "max_compaction_lag_ms",
    "min_dirty_ratio",
    "timestamp_before_max_ms",
    "timestamp_after_max_ms",
    "key_schema_validation",
    "value_schema_validation",
    "restoring",
)
"""These settings are stored only if they differ from the default, so that data of lower levels stays the same."""
_DEFAULTS = TopicConfig()


class SnapshotError(Exception):
    """The snapshot cannot be read, and the node cannot run without it."""


def encode_image(
    image: MetadataImage,
    groups: GroupEncoder | None = None,
    schemas: RegistryEncoder | None = None,
    access: AccessEncoder | None = None,
    quotas: QuotaEncoder | None = None,
) -> bytes:
    """Encode an image as a snapshot. Callers that encode successive images keep the encoders of the larger parts."""
    snapshot = pb.MetadataSnapshot(
        format=FORMAT,
        version=image.version,
        cluster_id=image.cluster_id,
        feature_level=image.feature_level,
        next_producer_id=image.next_producer_id,
        nodes=[_node_record(image.nodes[node_id]) for node_id in sorted(image.nodes)],
        topics=[_topic_record(image.topics[topic_id]) for topic_id in sorted(image.topics)],
        requests=[
            pb.RequestRecord(request_id=request_id, topic_id=request.topic_id, name=request.name)
            for request_id, request in image.requests.items()
        ],
    )
    last = pb.MetadataSnapshot(voter_change=_change_record(image.voter_change), cluster_uuid=image.cluster_uuid)
    # What follows has the highest field numbers, so this equals a serialization of the complete message.
    return b"".join(
        (
            snapshot.SerializeToString(deterministic=True),
            (groups or GroupEncoder()).encode(image.groups),
            (schemas or RegistryEncoder()).encode(image.schemas),
            (access or AccessEncoder()).encode(image.access),
            (quotas or QuotaEncoder()).encode(image.quotas),
            last.SerializeToString(deterministic=True),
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
        requests={record.request_id: RememberedRequest(record.topic_id, record.name) for record in snapshot.requests},
        groups={record.group_id: group_of(record) for record in snapshot.groups},
        schemas=registry_of(snapshot.schemas),
        access=table_of(snapshot.access) if snapshot.HasField("access") else NO_ACCESS_TABLE,
        quotas=quotas_of(snapshot.quotas),
        voter_change=_change_of(snapshot.voter_change) if snapshot.HasField("voter_change") else None,
    )


def _change_record(change: VoterChange | None) -> pb.ChangeVoters | None:
    return None if change is None else pb.ChangeVoters(node_id=change.node_id, voter=change.voter)


def _change_of(record: pb.ChangeVoters) -> VoterChange:
    return VoterChange(record.node_id, record.voter)


def config_record(config: TopicConfig) -> pb.StoredTopicConfig:
    """Return the stored form of a topic's settings."""
    return pb.StoredTopicConfig(
        min_insync_replicas=config.min_insync_replicas,
        cleanup_policy=config.cleanup_policy,
        retention_time_ms=config.retention_time_ms,
        retention_bytes=config.retention_bytes,
        max_batch_bytes=config.max_batch_bytes,
        timestamp_type=config.timestamp_type,
        unclean_leader_election=config.unclean_leader_election,
        explicit=sorted(config.explicit),
        **{name: getattr(config, name) for name in _LATER if getattr(config, name) != getattr(_DEFAULTS, name)},
    )


def config_of(record: pb.StoredTopicConfig) -> TopicConfig:
    """Read the stored form of a topic's settings."""
    return TopicConfig(
        min_insync_replicas=record.min_insync_replicas,
        cleanup_policy=record.cleanup_policy,
        retention_time_ms=record.retention_time_ms if record.HasField("retention_time_ms") else None,
        retention_bytes=record.retention_bytes,
        max_batch_bytes=record.max_batch_bytes,
        timestamp_type=record.timestamp_type,
        unclean_leader_election=record.unclean_leader_election,
        explicit=frozenset(record.explicit),
        **{field.name: value for field, value in record.ListFields() if field.name in _LATER},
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
        kafka_address=_address_record(node.kafka_address) if node.kafka_address is not None else None,
        open_listeners=node.open_listeners,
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
        kafka_address=_address_of(record.kafka_address) if record.HasField("kafka_address") else None,
        open_listeners=tuple(record.open_listeners),
    )


def _address_record(address: Address) -> pb.NodeAddress:
    return pb.NodeAddress(host=address.host, port=address.port)


def _address_of(record: pb.NodeAddress) -> Address:
    return Address(record.host, record.port)


def _topic_record(topic: TopicInfo) -> pb.TopicRecord:
    return pb.TopicRecord(
        topic_id=topic.topic_id,
        name=topic.name,
        config=config_record(topic.config),
        partitions=[_partition_record(info) for info in topic.partitions],
        internal=topic.internal,
        config_epoch=topic.config_epoch,
    )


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
        )

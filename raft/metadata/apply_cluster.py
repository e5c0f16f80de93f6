"""The part of the metadata state machine that applies committed commands about the whole cluster. Pure.

They create the cluster (genesis), give it a UUID, raise its feature level (like Kafka's metadata.version), allocate
producer ids, and throttle reassignments. Each handler changes `draft`, the next image, or raises CommandRefused.
"""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft import cluster_uuid
from penstock.raft.metadata.command import (
    SUPPORTED_LEVEL,
    UUID_LEVEL,
    CommandRefused,
    UnknownCommandError,
    malformed,
    stale,
)
from penstock.raft.metadata.draft import MetadataImageBuilder

MAX_PRODUCER_ID = 2**62
MAX_BLOCK = 1_000_000
MAX_RESTORED_PRODUCER_IDS = 2**40
"""The highest count that `at_least` may name. It is the margin that a cluster has above its base (ADR 66)."""
MAX_CLUSTER_ID = 255


def genesis(draft: MetadataImageBuilder, command: pb.Genesis, index: int) -> pb.MetadataResult:
    """Create the cluster. Possible only once."""
    del index
    if draft.feature_level > 0:
        raise stale(f"cluster {draft.cluster_id!r} already exists")
    if not 0 < len(command.cluster_id) <= MAX_CLUSTER_ID or command.feature_level < 1:
        raise malformed("the cluster id or the feature level is missing or invalid")
    _stop_above(command.feature_level)
    draft.cluster_id = command.cluster_id
    draft.feature_level = command.feature_level
    if command.feature_level >= UUID_LEVEL and command.cluster_uuid:
        draft.cluster_uuid = _checked(command.cluster_uuid)
    return pb.MetadataResult()


def identify_cluster(draft: MetadataImageBuilder, command: pb.IdentifyCluster, index: int) -> pb.MetadataResult:
    """Give a UUID to a cluster that was founded without one. Possible only once."""
    del index
    if draft.cluster_uuid:
        raise stale(f"the cluster has the UUID {draft.cluster_uuid!r} already")
    if not command.cluster_uuid.startswith(cluster_uuid.UPGRADED):  # lagging nodes would be refused as foreign
        raise malformed(f"the UUID of a cluster that was created without one begins with {cluster_uuid.UPGRADED!r}")
    draft.cluster_uuid = _checked(command.cluster_uuid)
    return pb.MetadataResult()


def _checked(uuid: str) -> str:
    if not cluster_uuid.is_complete(uuid) or len(uuid) > cluster_uuid.MAX_LENGTH:
        raise malformed(f"the cluster's UUID has no random part, or more than {cluster_uuid.MAX_LENGTH} characters")
    return uuid


def raise_feature_level(draft: MetadataImageBuilder, command: pb.RaiseFeatureLevel, index: int) -> pb.MetadataResult:
    """Enable new features, once every registered node supports them."""
    del index
    if command.feature_level <= draft.feature_level:
        raise stale(f"the feature level is already {draft.feature_level}")
    behind = [node.node_id for node in draft.nodes.values() if node.supported_level < command.feature_level]
    if behind:
        text = f"nodes {sorted(behind)} do not support feature level {command.feature_level}"
        raise CommandRefused(pb.REFUSAL_UNSUPPORTED, text)
    _stop_above(command.feature_level)
    draft.feature_level = command.feature_level
    return pb.MetadataResult()


def _stop_above(level: int) -> None:
    if level > SUPPORTED_LEVEL:
        text = (
            f"the cluster has feature level {level}, but this node supports only {SUPPORTED_LEVEL}: upgrade this node"
        )
        raise UnknownCommandError(text)


def allocate_producer_ids(
    draft: MetadataImageBuilder, command: pb.AllocateProducerIds, index: int
) -> pb.MetadataResult:
    """Allocate a block of producer ids. A repeated command allocates another one, unless it has `at_least`."""
    del index
    first = draft.next_producer_id
    if command.at_least > MAX_RESTORED_PRODUCER_IDS:
        raise malformed(f"{command.at_least} producer ids are more than {MAX_RESTORED_PRODUCER_IDS}")
    if command.at_least:
        draft.next_producer_id = max(first, command.at_least)
        return pb.MetadataResult()
    if not 0 < command.count <= MAX_BLOCK or first + command.count > MAX_PRODUCER_ID:
        raise malformed(f"{command.count} producer ids are not in 1..{MAX_BLOCK}, or there are not enough left")
    draft.next_producer_id = first + command.count
    return pb.MetadataResult(first_producer_id=first)


def set_copy_throttle(draft: MetadataImageBuilder, command: pb.SetCopyThrottle, index: int) -> pb.MetadataResult:
    """Set or reset how fast nodes copy partitions that move."""
    del index
    draft.copy_bytes_per_second = command.bytes_per_second if command.HasField("bytes_per_second") else None
    return pb.MetadataResult()

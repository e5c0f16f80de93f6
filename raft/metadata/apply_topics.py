"""The part of the metadata state machine that creates, alters and deletes topics, and adds partitions. Pure.

Checks only what the state's invariants need. The controller checks what users may request before it proposes a command.
`draft` is the next metadata image, and `index` the command's Raft index.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Iterable
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.limits import MAX_PARTITIONS_PER_TOPIC
from penstock.protocol.prefix_quotas import QuotaKey
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.apply_nodes import ID_BYTES
from penstock.raft.metadata.apply_tiers import adapt_tiers
from penstock.raft.metadata.command import CommandRefused, malformed, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import CompletedTopicCreation, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.isr import is_live
from penstock.raft.metadata.prefix_usage import check_growth
from penstock.raft.metadata.records import config_of
from penstock.raft.metadata.topic_rules import RULES_LEVEL, dead_letter_config_problem, replication_factor

MAX_NAME = 255
MAX_REQUEST_ID = 255
MAX_REPLICAS = 1000


def create_topic(draft: MetadataImageBuilder, command: pb.CreateTopic, index: int) -> pb.MetadataResult:
    """Create a topic, or return the one that the same request has created before."""
    earlier = draft.requests.get(command.request_id) if command.request_id else None
    if earlier is not None:
        return _earlier_topic(draft, command, earlier)
    if len(command.topic_id) != ID_BYTES or command.topic_id in draft.topics:
        raise malformed("the topic id does not have 16 bytes, or is in use")
    if not 0 < len(command.name) <= MAX_NAME or len(command.request_id) > MAX_REQUEST_ID:
        raise malformed("the name is empty, or name or request_id is too long")
    if command.name in draft.topic_ids:
        raise CommandRefused(pb.REFUSAL_TOPIC_EXISTS, f"a topic named {command.name!r} already exists")
    topic = TopicInfo(
        topic_id=command.topic_id,
        name=command.name,
        config=_config(command.config),
        partitions=_placed(draft, command.partitions, 0),
        internal=command.internal,
        config_epoch=index,
    )
    _check_rules(draft, topic, None)
    if not (topic.is_exempt_from_quota or command.is_exempt_from_quota):
        check_growth(draft, QuotaKey.PARTITIONS, topic.name, len(topic.partitions))
    draft.put_topic(topic)
    if command.request_id:
        draft.remember(command.request_id, CompletedTopicCreation(topic.topic_id, topic.name))
    return pb.MetadataResult(topic_id=topic.topic_id)


def _earlier_topic(
    draft: MetadataImageBuilder, command: pb.CreateTopic, earlier: CompletedTopicCreation
) -> pb.MetadataResult:
    if earlier.name != command.name:
        text = f"request_id {command.request_id!r} was already used to create topic {earlier.name!r}"
        raise CommandRefused(pb.REFUSAL_REQUEST_REUSED, text)
    if earlier.topic_id not in draft.topics:
        text = f"topic {earlier.name!r} was created by request_id {command.request_id!r}, but deleted since"
        raise CommandRefused(pb.REFUSAL_UNKNOWN_TOPIC, text)
    return pb.MetadataResult(topic_id=earlier.topic_id, repeated_request=True)


def _config(record: pb.StoredTopicConfig) -> TopicConfig:
    if record.min_insync_replicas < 1:
        raise malformed("min_insync_replicas is 0")
    if not 0 <= record.min_dirty_ratio <= 1:  # NaN would make an image differ from itself
        raise malformed("min_dirty_ratio is not in 0..1")
    return config_of(record)


def _check_rules(draft: MetadataImageBuilder, topic: TopicInfo, former: TopicConfig | None) -> None:
    """Refuse new settings if a queue or a reassignment has come first. The controller then checks the request again."""
    if draft.feature_level < RULES_LEVEL:
        return
    if problem := dead_letter_config_problem(draft.queues, topic.name, former, topic.config):
        raise stale(problem)
    minimum = topic.config.min_insync_replicas
    if former is not None and minimum > max(former.min_insync_replicas, replication_factor(topic.partitions)):
        raise stale(f"topic {topic.name!r} has fewer replicas than min_insync_replicas {minimum} by now")


def _placed(
    draft: MetadataImageBuilder, placements: Iterable[pb.PartitionPlacement], first_index: int
) -> tuple[PartitionInfo, ...]:
    partitions = tuple(_partition(draft, placement, first_index + i) for i, placement in enumerate(placements))
    if not partitions or first_index + len(partitions) > MAX_PARTITIONS_PER_TOPIC:
        raise malformed(f"no partitions, or more than {MAX_PARTITIONS_PER_TOPIC}")
    topology = ClusterTopology.of(draft.nodes.values())
    for info in partitions:
        if shared := topology.shared_machines_text(info.replicas):  # two replicas are on the same host
            raise stale(f"{shared} by now")
    return partitions


def _partition(draft: MetadataImageBuilder, placement: pb.PartitionPlacement, index: int) -> PartitionInfo:
    replicas, isr = tuple(placement.replicas), tuple(sorted(placement.isr))
    check_replicas(draft, replicas)
    if len(set(isr)) != len(isr) or not set(isr) <= set(replicas) or placement.leader not in isr:
        raise malformed(f"leader {placement.leader}, ISR {isr} and replicas {replicas} do not match")
    gone = [node_id for node_id in isr if not is_live(draft.nodes, node_id)]
    if gone:
        raise stale(f"nodes {gone} are fenced")
    return PartitionInfo(
        partition=index,
        replicas=replicas,
        isr=isr,
        elr=(),
        leader=placement.leader,
        leader_epoch=0,
        partition_epoch=0,
        leader_node_epoch=draft.nodes[placement.leader].node_epoch,
    )


def check_replicas(draft: MetadataImageBuilder, replicas: tuple[int, ...]) -> None:
    """Refuse a list of replicas that is empty or too long, repeats a node, or names one that never registered."""
    if not 0 < len(replicas) <= MAX_REPLICAS or len(set(replicas)) != len(replicas):
        raise malformed(f"replicas {replicas[:MAX_REPLICAS]} are empty, too many, or repeat a node")
    unknown = [node_id for node_id in replicas if node_id not in draft.nodes]
    if unknown:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_NODE, f"nodes {unknown} have not registered")


def _known(draft: MetadataImageBuilder, topic_id: bytes) -> TopicInfo:
    topic = draft.topics.get(topic_id)
    if topic is None:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_TOPIC, f"no topic has the id {topic_id.hex()}")
    return topic


def alter_topic_config(draft: MetadataImageBuilder, command: pb.AlterTopicConfig, index: int) -> pb.MetadataResult:
    """Replace the settings, unless they have changed since the controller saw them."""
    topic = _known(draft, command.topic_id)
    if command.config_epoch != topic.config_epoch:
        raise stale(f"the settings of topic {topic.name!r} have changed since")
    config = _config(command.config)
    _check_rules(draft, replace(topic, config=config), topic.config)
    adapt_tiers(draft, topic, config)
    put_config(draft, topic, config, index)
    return pb.MetadataResult(topic_id=topic.topic_id)


def put_config(draft: MetadataImageBuilder, topic: TopicInfo, config: TopicConfig, index: int) -> None:
    """Give a topic these settings.

    If a lower min_insync_replicas makes an ISR sufficient, the same command empties the partition's ELR (eligible
    leader replicas, KIP-966), because the high watermark moves without the ELR's members from then on.
    """
    draft.put_topic(replace(topic, config=config, config_epoch=index))
    for before in topic.partitions:
        info = draft.partition(topic.topic_id, before.partition) or before  # this command may have changed it already
        if info.elr and info.copies(info.isr) >= config.min_insync_replicas:
            draft.put_partition(topic.topic_id, replace(info, elr=(), partition_epoch=before.partition_epoch + 1))


def add_partitions(draft: MetadataImageBuilder, command: pb.AddPartitions, index: int) -> pb.MetadataResult:
    """Add partitions after the existing ones."""
    del index
    topic = _known(draft, command.topic_id)
    partition_count = len(topic.partitions)
    if command.present_partitions != partition_count:
        raise stale(f"topic {topic.name!r} now has {partition_count} partitions")
    if command.config_epoch and command.config_epoch != topic.config_epoch:
        # A mirror sends the epoch: after a change of the settings, the topic may belong to another mirror (rule 63).
        raise stale(f"the settings of topic {topic.name!r} have changed since")
    added = _placed(draft, command.partitions, partition_count)
    if draft.feature_level >= RULES_LEVEL and replication_factor(added) < min(
        topic.config.min_insync_replicas, replication_factor(topic.partitions)
    ):
        raise stale(f"topic {topic.name!r} has more replicas and a higher min_insync_replicas by now")
    if topic.config.restoring or not topic.is_exempt_from_quota:  # a restore adds no partitions
        check_growth(draft, QuotaKey.PARTITIONS, topic.name, len(added))
    draft.put_topic(replace(topic, partitions=topic.partitions + added))
    return pb.MetadataResult(topic_id=topic.topic_id)


def delete_topic(draft: MetadataImageBuilder, command: pb.DeleteTopic, index: int) -> pb.MetadataResult:
    """Remove the topic with this id. A topic that is created later with the same name has another id (rule 24)."""
    del index
    topic = _known(draft, command.topic_id)
    draft.drop_topic(topic)
    return pb.MetadataResult(topic_id=topic.topic_id)

"""Decides how the replicas of internal topics follow the Raft voters, so that both survive the same losses. Pure.

    voters    replicas    min_insync_replicas
    1, 2      1 or more   the default for the replicas
    3, 4      3           2
    5         5           3

The controller adds replicas while a voter is being added, and to a topic whose minimum is 3: that one was created
before all five voters had registered. It adds none to other topics, because an upgrade must move no data and an
operator may have chosen fewer. Health warns of those. It never removes a replica. See ADR 86.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.topic_settings import default_min_insync
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.apply_nodes import MAX_VOTERS
from penstock.raft.metadata.image import (
    OFFSETS_TOPIC,
    QUEUES_TOPIC,
    TRANSACTIONS_TOPIC,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicInfo,
)
from penstock.raft.metadata.records import config_record
from penstock.raft.metadata.topic_rules import (
    with_fixed_minimum,
)

MAJORITY = MAX_VOTERS // 2 + 1
"""The min_insync_replicas with five voters. With 2, the two nodes that fail could be the only eligible replicas."""
_NAMES = (OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC)


def voter_ids(image: MetadataImage, configured: Collection[int] = ()) -> set[int]:
    """Return the voters of the metadata and of the Raft configuration. Each lacks some now and then."""
    return {*configured, *(node_id for node_id, node in image.nodes.items() if node.voter)}


def needed_replicas(image: MetadataImage, voters: Collection[int]) -> int:
    """Return how many replicas survive the loss of as many machines as these voters do, registered or not."""
    machines = min(ClusterTopology.of(image.nodes.values()).machine_count(voters), MAX_VOTERS)
    return max(1, machines - 1 + machines % 2)


def with_too_few_replicas(image: MetadataImage) -> Iterator[tuple[str, int, int]]:
    """Yield each internal topic that survives less than the voters: its name, its replicas, and those it needs."""
    needed = needed_replicas(image, voter_ids(image))
    for topic in _internal(image):
        if (fewest := min(len(info.settled) for info in topic.partitions)) < needed:
            yield topic.name, fewest, needed


def next_command(image: MetadataImage, configured: Collection[int]) -> pb.MetadataCommand | None:
    """Return the next change of an internal topic, or None. `configured`: the voters of the Raft configuration."""
    voters, change = voter_ids(image, configured), image.voter_change
    joining = {change.node_id} if change is not None and change.voter else set()
    for topic in _internal(image):
        may_grow = bool(joining) or topic.config.min_insync_replicas == MAJORITY
        moves = growth(image, topic, voters | joining, needed_replicas(image, voters | joining)) if may_grow else None
        if command := moves or _minimum_change(topic, needed_replicas(image, voters)):
            return command
    return None


def before_moves(image: MetadataImage, targets: Iterable[controller.PartitionTarget]) -> list[pb.MetadataCommand]:
    """Return the commands that lower the minimum of the internal topics to which an operator gives fewer replicas."""
    shrinking = {one.topic_id for one in targets if 0 < len(one.replicas) < MAX_VOTERS}
    return [
        _set_minimum(topic, default_min_insync(MAX_VOTERS))
        for topic in _internal(image)
        if topic.topic_id in shrinking and topic.config.min_insync_replicas == MAJORITY
    ]


def _internal(image: MetadataImage) -> list[TopicInfo]:
    topic_ids = (image.topic_ids[name] for name in _NAMES if name in image.topic_ids)
    return [topic for topic in map(image.topics.__getitem__, topic_ids) if topic.internal]


def growth(image: MetadataImage, topic: TopicInfo, node_ids: Collection[int], needed: int) -> pb.MetadataCommand | None:
    """Return the reassignments that add these nodes to partitions with too few replicas. Those that are down count."""
    nodes = {node_id: image.nodes[node_id] for node_id in sorted(node_ids) if node_id in image.nodes}
    topology = ClusterTopology.of(image.nodes.values())
    load = Counter(node_id for info in topic.partitions for node_id in info.settled)
    moves = [
        pb.Reassignment(
            topic_id=topic.topic_id, partition=info.partition, partition_epoch=info.partition_epoch, target=target
        )
        for info in topic.partitions
        if (target := _filled(info, needed, nodes, topology, load)) != info.settled
    ]
    if not moves:
        return None
    return pb.MetadataCommand(reassign_partitions=pb.ReassignPartitions(reassignments=moves))


def _filled(
    info: PartitionInfo, needed: int, nodes: Mapping[int, NodeInfo], topology: ClusterTopology, load: Counter[int]
) -> tuple[int, ...]:
    """Return the replicas with more of `nodes`: in the least used racks, live ones first. `load` counts them."""
    replicas = info.settled
    while len(replicas) < needed and (free := topology.on_other_machines(nodes, replicas)):
        in_rack = Counter(topology.racks[node_id] for node_id in replicas)
        *_, chosen = min((in_rack[nodes[one].rack], nodes[one].fenced, load[one], one) for one in free)
        load[chosen] += 1
        replicas += (chosen,)
    return replicas


def _minimum_change(topic: TopicInfo, needed: int) -> pb.MetadataCommand | None:
    """Return the change of the minimum, if any. It rises only when five replicas are in sync, and so stops no write."""
    if topic.config.min_insync_replicas == MAJORITY:
        return _set_minimum(topic, default_min_insync(MAX_VOTERS)) if needed < MAX_VOTERS else None
    is_ready = needed == MAX_VOTERS and all(not one.target and len(one.isr) >= needed for one in topic.partitions)
    return _set_minimum(topic, MAJORITY) if is_ready else None


def _set_minimum(topic: TopicInfo, minimum: int) -> pb.MetadataCommand:
    config = config_record(with_fixed_minimum(topic.config, minimum))
    change = pb.AlterTopicConfig(topic_id=topic.topic_id, config=config, config_epoch=topic.config_epoch)
    return pb.MetadataCommand(alter_topic_config=change)

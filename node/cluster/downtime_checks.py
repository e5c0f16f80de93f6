"""Checks whether a node, or all nodes of a machine, may be taken offline for a while. Pure."""

from collections.abc import Collection, Iterator

from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicInfo

SHOWN = 5
"""Number of partitions that a message names. The rest are counted."""


def objections(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return what would stop working without the nodes, or breaks a rule. Empty: they may go offline.

    Partitions with a single replica do not count, because their topic was created that way. See
    `single_replica_partitions`.
    """
    gone, subject = {*node_ids, *_absent(image)}, subject_of(node_ids)
    found = [text for topic, info in _in_sync_on(image, node_ids) if (text := _objection(topic, info, gone, subject))]
    if len(found) > SHOWN:
        found = [*found[:SHOWN], f"and {len(found) - SHOWN} more partitions"]
    return [*found, *_quorum_objection(image, node_ids)]


def subject_of(node_ids: Collection[int]) -> str:
    """Return how an objection names what goes offline."""
    return "this node" if len(node_ids) == 1 else "this machine"


def single_replica_partitions(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return the partitions whose only replica is on one of the nodes. They are unavailable meanwhile."""
    return [_name(topic, info) for topic, info in _in_sync_on(image, node_ids) if len(info.replicas) == 1]


def loss_of_quorum(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return what it means that no majority exists without these nodes, though all voters are up.

    The metadata cannot change then, and soon no node serves any more. `objections` allows it, because a node of such a
    cluster could never be maintained.
    """
    voters = sorted(node.node_id for node in image.nodes.values() if node.voter)
    own = [node_id for node_id in voters if node_id in node_ids]
    if not own or 2 * len(own) < len(voters):
        return []
    if len(node_ids) > 1:
        what = f"this machine has {own} of the voters {voters}"
    else:
        what = (
            "this node is the only voter" if len(voters) == 1 else f"there are two voters, {voters}, and each is needed"
        )
    return [f"{what}: the whole cluster stops while it is offline"]


def _in_sync_on(image: MetadataImage, node_ids: Collection[int]) -> Iterator[tuple[TopicInfo, PartitionInfo]]:
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            if any(member in node_ids for member in info.isr):
                yield topic, info


def _name(topic: TopicInfo, info: PartitionInfo) -> str:
    return f"partition {info.partition} of {topic.name!r}"


def _absent(image: MetadataImage) -> set[int]:
    """Return the nodes that are offline or about to stop."""
    return {node.node_id for node in image.nodes.values() if node.fenced or node.draining}


def _objection(topic: TopicInfo, info: PartitionInfo, gone: set[int], subject: str) -> str | None:
    if len(info.replicas) == 1:
        return None
    rest = [member for member in info.isr if member not in gone]
    minimum = topic.config.min_insync_replicas
    if not rest:
        return f"{_name(topic, info)} is in sync only on {subject}"
    if info.copies(rest) < minimum:
        return f"{_name(topic, info)} would be in sync only on {rest}, but needs {minimum} in-sync replicas"
    return None


def _quorum_objection(image: MetadataImage, node_ids: Collection[int]) -> Iterator[str]:
    """Check that the voters keep a majority. With one or two voters there is never one without this node."""
    voters = [node for node in image.nodes.values() if node.voter]
    if not any(node.node_id in node_ids for node in voters):
        return
    others = [node for node in voters if node.node_id not in node_ids]
    gone = _absent(image)
    absent = sorted(node.node_id for node in others if node.node_id in gone or not node.may_vote)
    if absent and len(others) - len(absent) <= len(voters) // 2:
        yield f"voters {absent} are unavailable, and without {subject_of(node_ids)} there would be no majority"

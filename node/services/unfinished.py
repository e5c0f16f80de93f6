"""Warns of work that was begun and may wait for somebody: restores, drains, moves and votes for nodes that are down."""

from collections import Counter
from collections.abc import Iterator

from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.isr import is_live
from penstock.v1 import cluster_service_pb2 as pb

NAMED = 3
"""So many topics are named."""


def unfinished(image: MetadataImage) -> list[pb.HealthProblem]:
    """Return a warning for each backup that is being restored, and for each node that drains or is waited for."""
    return [*_restores(image), *_drains(image), *_moves(image), *_voter_change(image)]


def _restores(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    backups: dict[str, list[str]] = {}
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        if topic.config.restoring:
            backups.setdefault(topic.config.restoring, []).append(topic.name)
    for backup, names in sorted(backups.items()):
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        name, skips, _ = backup.partition(" --skip-damaged")
        source = f"{name!r}{skips and f' with{skips}'}"
        message = f"being restored from the backup {source}, and not complete: {', '.join(names[:NAMED])}{more}"
        yield pb.HealthProblem(reason="RESTORE_UNFINISHED", message=message, metadata={"backup": backup})


def _drains(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    for node_id, node in sorted(image.nodes.items()):
        if node.draining and not node.fenced:
            message = f"broker {node_id} is draining, until it is undrained or started again"
            yield pb.HealthProblem(reason="BROKER_DRAINING", message=message, metadata={"node_id": str(node_id)})


def _moves(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    waiting = Counter(
        node_id
        for topic in image.topics.values()
        for info in topic.partitions
        for node_id in info.target
        if not is_live(image.nodes, node_id) and node_id not in info.isr
    )
    for node_id, count in sorted(waiting.items()):
        message = f"{count} partition{'s' * (count != 1)} cannot move to broker {node_id}: it is down"
        yield pb.HealthProblem(reason="MOVES_WAIT", message=message, metadata={"node_id": str(node_id)})


def _voter_change(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    change = image.voter_change
    if change is not None and change.voter and not is_live(image.nodes, change.node_id):
        message = f"broker {change.node_id} cannot become a voter: it is down"
        yield pb.HealthProblem(reason="VOTER_CHANGE_WAITS", message=message, metadata={"node_id": str(change.node_id)})

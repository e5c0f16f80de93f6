"""Handles users' requests to begin, cancel or check reassignments, and to elect preferred leaders.

Any node takes such a request, and the controller decides. Each partition has its own result, so one that is refused
does not stop the others.
"""

from collections.abc import Sequence
from typing import NamedTuple

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.controller.move_requests import outdated
from penstock.node.cluster.controller.reassignments import reassignment
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.apply_partitions import reassign_partitions
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.isr import is_live
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1

MAX_PARTITIONS = 10_000
"""The maximum number of partitions in one request."""

_REASONS = {
    pb.REFUSAL_UNKNOWN_TOPIC: Reason.UNKNOWN_TOPIC,
    pb.REFUSAL_UNKNOWN_PARTITION: Reason.UNKNOWN_PARTITION,
    pb.REFUSAL_INELIGIBLE_MEMBER: Reason.LEADER_NOT_AVAILABLE,
    pb.REFUSAL_STALE: Reason.OVERLOADED,
}


def error_of(result: pb.ChangeResult) -> PenstockError | None:
    """Return the error that a refused change means for its caller, or None if it was not refused."""
    if result.refusal == pb.REFUSAL_UNSPECIFIED:
        return None
    return PenstockError(_REASONS.get(result.refusal, Reason.INVALID_ARGUMENT), result.detail)


def check_count(count: int) -> None:
    """Raise INVALID_ARGUMENT for too many partitions."""
    if count > MAX_PARTITIONS:
        text = f"the request has {count} partitions, the limit is {MAX_PARTITIONS}: split it"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def problem(image: MetadataImage, asked: v1.PartitionReassignment) -> PenstockError | None:
    """Return the error for an invalid request that the metadata's own checks would let through, or None."""
    if asked.cancel == bool(asked.replicas):
        text = f"partition {asked.partition}: give either replicas, the preferred leader first, or cancel"
        return PenstockError(Reason.INVALID_ARGUMENT, text)
    info = image.partition(asked.topic_id, asked.partition)
    current_replicas = () if info is None else info.replicas
    down = [node for node in asked.replicas if node in image.nodes and not is_live(image.nodes, node)]
    new_and_down = [node for node in down if node not in current_replicas]
    if new_and_down:
        text = f"partition {asked.partition} cannot be moved to nodes {new_and_down}, which are down: start them first"
        return PenstockError(Reason.INVALID_ARGUMENT, text)
    return None


def targets(asked: Sequence[v1.PartitionReassignment]) -> list[controller.PartitionTarget]:
    """Return the requests as the controller takes them."""
    return [
        controller.PartitionTarget(
            topic_id=one.topic_id,
            partition=one.partition,
            replicas=one.replicas,
            expected_replicas=one.expected_replicas,
        )
        for one in asked
    ]


def rehearse(image: MetadataImage, asked: Sequence[v1.PartitionReassignment]) -> list[pb.ChangeResult]:
    """Return the results that applying the requests would have, as a dry run."""
    checked = [(one, outdated(image, one)) for one in targets(asked)]
    changes = [reassignment(image, one) for one, refusal in checked if refusal is None]
    result = reassign_partitions(
        MetadataImageBuilder(image), pb.ReassignPartitions(reassignments=changes), image.version + 1
    )
    applied = iter(result.changes)
    return [next(applied) if refusal is None else refusal for _, refusal in checked]


def _move_errors(
    asked: Sequence[v1.PartitionReassignment], results: Sequence[pb.ChangeResult]
) -> list[PenstockError | None]:
    """Return the error or None for each move. One that was planned from a stale state must be planned again."""
    return [
        PenstockError(Reason.PARTITION_CHANGED, result.detail)
        if one.expected_replicas and result.refusal == pb.REFUSAL_STALE
        else error_of(result)
        for one, result in zip(asked, results, strict=True)
    ]


class PartitionChangeResults(NamedTuple):
    """One error or None for each partition, in the order asked, and a metadata version that includes the changes."""

    errors: list[PenstockError | None]
    metadata_version: int


async def reassign(
    client: ControllerClient,
    image: MetadataImage,
    asked: Sequence[v1.PartitionReassignment],
    timeout_s: float,
    *,
    validate_only: bool = False,
) -> PartitionChangeResults:
    """Begin or cancel reassignments (KIP-455). `image`: this node's latest one.

    Raises INVALID_ARGUMENT for too many partitions, and the errors of ControllerClient.reassign_partitions.
    """
    check_count(len(asked))
    errors = [problem(image, one) for one in asked]
    valid = [one for one, error in zip(asked, errors, strict=True) if error is None]
    if validate_only:
        return _merged(errors, _move_errors(valid, rehearse(image, valid)), image.version)
    if not valid:
        return PartitionChangeResults(errors, image.version)
    request = controller.ReassignPartitionsRequest(targets=targets(valid))
    response = await client.reassign_partitions(request, timeout_s)
    return _merged(errors, _move_errors(valid, response.changes), response.metadata_version)


async def elect_preferred_leaders(
    client: ControllerClient,
    asked: Sequence[common.TopicPartition],
    timeout_s: float,
) -> PartitionChangeResults:
    """Make the first replica of each partition its leader, if it is in sync. Raises INVALID_ARGUMENT for too many."""
    check_count(len(asked))
    request = controller.ElectPreferredLeadersRequest(partitions=asked)
    response = await client.elect_preferred_leaders(request, timeout_s)
    return PartitionChangeResults([error_of(result) for result in response.changes], response.metadata_version)


def led_by_others(image: MetadataImage) -> list[common.TopicPartition]:
    """Return the partitions whose leader is not the preferred one, internal ones included, up to the limit."""
    partitions = [
        common.TopicPartition(topic_id=topic.topic_id, partition=info.partition)
        for topic in image.topics.values()
        for info in topic.partitions
        if info.leader != info.replicas[0]
    ]
    return partitions[:MAX_PARTITIONS]


def _merged(
    local_errors: list[PenstockError | None], later_errors: list[PenstockError | None], version: int
) -> PartitionChangeResults:
    """Fill the slots of `local_errors` that have no error with the later results."""
    rest = iter(later_errors)
    return PartitionChangeResults([error if error is not None else next(rest) for error in local_errors], version)

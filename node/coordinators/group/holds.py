"""Finds the lowest offsets that the groups of this node have committed (rule 133). Loop thread only.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.internal.v1 import group_holds_pb2 as pb
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import OFFSETS_TOPIC, GroupPartition


async def find_group_holds(
    coordinators: LocalGroupCoordinators, pace: LoopWorkBudget, request: pb.FindGroupHoldsRequest
) -> pb.FindGroupHoldsResponse:
    """Return the lowest committed offset in each partition of the topics. Raises as `LocalCoordinators.at` does."""
    offsets_topic, topic_ids = coordinators.topic, set(request.topic_ids)
    if offsets_topic is None:
        raise PenstockError(Reason.METADATA_BEHIND, f"this node does not know {OFFSETS_TOPIC} yet")
    lowest: dict[GroupPartition, tuple[int, str]] = {}
    for index in request.coordinators:
        coordinator = coordinators.at(offsets_topic, index)
        for group_id in sorted({group_id for topic_id in topic_ids for group_id in coordinator.groups_in(topic_id)}):
            commits = coordinator.stored_commits(group_id)
            for partition, commit in commits.items():
                if partition.topic_id in topic_ids and (
                    partition not in lowest or commit.offset < lowest[partition][0]
                ):
                    lowest[partition] = commit.offset, group_id
            await pace.admit(len(commits))
    return pb.FindGroupHoldsResponse(
        holds=(
            pb.GroupHold(topic_id=partition.topic_id, partition=partition.partition, offset=offset, group_id=group_id)
            for partition, (offset, group_id) in lowest.items()
        )
    )

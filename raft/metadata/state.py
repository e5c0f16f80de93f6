"""The metadata state machine: applies a command to an image, and returns the next image and a result. Pure.

Deterministic: it uses no clock, no random numbers and no IO. Every command has a result, whatever it contains. A
refused command changes only the version. There is one exception: if the cluster has committed a command that this
version does not know, it raises UnknownCommandError, and the node stops.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata import (
    apply_access,
    apply_backup_reports,
    apply_cluster,
    apply_groups,
    apply_nodes,
    apply_partitions,
    apply_prefix_quotas,
    apply_queues,
    apply_schemas,
    apply_tiers,
    apply_topics,
)
from penstock.raft.metadata.command import RESTART_LEVEL, CommandRefused, body, decode, level_of, malformed
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.history import record_history
from penstock.raft.metadata.image import MetadataImage

_HANDLERS: dict[str, Callable[[MetadataImageBuilder, Any, int], pb.MetadataResult]] = {
    "genesis": apply_cluster.genesis,
    "identify_cluster": apply_cluster.identify_cluster,
    "raise_feature_level": apply_cluster.raise_feature_level,
    "set_copy_throttle": apply_cluster.set_copy_throttle,
    "register_node": apply_nodes.register_node,
    "fence_node": apply_nodes.fence_node,
    "drain_node": apply_nodes.drain_node,
    "remove_node": apply_nodes.remove_node,
    "note_store_state": apply_nodes.note_store_state,
    "change_voters": apply_nodes.change_voters,
    "reserve_restart": apply_nodes.reserve_restart,
    "admit_voter": apply_nodes.admit_voter,
    "create_topic": apply_topics.create_topic,
    "alter_topic_config": apply_topics.alter_topic_config,
    "add_partitions": apply_topics.add_partitions,
    "delete_topic": apply_topics.delete_topic,
    "alter_isr": apply_partitions.alter_isr,
    "elect_leaders": apply_partitions.elect_leaders,
    "alter_replicas": apply_partitions.alter_replicas,
    "allocate_producer_ids": apply_cluster.allocate_producer_ids,
    "reassign_partitions": apply_partitions.reassign_partitions,
    "complete_reassignments": apply_partitions.complete_reassignments,
    "alter_groups": apply_groups.alter_groups,
    "register_schema": apply_schemas.register_schema,
    "delete_schemas": apply_schemas.delete_schemas,
    "configure_schemas": apply_schemas.configure_schemas,
    "alter_users": apply_access.alter_users,
    "alter_acls": apply_access.alter_acls,
    "copy_access": apply_access.copy_access,
    "alter_quotas": apply_access.alter_quotas,
    "alter_queue": apply_queues.alter_queue,
    "set_tiers": apply_tiers.set_tiers,
    "alter_backup_reports": apply_backup_reports.alter_backup_reports,
    "alter_prefix_quota": apply_prefix_quotas.alter_prefix_quota,
    "note_prefix_usage": apply_prefix_quotas.note_prefix_usage,
}


class CommandApplyResult(NamedTuple):
    """The result of a command, and the image after it."""

    image: MetadataImage
    result: pb.MetadataResult


def apply(image: MetadataImage, index: int, data: bytes) -> CommandApplyResult:
    """Apply the command at a Raft index. Raises only UnknownCommandError."""
    draft = MetadataImageBuilder(image)
    try:
        result = _apply(image, draft, index, data)
    except CommandRefused as refused:
        result = pb.MetadataResult(refusal=refused.refusal, detail=refused.detail)
        return CommandApplyResult(replace(image, version=index), result)
    return CommandApplyResult(draft.build(index), result)


def _apply(image: MetadataImage, draft: MetadataImageBuilder, index: int, data: bytes) -> pb.MetadataResult:
    command = decode(data)
    if command is None or not data:
        raise malformed("the entry is not a metadata command")
    level = level_of(command)
    is_for_any_level = command.HasField("reserve_restart") and level == RESTART_LEVEL
    if level > draft.feature_level and not is_for_any_level:
        text = f"the command needs feature level {level}, but the cluster has {draft.feature_level}"
        raise CommandRefused(pb.REFUSAL_UNSUPPORTED, text)
    kind, content = body(command)
    result = _HANDLERS[kind](draft, content, index)
    record_history(image, draft, command)
    return result

"""Encodes and decodes the commands of the metadata state machine, which are the entries of the Raft log.

Owns the kinds of commands, the feature level that each needs, and their refusals. `raft.metadata.state` applies them.
The feature level is like Kafka's metadata.version: it rises only when all nodes support the new level.
"""

from collections.abc import Iterable, Iterator

from google.protobuf.message import DecodeError, Message

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import TOPIC_SETTINGS
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import common_pb2 as common

SUPPORTED_LEVEL = 26
"""Highest feature level that this version supports. A command with a new meaning needs a higher one."""

OLDEST_LEVEL = 25
"""Lowest feature level at which a node serves. The levels below it matter only for replaying stored commands."""

REASSIGNMENT_LEVEL = 2
"""First feature level with reassignments of partitions."""

COMPACTION_LEVEL = 3
"""First feature level with compacted topics and their settings, and with the state of stores in the metadata."""

GROUP_LEVEL = 4
"""First feature level with consumer groups."""


KAFKA_LEVEL = 6
"""First feature level with Kafka's batches. It has no command."""

SCHEMA_LEVEL = 7
"""First feature level with the schema registry."""

ACCESS_LEVEL = 8
"""First feature level with users and ACLs, and with their limits."""

REMOVAL_LEVEL = 8
"""First feature level at which a cluster can forget a node."""

RESTORE_LEVEL = 9
"""First feature level at which topics can be restored from a backup."""

VOTERS_LEVEL = 10
"""First feature level at which operators can change the voters."""

EXPLICIT_LEVEL = 10
"""First feature level at which a cluster remembers which topic settings were explicitly set to their defaults."""

UUID_LEVEL = 11
"""First feature level at which a cluster has a UUID."""

NO_CLEANUP_LEVEL = 12
"""First feature level with the cleanup policy NONE."""


MACHINE_LEVEL = 12
"""First feature level at which a cluster stores each node's machine (host)."""

QUEUE_LEVEL = 13
"""First feature level with queues, and with the internal topic __queues."""

MIRROR_LEVEL = 14
"""First feature level with mirrored topics, and with the records of mirrors in __offsets."""

FINISHED_LEVEL = 15
"""First feature level at which a topic can delete the records that its queues have finished."""

LISTENERS_LEVEL = 16
"""First feature level at which a cluster keeps its nodes' named listeners."""

THROTTLE_LEVEL = 16
"""First feature level with a cluster-wide throttle for copying partitions to new replicas."""

RESTART_LEVEL = 16
"""Nodes that support this level store which nodes may restart now, whatever the level of their cluster (ADR 72)."""

TIER_LEVEL = 17
"""First feature level with tiered topics."""


LINEAGE_LEVEL = 19
"""First feature level at which a topic remembers the topics that it continues."""

COUNTER_LEVEL = 19
"""First feature level at which one command raises the count of producer ids to a given number."""

HISTORY_LEVEL = 19
"""First feature level at which a cluster records its origins, and that it has removed rights. It has no command."""

CATALOG_LEVEL = 20
"""First feature level with tiers in catalogs, with the state of their location, and with tiers of mirrored topics and
of topics that are being restored."""

BACKUP_REPORT_LEVEL = 21
"""First feature level with a report for each location of backups."""


PREFIX_QUOTA_LEVEL = 22
"""First feature level with quotas for prefixes of names."""

RESERVE_LEVEL = 22
"""First feature level at which full nodes stay in the ISRs that need them."""

PRIORITY_LEVEL = 23
"""First feature level at which a queue can prefer some of its topics."""

ACCESS_COPY_LEVEL = 23
"""First feature level at which a mirror keeps users and ACLs in step with its source."""

LETTER_LEVEL = 24
"""First feature level at which a queue retries a job from its dead letter, so that the job's record may be deleted,
and at which no quota refuses a topic for such letters."""

KEY_INDEX_LEVEL = 25
"""First feature level at which a topic can have an index of its keys, and a queue can be paused."""

QUEUE_ORDER_LEVEL = 26
"""First feature level at which a queue's order can be altered, and it knows that its default deliveries were named."""

KEY_REQUEST_LEVEL = 26
"""First feature level at which the stamp of an append by key stands for its request id together with its key."""

READ_USERS_LEVEL = 26
"""Once all nodes support this level, the hashes of passwords and tokens need READ_USERS, whatever the cluster's level.

No command needs it: every version stores an ACL with any operation, also from a restore, and must replay it alike.
"""

_LEVELS = {
    "genesis": 0,
    "reassign_partitions": REASSIGNMENT_LEVEL,
    "complete_reassignments": REASSIGNMENT_LEVEL,
    "note_store_state": COMPACTION_LEVEL,
    "alter_groups": GROUP_LEVEL,
    "register_schema": SCHEMA_LEVEL,
    "delete_schemas": SCHEMA_LEVEL,
    "configure_schemas": SCHEMA_LEVEL,
    "alter_users": ACCESS_LEVEL,
    "alter_acls": ACCESS_LEVEL,
    "alter_quotas": ACCESS_LEVEL,
    "remove_node": REMOVAL_LEVEL,
    "change_voters": VOTERS_LEVEL,
    "identify_cluster": UUID_LEVEL,
    "alter_queue": QUEUE_LEVEL,
    "set_copy_throttle": THROTTLE_LEVEL,
    "reserve_restart": RESTART_LEVEL,
    "set_tiers": TIER_LEVEL,
    "alter_backup_reports": BACKUP_REPORT_LEVEL,
    "alter_prefix_quota": PREFIX_QUOTA_LEVEL,
    "note_prefix_usage": PREFIX_QUOTA_LEVEL,
    "copy_access": ACCESS_COPY_LEVEL,
}
"""The feature level that a kind of command needs, if it is not 1."""

_WITH_CONFIG = frozenset({"create_topic", "alter_topic_config"})
_SETTING_LEVELS = {one.attribute: one.feature_level for one in TOPIC_SETTINGS}
_SETTING_LEVELS |= {"explicit": EXPLICIT_LEVEL, "lineage": LINEAGE_LEVEL}

Refusal = pb.Refusal


class UnknownCommandError(Exception):
    """This version cannot apply a command that the cluster has committed. The node must stop and be upgraded."""


def encode(command: pb.MetadataCommand) -> bytes:
    """Encode a command as a log entry, with the feature level that it needs."""
    stamped = pb.MetadataCommand()
    stamped.CopyFrom(command)
    stamped.feature_level = level_of(command)
    return stamped.SerializeToString(deterministic=True)


def decode(data: bytes) -> pb.MetadataCommand | None:
    """Decode a command. Return None if the bytes are not a MetadataCommand of any version."""
    try:
        return pb.MetadataCommand.FromString(data)
    except DecodeError:
        return None


def uuid_given_by(data: bytes) -> str:
    """Return the UUID that a command gives to a cluster that was founded without one, or "" for other commands."""
    command = decode(data)
    return "" if command is None else command.identify_cluster.cluster_uuid


def level_of(command: pb.MetadataCommand) -> int:
    """Return the lowest feature level at which a cluster may apply the command."""
    kind = command.WhichOneof("kind")
    needed_level = _LEVELS.get(kind, 1) if kind else 0
    if kind in _WITH_CONFIG:
        needed_level = _level_of_config(getattr(command, kind).config)
    if kind == "configure_schemas" and command.configure_schemas.HasField("mirror"):
        needed_level = MIRROR_LEVEL
    if kind == "register_schema" and (command.register_schema.copied or command.register_schema.replaced):
        needed_level = MIRROR_LEVEL
    if command.allocate_producer_ids.at_least:
        needed_level = COUNTER_LEVEL
    if command.note_store_state.has_reserve:
        needed_level = RESERVE_LEVEL
    if kind == "alter_queue" and _has_priorities(command.alter_queue.settings):
        needed_level = PRIORITY_LEVEL
    if command.alter_queue.settings.paused:
        needed_level = KEY_INDEX_LEVEL
    if command.alter_queue.changes_order or command.alter_queue.settings.default_deliveries_named:
        needed_level = QUEUE_ORDER_LEVEL
    if command.set_tiers.HasField("location"):
        needed_level = CATALOG_LEVEL
    return max(needed_level, command.feature_level, LETTER_LEVEL * command.create_topic.is_exempt_from_quota)


def _has_priorities(settings: pb.StoredQueueSettings) -> bool:
    return bool(settings.priorities or settings.lower_priority_percent or settings.include_priority_topics)


def _level_of_config(config: pb.StoredTopicConfig) -> int:
    """Return the level that settings need: a higher one if versions of a lower level would drop or ignore some."""
    level = max((_SETTING_LEVELS[field.name] for field, _ in config.ListFields()), default=1)
    if config.cleanup_policy == common.CLEANUP_POLICY_NONE:
        return max(level, NO_CLEANUP_LEVEL)
    return max(level, COMPACTION_LEVEL) if config.cleanup_policy > common.CLEANUP_POLICY_DELETE else level


def body(command: pb.MetadataCommand) -> tuple[str, Message]:
    """Return kind and content of a command. Raises UnknownCommandError if this version does not know the kind."""
    kind = command.WhichOneof("kind")
    if kind is None:
        text = "the cluster has committed a metadata command that this version does not know: upgrade this node"
        raise UnknownCommandError(text)
    content: Message = getattr(command, kind)
    return kind, content


def decode_result(data: bytes) -> pb.MetadataResult:
    """Decode the result of `apply`."""
    return pb.MetadataResult.FromString(data)


class CommandRefused(Exception):  # noqa: N818  an outcome, not a fault
    """The refusal of a command, or of one change in it. It has no effect; the state machine makes it a result."""

    def __init__(self, refusal: pb.Refusal.ValueType, detail: str) -> None:
        super().__init__(detail)
        self.refusal = refusal
        self.detail = detail


def malformed(detail: str) -> CommandRefused:
    """Refuse a command that no controller should send."""
    return CommandRefused(pb.REFUSAL_MALFORMED, detail)


def stale(detail: str) -> CommandRefused:
    """Refuse a command that was decided on metadata which has changed since."""
    return CommandRefused(pb.REFUSAL_STALE, detail)


def over_limit(limit: CountLimit, detail: str) -> CommandRefused:
    """Return the refusal of a command that would exceed a limit. Its text names the remedy."""
    return CommandRefused(pb.REFUSAL_LIMIT, f"{detail}: {limit.remedy}")


def all_support(image: MetadataImage, level: int) -> bool:
    """Return whether every registered node supports the feature level."""
    return all(node.supported_level >= level for node in image.nodes.values())


def check_level(image: MetadataImage, level: int) -> None:
    """Raise UNSUPPORTED if the cluster is below this feature level, and the controller could not raise it that far."""
    behind = [node.node_id for node in image.nodes.values() if node.supported_level < level]
    if image.feature_level < level and behind:
        raise PenstockError(
            Reason.UNSUPPORTED,
            f"this needs feature level {level}, which nodes {sorted(behind)} do not support: upgrade them first",
        )


# ---- Packs changes of groups into commands, as many into each as its size allows.

FRAME_BYTES = 1024
"""Upper limit for what consensus adds around a change in its log."""


def oversize_refusal(change: pb.GroupChange, command_bytes: int) -> pb.ChangeResult | None:
    """Return the refusal of a change that does not fit into a command of `command_bytes`, or None."""
    size, max_bytes = change.ByteSize(), command_bytes - FRAME_BYTES
    if size <= max_bytes:
        return None
    detail = f"a change of group {change.group_id[:100]!r} has {size} bytes, the limit is {max_bytes}"
    return pb.ChangeResult(refusal=pb.REFUSAL_LIMIT, detail=detail)


def group_commands(changes: Iterable[pb.GroupChange], command_bytes: int) -> Iterator[pb.AlterGroups]:
    """Yield the commands, in order. All changes must fit. Commands are filled up to half of `command_bytes`."""
    command, packed_bytes = pb.AlterGroups(), 0
    for change in changes:
        size = change.ByteSize()
        if command.changes and packed_bytes + size > command_bytes // 2:
            yield command
            command, packed_bytes = pb.AlterGroups(), 0
        command.changes.append(change)
        packed_bytes += size
    if command.changes:
        yield command

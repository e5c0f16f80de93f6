"""Encodes and decodes the commands of the metadata state machine, which are the entries of the Raft log.

Owns the kinds of commands, and the feature level that each needs. `raft.metadata.state` applies them.
"""

from google.protobuf.message import DecodeError, Message

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.v1 import common_pb2 as common

SUPPORTED_LEVEL = 11
"""Highest feature level that this version supports. A command with a new meaning needs a higher one."""

REASSIGNMENT_LEVEL = 2
"""First feature level with reassignments of partitions."""

COMPACTION_LEVEL = 3
"""First feature level with compacted topics and their settings, and with the state of stores in the metadata."""

GROUP_LEVEL = 4
"""First feature level with consumer groups."""

TRANSACTION_LEVEL = 5
"""First feature level with transactions. It has no command of its own: the creation of __transactions needs it, so that
every node of the cluster knows markers."""

KAFKA_LEVEL = 6
"""First feature level with Kafka's batches. It has no command: a leader asks for it before it appends the first one."""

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
"""First feature level at which a cluster knows settings of topics that were set to their defaults."""

UUID_LEVEL = 11
"""First feature level at which a cluster has a UUID. The controller raises the level to it as soon as it can."""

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
}
"""The feature level that a kind of command needs, if it is not 1."""

_WITH_CONFIG = frozenset({"create_topic", "alter_topic_config"})
_FIRST_SETTING_OF_COMPACTION = pb.StoredTopicConfig.DELETE_RETENTION_MS_FIELD_NUMBER
_FIRST_SETTING_OF_SCHEMAS = pb.StoredTopicConfig.KEY_SCHEMA_VALIDATION_FIELD_NUMBER
_FIRST_SETTING_OF_RESTORES = pb.StoredTopicConfig.RESTORING_FIELD_NUMBER
_EXPLICIT_SETTINGS = pb.StoredTopicConfig.EXPLICIT_FIELD_NUMBER

Refusal = pb.Refusal
Result = pb.MetadataResult


class UnknownCommandError(Exception):
    """This version cannot apply a command that the cluster has committed. The node must stop and be upgraded."""


def encode(command: pb.MetadataCommand) -> bytes:
    """Encode a command as a log entry, with the feature level that it needs."""
    stamped = pb.MetadataCommand()
    stamped.CopyFrom(command)
    stamped.feature_level = level_of(command)
    return stamped.SerializeToString(deterministic=True)


def decode(data: bytes) -> pb.MetadataCommand | None:
    """Decode a command. None: the bytes are not a MetadataCommand of any version."""
    try:
        return pb.MetadataCommand.FromString(data)
    except DecodeError:
        return None


def uuid_given_by(data: bytes) -> str:
    """Return the UUID that a command gives to a cluster that was founded without one. Empty: it is another command."""
    command = decode(data)
    return "" if command is None else command.identify_cluster.cluster_uuid


def level_of(command: pb.MetadataCommand) -> int:
    """Return the lowest feature level at which a cluster may apply the command."""
    kind = command.WhichOneof("kind")
    known = _LEVELS.get(kind, 1) if kind else 0
    if kind in _WITH_CONFIG:
        known = _level_of_config(getattr(command, kind).config)
    return max(known, command.feature_level)


def _level_of_config(config: pb.StoredTopicConfig) -> int:
    """Return a higher one if there are settings that versions of a lower level would drop or ignore."""
    newest = max((field.number for field, _ in config.ListFields()), default=0)
    if newest >= _EXPLICIT_SETTINGS:
        return EXPLICIT_LEVEL
    if newest >= _FIRST_SETTING_OF_RESTORES:
        return RESTORE_LEVEL
    if newest >= _FIRST_SETTING_OF_SCHEMAS:
        return SCHEMA_LEVEL
    newer = newest >= _FIRST_SETTING_OF_COMPACTION
    return COMPACTION_LEVEL if newer or config.cleanup_policy > common.CLEANUP_POLICY_DELETE else 1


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

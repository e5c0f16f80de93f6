"""The table of topic settings: each one's names, type, default, limits and text. Pure.

Controller, stored metadata, clients, command line, backups, Kafka's port, console and manual all follow from it. They
convert and check a value by its `SettingType`. Rules between several settings are in raft/metadata/topic_config.py.

To add a setting:

1. Append a row to `TOPIC_SETTINGS`. Never reorder the rows: theirs is the order of `TopicConfig`'s arguments.
2. Add its field to `TopicConfig` in v1/topic_service.proto: a `Duration`, an enum, or an `optional` scalar.
3. Add an `optional` field to `StoredTopicConfig` in internal/v1/metadata.proto.
4. Give the row a feature level that no release supports, because older nodes would drop the value. If there is none
   yet, raise `SUPPORTED_LEVEL` in raft/metadata/command.py.
5. Run `make proto reference`. It writes the stubs, the typed fields of node and client, and the manual's table. A
   node now has the value in `topic.config`.

tests/protocol/test_topic_settings.py fails if a field is missing or a generated file is stale. The default of a
released setting must never change: above feature level 1, a value that equals it is not stored.
"""

from dataclasses import KW_ONLY, dataclass
from enum import IntEnum, auto

from penstock.protocol import limits
from penstock.v1 import common_pb2 as common


class SettingType(IntEnum):
    """The type of a topic setting. Of several values out of range, a node names the first in this order."""

    DURATION = auto()
    """Milliseconds, from `least` to MAX_DURATION_MS. If the default is None, that means no limit."""
    REPLICA_COUNT = auto()
    """From `least` to the topic's replication factor."""
    CHOICE = auto()
    """One of `choices`."""
    INTEGER = auto()
    """From `least` to `most`, which is below 2^31."""
    BYTE_LIMIT = auto()
    """Bytes, below 2^63. 0 means no limit."""
    TEXT = auto()
    """Up to `most` characters."""
    RATIO = auto()
    """From 0 to 1."""
    BOOLEAN = auto()


@dataclass(frozen=True, slots=True)
class SettingChoice:
    """One value of an enumerated setting: as users write it, as the API's number, and as Kafka writes it."""

    name: str
    number: int
    kafka_name: str


@dataclass(frozen=True, slots=True)
class TopicSetting:
    """The definition of one topic setting."""

    name: str
    """The name in the Python client, the command line, the console and backups."""
    type: SettingType
    _: KW_ONLY
    default: int | float | str | None
    """The default as a node stores it. For a choice, that is its number."""
    feature_level: int
    """The first feature level whose nodes know the setting."""
    text: str
    """The description for the manual and the client's docstring, in Markdown."""
    summary: str = ""
    """Plain text for the console, which shows only settings that have one."""
    kafka_name: str = ""
    """The name in Kafka's protocol. Empty if Kafka's port does not offer the setting."""
    aliases: tuple[str, ...] = ()
    """Names that clients take besides `name`, `kafka_name` and `field`."""
    api_name: str = ""
    """The name in the API. It is set only where `field` does not follow from `name`."""
    stored_name: str = ""
    """The stored name. It is set only where `attribute` is not `name`."""
    least: int = 0
    most: int = 2**31 - 1
    choices: tuple[SettingChoice, ...] = ()
    legend: str = ""
    """What the numbers of the choices mean, for the refusal of another number."""
    kafka_unlimited: int = 2**63 - 1
    """How Kafka writes a duration of None, or a byte limit of 0."""
    affects_old_records: bool = False
    """The setting would change or refuse the records of a topic that is copied, so the copy is created without it."""

    @property
    def field(self) -> str:
        """The name in v1.TopicConfig. It has no unit where the field is a Duration."""
        return self.api_name or self.name.removesuffix("_ms")

    @property
    def attribute(self) -> str:
        """The name in a node's TopicConfig, and in StoredTopicConfig."""
        return self.stored_name or self.name

    def choice_name(self, number: int) -> str:
        """Return the name of a choice. For one that only a newer version knows, return its number as text."""
        return next((choice.name for choice in self.choices if choice.number == number), str(number))


TOPIC_SETTINGS: tuple[TopicSetting, ...] = (
    TopicSetting(
        "min_insync_replicas",
        SettingType.REPLICA_COUNT,
        default=1,  # 2 from three replicas on: see `default_min_insync`
        feature_level=1,
        kafka_name="min.insync.replicas",
        least=1,
        text="How many replicas must be in sync for an append: 1 to the replication factor.",
        summary="A write is refused if fewer replicas than this are in sync.",
    ),
    TopicSetting(
        "cleanup_policy",
        SettingType.CHOICE,
        default=common.CLEANUP_POLICY_DELETE,
        feature_level=1,
        kafka_name="cleanup.policy",
        choices=(
            SettingChoice("delete", common.CLEANUP_POLICY_DELETE, "delete"),
            SettingChoice("compact", common.CLEANUP_POLICY_COMPACT, "compact"),
            SettingChoice("compact,delete", common.CLEANUP_POLICY_COMPACT_AND_DELETE, "compact,delete"),
            SettingChoice("none", common.CLEANUP_POLICY_NONE, ""),
        ),
        legend="1 is DELETE, 2 COMPACT, 3 COMPACT_AND_DELETE, 4 NONE",
        text="What happens to old records: `delete`, `compact`, `compact,delete` or `none`.",
        summary="What happens to old records: the oldest are deleted, or the latest of each key are kept, or both.",
    ),
    TopicSetting(
        "retention_ms",
        SettingType.DURATION,
        default=None,
        feature_level=1,
        kafka_name="retention.ms",
        api_name="retention_time",
        stored_name="retention_time_ms",
        least=1,
        kafka_unlimited=-1,
        text="Older records may be deleted: 1 ms to 10,000 years. None: they are kept forever.",
        summary="Records that are older than this are deleted.",
    ),
    TopicSetting(
        "retention_bytes",
        SettingType.BYTE_LIMIT,
        default=0,
        feature_level=1,
        kafka_name="retention.bytes",
        kafka_unlimited=-1,
        text="A partition's oldest batches are deleted while the committed ones after them hold at least this many"
        " bytes. 0: unlimited.",
        summary="When a partition is larger than this, its oldest records are deleted. 0: unlimited.",
    ),
    TopicSetting(
        "max_batch_bytes",
        SettingType.INTEGER,
        default=limits.DEFAULT_MAX_BATCH_BYTES,
        feature_level=1,
        kafka_name="max.message.bytes",
        aliases=("max_message_bytes",),
        least=1024,
        most=limits.MAX_BATCH_BYTES,
        text="Size of the largest batch, as it is sent: 1 KiB to 32 MiB.",
        summary="The largest batch of records that a producer may send.",
    ),
    TopicSetting(
        "timestamp_type",
        SettingType.CHOICE,
        default=common.TIMESTAMP_TYPE_CREATE,
        feature_level=1,
        kafka_name="message.timestamp.type",
        choices=(
            SettingChoice("create", common.TIMESTAMP_TYPE_CREATE, "CreateTime"),
            SettingChoice("append", common.TIMESTAMP_TYPE_APPEND, "LogAppendTime"),
        ),
        legend="1 is CREATE, 2 is APPEND",
        affects_old_records=True,
        text="Whose time records have: the producer's (`create`) or the leader's (`append`).",
        summary="Who sets a record's timestamp: the producer (create) or the leader (append).",
    ),
    TopicSetting(
        "unclean_leader_election",
        SettingType.BOOLEAN,
        default=False,
        feature_level=1,
        kafka_name="unclean.leader.election.enable",
        text="Allows a leader that may lack acknowledged records, when no other is left.",
        summary="If no in-sync replica is left, another may lead. That can lose acknowledged records.",
    ),
    TopicSetting(
        "delete_retention_ms",
        SettingType.DURATION,
        default=limits.DEFAULT_DELETE_RETENTION_MS,
        feature_level=3,
        kafka_name="delete.retention.ms",
        api_name="delete_retention_time",
        text="How long a compacted topic keeps a tombstone, at least: 0 to 10,000 years. Unless this is set, a "
        "tombstone also waits for groups and queues, for 30 days at most.",
        summary="How long a compacted topic keeps a tombstone, the record that deletes a key. Unless this is set, it "
        "also waits up to 30 days for groups.",
    ),
    TopicSetting(
        "min_compaction_lag_ms",
        SettingType.DURATION,
        default=0,
        feature_level=3,
        kafka_name="min.compaction.lag.ms",
        text="Younger records are not compacted: 0 to 10,000 years.",
        summary="Records that are younger than this are not compacted.",
    ),
    TopicSetting(
        "max_compaction_lag_ms",
        SettingType.DURATION,
        default=None,
        feature_level=3,
        kafka_name="max.compaction.lag.ms",
        least=1,
        text="Older records are compacted at any dirty ratio: 1 ms to 10,000 years, and not below "
        "`min_compaction_lag_ms`. None: no limit.",
        summary="Records that are older than this are compacted, even if little is new.",
    ),
    TopicSetting(
        "min_dirty_ratio",
        SettingType.RATIO,
        default=limits.DEFAULT_MIN_DIRTY_RATIO,
        feature_level=3,
        kafka_name="min.cleanable.dirty.ratio",
        aliases=("min_cleanable_dirty_ratio",),
        text="A log is compacted when this share of its bytes, from 0 to 1, is not compacted yet.",
        summary="Compaction starts when this share of a log, from 0 to 1, is not compacted yet.",
    ),
    TopicSetting(
        "timestamp_before_max_ms",
        SettingType.DURATION,
        default=None,
        feature_level=3,
        kafka_name="message.timestamp.before.max.ms",
        affects_old_records=True,
        text="Batches that begin further in the past are refused: 0 to 10,000 years. None: no limit. No effect "
        "with `append` timestamps.",
        summary="Records whose timestamp is further in the past than this are refused.",
    ),
    TopicSetting(
        "timestamp_after_max_ms",
        SettingType.DURATION,
        default=limits.DEFAULT_TIMESTAMP_AFTER_MAX_MS,
        feature_level=3,
        kafka_name="message.timestamp.after.max.ms",
        text="Batches with a timestamp further in the future are refused: 0 to 10,000 years. No effect with "
        "`append` timestamps.",
        summary="Records whose timestamp is further in the future than this are refused.",
    ),
    TopicSetting(
        "key_schema_validation",
        SettingType.BOOLEAN,
        default=False,
        feature_level=7,
        kafka_name="confluent.key.schema.validation",
        affects_old_records=True,
        text="Keys must be written with a schema of the subject `<topic>-key`.",
        summary="Keys must be written with one of the topic's registered schemas.",
    ),
    TopicSetting(
        "value_schema_validation",
        SettingType.BOOLEAN,
        default=False,
        feature_level=7,
        kafka_name="confluent.value.schema.validation",
        affects_old_records=True,
        text="Values must be written with a schema of the subject `<topic>-value`.",
        summary="Values must be written with one of the topic's registered schemas.",
    ),
    TopicSetting(
        "restoring",
        SettingType.TEXT,
        default="",
        feature_level=9,
        most=limits.MAX_BACKUP_NAME,
        text="The backup from which `penstock backup restore` is filling the topic: at most 249 characters. Until "
        "it is empty again, producers cannot write, and nothing is deleted or compacted.",
    ),
    TopicSetting(
        "mirror",
        SettingType.TEXT,
        default="",
        feature_level=14,
        most=1_000,
        text="The topic from which `penstock mirror` copies this one. Until it is promoted, producers cannot write, "
        "and its logs start where those of the source do. Only the mirror changes this setting.",
    ),
    TopicSetting(
        "finished_retention_ms",
        SettingType.DURATION,
        default=None,
        feature_level=15,
        api_name="finished_retention_time",
        text="Older records are deleted once all queues of the topic have finished them: 0 to 10,000 years, or none.",
        summary="Records that are older than this are deleted once every queue has finished them.",
    ),
    TopicSetting(
        "remote_storage",
        SettingType.BOOLEAN,
        default=False,
        feature_level=17,
        kafka_name="remote.storage.enable",
        text="Backups to the nodes' `tier.location` become a part of the topic, so that old records can leave the "
        "disks. Not with compaction or `finished_retention_ms`.",
        summary="Old records may leave the disks, and are then read from the backups' bucket or folder.",
    ),
    TopicSetting(
        "local_retention_ms",
        SettingType.DURATION,
        default=None,
        feature_level=17,
        kafka_name="local.retention.ms",
        api_name="local_retention_time",
        least=1,
        kafka_unlimited=-2,
        text="With `remote_storage`, older records leave the disks once a backup has them: 1 ms to 10,000 years, or "
        "none.",
        summary="Records that are older than this leave the disks once a backup has them.",
    ),
    TopicSetting(
        "local_retention_bytes",
        SettingType.BYTE_LIMIT,
        default=0,
        feature_level=17,
        kafka_name="local.retention.bytes",
        kafka_unlimited=-2,
        text="With `remote_storage`, all but this many bytes of a partition leave the disks once a backup has them. "
        "0: unlimited.",
        summary="A partition keeps this much on disk. Older records leave once a backup has them. 0: unlimited.",
    ),
    TopicSetting(
        "key_index",
        SettingType.BOOLEAN,
        default=False,
        feature_level=25,
        text="Each replica keeps an index of the keys, so that records can be read and appended by key. While it is "
        "on, no partitions can be added.",
        summary="Keeps an index of the keys, so that records can be found by key. No partitions can then be added.",
    ),
)
TIER_SETTINGS = tuple(one for one in TOPIC_SETTINGS if one.name.startswith(("remote_", "local_")))
"""The settings of tiered storage. A mirror copies them only to a cluster that has a location of its own."""
DEFAULT_REPLICATION_FACTOR = 3
"""The replicas of a topic that names no number, in a cluster with enough machines."""
FIRST_NODE_COUNT_FOR_TWO = 3
"""From this replication factor on, min_insync_replicas defaults to 2."""


def default_min_insync(replication_factor: int) -> int:
    """Return the default of min_insync_replicas."""
    return 2 if replication_factor >= FIRST_NODE_COUNT_FOR_TWO else 1


def no_spare_replica(topic: str, replication_factor: int, min_insync_replicas: int) -> str:
    """Return a warning if a topic with several replicas needs them all for a write, or else ""."""
    if not 1 < replication_factor <= min_insync_replicas:
        return ""
    needs = f"topic {topic} needs all its {replication_factor} replicas for a write"
    return f"{needs}. It refuses writes while one of their nodes is down"

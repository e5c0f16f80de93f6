"""The immutable types that `Admin` returns about topics, brokers, the cluster and its health.

A node is a broker, and its store is its partition data on disk. Voters are the nodes of the controller quorum.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from penstock.client.admin.topic_config_fields import TopicConfig as TopicConfig
from penstock.protocol.default_retention import NO_DEFAULT_RETENTION, DefaultRetention
from penstock.protocol.errors import PenstockError
from penstock.protocol.lineage import NO_LINEAGE
from penstock.protocol.lineage import TopicAncestor as TopicAncestor
from penstock.protocol.lineage import TopicLineage as TopicLineage
from penstock.protocol.retention_pause import NO_PAUSE, RetentionPause
from penstock.v1 import cluster_service_pb2


@dataclass(frozen=True, slots=True)
class PartitionDescription:
    """A partition, as in the metadata."""

    partition: int
    leader: int | None
    """The leader's node id, or None if no replica can lead now."""
    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    """Node ids. The first one is the preferred leader."""
    isr: tuple[int, ...]
    elr: tuple[int, ...]
    """Eligible leader replicas: outside the ISR, but with all acknowledged records (KIP-966)."""
    target: tuple[int, ...] = ()
    """The replicas after the reassignment in progress. Empty if there is none."""
    adding: tuple[int, ...] = ()
    """Those of `replicas` that the reassignment has added."""


@dataclass(frozen=True, slots=True)
class TopicDescription:
    """A topic, as in the metadata."""

    topic_id: bytes
    name: str
    replication_factor: int
    config: TopicConfig
    partitions: tuple[PartitionDescription, ...]
    lineage: TopicLineage = NO_LINEAGE
    """The topics that this one continues, after restores and promotions."""
    retention_pause: RetentionPause = NO_PAUSE
    """The time that does not count for the age of records which were restored, promoted or copied."""
    default_retention: DefaultRetention = NO_DEFAULT_RETENTION
    """Its `settings` name the limits that came from the cluster's defaults. Those delete no job and no dead letter."""


@dataclass(frozen=True, slots=True)
class BrokerListener:
    """A named listener: the gRPC and Kafka addresses that a node advertises to clients in another network.

    Each is `host:port`, or empty if the listener does not serve that protocol.
    """

    name: str
    address: str
    kafka_address: str


@dataclass(frozen=True, slots=True)
class BrokerDescription:
    """A registered node."""

    node_id: int
    host: str
    port: int
    rack: str
    node_epoch: int
    """It rises each time the node registers, like Kafka's broker epoch."""
    fenced: bool
    """The node has stopped or does not answer, so it leads no partition."""
    durability: str
    """When the node syncs appends: "commit" (before each acknowledgement), "interval", or "os" (left to the system)."""
    voter: bool
    version: str
    store_state: str | None = None
    """How full the store was at the last report: "ok", "nearly-full" or "full". None if there was no report."""
    draining: bool = False
    """The node is about to stop, or to leave. It gets no leadership and no new partition; see `undrain_broker`."""
    commit: str | None = None
    """The first digits of the git commit that the node was built from, or None if unknown."""
    machine: str = ""
    """The name of the node's machine, or empty. Nodes of one machine fail together."""
    kafka_address: str = ""
    """Where Kafka clients connect, as `host:port`. Empty if the node does not serve them."""
    listeners: tuple[BrokerListener, ...] = ()
    """Its named listeners. `host`, `port` and `kafka_address` are those of the listener that this client uses."""


@dataclass(frozen=True, slots=True)
class BrokerUsage:
    """The CPU time, memory and disk space that a node uses. The statistics are None if the node did not answer."""

    node_id: int
    cpu_time_ms: int | None
    """User and system time of all threads since the process started."""
    resident_bytes: int | None
    uptime_ms: int | None
    """Time since the process started. If it is less than before, the node was restarted."""
    error: PenstockError | None = None
    """Why the node did not answer."""
    store_state: str | None = None
    """How full the store is: "ok", "nearly-full" or "full". This and the following statistics are None if the node did
    not answer."""
    store_used_bytes: int | None = None
    """The space of all data in the store, including what is about to be deleted."""
    store_capacity_bytes: int | None = None
    """The node refuses appends when `store_used_bytes` reaches this."""
    store_disk_bytes: int | None = None
    """The size of the store's files on the disk."""
    disk_free_bytes: int | None = None
    """Free space on the store's file system."""
    retention_paused: bool | None = None
    """No records are deleted because of their age, because the node's clock may be wrong."""
    store_checked_ms: int | None = None
    """Unix time at which the last whole check of the store ended. None also if there was none."""
    address_error: PenstockError | None = None
    """Why this client cannot reach the node at its advertised address. Set if another node forwarded the call."""


@dataclass(frozen=True, slots=True)
class VoterChange:
    """A node that becomes a voter, or stops being one. The cluster completes the change by itself."""

    node_id: int
    voter: bool


@dataclass(frozen=True, slots=True)
class ClusterDescription:
    """The cluster at one metadata version."""

    cluster_id: str
    metadata_version: int
    controller: int | None
    feature_level: int
    """The version of the metadata that the cluster uses, like Kafka's metadata.version."""
    brokers: tuple[BrokerDescription, ...]
    topics: tuple[TopicDescription, ...]
    voter_change: VoterChange | None = None
    """The change of voters that is in progress, if any."""
    cluster_uuid: str = ""
    """A random id that tells apart clusters with the same `cluster_id`."""
    copy_bytes_per_second: int | None = None
    """The limit set by `Admin.set_copy_throttle`. 0 means no limit, and None that each node's own setting applies."""


@dataclass(frozen=True, slots=True)
class HealthProblem:
    """A problem of the cluster."""

    reason: str
    """Such as OFFLINE_PARTITION. docs/operations/monitoring.md lists all."""
    message: str
    metadata: Mapping[str, str]
    age_ms: int | None = None
    """How long the problem has lasted, or None if unknown."""
    is_older: bool = False
    """The problem already existed when the answering node began to watch, so it may be older than `age_ms`."""
    details: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    """The values from which the message was made, if any. Unlike those of `metadata`, their names may change."""

    @classmethod
    def of(cls, message: cluster_service_pb2.HealthProblem) -> Self:
        """Read a node's message."""
        age_ms = message.age_ms if message.HasField("age_ms") else None
        return cls(
            message.reason, message.message, dict(message.metadata), age_ms, message.is_older, dict(message.details)
        )


@dataclass(frozen=True, slots=True)
class HealthReport:
    """Whether all partitions are served and fully replicated."""

    healthy: bool
    problems: tuple[HealthProblem, ...]
    metadata_version: int
    warnings: tuple[HealthProblem, ...] = ()
    """What should be changed, though the cluster is healthy with it."""
    tiers_verified_ms: int | None = None
    """Backups have read all objects of the tiers since this Unix time. 0: not yet. None: no backup has reported."""
    tiers_verify_began_ms: int | None = None
    """When their present pass through all objects began. 0: none has. None: no backup has reported."""


@dataclass(frozen=True, slots=True)
class DamagedRange:
    """Damaged records in a store's `file`, from `start_offset` up to but excluding `end_offset`.

    `lost` means that some of the records are intact on no replica.
    """

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    file: str
    why_unrepaired: str
    lost: bool


@dataclass(frozen=True, slots=True)
class StoreCheck:
    """The check of a node's store: how much was read, how many ranges were repaired meanwhile, and which are left."""

    node_id: int
    read_bytes: int = 0
    size_bytes: int = 0
    repaired: int = 0
    damaged: tuple[DamagedRange, ...] = ()


@dataclass(frozen=True, slots=True)
class StoreRoom:
    """The size of a node's store."""

    node_id: int
    used_bytes: int
    """The approximate size of its files after `compact_store`."""
    disk_bytes: int
    """The size of its files."""


@dataclass(frozen=True, slots=True)
class TrimmedPartition:
    """The result of `Admin.trim_topic` for a partition."""

    topic: str
    partition: int
    log_start_offset: int | None
    """The new log start on all in-sync replicas, at least the requested one. None if there is an `error`."""
    error: PenstockError | None = None


@dataclass(frozen=True, slots=True)
class LogDescription:
    """The log of a partition on one node."""

    node_id: int
    topic_id: bytes
    topic: str | None
    """The topic's name. None if no topic has this id, or it was deleted."""
    partition: int
    log_start_offset: int
    log_end_offset: int
    high_watermark: int
    """The latest high watermark that this node knows."""
    size_bytes: int
    """The size of all batches as they are stored, with their headers."""
    record_count: int
    """Records in these batches. The first batch may contain records below the log start."""
    leader: bool
    """The node is the partition's leader."""
    stray: bool
    """According to the metadata, this node has no replica of the partition. An operator decides what to do with it."""
    cleaned_offset: int
    """The log is compacted below this offset."""
    dirty_bytes: int
    """The size of the batches from `cleaned_offset` on."""
    kept_for: str = ""
    """Why records are kept that are beyond `finished_retention_ms` or a default retention. Only the leader sets it."""
    tier_bytes: int = 0
    """The partition's bytes in tiered storage. The fields above describe the disk alone; a record may be in both."""
    total_bytes: int = 0
    """About the size of all records that can be read, from the disk or the tier, each counted once."""
    producer_bytes: int = 0
    """The space of the request ids and idempotent producers that it remembers. They outlast their records."""


@dataclass(frozen=True, slots=True)
class BrokerLogs:
    """The logs of one node."""

    node_id: int
    logs: tuple[LogDescription, ...]
    """Sorted by topic id and partition. Empty if the node did not answer."""
    error: PenstockError | None = None
    """Why the node did not answer."""

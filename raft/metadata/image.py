"""The metadata image: the cluster's metadata at one Raft index, as frozen values that any thread may read.

Invariants (kept by `raft.metadata.state`, checked by its tests): the leader is in the ISR and not fenced. ISR and ELR
(eligible leader replicas, KIP-966) are disjoint subsets of the replicas. No ISR contains a fenced node. The target of a
reassignment is a subset of the replicas, and empty if nothing is being reassigned. The partition_epoch rises with every
change of a partition, and the leader_epoch with every change of its leadership. An image never changes;
`raft.metadata.draft` builds the next one. A field that is described as "v1.X" holds a value of that enum of the API.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from penstock.protocol.address import Address as Address
from penstock.protocol.keys import partition_of
from penstock.raft.cluster_uuid import UNKNOWN, UPGRADED
from penstock.raft.metadata.access import NO_ACCESS_TABLE, AccessControlImage
from penstock.raft.metadata.prefix_quotas import PrefixQuotaTable
from penstock.raft.metadata.queues import QueueInfo
from penstock.raft.metadata.quotas import QuotaTable
from penstock.raft.metadata.schemas import EMPTY_REGISTRY, SchemaRegistryImage
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.v1.backup_service_pb2 import BackupReport, TierLocationState, TierPointer

__all__ = [
    "EMPTY_IMAGE",
    "NO_LEADER",
    "OFFSETS_TOPIC",
    "QUEUES_TOPIC",
    "TRANSACTIONS_TOPIC",
    "Address",
    "ConsumerGroupMetadata",
    "GroupPartition",
    "GroupMemberInfo",
    "MetadataImage",
    "NodeInfo",
    "PartitionInfo",
    "CompletedTopicCreation",
    "RestartReservation",
    "TopicConfig",
    "TopicInfo",
    "PendingVoterChange",
    "offsets_index",
    "queues_index",
    "transactions_index",
]

NO_LEADER = -1
"""`PartitionInfo.leader` if no replica can lead at the moment."""


OFFSETS_TOPIC = "__offsets"
"""Internal topic for the groups' offsets. A group's coordinator is the leader of its partition in this topic."""
TRANSACTIONS_TOPIC = "__transactions"
"""Internal topic for the state of transactions. A transactional id's coordinator leads its partition in this topic."""
QUEUES_TOPIC = "__queues"
"""Internal topic for the state of queues. A queue's coordinator leads its partition in this topic."""
GROUPS_PLACED = 65_536
"""Number of groups whose partition of __offsets is cached, because nodes look it up often."""


class NodeListener(NamedTuple):
    """What a node advertises on one named listener. An address is None if it does not serve that protocol there."""

    name: str
    client: Address | None = None
    kafka: Address | None = None


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A node, as it registered last."""

    node_id: int
    node_epoch: int
    """Raft index of the registration. Each registration gets a new one."""
    store_id: bytes  # random; chosen when the node's store of partitions was formatted
    start_id: bytes
    """A random id of the process that registered, new for each start (rule 27)."""
    client_address: Address
    peer_address: Address
    rack: str = ""
    fenced: bool = False
    """The node is silent or stopped. It is in no ISR and leads nothing. Only a new registration ends this (rule 5)."""
    draining: bool = False
    """The node is about to stop, and gets no leadership if another node can have it. Only a new registration ends
    this."""
    durability: int = 0
    """v1.Durability."""
    version: str = ""
    supported_level: int = 0
    """Highest feature level that its software supports."""
    voter: bool = False
    """Whether the Raft configuration contains it as a voter."""
    journal_id: bytes = b""  # random; chosen when the node's Raft journal was formatted
    may_vote: bool = False
    """Whether its Raft journal was formatted for a new cluster, or joined and was admitted. A voter with a new journal
    is removed and re-added (rule 27).
    """
    store_state: int = 0
    """The last reported v1.StoreState, or 0 if none since the registration. See `isr.is_full`."""
    kafka_address: Address | None = None
    """The listener for Kafka's own clients."""
    open_listeners: tuple[str, ...] = ()
    """Descriptions of the listeners that other machines can reach without TLS or without access control."""
    machine: str = ""
    """The node's machine; its nodes fail together. If empty, the node counts as a machine of its own."""
    listeners: tuple[NodeListener, ...] = ()
    """The named listeners, for clients in other networks."""
    has_reserve: bool = False
    """Whether its store is FULL, but takes markers and the appends of internal topics. Never true in another state."""

    def listener(self, name: str) -> NodeListener:
        """Return a named listener. It has no addresses if the node lacks it."""
        return next((one for one in self.listeners if one.name == name), NodeListener(name))


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition and its replicas, as node ids.

    `isr` and `elr` are sorted; `replicas` begins with the preferred leader.
    """

    partition: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    elr: tuple[int, ...]
    leader: int
    leader_epoch: int
    partition_epoch: int
    leader_node_epoch: int
    """The node_epoch to which the leader epoch was granted (rule 26), or 0 if there is no leader."""
    adding: tuple[int, ...] = ()
    """The replicas that were added by the reassignment. They are the last ones in `replicas`."""
    target: tuple[int, ...] = ()
    """The replicas after the reassignment, or empty if nothing is being reassigned."""
    colocated: tuple[tuple[int, int], ...] = ()
    """Each replica of `adding` that is on the machine of another replica, paired with the node that it counts as for
    the size of the ISR (rule 8). An entry never changes while its node is in the ISR or ELR, so that the leader and the
    metadata count in the same way."""

    def copies(self, members: Collection[int]) -> int:
        """Return how many copies these replicas are for min_insync_replicas. A move within a machine counts once."""
        if not self.colocated:
            return len(members)
        counts_as = dict(self.colocated)
        return len({counts_as.get(member, member) for member in members})

    @property
    def original(self) -> tuple[int, ...]:
        """The replicas before the reassignment, in their order."""
        return self.replicas[: len(self.replicas) - len(self.adding)]

    @property
    def settled(self) -> tuple[int, ...]:
        """The replicas when no reassignment is in progress any more."""
        return self.target or self.replicas

    @property
    def removing(self) -> tuple[int, ...]:
        """The replicas that leave when the reassignment is complete."""
        return tuple(node_id for node_id in self.replicas if node_id not in self.settled)


@dataclass(frozen=True, slots=True)
class TopicInfo:
    """A topic. `partitions[i].partition` equals `i`."""

    topic_id: bytes
    name: str
    config: TopicConfig
    partitions: tuple[PartitionInfo, ...]
    internal: bool = False
    config_epoch: int = 0
    """Raft index of the last change of `config`. The next change must name it (compare-and-set)."""

    @property
    def is_exempt_from_quota(self) -> bool:
        """Whether no prefix's quota refuses its growth. Restored and mirrored topics count for one all the same."""
        return self.internal or bool(self.config.mirror or self.config.restoring)


class GroupPartition(NamedTuple):
    """A partition in a group. Identified by the topic's id."""

    topic_id: bytes
    partition: int


@dataclass(frozen=True, slots=True)
class GroupMemberInfo:
    """A member of a consumer group. Times in ms."""

    member_id: str
    instance_id: str = ""
    client_id: str = ""
    host: str = ""
    topics: tuple[str, ...] = ()
    """Topics subscribed by name, sorted."""
    pattern: str = ""
    """An RE2 pattern that subscribes to all topics whose whole name matches, or empty for none."""
    assignor: int = 0
    """The v1.Assignor that the member requests, or 0 for any."""
    session_timeout_ms: int = 0
    rebalance_timeout_ms: int = 0
    max_poll_interval_ms: int = 0
    """The longest time allowed between polls, or 0 if that is not checked."""
    joined_ms: int = 0
    owned: Mapping[GroupPartition, int] = field(default_factory=dict)
    """Partitions that it may read until it releases them, with the generation in which each was granted."""
    target: frozenset[GroupPartition] = frozenset()
    """Partitions that it will have when the rebalance is complete."""


@dataclass(frozen=True, slots=True)
class ConsumerGroupMetadata:
    """A consumer group. A partition never has two owners (rule 21)."""

    group_id: str
    group_epoch: int
    """Raft index of its last change. The next change must name it (compare-and-set)."""
    generation: int = 0
    """Number of the current target. Rises with each rebalance."""
    assignor: int = 0
    """The v1.Assignor that calculated the target, or 0 if there is no target yet."""
    members: Mapping[str, GroupMemberInfo] = field(default_factory=dict)
    """The members by member_id."""
    cause: str = ""
    """Why the current generation began."""
    rebalanced_ms: int = 0
    """When the current generation began, by its coordinator's clock."""
    emptied_ms: int = 0
    """When the group became empty, by its coordinator's clock, or 0 if it has members."""


class PendingVoterChange(NamedTuple):
    """An operator's request to add or remove a voter, which the Raft configuration does not show yet."""

    node_id: int  # the node that is to change
    voter: bool  # True to add it, False to remove it


class RestartReservation(NamedTuple):
    """The nodes that the controller has allowed to go offline now, in a rolling restart (rule 83)."""

    raft_index: int
    """The Raft index of the command, so that a renewal counts as a change."""
    starts: tuple[tuple[int, bytes], ...]
    """Each node's id, and the start id that it had then. Sorted."""
    request_id: str = ""
    """The id of the last request that was granted, so that its retry is granted too."""
    holder: str = ""
    """Who made that request, in words for people. Empty if an older node has handled it."""


class CompletedTopicCreation(NamedTuple):
    """The topic that a call with a request_id has created, kept so that a retry gets the same answer."""

    topic_id: bytes
    name: str


@dataclass(frozen=True, slots=True)
class MetadataImage:
    """The complete metadata. `version` is the Raft index of the last applied command."""

    version: int = 0
    cluster_id: str = ""
    feature_level: int = 0  # like Kafka's metadata.version
    nodes: Mapping[int, NodeInfo] = field(default_factory=dict)
    topics: Mapping[bytes, TopicInfo] = field(default_factory=dict)
    topic_ids: Mapping[str, bytes] = field(default_factory=dict)
    """The topic ids by name."""
    next_producer_id: int = 0
    requests: Mapping[str, CompletedTopicCreation] = field(default_factory=dict)
    """The completed topic creations by request_id, oldest first. Their number is limited."""
    groups: Mapping[str, ConsumerGroupMetadata] = field(default_factory=dict)
    """The consumer groups by group_id."""
    schemas: SchemaRegistryImage = EMPTY_REGISTRY
    access: AccessControlImage = NO_ACCESS_TABLE
    quotas: QuotaTable = field(default_factory=dict)
    """Limits of users, clients and addresses."""
    voter_change: PendingVoterChange | None = None
    """The change of voters in progress. There is at most one at a time."""
    cluster_uuid: str = ""
    """The cluster's UUID, or empty if it has none yet."""
    queues: Mapping[str, QueueInfo] = field(default_factory=dict)
    """The queues by name. No group has the name of a queue."""
    restart: RestartReservation | None = None
    """The restart reservation. A node that ran an older version may lack it, so commands never read it (ADR 72)."""
    copy_bytes_per_second: int | None = None
    """The throttle for copying partitions to new replicas. It overrides each node's own setting. 0 means no limit."""
    tiers: Mapping[bytes, Mapping[int, TierPointer]] = field(default_factory=dict)
    """Pointers to tiered storage, by topic id and partition. If they were in `TopicInfo`, each change would make nodes
    check all partitions of the topic."""
    has_removed_rights: bool | None = None
    """Whether a user, ACL, quota or schema rule was ever removed. None if the cluster began below level 19."""
    origins: frozenset[str] = frozenset()
    """The UUIDs of the clusters that this one has taken over from. See `raft.metadata.history`."""
    tier_location: TierLocationState = field(default_factory=TierLocationState)
    """The last catalog that a backup has committed to the location of the tiers, and the report of the last run."""
    backup_reports: Mapping[str, BackupReport] = field(default_factory=dict)
    """What runs of backups have reported, by location. The one that has changed last is last."""
    prefix_quotas: PrefixQuotaTable = field(default_factory=dict)
    """Limits for what is kept under prefixes of names. `raft.metadata.prefix_usage` compares them with the usage."""

    @property
    def known_uuid(self) -> str:
        """What a node with this image knows of its cluster's UUID: see `raft.cluster_uuid`."""
        return self.cluster_uuid or (UPGRADED if self.feature_level else UNKNOWN)

    @property
    def journal_ids(self) -> frozenset[bytes]:
        """The ids of the journals with which the nodes have registered last."""
        return frozenset(node.journal_id for node in self.nodes.values() if node.journal_id)

    def partition(self, topic_id: bytes, index: int) -> PartitionInfo | None:
        """Return a partition by its topic's id and its index, or None."""
        topic = self.topics.get(topic_id)
        if topic is None or not 0 <= index < len(topic.partitions):
            return None
        return topic.partitions[index]

    def offsets_partition(self, group_id: str) -> PartitionInfo | None:
        """Return the partition of __offsets whose leader coordinates the group, or None if the topic is missing."""
        topic = self.topics.get(self.topic_ids.get(OFFSETS_TOPIC, b""))
        return topic.partitions[offsets_index(group_id, len(topic.partitions))] if topic is not None else None

    def groups_of(self, index: int) -> list[ConsumerGroupMetadata]:
        """Return the groups that the leader of a partition of __offsets coordinates."""
        return self._groups_in(lambda info: info.partition == index)

    def groups_led_by(self, node_id: int) -> list[ConsumerGroupMetadata]:
        """Return the groups that a node coordinates."""
        return self._groups_in(lambda info: info.leader == node_id)

    def _groups_in(self, is_wanted: Callable[[PartitionInfo], bool]) -> list[ConsumerGroupMetadata]:
        topic = self.topics.get(self.topic_ids.get(OFFSETS_TOPIC, b""))
        if topic is None:
            return []
        wanted, count = [is_wanted(info) for info in topic.partitions], len(topic.partitions)
        return [group for group_id, group in self.groups.items() if wanted[offsets_index(group_id, count)]]


@lru_cache(maxsize=GROUPS_PLACED)
def offsets_index(group_id: str, partitions: int) -> int:
    """Return the index of the group's partition in __offsets. Stored data depends on it, so this must never change."""
    return partition_of(group_id.encode(), partitions)


@lru_cache(maxsize=GROUPS_PLACED)
def queues_index(queue: str, partitions: int) -> int:
    """Return the index of the queue's partition in __queues. Stored data depends on it, so this must never change."""
    return partition_of(queue.encode(), partitions)


def transactions_index(transactional_id: str, partitions: int) -> int:
    """Return the index of the id's partition in __transactions. Stored data depends on it, so this must never change.

    The producer ids that this partition's coordinator gives out have the same remainder modulo `partitions`. So the
    coordinator of a transaction is found by its producer id alone.
    """
    return partition_of(transactional_id.encode(), partitions)


EMPTY_IMAGE = MetadataImage()
"""The image before the first command."""

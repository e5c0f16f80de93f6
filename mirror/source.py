"""The interface by which a mirror reads the cluster that it copies from, whether that is Kafka or Penstock.

A source is only read. It uses the source cluster's topic names; the mirror does any renaming.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, Protocol

from penstock.client.admin.access import Acl
from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.lineage import NO_LINEAGE, TopicLineage
from penstock.v1.group_service_pb2 import SingleRun
from penstock.v1.topic_service_pb2 import TopicConfig

NO_EPOCH = -1
"""The leader epoch of a batch that has none."""


@dataclass(frozen=True, slots=True)
class SourceTopic:
    """A topic of the source."""

    name: str
    topic_id: bytes
    """Empty if the source has no topic ids."""
    partitions: int
    replication_factor: int
    config: TopicConfig
    """What CreateTopic needs for a topic that behaves like this one. Without `restoring` and `mirror`."""
    notes: Sequence[str] = ()
    """A sentence for each of its settings that cannot be copied unchanged."""
    problem: str = ""
    """Why its settings cannot be read, as a part of a sentence. If this is set, `config` is meaningless."""
    is_of_service: bool = False
    """The topic holds the state of a service that belongs to the source, and is copied only on request."""
    lineage: TopicLineage = NO_LINEAGE


@dataclass(frozen=True, slots=True)
class SourceCluster:
    """The source's identity and topics."""

    cluster_id: str
    """An id that differs from that of every other cluster, and never changes."""
    topics: Mapping[str, SourceTopic]


class SourcePosition(NamedTuple):
    """The position in a partition from which the mirror needs records."""

    partition: TopicPartition
    topic_id: bytes
    offset: int
    leader_epoch: int | None
    """The last copied batch's epoch. In the source's log it must reach `offset` at least, and may begin above it."""


class SourceBounds(NamedTuple):
    """The offsets of a log, as its leader knows them."""

    start: int
    stable_end: int
    """The last stable offset: below it every transaction is decided."""
    high_watermark: int

    @property
    def compaction(self) -> CompactionProgress:
        """How far the log may be compacted. Only `inspect` of a Penstock source tells."""
        return CompactionProgress()


class CompactedSourceBounds(SourceBounds):
    """Bounds with the progress of compaction. That is no field, because programs unpack bounds as three offsets."""

    compaction = CompactionProgress()


class SourceFaultKind(Enum):
    """Why a partition cannot be read at a position."""

    UNAVAILABLE = auto()
    """A temporary fault: no leader, answer or permission, a bad CRC, or an offset above the end without divergence."""
    UNKNOWN_TOPIC = auto()
    """The broker does not know the topic's id. `describe` tells whether it is gone."""
    BELOW_START = auto()
    """The position is below the log start. This comes with bounds, and only if the log has not diverged."""
    DIVERGED = auto()
    """The log has diverged. Only a leader whose own epoch is at least that of the position can show this."""
    UNREADABLE = auto()
    """The next batch has a format or a size that cannot be copied. Batches before it were returned first."""


class SourceFault(NamedTuple):
    """A fault of one partition. `message` is what the source said, as a part of a sentence."""

    kind: SourceFaultKind
    message: str


class SourceRead(NamedTuple):
    """The source's answer for one position. With a fault it has no batches."""

    position: SourcePosition
    batches: Sequence[StoredBatch] = ()
    """Committed batches in order, from the first that ends at the position or above; that one may begin below it.

    Their CRCs were checked, they belong to no producer, and they have the source's leader epochs. Markers and aborted
    batches are returned as empty batches. There are gaps only where the source has nothing. The caller may change them.
    """
    bounds: SourceBounds | None = None
    fault: SourceFault | None = None


class SourceOffset(NamedTuple):
    """A committed offset."""

    offset: int
    metadata: str = ""


NO_OFFSET = SourceOffset(-1)
"""A marker for no offset. Copying it deletes the group's offset here."""


@dataclass(frozen=True, slots=True)
class SourceGroup:
    """A consumer group of the source."""

    group_id: str
    members: int
    """The number of members, counted before the offsets were read."""
    offsets: Mapping[TopicPartition, SourceOffset]
    is_settled: bool = True
    """No undecided transaction has offsets for the group, and `offsets` is complete. If False, some may be missing.

    It holds only for a group that was asked for by its id.
    """
    single_run: SingleRun | None = None
    """The group's only run, if the source knows that it was used once."""


class MirrorSource(Protocol):
    """A cluster that is copied. Calls may run at the same time, and be cancelled. Each ends within about 30 s.

    Unless stated otherwise, methods raise SourceUnavailableError, and MirrorError for what a retry cannot fix.
    Once a source has returned a `cluster_id`, nothing that it returns comes from another cluster.
    """

    async def describe(self, is_wanted: Callable[[str], bool]) -> SourceCluster:
        """Return the wanted topics, from fresh metadata. Internal topics are left out."""
        ...

    async def outline(self, is_wanted: Callable[[str], bool]) -> SourceCluster:
        """Like `describe`, but cheaper: the topics' settings may be left out."""
        ...

    def leader_of(self, partition: TopicPartition) -> int | None:
        """Return the node id of the leader, by the latest metadata. The source renews that when reads fail."""
        ...

    async def fetch(
        self, leader: int, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int
    ) -> list[SourceRead]:
        """Read committed batches from a leader. Failures are faults of the partitions, and are not raised.

        Returns as soon as there are batches or faults, else after `wait_ms`. Positions without either may be left out.
        Together the batches have at most about `max_bytes`, or there is one. Over several calls each partition gets
        its turn. There is one call at a time for a leader.
        """
        ...

    async def inspect(self, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """Return for each position its bounds, or the fault that `fetch` would meet, but no batches. Raises nothing.

        The answers are from the leaders, and are not older than the call. A slow leader delays them by 5 s at most.
        """
        ...

    async def groups(self, group_ids: Collection[str] | None) -> list[SourceGroup]:
        """Return those of these consumer groups that exist, or all for None. Fails rather than leave one out."""
        ...

    async def sizes(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return the sizes of the leaders' logs with their tiers in bytes, as far as the source reports them."""
        ...

    async def offsets_at(self, partitions: Collection[TopicPartition], time_ms: int) -> dict[TopicPartition, int]:
        """Return the offsets of the first records with this timestamp or a later one, where there is such a record."""
        ...

    async def acls(self) -> tuple[list[Acl], list[str]]:
        """Return the ACLs, and a sentence for each that has no equivalent in Penstock."""
        ...

    async def requires_login(self) -> bool:
        """Return whether the source may be closed to callers without a login, whatever its ACLs allow."""
        ...

    async def unmovable(self) -> list[str]:
        """Return a sentence for each thing beyond topics that the source has and that a mirror does not copy."""
        ...

    async def close(self) -> None:
        """Close the connections."""
        ...


class SchemaCopier(Protocol):
    """The copier of a source's schemas, which keep their ids."""

    async def copy(self) -> None:
        """Return when the target has every schema that the source had when the call began. One call at a time.

        It is called several times a second while records flow, so it must cost little if nothing is new. Raises
        SourceUnavailableError, PenstockError, SchemaConflictError, and MirrorError if the source refuses.
        """
        ...

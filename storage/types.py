"""The values that storage takes and returns. Offsets count records. Timestamps are in ms since the Unix epoch.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Hashable, Mapping
from enum import IntEnum
from typing import NamedTuple

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader
from penstock.storage.producers import ProducerState
from penstock.v1 import common_pb2

APPEND_TIME = common_pb2.TIMESTAMP_TYPE_APPEND
NO_EPOCH = -1
"""Stands for no leader epoch. For example, an empty log has no last epoch."""
LOWEST_PRODUCER_ID = -(2**63)


class ReserveUse(IntEnum):
    """Which appends to a log a full store still takes, from its reserve. Each value includes the ones before it."""

    NONE = 0
    MARKERS = 1
    """The markers that end transactions."""
    REPLICATION = 2
    """The batches that a leader has taken: dead letters, and those before markers. They get only a part of it."""
    ALL = 3
    """For internal topics."""


class PartitionKey(NamedTuple):
    """Identifies a partition: the topic's id (16 bytes) and the partition's index."""

    topic_id: bytes
    partition: int

    def __str__(self) -> str:
        return f"{self.topic_id.hex()}/{self.partition}"


class LogBatch(NamedTuple):
    """A batch with its offsets and epoch, as it is stored, replicated and fetched."""

    base_offset: int
    last_offset: int
    leader_epoch: int
    append_time_ms: int
    header: BatchHeader
    payload: bytes  # see protocol.payload; as the producer sent it or as compaction wrote it
    timestamp_type: int = common_pb2.TIMESTAMP_TYPE_CREATE

    @property
    def max_time_ms(self) -> int:
        """The latest timestamp of a record, by the topic's timestamp type. Without timestamps: the append time."""
        latest = self.header.max_timestamp_ms
        return self.append_time_ms if self.timestamp_type == APPEND_TIME or latest == NO_TIMESTAMP else latest


class OpenTransaction(NamedTuple):
    """A transaction that has batches in a log, but no marker yet."""

    producer_id: int
    producer_epoch: int
    first_offset: int


class TransactionEnd(NamedTuple):
    """How a producer's last transaction has ended in a log."""

    producer_epoch: int
    committed: bool
    last_sequence: int
    """The sequence number at the end of the transaction's last batch."""


class EpochEnd(NamedTuple):
    """A leader epoch of a log and the offset after its last record."""

    leader_epoch: int
    end_offset: int


class EpochStart(NamedTuple):
    """A leader epoch of a log and the offset of its first record."""

    leader_epoch: int
    start_offset: int


class LogState(NamedTuple):
    """The durable state of one log. Records from `log_start_offset` on may be read."""

    log_start_offset: int = 0
    log_end_offset: int = 0  # offset that the next record will get
    high_watermark: int = 0  # as last written; records below it are committed
    last_epoch: int = NO_EPOCH  # leader epoch of the last batch
    acted_epoch: int = NO_EPOCH  # highest leader epoch in which the log acted (rule 26)
    size_bytes: int = 0  # the size of all batches, with their headers
    first_offset: int = 0  # base offset of the first batch; the log start may lie inside that batch
    record_count: int = 0  # in all batches
    cleaned_offset: int = 0  # compacted up to here: of the records below it, only the latest of each key is left
    tombstones_below: int = 0  # tombstones below this may be gone, and so is every record that they had deleted


class BatchSummary(NamedTuple):
    """What retention needs to know about a batch."""

    base_offset: int
    last_offset: int
    size_bytes: int
    record_count: int
    max_time_ms: int  # latest timestamp of a record, by the topic's timestamp type


class ReplicaSeed(NamedTuple):
    """What a new replica must know about the log before `start_offset`, where its first batch begins (rule 14)."""

    start_offset: int
    epochs: tuple[EpochStart, ...]
    producers: tuple[tuple[int, ProducerState], ...]  # by producer id
    tombstones_below: int = 0  # as in the state of the log that this was taken from (rule 19)


class SeedPortion(NamedTuple):
    """A `ReplicaSeed` with only some of its producers. A large seed is sent in several portions."""

    seed: ReplicaSeed
    next_id: int | None  # producer id with which the next portion begins; None: this is the last one


class StagedReplicaSeed(NamedTuple):
    """The portions of a seed that have arrived so far: their number, and the data id under which they are stored."""

    seed_id: Hashable
    portions: int
    data_id: int


type StagedSeeds = Mapping[int, StagedReplicaSeed]
"""The staged seeds by local id. The mapping is replaced, never changed."""


class StoreIdentity(NamedTuple):
    """Identifies a store. `store_id`: 16 random bytes, chosen when the directory was formatted."""

    cluster_id: str
    node_id: int
    store_id: bytes

"""The writes that a store performs in order and commits in groups, and their outcomes.

The journal is the store's write-ahead log. A seed is a leader's epochs and producers at its log start, from which a
replica starts anew. A cut is a truncation, and a start id is the random id of one start of the node. The state
store is the LMDB database. A row is a batch as it is stored, and a log's data id changes when the log is reset.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.storage import layout
from penstock.storage.errors import StorageError
from penstock.storage.log import Log
from penstock.storage.producers import ProducerState
from penstock.storage.types import LogBatch, PartitionKey, ReplicaSeed


@dataclass(frozen=True, slots=True)
class CreateLog:
    """Create an empty log for a partition. The outcome has its Log. An existing log is not changed."""

    key: PartitionKey


class Append(NamedTuple):  # not a dataclass: the hot path makes many
    """Append batches that continue the log. Their epochs must not exceed `leader_epoch`. Fails as a whole.

    Like Truncate and ResetLog, it also fails if an earlier write to the log failed in the same commit.
    """

    log: Log
    leader_epoch: int
    batches: tuple[LogBatch, ...]


@dataclass(frozen=True, slots=True)
class Truncate:
    """Drop everything from `end_offset` on, which must be a batch boundary, and undo its effects (rule 13)."""

    log: Log
    leader_epoch: int
    end_offset: int


@dataclass(frozen=True, slots=True)
class ResetLog:
    """Drop the log's content and start again at the seed's offset, all at once."""

    log: Log
    leader_epoch: int
    seed: ReplicaSeed
    seed_id: Hashable = None  # the id under which StageSeed writes have stored further producers, if any
    portions: int = 0
    """The number of StageSeed writes with further producers of this seed. Fails unless all of them were stored."""


@dataclass(frozen=True, slots=True)
class StageSeed:
    """Store a portion of a seed's producers for a later ResetLog. The log does not change, and a restart loses them."""

    log: Log
    seed_id: Hashable
    """The seed's id, which is unique while the store is open."""
    portions: int
    """The number of portions before this one. The first replaces what was staged for the log."""
    producers: tuple[tuple[int, ProducerState], ...]


@dataclass(frozen=True, slots=True)
class DiscardSeed:
    """Delete what was staged for the log and no ResetLog has taken."""

    log: Log


@dataclass(frozen=True, slots=True)
class MoveStart:
    """Move the log start. Records below it can no longer be read. Whole batches below it are deleted later."""

    log: Log
    leader_epoch: int
    log_start_offset: int


@dataclass(frozen=True, slots=True)
class Compact:
    """Replace the batches of [start, end) with `rows`. See storage.compaction.

    Fails with StaleCompactionError, without any change, if the log is no longer the one that compaction read: its start
    moved, it was reset, cut below the high watermark, or compacted by another compaction. The write may be based on an
    old state and may be performed at any time.
    """

    log: Log
    content: tuple[int, int]
    """Data id and number of cuts of the log when it was read (see LogRow)."""
    start: int
    end: int
    replaced: tuple[tuple[int, int], ...]
    """Base offset and payload CRC of each batch that was read."""
    rows: tuple[tuple[int, bytes], ...]
    """Base offset and finished row of each new batch. Together they cover [start, end) without gaps."""
    tombstones_below: int = 0
    """All tombstones that this write removes are below this offset."""
    cleaned_offset: int = 0
    """The offset up to which the log is compacted after this write, or 0 if the compaction has not finished."""
    parts: tuple[Compact, ...] = ()
    """The steps that `of` has combined into this write. Batches between them stay, so `rows` may then have gaps."""

    @classmethod
    def of(cls, steps: Sequence[Compact]) -> Compact:
        """Return one write for successive steps of a compaction. All are performed, or none; its fields cover them all.

        No step may be performed if an earlier one has failed: it could remove a tombstone whose key still has a value.
        So a compaction submits a write only when the one before it has succeeded.
        """
        first = steps[0]
        return cls(
            first.log,
            first.content,
            first.start,
            max((step.end for step in steps if step.rows), default=first.end),
            tuple(each for step in steps for each in step.replaced),
            tuple(each for step in steps for each in step.rows),
            max(step.tombstones_below for step in steps),
            max(step.cleaned_offset for step in steps),
            tuple(steps),
        )

    @property
    def steps(self) -> tuple[Compact, ...]:
        """The write's parts, or else the write itself."""
        return self.parts or (self,)


class CopiedBatch(NamedTuple):
    """A batch with the other fields of its row."""

    batch: LogBatch
    undo: bytes = b""  # restores the producer's earlier state after a truncation
    tombstones_since_ms: int = layout.NO_TIME  # since when its tombstones wait to be removed by compaction


@dataclass(frozen=True, slots=True)
class Repair:
    """Replace the batches of [start, end), which may be unreadable, with those of other replicas. See storage.repair.

    Fails with StaleCompactionError, without any change, if the log is no longer the one for which they were chosen.
    """

    log: Log
    content: tuple[int, int, int]
    """Data id, number of cuts and `tombstones_below` of the log when they were chosen."""
    batches: tuple[CopiedBatch, ...]
    """The new batches, which cover the range without gaps."""
    high_watermark: int
    """The records below this offset are committed."""
    cleaned_offset: int
    """The log counts as compacted at most up to here afterwards."""
    tombstones_below: int
    """The tombstones that the batches lack are below this offset."""

    @property
    def start(self) -> int:
        """The first offset that is replaced."""
        return self.batches[0].batch.base_offset

    @property
    def end(self) -> int:
        """The offset after the last one that is replaced."""
        return self.batches[-1].batch.last_offset + 1


@dataclass(frozen=True, slots=True)
class CheckpointHighWatermark:
    """Store the high watermark. It never goes back."""

    log: Log
    high_watermark: int


@dataclass(frozen=True, slots=True)
class ActIn:
    """Record that this replica leads or follows in this leader epoch from now on.

    Writes of lower epochs fail (rule 26). Other writes imply this one.
    """

    log: Log
    leader_epoch: int


@dataclass(frozen=True, slots=True)
class Flush:
    """Move what the log has in the journal to the state store, where a compaction's process can read it."""

    log: Log


@dataclass(frozen=True, slots=True)
class DropLog:
    """Delete a log. Its data is deleted in the background."""

    key: PartitionKey


@dataclass(frozen=True, slots=True)
class RecordStart:
    """Make a start id durable before it is sent (rule 27)."""

    start_id: bytes


@dataclass(frozen=True, slots=True)
class ForgetStarts:
    """The controller accepted a registration with `start_id`, so forget the earlier start ids."""

    start_id: bytes


@dataclass(frozen=True, slots=True)
class ExpireProducers:
    """Forget the producers that have been idle since `before_ms` (wall time). Many take several background steps.

    A producer with an open transaction stays.
    """

    before_ms: int


Write = (
    CreateLog
    | Append
    | Truncate
    | ResetLog
    | StageSeed
    | DiscardSeed
    | MoveStart
    | Compact
    | Repair
    | CheckpointHighWatermark
    | ActIn
    | Flush
    | DropLog
    | RecordStart
    | ForgetStarts
    | ExpireProducers
)


def appended_bytes(writes: Iterable[Write]) -> int:
    """Return the size of the payloads that these writes append."""
    return sum([len(batch.payload) for write in writes if type(write) is Append for batch in write.batches])


class Outcome(NamedTuple):  # not a dataclass: the hot path makes many
    """The outcome of a write: durable according to the store's durability level, or failed without any effect."""

    write: Write
    log: Log | None
    error: StorageError | None

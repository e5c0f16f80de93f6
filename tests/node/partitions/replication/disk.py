"""A disk of the replication world: what a node has durably, and its queue of writes. One group of writes at a time.

As the real store: a write of a lower leader epoch than the one acted in fails (rule 26); an append that does not begin
at the log end fails, and so does all that is queued behind a failed append; producer state is in the append's
transaction and a truncation undoes it (rule 13). A step of a compaction fails if the log is no longer the one that the
compaction has read.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Self

from penstock.node.partitions.replication.epochs import LeaderEpochCache, LogBounds
from penstock.protocol.batch import BatchHeader
from penstock.storage import LogBatch
from penstock.storage.producers import ProducerState, advance
from penstock.v1 import record_pb2

PRODUCERS = (0, 1)


class Entry(NamedTuple):
    """One record: the epoch that wrote it, and which producer's which sequence it is.

    A producer writes the values of two keys and then their tombstones, again and again with new keys.
    """

    leader_epoch: int
    producer: int
    sequence: int
    is_empty: bool = False
    """Compaction has removed the record. Its offset and its producer's state stay."""
    is_joined: bool = False
    """Compaction has put it into one batch with what comes before it."""

    @property
    def value(self) -> tuple[int, int]:
        return self.producer, self.sequence

    @property
    def is_tombstone(self) -> bool:
        return self.sequence % 4 >= 2

    @property
    def key(self) -> tuple[int, int, int]:
        return self.producer, self.sequence // 4, self.sequence % 2

    def __str__(self) -> str:
        return f"p{self.producer}.{self.sequence}@{self.leader_epoch}{' (removed)' if self.is_empty else ''}"


def are_same(some: Sequence[Entry], others: Sequence[Entry]) -> bool:
    """Whether these are the same records, whatever compaction has done to either since they were appended."""
    return some == others or [entry[:3] for entry in some] == [entry[:3] for entry in others]


def header_of(producer: int, sequence: int) -> BatchHeader:
    return BatchHeader(
        record_pb2.COMPRESSION_NONE, 1, 0, 0, 0, producer, 0, sequence, transactional=False, control=False
    )


def batch_at(offset: int, entry: Entry) -> LogBatch:
    return LogBatch(offset, offset, entry.leader_epoch, 0, header_of(entry.producer, entry.sequence), b"")


def starts_of(entries: Iterable[Entry]) -> list[tuple[int, int]]:
    """The leader epochs of a log from its beginning, with their start offsets."""
    starts: list[tuple[int, int]] = []
    for offset, entry in enumerate(entries):
        if not starts or starts[-1][0] != entry.leader_epoch:
            starts.append((entry.leader_epoch, offset))
    return starts


class Seed(NamedTuple):
    """What a replica gets that starts at another one's first offset.

    `before`: the records below it. They cannot be read; the replica knows their epochs and producers.
    """

    start_offset: int
    before: tuple[Entry, ...]
    tombstones_below: int

    def epochs(self) -> tuple[tuple[int, int], ...]:
        return tuple(known_epochs(self.before, self.start_offset))


def known_epochs(entries: Iterable[Entry], first_offset: int) -> list[tuple[int, int]]:
    """A log forgets the epochs that ended before the last record below its first offset."""
    starts = starts_of(entries)
    ends = [start for _, start in starts[1:]]
    gone = sum(end < first_offset for end in ends)
    return starts[gone:]


class Write(NamedTuple):
    """Queued at a disk. `kind` is append, truncate, reset, start, compact, repair, act or mark."""

    kind: str
    leader_epoch: int
    at: int = 0
    entries: tuple[Entry, ...] = ()
    as_leader: bool = False
    tombstones_below: int = 0
    content: int = 0
    """Of a compaction or a repair: what the disk's `content` was when it began."""
    was_below: int = 0
    """Of a repair: what the disk's `tombstones_below` was then."""


class Disk:
    """See the module."""

    def __init__(self, store_id: bytes) -> None:
        self.store_id = store_id
        self.entries: list[Entry] = []
        """By offset. Nobody can read what is below the first offset: it stands for the epochs and the producers' state
        that a store keeps of it."""
        self.log_start_offset = 0
        self.tombstones_below = 0
        self.content = 0
        """Changes when committed records are dropped or repaired, and when the log begins anew."""
        self.acted_epoch = -1
        self.high_watermark = 0
        self.start_ids: list[bytes] = []
        self.queue: list[Write] = []

    def copy(self) -> Self:
        """What a backup of the files would hold."""
        twin = type(self)(self.store_id)
        twin.entries, twin.start_ids = list(self.entries), list(self.start_ids)
        twin.log_start_offset, twin.tombstones_below = self.log_start_offset, self.tombstones_below
        twin.acted_epoch, twin.high_watermark = self.acted_epoch, self.high_watermark
        return twin

    # ---- reading

    @property
    def first_offset(self) -> int:
        """Where the batch begins that the log starts in."""
        return self.begin_of(self.log_start_offset)

    def begin_of(self, offset: int) -> int:
        """Where the batch begins that has this offset; at the log end, the next one."""
        while offset < len(self.entries) and self.entries[offset].is_joined:
            offset -= 1
        return offset

    def producer(self, producer: int) -> ProducerState | None:
        state = None
        for offset, entry in enumerate(self.entries):
            if entry.producer == producer:
                state = advance(state, header_of(producer, entry.sequence), offset, 0)
        return state

    def bounds(self) -> LogBounds:
        end, first = len(self.entries), self.first_offset
        epochs = LeaderEpochCache(known_epochs(self.entries, first), end)
        mark = min(self.high_watermark, end)
        return LogBounds(epochs, self.log_start_offset, end, mark, first, self.tombstones_below)

    def seed(self) -> Seed:
        first = self.first_offset
        return Seed(first, tuple(self.entries[:first]), self.tombstones_below)

    # ---- writing

    def commit(self, fail_at: int | None) -> list[tuple[Write, bool]]:
        """One group: all that is queued; from the write `fail_at` on, the log's writes fail."""
        queue, self.queue = self.queue, []
        outcomes = []
        failing = False
        for i, write in enumerate(queue):
            failing = failing or i == fail_at
            done = not failing and self._apply(write)
            failing = failing or (not done and write.kind == "append")
            outcomes.append((write, done))
        return outcomes

    def _apply(self, write: Write) -> bool:
        if write.kind == "mark":
            self.high_watermark = max(self.high_watermark, write.at)
            return True
        if write.kind == "compact":
            return self._compact(write)
        if write.kind == "repair":
            return self._repair(write)
        if self._is_fenced(write):
            return False
        if write.kind == "append":
            if write.at != len(self.entries):
                return False
            self.entries += write.entries
        elif write.kind == "truncate":
            self._truncate(write.at)
        elif write.kind == "reset":
            self._reset(write)
        elif write.kind == "start":
            self.log_start_offset = max(self.log_start_offset, min(write.at, len(self.entries)))
            self.high_watermark = max(self.high_watermark, self.log_start_offset)
        elif write.kind == "act":
            self.acted_epoch = max(self.acted_epoch, write.leader_epoch)
        return True

    def _is_fenced(self, write: Write) -> bool:
        return write.leader_epoch < self.acted_epoch

    def _truncate(self, end: int) -> None:
        """What is in the middle of a batch that compaction has joined goes with all of it."""
        end = self.begin_of(end)
        self.content += end < self.high_watermark
        del self.entries[end:]
        self.log_start_offset = min(self.log_start_offset, end)
        self.high_watermark = min(self.high_watermark, end)
        self.tombstones_below = min(self.tombstones_below, end)

    def _reset(self, write: Write) -> None:
        self.content += 1
        self.entries = list(write.entries)
        self.log_start_offset = self.high_watermark = write.at
        self.tombstones_below = write.tombstones_below

    def _compact(self, write: Write) -> bool:
        end = write.at + len(write.entries)
        if write.content != self.content or write.at < self.first_offset or end > self.high_watermark:
            return False
        self.entries[write.at : end] = write.entries
        self.tombstones_below = max(self.tombstones_below, write.tombstones_below)
        return True

    def _repair(self, write: Write) -> bool:
        end = write.at + len(write.entries)
        if write.was_below != self.tombstones_below or write.at < self.log_start_offset:
            return False
        if (self.begin_of(write.at), self.begin_of(min(end, len(self.entries)))) != (write.at, end):
            return False
        is_done = self._compact(write)
        self.content += is_done
        return is_done

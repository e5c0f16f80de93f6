"""The log records of the internal topic __queues: writes what one step of a coordinator changed, and replays it. Pure.

A record holds absolute values, never differences. So a replay may start at any offset after which the whole state was
written again, and gives the same result (rule 55 of docs/internals/replication-rules.md).

A partition's "cursor" is the next offset to hand out, and its "floor" the offset of the last purge. An "entry" is the
state of an open job: one below the cursor that is not finished. A "letter batch" holds dead letters. A job is
a "suspect" if its worker died, since it may be what crashes workers.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.coordinators.queue.letters import LetterPlace
from penstock.node.coordinators.queue.messages import TopicPartition
from penstock.node.coordinators.queue.partition import LOG_START, Entry, Lease, LetterBatch, QueuePartition
from penstock.node.coordinators.queue.queue import Queue, QueueTopic
from penstock.raft.metadata.image import MetadataImage

type _Late = tuple[bytes, tuple[str, ...], bool]
"""What a late DONE needs: `Entry.first_lease`, `lost_by` and `is_done`."""
type _Troubles = tuple[bool, bool, int, int, int, int, int, bool, str, TopicPartition | None, _Late]
type _Alike = tuple[int, Lease | None, LetterBatch | None, _Troubles]
"""The state by which entries are grouped in a record, so that it is written once for each group."""
_NO_TROUBLES: _Troubles = (False, False, 0, 0, 0, 0, 0, False, "", None, (b"", (), False))


def write_changes(queue: Queue, record: pb.QueueLogRecord) -> None:
    """Add to a record what has changed in a queue since this was last called."""
    context = queue.context
    if not (context.dirty or queue.changed_topics or queue.changed_retried or queue.must_write):
        return
    change = record.queues.add(queue_id=queue.info.queue_id, has_survivor=context.suspects.has_survivor)
    for name in queue.changed_topics:
        topic_id, source = queue.topics.get(name, (b"", b""))
        change.topics.add(name=name, topic_id=topic_id, source=source)
    for key in queue.changed_retried:
        change.retried.add(topic_id=key[0], partition=key[1], offset=queue.retried.get(key, 0))
    for partition in context.dirty:
        _write_partition(partition, change.partitions.add())
        partition.on_written()
    context.dirty, queue.changed_topics, queue.changed_retried, queue.must_write = {}, {}, {}, False


def _write_partition(partition: QueuePartition, written: pb.QueueLogPartition) -> None:
    written.topic_id, written.partition, written.cleared = partition.topic_id, partition.index, partition.is_cleared
    written.cursor, written.cursor_epoch = partition.cursor, partition.cursor_epoch
    written.floor, written.log_start_offset = partition.floor, partition.log_start_offset
    written.totals.extend(partition.totals)
    gone: list[int] = []
    by_state: dict[_Alike, list[Entry]] = {}
    for offset in partition.changed:
        entry = partition.entries.get(offset)
        if entry is None:
            gone.append(offset)
        else:
            troubles = (
                entry.has_expired,
                entry.is_suspect,
                entry.lost,
                entry.limit,
                entry.turn,
                entry.due_ms,
                entry.backoff_ms,
                entry.is_dated,
                entry.reason,
                None if entry.letter is None else entry.letter[:2],
                (entry.first_lease, entry.lost_by, entry.is_done),
            )
            by_state.setdefault((entry.deliveries, entry.lease, entry.letter_batch, troubles), []).append(entry)
    written.gone.extend(gone)
    is_ordered, add_group = partition.is_ordered, written.entries.add
    for (deliveries, lease, letter_batch, troubles), entries in by_state.items():
        group = add_group(deliveries=deliveries)
        if troubles != _NO_TROUBLES:  # most jobs have none, and each field takes time
            _write_troubles(entries, group)
        group.offsets.extend([entry.offset for entry in entries])
        group.sizes.extend([entry.size for entry in entries])
        group.append_times_ms.extend([entry.append_time_ms for entry in entries])
        if is_ordered:
            group.key_hashes.extend([entry.key_hash for entry in entries])
        if lease is not None:
            stored = group.lease
            stored.number, stored.worker, stored.duration_ms = lease
        if letter_batch is not None:
            group.parcel.number, group.parcel.topic_id = letter_batch.number, letter_batch.target_id
            group.parcel.partition = letter_batch.target_partition


def _write_troubles(entries: list[Entry], group: pb.QueueLogEntries) -> None:
    entry = entries[0]
    group.has_expired, group.due_ms, group.reason = entry.has_expired, entry.due_ms, entry.reason
    group.suspect, group.lost_deliveries, group.suspect_limit = entry.is_suspect, entry.lost, entry.limit
    group.suspect_turn, group.first_lease, group.is_done = entry.turn, entry.first_lease, entry.is_done
    group.lost_by.extend(entry.lost_by)
    if entry.backoff_ms:
        group.backoff_ms, group.is_dated = entry.backoff_ms, entry.is_dated
    if entry.letter is not None:
        group.letters.topic_id, group.letters.partition = entry.letter[:2]
        group.letters.offsets.extend([one.letter.offset for one in entries if one.letter is not None])


# ---- replaying


class SharedEntryState(NamedTuple):
    """The stored state that a group of entries has in common."""

    deliveries: int
    has_expired: bool
    is_suspect: bool
    due_ms: int
    lease: Lease | None
    letter_batch: tuple[bytes, bytes, int] | None
    """The letter batch's number, and the topic id and partition of its target."""
    reason: str
    backoff: tuple[int, bool]
    """The length of the back-off, and whether the wall time was known when it began (`Entry.is_dated`)."""
    lost: int
    limit: int
    turn: int
    first_lease: bytes
    lost_by: tuple[str, ...]
    is_done: bool
    letter: LetterPlace | None = None
    """The only part that entries do not share."""


@dataclass(slots=True)
class StoredPartition:
    """A partition's state, as replayed from the log."""

    cursor: int = 0
    cursor_epoch: int = 0
    floor: int = 0
    log_start_offset: int = 0
    totals: list[int] = field(default_factory=list)  # the counters, indexed by `partition.Total`
    entries: dict[int, tuple[int, int, int, SharedEntryState]] = field(default_factory=dict)
    """The open jobs by offset: size, hash of the key, append time, and the rest of their state."""
    has_unordered: bool = False
    """Whether it has entries that were written without the hashes of their keys."""
    again_from: int | None = None
    """Set if log records about the partition may be lost. The jobs from this offset on are then delivered again."""


@dataclass(slots=True)
class StoredQueue:
    """A queue's state, as replayed from the log."""

    topics: dict[str, QueueTopic] = field(default_factory=dict)
    partitions: dict[TopicPartition, StoredPartition] = field(default_factory=dict)
    """The partitions, including those of topics that were forgotten or deleted."""
    retried: dict[TopicPartition, int] = field(default_factory=dict)  # see Queue.retried
    has_survivor: bool = False  # see Suspects


RESTATING_RECORDS = 5_000
"""Before it trims the log, a coordinator writes all open jobs again. Ten million of them fit in this many records."""


class QueueLogTable:
    """The result of replaying a partition of __queues."""

    def __init__(self, log_start_offset: int = 0) -> None:
        self._incomplete_for = RESTATING_RECORDS if log_start_offset else 0
        """For this many more records, there may be open jobs that the table does not know (rule 55)."""
        self.queues: dict[int, StoredQueue] = {}
        """The queues by id, including deleted ones."""
        self.metadata_version = 0
        self.log_bytes = 0
        self._again_from: int | None = None
        """The `again_from` of partitions that first appear from now on."""

    @property
    def has_gap(self) -> bool:
        """Whether records of the log were given up."""
        return self._again_from is not None

    def apply_gap(self) -> None:
        """Records are missing here, because an operator has given them up (rule 77)."""
        self._again_from = LOG_START
        for stored in (stored for queue in self.queues.values() for stored in queue.partitions.values()):
            if stored.again_from is None:
                stored.again_from = LOG_START if self._incomplete_for > 0 else min([stored.cursor, *stored.entries])

    def apply(self, value: bytes) -> None:
        """Apply the next record. Raises DecodeError."""
        record = pb.QueueLogRecord.FromString(value)
        self.log_bytes += len(value)
        self._incomplete_for -= 1
        self.metadata_version = max(self.metadata_version, record.metadata_version)
        for change in record.queues:
            queue = self.queues.setdefault(change.queue_id, StoredQueue())
            queue.has_survivor = change.has_survivor
            for topic in change.topics:
                queue.topics[topic.name] = QueueTopic(topic.topic_id, topic.source)
                if not topic.topic_id:
                    del queue.topics[topic.name]
            for retried in change.retried:
                queue.retried[retried.topic_id, retried.partition] = retried.offset
            for written in change.partitions:
                new = StoredPartition(again_from=self._again_from)
                _apply(written, queue.partitions.setdefault((written.topic_id, written.partition), new))


def _apply(written: pb.QueueLogPartition, stored: StoredPartition) -> None:
    stored.cursor, stored.cursor_epoch, stored.totals = written.cursor, written.cursor_epoch, written.totals[:]
    stored.floor, stored.log_start_offset = written.floor, written.log_start_offset
    if written.cleared:
        stored.entries, stored.again_from = {}, None
    for offset in written.gone:
        stored.entries.pop(offset, None)
    for group in written.entries:
        lease, letter_batch = group.lease, group.parcel
        state = SharedEntryState(
            group.deliveries,
            group.has_expired,
            group.suspect,
            group.due_ms,
            Lease(lease.number, lease.worker, lease.duration_ms) if lease.number else None,
            (letter_batch.number, letter_batch.topic_id, letter_batch.partition) if letter_batch.number else None,
            group.reason,
            (group.backoff_ms, group.is_dated),
            group.lost_deliveries,
            group.suspect_limit,
            group.suspect_turn,
            group.first_lease,
            tuple(group.lost_by),
            group.is_done,
        )
        stored.has_unordered = not group.key_hashes
        hashes = group.key_hashes or [0] * len(group.offsets)
        for offset, *size_hash_time in zip(group.offsets, group.sizes, hashes, group.append_times_ms, strict=True):
            stored.entries[offset] = (size_hash_time[0], size_hash_time[1], size_hash_time[2], state)
        letters = group.letters
        for offset, letter_offset in zip(group.offsets, letters.offsets, strict=False):
            letter = LetterPlace(letters.topic_id, letters.partition, letter_offset)
            stored.entries[offset] = (*stored.entries[offset][:3], state._replace(letter=letter))
    stored.has_unordered &= bool(stored.entries)


LOADED_ENTRIES = 5_000
"""`load_queue` pauses after this many entries."""


def load_queue(queue: Queue, stored: StoredQueue, image: MetadataImage) -> Iterator[None]:
    """Move the replayed state into a new queue, emptying `stored`. Yields periodically, so that other tasks can run.

    Topics that the metadata lacks were deleted. Leases continue (rule 48), and letter batches keep their numbers
    (rule 54).
    """
    queue.topics, queue.retried = stored.topics, stored.retried
    # After a gap in the log, the record that named a partition's topic may be lost. Take the name from the metadata.
    for (topic_id, _), replayed in stored.partitions.items():
        if (
            replayed.again_from == LOG_START
            and (topic := image.topics.get(topic_id))
            and topic.name not in queue.topics
        ):
            queue.name_topic(topic.name, QueueTopic(topic_id, queue.own_source(topic_id)))
    uncertain: dict[QueuePartition, StoredPartition] = {}
    for queue_topic in stored.topics.values():
        if (topic := image.topics.get(queue_topic.topic_id)) is None:
            continue
        queue.grow(topic)
        for partition in queue.partitions[queue_topic.topic_id]:
            if (stored_partition := stored.partitions.pop((queue_topic.topic_id, partition.index), None)) is None:
                continue
            if stored_partition.again_from is None:
                yield from _load_partition(partition, stored_partition)
            else:
                uncertain[partition] = stored_partition
    entries = (entry for partition in queue.all_partitions() for entry in partition.entries.values())
    queue.context.suspects.on_loaded(entries, has_survivor=stored.has_survivor)
    queue.context.dirty = {}
    for partition, stored_partition in uncertain.items():  # a job may be done twice, but none is forgotten
        cursor = min([stored_partition.cursor, stored_partition.again_from or 0, *stored_partition.entries])
        partition.clear(max(cursor, stored_partition.floor) if stored_partition.floor else cursor)
        partition.floor, partition.totals[: len(stored_partition.totals)] = (
            stored_partition.floor,
            stored_partition.totals,
        )


def _load_partition(partition: QueuePartition, stored: StoredPartition) -> Iterator[None]:
    context, letter_batches = partition.queue, dict[bytes, LetterBatch]()
    partition.cursor = partition.read_offset = stored.cursor
    partition.cursor_epoch = partition.read_epoch = stored.cursor_epoch
    partition.floor, partition.log_start_offset = stored.floor, stored.log_start_offset
    partition.totals[: len(stored.totals)] = stored.totals
    partition.has_unordered = context.info.settings.ordered and stored.has_unordered
    for count, offset in enumerate(sorted(stored.entries), 1):
        size, hashed, append_time_ms, state = stored.entries.pop(offset)
        entry = Entry(partition, offset, size, hashed, append_time_ms)
        entry.deliveries, entry.has_expired, entry.is_suspect, entry.due_ms = state[:4]
        entry.lease, address, entry.reason, (entry.backoff_ms, entry.is_dated) = state[4:8]
        entry.lost, entry.limit, entry.turn, entry.first_lease, entry.lost_by, entry.is_done = state[8:14]
        entry.letter = state.letter
        if address is not None:
            if address[0] not in letter_batches:
                letter_batch = letter_batches[address[0]] = LetterBatch(address[0], partition, address[1], address[2])
                context.letter_batches[letter_batch] = context.unsent[letter_batch] = (
                    None  # the queue uses these as ordered sets
                )
            entry.letter_batch = letter_batches[address[0]]
            entry.letter_batch.entries.append(entry)
        partition.add(entry)
        if not count % LOADED_ENTRIES:
            partition.on_written()
            yield
    partition.on_written()
    context.to_sweep[partition] = None

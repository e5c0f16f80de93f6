"""The format of keys and rows on disk. Pure. Keys are big-endian, so that LMDB's byte order is numeric order.

The state store is an LMDB database; its key spaces (named databases) are below. A log's row has a stable local id as
its key. The keys of the log's data begin with `p`, the data id. Both ids are u32 from one counter. A reset gives the
log a new data id. So it is fast, and the old data is deleted in the background.
    store          name -> value       identity, format version, start ids, next local id, the journal's salt and
                                       cursor, and the number of producers of each p (`producer_counts`)
    partitions     local id -> LogRow, and the last group of the journal that it includes
    blocks         p, base_offset -> BlockIndexEntry (`blocks`)
    inline         p, base_offset, position -> a piece of a block that is in no segment
    segments       p, segment id -> SegmentRow (`block_index`)
    epochs         p, leader_epoch -> start offset, the epoch before it
    producers      p, producer_id -> ProducerState
    known          p, producer_id -> nothing       the keys of `producers` once more
    expiry         time, p, producer_id -> nothing       finds idle producers; time <= that of their last write
    aborted        p, producer_id, offset of the marker -> first offset       one for each stored marker of an abort
    aborted_known  p, producer_id, offset of the marker -> nothing       the keys of `aborted` once more
    aborts         p, offset of the marker, producer_id -> nothing       and again, in the order of trimming
    garbage        p -> offset       what p has below it is to be deleted; GARBAGE_ALL: all of p
A batch is a row too, in the journal and in memory: p, base_offset -> BatchHead + undo data + payload. Blocks are made
of such rows. The head is the batch's metadata. The undo data restores the producer's earlier state after a truncation.
A block is a run of batches; it is in a segment file, or inline in the state store. A group is one group commit in the
write-ahead journal. A start id is a random id of one start of the node. A marker ends a transaction.

LMDB has no page checksums, so every row begins with a CRC-32C over its key and content (`seal`). In a batch it covers
the head and the undo data. The head contains a separate CRC of the payload, because many lookups need only the head.

A damaged page can also hide rows. Missing blocks show as gaps in the log, missing epochs as gaps in a chain, and
missing partitions and segments by their number. `known`, which is in other pages, reveals missing producers, and
`aborted_known` missing aborted transactions. A missing row of `expiry` or `aborts` only leaves garbage.
"""

import struct
from collections.abc import Mapping
from typing import NamedTuple

import google_crc32c

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader
from penstock.protocol.tuples import new
from penstock.storage.errors import DamagedStoreError
from penstock.storage.producers import REMEMBERED_BATCHES, ProducerBatch, ProducerState
from penstock.storage.types import APPEND_TIME, LogBatch, LogState, OpenTransaction, PartitionKey

START_ID_BYTES = 16
FORMAT_VERSION = 6
"""The current format: journal, segments and state store. Formats 3 to 5 were one file (`old_store`)."""
FIRST_FORMAT = 3
"""The oldest format that can be read."""
TRANSACTION_DATABASES = ("aborted", "aborted_known")
LOG_DATABASES = ("blocks", "inline", "epochs", "producers", "known", *TRANSACTION_DATABASES, "aborts")
"""The key spaces whose rows are all under a data id, and can be deleted without any accounting."""
DATABASES = ("store", "partitions", "segments", "expiry", "garbage", *LOG_DATABASES)
MAX_OPEN_TRANSACTIONS = 10_000
"""The maximum number of open transactions in one log. They are stored in its row."""
GARBAGE_ALL = 2**63 - 1
REPAIR = (
    "if `penstock cluster health` shows that no other node is being repaired: run `penstockd replace-store --config "
    "FILE` and start the node; it keeps its vote, and copies its data from its peers"
)

LOCAL = struct.Struct(">I")  # a local id or a data id
OFFSET_KEY = struct.Struct(">IQ")
EPOCH_KEY = struct.Struct(">Ii")
EXPIRY_KEY = struct.Struct(">QIQ")
MARKER_KEY = struct.Struct(">IQQ")
U64 = struct.Struct(">Q")

_SIGN = 1 << 63  # added to signed numbers in keys, so that they sort in numeric order
_CRC = struct.Struct(">I")
CRC_BYTES = _CRC.size
MAX_SMALL_ROW = 256 * 1024
"""A row of the state store that seems longer is damaged, and may extend beyond the file."""
# After the CRC: position, CRC of the payload, last_offset, leader_epoch, append_time, timestamp type, and since when
# its tombstones have been the last records of their keys. Then the header: compression, record_count, records_size,
# base and max timestamp, producer id, epoch, base sequence, transactional, control. Then the lengths of payload and
# undo data.
_BATCH = struct.Struct(">QIqiqBqBIIqqqii??IB")
BATCH_ROW_BYTES = CRC_BYTES + _BATCH.size
SUMS = struct.Struct(">16xq4xqBqxI12xq18xI")
"""Reads these fields of a batch's row: last offset, append time, timestamp type, since when tombstones wait, record
count, max timestamp, length of the payload.
"""
_LENGTHS = struct.Struct(">IB")
# Topic id, partition index, data id; the ten fields of LogState; LogRow's end_position, rewritten_end and cuts.
_LOG = struct.Struct(">16sIIqqqiiQqQqqQqI")
_EPOCH = struct.Struct(">Qi")
_PRODUCER = struct.Struct(">iqB")  # epoch, time of the last write, number of remembered batches
_PRODUCER_BATCH = struct.Struct(">iiqq")
_PRODUCERS = tuple(struct.Struct(">iqB" + "iiqq" * count) for count in range(REMEMBERED_BATCHES + 1))
_OPEN = struct.Struct(">qhq")  # producer id, epoch, first offset: after the fields of the log's row
# The first byte of the undo data says what follows: the producer's whole earlier state, only its time, its time and the
# remembered batch that was dropped, or what `pack_marker_undo` writes.
_WHOLE, _TIME, _DROPPED, _MARKER = range(4)
_WHOLE_KIND = bytes([_WHOLE])
_UNDO_TIME = struct.Struct(">Bq")
_UNDO_DROPPED = struct.Struct(">Bqiiqq")
_UNDO_MARKER = struct.Struct(">Bq")
_NONE_OPEN: Mapping[int, OpenTransaction] = frozendict()


class LogRow(NamedTuple):
    """A row of `partitions`: the stored state of one log."""

    key: PartitionKey
    data_id: int
    """The prefix of the keys of the log's data. A reset replaces it."""
    state: LogState
    end_position: int
    """The bytes of all batches that were appended under this data id, less those that were truncated."""
    rewritten_end: int = 0
    """From this offset on, positions are exact and each offset has a record. Compaction wrote the part below."""
    cuts: int = 0
    """How often committed records were truncated or repaired. It tells a compaction that the log has changed."""
    open: Mapping[int, OpenTransaction] = _NONE_OPEN
    """Transactions without a marker, by producer id. Replaced, never changed."""


BatchRow = tuple[bytes, bytes, bytes]
"""Key, head and payload of a batch. They stay apart, so that a memtable shares the payload with whoever appended it."""


class BatchHead(NamedTuple):
    """A batch's row without its payload."""

    position: int  # bytes of the earlier batches under the same data id; see LogRow.rewritten_end
    payload_crc: int
    last_offset: int
    leader_epoch: int
    append_time_ms: int
    timestamp_type: int
    tombstones_since_ms: int  # when compaction first found its tombstones to be the last of their keys, or NO_TIME
    header: BatchHeader
    payload_bytes: int
    undo: bytes

    @property
    def row_bytes(self) -> int:
        """The batch's size in sizes and positions. Excludes the undo data, so that it is equal on all replicas."""
        return BATCH_ROW_BYTES + self.payload_bytes

    @property
    def max_time_ms(self) -> int:
        """The latest timestamp of a record, by the topic's timestamp type. Without timestamps: the append time."""
        latest = self.header.max_timestamp_ms
        return self.append_time_ms if self.timestamp_type == APPEND_TIME or latest == NO_TIMESTAMP else latest


type BatchHeads = list[tuple[int, BatchHead]]
"""Consecutive batches, each as its base offset and its head."""

NO_TIME = -1
NO_MAXIMUM = -(2**63)


# In the functions for keys, the argument `local` is the log's data id, not its local id.
def offset_key(local: int, offset: int) -> bytes:
    """Return the key of a batch, of a block or of a segment."""
    return OFFSET_KEY.pack(local, offset)


def expiry_key(timestamp_ms: int, local: int, producer_id: int) -> bytes:
    """Return a key in `expiry`. Signed timestamps sort in numeric order."""
    return EXPIRY_KEY.pack(timestamp_ms + _SIGN, local, producer_id + _SIGN)


def read_expiry_key(key: bytes) -> tuple[int, int, int]:
    """Return timestamp, data id and producer id."""
    timestamp, local, producer_id = EXPIRY_KEY.unpack(key)
    return timestamp - _SIGN, local, producer_id - _SIGN


def producer_key(local: int, producer_id: int) -> bytes:
    """Return a key in `producers`. Signed ids sort in numeric order."""
    return OFFSET_KEY.pack(local, producer_id + _SIGN)


def read_producer_key(key: bytes) -> tuple[int, int]:
    """Return data id and producer id."""
    local, producer_id = OFFSET_KEY.unpack(key)
    return local, producer_id - _SIGN


def marker_key(local: int, producer_id: int, offset: int) -> bytes:
    """Return a key in `aborted`. `offset` is that of the marker."""
    return MARKER_KEY.pack(local, producer_id + _SIGN, offset)


def abort_key(local: int, offset: int, producer_id: int) -> bytes:
    """Return a key in `aborts`. `offset` is that of the marker."""
    return MARKER_KEY.pack(local, offset, producer_id + _SIGN)


def read_abort_key(key: bytes) -> tuple[int, int, int]:
    """Return data id, offset of the marker and producer id."""
    local, offset, producer_id = MARKER_KEY.unpack(key)
    return local, offset, producer_id - _SIGN


def seal(key: bytes, body: bytes) -> bytes:
    """Return a row: the CRC of key and content, then the content."""
    return _CRC.pack(google_crc32c.value(key + body)) + body


def unseal(key: bytes, row: bytes | memoryview) -> bytes:
    """Check a row and return its content. Raises DamagedStoreError."""
    if CRC_BYTES <= len(row) <= MAX_SMALL_ROW:
        body = bytes(row[CRC_BYTES:])
        if _CRC.unpack_from(row)[0] == google_crc32c.value(key + body):
            return body
    raise damaged(f"the checksum of the row with key {key.hex()} is wrong")


def pack_batch(key: bytes, batch: LogBatch, position: int, undo: bytes, tombstones_since_ms: int = NO_TIME) -> bytes:
    """Return the head of a batch's row, with its undo data. The payload follows it."""
    _, last_offset, leader_epoch, append_time_ms, header, payload, timestamp_type = batch
    compression, count, size, base_ms, max_ms, producer_id, epoch, sequence, transactional, control = header
    fixed = _BATCH.pack(
        position, google_crc32c.value(payload), last_offset, leader_epoch,
        append_time_ms, timestamp_type, tombstones_since_ms,
        compression, count, size, base_ms, max_ms, producer_id, epoch, sequence, transactional, control,
        len(payload), len(undo),
    )  # fmt: skip
    return seal(key, fixed + undo)


def split_row(key: bytes, row: bytes) -> BatchRow:
    """Return the parts of a batch's row that is known to be intact."""
    # The last byte of the fixed part is the length of the undo data.
    at = BATCH_ROW_BYTES + row[BATCH_ROW_BYTES - 1]
    return key, row[:at], row[at:]


def row_length(buffer: memoryview, at: int) -> int:
    """Return the length of the batch's row that begins at a position."""
    return BATCH_ROW_BYTES + int(sum(_LENGTHS.unpack_from(buffer, at + BATCH_ROW_BYTES - _LENGTHS.size)))


def head_of(row: bytes) -> BatchHead:
    """Read the head of a batch's row that is known to be intact. Its payload may be missing."""
    fields = _BATCH.unpack_from(row, CRC_BYTES)
    position, crc, last_offset, leader_epoch, append_time_ms, timestamp_type, since_ms = fields[:7]
    header, (size, undo_size) = tuple.__new__(BatchHeader, fields[7:-2]), fields[-2:]
    undo = row[BATCH_ROW_BYTES : BATCH_ROW_BYTES + undo_size]
    # `new` is a fast constructor.
    return new(
        BatchHead,
        (position, crc, last_offset, leader_epoch, append_time_ms, timestamp_type, since_ms, header, size, undo),
    )


def batch_of(local: int, base_offset: int, head: BatchHead, payload: bytes) -> LogBatch:
    """Return the batch of an intact head. Raises DamagedStoreError unless the payload is its own."""
    if len(payload) != head.payload_bytes or google_crc32c.value(payload) != head.payload_crc:
        raise _damaged_batch(OFFSET_KEY.pack(local, base_offset))
    _, _, last_offset, leader_epoch, append_time_ms, timestamp_type, _, header, _, _ = head
    return new(LogBatch, (base_offset, last_offset, leader_epoch, append_time_ms, header, payload, timestamp_type))


def unpack_head(key: bytes, row: memoryview) -> BatchHead:
    """Check and read the head of a batch's row, without touching the payload. Raises DamagedStoreError."""
    if len(row) >= BATCH_ROW_BYTES and row_length(row, 0) == len(row):
        head = bytes(row[: BATCH_ROW_BYTES + row[BATCH_ROW_BYTES - 1]])
        if _CRC.unpack_from(head)[0] == google_crc32c.value(key + head[CRC_BYTES:]):
            return head_of(head)
    raise _damaged_batch(key)


def unpack_batch(key: bytes, row: memoryview) -> LogBatch:
    """Check and read a batch's row. Raises DamagedStoreError."""
    return unpack_whole(key, row)[0]


def unpack_whole(key: bytes, row: memoryview) -> tuple[LogBatch, BatchHead]:
    """Check and read a batch's row and its head. Raises DamagedStoreError."""
    head = unpack_head(key, row)
    local, base_offset = OFFSET_KEY.unpack(key)
    return batch_of(local, base_offset, head, bytes(row[len(row) - head.payload_bytes :])), head


def _damaged_batch(key: bytes) -> DamagedStoreError:
    if len(key) != OFFSET_KEY.size:
        return damaged(f"key {key[:64].hex()} is not the key of a batch")
    local, base_offset = OFFSET_KEY.unpack(key)
    return damaged(f"the checksum of the batch at offset {base_offset} of local partition {local} is wrong")


def pack_log(row: LogRow, group: int) -> bytes:
    """Return the content of a row of `partitions`. It includes the journal's groups up to the number `group`."""
    # `row[3:6]` is end_position, rewritten_end and cuts.
    fixed = U64.pack(group) + _LOG.pack(*row.key, row.data_id, *row.state, *row[3:6])
    return fixed + b"".join([_OPEN.pack(*transaction) for transaction in row.open.values()]) if row.open else fixed


def unpack_log(body: bytes) -> tuple[LogRow, int]:
    """Return what was given to `pack_log`."""
    fields = _LOG.unpack_from(body, U64.size)
    open_transactions = unpack_open(body[U64.size + _LOG.size :])
    row = LogRow._make((PartitionKey(*fields[:2]), fields[2], LogState(*fields[3:13]), *fields[13:], open_transactions))
    return row, U64.unpack_from(body)[0]


def unpack_open(packed: bytes) -> Mapping[int, OpenTransaction]:
    """Read the open transactions, with which a row of `partitions` ends."""
    transactions = map(OpenTransaction._make, _OPEN.iter_unpack(packed))
    return {transaction.producer_id: transaction for transaction in transactions} or _NONE_OPEN


def pack_epoch(start_offset: int, former_epoch: int) -> bytes:
    """Return the content of a row of `epochs`."""
    return _EPOCH.pack(start_offset, former_epoch)


def unpack_epoch(body: bytes) -> tuple[int, int]:
    """Return the epoch's start offset and the epoch before it."""
    start_offset, former_epoch = _EPOCH.unpack(body)
    return start_offset, former_epoch


def pack_producer(state: ProducerState) -> bytes:
    """Return the content of a row of `producers`."""
    epoch, batches, timestamp_ms = state
    # `sum` concatenates the tuples: the fields of _PRODUCER, then those of each batch.
    return _PRODUCERS[len(batches)].pack(*sum(batches, (epoch, timestamp_ms, len(batches))))


def unpack_producer(body: bytes) -> ProducerState:
    """Read the content of a row of `producers`."""
    epoch, timestamp_ms, count = _PRODUCER.unpack_from(body)
    start = _PRODUCER.size
    batches = tuple(
        ProducerBatch._make(_PRODUCER_BATCH.unpack_from(body, start + index * _PRODUCER_BATCH.size))
        for index in range(count)
    )
    return ProducerState(epoch, batches, timestamp_ms)


def pack_undo(replaced: ProducerState | None, state: ProducerState) -> bytes:
    """Return the undo data of a producer's newest batch, which restores the state before it; b"" if there was none.

    Usually that state had just one batch less, and perhaps an older one that had to go. Then the undo data is short.
    """
    if replaced is None:
        return b""
    if replaced.producer_epoch == state.producer_epoch and len(state.batches) > 1:
        if len(replaced.batches) < len(state.batches):
            return _UNDO_TIME.pack(_TIME, replaced.timestamp_ms)
        return _UNDO_DROPPED.pack(_DROPPED, replaced.timestamp_ms, *replaced.batches[0])
    return _WHOLE_KIND + pack_producer(replaced)


def unpack_undo(undo: bytes, state: ProducerState) -> ProducerState | None:
    """Return the state before `state`, from what `pack_undo` returned.

    `state` may lack its oldest batches, if the undo data of later ones is lost. Then no gap is left among them.
    """
    if not undo:
        return None
    if undo[0] == _WHOLE:
        return unpack_producer(undo[1:])
    batches = state.batches[:-1]
    if undo[0] == _TIME or len(state.batches) < REMEMBERED_BATCHES:
        return ProducerState(state.producer_epoch, batches, _UNDO_TIME.unpack_from(undo)[1]) if batches else None
    _, timestamp_ms, *dropped = _UNDO_DROPPED.unpack(undo)
    return ProducerState(state.producer_epoch, (ProducerBatch._make(dropped), *batches), timestamp_ms)


def pack_marker_undo(replaced: ProducerState | None, first_offset: int) -> bytes:
    """Return the undo data of a marker: its producer's state before it, and where its transaction began."""
    return _UNDO_MARKER.pack(_MARKER, first_offset) + (b"" if replaced is None else pack_producer(replaced))


def unpack_marker_undo(undo: bytes) -> tuple[ProducerState | None, int]:
    """Return what was given to `pack_marker_undo`."""
    packed_producer = undo[_UNDO_MARKER.size :]
    return unpack_producer(packed_producer) if packed_producer else None, _UNDO_MARKER.unpack_from(undo)[1]


def damaged(what: str) -> DamagedStoreError:
    """Return an error that names the damage and how to repair it."""
    error = DamagedStoreError(f"the store is damaged: {what}; {REPAIR}")
    error.what = what
    return error

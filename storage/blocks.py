"""Blocks: consecutive batches of one log, which are stored and read together. Pure.

A block has two parts, so that the heads (each batch's metadata: offsets, epoch, times, producer) can be read without
the payloads:

    heads      1 byte: 0 plain, 1 Zstandard. Then: the number of batches (u32), their base offsets (u64), where each
               head ends and where each payload ends (u32), and the heads with their undo data, as in `layout`
    payloads   one after the other

A block's row in the index (`BlockIndexEntry`) has the CRC of the heads, and each head has the CRC of its payload. So a
block that is damaged, or another one in its place, is noticed. A block is never changed.

Undo data restores a producer's state after a truncation. A log's data id is the prefix of its keys.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import NamedTuple

import cramjam
import google_crc32c

from penstock.protocol.batch import NO_TIMESTAMP
from penstock.storage import layout
from penstock.storage.errors import DamagedStoreError
from penstock.storage.layout import BATCH_ROW_BYTES, NO_MAXIMUM, NO_TIME, OFFSET_KEY, BatchHead, BatchRow
from penstock.storage.types import APPEND_TIME, LogBatch

BLOCK_BYTES = 256 * 1024
"""A block ends with the batch that reaches this size. A batch of this size or more is a block of its own."""
BLOCK_BATCHES = 1024
COMPRESSED_FROM = 4
"""Heads of at least this many batches are compressed. They shrink to a fifth."""
INLINE = 0
"""The pseudo segment id of blocks that are kept in the state store (the LMDB database), not in a segment file."""
UNREADABLE = 1
"""The pseudo segment id of batches that `conversion` has not brought over from an older format. In an open store they
are damaged, and wait for a repair. Such a block has any size, and no totals."""
FIRST_SEGMENT = 2

_PLAIN, _ZSTD = b"\0", b"\1"
_COUNT = struct.Struct(">I")
_BLOCK = struct.Struct(">QQIIIIQQqqq")


class BlockIndexEntry(NamedTuple):
    """A row of `blocks`: where the batches of [base, end) are stored, and their totals."""

    base: int
    end: int
    segment: int = INLINE
    number: int = 0  # the block's sequence number within its segment
    heads_bytes: int = 0
    payload_bytes: int = 0
    heads_crc: int = 0
    size_bytes: int = 0  # what its batches add to the log's size: payloads, and a fixed size for each head
    record_count: int = 0
    max_time_ms: int = NO_MAXIMUM
    max_so_far_ms: int = NO_MAXIMUM  # no record of this block or of an earlier one is later
    tombstones_since_ms: int = NO_TIME  # since when its oldest tombstones wait for removal (see BatchHead)

    @property
    def weight(self) -> int:
        """The block's weight in its segment: its stored bytes, or if it is UNREADABLE its number of offsets."""
        return self.end - self.base if self.segment == UNREADABLE else self.heads_bytes + self.payload_bytes

    def may_reach(self, timestamp_ms: int) -> bool:
        """Whether the block may have a record of this time or later."""
        return (self.max_so_far_ms if self.segment == UNREADABLE else self.max_time_ms) >= timestamp_ms


class EncodedBlock(NamedTuple):
    """A block that is yet to be stored."""

    block: BlockIndexEntry
    heads: bytes
    payloads: bytes


def pack_block(block: BlockIndexEntry) -> bytes:
    """Return the content of a row of `blocks`."""
    # The first field, `base`, is in the row's key.
    return _BLOCK.pack(*block[1:])


def unpack_block(key: bytes, body: bytes) -> BlockIndexEntry:
    """Read a row of the index, the key space `blocks`."""
    return BlockIndexEntry._make((OFFSET_KEY.unpack(key)[1], *_BLOCK.unpack(body)))


def encode(rows: Iterable[BatchRow]) -> list[EncodedBlock]:
    """Return blocks with these batches, in order. Where offsets leave a gap, a new block begins."""
    encoded: list[EncodedBlock] = []
    builder = _BlockBuilder()
    for key, head, payload in rows:
        base = OFFSET_KEY.unpack(key)[1]
        if builder.bases and (base != builder.end or builder.is_full() or len(payload) >= BLOCK_BYTES):
            encoded.append(builder.build())
            builder = _BlockBuilder()
        builder.add(base, head, payload)
    return [*encoded, builder.build()] if builder.bases else encoded


class _BlockBuilder:
    """The batches of the block that is being filled."""

    def __init__(self) -> None:
        self.bases: list[int] = []
        self.end = 0
        self._heads: list[bytes] = []
        self._payloads: list[bytes] = []
        self._size = self._records = 0
        self._max_time_ms = NO_MAXIMUM
        self._since_ms = NO_TIME

    def is_full(self) -> bool:
        return self._size >= BLOCK_BYTES or len(self.bases) >= BLOCK_BATCHES

    def add(self, base: int, head: bytes, payload: bytes) -> None:
        last, appended_ms, time_type, since_ms, records, time_ms, payload_bytes = layout.SUMS.unpack_from(head)
        self.bases.append(base)
        self._heads.append(head)
        self._payloads.append(payload)
        self.end = last + 1
        self._size += BATCH_ROW_BYTES + payload_bytes
        self._records += records
        if time_type == APPEND_TIME or time_ms == NO_TIMESTAMP:
            time_ms = appended_ms
        self._max_time_ms = max(self._max_time_ms, time_ms)
        if since_ms != NO_TIME and (self._since_ms == NO_TIME or since_ms < self._since_ms):
            self._since_ms = since_ms

    def build(self) -> EncodedBlock:
        count = len(self.bases)
        ends = (*accumulate(map(len, self._heads)), *accumulate(map(len, self._payloads)))
        plain = b"".join([struct.pack(f">I{count}Q{2 * count}I", count, *self.bases, *ends), *self._heads])
        heads = _PLAIN + plain if count < COMPRESSED_FROM else _ZSTD + bytes(cramjam.zstd.compress(plain, level=1))
        payloads = b"".join(self._payloads)
        location = (self.bases[0], self.end, INLINE, 0, len(heads), len(payloads), google_crc32c.value(heads))
        sums = (self._size, self._records, self._max_time_ms, self._max_time_ms, self._since_ms)
        return EncodedBlock(BlockIndexEntry(*location, *sums), heads, payloads)


class DecodedBlock:
    """A block that was read. Each method yields the batches from the one that contains `start` on, below `end`."""

    def __init__(self, data: int, block: BlockIndexEntry, heads: bytes, payloads: bytes = b"") -> None:
        """`data` is the log's data id. Without `payloads`, only `heads` may be called. Raises DamagedStoreError."""
        if len(heads) != block.heads_bytes or google_crc32c.value(heads) != block.heads_crc:
            raise layout.damaged("the checksum of a block is wrong")
        plain = heads[1:] if heads[:1] == _PLAIN else bytes(cramjam.zstd.decompress(heads[1:]))
        (count,) = _COUNT.unpack_from(plain)
        numbers = struct.unpack_from(f">{count}Q{2 * count}I", plain, _COUNT.size)
        self._data = data
        self._bases = numbers[:count]
        self._head_bounds = (0, *numbers[count : 2 * count])
        self._payload_bounds = (0, *numbers[2 * count :])
        # Each batch has 16 bytes in the table before the heads: its base offset and two ends.
        self._heads = plain[_COUNT.size + 16 * count :]
        self._payloads = payloads

    def heads(self, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """Yield base offsets and heads."""
        for index in self._indexes(start, end):
            yield self._bases[index], layout.head_of(self._head(index))

    def batches(self, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        """Yield batches with their heads. Raises DamagedStoreError."""
        for index in self._indexes(start, end):
            head = layout.head_of(self._head(index))
            try:
                batch = layout.batch_of(self._data, self._bases[index], head, self._payload(index))
            except DamagedStoreError as error:
                error.what, error.offsets = (
                    "the checksum of a batch is wrong",
                    (self._bases[index], head.last_offset + 1),
                )
                raise
            yield batch, head

    def rows(self, start: int, end: int) -> Iterator[BatchRow]:
        """Yield the rows from which the block was made. Raises DamagedStoreError: no damage is copied."""
        for index, (batch, _) in zip(self._indexes(start, end), self.batches(start, end), strict=True):
            yield OFFSET_KEY.pack(self._data, batch.base_offset), self._head(index), batch.payload

    def unchecked_rows(self, start: int, end: int) -> Iterator[BatchRow]:
        """Like `rows`, but yield a damaged payload as it is. The CRC in its head then still shows the damage."""
        for index in self._indexes(start, end):
            size = self._payload_bounds[index + 1] - self._payload_bounds[index]
            yield OFFSET_KEY.pack(self._data, self._bases[index]), self._head(index), self._payload(index).ljust(size)

    def _indexes(self, start: int, end: int) -> range:
        return range(max(0, bisect_right(self._bases, start) - 1), bisect_right(self._bases, end - 1))

    def _head(self, index: int) -> bytes:
        return self._heads[self._head_bounds[index] : self._head_bounds[index + 1]]

    def _payload(self, index: int) -> bytes:
        return self._payloads[self._payload_bounds[index] : self._payload_bounds[index + 1]]

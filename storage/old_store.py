"""Reads a store of format 3 to 5 for `conversion`. Such a store is one LMDB file with all batches of all logs.

Its key spaces are those of today's state store (see `layout`) without the index of blocks, and these (p is a data id):
    batches   p, base_offset -> the batch's row
    times     an index of timestamps, which is not needed any more

The file is only read, and not by LMDB, which would need as much address space as the file is long.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import ge
from pathlib import Path

from penstock.storage import layout
from penstock.storage.block_index import BlockIndexWriter
from penstock.storage.blocks import UNREADABLE, BlockIndexEntry
from penstock.storage.errors import DamagedStoreError
from penstock.storage.layout import (
    BATCH_ROW_BYTES,
    CRC_BYTES,
    LOCAL,
    MARKER_KEY,
    MAX_SMALL_ROW,
    BatchHead,
    BatchRow,
    LogRow,
    damaged,
    offset_key,
    seal,
)
from penstock.storage.lmdb_pages import LmdbLeafNode, LmdbPageReader, LmdbTree
from penstock.storage.rows import ChecksummedRows
from penstock.storage.types import LogState, PartitionKey, StoreIdentity

FORMATS = range(layout.FIRST_FORMAT, 6)
BATCHES, TIMES = b"batches", b"times"
LENGTH_KEY = b"legacy"
"""The row of the new key space `store` that has the length of the old file, by which that is recognized."""
_SIGN = 1 << 63
_LONGEST_HEAD = BATCH_ROW_BYTES + 255  # a head ends with up to 255 bytes of undo data

KeyRange = tuple[bytes, bytes]
"""A range of keys, from the first up to but excluding the second."""

# ---- the batches


def intact_batches(pages: LmdbPageReader, data: int, start: int, end: int) -> Iterator[BatchRow]:
    """Yield a log's batches in [start, end), in order. Those that are damaged or missing are left out."""
    tree = pages.trees[BATCHES]
    for node in _nodes(pages, tree.root, tree.height, (offset_key(data, start), offset_key(data, end))):
        try:
            row = pages.value(node)
            batch, head = layout.unpack_whole(node.key, memoryview(row))
        except DamagedStoreError:
            continue
        if start <= batch.base_offset <= batch.last_offset < end:
            start = batch.last_offset + 1
            yield node.key, row[: len(row) - head.payload_bytes], batch.payload


def _nodes(pages: LmdbPageReader, number: int, height: int, keys: KeyRange) -> Iterator[LmdbLeafNode]:
    """Yield the rows below a page that are in a range of keys. A damaged page costs only the rows below it."""
    try:
        if height == 1:
            yield from (node for node in pages.leaf(number) if keys[0] <= node.key < keys[1])
        elif height:
            separators, children = pages.branch(number)
            ends = [*separators[1:], keys[1]]
            for at in range(bisect_right(separators, keys[0]) - 1, bisect_left(separators, keys[1])):
                within = max(keys[0], separators[at]), min(keys[1], ends[at])
                yield from _nodes(pages, children[at], height - 1, within)
    except DamagedStoreError:
        return


def read_head(pages: LmdbPageReader, node: LmdbLeafNode) -> BatchHead:
    """Check and read the head of a row of `batches`, without its payload. Raises DamagedStoreError."""
    start = pages.value(node, _LONGEST_HEAD)
    if len(start) < BATCH_ROW_BYTES or layout.row_length(memoryview(start), 0) != node.size:
        raise damaged(f"the row with key {node.key.hex()} of {pages.path} is not a batch")
    # The last byte of the fixed part is the length of the undo data.
    head = start[: BATCH_ROW_BYTES + start[BATCH_ROW_BYTES - 1]]
    layout.unseal(node.key, head)
    return layout.head_of(head)


# ---- the state

# Topic id, index, data id; the ten fields of LogState; end position, running maximum of the timestamps, bytes since the
# last row of `times`, rewritten end, cuts. The open transactions follow.
_LOG = struct.Struct(">16sIIqqqiiQqQqqQqQqI")
_IDENTITY = (b"cluster_id", b"node_id", b"store_id")
_KEPT = (*_IDENTITY, b"next_id", b"start_ids")
_COPIED = ("epochs", "producers", "known", *layout.TRANSACTION_DATABASES)
_PRODUCER_TIME = struct.Struct(">8xq")  # after the CRC and the epoch

type Row = tuple[bytes, bytes]


class OldFormatStore:
    """An LMDB file that may be a store of format 3 to 5. All methods raise DamagedStoreError."""

    def __init__(self, file: Path) -> None:
        self.pages = LmdbPageReader(file)
        self._store: dict[bytes, bytes] = {}
        self.format: int | None = None
        """The format version, or None if the file is not a store."""
        node = self.pages.floor(self.pages.trees.get(b"store", LmdbTree()), b"format")
        if node is not None and node.key == b"format":
            self.format = int.from_bytes(layout.unseal(node.key, self.pages.value(node, MAX_SMALL_ROW)))
        if self.format in FORMATS:
            self._store = {key: row[CRC_BYTES:] for key, row in chain.from_iterable(self._leaves("store"))}

    def identity(self) -> StoreIdentity:
        """Return the store's identity."""
        if not self._store.keys() >= set(_IDENTITY):
            raise damaged("its identity is incomplete")
        cluster_id, node_id, store_id = map(self._store.__getitem__, _IDENTITY)
        return StoreIdentity(cluster_id.decode(), LOCAL.unpack(node_id)[0], store_id)

    def state_bytes(self) -> int:
        """Return the size of all but the batches and their index."""
        pages = sum(tree.pages for name, tree in self.pages.trees.items() if name not in (BATCHES, TIMES))
        return min(pages * self.pages.page_bytes, self.pages.length)

    def copy_state(self, new: ChecksummedRows) -> None:
        """Fill a new state store. Each log gets one UNREADABLE block for all its batches."""
        for name in (BATCHES, TIMES):
            self._tree(name.decode())
        for name in _KEPT:
            if name in self._store:
                new.put("store", name, self._store[name])
        blocks = BlockIndexWriter(new, {})
        logs = chain.from_iterable(self._leaves("partitions"))
        data_prefixes = {_copy_log(key, row[CRC_BYTES:], new, blocks) for key, row in logs}
        blocks.flush()
        if blocks.changed:
            new.put("store", LENGTH_KEY, layout.U64.pack(self.pages.length))
        expiry: list[bytes] = []
        aborts: list[bytes] = []
        for space in _COPIED:
            for leaf in self._leaves(space):
                live = [row for row in leaf if row[0][: LOCAL.size] in data_prefixes]
                _put_all(new, space, live)
                if space == "producers":
                    expiry += [layout.U64.pack(_PRODUCER_TIME.unpack_from(row)[0] + _SIGN) + key for key, row in live]
                elif space == "aborted":
                    unpacked = (MARKER_KEY.unpack(key) for key, _ in live)
                    aborts += [MARKER_KEY.pack(data, marker, producer) for data, producer, marker in unpacked]
        for space, keys in (("expiry", expiry), ("aborts", aborts)):  # older formats did not have these
            keys.sort()
            _put_all(new, space, ((key, seal(key, b"")) for key in keys))

    def _tree(self, space: str) -> LmdbTree:
        tree = self.pages.trees.get(space.encode())
        if tree is None and (self.format != layout.FIRST_FORMAT or space not in layout.TRANSACTION_DATABASES):
            raise damaged(f"{self.pages.path} lacks its key space {space}")
        return tree or LmdbTree()

    def _leaves(self, space: str) -> Iterator[list[Row]]:
        """Yield all rows of a key space, with their CRCs. Checks them, and that none is missing."""
        pages, tree = self.pages, self._tree(space)
        count, keys = 0, [b""]
        for leaf in pages.leaves(tree):
            rows = [
                (node.key, node.value if isinstance(node.value, bytes) else pages.value(node, MAX_SMALL_ROW))
                for node in leaf
            ]
            for key, row in rows:
                if seal(key, row[CRC_BYTES:]) != row:
                    raise damaged(f"the checksum of the row with key {key.hex()} is wrong")
            count, keys = count + len(rows), [keys[-1], *(key for key, _ in rows)]
            if any(map(ge, keys, keys[1:], strict=False)):
                raise damaged(f"the rows of {space} are not in order")
            yield rows
        if count != tree.entries:
            raise damaged(f"{space} has {count} rows instead of {tree.entries}")


def _copy_log(key: bytes, body: bytes, new: ChecksummedRows, blocks: BlockIndexWriter) -> bytes:
    """Copy a log's row to the new store. Return the key prefix of its data."""
    if len(body) < _LOG.size:
        raise damaged(f"the row with key {key.hex()} is not that of a log")
    fields = _LOG.unpack_from(body)
    data, state = fields[2], LogState(*fields[3:13])
    end_position, max_timestamp_ms, _, rewritten_end, cuts = fields[13:]
    transactions = layout.unpack_open(body[_LOG.size :])
    row = LogRow(PartitionKey(*fields[:2]), data, state, end_position, rewritten_end, cuts, transactions)
    new.put("partitions", key, layout.pack_log(row, 0))
    if state.first_offset < state.log_end_offset:
        blocks.put(
            data, BlockIndexEntry(state.first_offset, state.log_end_offset, UNREADABLE, max_so_far_ms=max_timestamp_ms)
        )
        blocks.note_length(data, UNREADABLE, state.size_bytes)
    if state.first_offset:  # aborted transactions below it may not have been deleted yet
        new.put("garbage", LOCAL.pack(data), layout.U64.pack(state.first_offset))
    return LOCAL.pack(data)


def _put_all(new: ChecksummedRows, space: str, rows: Iterable[Row]) -> None:
    with new.txn.cursor(new.databases[space]) as cursor:
        cursor.putmulti(rows, append=True)

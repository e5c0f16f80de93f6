"""Makes the state store of format 6 from a store of format 3 to 5. The time depends on logs and producers, not batches.

The batches stay where they are: each log gets one block that names the legacy file. Checkpoints move them later.
The old store is only read, and not by LMDB, which would need as much address space as the file is long.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import ge
from pathlib import Path

from penstock.storage import layout
from penstock.storage.block_rows import BlockRows
from penstock.storage.blocks import LEGACY, Block
from penstock.storage.layout import CRC_BYTES, LOCAL, MARKER_KEY, MAX_SMALL_ROW, LogRow, damaged, seal
from penstock.storage.legacy import BATCHES, TIMES
from penstock.storage.lmdb_pages import Pages, Tree
from penstock.storage.rows import Rows
from penstock.storage.types import LogState, PartitionKey, StoreIdentity

FORMATS = range(layout.FIRST_FORMAT, 6)
# Topic id, index, data id; the ten fields of LogState; end position, running maximum of the timestamps, bytes since the
# last row of `times`, rewritten end, cuts. The open transactions follow.
_LOG = struct.Struct(">16sIIqqqiiQqQqqQqQqI")
_IDENTITY = (b"cluster_id", b"node_id", b"store_id")
_KEPT = (*_IDENTITY, b"next_id", b"start_ids")
_COPIED = ("epochs", "producers", "known", *layout.TRANSACTION_DATABASES)
_PRODUCER_TIME = struct.Struct(">8xq")  # after the CRC and the epoch
_SIGN = 1 << 63

Row = tuple[bytes, bytes]


class OldStore:
    """An LMDB file that may be a store of format 3 to 5. All methods raise DamagedStoreError."""

    def __init__(self, file: Path) -> None:
        self.pages = Pages(file)
        self._store: dict[bytes, bytes] = {}
        self.format: int | None = None
        """None: it is no store."""
        node = self.pages.floor(self.pages.trees.get(b"store", Tree()), b"format")
        if node is not None and node.key == b"format":
            self.format = int.from_bytes(layout.unseal(node.key, self.pages.value(node, MAX_SMALL_ROW)))
        if self.format in FORMATS:
            self._store = {key: row[CRC_BYTES:] for key, row in chain.from_iterable(self._leaves("store"))}

    def identity(self) -> StoreIdentity:
        """Return whose store it is."""
        if not self._store.keys() >= set(_IDENTITY):
            raise damaged("its identity is incomplete")
        cluster_id, node_id, store_id = map(self._store.__getitem__, _IDENTITY)
        return StoreIdentity(cluster_id.decode(), LOCAL.unpack(node_id)[0], store_id)

    def state_bytes(self) -> int:
        """Return the size of all but the batches and their index."""
        pages = sum(tree.pages for name, tree in self.pages.trees.items() if name not in (BATCHES, TIMES))
        return min(pages * self.pages.page_bytes, self.pages.length)

    def copy_state(self, new: Rows) -> None:
        """Fill a new state store."""
        for name in (BATCHES, TIMES):
            self._tree(name.decode())
        for name in _KEPT:
            if name in self._store:
                new.put("store", name, self._store[name])
        blocks = BlockRows(new, {})
        logs = chain.from_iterable(self._leaves("partitions"))
        datas = {_copy_log(key, row[CRC_BYTES:], new, blocks) for key, row in logs}
        blocks.flush()
        if blocks.changed:
            new.put("store", b"legacy", layout.U64.pack(self.pages.length))
        expiry: list[bytes] = []
        aborts: list[bytes] = []
        for space in _COPIED:
            for leaf in self._leaves(space):
                live = [row for row in leaf if row[0][: LOCAL.size] in datas]
                _put_all(new, space, live)
                if space == "producers":
                    expiry += [layout.U64.pack(_PRODUCER_TIME.unpack_from(row)[0] + _SIGN) + key for key, row in live]
                elif space == "aborted":
                    places = (MARKER_KEY.unpack(key) for key, _ in live)
                    aborts += [MARKER_KEY.pack(data, marker, producer) for data, producer, marker in places]
        for space, keys in (("expiry", expiry), ("aborts", aborts)):  # older formats did not have these
            keys.sort()
            _put_all(new, space, ((key, seal(key, b"")) for key in keys))

    def _tree(self, space: str) -> Tree:
        tree = self.pages.trees.get(space.encode())
        if tree is None and (self.format != layout.FIRST_FORMAT or space not in layout.TRANSACTION_DATABASES):
            raise damaged(f"{self.pages.path} lacks its key space {space}")
        return tree or Tree()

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
            if any(map(ge, keys, keys[1:])):
                raise damaged(f"the rows of {space} are not in order")
            yield rows
        if count != tree.entries:
            raise damaged(f"{space} has {count} rows instead of {tree.entries}")


def _copy_log(key: bytes, body: bytes, new: Rows, blocks: BlockRows) -> bytes:
    """Return the beginning of the keys of its data."""
    if len(body) < _LOG.size:
        raise damaged(f"the row with key {key.hex()} is not that of a log")
    fields = _LOG.unpack_from(body)
    data, state = fields[2], LogState(*fields[3:13])
    end_position, max_timestamp_ms, _, rewritten_end, cuts = fields[13:]
    transactions = layout.unpack_open(body[_LOG.size :])
    row = LogRow(PartitionKey(*fields[:2]), data, state, end_position, rewritten_end, cuts, transactions)
    new.put("partitions", key, layout.pack_log(row, 0))
    if state.first_offset < state.log_end_offset:
        blocks.put(data, Block(state.first_offset, state.log_end_offset, LEGACY, max_so_far_ms=max_timestamp_ms))
        blocks.note_length(data, LEGACY, state.size_bytes)
    if state.first_offset:  # aborted transactions below it may not have been deleted yet
        new.put("garbage", LOCAL.pack(data), layout.U64.pack(state.first_offset))
    return LOCAL.pack(data)


def _put_all(new: Rows, space: str, rows: Iterable[Row]) -> None:
    with new.txn.cursor(new.databases[space]) as cursor:
        cursor.putmulti(rows, append=True)

"""The file of a store of format 3 to 5, which had all batches of all logs. It is read until none of them is needed.

Of its key spaces, these are still used:
    batches   p, base_offset -> the batch's row, as in `layout`
    times     p, running maximum timestamp, base_offset -> nothing    sparse: one in 64 KiB

Batches that the state store has stopped naming become holes (`legacy_space`), also while a reader with an older
snapshot is at them. So a batch that cannot be read is an UnreadableBatchError, and `Snapshots.check_gone` finds out
whether that is damage.
"""

import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from penstock.storage import layout
from penstock.storage.blocks import LEGACY
from penstock.storage.errors import DamagedStoreError, UnreadableBatchError
from penstock.storage.layout import BATCH_ROW_BYTES, OFFSET_KEY, BatchHead, BatchRow, damaged, offset_key
from penstock.storage.lmdb_pages import Node, Pages
from penstock.storage.types import LogBatch

T = TypeVar("T")

LEGACY_FILE = "legacy.mdb"
BATCHES, TIMES = b"batches", b"times"
_TIME_KEY = struct.Struct(">IQQ")
_SIGN = 1 << 63
_LONGEST_HEAD = BATCH_ROW_BYTES + 255


class LegacyFile:
    """See batches.Legacy. Any thread may use it. The file is closed when nobody has this object any more."""

    def __init__(self, path: Path) -> None:
        """Raises OSError, DamagedStoreError."""
        self.pages = Pages(path)
        if not {BATCHES, TIMES} <= self.pages.trees.keys():
            raise damaged(f"{path} has no batches")

    def heads(self, data: int, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """See batches.Legacy."""
        return self._walk(data, start, end, self._head)

    def whole(self, data: int, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        """See batches.Legacy."""
        return self._walk(data, start, end, self._whole)

    def rows(self, data: int, start: int, end: int) -> Iterator[BatchRow]:
        """See batches.Legacy."""
        return (row for row, _ in self._walk(data, start, end, self._row))

    def _head(self, node: Node) -> tuple[int, BatchHead]:
        return OFFSET_KEY.unpack(node.key)[1], read_head(self.pages, node)

    def _whole(self, node: Node) -> tuple[LogBatch, BatchHead]:
        return layout.unpack_whole(node.key, memoryview(self.pages.value(node)))

    def _row(self, node: Node) -> tuple[BatchRow, BatchHead]:
        row = self.pages.value(node)
        batch, head = layout.unpack_whole(node.key, memoryview(row))
        return (node.key, row[: len(row) - head.payload_bytes], batch.payload), head

    def _walk(
        self, data: int, start: int, end: int, read: Callable[[Node], tuple[T, BatchHead]]
    ) -> Iterator[tuple[T, BatchHead]]:
        tree, expected = self.pages.trees[BATCHES], start
        if start >= end:
            return
        try:
            first = self.pages.floor(tree, offset_key(data, start))
            if first is not None and first.key.startswith(layout.LOCAL.pack(data)):
                key = first.key[: OFFSET_KEY.size].ljust(OFFSET_KEY.size)
                for node in self.pages.nodes(tree, key):
                    if node.key != key or (found := read(node))[1].last_offset < expected:
                        break
                    yield found
                    expected = found[1].last_offset + 1
                    if expected >= end:
                        return
                    key = offset_key(data, expected)
            raise damaged(f"{self.pages.path} has no batch at offset {expected} of local partition {data}")
        except DamagedStoreError as error:
            raise UnreadableBatchError(LEGACY, expected, error) from error

    def indexed_before(self, data: int, timestamp_ms: int) -> int:
        """See batches.Legacy."""
        if timestamp_ms <= -_SIGN:
            return 0
        last = _TIME_KEY.pack(data, timestamp_ms - 1 + _SIGN, 2 * _SIGN - 1)
        found = self.pages.floor(self.pages.trees[TIMES], last)
        if found is None:
            return 0
        layout.unseal(found.key, self.pages.value(found, layout.MAX_SMALL_ROW))
        if len(found.key) != _TIME_KEY.size:
            raise damaged(f"key {found.key.hex()} of {self.pages.path} is not in its key space")
        found_data, _, base_offset = _TIME_KEY.unpack(found.key)
        return int(base_offset) if found_data == data else 0


def read_head(pages: Pages, node: Node) -> BatchHead:
    """Check and read the head of a row of `batches`, without its payload. Raises DamagedStoreError."""
    start = pages.value(node, _LONGEST_HEAD)
    if len(start) < BATCH_ROW_BYTES or layout.row_length(memoryview(start), 0) != node.size:
        raise damaged(f"the row with key {node.key.hex()} of {pages.path} is not a batch")
    head = start[: BATCH_ROW_BYTES + start[BATCH_ROW_BYTES - 1]]
    layout.unseal(node.key, head)
    return layout.head_of(head)

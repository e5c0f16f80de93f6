"""Migrates stores of the old formats 3 to 5, which kept all batches of all logs in one LMDB file.

That legacy file stays until none of its batches is needed. These key spaces are still read (p is a log's data id):
    batches   p, base_offset -> the batch's row, as in `layout`
    times     p, running maximum timestamp, base_offset -> nothing    sparse: one in 64 KiB

The state store is the LMDB database of the new format. It "names" a batch of the legacy file while its index of blocks
refers to it. A head is a batch's metadata, a node is a row of an LMDB page, and a run is a range of adjacent pages.

Batches that the state store no longer refers to are turned into holes in the file (`LegacySpaceReclaimer`), even while
a reader with an older snapshot is reading them. So a batch that cannot be read raises UnreadableBatchError, and
`check_gone` (in `snapshots`) finds out whether that is damage.
"""

import errno
import logging
import struct
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from operator import ge, itemgetter
from pathlib import Path
from typing import TypeVar

from penstock import _system
from penstock.storage import layout
from penstock.storage.block_index import BlockIndexWriter
from penstock.storage.blocks import LEGACY, BlockIndexEntry
from penstock.storage.errors import DamagedStoreError, UnreadableBatchError
from penstock.storage.layout import (
    BATCH_ROW_BYTES,
    CRC_BYTES,
    LOCAL,
    MARKER_KEY,
    MAX_SMALL_ROW,
    OFFSET_KEY,
    BatchHead,
    BatchRow,
    LogRow,
    damaged,
    offset_key,
    seal,
)
from penstock.storage.lmdb_pages import LmdbLeafNode, LmdbPageReader, LmdbTree, PageRange, ZeroedPageError, joined
from penstock.storage.rows import ChecksummedRows
from penstock.storage.types import LogBatch, LogState, PartitionKey, StoreIdentity

T = TypeVar("T")

LEGACY_FILE = "legacy.mdb"
BATCHES, TIMES = b"batches", b"times"
_TIME_KEY = struct.Struct(">IQQ")
_SIGN = 1 << 63
_LONGEST_HEAD = BATCH_ROW_BYTES + 255  # a head ends with up to 255 bytes of undo data


class LegacyStoreFile:
    """The open legacy file, a `LegacyFileReader` for any thread. It is closed when its last reference is dropped."""

    def __init__(self, path: Path) -> None:
        """Open the file. Raises OSError, DamagedStoreError."""
        self.pages = LmdbPageReader(path)
        if not {BATCHES, TIMES} <= self.pages.trees.keys():
            raise damaged(f"{path} has no batches")

    def heads(self, data: int, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """See LegacyFileReader."""
        return self._walk(data, start, end, self._head)

    def whole(self, data: int, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        """See LegacyFileReader."""
        return self._walk(data, start, end, self._whole)

    def rows(self, data: int, start: int, end: int) -> Iterator[BatchRow]:
        """See LegacyFileReader."""
        return (row for row, _ in self._walk(data, start, end, self._row))

    def _head(self, node: LmdbLeafNode) -> tuple[int, BatchHead]:
        return OFFSET_KEY.unpack(node.key)[1], read_head(self.pages, node)

    def _whole(self, node: LmdbLeafNode) -> tuple[LogBatch, BatchHead]:
        return layout.unpack_whole(node.key, memoryview(self.pages.value(node)))

    def _row(self, node: LmdbLeafNode) -> tuple[BatchRow, BatchHead]:
        row = self.pages.value(node)
        batch, head = layout.unpack_whole(node.key, memoryview(row))
        return (node.key, row[: len(row) - head.payload_bytes], batch.payload), head

    def _walk(
        self, data: int, start: int, end: int, read: Callable[[LmdbLeafNode], tuple[T, BatchHead]]
    ) -> Iterator[tuple[T, BatchHead]]:
        """Yield what `read` makes of each batch of [start, end). Checks that they follow each other without gaps."""
        tree, expected = self.pages.trees[BATCHES], start
        if start >= end:
            return
        try:
            first = self.pages.floor(tree, offset_key(data, start))
            if first is not None and first.key.startswith(layout.LOCAL.pack(data)):
                key = first.key[: OFFSET_KEY.size].ljust(OFFSET_KEY.size)
                for node in self.pages.nodes(tree, key):
                    if node.key != key or (item := read(node))[1].last_offset < expected:
                        break
                    yield item
                    expected = item[1].last_offset + 1
                    if expected >= end:
                        return
                    key = offset_key(data, expected)
            raise damaged(f"{self.pages.path} has no batch at offset {expected}")
        except DamagedStoreError as error:
            raise UnreadableBatchError(LEGACY, expected, error) from error

    def damaged_range(self, data: int, offset: int, start: int, end: int) -> tuple[int, int]:
        """See LegacyFileReader."""

        def can_read(at: int) -> bool:
            try:
                return any(self.whole(data, at, at + 1))
            except UnreadableBatchError:
                return False

        return _nearest(can_read, offset, start - 1) + 1, _nearest(can_read, offset, end)

    def indexed_before(self, data: int, timestamp_ms: int) -> int:
        """See LegacyFileReader."""
        if timestamp_ms <= -_SIGN:
            return 0
        last = _TIME_KEY.pack(data, timestamp_ms - 1 + _SIGN, 2 * _SIGN - 1)
        node = self.pages.floor(self.pages.trees[TIMES], last)
        if node is None:
            return 0
        layout.unseal(node.key, self.pages.value(node, layout.MAX_SMALL_ROW))
        if len(node.key) != _TIME_KEY.size:
            raise damaged(f"key {node.key.hex()} of {self.pages.path} is not in its key space")
        found_data, _, base_offset = _TIME_KEY.unpack(node.key)
        return int(base_offset) if found_data == data else 0


def _nearest(can_read: Callable[[int], bool], bad: int, limit: int) -> int:
    """Return an offset between `bad` and `limit` that can be read and follows one that cannot. Or else `limit`."""
    good, step = limit, 1
    while abs(good - bad) > 1:
        at = bad + min(step, abs(good - bad) // 2) * (1 if good > bad else -1)
        good, bad, step = (at, bad, step) if can_read(at) else (good, at, 2 * step)
    return good


def read_head(pages: LmdbPageReader, node: LmdbLeafNode) -> BatchHead:
    """Check and read the head of a row of `batches`, without its payload. Raises DamagedStoreError."""
    start = pages.value(node, _LONGEST_HEAD)
    if len(start) < BATCH_ROW_BYTES or layout.row_length(memoryview(start), 0) != node.size:
        raise damaged(f"the row with key {node.key.hex()} of {pages.path} is not a batch")
    # The last byte of the fixed part is the length of the undo data.
    head = start[: BATCH_ROW_BYTES + start[BATCH_ROW_BYTES - 1]]
    layout.unseal(node.key, head)
    return layout.head_of(head)


# ---- migration
#
# Makes the state store of format 6 from a store of format 3 to 5. The time depends on logs and producers, not batches.
#
# The batches stay where they are: each log gets one block that names the legacy file. Checkpoints move them later.
# The old store is only read, and not by LMDB, which would need as much address space as the file is long.

FORMATS = range(layout.FIRST_FORMAT, 6)
# Topic id, index, data id; the ten fields of LogState; end position, running maximum of the timestamps, bytes since the
# last row of `times`, rewritten end, cuts. The open transactions follow.
_LOG = struct.Struct(">16sIIqqqiiQqQqqQqQqI")
_IDENTITY = (b"cluster_id", b"node_id", b"store_id")
_KEPT = (*_IDENTITY, b"next_id", b"start_ids")
_COPIED = ("epochs", "producers", "known", *layout.TRANSACTION_DATABASES)
_PRODUCER_TIME = struct.Struct(">8xq")  # after the CRC and the epoch

Row = tuple[bytes, bytes]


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
        """Fill a new state store."""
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
            new.put("store", b"legacy", layout.U64.pack(self.pages.length))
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
            if any(map(ge, keys, keys[1:])):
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
            data, BlockIndexEntry(state.first_offset, state.log_end_offset, LEGACY, max_so_far_ms=max_timestamp_ms)
        )
        blocks.note_length(data, LEGACY, state.size_bytes)
    if state.first_offset:  # aborted transactions below it may not have been deleted yet
        new.put("garbage", LOCAL.pack(data), layout.U64.pack(state.first_offset))
    return LOCAL.pack(data)


def _put_all(new: ChecksummedRows, space: str, rows: Iterable[Row]) -> None:
    with new.txn.cursor(new.databases[space]) as cursor:
        cursor.putmulti(rows, append=True)


# ---- holes
#
# Gives parts of a file back to the file system, where it can take them. They then read as zeros.

_PROBE_BYTES = 4096


def punch(descriptor: int, position: int, size: int) -> None:
    """Make a hole. It is not durable. Raises OSError."""
    _system.punch_hole(descriptor, position, size)


def why_no_holes(file: Path) -> str | None:
    """Return why holes cannot be punched in a file, or None if they can. Its content does not change."""
    try:
        with file.open("r+b") as opened:
            punch(opened.fileno(), file.stat().st_size, _PROBE_BYTES)
    except OSError as error:
        return None if error.errno in (errno.ENOSPC, errno.EDQUOT) else str(error)
    return None


# ---- reclaiming space
#
# Gives the space of the legacy file back to the file system as it goes, by punching holes.
#
#     what becomes a hole                        when
#     LMDB's free pages, unused key spaces       after the migration
#     the overflow pages of a batch              the state store has durably stopped naming the batch
#     a leaf or branch of `batches`              the same holds for all keys that a search could look for in it
#
# No progress is recorded. A page becomes a hole only after all its children, so each start finds what is left by
# walking down from the root. A page is given up only if its keys and a CRC show that it is what its parent says; a
# damaged one stays. Free pages have neither: their list must be in order, and together with the trees' pages it must
# cover the file.

_log = logging.getLogger("penstock.storage.legacy_space")

STEP_RUNS = 1024
"""The number of pages or batches that one step looks at."""
_MARK = b"store"
"""The key space that is punched after the free pages, and so tells a later start that they are gone."""
_ALL = (b"", b"\xff" * 512)

Keys = tuple[bytes, bytes]
"""A range of keys, from the first up to but excluding the second."""
UnusedPages = tuple[int, PageRange]
"""A run of unused pages, which may be empty, and their height in their tree. Overflow pages and free ones have 0."""


class LegacySpaceReclaimer:
    """Punches holes in the legacy file. One thread at a time may use it; any may read `can_punch` and `sizes`."""

    def __init__(self, pages: LmdbPageReader) -> None:
        self._pages = pages
        self._named: list[Keys] = []  # the key ranges of the batches that are still needed, in order
        self._walks: deque[Iterator[UnusedPages]] = deque()  # unfinished searches for unused pages
        self._found: list[UnusedPages] = []  # what they have found, and is not punched yet
        self._is_first = True  # until what was unused at the start has gone
        self._has_warned = False
        reason = why_no_holes(pages.path)
        self.can_punch = reason is None
        if self.can_punch:
            self._walks.append(self._unused_at_start())
        else:
            text = (
                "%s cannot give space back bit by bit: %s. It keeps all its space until its last batch is deleted or "
                "moved, and batches are moved only if all of them fit; add disk space if the store becomes nearly full"
            )
            _log.warning(text, pages.path, reason)
        self._measure()

    def _measure(self) -> None:
        pages = self._pages
        used = disk = max(1, pages.disk_bytes())
        if self.can_punch and self._is_first:
            used = min(disk, (pages.trees[BATCHES].pages + pages.trees[TIMES].pages) * pages.page_bytes)
        self.sizes = (used, disk - used)
        """Bytes on the disk: those in use, and those that were free in the old store and are about to be given back."""

    @property
    def is_done(self) -> bool:
        """Whether `step` has nothing to do until the state store names fewer batches."""
        return not self._walks and not self._found

    def step(self, named: Mapping[int, Iterable[tuple[int, int]]]) -> bool:
        """Give some space back. Return False if that has failed and is to be tried again later.

        `named` has, by data id, the ranges of offsets that the state store durably refers to. The first call has all
        data ids, later ones only those that have changed.
        """
        for data, ranges in named.items():
            self._rename(data, [(layout.offset_key(data, base), layout.offset_key(data, end)) for base, end in ranges])
        while self._walks and len(self._found) < STEP_RUNS:
            self._found += islice(self._walks[0], STEP_RUNS - len(self._found))
            if len(self._found) < STEP_RUNS:
                self._walks.popleft()
        try:
            punch_runs(self._pages, self._found)
        except OSError as error:
            self._warn(f"will retry: {error}")
            return False
        finally:
            self._measure()
        self._found = []
        return True

    def _rename(self, data: int, new: list[Keys]) -> None:
        """Replace a log's named key ranges with `new`, and queue a search for each part that is no longer named."""
        first, beyond = (bisect_left(self._named, layout.LOCAL.pack(at), key=itemgetter(0)) for at in (data, data + 1))
        old_ranges, self._named[first:beyond] = self._named[first:beyond], new
        for start, end in old_ranges:
            within = [key for keys in new if start <= keys[0] < end for key in keys]
            bounds = [start, *within, end]
            gone = zip(bounds[::2], bounds[1::2], strict=True)
            self._walks.extend(self._unused_batches(keys) for keys in gone if keys[0] < keys[1])

    def _unused_at_start(self) -> Iterator[UnusedPages]:
        pages = self._pages
        try:
            if _MARK in pages.trees and not pages.is_hole(pages.trees[_MARK].root):
                yield from ((0, run) for run in pages.free_runs())
        except DamagedStoreError as error:
            self._warn(str(error))
        for name, tree in pages.trees.items():
            if name not in (BATCHES, TIMES):
                yield from _UnusedPageFinder(pages, [], _ALL, _check_row, self._warn).of(tree)
        self._is_first = False
        yield from self._unused_batches(_ALL)

    def _unused_batches(self, keys: Keys) -> Iterator[UnusedPages]:
        return _UnusedPageFinder(self._pages, self._named, keys, read_head, self._warn).of(self._pages.trees[BATCHES])

    def _warn(self, why: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning("cannot give back some space of %s: %s", self._pages.path, why)


class _UnusedPageFinder:
    """A search for a tree's unused pages in the key range `wanted`. `named` has the keys in use, and may shrink."""

    def __init__(
        self,
        pages: LmdbPageReader,
        named: list[Keys],
        wanted: Keys,
        check: Callable[[LmdbPageReader, LmdbLeafNode], object],
        warn: Callable[[str], None],
    ) -> None:
        self._pages, self._named, self._wanted, self._check, self._warn = pages, named, wanted, check, warn

    def of(self, tree: LmdbTree) -> Iterator[UnusedPages]:
        return self._page(tree.root, tree.height, _ALL, self._wanted) if tree.height else iter(())

    def _page(self, number: int, height: int, keys: Keys, wanted: Keys) -> Iterator[UnusedPages]:
        """Search below a page. `keys` is the range of keys for which a search leads to this page."""
        following = self._following(keys[0])
        if following is not None and following[0] <= keys[0] and keys[1] <= following[1]:
            return
        is_unused = following is None or keys[1] <= following[0]
        wanted = keys if is_unused else wanted  # nothing below it can be found later
        try:
            yield from self._leaf(number, keys, wanted) if height == 1 else self._branch(number, height, keys, wanted)
        except ZeroedPageError:
            is_unused = False
        except DamagedStoreError as error:
            self._warn(str(error))
            is_unused = False
        yield height, (number, int(is_unused))  # an empty run if the page stays; it still counts for STEP_RUNS

    def _branch(self, number: int, height: int, keys: Keys, wanted: Keys) -> Iterator[UnusedPages]:
        separators, children = self._pages.branch(number)
        bounds = [keys[0], *separators[1:], keys[1]]
        if bounds != sorted(bounds):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for at in range(
            max(0, bisect_right(bounds, wanted[0]) - 1), min(len(children), bisect_left(bounds, wanted[1]))
        ):
            yield from self._page(children[at], height - 1, (bounds[at], bounds[at + 1]), wanted)

    def _leaf(self, number: int, keys: Keys, wanted: Keys) -> Iterator[UnusedPages]:
        pages = self._pages
        nodes = pages.leaf(number)
        if not all(keys[0] <= node.key < keys[1] for node in nodes):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for node in islice((node for node in nodes if isinstance(node.value, bytes)), 1):
            self._check(pages, node)
        for node in nodes:
            if isinstance(node.value, int) and wanted[0] <= node.key < wanted[1] and not self._is_named(node.key):
                is_there = not pages.is_hole(node.value)
                if is_there:
                    self._check(pages, node)
                yield 0, pages.run_of(node) if is_there else (0, 0)

    def _is_named(self, key: bytes) -> bool:
        following = self._following(key)
        return following is not None and following[0] <= key

    def _following(self, key: bytes) -> Keys | None:
        """Return the first named range that ends after a key."""
        at = bisect_right(self._named, key, key=itemgetter(1))
        return self._named[at] if at < len(self._named) else None


def _check_row(pages: LmdbPageReader, node: LmdbLeafNode) -> None:
    layout.unseal(node.key, pages.value(node, layout.MAX_SMALL_ROW))


def punch_runs(pages: LmdbPageReader, found: Iterable[UnusedPages]) -> None:
    """Make holes of pages, the lowest in their trees first. Raises OSError."""
    by_height: defaultdict[int, set[PageRange]] = defaultdict(set)
    for height, run in found:
        if run[1]:
            by_height[height].add(run)
    if by_height:
        with pages.open_for_writing() as file:
            for height in sorted(by_height):
                for first, count in joined(sorted(by_height[height])):
                    punch(file.fileno(), first * pages.page_bytes, count * pages.page_bytes)

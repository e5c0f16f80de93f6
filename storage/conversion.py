"""Converts a store of format 3 to 5 (`old_store`) to the current format, before the store is opened.

1. The state. A new state store gets all but the batches, and for each log one UNREADABLE block. It takes the name
   DATA_FILE, and the old file becomes LEGACY_FILE. A crash between these two renames is undone.
2. The batches, a portion at a time. They are written to segments, one commit puts their blocks in the place of the
   UNREADABLE ones, and only then is their space given back (`old_store_space`). So the disk needs room for one portion,
   and the index is the only record of the progress.
3. LEGACY_FILE is removed. If some batches could not be read, their blocks stay UNREADABLE, which an open store reports
   as damage, and the file is kept as DAMAGED_FILE.

The process may end at any point. Versions 0.9 to 0.21 took the second step while they served, so a store may arrive in
its middle, with a journal and with logs that were changed since. The journal needs only the logs' stored rows and their
batches, and the conversion changes neither.
"""

import logging
import os
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import lmdb

from penstock import _system
from penstock.protocol.limits import MAX_BATCH_BYTES
from penstock.storage import layout
from penstock.storage.block_index import (
    SEGMENT_FROM_BYTES,
    BlockIndexWriter,
    SegmentTable,
    block_before,
    blocks_in,
    read_segment_rows,
)
from penstock.storage.blocks import FIRST_SEGMENT, UNREADABLE, EncodedBlock, encode
from penstock.storage.checkpoints import ActiveSegment, append_blocks, segment_limit
from penstock.storage.directory import (
    DAMAGED_FILE,
    DATA_FILE,
    FIRST_MAP_BYTES,
    JOURNAL_FILE,
    SEGMENTS,
    UNFINISHED,
    is_unused,
    prepare_files,
    take_lock,
)
from penstock.storage.disk_space import OVERHEAD
from penstock.storage.env import STATE_NOTE, StoreEnvironment, StoreOptions, check_identity, free_bytes, opening_errors
from penstock.storage.errors import DamagedStoreError, SegmentRefusedError, StorageError, StoreFullError
from penstock.storage.layout import BATCH_ROW_BYTES, FORMAT_VERSION, BatchRow, LogRow, damaged, offset_key
from penstock.storage.lmdb_pages import LmdbPageReader, joined
from penstock.storage.memtable import ROW_WEIGHT
from penstock.storage.meta_pages import check_commit_number, noted_commit, read_meta_page, renumber
from penstock.storage.old_store import BATCHES, FORMATS, LENGTH_KEY, KeyRange, OldFormatStore, intact_batches
from penstock.storage.old_store_space import OldStoreSpace, why_no_holes
from penstock.storage.rows import STRUCTURE_ERRORS, ChecksummedRows
from penstock.storage.segment_files import SLACK_BYTES, sync_directory
from penstock.storage.system_errors import FREE_SPACE, remedy_of

LOG = logging.getLogger("penstock.storage.conversion")

LEGACY_FILE = "legacy.mdb"
PORTION_BYTES = 8 * 1024 * 1024
"""A portion ends with the batch that reaches this size, or a quarter of the free space."""
ROOM_BYTES = PORTION_BYTES + MAX_BATCH_BYTES + 2 * SLACK_BYTES
"""The free space that is enough for any portion."""
REPORT_S = 10.0
"""How often the log says how far the conversion is."""
_STATE_GROWTH = 3
"""A new state store is at most about this many times as large as the same rows were in the old store."""

type _Ranges = list[tuple[LogRow, list[tuple[int, int]]]]
"""Logs, each with ranges [start, end) of its offsets."""


def needs_conversion(path: Path) -> bool:
    """Whether `convert` has work to do, or an old store to refuse."""
    try:
        return (path / LEGACY_FILE).exists() or _old_store(path) is not None
    except DamagedStoreError:
        return True
    except OSError:  # opening the store says why
        return False


def _old_store(path: Path) -> OldFormatStore | None:
    """Return the store in DATA_FILE, if it has an old format. Raises DamagedStoreError, OSError."""
    try:
        old = OldFormatStore(path / DATA_FILE)
    except DamagedStoreError:
        if (path / JOURNAL_FILE).exists():  # format 6 or later, perhaps in a newer format of LMDB
            return None
        raise
    return old if old.format in FORMATS else None


def convert(path: Path, options: StoreOptions, cluster_id: str | None = None, node_id: int | None = None) -> None:
    """Convert the store if it needs that, unless it belongs to another cluster or node than the given ones.

    Raises StoreFullError and the errors of `Store.open`. Nothing is lost then, and the next call goes on.
    """
    if not needs_conversion(path):
        return
    began_s = time.monotonic()
    with opening_errors(path):
        lock = take_lock(path)
        try:
            _undo_renaming(path)
            _convert_state(path, lock, options, cluster_id, node_id)
        finally:
            os.close(lock)
    # The ballast would take the room that the portions need.
    with closing(StoreEnvironment(path, replace(options, ballast_bytes=0), cluster_id, node_id)) as environment:
        _BatchConversion(environment).run()
    LOG.info("converted the store at %s in %.1f s", path, time.monotonic() - began_s)


def _failure(path: Path, error: Exception, needed_bytes: int, caveat: str = "") -> StorageError:
    """Return the error for a write that has failed. LMDB may report a full disk as any error."""
    remedy = remedy_of(error.__cause__ if isinstance(error.__cause__, Exception) else error)
    free, text = free_bytes(path), f"the store at {path} cannot be converted: {error}"
    if remedy == FREE_SPACE or (remedy is None and free < needed_bytes):
        text += f". It needs about {needed_bytes} bytes of free space{caveat}, and its file system has {free}"
        return StoreFullError(f"{text}. Nothing is lost: {FREE_SPACE}, and start again")
    return StorageError(f"{text}. Nothing is lost: {remedy or 'check the disk'}, and start again")


# ---- the state


def _undo_renaming(path: Path) -> None:
    if not (path / DATA_FILE).exists():
        if not (path / UNFINISHED).exists():
            raise damaged(f"{path / DATA_FILE} is missing")
        (path / LEGACY_FILE).rename(path / DATA_FILE)
    sync_directory(path)  # always: the process that named DATA_FILE may have ended before its sync


def _convert_state(path: Path, lock: int, options: StoreOptions, cluster_id: str | None, node_id: int | None) -> None:
    """If DATA_FILE has an old format, put a state store in its place.

    Its commit numbers continue from the old store's. Earlier versions compare that number with the lock file before
    they look at the format, and must not mistake the state store for an old copy.
    """
    file, old = path / DATA_FILE, _old_store(path)
    if old is None:
        return
    if options.durability == "commit":  # at other levels, a power loss may have left any meta pages
        check_commit_number(file, lock, read_meta_page(file).commit, STATE_NOTE)
    check_identity(path, old.identity(), cluster_id, node_id)
    new_format_files = (path / name for name in (JOURNAL_FILE, SEGMENTS, LEGACY_FILE))
    if not all(is_unused(entry) for entry in new_format_files if entry.exists()):
        raise damaged(f"{file} is older than the files beside it")
    text = "converting the store at %s from format %s to %d; the version that wrote it cannot open it afterwards"
    LOG.info(text, path, old.format, FORMAT_VERSION)
    _prepare_state(path, old)
    renumber(path / UNFINISHED, max(old.pages.commit, noted_commit(lock, STATE_NOTE)))
    with (path / UNFINISHED).open("r+b") as new:
        _system.sync_file(new.fileno())
    _finish_writing(old)
    file.rename(path / LEGACY_FILE)
    sync_directory(path)
    (path / UNFINISHED).rename(file)


def _prepare_state(path: Path, old: OldFormatStore) -> None:
    """If the disk has no room for the state store, release the old store's reserved space and free pages."""
    try:
        _copy_state(path, old)
    except DamagedStoreError:
        raise
    except StorageError:
        _finish_writing(old)  # the commit before the last one may need the free pages
        OldStoreSpace(old.pages).release_free_pages()
        _copy_state(path, old)


def _finish_writing(old: OldFormatStore) -> None:
    """Cut the reserved space off the old store's file, and sync it: at a weak durability level it may be unsynced."""
    with old.pages.open_for_writing() as file:
        file.truncate(old.pages.length)
        _system.sync_file(file.fileno())


def _copy_state(path: Path, old: OldFormatStore) -> None:
    state_bytes = _STATE_GROWTH * old.state_bytes()
    try:
        prepare_files(path, old.copy_state, FIRST_MAP_BYTES + state_bytes)
    except StorageError as error:
        (path / UNFINISHED).unlink(missing_ok=True)
        if isinstance(error, DamagedStoreError):
            raise
        raise _failure(path, error, state_bytes + ROOM_BYTES) from error


# ---- the batches


class _BatchConversion:
    """Moves the batches of LEGACY_FILE to segments, and then removes that file."""

    def __init__(self, environment: StoreEnvironment) -> None:
        self._environment = environment
        self._file = environment.path / LEGACY_FILE
        self._table = SegmentTable()
        self._next_segment = FIRST_SEGMENT
        self._space: OldStoreSpace | None = None  # None if the file cannot have holes
        self._portion: list[tuple[int, list[EncodedBlock], ActiveSegment | None]] = []
        """What the next commit adds to the index: data ids, each with blocks and with the segment that has them."""
        self._portion_left = 0  # bytes until that commit
        self._done_bytes = self._total_bytes = 0
        self._reported_s = time.monotonic()

    def run(self) -> None:
        """Raises StoreFullError, DamagedStoreError, StorageError."""
        path = self._environment.path
        try:
            if self._file.exists():  # another process may have done it
                self._run()
        except STRUCTURE_ERRORS as error:
            raise damaged(str(error)) from error
        except (SegmentRefusedError, OSError, lmdb.Error) as error:
            caveat = f" ({self._needed_without_holes()} if freed space does not come back, as under a snapshot)"
            raise _failure(path, error, ROOM_BYTES, caveat if self._space else "") from error

    def _run(self) -> None:
        left = self._ranges_left()
        if left and (pages := self._open_file()) is not None:
            text = "converting the store at %s: about %d bytes of records move from %s to segments"
            LOG.info(text, self._environment.path, self._total_bytes, LEGACY_FILE)
            self._remove_unnamed_segments()
            self._make_room(pages, left)
            self._begin_portion()
            for row, ranges in left:
                self._convert_log(row, (each for span in ranges for each in intact_batches(pages, row.data_id, *span)))
            self._commit()
            left = self._ranges_left()
        self._forget_trimmed()
        self._remove_file(left)

    def _ranges_left(self) -> _Ranges:
        """Return what the logs still need of the file, and estimate its size."""
        left, self._total_bytes = [], 0
        with self._environment.begin() as txn:
            rows = ChecksummedRows(txn, self._environment.db)
            self._table.update(read_segment_rows(rows))
            for row in _logs(rows):
                first, blocks = row.state.first_offset, blocks_in(rows, row.data_id, UNREADABLE)
                if ranges := [(max(first, block.base), block.end) for block in blocks if first < block.end]:
                    left.append((row, ranges))
                    old = self._table.rows[row.data_id, UNREADABLE]
                    self._total_bytes += old.file_bytes * sum(end - start for start, end in ranges) // old.written
        return left

    def _open_file(self) -> LmdbPageReader | None:
        """Return None if the file is too damaged to find any batch in it."""
        try:
            pages = LmdbPageReader(self._file)
            if BATCHES not in pages.trees:
                raise damaged(f"{self._file} has no batches")
        except DamagedStoreError as error:
            LOG.warning("%s", error.what)
            return None
        with self._environment.begin() as txn:
            length = ChecksummedRows(txn, self._environment.db).get("store", LENGTH_KEY)
        if length != layout.U64.pack(pages.length):
            text = f"{self._file} is not the file of this store. Put the right one back, or move this one away"
            raise StorageError(f"{text}: the node then copies the records that it lacks from other replicas")
        return pages

    def _remove_unnamed_segments(self) -> None:
        """Remove what an interrupted conversion has written last. Its room may be needed."""
        files, named = self._environment.segments, self._table.files()
        found = files.lengths()
        self._next_segment = max([FIRST_SEGMENT - 1, *named, *found]) + 1
        for segment in sorted(found.keys() - named.keys()):
            files.remove(segment)

    def _make_room(self, pages: LmdbPageReader, left: _Ranges) -> None:
        """Give back what is not needed of the file. If that is impossible, all its batches must fit beside it."""
        path, needed = self._environment.path, self._needed_without_holes()
        if (why := why_no_holes(self._file)) is None:
            named = (
                (offset_key(row.data_id, a), offset_key(row.data_id, b)) for row, ranges in left for a, b in ranges
            )
            self._space = OldStoreSpace(pages, named)
            self._space.release_unnamed()
        elif free_bytes(path) < needed:
            raise _failure(path, StorageError(f"{LEGACY_FILE} cannot give space back bit by bit ({why})"), needed)

    def _needed_without_holes(self) -> int:
        return int(max(0, self._total_bytes - self._done_bytes) * OVERHEAD) + 2 * SLACK_BYTES

    def _convert_log(self, row: LogRow, batches: Iterator[BatchRow]) -> None:
        segment: ActiveSegment | None = None
        limit = segment_limit(row)
        while blocks := encode(self._take(batches, limit)):
            if 2 * sum(each.block.weight for each in blocks) < SEGMENT_FROM_BYTES:
                self._portion.append((row.data_id, blocks, None))
            else:
                if segment is None or segment.file_bytes >= limit:
                    segment, self._next_segment = ActiveSegment(self._next_segment), self._next_segment + 1
                blocks, segment = append_blocks(blocks, segment, self._environment.segments, is_cached=False)
                self._portion.append((row.data_id, blocks, segment))
            if self._portion_left <= 0:
                self._commit()

    def _take(self, batches: Iterator[BatchRow], limit: int) -> Iterator[BatchRow]:
        """Yield the next batches, up to the one that reaches `limit` bytes or ends the portion."""
        for batch in batches:
            yield batch
            payload_bytes = len(batch[2])
            self._done_bytes += BATCH_ROW_BYTES + payload_bytes
            self._portion_left -= ROW_WEIGHT + payload_bytes
            limit -= BATCH_ROW_BYTES + payload_bytes
            if limit <= 0 or self._portion_left <= 0:
                return

    def _begin_portion(self) -> None:
        self._portion, self._portion_left = [], min(PORTION_BYTES, free_bytes(self._environment.path) // 4)

    def _commit(self) -> None:
        """Put the portion's blocks into the index, and then give back the space of their batches."""
        environment, moved = self._environment, list[KeyRange]()
        with environment.begin(write=True) as txn:
            rows = ChecksummedRows(txn, environment.db)
            index = BlockIndexWriter(rows, self._table.rows)
            for data, blocks, segment in self._portion:
                for start, count in joined((block.base, block.end - block.base) for block, _, _ in blocks):
                    for span in _cut(rows, index, data, start, start + count):
                        moved.append((offset_key(data, span[0]), offset_key(data, span[1])))
                index.insert(data, blocks)
                if segment is not None:
                    index.note_length(data, segment.segment, segment.file_bytes)
            index.flush()
        environment.after_commit()
        self._table.update(index.changed)
        self._release(moved)
        self._begin_portion()
        self._report()

    def _release(self, moved: list[KeyRange]) -> None:
        if self._space is not None:
            for keys in moved:
                self._space.release(keys)

    def _report(self) -> None:
        if time.monotonic() - self._reported_s >= REPORT_S:
            self._reported_s, total = time.monotonic(), max(self._total_bytes, self._done_bytes, 1)
            text = "converting the store at %s: %d of about %d bytes are done (%d %%)"
            LOG.info(text, self._environment.path, self._done_bytes, total, 100 * self._done_bytes // total)

    def _forget_trimmed(self) -> None:
        """Remove the UNREADABLE blocks that lie below the first batch of their log. They are no damage."""
        with self._environment.begin(write=True) as txn:
            rows = ChecksummedRows(txn, self._environment.db)
            index = BlockIndexWriter(rows, self._table.rows)
            for row in _logs(rows):
                for block in list(blocks_in(rows, row.data_id, UNREADABLE)):
                    if block.base < row.state.first_offset:
                        index.cut_unreadable(row.data_id, block, block.base, row.state.first_offset)
            index.flush()
        self._environment.after_commit()

    def _remove_file(self, left: _Ranges) -> None:
        """Neither step needs a sync: if the file comes back, the next start ends here again."""
        if not left:
            self._file.unlink()
            return
        for row, ranges in left:
            text = "partition %s: %d offsets between %d and %d cannot be read in %s"
            LOG.error(
                text, row.key, sum(end - start for start, end in ranges), ranges[0][0], ranges[-1][1] - 1, self._file
            )
        kept = self._file.rename(self._file.with_name(DAMAGED_FILE))
        text = (
            "the node repairs these records from other replicas, and `penstock cluster health` names those that none "
            "has. Delete %s when it names none, or rename it to %s for another try"
        )
        LOG.error(text, kept, LEGACY_FILE)


def _logs(rows: ChecksummedRows) -> list[LogRow]:
    return [layout.unpack_log(body)[0] for _, body in rows.all("partitions")]


def _cut(rows: ChecksummedRows, index: BlockIndexWriter, data: int, start: int, end: int) -> list[tuple[int, int]]:
    """Remove [start, end) from the UNREADABLE blocks of a log. Return the part that each of them had."""
    parts = []
    while start < end:
        block = block_before(rows, data, start + 1)
        if block is None or block.segment != UNREADABLE or block.end <= start:
            raise damaged(f"the block at offset {start} of local partition {data} is missing in the index")
        index.cut_unreadable(data, block, start, end)
        parts.append((start, min(end, block.end)))
        start = block.end
    return parts

"""Checkpoints move batches into segment files, from the write-ahead journal and the other places listed below.

A memtable is the in-memory copy of a log's batches in the journal. A block is a run of consecutive batches. The state
store is the LMDB database with the index of blocks; blocks that it holds itself are inline. A move is one log's part of
a checkpoint, and its weight is its approximate cost in bytes. A group is one group commit in the journal. A log's row
is its stored state, its data id (`data`) the prefix of its keys, and `local` its permanent id. A log is trimmed when
its start moves.

A checkpoint covers some of the logs. Other threads write their segments while commits go on. Then one commit of the
state store names the new blocks, and only then are the journal's groups freed and files removed. That commit detects if
a write has changed the moved batches meanwhile, and then drops the move of that log. One checkpoint is under way at a
time.

    what is moved                        when
    the oldest memtables                 the journal is half full, or memtables have very many batches; see `pacing`
    a large memtable                     as `pacing` allows
    the memtable of a trimmed log        every `release_ms`: its blocks can be deleted only when its row is stored
    inline blocks                        a log has SEGMENT_FROM_BYTES of them
    the rest of a segment with deleted records   see `block_index`; sooner if the store is full

Only segments that this process has created are appended to, and none after a failed or dropped move. So what a crash
has left at the end of a file is never built upon.
"""

import logging
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, wait
from functools import partial
from itertools import chain, takewhile
from operator import attrgetter
from typing import NamedTuple, Protocol

from penstock.storage import layout
from penstock.storage.block_index import (
    AT_LATEST_MS,
    NEVER,
    SEGMENT_FROM_BYTES,
    SOON_MS,
    blocks_in,
)
from penstock.storage.blocks import FIRST_SEGMENT, INLINE, BlockIndexEntry, EncodedBlock, encode, pack_block
from penstock.storage.disk_space import OVERHEAD, DiskSpaceState
from penstock.storage.errors import (
    CommitFailedError,
    DamagedBlockError,
    DamagedStoreError,
    SegmentGoneError,
    StorageError,
    StoreFullError,
)
from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.memtable import ROW_WEIGHT, Memtable
from penstock.storage.pacing import CheckpointThrottle, DutyCycle
from penstock.storage.rows import STRUCTURE_ERRORS, ChecksummedRows
from penstock.storage.segment_files import SLACK_BYTES
from penstock.storage.snapshots import LogBatchReader, LogSnapshotSource
from penstock.storage.state_transaction import StateStoreTransaction, untrimmed
from penstock.storage.store_state import InMemoryStoreState
from penstock.storage.system_errors import remedy_of

# ---- moves
#
# The part of a checkpoint that any thread can do: gathering a log's batches into full blocks, and writing a segment.
#
# A move changes nothing that is read. Its blocks count only when the `Checkpointer` has committed them to the index.

_move_log = logging.getLogger("penstock.storage.moves")

MOVE_BYTES = 4 * 1024 * 1024
"""The stored blocks of one move end with the one that reaches this size."""


class SegmentAppender(Protocol):
    """What a move needs of the segments (segment_files.SegmentFiles)."""

    def append(self, segment: int, length: int, blocks: list[EncodedBlock], *, is_cached: bool) -> int:
        """Add blocks, durably, and return the file's length."""
        ...


class ActiveSegment(NamedTuple):
    """A segment to which blocks may be appended."""

    segment: int
    file_bytes: int = 0  # 0 if the file is yet to be created
    number: int = 0  # the number of its next block


class SegmentWrite(NamedTuple):
    """A move: which batches of one log go to which segment."""

    local: int
    row: LogRow  # as it is stored after the move
    memtable: Memtable | None  # a copy of the log's memtable; None if only stored blocks are moved
    source: int | None  # the segment, or INLINE, from which stored blocks are moved
    target: ActiveSegment | None  # None if everything goes inline
    source_bytes: int = MOVE_BYTES  # if the source is a segment, what it still holds
    is_cached: bool = True  # whether the written blocks stay in the page cache


class SegmentWriteResult(NamedTuple):
    """The result of a move."""

    replaced: list[BlockIndexEntry]  # as they were in the index
    blocks: list[EncodedBlock]
    target: ActiveSegment | None  # its state now, or None if the blocks go inline
    is_refused: bool = False  # the segment could not be written, and only the memtable is moved
    damage: DamagedBlockError | None = None  # damage in the source or target that caused the refusal
    shortage: str = ""  # the resource whose lack caused the refusal


def perform_move(move: SegmentWrite, snapshots: LogSnapshotSource, segments: SegmentAppender) -> SegmentWriteResult:
    """Read a move's batches and write them to its segment. Raises DamagedStoreError, CommitFailedError."""
    pending = [] if move.memtable is None else untrimmed(move.memtable.rows, move.row)
    if move.target is None and move.source is None:
        return SegmentWriteResult([], encode(pending), None)
    try:
        replaced, stored = _read(move, snapshots)
        blocks = encode(chain(stored, pending))
        # Blocks that turn out to be less than half of a segment's minimum go inline instead.
        if move.target is None or 2 * sum(each.block.weight for each in blocks) < SEGMENT_FROM_BYTES:
            return SegmentWriteResult(replaced, blocks, None)
        try:
            appended = append_blocks(blocks, move.target, segments, is_cached=move.is_cached)
        except DamagedStoreError as error:
            raise DamagedBlockError(move.row.key, 0, 0, move.target.segment, error.what) from error
        return SegmentWriteResult(replaced, *appended)
    except DamagedBlockError as error:
        damage = DamagedBlockError(error.key, error.start, error.end, error.segment, error.what)  # drops the traceback
        return SegmentWriteResult([], encode(pending), None, is_refused=True, damage=damage)
    except CommitFailedError, DamagedStoreError:
        raise
    except STRUCTURE_ERRORS as error:
        raise layout.damaged(str(error)) from error
    except StorageError as error:  # a lack of space, descriptors or memory, or a segment that is gone or held
        _move_log.debug("cannot move batches of partition %s to a segment now: %s", move.row.key, error)
        cause = error.__cause__
        remedy = remedy_of(cause) if isinstance(cause, Exception) else None
        shortage = "" if isinstance(error, SegmentGoneError) else "; ".join(filter(None, (str(error), remedy)))
        return SegmentWriteResult([], encode(pending), None, is_refused=True, shortage=shortage)


def append_blocks(
    blocks: list[EncodedBlock], target: ActiveSegment, segments: SegmentAppender, *, is_cached: bool
) -> tuple[list[EncodedBlock], ActiveSegment]:
    """Write blocks to a segment, durably. Return their entries for the index, and the segment's state now."""
    placed = [
        each._replace(block=each.block._replace(segment=target.segment, number=number))
        for number, each in enumerate(blocks, target.number)
    ]
    length = segments.append(target.segment, target.file_bytes, placed, is_cached=is_cached)
    written = [EncodedBlock(each.block, b"", b"") for each in placed]
    return written, ActiveSegment(target.segment, length, target.number + len(blocks))


def _read(move: SegmentWrite, snapshots: LogSnapshotSource) -> tuple[list[BlockIndexEntry], list[BatchRow]]:
    """Return the next blocks of the source, and those of their batches that are not trimmed."""
    replaced: list[BlockIndexEntry] = []
    batch_rows: list[BatchRow] = []
    if move.source is None:
        return replaced, batch_rows
    environment, size = snapshots.environment, 0
    try:
        with environment.reading(), environment.begin() as txn:
            rows = ChecksummedRows(txn, environment.db)
            batches = LogBatchReader(rows, environment, move.row)
            for block in blocks_in(rows, move.row.data_id, move.source):
                replaced.append(block)
                for each in batches.rows_of(block, move.row.state.first_offset, block.end):
                    batch_rows.append(each)
                    size += len(each[2]) + ROW_WEIGHT
                if size >= MOVE_BYTES:
                    break
    except SegmentGoneError as error:
        snapshots.check_gone(move.row.data_id, error)
        raise
    return replaced, batch_rows


# ---- scheduling

_log = logging.getLogger("penstock.storage.checkpoints")

SEGMENT_BYTES = (1024 * 1024, 64 * 1024 * 1024)
SEGMENT_SHARE = 8
"""A segment is closed at 1/8 of its log's size, within SEGMENT_BYTES. Retention overshoots by at most that much."""
MAX_BATCHES = 40_000
"""With this many batches in all memtables, the oldest are moved, since a restart replays them all."""
UNPACED_FROM = 1.5
"""Checkpoints run unpaced once the load reaches this multiple of MAX_BATCHES, or of half the journal (so at three
quarters of the journal)."""
CHECKPOINT_LOGS = 128
CHECKPOINT_BYTES = 8 * 1024 * 1024
"""The most that one checkpoint takes, so that its commit does not delay appends for long."""
REMOVAL_SHARE = 32
"""One job removes 1/REMOVAL_SHARE of the waiting files, so that they do not pile up during pauses."""
_MAX_MOVE_WEIGHT = MOVE_BYTES
"""The most that the stored blocks of one move count for in a checkpoint, even if tests lower MOVE_BYTES."""
_SEGMENT_WEIGHT = 256 * 1024  # the weight of a segment's syncs


class _SegmentWriteInFlight(NamedTuple):
    """A move that is under way, with the memtable and the journal's last group at its start."""

    move: SegmentWrite
    memtable: Memtable | None  # the original, of which the move has a copy
    group: int  # the journal's last group when the copy was taken


class Checkpointer:
    """The scheduler of checkpoints, for the thread that commits. Without `background`, that thread does all work."""

    def __init__(self, store: InMemoryStoreState, next_segment: int) -> None:
        self.release_ms = 0
        """How often trimmed logs are "released": checkpointed, so that their old blocks can be deleted."""
        self.is_paused = False
        """A segment could not be written. Memtables go inline, and nothing else is moved, until `resume`."""
        self._shortage = ""  # what was lacking for the last segment write that failed
        self.rewrites_all = False
        """Segments with deleted records are rewritten before they are due."""
        self.has_rested = False
        """Whether `rests` has returned True since this flag was reset."""
        self._store = store
        self._next_segment = next_segment
        self._targets: dict[tuple[int, bool], ActiveSegment] = {}
        """Open segments by data id, and by whether they take batches from other files, which are deleted sooner."""
        self._pacing = CheckpointThrottle(CHECKPOINT_BYTES)
        self._running: list[_SegmentWriteInFlight] = []
        self._jobs: list[Future[list[tuple[_SegmentWriteInFlight, SegmentWriteResult]]]] = []
        self._removing: Future[None] | None = None
        self._removals = DutyCycle()  # the pauses between jobs that remove files
        self._releasing: dict[int, None] = {}  # data ids of the trimmed logs that wait for their checkpoint
        self._released_ms = 0
        self._due: list[tuple[int, int]] = []  # data id and segment of the segments to rewrite, the next one last
        self._damaged: dict[tuple[int, int], tuple[int, int]] = {}
        """Damaged segments by data id and segment, with their log's (cuts, first offset) at that time. They are not
        moved until a repair, a truncation or a trim changes that pair."""
        self._looked_ms: int | None = None  # when the segments to rewrite were last looked for
        self._executor: Executor | None = None
        self._wake: Callable[[], None] = lambda: None

    def background(self, executor: Executor | None, wake: Callable[[], None]) -> None:
        """Let an executor write and remove files. `wake` is called on any thread when `step` has something to do."""
        self._executor, self._wake, self._removing = executor, wake, None

    def resume(self) -> None:
        """Allow segment writes again, and report why the last ones failed. Called about every second."""
        self._store.room.note_refusal(self._shortage)
        self.is_paused, self._shortage = False, ""

    def step(self) -> bool:
        """Finish a checkpoint or begin one. Return whether there may be more to do now.

        Raises CommitFailedError, DamagedStoreError, StoreFullError.
        """
        self.remove_files()
        if not self._running:
            self._begin(is_urgent=False)
        if not self._running or not all(job.done() for job in self._jobs):
            return False
        self.finish()
        self.remove_files()
        return True

    def make_room(self, length: int) -> bool:
        """Run checkpoints until the journal can take a group of this length. Return False if that is impossible."""
        while not self._store.journal.reserve(length):
            if not self._running and not self._store.memtables:
                return False
            if not self._running:
                self._begin(is_urgent=True)
            try:
                self.finish()
            except StoreFullError:
                return False
        return True

    def empty_journal(self) -> None:
        """Run checkpoints until no log has a memtable. Raises as `step`."""
        self.finish()
        while self._store.memtables:
            self._begin(is_urgent=True)
            self.finish()

    def is_moving(self, local: int) -> bool:
        """Whether the checkpoint under way has this log."""
        return any(each.move.local == local for each in self._running)

    def remove_files(self) -> None:
        """Remove files that the state store no longer refers to. One job runs at a time, so that no move waits."""
        table, environment = self._store.segments, self._store.environment
        if self._removing is not None and not self._removing.done():
            return
        if table.unnamed and self.rests(self._removals):
            return
        removals: list[Callable[[], None]] = []
        for _ in range(-(-len(table.unnamed) // (1 if self._executor is None else REMOVAL_SHARE))):
            data, segment = table.unnamed.pop()
            for key in ((data, False), (data, True)):
                if key in self._targets and self._targets[key].segment == segment:
                    del self._targets[key]
            removals.append(partial(environment.segments.remove, segment))
        if removals:
            self._removals.begin(self._store.appended, environment.now_ms())
            self._removing = self._submit(partial(self._remove, removals))
            self._removing.add_done_callback(lambda _: self._wake())

    def _remove(self, removals: list[Callable[[], None]]) -> None:
        """Runs on any thread."""
        for remove in removals:
            try:
                remove()
            except OSError as error:
                text = "cannot remove a file that the store does not need; the next start tries again: %s"
                _log.warning(text, error)
        self._removals.end(self._store.environment.now_ms())

    def rests(self, deleting: DutyCycle) -> bool:
        """Whether the next step of deleting must wait. Never without `background`, nor when space is short."""
        store = self._store
        may_rest = self._executor is not None and store.room.state is DiskSpaceState.OK
        is_resting = may_rest and deleting.is_resting(store.appended, store.environment.now_ms())
        self.has_rested |= is_resting
        return is_resting

    def _submit[T](self, work: Callable[[], T]) -> Future[T]:
        if self._executor is not None:
            return self._executor.submit(work)
        future: Future[T] = Future()
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001  as an executor does: whoever takes the result gets it
            future.set_exception(error)
        return future

    # ---- beginning

    def _begin(self, *, is_urgent: bool) -> None:
        store, moves = self._store, dict[int, SegmentWrite]()
        fullness = max(2 * store.journal.used / store.journal.capacity, store.pending_batches / MAX_BATCHES)
        # `fullness` is 1 at half the journal or MAX_BATCHES. A paced checkpoint is limited by how much was appended.
        is_paced = self._executor is not None and not is_urgent and fullness < UNPACED_FROM
        pacing_share = min(1, (UNPACED_FROM - fullness) / (UNPACED_FROM - 1))
        limit = (
            min(self._pacing.limit(store.appended, pacing_share), CHECKPOINT_BYTES) if is_paced else CHECKPOINT_BYTES
        )
        weight = self._add(moves, self._oldest(), limit) if is_urgent or fullness >= 1 else 0
        if not is_urgent:
            weight += self._add(moves, _drain(store.large), limit - weight)
            is_late = self._plan_releases()
            weight += self._add(moves, _drain(self._releasing), (CHECKPOINT_BYTES if is_late else limit) - weight)
            self._add(moves, self._others(), CHECKPOINT_BYTES - weight)
        if is_paced:
            self._pacing.take(weight)
        group = store.journal.last
        running = [
            _SegmentWriteInFlight(move, move.memtable and store.memtables[data], group) for data, move in moves.items()
        ]
        inline = [each for each in running if each.move.target is None]  # too short for a job each
        jobs = [[each] for each in running if each.move.target is not None] + [inline] * bool(inline)
        self._running = running
        self._jobs = [self._submit(partial(self._perform, job)) for job in jobs]
        for future in self._jobs:  # a callback that held the list would be a cycle, and keep all batches in memory
            future.add_done_callback(lambda _: all(job.done() for job in self._jobs) and self._wake())

    def _perform(self, job: list[_SegmentWriteInFlight]) -> list[tuple[_SegmentWriteInFlight, SegmentWriteResult]]:
        """Runs on any thread."""
        store = self._store
        return [(each, perform_move(each.move, store.snapshots, store.environment.segments)) for each in job]

    def _add(self, moves: dict[int, SegmentWrite], wanted: Iterator[tuple[int, int]], limit: int) -> int:
        """Add moves until they weigh `limit`, and return their weight.

        `wanted` has data ids, each with its source. INLINE includes the memtable.
        """
        weight = 0
        while weight < limit and len(moves) < CHECKPOINT_LOGS and (candidate := next(wanted, None)) is not None:
            data, source = candidate
            move = None if data in moves else self._move(data, source)
            if move is not None:
                log = self._store.log(move.row.key)
                moves[data] = move._replace(is_cached=log is not None and log.is_cached)
                weight += _weight(move)
        return weight

    def _oldest(self) -> Iterator[tuple[int, int]]:
        """Yield the memtables that hold the older half of the journal."""
        memtables, journal = self._store.memtables, self._store.journal
        oldest = min(map(attrgetter("since"), memtables.values()), default=0)
        newest = max((journal.first + journal.last + 1) // 2, oldest)
        yield from ((data, INLINE) for data, memtable in memtables.items() if memtable.since <= newest)

    def _others(self) -> Iterator[tuple[int, int]]:
        """Yield what is moved for the sake of the disk's space, the most pressing first."""
        store = self._store
        if not self.is_paused:
            yield from (
                (data, INLINE) for data in takewhile(lambda _: store.room.growth > 0, store.segments.inline_full)
            )
            yield from self._to_rewrite()

    def _plan_releases(self) -> bool:
        """Queue the trimmed logs for a checkpoint when that is due. Return whether they are too urgent to be paced."""
        store = self._store
        if not store.trimmed and not self._releasing:
            return False
        now_ms, is_short = store.environment.now_ms(), store.room.state is not DiskSpaceState.OK
        if not self._releasing and (is_short or abs(now_ms - self._released_ms) >= self.release_ms):
            self._releasing, store.trimmed, self._released_ms = store.trimmed, {}, now_ms
        return is_short or 2 * abs(now_ms - self._released_ms) >= self.release_ms

    def _to_rewrite(self) -> Iterator[tuple[int, int]]:
        table, disk_space = self._store.segments, self._store.room
        if not table.due:
            return
        now_ms = self._store.environment.now_ms()
        while self._due and (self._due[-1] not in table.due or self._awaits_repair(*self._due[-1])):
            self._due.pop()
        if self._looked_ms is None or abs(now_ms - self._looked_ms) >= self.release_ms:
            self._looked_ms = now_ms
            self._due = self._due or self._due_at(now_ms)
        # With little room take only one, because each rewrite checks the free space without counting the others.
        count = CHECKPOINT_LOGS if disk_space.growth > 2 * CHECKPOINT_BYTES else 1
        yield from (key for key in reversed(self._due[-count:]) if key in table.due)

    def _due_at(self, now_ms: int) -> list[tuple[int, int]]:
        """Return the segments to rewrite. The last one has the least to copy, and so needs the least room."""
        table, is_full = self._store.segments, self._store.room.state is DiskSpaceState.FULL
        until_ms = NEVER if self.rewrites_all else now_ms
        latest_ms = now_ms + AT_LATEST_MS + SOON_MS  # a later time is from a clock that was ahead
        due = [
            key
            for key, due_ms in table.due.items()
            if not until_ms < due_ms <= latest_ms or (is_full and table.rows[key].is_sparse)
        ]
        return sorted(due, key=lambda key: -table.rows[key].live)

    def _awaits_repair(self, data: int, source: int) -> bool:
        row = self._store.row(self._store.locals.get(data, 0)) if (data, source) in self._damaged else None
        if row is None or self._damaged[data, source] != (row.cuts, row.state.first_offset):
            self._damaged.pop((data, source), None)
        return (data, source) in self._damaged

    def _move(self, data: int, source: int) -> SegmentWrite | None:
        store = self._store
        local = store.locals.get(data)
        is_damaged = self._awaits_repair(data, source)
        if local is None or (is_damaged and source != INLINE):  # for a dropped or reset log, sweeps delete all
            return None
        row, memtable = store.rows()[local], store.memtables.get(data)
        if source != INLINE:
            stored = row if memtable is None else memtable.stored
            return self._rewrite(
                SegmentWrite(local, stored, None, source, None, store.segments.rows[data, source].live), source
            )
        inline = None if is_damaged else store.segments.rows.get((data, INLINE))
        size = (0 if memtable is None else memtable.size) + (
            0 if inline is None else min(inline.live, _MAX_MOVE_WEIGHT)
        )
        if size >= SEGMENT_FROM_BYTES and not self.is_paused and store.room.take_growth(size):
            return SegmentWrite(local, row, memtable and memtable.copy(), inline and INLINE, self._target(row, INLINE))
        return None if memtable is None else SegmentWrite(local, row, memtable.copy(), None, None)

    def _rewrite(self, move: SegmentWrite, source: int) -> SegmentWrite | None:
        """Find room for all that a segment still holds, because only then is its space returned.

        That may use the space that is otherwise left free, for a moment. On a full disk the blocks go inline, into a
        part of the state store's preallocated space (the ballast).
        """
        if self._store.environment.free_bytes() > move.source_bytes * OVERHEAD + 2 * SLACK_BYTES:
            return move._replace(target=self._target(move.row, source))
        if self._store.room.can_spare(move.source_bytes):
            return move
        self._due = []
        return None

    def _target(self, row: layout.LogRow, source: int) -> ActiveSegment:
        """Take the log's open segment out of `_targets`, or begin a new one. `_tidy` puts it back after the commit."""
        limit = segment_limit(row)
        if source != INLINE and self._targets.get((row.data_id, False), (None,))[0] == source:
            del self._targets[row.data_id, False]
        target = self._targets.pop((row.data_id, source != INLINE), None)
        is_named = target is not None and (row.data_id, target.segment) in self._store.segments.rows
        if target is not None and is_named and target.file_bytes < limit and target.segment != source:
            return target
        self._next_segment += 1
        return ActiveSegment(self._next_segment - 1)

    # ---- finishing

    def finish(self) -> None:
        """Wait for the checkpoint under way, if there is one, and commit it. Raises as `step`."""
        running, jobs = self._running, self._jobs
        self._running, self._jobs = [], []
        if not running:
            return
        wait(jobs)
        committed: list[tuple[SegmentWrite, SegmentWriteResult]] = []
        try:
            results = [result for job in jobs for result in job.result()]
            for (move, *_), moved in results:
                self.is_paused |= moved.is_refused and moved.damage is None
                self._shortage = moved.shortage or self._shortage
                if moved.damage is not None:
                    row = self._store.row(move.local) or move.row
                    self._damaged[move.row.data_id, moved.damage.segment] = (move.row.cuts, row.state.first_offset)
                    self._store.environment.report_damage(moved.damage)
            with StateStoreTransaction(self._store) as state:
                valid = [(each, moved) for each, moved in results if self._is_valid(state, each, moved)]
                for each, moved in valid:
                    self._apply(state, each, moved)
                state.commit()
            committed = [(each.move, moved) for each, moved in valid]
        except StoreFullError:
            self.is_paused = True
            self._tidy(running, committed)
            raise
        self._tidy(running, committed)

    def _is_valid(
        self, state: StateStoreTransaction, running: _SegmentWriteInFlight, moved: SegmentWriteResult
    ) -> bool:
        """Whether a move's log, memtable, target segment and source blocks are still those that it began with."""
        store, move, data = self._store, running.move, running.move.row.data_id
        if data not in store.locals or (
            move.memtable is not None and store.memtables.get(data) is not running.memtable
        ):
            return False
        is_appended = moved.target is not None and move.target is not None and move.target.file_bytes
        if is_appended and moved.target is not None and (data, moved.target.segment) not in store.segments.rows:
            return False
        index_rows = (state.rows.get("blocks", layout.offset_key(data, block.base)) for block in moved.replaced)
        return all(body == pack_block(block) for body, block in zip(index_rows, moved.replaced, strict=True))

    def _apply(self, state: StateStoreTransaction, running: _SegmentWriteInFlight, moved: SegmentWriteResult) -> None:
        move, data = running.move, running.move.row.data_id
        for block in moved.replaced:
            state.blocks.remove(data, block)
        if moved.replaced and (last := moved.replaced[-1]).segment >= FIRST_SEGMENT:
            state.blocks.note_start(data, last.segment, last.end)  # its blocks are moved in order
        if move.memtable is None or running.memtable is None:
            state.blocks.insert(data, moved.blocks)
            memtable = self._store.memtables.get(data)
            first = (self._store.rows()[move.local] if memtable is None else memtable.stored).state.first_offset
            if first > move.row.state.first_offset:  # a sweep may have passed while they were copied
                state.put_garbage(data, first)
        else:
            state.put_memtable(move.row, move.memtable, moved.blocks)
            state.put_log(move.local, move.row, move.memtable.stored, running.group)
            is_same = self._store.rows()[move.local] is move.row
            rest = None if is_same else running.memtable.after(move.memtable, move.row, running.group + 1)
            state.memtables[data] = rest
        if moved.target is not None:
            state.blocks.note_length(data, moved.target.segment, moved.target.file_bytes)

    def _tidy(
        self, running: list[_SegmentWriteInFlight], committed: list[tuple[SegmentWrite, SegmentWriteResult]]
    ) -> None:
        """Make the open segments available to later moves, and discard the files that were created but not used."""
        store = self._store
        for move, moved in committed:
            target = moved.target or move.target
            if target is not None and target.file_bytes and not moved.is_refused:
                self._targets[move.row.data_id, move.source not in (None, INLINE)] = target
        for move, *_ in running:
            data, target = move.row.data_id, move.target
            if target is not None and not target.file_bytes and (data, target.segment) not in store.segments.rows:
                store.segments.unnamed.append((data, target.segment))
            memtable = store.memtables.get(data)
            store.large.pop(data, None)
            if memtable is not None:
                store.note_growth(memtable)
                if memtable.stored.state.first_offset < store.rows()[memtable.local].state.first_offset:
                    store.trimmed[data] = None


def segment_limit(row: LogRow) -> int:
    """Return the size at which a segment of this log is closed."""
    return min(max(row.state.size_bytes // SEGMENT_SHARE, SEGMENT_BYTES[0]), SEGMENT_BYTES[1])


def _weight(move: SegmentWrite) -> int:
    if move.source not in (None, INLINE):
        return min(move.source_bytes + _SEGMENT_WEIGHT, _MAX_MOVE_WEIGHT)
    size = 0 if move.memtable is None else move.memtable.size + ROW_WEIGHT * len(move.memtable.rows)
    return size + (0 if move.target is None else _SEGMENT_WEIGHT)


def _drain(listed: dict[int, None]) -> Iterator[tuple[int, int]]:
    while listed:
        data = next(iter(listed))
        del listed[data]
        yield data, INLINE

"""Performing writes on a MemoryStore: a group is worked out beside the store, and becomes its image at once.

Mirrors penstock.storage's `write_group` and `changes`, without rows on disk; what is pure there is used as it is.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import Any, ClassVar

import google_crc32c

from penstock.protocol.batch import NO_PRODUCER
from penstock.protocol.markers import is_commit
from penstock.storage import (
    ActIn,
    Append,
    AppendFailedError,
    CheckpointHighWatermark,
    Compact,
    CreateLog,
    DiscardSeed,
    DropLog,
    EpochStart,
    ExpireProducers,
    Flush,
    ForgetStarts,
    Log,
    LogBatch,
    LogDroppedError,
    LogState,
    MoveStart,
    OpenTransaction,
    Outcome,
    PartitionKey,
    RecordStart,
    ResetLog,
    StageSeed,
    StaleCompactionError,
    StaleEpochError,
    StorageError,
    StoreFullError,
    Truncate,
    Write,
    layout,
)
from penstock.storage import write_group as real
from penstock.storage.changes.appending import check_append
from penstock.storage.changes.rewriting import check_content, check_order, check_replaced, check_tiling
from penstock.storage.changes.seeds import check_seed, check_staged
from penstock.storage.layout import BATCH_ROW_BYTES, NO_TIME, LogRow
from penstock.storage.producers import ProducerState, advance
from penstock.storage.refusals import (
    after_failure,
    between_batches,
    check_cut,
    check_epoch,
    check_start_id,
    dropped,
)
from penstock.storage.transactions import is_of_transaction
from penstock.storage.types import NO_EPOCH, StagedReplicaSeed
from tests.simulation.store.memory import Image, MemoryLog, MemoryStore, Row

Open = Mapping[int, OpenTransaction]
Aborted = Mapping[tuple[int, int], int]


class MemoryGroup:
    """Performs writes beside the store. Used once; without `publish` nothing of it is seen."""

    def __init__(self, store: MemoryStore, refused: StoreFullError | None) -> None:
        """`refused`: what appends fail with."""
        self._store = store
        self._refused, self._reserve = refused, store.room.reserve_budget()
        self._failed: set[int] = set()
        self._rows: dict[int, Row] = {}  # what changed, by local id
        self._producers: dict[int, dict[int, ProducerState]] = {}  # by data id; this group's own
        self._created: list[MemoryLog] = []
        self._dropped: list[Log] = []
        self._portions = store.portions
        self._starts = store.image.starts
        self._next_id = store.image.next_id
        self._expiring_ms = store.expiring_ms

    def perform(self, write: Write) -> Outcome:
        """Perform one write; a refused one changes nothing."""
        try:
            log = self._performs[type(write)](self, write)
        except StaleCompactionError as error:
            return Outcome(write, real.log_of(write), error)
        except (StaleEpochError, AppendFailedError, LogDroppedError, StoreFullError) as error:
            return self.refuse(write, error)
        return Outcome(write, log, None)

    def refuse(self, write: Write, error: StorageError) -> Outcome:
        """Let a write fail, and those of this group that rely on it. None relies on a compaction that had no room."""
        refused = real.log_of(write)
        if refused is not None and not (isinstance(write, Compact) and isinstance(error, StoreFullError)):
            self._failed.add(refused.local)
        return Outcome(write, refused, error)

    def publish(self) -> Image:
        """Make it the store's; what its disk holds from now on."""
        store = self._store
        rows = {**store.image.rows, **self._rows}
        store.portions = self._portions
        for log in self._created:
            store.created(log)
        for gone in self._dropped:
            rows.pop(gone.local, None)
            if isinstance(gone, MemoryLog):
                store.dropped(gone)
        for row in self._rows.values():
            changed = store.log(row.key)
            if changed is not None and changed.local == row.local:
                changed.put(row)
        store.expiring_ms = self._expiring_ms
        store.image = Image(store.identity, rows, self._next_id, self._starts)
        return store.image

    # ---- helpers

    def _row(self, log: Log) -> Row:
        row = self._rows.get(log.local)
        if row is None:
            row = self._store.image.rows.get(log.local)
        if row is None or (self._dropped and log in self._dropped):
            raise dropped(log.key)
        return row

    def _acting_row(self, log: Log, leader_epoch: int) -> Row:
        row = self._row(log)
        acted = row.state.acted_epoch
        check_epoch(log.key, leader_epoch, acted)
        return row

    def _continuing_row(self, log: Log, leader_epoch: int) -> Row:
        row = self._acting_row(log, leader_epoch)
        if log.local in self._failed:
            raise after_failure(log.key)
        return row

    def _put(self, row: Row, state: LogState, **changes: Any) -> None:
        self._rows[row.local] = row._replace(state=state, **changes)

    def _own_producers(self, row: Row) -> dict[int, ProducerState]:
        """The log's producers, to be changed by this group."""
        known = self._producers.get(row.data_id)
        if known is None:
            known = self._producers[row.data_id] = dict(row.producers)
        return known

    def _new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    # ---- what changes a log

    def _append(self, write: Append) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        check_append(write, row.state)
        if self._refused is not None and not self._reserve.take(write):
            raise self._refused
        self._rows[row.local] = self._appended(row, write.leader_epoch, write.batches)
        return write.log

    def _appended(self, row: Row, acted: int, new: tuple[LogBatch, ...]) -> Row:
        start, end, high_watermark, last_epoch, _, size, first_offset, record_count, cleaned, tombstones = row.state
        rewritten_end = row.rewritten_end
        batches, undo, first, stop, epochs, producers = row.batches, row.undo, row.first, row.stop, row.epochs, None
        transactions, aborted = row.open, row.aborted
        if len(batches) != stop:  # they go on elsewhere: after a cut, or in a state that was lost
            batches, undo, first, stop = batches[first:stop], undo[first:stop], 0, stop - first
        for batch in new:
            header, undone = batch.header, None
            if batch.leader_epoch != last_epoch:
                last_epoch = batch.leader_epoch
                epochs = (*epochs, EpochStart(last_epoch, batch.base_offset))
            if header.producer_id != NO_PRODUCER:
                producers = self._own_producers(row)
                began = batch.base_offset
                if header.transactional:
                    transactions, aborted, began = follow(transactions, aborted, batch)
                undone = (header.producer_id, producers.get(header.producer_id), began)
                state = advance(undone[1], header, batch.base_offset, batch.append_time_ms, batch.last_offset)
                producers[header.producer_id] = state
            batches.append(batch)
            undo.append(undone)
            size += BATCH_ROW_BYTES + len(batch.payload)
            record_count += header.record_count
            if batch.base_offset + header.record_count <= batch.last_offset:
                rewritten_end = batch.last_offset + 1
            end = batch.last_offset + 1
        return Row(
            row.key,
            row.local,
            row.data_id,
            LogState(
                start, end, high_watermark, last_epoch, acted, size, first_offset, record_count, cleaned, tombstones
            ),
            batches,
            undo,
            first,
            stop + len(new),
            epochs,
            row.producers if producers is None else producers,
            row.forgotten,
            rewritten_end,
            row.cuts,
            row.marks,
            transactions,
            aborted,
        )

    def _truncate(self, write: Truncate) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        state, end = row.state, write.end_offset
        check_cut(row.key, state, end)
        if end == state.log_end_offset:
            self._put(row, state._replace(acted_epoch=write.leader_epoch))
            return write.log
        stop = row.place(end + 1) - 1
        base = row.batches[stop].base_offset
        if base != end and base >= row.rewritten_end:
            raise between_batches(row.key, end)
        end = base
        cut = row.batches[stop : row.stop]
        epochs = tuple(epoch for epoch in row.epochs if epoch.start_offset < end)
        state = LogState(
            min(state.log_start_offset, end),
            end,
            min(state.high_watermark, end),
            epochs[-1].leader_epoch if epochs else NO_EPOCH,
            write.leader_epoch,
            state.size_bytes - _size(cut),
            state.first_offset,
            state.record_count - _count(cut),
            min(state.cleaned_offset, end),
            min(state.tombstones_below, end),
        )
        self._undo(row, stop, end)
        transactions = unfollow(row, stop)
        self._put(
            row,
            state,
            stop=stop,
            epochs=epochs,
            producers=self._own_producers(row),
            forgotten=min(row.forgotten, end),
            rewritten_end=min(row.rewritten_end, end),
            cuts=row.cuts + (end < row.state.high_watermark),
            marks={base: since for base, since in row.marks.items() if base < end},
            open=transactions,
            aborted={place: first for place, first in row.aborted.items() if place[1] < end},
        )
        return write.log

    def _undo(self, row: Row, stop: int, end: int) -> None:
        """Put back what the batches from place `stop` on replaced (rule 13)."""
        known = self._producers[row.data_id] = row.undone(self._own_producers(row), stop)
        if end < row.state.high_watermark:
            for producer_id, state in list(known.items()):
                if state.batches and state.batches[-1].last_offset >= end:
                    kept = tuple(batch for batch in state.batches if batch.last_offset < end)
                    _set(known, producer_id, state._replace(batches=kept) if kept else None)

    def _reset(self, write: ResetLog) -> Log:
        row, seed = self._continuing_row(write.log, write.leader_epoch), write.seed
        check_seed(write)
        staged = [producer for portion in self._staged_before(write) for producer in portion.producers]
        self._discard_seed(write)
        start, data = seed.start_offset, self._new_id()
        last_epoch = seed.epochs[-1].leader_epoch if seed.epochs else NO_EPOCH
        state = LogState(start, start, start, last_epoch, write.leader_epoch, 0, start, 0, start, seed.tombstones_below)
        producers = self._producers[data] = dict([*staged, *seed.producers])
        self._rows[row.local] = Row(
            row.key, row.local, data, state, [], [], 0, 0, tuple(seed.epochs[-1:]), producers, start, start
        )
        return write.log

    def _staged_before(self, write: StageSeed | ResetLog) -> tuple[StageSeed, ...]:
        found = self._portions.get(write.log.local, ())
        check_staged(StagedReplicaSeed(found[0].seed_id, len(found), 0) if found else None, write)
        return found if write.portions else ()

    def _stage_seed(self, write: StageSeed) -> Log:
        self._portions = {**self._portions, self._row(write.log).local: (*self._staged_before(write), write)}
        return write.log

    def _discard_seed(self, write: DiscardSeed | ResetLog) -> Log:
        self._portions = {local: found for local, found in self._portions.items() if local != write.log.local}
        return write.log

    def _move_start(self, write: MoveStart) -> Log:
        row, asked = self._acting_row(write.log, write.leader_epoch), write.log_start_offset
        state = row.state._replace(acted_epoch=write.leader_epoch)
        start = min(asked, state.log_end_offset)
        if start <= state.log_start_offset:
            self._put(row, state)
            return write.log
        first, base = row.stop, state.log_end_offset
        if start < base:
            first = row.place(start + 1) - 1
            base = row.batches[first].base_offset
        forgotten = [epoch for epoch, following in pairwise(row.epochs) if following.start_offset < base]
        gone = row.batches[row.first : first]
        state = state._replace(
            log_start_offset=start,
            high_watermark=max(state.high_watermark, start),
            size_bytes=state.size_bytes - _size(gone),
            first_offset=base,
            record_count=state.record_count - _count(gone),
            cleaned_offset=max(state.cleaned_offset, base),
        )
        known = max(row.forgotten, state.high_watermark)
        aborted = {place: began for place, began in row.aborted.items() if place[1] >= base}
        self._put(row, state, first=first, epochs=row.epochs[len(forgotten) :], forgotten=known, aborted=aborted)
        return write.log

    def _compact(self, write: Compact) -> Log:
        row = self._row(write.log)
        check_order(write)
        for step in write.steps:
            check_content(_seen(row), step)
            found = _replaced_by(step, row)
            check_replaced(step, tuple((b.base_offset, google_crc32c.value(b.payload)) for b in found))
            new = [
                layout.unpack_batch(layout.offset_key(row.data_id, base), memoryview(raw)) for base, raw in step.rows
            ]
            check_tiling(step, [_place(batch) for batch in found], [_place(batch) for batch in new])
        for step in write.steps:
            self._rewrite(step)
        return write.log

    def _rewrite(self, write: Compact) -> None:
        row = self._row(write.log)
        state, found = row.state, _replaced_by(write, row)
        gone = {batch.base_offset for batch in found}
        new, marks = [], {base: since for base, since in row.marks.items() if base not in gone}
        for base, packed in write.rows:
            key = layout.offset_key(row.data_id, base)
            new.append(layout.unpack_batch(key, memoryview(packed)))
            marks[base] = layout.unpack_head(key, memoryview(packed)).tombstones_since_ms
        markers = {batch.base_offset for batch in new if batch.header.control}
        place = row.place(write.start)
        kept = [row.undo[at] for at in range(place + len(found), row.stop)]
        former = {batch.base_offset: row.undo[place + at] for at, batch in enumerate(found)}
        undo = [former[batch.base_offset] if batch.header.control else None for batch in new]
        self._put(
            row,
            state._replace(
                size_bytes=state.size_bytes + _size(new) - _size(found),
                record_count=state.record_count + _count(new) - _count(found),
                cleaned_offset=max(state.cleaned_offset, write.cleaned_offset),
                tombstones_below=max(state.tombstones_below, write.tombstones_below),
            ),
            batches=[*row.batches[row.first : place], *new, *row.batches[place + len(found) : row.stop]],
            undo=[*row.undo[row.first : place], *undo, *kept],
            first=0,
            stop=row.stop - row.first + len(new) - len(found),
            marks=marks,
            aborted={
                place: began for place, began in row.aborted.items() if place[1] not in gone or place[1] in markers
            },
            rewritten_end=max(row.rewritten_end, write.end if write.rows else 0),
        )

    def _checkpoint(self, write: CheckpointHighWatermark) -> Log:
        row = self._row(write.log)
        high_watermark = min(write.high_watermark, row.state.log_end_offset)
        if high_watermark > row.state.high_watermark:
            state = row.state._replace(high_watermark=high_watermark)
            self._put(row, state, forgotten=max(row.forgotten, high_watermark))
        return write.log

    def _flush(self, write: Flush) -> Log:
        self._row(write.log)
        return write.log

    def _act_in(self, write: ActIn) -> Log:
        row = self._acting_row(write.log, write.leader_epoch)
        if write.leader_epoch > row.state.acted_epoch:
            self._put(row, row.state._replace(acted_epoch=write.leader_epoch))
        return write.log

    # ---- whole logs and the store itself

    def _find(self, key: PartitionKey) -> MemoryLog | None:
        known = self._store.log(key)
        return next(
            (log for log in [*self._created, known] if log and log.key == key and log not in self._dropped), None
        )

    def _create(self, write: CreateLog) -> Log:
        log = self._find(write.key)
        if log is None:
            row = Row(write.key, self._new_id(), self._new_id(), LogState(), [], [], 0, 0, (), {}, 0)
            log = MemoryLog(self._store, row)
            self._created.append(log)
            self._rows[row.local] = row
        return log

    def _drop(self, write: DropLog) -> Log | None:
        log = self._find(write.key)
        if log is not None:
            self._dropped.append(log)
            self._rows.pop(log.local, None)
        return log

    def _expire_producers(self, write: ExpireProducers) -> None:
        """Forget those that have been idle for longest. If they are many, sweeps go on."""
        gone = {log.local for log in self._dropped}
        due = sorted(
            (state.timestamp_ms, local, producer_id)
            for local, row in {**self._store.image.rows, **self._rows}.items()
            for producer_id, state in row.producers.items()
            if state.timestamp_ms < write.before_ms and producer_id not in row.open and local not in gone
        )
        self._expiring_ms = write.before_ms if len(due) >= real.EXPIRE_ROWS else None
        for _, local, producer_id in due[: real.EXPIRE_ROWS]:
            row = self._rows.get(local) or self._store.image.rows[local]
            known = self._own_producers(row)
            del known[producer_id]
            self._put(row, row.state, producers=known)

    def _record_start(self, write: RecordStart) -> None:
        check_start_id(write.start_id)
        self._starts = (*self._starts, write.start_id)[-real.MAX_STARTS :]

    def _forget_starts(self, write: ForgetStarts) -> None:
        if write.start_id in self._starts:
            self._starts = self._starts[self._starts.index(write.start_id) :]

    # Of the class and not of each group: one is made for every commit.
    _performs: ClassVar[dict[type, Callable[[MemoryGroup, Any], Log | None]]] = {
        Append: _append,
        CheckpointHighWatermark: _checkpoint,
        ActIn: _act_in,
        Flush: _flush,
        Truncate: _truncate,
        CreateLog: _create,
        ResetLog: _reset,
        StageSeed: _stage_seed,
        DiscardSeed: _discard_seed,
        MoveStart: _move_start,
        Compact: _compact,
        DropLog: _drop,
        RecordStart: _record_start,
        ForgetStarts: _forget_starts,
        ExpireProducers: _expire_producers,
    }


def follow(known: Open, aborted: Aborted, batch: LogBatch) -> tuple[Open, Aborted, int]:
    """The open and the aborted transactions after a transactional batch, and where its own began."""
    header, base = batch.header, batch.base_offset
    found = known.get(header.producer_id)
    first = found.first_offset if found is not None and found.producer_epoch == header.producer_epoch else base
    if not header.control:
        new = OpenTransaction(header.producer_id, header.producer_epoch, base)
        return known if found is not None else {**known, header.producer_id: new}, aborted, first
    if not is_commit(header):
        aborted = {**aborted, (header.producer_id, base): first}
    if first < base:
        known = {producer_id: other for producer_id, other in known.items() if producer_id != header.producer_id}
    return known, aborted, first


def unfollow(row: Row, stop: int) -> Open:
    """The transactions that were open before the batches from place `stop` on."""
    known = dict(row.open)
    for place in range(row.stop - 1, stop - 1, -1):
        header, base, undone = row.batches[place].header, row.batches[place].base_offset, row.undo[place]
        found = known.get(header.producer_id)
        if not header.transactional:
            continue
        if not header.control:
            if found is not None and found.first_offset >= base:
                del known[header.producer_id]
        elif undone is not None and undone[2] < base and found is None:
            left = (is_of_transaction(batch.header, header) for batch in row.batches[row.first : stop])
            if row.marks.get(base, NO_TIME) == NO_TIME or any(left):
                known[header.producer_id] = OpenTransaction(header.producer_id, header.producer_epoch, undone[2])
    return known


def _count(batches: Sequence[LogBatch]) -> int:
    return sum(batch.header.record_count for batch in batches)


def _replaced_by(step: Compact, row: Row) -> list[LogBatch]:
    return [batch for batch in row.batches[row.first : row.stop] if step.start <= batch.base_offset < step.end]


def _place(batch: LogBatch) -> tuple[int, int, int]:
    return batch.base_offset, batch.last_offset, batch.leader_epoch


def _seen(row: Row) -> LogRow:
    """The row as the real store has it, as far as a compaction is compared with it."""
    return LogRow(row.key, row.data_id, row.state, 0, row.rewritten_end, row.cuts)


def _size(batches: Sequence[LogBatch]) -> int:
    return sum(BATCH_ROW_BYTES + len(batch.payload) for batch in batches)


def _set(known: dict[int, ProducerState], producer_id: int, state: ProducerState | None) -> None:
    if state is None:
        known.pop(producer_id, None)
    else:
        known[producer_id] = state

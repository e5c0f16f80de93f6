"""The idempotent producers of one partition, as its leader knows them (rules 13, 14).

Combines the durable state in the log with the batches that were appended but are not durable yet.
Invariant: a state that includes a batch above the durable end is removed only by `clear`.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import NO_PRODUCER, BatchHeader
from penstock.storage import LogBatch, PartitionKey, TransactionEnd
from penstock.storage.producers import (
    ACCEPT,
    ProducerBatch,
    ProducerState,
    SequenceRefusal,
    Verdict,
    advance,
    check,
    next_sequence,
)
from penstock.storage.transactions import ended_by

type _Loaded = tuple[ProducerState | None, TransactionEnd | None]
PRODUCERS_IN_MEMORY = 4_096
"""The number of producers cached per partition. Others are read from the log when they return."""


def _is_first(state: ProducerState | None, header: BatchHeader) -> bool:
    """Whether nothing of the batch's epoch is known."""
    return state is None or state.producer_epoch != header.producer_epoch or not state.batches


def _unknown(producer_id: int) -> None:
    del producer_id


class ProducerStateManager:
    """The epochs and sequences of a partition's producers. Checks and records batches in log order."""

    def __init__(
        self,
        load: Callable[[int], ProducerState | None],
        load_end: Callable[[int], TransactionEnd | None] = _unknown,
        key: PartitionKey | None = None,
    ) -> None:
        self._key = key
        self._load = load
        self._load_end = load_end
        self._states: dict[int, tuple[ProducerState | None, int]] = {}
        """By producer id: the state, and the end offset of the last batch in it. Least recently used first."""
        self._ends: dict[int, TransactionEnd | None] = {}
        """How the last transaction ended, for some of the producers."""
        self.durable_end = 0
        """The log's durable end, as last reported."""
        self._recalls: dict[int, object] = {}
        """By producer id, a token for the threaded reads that have begun since the producer was last evicted."""
        self._wanted: dict[int, bool] = {}
        """The producers for which `recall` waits, each with its `with_end`."""
        self._read_ended: asyncio.Event | None = None
        """Present while a read of the wanted producers is under way, and set at its end."""
        self._fences: dict[int, int] = {}
        """By producer id, an epoch that the log does not show, because its batches had request ids. Oldest first."""

    async def recall(self, *producer_ids: int, with_end: bool = False) -> None:
        """Load producers from the log in a thread, so that `check` (and with `with_end`, `last_end`) need not read.

        It only fills the cache, so no result of another method changes. Callers that come during one read share the
        next: each new request id needs a read, and waking a thread costs more than that. Raises StorageError.
        """
        try:
            while lacking := [one for one in producer_ids if self._lacks(one, with_end=with_end)]:
                for producer_id in lacking:
                    self._wanted[producer_id] = with_end or self._wanted.get(producer_id, False)
                await (self._read_wanted() if self._read_ended is None else self._read_ended.wait())
        finally:
            for producer_id in producer_ids:
                self._wanted.pop(producer_id, None)

    async def recall_all(self, producer_ids: Iterable[int]) -> None:
        """Load many producers in one call of a thread. Unlike `recall`, it tries only once. Raises StorageError."""
        await self._read_missing(dict.fromkeys(producer_ids, False))

    def _lacks(self, producer_id: int, *, with_end: bool) -> bool:
        return producer_id not in self._states or (with_end and producer_id not in self._ends)

    async def _read_wanted(self) -> None:
        ended = self._read_ended = asyncio.Event()
        try:
            await self._read_missing(self._wanted)
        finally:
            self._read_ended = None
            ended.set()

    async def _read_missing(self, wanted: Mapping[int, bool]) -> None:
        missing = {one: with_end for one, with_end in wanted.items() if self._lacks(one, with_end=with_end)}
        recalls = {producer_id: self._recalls.setdefault(producer_id, object()) for producer_id in missing}
        loaded: dict[int, _Loaded] = {}
        try:
            if missing:
                loaded = await in_thread(Work.PRODUCERS, partial(self._read, missing), key=self._key)
        finally:
            for producer_id, recall in recalls.items():
                if self._recalls.get(producer_id) is recall:  # keeping an earlier one may have evicted this one
                    del self._recalls[producer_id]
                    if producer_id in loaded:
                        self._keep_loaded(producer_id, loaded[producer_id], with_end=missing[producer_id])

    def _read(self, wanted: Mapping[int, bool]) -> dict[int, _Loaded]:
        return {one: (self._load(one), self._load_end(one) if with_end else None) for one, with_end in wanted.items()}

    def _keep_loaded(self, producer_id: int, loaded: _Loaded, *, with_end: bool) -> None:
        """Remember what a thread has read. Whatever was appended meanwhile is in memory, and stays."""
        state, end = loaded
        self._keep(producer_id, self._states.pop(producer_id, (state, 0)))
        if with_end:
            self._ends.setdefault(producer_id, end)

    def latest_batch(self, producer_id: int, producer_epoch: int) -> ProducerBatch | None:
        """Return a producer's latest batch, if that has this epoch."""
        state = self._state(producer_id)
        return state.batches[-1] if state and state.producer_epoch == producer_epoch and state.batches else None

    def check(self, header: BatchHeader, *, continues: bool = False) -> Verdict:
        """Decide whether to append a batch. `continues`: see AppendRequest.continues_sequence."""
        if header.producer_id == NO_PRODUCER:
            return ACCEPT
        if (
            self._fences
            and not header.transactional
            and header.producer_epoch < self._fences.get(header.producer_id, 0)
        ):
            return SequenceRefusal.FENCED
        entry = self._states.get(header.producer_id)
        state = self._state(header.producer_id) if entry is None else entry[0]
        verdict = check(state, header)
        if (
            continues
            and verdict in {SequenceRefusal.OUT_OF_ORDER, SequenceRefusal.UNKNOWN_PRODUCER}
            and _is_first(state, header)
        ):
            return ACCEPT
        return verdict

    def fence(self, producer_id: int, epoch: int) -> bool:
        """Refuse the producer's earlier epochs from now on, outside transactions. Return False if this one is refused.

        Memory suffices for that: a late request names its leader epoch, and so no later leader takes it (rule 3).
        """
        if epoch < max(self._fences.get(producer_id, 0), self.epoch_of(producer_id) or 0):
            return False
        if epoch:
            self._fences.pop(producer_id, None)  # so that it becomes the newest
            self._fences[producer_id] = epoch
            if len(self._fences) > PRODUCERS_IN_MEMORY:
                del self._fences[next(iter(self._fences))]
        return True

    def epoch_of(self, producer_id: int) -> int | None:
        """Return the epoch below which the producer's batches are refused, or None if it is not known."""
        state = self._state(producer_id)
        return None if state is None else state.producer_epoch

    def next_sequence(self, header: BatchHeader) -> int:
        """Return the sequence number that is accepted next from the producer of this batch, in its epoch."""
        return next_sequence(self._state(header.producer_id), header.producer_epoch)

    def last_end(self, producer_id: int) -> TransactionEnd | None:
        """Return how the producer's last transaction ended here, or None if that is not known."""
        self._state(producer_id)
        if producer_id not in self._ends:
            self._ends[producer_id] = self._load_end(producer_id)
        return self._ends[producer_id]

    def note(self, batch: LogBatch, durable_end: int) -> None:
        """Record a batch that was appended."""
        base_offset, last_offset, _, time_ms, header, _, _ = batch
        producer_id = header.producer_id
        if producer_id == NO_PRODUCER:
            return
        entry = self._states.pop(producer_id, None)
        before = self._state(producer_id) if entry is None else entry[0]
        if header.control:
            self._ends[producer_id] = ended_by(header, before)
        self._states[producer_id] = (advance(before, header, base_offset, time_ms, last_offset), last_offset + 1)
        self.durable_end = durable_end
        if len(self._states) > PRODUCERS_IN_MEMORY:
            self._shorten()

    def clear(self) -> None:
        """Forget everything after a change of role or a truncation of the log.

        Only the state in the log counts then (rule 13).
        """
        self._states.clear()
        self._ends.clear()
        self._recalls.clear()
        self.durable_end = 0

    def _state(self, producer_id: int) -> ProducerState | None:
        entry = self._states.pop(producer_id, None)
        if entry is None:
            entry = (self._load(producer_id), 0)
            self._keep(producer_id, entry)
        else:
            self._states[producer_id] = entry
        return entry[0]

    def _keep(self, producer_id: int, entry: tuple[ProducerState | None, int]) -> None:
        """Remember what was read. Duplicates and refused batches must not fill the memory either."""
        self._shorten()
        self._states[producer_id] = entry

    def _shorten(self) -> None:
        while len(self._states) > PRODUCERS_IN_MEMORY:
            oldest = next(iter(self._states))
            if self._states[oldest][1] > self.durable_end:
                return
            del self._states[oldest]
            self._ends.pop(oldest, None)
            self._recalls.pop(oldest, None)

"""All entries of one partition, in runs and tables: adding batches, and looking up keys. It does no writing.

Invariant: runs and tables follow each other without a gap from `start` to `end`, and have an entry for each keyed
record of the batches that were added. A batch that cannot be read may have any key, so it has an entry for all. One
thread changes it.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Protocol

from xxhash import xxh3_64_intdigest as hash_of

from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.keys import partition_of
from penstock.storage.keys.batch_keys import cost_of, keys_of
from penstock.storage.keys.runs import NO_KEYS, STRAYS, Coverage, Run
from penstock.storage.keys.table import KeyTable
from penstock.storage.types import NO_EPOCH, LogBatch

ANY_KEY = 0
"""The hash of an entry that is a candidate for each key. Only parts with STRAYS have one."""


class IndexPart(Protocol):
    """A run, or a part of a table."""

    def find(self, hashed: int, span: range, limit: int, *, newest_first: bool, waits: bool) -> list[int]:
        """See `Run.find`."""
        ...


class KeyEntries:
    """The entries of a partition: those of `runs`, which must be a chain, or else none yet, from `start` on."""

    def __init__(self, partition: int, seed: int, start: int, runs: Sequence[Run] = ()) -> None:
        self.seed = seed
        self.partitions = 1
        """The number of the topic's partitions, with which new keys are checked. The owner keeps it current."""
        self.runs = list(runs)
        self.start = runs[0].coverage.start if runs else start
        self.end = runs[-1].coverage.end if runs else start
        self.sealed: KeyTable | None = None
        """The table that becomes the next run."""
        self._partition = partition
        self._table = KeyTable(self.end, runs[-1].coverage.end_epoch if runs else NO_EPOCH)
        # What was added since `settle`:
        self._keys: list[bytes] = []
        self._offsets: list[int] = []
        self._epoch, self._is_dense = self._table.coverage.end_epoch, True

    @property
    def table(self) -> KeyTable:
        """The table that takes new entries."""
        return self._table

    @property
    def entries_in_memory(self) -> int:
        """The number of entries in tables."""
        return self._table.entries + (0 if self.sealed is None else self.sealed.entries)

    # ---- adding

    def add(self, batch: LogBatch, data: bytes | None) -> Iterator[int]:
        """Add what a batch has from `end` on, with its `records_data`. Yields the cost of each piece.

        The caller may stop after any piece. It must call `settle` before anything else uses the entries.
        """
        if batch.base_offset > self.end:
            raise ValueError(f"the batch at offset {batch.base_offset} does not continue the index at {self.end}")
        header, batch_end = batch.header, batch.last_offset + 1
        is_dense = (1 if header.control else header.record_count) == batch_end - batch.base_offset
        try:
            for keys, offsets in keys_of(batch, data):
                if offsets and offsets[-1] >= self.end:
                    first = bisect_left(offsets, self.end)
                    self._keys += keys[first:]
                    self._offsets += offsets[first:]
                    self.end, self._epoch = offsets[-1] + 1, batch.leader_epoch
                    self._is_dense &= is_dense
                yield len(offsets) or header.record_count
        except InvalidBatchError:
            is_readable = False
        else:
            is_readable = True
        if batch_end > self.end:
            self.end, self._epoch = batch_end, batch.leader_epoch
            self._is_dense &= is_dense
            if not is_readable:
                self._add_for_any_key(batch.last_offset)
        size = len(batch.payload if data is None else data)
        self._table.cost += cost_of(header.record_count, size)
        yield cost_of(0, size)

    def _add_for_any_key(self, offset: int) -> None:
        self.settle()
        self._table.add([ANY_KEY], [offset])
        self._table.coverage = self._table.coverage._replace(partitions=STRAYS)

    def settle(self) -> None:
        """Put what was added into the table. Keys are hashed and checked together, also those of small batches."""
        table, keys = self._table, self._keys
        if self.end == table.coverage.end:
            return
        partitions = self.partitions if keys else NO_KEYS
        if partitions > 1 and (table.coverage.partitions == STRAYS or self._has_stray(keys)):
            partitions = STRAYS
        table.add(list(map(hash_of, keys, repeat(self.seed))), self._offsets)
        table.coverage = table.coverage.joined(Coverage(0, self.end, 0, self._epoch, partitions, self._is_dense))
        self._keys, self._offsets, self._is_dense = [], [], True

    def _has_stray(self, keys: Sequence[bytes]) -> bool:
        return not {self._partition}.issuperset(map(partition_of, keys, repeat(self.partitions)))

    # ---- tables and runs

    def seal(self) -> KeyTable:
        """Return the table that is to become the next run. It takes no more entries."""
        if self.sealed is None:
            self.sealed, self._table = self._table, KeyTable(self.end, self._epoch)
        return self.sealed

    def put_flushed(self, run: Run) -> None:
        """Take the run that was made of the sealed table."""
        self.runs.append(run)
        self.sealed = None
        self.start = self.runs[0].coverage.start

    def put_merged(self, merged: Sequence[Run], run: Run) -> None:
        """Take a run in place of those of which it was made."""
        first = self.runs.index(merged[0])
        self.runs[first : first + len(merged)] = [run]
        self.start = self.runs[0].coverage.start

    def drop_first(self) -> Run:
        """Remove the oldest run."""
        self.start = self.runs[0].coverage.end
        return self.runs.pop(0)

    # ---- lookups

    def _tables(self) -> list[KeyTable]:
        return [self._table] if self.sealed is None else [self.sealed, self._table]

    def _partition_counts(self) -> set[int]:
        return {run.coverage.partitions for run in self.runs} | {one.coverage.partitions for one in self._tables()}

    def has_strays(self, partitions: int) -> bool:
        """Return False only if murmur2 gives every key this partition, among so many."""
        return partitions > 1 and not self._partition_counts() <= {NO_KEYS, partitions}

    def search(self, span: range, limit: int, *, newest_first: bool) -> KeySearch:
        """Return a search of the entries as they are now. It stays valid as long as their files exist."""
        low, high = span.start, span.stop
        parts: list[IndexPart] = [
            run for run in self.runs if run.entries and run.coverage.start < high and low < run.coverage.end
        ]
        for table in self._tables():
            if table.coverage.start < high and low < table.coverage.end:
                parts += table.parts()
        search = KeySearch(parts[::-1] if newest_first else parts, self.seed, span, limit, newest_first=newest_first)
        if STRAYS not in self._partition_counts():
            search.for_any_key = []
        return search


class KeySearch:
    """A search for the offsets of keys. Any thread may use it."""

    def __init__(self, parts: Sequence[IndexPart], seed: int, span: range, limit: int, *, newest_first: bool) -> None:
        self._parts, self._seed, self._span, self._limit, self._newest_first = parts, seed, span, limit, newest_first
        self.for_any_key: list[int] | None = None
        """The candidates that each key has, once they are known."""

    def find(self, key: bytes, *, waits: bool) -> list[int]:
        """Return the candidates for a key. Raises as `Run.find` does."""
        if self.for_any_key is None:
            self.for_any_key = self._with_hash(ANY_KEY, waits=waits)
        found = self._with_hash(hash_of(key, self._seed), waits=waits)
        if self.for_any_key:
            return sorted({*found, *self.for_any_key}, reverse=self._newest_first)[: self._limit]
        return found

    def _with_hash(self, hashed: int, *, waits: bool) -> list[int]:
        found, left = list[int](), self._limit
        for part in self._parts:
            if left <= 0:
                break
            if more := part.find(hashed, self._span, left, newest_first=self._newest_first, waits=waits):
                found += more
                left -= len(more)
        return found

    def find_all(self, keys: Sequence[bytes]) -> list[list[int]]:
        """Return the candidates for each key, waiting for the disk where that is needed."""
        return [self.find(key, waits=True) for key in keys]

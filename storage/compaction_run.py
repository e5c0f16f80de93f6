"""One compaction of one log, from reading it to the writes for the store. Pure, except for its source.

Runs in a process of its own (storage.compactor) or in a simulator. It reads in small portions, so that no pages stay
pinned. If the log changes meanwhile, that is noticed with the next portion or when a write is performed
(storage.apply_compaction). It may be interrupted at any time: finished writes remain valid, and the next compaction
starts from the beginning.
"""

from collections.abc import Iterator
from typing import NamedTuple, Protocol

from penstock.storage.compaction import CompactionPolicy, Rewriter, Step, StoredRow, Survey
from penstock.storage.errors import StaleCompactionError
from penstock.storage.types import LogState

READ_BYTES = 4 * 1024 * 1024
"""Size of one portion."""


class Stored(NamedTuple):
    """A portion of a log: its content (data id and cuts) and state when it was read, and batches."""

    content: tuple[int, int]
    state: LogState
    rows: list[StoredRow]


class Source(Protocol):
    """A log (storage.Log)."""

    def stored_rows(self, start: int, end: int, max_bytes: int) -> Stored:
        """Return batches that begin before `end`, from the one that contains `start` or from the log's first one."""
        ...

    def stable_offset(self) -> int:
        """Return the offset below which every transaction has ended, as far as the stored high watermark shows."""
        ...


class Task(NamedTuple):
    """The parameters of a compaction. Times in ms; `now_ms`: wall time."""

    now_ms: int
    delete_retention_ms: int
    min_lag_ms: int
    passed_offset: int
    max_key_bytes: int
    salt: bytes = b""
    """For the digests of keys. Clients must not know it."""
    retention_ms: int = 0
    """See CompactionPolicy."""


class End(NamedTuple):
    """There are no more steps. Once they are written, the log is compacted up to `cleaned_offset`."""

    cleaned_offset: int
    records: int
    keys: int
    due_ms: int | None
    """Wall time at which the next tombstone may be removed."""
    is_partial: bool = False
    """The memory for keys was used up, so more could be compacted at once."""


class Run:
    """One compaction. `content` identifies the content of the log that is being read."""

    def __init__(self, source: Source, task: Task) -> None:
        self._source = source
        self._task = task
        begin = source.stored_rows(0, 0, 0)
        self.content = begin.content
        self._state = begin.state
        self._committed = min(begin.state.high_watermark, source.stable_offset())
        """Only what is below this offset is compacted."""

    def steps(self) -> Iterator[Step | End]:
        """Yield the steps in order, then the End. Raises StaleCompactionError, and the source's errors."""
        task, state = self._task, self._state
        dirty_offsets = max(0, self._committed - max(state.cleaned_offset, state.first_offset))
        survey = Survey(task.max_key_bytes, min(dirty_offsets, state.record_count), task.salt)
        end = self._survey(survey)
        policy = CompactionPolicy(task.now_ms, task.delete_retention_ms, task.passed_offset, task.retention_ms)
        rewriter = Rewriter(self.content[0], state.log_start_offset, survey, policy)
        records = 0
        for row in self._rows(state.first_offset, end):
            records += row.batch.header.record_count
            yield from rewriter.take(row)
        yield from rewriter.finish()
        yield End(end, records, len(survey), rewriter.due_ms, survey.is_full)

    def _survey(self, survey: Survey) -> int:
        """Collect the keys of records that are not compacted yet. Return where that ends.

        It ends at the first batch that is too young, not committed, or part of an open transaction, or when the memory
        for keys is used up.
        """
        task, state = self._task, self._state
        end = max(state.cleaned_offset, state.first_offset)
        for row in self._rows(end, self._committed):
            batch = row.batch
            young = task.min_lag_ms and batch.max_time_ms > task.now_ms - task.min_lag_ms
            if young or batch.last_offset >= self._committed:
                break
            if not row.aborted and not survey.add_batch(batch):
                break
            end = batch.last_offset + 1
        return end

    def _rows(self, start: int, end: int) -> Iterator[StoredRow]:
        position = start
        while position < end:
            portion = self._source.stored_rows(position, end, READ_BYTES)
            if portion.content != self.content:
                raise StaleCompactionError("the log was reset or truncated during the compaction")
            if not portion.rows:
                return  # the log start has moved
            yield from portion.rows
            position = portion.rows[-1].batch.last_offset + 1

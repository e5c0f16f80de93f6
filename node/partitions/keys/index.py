"""One replica's index of its keys, as readers see it, and how it follows the log. Loop thread only.

It indexes what is below the high watermark, aborted and undecided records too. An entry is only a hint: the reader
opens the batch and compares the key. Invariant: no entry is missing below `end` (rule 126). So files are used only
after they have proved to be of this log's history, and again whenever the log is cut, reset or repaired.

Nothing here is on the way of an append. The node's `KeyIndexer` calls `step`, and writes the files.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Protocol

from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.requests import PartitionReadRequest
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.process.clock import loop_s
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.storage import Log, LogBatch, OffsetBelowStartError, PartitionKey
from penstock.storage.keys.batch_keys import records_data
from penstock.storage.keys.entries import KeyEntries, KeySearch
from penstock.storage.keys.policy import IndexLimits, longest_chain, may_be_of_log
from penstock.storage.keys.runs import DamagedRunError, LogVersion, NotCachedError, Run, RunFiles
from penstock.storage.types import NO_EPOCH
from penstock.storage.writes import Compact, MoveStart, Repair, ResetLog, Truncate, Write
from penstock.v1.common_pb2 import ISOLATION_READ_UNCOMMITTED

LOG = logging.getLogger(__name__)

SLICE_COST = 2_000
"""The work in one turn of the event loop, in the units of `batch_keys.cost_of`."""
READ_BYTES = 1024 * 1024
"""The size of one read of the log. A batch whose records are larger is decompressed in a thread."""
AT_ONCE_RECORDS, AT_ONCE_BYTES = 1024, 256 * 1024
"""`reach` itself indexes this much. If more records wait, the indexer begins at once, and otherwise after a while."""
KEYS_AT_ONCE = 50
"""How many keys are looked up in one turn of the event loop."""

type Pause = Callable[[], Awaitable[None]]


class IndexedPartition(Protocol):
    """The part of a partition that its index needs."""

    key: PartitionKey
    shell: ReplicaShell
    tier: PartitionTier | None

    @property
    def name(self) -> str:
        """How messages name the partition."""
        ...

    @property
    def log_start_offset(self) -> int:
        """First offset that is kept, in the tier or on the disks."""
        ...

    @property
    def high_watermark(self) -> int:
        """Records below this offset are committed."""
        ...

    def on_progress(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` whenever one of these moves. Returns a function that ends this."""
        ...


class IndexHost(Protocol):
    """The part of the node that an index needs. `KeyIndexer` has the meanings."""

    files: RunFiles
    limits: IndexLimits
    read_cold: Callable[[Log, int, int, int], Awaitable[list[LogBatch]]]

    def schedule(self, index: KeyIndex, *, is_urgent: bool) -> None:
        """Call `step` soon."""
        ...

    def schedule_later(self, index: KeyIndex) -> None:
        """Call `step` in a few seconds."""
        ...

    def on_change(self, index: KeyIndex) -> None:
        """The index has other entries or runs."""
        ...

    def has_memory(self, entries: KeyEntries) -> bool:
        """Whether tables may grow."""
        ...

    def is_writing(self, key: PartitionKey) -> bool:
        """Whether a thread may be changing a partition's files."""
        ...

    def discard(self, key: PartitionKey, names: Sequence[str]) -> None:
        """Delete files in the background."""
        ...

    def random_id(self) -> int:
        """Return 64 bits that cannot be guessed."""
        ...


class KeyIndex:
    """The index of one replica. Until it has checked its files, and after damage, it has no entries."""

    def __init__(self, partition: IndexedPartition, topic: TopicInfo, host: IndexHost) -> None:
        self.partition, self.key = partition, partition.key
        self.topic = topic
        """The owner keeps it current."""
        self.entries: KeyEntries | None = None
        self.successor: KeyEntries | None = None
        """Entries that are being made from the compacted log. They replace `entries` when they have caught up."""
        self.log_content = (0, 0)
        """`data` and `cuts` of the log when the entries were checked or begun."""
        self.read_failure = self.write_failure = ""
        """Why the last attempt to read the log, or to write a run, has failed. Empty if it has not."""
        self.is_closed = False
        self._host = host
        self._changes = 0  # how often batches that were being read may have become wrong
        self._former_end = 0  # the highest end of entries that were given up
        self._damaged: set[str] = set()  # names of files
        self._waiting: dict[asyncio.Future[None], int] = {}
        self._waits_for_tier = False
        self._unsubscribe = partition.on_progress(self._on_progress)

    # ---- for readers

    @property
    def end(self) -> int:
        """Each keyed record that the partition still has below this offset, in its tier too, has an entry."""
        entries, start = self.entries, self.partition.log_start_offset
        return entries.end if entries is not None and entries.start <= start <= entries.end else start

    @property
    def lag(self) -> int:
        """The number of committed offsets that are not indexed yet."""
        return max(0, self.partition.high_watermark - self.end)

    async def reach(self, offset: int, deadline_s: float) -> None:
        """Return once `end` is at least `offset`, which must be committed. If little is left, that takes no wait.

        Raises KEY_NOT_READY: with the progress at the deadline, which is by `loop_s`, or at once with the cause.
        """
        if self.end >= offset:
            return
        if self.entries is not None:
            self._add_cached(self.entries, offset)
        while self.end < offset:
            if self.is_closed or self.cause or loop_s() >= deadline_s:
                raise self._not_ready(offset)
            loop = asyncio.get_running_loop()
            woken = loop.create_future()
            timer = loop.call_at(deadline_s, _resolve, woken)
            self._waiting[woken] = offset
            self._host.schedule(self, is_urgent=True)
            try:
                await woken
            finally:
                timer.cancel()
                del self._waiting[woken]

    async def offsets(self, keys: Sequence[bytes], span: range, limit: int, *, newest_first: bool) -> list[list[int]]:
        """Return for each key up to `limit` candidates in the span, in that order. If fewer, there are no more.

        Raises KEY_NOT_READY if the span ends above `end`, or if a file is damaged. The index then makes it again.
        """
        found: list[list[int]] = []
        while len(found) < len(keys):
            if span.stop > self.end or self.is_closed:
                raise self._not_ready(span.stop)
            kept = range(max(span.start, self.partition.log_start_offset), span.stop)
            if self.entries is None or not kept:
                return found + [[] for _ in keys[len(found) :]]
            search = self.entries.search(kept, limit, newest_first=newest_first)
            try:
                found += await _find(search, keys[len(found) : len(found) + KEYS_AT_ONCE])
            except DamagedRunError as error:
                if self.on_damage(error):  # else the file was merged meanwhile
                    raise self._not_ready(span.stop, f"{error}, and is made again") from None
            except OSError as error:
                raise self._not_ready(span.stop, f"its files cannot be read: {error}") from None
            if len(found) < len(keys):
                await asyncio.sleep(0)
        return found

    def has_strays(self, partitions: int) -> bool:
        """Return False only if murmur2 gives this partition, among so many, to every key below `end`.

        While an index is made again, that holds for the `end` that it had, which a caller may still rely on.
        """
        if self.entries is None or self.entries.end < self._former_end:
            return partitions > 1
        return self.entries.has_strays(partitions)

    @property
    def cause(self) -> str:
        """Why the index does not get on, or "" if it does."""
        is_stalled = self.write_failure and self.entries is not None and not self._host.has_memory(self.entries)
        return self.read_failure or (self.write_failure if is_stalled else "")

    def _not_ready(self, offset: int, cause: str = "") -> PenstockError:
        text = f"partition {self.partition.name}: the index of its keys has reached offset {self.end} of {offset}"
        cause = "it was removed from this node" if self.is_closed else cause or self.cause
        return PenstockError(Reason.KEY_NOT_READY, f"{text}: {cause}" if cause else text)

    def wake_waiting(self) -> None:
        """Let the callers of `reach` go on who have their answer."""
        if self._waiting:
            end, is_refused = self.end, self.is_closed or self.cause
            for woken, offset in self._waiting.items():
                if offset <= end or is_refused:
                    _resolve(woken)

    @property
    def is_awaited(self) -> bool:
        """Whether a reader waits."""
        return bool(self._waiting)

    # ---- events

    def _on_progress(self) -> None:
        entries = self.entries
        is_far = entries is None or self.partition.high_watermark - entries.end >= AT_ONCE_RECORDS
        if (is_far or self._waits_for_tier or self._waiting) and not self.read_failure:
            self._host.schedule(self, is_urgent=bool(self._waiting))
        else:
            self._host.schedule_later(self)

    def on_written(self, write: Write) -> None:
        """The store has changed the log, other than by an append, and the replica knows it."""
        if isinstance(write, ResetLog | Repair):
            self.check_again()
        elif isinstance(write, Truncate):
            self._changes += 1
            end = min(write.end_offset, write.log.state.log_end_offset)
            if any(entries.end > end for entries in self.all_entries()):  # after an unclean election
                self.check_again()
        elif isinstance(write, Compact | MoveStart):
            self._host.schedule_later(self)

    def check_again(self) -> None:
        """Forget what is in memory, and check the files against the log, as after a start."""
        self._changes += 1
        self._former_end = max([self._former_end, *(entries.end for entries in self.all_entries())])
        self.entries, self.successor, self.write_failure = None, None, ""
        self._host.on_change(self)
        self._host.schedule(self, is_urgent=bool(self._waiting))

    def on_damage(self, error: DamagedRunError) -> bool:
        """Index the log again from a damaged run on. Return False if the run is no longer in use."""
        if all(run.name != error.name for entries in self.all_entries() for run in entries.runs):
            return False
        LOG.warning("partition %s: the index of its keys is made again, as %s", self.partition.name, error)
        self._damaged.add(error.name)
        self.check_again()
        return True

    def close(self) -> None:
        """Stop for good. The files are left to the caller."""
        self._unsubscribe()
        self._changes += 1
        self.entries, self.successor, self.is_closed = None, None, True
        self.wake_waiting()

    def all_entries(self) -> list[KeyEntries]:
        """Return `entries` and `successor`, as far as they exist."""
        return [entries for entries in (self.entries, self.successor) if entries is not None]

    # ---- following the log

    async def step(self) -> bool:
        """Check the files, or index some batches. Return whether more can be done at once.

        Raises StorageError, OSError, and PenstockError for the tier.
        """
        log, self._waits_for_tier = self.partition.shell.log, False
        if log is None or self.is_closed or self.topic.config.is_attaching:  # rule 104: the log has only placeholders
            return False
        log.is_cached = True
        if self.entries is None:
            return await self._open(log)
        self._renew(log, self.entries)
        return any([await self._add_next(log, entries) for entries in self.all_entries()])

    async def _open(self, log: Log) -> bool:
        """Take the runs that are of this log, and discard the other files (rule 126)."""
        if self._host.is_writing(self.key):
            return False
        changes = self._changes
        version, names, runs = await in_thread(Work.KEY_FILES, _read_heads, self._host.files, log, key=self.key)
        if changes != self._changes:
            return True
        bounds, start = self.partition.shell.leading().log, self.partition.log_start_offset
        runs = [
            run
            for run in runs
            if run.name not in self._damaged
            and may_be_of_log(run, version, bounds.durable_end, bounds.epochs.epoch_below(run.coverage.end))
        ]
        chain = longest_chain(runs, start)
        while chain and bounds.epochs.epoch_below(end := chain[-1].coverage.end) == NO_EPOCH:
            batches = await self._read_tier(end - 1, end)
            if not batches or changes != self._changes:
                return changes != self._changes
            if batches[0].leader_epoch == chain[-1].coverage.end_epoch:
                break
            chain.pop()
        seed = chain[0].head.seed if chain else self._host.random_id()
        self.entries, self.log_content = KeyEntries(self.key.partition, seed, start, chain), version[:2]
        self._damaged.intersection_update(names)
        self._host.discard(self.key, sorted(set(names) - {run.name for run in chain}))
        self._host.on_change(self)
        return True

    def _renew(self, log: Log, entries: KeyEntries) -> None:
        """Begin anew if the entries do not include the log start, or most are of records that compaction removed."""
        start, state, successor = self.partition.log_start_offset, log.state, self.successor
        if not entries.start <= start <= entries.end:
            self._former_end = max(self._former_end, entries.end)
            self._replace(KeyEntries(self.key.partition, entries.seed, start))
        elif successor is None:
            count = entries.entries_in_memory + sum(run.entries for run in entries.runs)
            is_compacted = state.record_count < state.log_end_offset - state.first_offset
            is_local = start >= state.log_start_offset
            if is_compacted and is_local and count > 2 * state.record_count + self._host.limits.stale_entries:
                self.successor = KeyEntries(self.key.partition, self._host.random_id(), start)
        elif not successor.start <= start <= successor.end:
            self._replace(entries)
        else:
            self._add_cached(successor, entries.end)  # `reach` may have moved the others on
            if successor.end >= entries.end:
                self._replace(successor)
        self._host.on_change(self)

    def _replace(self, entries: KeyEntries) -> None:
        former = [one for one in self.all_entries() if one is not entries]
        self.entries, self.successor = entries, None
        self._host.discard(self.key, [run.name for one in former for run in one.runs])

    def _committed_end(self) -> int:
        bounds = self.partition.shell.leading().log
        return min(bounds.high_watermark, bounds.durable_end)

    async def _add_next(self, log: Log, entries: KeyEntries) -> bool:
        changes, end = self._changes, self._committed_end()
        if entries.end >= end or entries not in self.all_entries() or not self._host.has_memory(entries):
            return entries is self.successor and self.entries is not None and entries.end >= self.entries.end
        batches = await self._read(log, entries.end, end)
        slices = self._add(entries, batches, READ_BYTES)
        while changes == self._changes and (pause := next(slices, None)) is not None:
            await pause()
            if not self._host.has_memory(entries):
                break
        return not self._waits_for_tier

    def _add(self, entries: KeyEntries, batches: Sequence[LogBatch], limit: int) -> Iterator[Pause]:
        """Add batches, in slices of work. Between two, the caller must await the pause that is yielded, or stop.

        The pause before a batch whose records have more than `limit` bytes decompresses them.
        """
        cost, entries.partitions = 0, len(self.topic.partitions)
        try:
            for batch in batches:
                if (data := records_data(batch, limit)) is None:
                    self._settle(entries)
                    yield (large := _LargeBatch(batch)).decompress
                    data = large.data
                for piece_cost in entries.add(batch, data):
                    if (cost := cost + piece_cost) >= SLICE_COST:
                        self._settle(entries)
                        yield partial(asyncio.sleep, 0)
                        cost = 0
            self._settle(entries)
        except Exception:  # such as a lack of memory. The table may now lack entries below its end
            self.check_again()
            raise

    def _settle(self, entries: KeyEntries) -> None:
        entries.settle()
        self._host.on_change(self)
        self.wake_waiting()

    def _add_cached(self, entries: KeyEntries, offset: int) -> None:
        """Index one slice of what the tail cache has below an offset, if that is little."""
        if offset - entries.end > AT_ONCE_RECORDS or not self._host.has_memory(entries):
            return
        batches = self.partition.shell.tail.read(entries.end, min(offset, self._committed_end()), AT_ONCE_BYTES)
        if batches and not self.topic.config.is_attaching:
            next(self._add(entries, self._without_placeholders(batches, entries.end), AT_ONCE_BYTES), None)

    # ---- reading

    async def _read(self, log: Log, start: int, end: int) -> Sequence[LogBatch]:
        """Return the next batches. There are none if the tier is loading them, or the log start has just moved."""
        shell = self.partition.shell
        if start < self.partition.log_start_offset:
            return []
        if start < (local_start := shell.leading().log.log_start_offset):
            return await self._read_tier(start, min(end, local_start))
        try:
            batches = shell.tail.read(start, end, READ_BYTES) or await self._host.read_cold(log, start, end, READ_BYTES)
        except OffsetBelowStartError:
            return []
        if batches and not (batches := self._without_placeholders(batches, start)):
            return await self._read_tier(start, end)
        return batches

    def _without_placeholders(self, batches: Sequence[LogBatch], start: int) -> Sequence[LogBatch]:
        """Cut off batches where, from `start` on, an empty one may stand for records of the tier (rule 104)."""
        if self.partition.tier is None:
            return batches
        pointer = self.partition.tier.pointer
        for number, batch in enumerate(batches):
            first = max(start, batch.base_offset)
            if first >= pointer.end_offset:
                break
            if batch.last_offset >= pointer.start_offset and not (batch.header.record_count or batch.header.control):
                before_tier = [batch._replace(last_offset=pointer.start_offset - 1)] * (first < pointer.start_offset)
                return [*batches[:number], *before_tier]
        return batches

    async def _read_tier(self, start: int, end: int) -> Sequence[LogBatch]:
        """Read without waiting. A follower does it too, so that its index is complete when it comes to lead."""
        tier = self.partition.tier
        if tier is None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"offset {start} is neither on the disk nor in a tier")
        batches = await tier.read(PartitionReadRequest(start, READ_BYTES, ISOLATION_READ_UNCOMMITTED, reader=self), end)
        self._waits_for_tier = not batches
        return batches


class _LargeBatch:
    """A batch that is decompressed in a thread."""

    def __init__(self, batch: LogBatch) -> None:
        self._batch = batch
        self.data: bytes | None = None

    async def decompress(self) -> None:
        self.data = await in_thread(Work.CONVERT, records_data, self._batch)


async def _find(search: KeySearch, keys: Sequence[bytes]) -> list[list[int]]:
    """Look keys up on the loop, and in a thread from the first one on that needs the disk."""
    found: list[list[int]] = []
    with suppress(NotCachedError):
        for key in keys:
            found.append(search.find(key, waits=False))  # noqa: PERF401  the results before an error are kept
        return found
    return found + await in_thread(Work.KEY_LOOKUP, search.find_all, keys[len(found) :])


def _read_heads(files: RunFiles, log: Log) -> tuple[LogVersion, list[str], list[Run]]:
    """Return the log's version, the names of all files of its index, and the runs among them. Runs in a thread."""
    import_module("penstock.storage.keys.arrays")  # here, or its first use would hold up the event loop
    row = log.look(lambda snapshot: snapshot.row)
    sizes, runs = files.folder.sizes(log.key), []
    for name, size_bytes in sizes.items():
        with suppress(DamagedRunError):
            runs.append(files.open(log.key, name, size_bytes))
    return LogVersion(row.data_id, row.cuts, row.state.cleaned_offset, row.state.tombstones_below), list(sizes), runs


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)

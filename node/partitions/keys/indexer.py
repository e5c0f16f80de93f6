"""Keeps the indexes of keys of all replicas on a node: gives them turns, and writes, merges and deletes their files.

Invariants: the tables of all indexes together stay within one budget. Nothing is written that would take the room of
appends. No error of an index ends the node: it is logged, shown by health, and the work is tried again.
A node without an index runs no task. Loop thread only.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial, reduce
from itertools import takewhile
from typing import NamedTuple

from penstock.node.partitions.keys.index import IndexedPartition, KeyIndex
from penstock.node.process.clock import loop_s
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.storage import Log, LogBatch, PartitionKey, StorageError, Store, StoreFullError
from penstock.storage.keys.entries import KeyEntries
from penstock.storage.keys.folder import UNFINISHED, KeyFolder
from penstock.storage.keys.policy import BUSY_RATIO, QUIET_RATIO, IndexLimits, first_to_merge
from penstock.storage.keys.runs import PAGE_BYTES, Coverage, DamagedRunError, LogVersion, Run, RunFiles, RunHead
from penstock.storage.keys.table import UNSORTED_ENTRIES
from penstock.storage.types import NO_EPOCH
lazy from penstock.storage.keys import arrays

LOG = logging.getLogger(__name__)

FOLLOWING, FLUSHING, MERGING = 3, 1, 2
"""How many indexes read their logs at a time, how many write tables, and how many merges run."""
LATER_MS = 1_000
"""An index gets its turn after this time if few records wait, or if its last turn has failed."""
LOOKED_AT_PER_TICK = 200
"""For how many indexes a tick checks whether they have become quiet."""
TIDY_MS = 500
"""At most one table in this time becomes a run only because it is quiet or old."""
ENTRY_BYTES = 16
BEHIND_MS, FAILING_MS = 60_000, 10_000
"""Health reports an index that lacks records which were committed this long ago, or that has failed for this long."""
CHECKED_PAGES, CHECK_PAUSE_S = 256, 0.02
"""One step of a check reads this many pages, and then rests."""


@dataclass(frozen=True, slots=True)
class KeyIndexerDependencies:
    """What the indexer needs from the rest of the node."""

    node_id: int
    image: Callable[[], MetadataImage]
    is_serving: Callable[[], bool]
    read_cold: Callable[[Log, int, int, int], Awaitable[list[LogBatch]]]
    spawn: Callable[[Coroutine[None, None, None]], None]
    """Runs a coroutine as a background task."""
    secret_rng: random.Random


class TroubledIndex(NamedTuple):
    """An index that fails, or stays far behind."""

    partition: str
    lag: int
    cause: str


@dataclass(slots=True)
class _Upkeep:
    """What the indexer knows of one index. Times are those of the event loop."""

    grown_ms: int
    """When it last got records."""
    saved_ms: int
    """When its table was last empty."""
    goal: tuple[int, int]
    """A high watermark that it had not reached when health looked, and that time."""
    failing_ms: int | None = None
    end: int = 0
    entries_in_memory: int = 0
    size_bytes: int = 0
    retry_ms: int = 0
    """It writes nothing before this time, after a failure."""


class _Queue[Item]:
    """Items that wait for one of a few tasks, which exist only while there is work. An item is in it only once."""

    def __init__(
        self, work: Callable[[Item], Awaitable[None]], tasks: int, spawn: Callable[[Coroutine[None, None, None]], None]
    ) -> None:
        self._work, self._free_tasks, self._spawn = work, tasks, spawn
        self._urgent: dict[Item, None] = {}
        self._others: dict[Item, None] = {}

    def put(self, item: Item, *, is_urgent: bool = False) -> None:
        queue = self._urgent if is_urgent else self._others
        if item not in queue:
            queue[item] = None
            if self._free_tasks:
                self._free_tasks -= 1
                self._spawn(self._run())

    async def _run(self) -> None:
        try:
            while self._urgent or self._others:
                for queue in (self._urgent, self._others):  # in turns, so that readers starve no other index
                    if queue:
                        del queue[item := next(iter(queue))]
                        await self._work(item)
                        await asyncio.sleep(0)
        finally:
            self._free_tasks += 1


class KeyIndexer:
    """The owner of a node's indexes of keys."""

    def __init__(
        self, store: Store, folder: KeyFolder, limits: IndexLimits, dependencies: KeyIndexerDependencies
    ) -> None:
        self.files, self.limits = RunFiles(folder, store.identity.store_id), limits
        self.read_cold = dependencies.read_cold
        self._store, self._node = store, dependencies
        self._indexes: dict[PartitionKey, KeyIndex] = {}
        self._upkeep: dict[KeyIndex, _Upkeep] = {}
        self._entries_in_memory = 0
        self._steps = _Queue(self._step, FOLLOWING, dependencies.spawn)
        self._flushes = _Queue(self._flush, FLUSHING, dependencies.spawn)
        self._merges = _Queue(self._merge, MERGING, dependencies.spawn)
        self._removals = _Queue(self._remove_files, 1, dependencies.spawn)
        self._checks = _Queue(self._check, 1, dependencies.spawn)
        self._later: dict[KeyIndex, int] = {}  # with the time at which each is due, in that order
        self._stepping: dict[KeyIndex, bool] = {}  # with whether each was scheduled again meanwhile
        self._untidy: dict[KeyIndex, None] = {}  # those that have changed since they were last quiet and written
        self._merging: set[Run] = set()
        self._writing: Counter[PartitionKey] = Counter()
        self._tidy_ms = 0
        self._unclaimed: list[PartitionKey] = []
        """The folders of earlier runs, until the metadata says whether they are needed."""
        with suppress(OSError):  # each index meets the error too, and reports it
            self._unclaimed = folder.partitions()

    # ---- for the replicas

    def index_of(self, partition: IndexedPartition, topic: TopicInfo) -> KeyIndex | None:
        """Return the value for a replica's `key_index` under the topic's settings. If None, the files are deleted."""
        index = self._indexes.get(partition.key)
        if not topic.config.key_index:
            if index is not None:
                self.remove(index)
            return None
        if index is None:
            index = self._indexes[partition.key] = KeyIndex(partition, topic, self)
            now_ms = _now_ms()
            self._upkeep[index] = _Upkeep(now_ms, now_ms, (0, now_ms))
        index.topic = topic
        self.schedule(index, is_urgent=False)
        return index

    def remove(self, index: KeyIndex) -> None:
        """End an index, and delete its files."""
        index.close()
        self.on_change(index)
        del self._indexes[index.key], self._upkeep[index]
        self._later.pop(index, None)
        self._untidy.pop(index, None)
        self.discard(index.key, None)

    # ---- for the indexes

    def schedule(self, index: KeyIndex, *, is_urgent: bool) -> None:
        """Give an index a turn soon. Those for which a reader waits have a queue of their own."""
        if index in self._stepping:
            self._stepping[index] = True
        else:
            self._steps.put(index, is_urgent=is_urgent)

    def schedule_later(self, index: KeyIndex) -> None:
        """Give an index a turn within LATER_MS, so that small batches are read together."""
        if index not in self._later and not index.is_closed:
            self._later[index] = _now_ms() + LATER_MS

    def on_change(self, index: KeyIndex) -> None:
        """Count an index's entries and bytes again, and have its table written if that is full."""
        if (upkeep := self._upkeep.get(index)) is None:
            return
        in_memory = size_bytes = 0
        for entries in index.all_entries():
            in_memory += entries.entries_in_memory
            size_bytes += sum([run.size_bytes for run in entries.runs])
            if self._is_full(entries):
                self._flushes.put(index)
        self._entries_in_memory += in_memory - upkeep.entries_in_memory
        self._store.index_bytes += size_bytes - upkeep.size_bytes
        upkeep.entries_in_memory, upkeep.size_bytes = in_memory, size_bytes
        if (log := index.partition.shell.log) is not None:
            log.index_bytes = size_bytes
        if index.entries is not None and index.entries.end != upkeep.end:
            upkeep.end, upkeep.grown_ms = index.entries.end, _now_ms()
        self._untidy[index] = None

    def _is_full(self, entries: KeyEntries) -> bool:
        table, limits = entries.table, self.limits
        if entries.sealed is not None or table.entries >= limits.table_entries or table.cost >= limits.table_cost:
            return True
        is_scarce = 2 * self._entries_in_memory >= limits.node_entries
        return is_scarce and 2 * table.entries * len(self._indexes) >= self._entries_in_memory

    def has_memory(self, entries: KeyEntries) -> bool:
        """Return whether more may be added to an index's table. A slice of work may exceed the limits."""
        count = entries.entries_in_memory
        return count < 4 * self.limits.table_entries and self._entries_in_memory < self.limits.node_entries

    def is_writing(self, key: PartitionKey) -> bool:
        """Return whether a thread may be changing a partition's files."""
        return key in self._writing

    def discard(self, key: PartitionKey, names: Sequence[str] | None) -> None:
        """Delete files of a partition in the background, or with None its folder."""
        if names is None or names:
            self._writing[key] += 1
            self._removals.put(_Removal(key, names))

    def random_id(self) -> int:
        """Return a seed for hashes, so that nobody can choose keys that collide, or the id of a run."""
        return self._node.secret_rng.getrandbits(64)

    # ---- turns

    def tick(self) -> None:
        """Give the turns that are due, write what has become quiet, and delete the folders that nobody needs."""
        now_ms = _now_ms()
        for index, _ in list(takewhile(lambda item: item[1] <= now_ms, self._later.items())):
            del self._later[index]
            self.schedule(index, is_urgent=False)
        for _ in range(min(len(self._untidy), LOOKED_AT_PER_TICK)):
            del self._untidy[index := next(iter(self._untidy))]
            if not self._tidy(index, now_ms):
                self._untidy[index] = None
        if self._unclaimed and self._node.is_serving():
            image, unclaimed, self._unclaimed = self._node.image(), self._unclaimed, []
            for key in unclaimed:
                info = image.partition(*key)
                is_here = info is not None and self._node.node_id in info.replicas
                if not is_here or not image.topics[key.topic_id].config.key_index:
                    self.discard(key, None)

    def _tidy(self, index: KeyIndex, now_ms: int) -> bool:
        """Begin the writes that an index needs by now. Return whether it needs no more until it changes."""
        upkeep, entries, limits = self._upkeep[index], index.entries, self.limits
        if entries is None:
            return True
        self._drop_old_runs(index, entries)
        table, is_quiet = entries.table, now_ms - upkeep.grown_ms >= limits.quiet_ms
        is_saved = entries.sealed is None and table.coverage.start == table.coverage.end
        is_old = now_ms - upkeep.saved_ms >= limits.unsaved_ms
        if is_saved:
            upkeep.saved_ms = now_ms
        elif now_ms >= max(self._tidy_ms, upkeep.retry_ms) and (
            is_old or (is_quiet and table.entries >= UNSORTED_ENTRIES)
        ):
            self._tidy_ms = now_ms + TIDY_MS
            entries.seal()
        if any(self._is_full(one) for one in index.all_entries()):
            self._flushes.put(index)
        if is_merging := self._next_merge(index) is not None:
            self._merges.put(index)
        return is_saved and is_quiet and not is_merging

    def _drop_old_runs(self, index: KeyIndex, entries: KeyEntries) -> None:
        start = index.partition.log_start_offset
        while entries.runs and entries.runs[0].coverage.end <= start and entries.runs[0] not in self._merging:
            self.discard(index.key, [entries.drop_first().name])
            self.on_change(index)

    async def _step(self, index: KeyIndex) -> None:
        if index in self._stepping:
            self._stepping[index] = True
            return
        self._stepping[index], has_more, failure = False, False, ""
        try:
            has_more = await index.step()
        except Exception as error:  # noqa: BLE001  the node goes on without the index
            failure = _logged(index, error, index.read_failure, "its records cannot be indexed")
        finally:
            is_scheduled = self._stepping.pop(index)
        index.read_failure = failure
        index.wake_waiting()
        if (has_more or is_scheduled) and not failure and not index.is_closed:
            self.schedule(index, is_urgent=index.is_awaited)
        elif failure or index.entries is None or index.successor is not None or index.lag:
            self.schedule_later(index)

    # ---- writes

    async def _flush(self, index: KeyIndex) -> None:
        for entries in index.all_entries():
            if not self._is_full(entries) or not self._may_write(index, entries):
                continue
            table = entries.seal()
            write = partial(arrays.write_run, parts=table.pages())
            if run := await self._write(index, entries, table.coverage, table.entries, write):
                entries.put_flushed(run)
                self._upkeep[index].saved_ms = _now_ms()
                self.on_change(index)
                self.schedule(index, is_urgent=index.is_awaited)
                self._merges.put(index)

    def _may_write(self, index: KeyIndex, entries: KeyEntries) -> bool:
        return entries in index.all_entries() and _now_ms() >= self._upkeep[index].retry_ms

    def _next_merge(self, index: KeyIndex) -> tuple[KeyEntries, list[Run]] | None:
        """Return runs that should become one. That may be a single run, of which retention has deleted half."""
        for entries in index.all_entries():
            free = list(takewhile(lambda run: run not in self._merging, reversed(entries.runs)))[::-1]
            is_quiet = _now_ms() - self._upkeep[index].grown_ms >= self.limits.quiet_ms
            ratio = QUIET_RATIO if is_quiet else BUSY_RATIO
            if (first := first_to_merge([run.entries for run in free], ratio, self.limits.run_entries)) is not None:
                return entries, free[first:]
            for run in entries.runs[:1]:
                start, end, log_start = run.coverage.start, run.coverage.end, index.partition.log_start_offset
                if run not in self._merging and run.leaves > 1 and (start + end) // 2 < log_start < end:
                    return entries, [run]
        return None

    async def _merge(self, index: KeyIndex) -> None:
        if (merge := self._next_merge(index)) is None:
            return
        entries, runs = merge
        count = sum(run.entries for run in runs)
        if not self._may_write(index, entries) or not self._store.room.has_room_for(ENTRY_BYTES * count):
            return  # without a merge, lookups are only slower
        coverage = reduce(Coverage.joined, (run.coverage for run in runs))
        if runs[0] is entries.runs[0] and coverage.start < index.partition.log_start_offset < coverage.end:
            coverage = coverage._replace(start=index.partition.log_start_offset, start_epoch=NO_EPOCH)
        self._merging.update(runs)
        try:
            merged = await self._write(index, entries, coverage, count, partial(arrays.merge_runs, runs=runs))
        finally:
            self._merging.difference_update(runs)
        if merged is not None:
            entries.put_merged(runs, merged)
            self.discard(index.key, [run.name for run in runs])
            self.on_change(index)
            self._merges.put(index)

    async def _write(
        self,
        index: KeyIndex,
        entries: KeyEntries,
        coverage: Coverage,
        count: int,
        write: Callable[[RunFiles, PartitionKey, RunHead], Iterator[Run | None]],
    ) -> Run | None:
        """Write a run in steps. Return None if that fails, or if the index has other entries by then."""
        state, upkeep = index.partition.shell.log.state, self._upkeep[index]  # type: ignore[union-attr]  # entries need a log
        version = LogVersion(*index.log_content, state.cleaned_offset, state.tombstones_below)
        head = RunHead(self.random_id(), entries.seed, 0, coverage, version)
        steps, run = write(self.files, index.key, head), None
        with self._changing(index.key):
            try:
                self._check_room(ENTRY_BYTES * count + PAGE_BYTES)
                while run is None and entries in index.all_entries():
                    self._check_room(0)
                    run = await in_thread(Work.KEY_FILES, steps.__next__, key=index.key)
                index.write_failure = ""
            except DamagedRunError as error:
                index.on_damage(error)
            except Exception as error:  # noqa: BLE001  the node goes on without the index
                if entries in index.all_entries():
                    index.write_failure = _logged(index, error, index.write_failure, "its files cannot be written")
                    upkeep.retry_ms = _now_ms() + LATER_MS
                    index.wake_waiting()
            if run is not None and entries in index.all_entries():
                return run
            self.discard(index.key, [head.name, head.name + UNFINISHED])
        if index.is_closed and index.key not in self._indexes:  # the write may have made the folder again
            self.discard(index.key, None)
        return None

    def _check_room(self, size_bytes: int) -> None:
        if not self._store.room.has_room_for(size_bytes):
            raise StoreFullError("the store is full or nearly so, and the rest is left to appends")

    @contextmanager
    def _changing(self, key: PartitionKey) -> Iterator[None]:
        self._writing[key] += 1
        try:
            yield
        finally:
            self._end_change(key)

    def _end_change(self, key: PartitionKey) -> None:
        self._writing[key] -= 1
        if not self._writing[key]:
            del self._writing[key]
            if (index := self._indexes.get(key)) is not None and index.entries is None:
                self.schedule(index, is_urgent=index.is_awaited)

    async def _remove_files(self, removal: _Removal) -> None:
        try:
            await in_thread(Work.KEY_FILES, removal.perform, self.files.folder, key=removal.key)
        except OSError as error:
            LOG.warning("cannot delete files of an index of keys; the next start tries again: %s", error)
        finally:
            self._end_change(removal.key)

    # ---- checks, health and metrics

    def check(self, topic_id: bytes) -> None:
        """Read all files of a topic's indexes in the background, or with b"" of all. What is damaged is made again."""
        for index in self._indexes.values():
            if topic_id in {b"", index.key.topic_id}:
                self._checks.put(index)

    async def _check(self, index: KeyIndex) -> None:
        for run in [] if index.entries is None else list(index.entries.runs):
            try:
                await in_thread(Work.KEY_FILES, self.files.open, index.key, run.name, run.size_bytes, key=index.key)
                for first in range(0, run.pages, CHECKED_PAGES):
                    count = min(CHECKED_PAGES, run.pages - first)
                    await in_thread(Work.KEY_FILES, run.read_pages, first, count, key=index.key)
                    await asyncio.sleep(CHECK_PAUSE_S)
            except DamagedRunError as error:
                index.on_damage(error)
            except OSError as error:
                LOG.warning("partition %s: cannot check the index of its keys: %s", index.partition.name, error)

    def troubled(self) -> list[TroubledIndex]:
        """Return the indexes that fail or stay behind. It must be called every few seconds."""
        troubled, now_ms = [], _now_ms()
        for index, upkeep in self._upkeep.items():
            if index.end >= upkeep.goal[0] or index.topic.config.is_attaching:
                upkeep.goal = (index.partition.high_watermark, now_ms)
            failure = index.read_failure or index.write_failure
            if not failure or upkeep.failing_ms is None:
                upkeep.failing_ms = now_ms if failure else None
            is_failing = upkeep.failing_ms is not None and now_ms - upkeep.failing_ms >= FAILING_MS
            if is_failing or now_ms - upkeep.goal[1] >= BEHIND_MS:
                troubled.append(TroubledIndex(index.partition.name, index.lag, failure))
        return troubled


@dataclass(frozen=True, slots=True, eq=False)
class _Removal:
    """Files of a partition that are to be deleted: all of them if `names` is None."""

    key: PartitionKey
    names: Sequence[str] | None

    def perform(self, folder: KeyFolder) -> None:
        if self.names is None:
            folder.remove_all(self.key)
        for name in self.names or ():
            folder.remove(self.key, name)


def _now_ms() -> int:
    return int(1000 * loop_s())


def _logged(index: KeyIndex, error: Exception, former_failure: str, what: str) -> str:
    """Return the text for a failure, and log it unless the index was failing already."""
    failure = f"{what}: {error.message if isinstance(error, PenstockError) else error}"
    if not former_failure and not index.is_closed:
        is_expected = isinstance(error, StorageError | PenstockError | OSError)
        text = "partition %s: the index of its keys will try again, as %s"
        LOG.warning(text, index.partition.name, failure, exc_info=None if is_expected else error)
    return failure

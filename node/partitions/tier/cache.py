"""The read cache of tiered storage: loads byte ranges of objects from the location (a bucket or folder).

A range is a block of batches, a segment's table of its blocks, an index of segments, or a catalog of indexes. A block
is "held" if it is pinned for a reader that has not taken it yet. Loop thread only.

Invariants (rule 99 of docs/internals/replication-rules.md):
`get` never waits. What is loaded or being loaded fits into the limit, unless that is too small
for two blocks. A reader pins at most WINDOW blocks against eviction, so a reader of many partitions does not evict its
own blocks. Indexes and tables have a separate budget, since a reader needs them to find the block that is pinned for
it.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, NamedTuple

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.locations.object_store import ObjectStore
from penstock.node.process.clock import loop_s

WINDOW = 8
"""The most blocks that are being loaded or held for one reader."""
HOLD_S = 10.0
"""How long a block is held if its reader does not take it."""
REQUESTS_AT_ONCE = 32
REQUEST_S, SLOWEST_BYTES_PER_S = 10.0, 256 * 1024
"""A request times out after REQUEST_S, plus the time that its bytes need at this rate."""
RETRY_S = 1.0
"""How long a failed load is remembered, and its error returned, before it is tried again."""
DIRECTORY_BYTES = 32 * 1024 * 1024
"""The memory for indexes and tables, in addition to the limit. It holds those for 200 partitions' oldest records."""
HELD_SHARE = 0.75
"""The share of the limit that may be held for readers. The rest is for searches and single reads."""

type Wake = Callable[[], None]


class Part[Value](NamedTuple):
    """A byte range of an object, and its parser. `parse` returns the value and the memory that the value takes."""

    path: str
    position: int
    length: int
    parse: Callable[[bytes], Awaitable[tuple[Value, int]]]
    is_directory: bool = False
    """Whether the part is an index or a table of blocks."""


@dataclass(slots=True, eq=False)
class _Load:
    """A part that is being loaded, is loaded, or has failed."""

    pool: _Pool
    size: int
    reader: Hashable | None
    """The reader for which the part is held, if any."""
    value: Any = None
    error: BackupError | None = None
    until_s: float = float("inf")
    """When the hold or the remembered failure expires."""
    wakes: dict[Wake, None] = field(default_factory=dict)
    is_wanted: bool = False
    """Whether a request has asked for the part. If not, it was only read ahead."""


@dataclass(slots=True, eq=False)
class _Pool:
    """Parts that share a memory limit, in LRU order: the most recently used one is last."""

    limit_bytes: int
    used_bytes: int = 0
    loads: OrderedDict[tuple[str, int], _Load] = field(default_factory=OrderedDict)

    def evict_for(self, size: int) -> bool:
        """Evict the least recently used parts until `size` more bytes fit. Return whether they do."""
        while self.used_bytes and self.used_bytes + size > self.limit_bytes:
            idle = (key for key, load in self.loads.items() if load.value is not None and load.reader is None)
            if (key := next(idle, None)) is None:
                return False
            self.used_bytes -= self.loads.pop(key).size
        return True


class TierCache:
    """The parts of tiers that a node has in memory. `store` is None if the node has no `tier.location`."""

    def __init__(self, store: ObjectStore | None, limit_bytes: int) -> None:
        self._store = store
        self._blocks, self._directories = _Pool(limit_bytes), _Pool(DIRECTORY_BYTES)
        self._held: Counter[Hashable] = Counter()
        """The number of held blocks of each reader."""
        self._held_bytes = 0
        self._waiting: dict[Hashable, dict[Wake, None]] = {}
        """The callbacks of requests that found the cache full, by reader."""
        self._requests = asyncio.Semaphore(REQUESTS_AT_ONCE)
        self._tasks: set[asyncio.Task[None]] = set()
        self.requests = self.failed_requests = self.loaded_bytes = 0
        self.answered_s = float("-inf")
        """When the location has last answered."""
        self.is_silent = False
        """Whether a request has timed out waiting for the location, which has not answered since."""

    @property
    def used_bytes(self) -> int:
        """The memory of the blocks."""
        return self._blocks.used_bytes

    async def close(self) -> None:
        """Cancel all loads."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def get[Value](self, part: Part[Value], wake: Wake | None, reader: Hashable | None = None) -> Value | None:
        """Return a part if it is loaded. Otherwise `wake` is called when it is worth asking again.

        With `reader`, a part that must be loaded is held until `release`. Raises BackupError if its load has failed.
        """
        key, pool = (part.path, part.position), self._directories if part.is_directory else self._blocks
        load = pool.loads.get(key)
        if load is None and not self._evict_for(pool, part.length, reader):
            if wake is None:
                return None
            if not (self._release_read_ahead(reader) and self._evict_for(pool, part.length, reader)):
                self._waiting.setdefault(reader, {})[wake] = None
                return None
        load = load or self._begin(pool, part, reader)
        load.is_wanted |= wake is not None
        pool.loads.move_to_end(key)
        if load.error is not None:
            raise load.error.with_traceback(None)
        if load.value is None and wake is not None:
            load.wakes[wake] = None
        value: Value | None = load.value
        return value

    def _evict_for(self, pool: _Pool, size: int, reader: Hashable | None) -> bool:
        """Return whether a load may begin. Held blocks alone never keep out a search or a single read."""
        if reader is None:
            return pool.evict_for(size) or (pool is self._blocks and pool.used_bytes == self._held_bytes)
        fits = not self._held_bytes or self._held_bytes + size <= HELD_SHARE * pool.limit_bytes
        return fits and self._held[reader] < WINDOW and pool.evict_for(size)

    def _release_read_ahead(self, reader: Hashable | None) -> bool:
        """End a reader's holds of blocks that it has not asked for, and return whether it had any.

        It may never take them: it has moved to another offset, or needs an earlier block first.
        """
        if not self._held[reader] or reader in self._waiting:  # A waiting reader is looked at again after `tick`.
            return False
        loads = self._blocks.loads.values()
        unwanted = [load for load in loads if load.reader == reader and load.value is not None and not load.is_wanted]
        for load in unwanted:
            self._end_hold(load)
        return bool(unwanted)

    def may_read_ahead(self, reader: Hashable) -> bool:
        """Return whether a reader has capacity for a block that it has not asked for yet."""
        has_capacity = self._held[reader] < WINDOW and 2 * self._held_bytes < self._blocks.limit_bytes
        return has_capacity and reader not in self._waiting

    def release(self, part: Part[Any]) -> None:
        """Allow a part to be evicted, and wake the next reader that waits for memory."""
        load = self._blocks.loads.get((part.path, part.position))
        if load is not None and load.reader is not None:
            reader = load.reader
            self._end_hold(load)
            self._wake_next(reader if reader in self._waiting else next(iter(self._waiting), reader))

    def tick(self) -> None:
        """Expire old holds and failures, and wake all waiting readers so that they ask again."""
        now_s = loop_s()
        loads = chain(self._blocks.loads.items(), self._directories.loads.items())
        for key, load in [(key, load) for key, load in loads if load.until_s <= now_s]:
            self._end_hold(load)
            if load.error is not None:
                del load.pool.loads[key]
        waiting, self._waiting = self._waiting, {}
        for wakes in waiting.values():
            for wake in wakes:
                wake()

    async def fetch(self, path: str, position: int, length: int) -> bytes:
        """Read a range from the location itself. Raises BackupError."""
        if self._store is None:
            raise BackupError("this node has no tier.location")
        timeout_s = REQUEST_S + length / SLOWEST_BYTES_PER_S
        async with self._requests:
            self.requests += 1
            try:
                async with asyncio.timeout(timeout_s):
                    data = await self._store.read_range(path, position, length)
            except (BackupError, TimeoutError) as error:
                self.failed_requests += 1
                if isinstance(error, BackupError):
                    raise
                raise BackupError(f"the location has not answered for {timeout_s:.0f} s") from None
        self.is_silent, self.answered_s = False, loop_s()
        self.loaded_bytes += len(data)
        if len(data) != length:
            raise DamagedObjectError(path, f"it ends before byte {position + length}")
        return data

    def _begin(self, pool: _Pool, part: Part[Any], reader: Hashable | None) -> _Load:
        load = pool.loads[part.path, part.position] = _Load(pool, 0, reader)
        if reader is not None:
            self._held[reader] += 1
        self._resize(load, part.length)
        task = asyncio.get_running_loop().create_task(self._load(part, load))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return load

    async def _load(self, part: Part[Any], load: _Load) -> None:
        try:
            load.value, size = await part.parse(await self.fetch(part.path, part.position, part.length))
            load.until_s = loop_s() + HOLD_S
        except Exception as error:  # noqa: BLE001 - a load without a result would block its readers for good
            self._end_hold(load)
            load.error = error if isinstance(error, BackupError) else BackupError(f"{part.path}: {error!r}")
            load.until_s, size = loop_s() + RETRY_S, 0
        self._resize(load, size)
        wakes, load.wakes = load.wakes, {}
        for wake in wakes:
            wake()

    def _resize(self, load: _Load, size: int) -> None:
        load.pool.used_bytes += size - load.size
        self._held_bytes += 0 if load.reader is None else size - load.size
        load.size = size

    def _end_hold(self, load: _Load) -> None:
        if load.reader is not None:
            self._held -= Counter([load.reader])
            self._held_bytes -= load.size
        load.reader, load.until_s = None, float("inf")

    def _wake_next(self, reader: Hashable) -> None:
        if wakes := self._waiting.pop(reader, None):
            wake = next(iter(wakes))
            del wakes[wake]
            if wakes:
                self._waiting[reader] = wakes
            wake()

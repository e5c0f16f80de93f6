"""The format of a run, and how it is searched. Any thread may read one.

A run is a static B-tree of pages, followed by its head. The leaves come first. Each further level has the first entry
of each page of the level before it, and the last page is the root. A page has its hashes, then its offsets less the
run's start, and at its end a checksum. Numbers have the machine's byte order.

Invariant: nothing is used without its checksum. That of a page depends on the page's place and the run's random id, and
that of the head on store and partition. So a file that is damaged, cut, mixed with another or taken from elsewhere
raises DamagedRunError, and never seems to lack an entry.
"""

import errno
import struct
import sys
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Literal, NamedTuple

from xxhash import xxh3_64_intdigest

from penstock.storage.keys.folder import KeyFolder
from penstock.storage.types import PartitionKey

PAGE_BYTES = 4096
CHECKSUM_BYTES = 8
CACHED_PAGES = 4096
"""How many inner pages a node keeps in memory. One stands for about 100,000 entries."""
FORMAT, FIRST_FORMAT = 2, 1
"""The first has no entry for a batch that cannot be read. So such a run is used only if each offset has an entry."""
_HEAD = struct.Struct("=QQQqqqqqq?qqqq")
_HEAD_BYTES = _HEAD.size + CHECKSUM_BYTES
_NO_DAMAGE = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})

NO_KEYS, STRAYS = -1, 0
"""Values of `Coverage.partitions`."""

type Page = tuple[Sequence[int], Sequence[int]]
"""Hashes and offsets, sorted by both."""


class DamagedRunError(Exception):
    """A run's file is missing, unreadable or not what was written."""

    def __init__(self, name: str, what: str) -> None:
        super().__init__(f"its file {name} is damaged: {what}")
        self.name = name


class NotCachedError(Exception):
    """A read would have to wait for the disk."""


class Coverage(NamedTuple):
    """The part of a log of which a table or a run has all entries."""

    start: int
    end: int
    start_epoch: int
    """The leader epoch of the record before `start`."""
    end_epoch: int
    """The leader epoch of the record before `end`. Both identify the log's history up to there (rule 73)."""
    partitions: int = NO_KEYS
    """Among this many partitions, murmur2 gives each of the keys this one. Or else NO_KEYS or STRAYS."""
    is_dense: bool = True
    """Whether every offset had a record or a marker. If so, no replica has a record here that this one had not."""

    def joined(self, later: Coverage) -> Coverage:
        """Return the coverage of this part and the one that follows it."""
        counts = {self.partitions, later.partitions} - {NO_KEYS} or {NO_KEYS}
        partitions = counts.pop() if len(counts) == 1 else STRAYS
        is_dense = self.is_dense and later.is_dense
        return Coverage(self.start, later.end, self.start_epoch, later.end_epoch, partitions, is_dense)


class LogVersion(NamedTuple):
    """What tells whether a log may have got records back that compaction had removed, or that were given up."""

    data: int
    cuts: int
    """This and `data` are those of `LogRow`. They change with a reset and with a repair."""
    cleaned_offset: int
    tombstones_below: int
    """This and `cleaned_offset` are those of `LogState`. Otherwise they fall only if the store goes back in time."""

    def follows(self, earlier: LogVersion) -> bool:
        """Return whether the log has at most lost records since it had the earlier version."""
        is_same_log = (self.data, self.cuts) == (earlier.data, earlier.cuts)
        is_cleaned = self.cleaned_offset >= earlier.cleaned_offset
        return is_same_log and is_cleaned and self.tombstones_below >= earlier.tombstones_below


class RunHead(NamedTuple):
    """What a run says about itself."""

    run_id: int
    seed: int
    """The seed of the keys' hashes."""
    entries: int
    coverage: Coverage
    version: LogVersion

    @property
    def name(self) -> str:
        """The name of the file."""
        return f"{self.run_id:016x}"

    @property
    def offset_format(self) -> Literal["I", "Q"]:
        """The type of the stored offsets, as `array` names it."""
        return "I" if self.coverage.end - self.coverage.start <= 1 << 32 else "Q"

    @property
    def page_entries(self) -> int:
        """How many entries a page has, unless it is the last of its level."""
        return (PAGE_BYTES - CHECKSUM_BYTES) // (8 + struct.calcsize(self.offset_format))


class RunFiles:
    """The runs of one store, with the cache of their inner pages."""

    def __init__(self, folder: KeyFolder, store_id: bytes) -> None:
        self.folder = folder
        self.inner_pages: dict[tuple[int, int], Page] = {}  # by run id and page number
        self._store_id = store_id

    def sealed_head(self, key: PartitionKey, head: RunHead, file_format: int = FORMAT) -> bytes:
        """Return the bytes with which a run ends."""
        fields = _HEAD.pack(file_format, *head[:3], *head.coverage, *head.version)
        owner = self._store_id + str(key).encode()
        return fields + checksum(owner + fields, 0)

    def open(self, key: PartitionKey, name: str, size_bytes: int) -> Run:
        """Read the head of a file. Raises DamagedRunError, also for another format, and OSError."""
        self.folder.reopen(key, name)
        data = self.read(key, name, max(0, size_bytes - _HEAD_BYTES), _HEAD_BYTES)
        fields = _HEAD.unpack_from(data)
        head = RunHead(fields[1], fields[2], fields[3], Coverage(*fields[4:10]), LogVersion(*fields[10:]))
        is_still_used = fields[0] == FIRST_FORMAT and head.entries == head.coverage.end - head.coverage.start
        if self.sealed_head(key, head, FIRST_FORMAT if is_still_used else FORMAT) != data or head.name != name:
            raise DamagedRunError(name, "its head does not match its checksum")
        run = Run(self, key, head)
        if run.size_bytes != size_bytes:
            raise DamagedRunError(name, f"it has {size_bytes} bytes instead of {run.size_bytes}")
        return run

    def read(self, key: PartitionKey, name: str, position: int, size: int) -> bytes:
        """Read exactly so many bytes. Raises DamagedRunError, or OSError if the process lacks something for now."""
        try:
            data = self.folder.read(key, name, position, size)
        except OSError as error:
            if error.errno in _NO_DAMAGE:
                raise
            raise DamagedRunError(name, error.strerror or str(error)) from error
        if len(data) != size:
            raise DamagedRunError(name, "it is cut short")
        return data


class Run:
    """One file of an index. Its methods raise as `RunFiles.read` does."""

    def __init__(self, files: RunFiles, key: PartitionKey, head: RunHead) -> None:
        self.head, self.coverage, self.name, self.entries = head, head.coverage, head.name, head.entries
        self._files, self._key = files, key
        self._format, self._page_entries = head.offset_format, head.page_entries
        self._offsets_end = self._page_entries * (8 + struct.calcsize(self._format))
        self.leaves = -(-head.entries // self._page_entries)
        self.pages = self.leaves
        self._inner_levels: list[tuple[int, int]] = []  # first page and number of entries, from the root down
        count = self.leaves
        while count > 1:
            self._inner_levels.insert(0, (self.pages, count))
            count = -(-count // self._page_entries)
            self.pages += count
        self.size_bytes = self.pages * PAGE_BYTES + _HEAD_BYTES

    def find(self, hashed: int, span: range, limit: int, *, newest_first: bool, waits: bool) -> list[int]:
        """Return up to `limit` offsets in `span` that have this hash. Unless it `waits`, it raises NotCachedError."""
        start, found = self.coverage.start, list[int]()
        low, high = span.start - start, span.stop - start
        leaf = self._leaf_before(hashed, high if newest_first else low, waits=waits)
        while 0 <= leaf < self.leaves:
            hashes, offsets = self._page(leaf, self.entries - leaf * self._page_entries, waits=waits)
            first, stop = matches(hashes, offsets, hashed, low, high)
            if first < stop:
                taken = take(offsets, first, stop, limit - len(found), newest_first=newest_first)
                found += [start + offset for offset in taken]
            if len(found) >= limit or (first > 0 if newest_first else stop < len(hashes)):
                break
            leaf += -1 if newest_first else 1
        return found

    def _leaf_before(self, hashed: int, offset: int, *, waits: bool) -> int:
        """Return the last leaf that begins below an entry, or else the first one."""
        child, cache, run_id = 0, self._files.inner_pages, self.head.run_id
        for first_page, count in self._inner_levels:
            number, before = first_page + child, child * self._page_entries
            if (page := cache.get((run_id, number))) is None:
                if len(cache) >= CACHED_PAGES:
                    cache.clear()
                page = cache[run_id, number] = self._page(number, count - before, waits=waits)
            child = before + max(0, matches(page[0], page[1], hashed, offset, offset)[0] - 1)
        return child

    def _page(self, number: int, entries_left: int, *, waits: bool) -> Page:
        if waits:
            data = self._files.read(self._key, self.name, number * PAGE_BYTES, PAGE_BYTES)
        elif (cached := self._files.folder.read_cached(self._key, self.name, number * PAGE_BYTES, PAGE_BYTES)) is None:
            raise NotCachedError
        else:
            data = cached
        view, count = memoryview(data), min(entries_left, self._page_entries)
        self._check(view, number)
        offsets = view[8 * self._page_entries : self._offsets_end].cast(self._format)
        return view[: 8 * count].cast("Q"), offsets[:count]

    def read_pages(self, first: int, count: int) -> bytes:
        """Return some pages, checked."""
        data = self._files.read(self._key, self.name, first * PAGE_BYTES, count * PAGE_BYTES)
        view = memoryview(data)
        for at in range(count):
            self._check(view[at * PAGE_BYTES : (at + 1) * PAGE_BYTES], first + at)
        return data

    def _check(self, page: memoryview, number: int) -> None:
        if checksum(page[:-CHECKSUM_BYTES], self.head.run_id ^ number) != page[-CHECKSUM_BYTES:].tobytes():
            raise DamagedRunError(self.name, f"page {number} does not match its checksum")


def checksum(data: bytes | memoryview, seed: int) -> bytes:
    """Return the checksum of a page or a head. For a page, the seed is the run's id xor the page's number."""
    return xxh3_64_intdigest(data, seed).to_bytes(CHECKSUM_BYTES, sys.byteorder)


def matches(hashes: Sequence[int], offsets: Sequence[int], hashed: int, low: int, high: int) -> tuple[int, int]:
    """Return where in sorted entries those with this hash and an offset in [low, high) begin and end."""
    first = bisect_left(hashes, hashed)
    if first == len(hashes) or hashes[first] != hashed:
        return first, first
    stop = bisect_right(hashes, hashed, first)
    first = bisect_left(offsets, low, first, stop)
    return first, bisect_left(offsets, high, first, stop)


def take(offsets: Sequence[int], first: int, stop: int, limit: int, *, newest_first: bool) -> list[int]:
    """Return up to `limit` of the offsets from `first` to `stop`, beginning at the one end or the other."""
    if newest_first:
        return list(offsets[max(first, stop - limit) : stop])[::-1]
    return list(offsets[first : min(stop, first + limit)])

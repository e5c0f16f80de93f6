"""Gives the space of the legacy file back to the file system as it goes, by punching holes.

    what becomes a hole                        when
    LMDB's free pages, unused key spaces       after the migration
    the overflow pages of a batch              the state store has durably stopped naming the batch
    a leaf or branch of `batches`              the same holds for all keys that a search could look for in it

Nothing is recorded. A page becomes a hole after all below it, so each start finds what is left by walking down from the
root. A page is given up only if its keys and a CRC show that it is what its parent says; a damaged one stays. Free
pages have neither: their list must be in order, and with the trees' pages make up the file.
"""

import logging
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from operator import itemgetter

from penstock.storage import holes, layout
from penstock.storage.errors import DamagedStoreError
from penstock.storage.legacy import BATCHES, TIMES, read_head
from penstock.storage.lmdb_pages import HoleError, Node, Pages, Run, Tree, joined

_log = logging.getLogger(__name__)

STEP_RUNS = 1024
"""One step looks at so many pages or batches."""
_MARK = b"store"
"""The key space that goes after the free pages, and so tells a later start that they are gone."""
_ALL = (b"", b"\xff" * 512)

Keys = tuple[bytes, bytes]
"""From the first to below the second."""
Found = tuple[int, Run]
"""Pages that can go, perhaps none, and their height in their tree. Overflow pages and free ones have 0."""


class LegacySpace:
    """One thread at a time may use it. Any thread may read `can_punch` and `sizes`."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._named: list[Keys] = []  # in order
        self._walks: deque[Iterator[Found]] = deque()
        self._found: list[Found] = []
        self._is_first = True  # until what was unused at the start has gone
        self._has_warned = False
        reason = holes.why_no_holes(pages.path)
        self.can_punch = reason is None
        if self.can_punch:
            self._walks.append(self._unused_at_start())
        else:
            text = (
                "%s cannot give space back bit by bit: %s. It keeps all its space until its last batch is deleted or "
                "moved, and batches are moved only if all of them fit; add disk space if the store becomes nearly full"
            )
            _log.warning(text, pages.path, reason)
        self._measure()

    def _measure(self) -> None:
        pages = self._pages
        used = disk = max(1, pages.disk_bytes())
        if self.can_punch and self._is_first:
            used = min(disk, (pages.trees[BATCHES].pages + pages.trees[TIMES].pages) * pages.page_bytes)
        self.sizes = (used, disk - used)
        """Bytes on the disk: those in use, and those that were free in the old store and are about to be given back."""

    @property
    def is_done(self) -> bool:
        """Whether `step` has nothing to do unless less is named."""
        return not self._walks and not self._found

    def step(self, named: Mapping[int, Iterable[tuple[int, int]]]) -> bool:
        """Give some space back. Return False if that has failed and is to be tried again later.

        `named`: by data id, the ranges of offsets that the state store durably names. The first call has all data ids,
        later ones those that have changed.
        """
        for data, ranges in named.items():
            self._rename(data, [(layout.offset_key(data, base), layout.offset_key(data, end)) for base, end in ranges])
        while self._walks and len(self._found) < STEP_RUNS:
            self._found += islice(self._walks[0], STEP_RUNS - len(self._found))
            if len(self._found) < STEP_RUNS:
                self._walks.popleft()
        try:
            punch_runs(self._pages, self._found)
        except OSError as error:
            self._warn(f"will retry: {error}")
            return False
        finally:
            self._measure()
        self._found = []
        return True

    def _rename(self, data: int, new: list[Keys]) -> None:
        first, beyond = (bisect_left(self._named, layout.LOCAL.pack(at), key=itemgetter(0)) for at in (data, data + 1))
        former, self._named[first:beyond] = self._named[first:beyond], new
        for start, end in former:
            within = [key for keys in new if start <= keys[0] < end for key in keys]
            bounds = [start, *within, end]
            gone = zip(bounds[::2], bounds[1::2], strict=True)
            self._walks.extend(self._unused_batches(keys) for keys in gone if keys[0] < keys[1])

    def _unused_at_start(self) -> Iterator[Found]:
        pages = self._pages
        try:
            if _MARK in pages.trees and not pages.is_hole(pages.trees[_MARK].root):
                yield from ((0, run) for run in pages.free_runs())
        except DamagedStoreError as error:
            self._warn(str(error))
        for name, tree in pages.trees.items():
            if name not in (BATCHES, TIMES):
                yield from _Walk(pages, [], _ALL, _check_row, self._warn).of(tree)
        self._is_first = False
        yield from self._unused_batches(_ALL)

    def _unused_batches(self, keys: Keys) -> Iterator[Found]:
        return _Walk(self._pages, self._named, keys, read_head, self._warn).of(self._pages.trees[BATCHES])

    def _warn(self, why: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning("cannot give back some space of %s: %s", self._pages.path, why)


class _Walk:
    """Finds the pages of a tree that can go, as far as they have to do with `wanted`. `named` may shrink meanwhile."""

    def __init__(
        self,
        pages: Pages,
        named: list[Keys],
        wanted: Keys,
        check: Callable[[Pages, Node], object],
        warn: Callable[[str], None],
    ) -> None:
        self._pages, self._named, self._wanted, self._check, self._warn = pages, named, wanted, check, warn

    def of(self, tree: Tree) -> Iterator[Found]:
        return self._page(tree.root, tree.height, _ALL, self._wanted) if tree.height else iter(())

    def _page(self, number: int, height: int, keys: Keys, wanted: Keys) -> Iterator[Found]:
        """`keys`: those for which a search leads to this page."""
        following = self._following(keys[0])
        if following is not None and following[0] <= keys[0] and keys[1] <= following[1]:
            return
        is_unused = following is None or keys[1] <= following[0]
        wanted = keys if is_unused else wanted  # nothing below it can be found later
        try:
            yield from self._leaf(number, keys, wanted) if height == 1 else self._branch(number, height, keys, wanted)
        except HoleError:
            is_unused = False
        except DamagedStoreError as error:
            self._warn(str(error))
            is_unused = False
        yield height, (number, int(is_unused))

    def _branch(self, number: int, height: int, keys: Keys, wanted: Keys) -> Iterator[Found]:
        separators, children = self._pages.branch(number)
        bounds = [keys[0], *separators[1:], keys[1]]
        if bounds != sorted(bounds):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for at in range(
            max(0, bisect_right(bounds, wanted[0]) - 1), min(len(children), bisect_left(bounds, wanted[1]))
        ):
            yield from self._page(children[at], height - 1, (bounds[at], bounds[at + 1]), wanted)

    def _leaf(self, number: int, keys: Keys, wanted: Keys) -> Iterator[Found]:
        pages = self._pages
        nodes = pages.leaf(number)
        if not all(keys[0] <= node.key < keys[1] for node in nodes):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for node in islice((node for node in nodes if isinstance(node.value, bytes)), 1):
            self._check(pages, node)
        for node in nodes:
            if isinstance(node.value, int) and wanted[0] <= node.key < wanted[1] and not self._is_named(node.key):
                is_there = not pages.is_hole(node.value)
                if is_there:
                    self._check(pages, node)
                yield 0, pages.run_of(node) if is_there else (0, 0)

    def _is_named(self, key: bytes) -> bool:
        following = self._following(key)
        return following is not None and following[0] <= key

    def _following(self, key: bytes) -> Keys | None:
        """Return the first named range that ends after a key."""
        at = bisect_right(self._named, key, key=itemgetter(1))
        return self._named[at] if at < len(self._named) else None


def _check_row(pages: Pages, node: Node) -> None:
    layout.unseal(node.key, pages.value(node, layout.MAX_SMALL_ROW))


def punch_runs(pages: Pages, found: Iterable[Found]) -> None:
    """Make holes of pages, the lowest in their trees first. Raises OSError."""
    by_height: defaultdict[int, set[Run]] = defaultdict(set)
    for height, run in found:
        if run[1]:
            by_height[height].add(run)
    if by_height:
        with pages.open_for_writing() as file:
            for height in sorted(by_height):
                for first, count in joined(sorted(by_height[height])):
                    holes.punch(file.fileno(), first * pages.page_bytes, count * pages.page_bytes)

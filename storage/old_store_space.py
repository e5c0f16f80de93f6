"""Gives the space of an old store's file back while `conversion` empties it, by punching holes. They read as zeros.

    what becomes a hole                        when
    LMDB's free pages, unused key spaces       at the start
    the overflow pages of a batch              the state store has durably stopped naming the batch
    a leaf or branch of `batches`              the same holds for all keys that a search could look for in it

The state store "names" a batch while an UNREADABLE block of its index covers it. A run is a range of adjacent pages.

No progress is recorded. A page becomes a hole only after all its children, so each start finds what is left by walking
down from the root. A page is given up only if its keys and a CRC show that it is what its parent says; a damaged one
stays. Free pages have neither: their list must be in order, and together with the trees' pages it must cover the file.
"""

import errno
import logging
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import itemgetter
from pathlib import Path

from penstock import _system
from penstock.storage import layout
from penstock.storage.errors import DamagedStoreError
from penstock.storage.lmdb_pages import LmdbLeafNode, LmdbPageReader, LmdbTree, PageRange, ZeroedPageError, joined
from penstock.storage.old_store import BATCHES, TIMES, KeyRange, read_head

_log = logging.getLogger("penstock.storage.conversion")

STEP_RUNS = 1024
"""The number of runs that are punched together."""
_PROBE_BYTES = 4096
_MARK = b"store"
"""The key space that is punched after the free pages, and so tells a later start that they are gone."""
_ALL = (b"", b"\xff" * 512)

type UnusedPages = tuple[int, PageRange]
"""A run of unused pages, and their height in their tree. Overflow pages and free ones have 0."""


def why_no_holes(file: Path) -> str | None:
    """Return why holes cannot be punched in a file, or None if they can. Its content does not change."""
    try:
        with file.open("r+b") as opened:
            _system.punch_hole(opened.fileno(), file.stat().st_size, _PROBE_BYTES)
    except OSError as error:
        return None if error.errno in (errno.ENOSPC, errno.EDQUOT) else str(error)
    return None


class OldStoreSpace:
    """The puncher of holes in one file. Space that it fails to give back returns when the file is removed."""

    def __init__(self, pages: LmdbPageReader, named: Iterable[KeyRange] = ()) -> None:
        """`named` has the keys of the batches that are still needed."""
        self._pages = pages
        self._named = sorted(named)
        self._has_warned = False

    def release_free_pages(self) -> None:
        """Give back the pages that belong to no key space. The file stays a complete store."""
        pages = self._pages
        try:
            if _MARK in pages.trees and not pages.is_hole(pages.trees[_MARK].root):
                self._punch((0, run) for run in pages.free_runs())
        except DamagedStoreError as error:
            self._warn(str(error))

    def release_unnamed(self) -> None:
        """Give back all but the named batches."""
        self.release_free_pages()
        for name, tree in self._pages.trees.items():
            if name not in (BATCHES, TIMES):
                self._punch(_UnusedPageFinder(self._pages, [], _ALL, _check_row, self._warn).of(tree))
        self._release_batches(_ALL)

    def release(self, keys: KeyRange) -> None:
        """Give back batches that the state store has durably stopped naming. They were within one named range."""
        at = bisect_right(self._named, keys[0], key=itemgetter(1))
        start, end = self._named[at]
        self._named[at : at + 1] = [rest for rest in ((start, keys[0]), (keys[1], end)) if rest[0] < rest[1]]
        self._release_batches(keys)

    def _release_batches(self, keys: KeyRange) -> None:
        finder = _UnusedPageFinder(self._pages, self._named, keys, read_head, self._warn)
        self._punch(finder.of(self._pages.trees[BATCHES]))

    def _punch(self, unused: Iterator[UnusedPages]) -> None:
        try:
            while found := list(islice(unused, STEP_RUNS)):
                _punch_runs(self._pages, found)
        except OSError as error:
            self._warn(str(error))

    def _warn(self, why: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning("cannot give back some space of %s yet: %s", self._pages.path, why)


class _UnusedPageFinder:
    """A search for a tree's unused pages in the key range `wanted`. `named` has the keys in use."""

    def __init__(
        self,
        pages: LmdbPageReader,
        named: list[KeyRange],
        wanted: KeyRange,
        check: Callable[[LmdbPageReader, LmdbLeafNode], object],
        warn: Callable[[str], None],
    ) -> None:
        self._pages, self._named, self._wanted, self._check, self._warn = pages, named, wanted, check, warn

    def of(self, tree: LmdbTree) -> Iterator[UnusedPages]:
        return self._page(tree.root, tree.height, _ALL, self._wanted) if tree.height else iter(())

    def _page(self, number: int, height: int, keys: KeyRange, wanted: KeyRange) -> Iterator[UnusedPages]:
        """Search below a page. `keys` is the range of keys for which a search leads to this page."""
        following = self._following(keys[0])
        if following is not None and following[0] <= keys[0] and keys[1] <= following[1]:
            return
        is_unused = following is None or keys[1] <= following[0]
        wanted = keys if is_unused else wanted  # nothing below it can be found later
        try:
            yield from self._leaf(number, keys, wanted) if height == 1 else self._branch(number, height, keys, wanted)
        except ZeroedPageError:
            is_unused = False
        except DamagedStoreError as error:
            self._warn(str(error))
            is_unused = False
        if is_unused:
            yield height, (number, 1)

    def _branch(self, number: int, height: int, keys: KeyRange, wanted: KeyRange) -> Iterator[UnusedPages]:
        separators, children = self._pages.branch(number)
        bounds = [keys[0], *separators[1:], keys[1]]
        if bounds != sorted(bounds):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for at in range(
            max(0, bisect_right(bounds, wanted[0]) - 1), min(len(children), bisect_left(bounds, wanted[1]))
        ):
            yield from self._page(children[at], height - 1, (bounds[at], bounds[at + 1]), wanted)

    def _leaf(self, number: int, keys: KeyRange, wanted: KeyRange) -> Iterator[UnusedPages]:
        pages = self._pages
        nodes = pages.leaf(number)
        if not all(keys[0] <= node.key < keys[1] for node in nodes):
            raise layout.damaged(f"the keys of page {number} are not those that lead to it")
        for node in islice((node for node in nodes if isinstance(node.value, bytes)), 1):
            self._check(pages, node)
        for node in nodes:
            if isinstance(node.value, int) and wanted[0] <= node.key < wanted[1] and not self._is_named(node.key):
                yield from self._overflow(node, node.value)

    def _overflow(self, node: LmdbLeafNode, first: int) -> Iterator[UnusedPages]:
        if not self._pages.is_hole(first):
            self._check(self._pages, node)
            yield 0, self._pages.run_of(node)

    def _is_named(self, key: bytes) -> bool:
        following = self._following(key)
        return following is not None and following[0] <= key

    def _following(self, key: bytes) -> KeyRange | None:
        """Return the first named range that ends after a key."""
        at = bisect_right(self._named, key, key=itemgetter(1))
        return self._named[at] if at < len(self._named) else None


def _check_row(pages: LmdbPageReader, node: LmdbLeafNode) -> None:
    layout.unseal(node.key, pages.value(node, layout.MAX_SMALL_ROW))


def _punch_runs(pages: LmdbPageReader, found: Iterable[UnusedPages]) -> None:
    """Make holes of pages, the lowest in their trees first. Raises OSError."""
    by_height: defaultdict[int, set[PageRange]] = defaultdict(set)
    for height, run in found:
        by_height[height].add(run)
    if by_height:
        with pages.open_for_writing() as file:
            for height in sorted(by_height):
                for first, count in joined(sorted(by_height[height])):
                    _system.punch_hole(file.fileno(), first * pages.page_bytes, count * pages.page_bytes)

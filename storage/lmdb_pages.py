"""Reads an LMDB file that no longer changes, page by page and without mmap. Any thread may use it.

The store reads segments and older formats this way. Unlike LMDB, this reader needs no address space, says where
pages and values are, and survives any content: what does not fit LMDB 0.9's format for 64 bits (mdb.c: MDB_meta,
MDB_db, MDB_page, MDB_node) is a DamagedStoreError. It reads only key spaces without duplicates and with keys in byte
order. The caller must check each row's CRC.

A key space is one of LMDB's named databases, a B-tree. A node is an entry of a page. A value that is too large for its
leaf is on adjacent overflow pages. Of the two meta pages at the file's start, the one of the later commit counts.
"""

import errno
import os
import struct
import weakref
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import BinaryIO, NamedTuple

from penstock.storage.errors import DamagedStoreError
from penstock.storage.layout import damaged

# Magic and version; page size; the tree of free pages and the tree of key spaces; last page, number of the commit.
_META = struct.Struct("=16xII16xI44x48xQQ")
_TREES_AT = (40, 88)  # where those two trees are described in a meta page
_TREE = struct.Struct("=6xHQQQQQ")
_FLAGS, _USUAL_FLAGS = struct.Struct("=4xH"), (8, 0)  # of those two trees; only the first has numbers as keys
_PAGE = struct.Struct("=Q2xHHH")  # number, flags, end of the nodes' positions, start of the nodes
_NODE = struct.Struct("=IHH")  # size of the value, flags, size of the key. In a branch, the first two are the child
_NUMBER = struct.Struct("=Q")
_LMDB = (0xBEEFC0DE, 1)  # magic and version
_PAGE_SIZES = frozenset(1 << bits for bits in range(9, 17))
_BRANCH, _LEAF = 1, 2
_BIG_DATA = 1  # a node's flag: its value is on overflow pages
_META_PAGES = 2
_MAX_DEPTH = 32
CACHED_BRANCHES = 256

type PageRange = tuple[int, int]
"""A run of adjacent pages: the number of the first page, and the count."""


class ZeroedPageError(DamagedStoreError):
    """A page has only zeros, as after its space was given back."""


class LmdbTree(NamedTuple):
    """A key space. Its leaves are at height 1."""

    height: int = 0
    branch_pages: int = 0
    leaf_pages: int = 0
    overflow_pages: int = 0
    entries: int = 0
    root: int = 0

    @property
    def pages(self) -> int:
        """The number of all pages of the tree."""
        return self.branch_pages + self.leaf_pages + self.overflow_pages


class LmdbLeafNode(NamedTuple):
    """A row in a leaf."""

    key: bytes
    size: int  # the size of the value
    value: bytes | int  # or the first of its overflow pages


class LmdbBranchPage(NamedTuple):
    """A page above the leaves. Child n has the keys from `keys[n]` to below `keys[n + 1]`. `keys[0]` is empty."""

    keys: list[bytes]
    children: list[int]


class LmdbPageReader:
    """An open LMDB file, as of its last commit. It is closed when its last reference is dropped."""

    def __init__(self, path: Path, descriptor: int | None = None) -> None:
        """Open the file. Raises OSError, DamagedStoreError. With a `descriptor`, the last pages may be missing."""
        self.path = path
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC) if descriptor is None else descriptor
        if descriptor is None:
            weakref.finalize(self, os.close, self._descriptor)
        self._branches: dict[int, LmdbBranchPage] = {}
        first_meta = self._meta(0)
        second_meta = self._meta(_META.unpack(first_meta)[2])  # it begins at the page size
        meta = second_meta if _META.unpack(second_meta)[-1] > _META.unpack(first_meta)[-1] else first_meta
        _, _, page_bytes, last_page, commit = _META.unpack(meta)
        self.commit: int = commit
        self.page_bytes: int = page_bytes
        self.length: int = (last_page + 1) * page_bytes
        """The length of the file up to its last page."""
        if descriptor is None and (file_bytes := os.fstat(self._descriptor).st_size) < self.length:
            raise damaged(f"{path} was cut short: it has {file_bytes} of {self.length} bytes")
        self._free, self.main = (self._tree(meta[at : at + _TREE.size]) for at in _TREES_AT)
        self._flags = tuple(_FLAGS.unpack_from(meta, at)[0] & 0xFF for at in _TREES_AT)

    @cached_property
    def trees(self) -> dict[bytes, LmdbTree]:
        """The key spaces, by name."""
        return {node.key: self._tree(self.value(node)) for node in self.nodes(self.main) if _is_tree(node)}

    def _meta(self, position: int) -> bytes:
        meta = self._read(position, _META.size)
        magic, version, page_bytes, _, _ = _META.unpack(meta)
        if (magic, version) != _LMDB or page_bytes not in _PAGE_SIZES or position not in (0, page_bytes):
            raise damaged(f"{self.path} is not an LMDB file: it begins differently")
        return meta

    def _tree(self, packed: bytes) -> LmdbTree:
        tree = LmdbTree._make(_TREE.unpack(packed))
        if tree.height > _MAX_DEPTH or bool(tree.height) != bool(tree.entries):
            raise damaged(f"{self.path} has a tree of height {tree.height} with {tree.entries} rows")
        return tree

    def open_for_writing(self) -> BinaryIO:
        """Open the same file once more. Raises OSError, also if another file has its name by now."""
        file = self.path.open("r+b")
        if not os.path.sameopenfile(file.fileno(), self._descriptor):
            file.close()
            raise OSError(errno.ESTALE, "the file was replaced", str(self.path))
        return file

    # ---- rows

    def nodes(self, tree: LmdbTree, first: bytes = b"") -> Iterator[LmdbLeafNode]:
        """Yield the rows from a key on. No page is read before its rows are asked for."""
        for leaf in self.leaves(tree, first):
            yield from (node for node in leaf if node.key >= first) if leaf[0].key < first else leaf

    def leaves(self, tree: LmdbTree, first: bytes = b"") -> Iterator[list[LmdbLeafNode]]:
        """Yield the leaves, starting with the one that would hold a key."""
        return self._leaves(tree.root, tree.height, first) if tree.height else iter(())

    def _leaves(self, number: int, height: int, first: bytes) -> Iterator[list[LmdbLeafNode]]:
        if height == 1:
            yield self.leaf(number)
            return
        keys, children = self._cached_branch(number)
        for child in children[bisect_right(keys, first) - 1 :]:
            yield from self._leaves(child, height - 1, first)

    def floor(self, tree: LmdbTree, key: bytes) -> LmdbLeafNode | None:
        """Return the last row whose key is not above this one."""
        return self._floor(tree.root, tree.height, key) if tree.height else None

    def _floor(self, number: int, height: int, key: bytes) -> LmdbLeafNode | None:
        if height == 1:
            return next((node for node in reversed(self.leaf(number)) if node.key <= key), None)
        keys, children = self._cached_branch(number)
        at = bisect_right(keys, key) - 1
        found = self._floor(children[at], height - 1, key)
        if found is None and at:  # the first row of the child was deleted after the branch had got its key
            found = self._floor(children[at - 1], height - 1, key)
            if found is None:
                raise self._bad(number)
        return found

    def value(self, node: LmdbLeafNode, limit: int | None = None) -> bytes:
        """Return a row's value, or its first `limit` bytes, with at most one read."""
        if isinstance(node.value, bytes):
            return node.value[:limit]
        size = node.size if limit is None else min(limit, node.size)
        first, _ = self.run_of(node)
        return self._read(first * self.page_bytes + _PAGE.size, size)

    def run_of(self, node: LmdbLeafNode) -> PageRange:
        """Return the overflow pages of a row. It may have none."""
        if isinstance(node.value, bytes):
            return 0, 0
        run = node.value, (_PAGE.size + node.size - 1) // self.page_bytes + 1
        self._check_run(*run)
        return run

    def is_hole(self, number: int) -> bool:
        """Whether a page's header reads as zeros, because a hole was punched there."""
        self._check_run(number, 1)
        return not any(self._read(number * self.page_bytes, _PAGE.size))

    # ---- pages

    def leaf(self, number: int) -> list[LmdbLeafNode]:
        """Return the rows of a leaf. It has at least one."""
        page, positions = self._page(number, _LEAF)
        nodes, unpack, new = [], _NODE.unpack_from, tuple.__new__
        for position in positions:
            size, flags, key_bytes = unpack(page, position)
            at = position + _NODE.size + key_bytes
            end = at + (_NUMBER.size if flags == _BIG_DATA else size)
            if end > len(page):
                raise self._bad(number)
            value = _NUMBER.unpack_from(page, at)[0] if flags == _BIG_DATA else page[at:end]
            nodes.append(new(LmdbLeafNode, (page[at - key_bytes : at], size, value)))
        return nodes

    def branch(self, number: int) -> LmdbBranchPage:
        """Return a page above the leaves."""
        page = self._unordered_branch(number)
        if page.keys != sorted(set(page.keys)):
            raise self._bad(number)
        return page

    def _unordered_branch(self, number: int) -> LmdbBranchPage:
        page, positions = self._page(number, _BRANCH)
        keys, children = [], []
        for position in positions:
            low, high, key_bytes = _NODE.unpack_from(page, position)
            keys.append(page[position + _NODE.size : position + _NODE.size + key_bytes])
            children.append(high << 32 | low)
        keys[0] = b""
        return LmdbBranchPage(keys, children)

    def _cached_branch(self, number: int) -> LmdbBranchPage:
        page = self._branches.get(number)
        if page is None:
            if len(self._branches) >= CACHED_BRANCHES:
                self._branches = {}
            page = self._branches[number] = self.branch(number)
        return page

    def _page(self, number: int, kind: int) -> tuple[bytes, list[int]]:
        """Return a page of a tree, and where its nodes are."""
        self._check_run(number, 1)
        page = self._read(number * self.page_bytes, self.page_bytes)
        stored_number, flags, lower, upper = _PAGE.unpack_from(page)
        if not any(page):
            bad = self._bad(number)
            zeroed = ZeroedPageError(*bad.args)
            zeroed.what = bad.what
            raise zeroed
        if (stored_number, flags) != (number, kind) or lower % 2 or not _PAGE.size < lower <= upper <= len(page):
            raise self._bad(number)
        positions = memoryview(page)[_PAGE.size : lower].cast("H").tolist()
        if min(positions) < upper or max(positions) + _NODE.size > len(page):
            raise self._bad(number)
        return page, positions

    def check_end(self) -> None:
        """Read the pages that LMDB relies on to add a last row. It would spread their damage, or abort the process."""
        if self._flags != _USUAL_FLAGS:
            raise damaged(f"{self.path} has key spaces of another kind")
        self.floor(self.main, b"\xff" * 512)  # above every key, so this walks to the last leaf
        # LMDB copies the pages that it changes to free ones, and asserts that all of these differ.
        numbers = [number for listed in self._free_lists() for number in listed]
        numbers += [*self._last_pages(self.main), *self._all_pages(self._free.root, self._free.height)]
        if len(set(numbers)) < len(numbers):
            raise damaged(f"{self.path} lists a page as free twice, or one that is in use")

    def _last_pages(self, tree: LmdbTree) -> Iterator[int]:
        """Yield the pages from a tree's root to its last leaf."""
        number = tree.root
        for height in range(tree.height, 0, -1):
            yield number
            if height > 1:
                number = self._cached_branch(number).children[-1]

    def _all_pages(self, number: int, height: int) -> Iterator[int]:
        """Yield the branches and leaves from this page of the free-page tree down."""
        if height:
            yield number
        for child in self._unordered_branch(number).children if height > 1 else ():
            yield from self._all_pages(child, height - 1)

    def free_runs(self) -> Iterator[PageRange]:
        """Yield the pages that belong to no tree. The list has no CRC, so all of it is checked before the first."""
        count = sum(len(listed) for listed in self._free_lists())
        used = _META_PAGES + sum(tree.pages for tree in (self._free, self.main, *self.trees.values()))
        if (used + count) * self.page_bytes != self.length:
            raise damaged(f"{self.path} has {used} pages in use and {count} free ones in {self.length} bytes")
        for listed in self._free_lists():
            yield from joined((number, 1) for number in reversed(listed))

    def _free_lists(self) -> Iterator[memoryview]:
        """Read the lists of free pages. Each row has a count, and then that many page numbers, in falling order."""
        for node in self._free_rows(self._free.root, self._free.height):
            value = self.value(node)
            if not value or len(value) % _NUMBER.size:
                raise damaged(f"a list of free pages of {self.path} has {len(value)} bytes")
            numbers = memoryview(value).cast("Q")
            listed = numbers[1 : numbers[0] + 1]
            if len(listed) != numbers[0] or any(map(int.__le__, listed, listed[1:], strict=False)):
                raise damaged(f"a list of free pages of {self.path} is not in order")
            if listed:
                self._check_run(listed[-1], listed[0] - listed[-1] + 1)
            yield listed

    def _free_rows(self, number: int, height: int) -> Iterator[LmdbLeafNode]:
        """Yield the rows of the free-page tree. Their keys are native-endian commit numbers, so not in byte order."""
        if height == 1:
            yield from self.leaf(number)
        elif height:
            for child in self._unordered_branch(number).children:
                yield from self._free_rows(child, height - 1)

    def _check_run(self, first: int, count: int) -> None:
        if first < _META_PAGES or (first + count) * self.page_bytes > self.length:
            raise damaged(f"{self.path} has no pages {first} to {first + count - 1}")

    def _read(self, position: int, size: int) -> bytes:
        try:
            content = os.pread(self._descriptor, size, position)
        except (OSError, OverflowError) as error:
            raise damaged(f"{self.path} cannot be read: {error}") from error
        if len(content) != size:
            raise damaged(f"{self.path} was cut short: it ends before byte {position + size}")
        return content

    def _bad(self, number: int) -> DamagedStoreError:
        return damaged(f"page {number} of {self.path} is not what LMDB wrote")


def _is_tree(node: LmdbLeafNode) -> bool:
    return node.size == _TREE.size


def joined(runs: Iterable[PageRange]) -> Iterator[PageRange]:
    """Merge the adjacent ones of these ascending runs."""
    start = end = 0
    for first, count in runs:
        if first != end:
            if end > start:
                yield start, end - start
            start = first
        end = first + count
    if end > start:
        yield start, end - start

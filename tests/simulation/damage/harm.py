"""The ways in which a block is damaged. Each returns what becomes of files: their new content, or None if they go."""

import os
from pathlib import Path
from random import Random
from typing import NamedTuple

from penstock.storage.blocks import INLINE, BlockIndexEntry
from penstock.storage.repair import file_of
from tests.simulation.store.volume import content_of

PAGE = 4096
SEARCHED_BYTES = 2_000
"""Of an inline block, so many lie side by side."""
_unlink = os.unlink
"""The real one, which a mounted volume replaces."""


class Site(NamedTuple):
    """A block, and the store that has it."""

    folder: Path
    rng: Random
    block: BlockIndexEntry
    heads: bytes
    payloads: bytes
    segments: list[int]
    """All that its log has."""

    @property
    def file(self):
        return self.folder / file_of(self.block.segment)


def bit_in_heads(site):
    return _flip_in(site, site.heads, 0)


def bit_in_payloads(site):
    is_inline = site.block.segment == INLINE
    return _flip_in(site, site.heads * is_inline + site.payloads, len(site.heads) * is_inline)


def _flip_in(site, part, start):
    """Free pages may have the part too."""
    content, part = bytearray(content_of(site.file)), part[: start + SEARCHED_BYTES]
    place, bit, at = site.rng.randrange(start, len(part)), 1 << site.rng.randrange(8), -1
    while (at := content.find(part, at + 1)) >= 0:
        content[at + place] ^= bit
    return {site.file: bytes(content)}


def bit_anywhere(site):
    """Most of a small segment is empty, so half of the bits are at the start of a page, with LMDB's own numbers."""
    content, rng = bytearray(content_of(site.file)), site.rng
    starts = [at for at in range(len(content)) if at % PAGE < 160] if rng.random() < 0.5 else []
    if places := [at for at in starts or range(len(content)) if any(content[at & ~3 : (at | 3) + 1])]:
        content[rng.choice(places)] ^= 1 << rng.randrange(8)
    return {site.file: bytes(content)}


def zeroed_page(site):
    content = content_of(site.file)
    at = site.rng.randrange(0, len(content) + 1, PAGE)
    return {site.file: (content[:at] + bytes(PAGE) + content[at + PAGE :])[: len(content)]}


def missing(site):
    return {site.file: None}


def cut(site):
    content = content_of(site.file)
    return {site.file: content[: site.rng.randrange(0, len(content) + 1, 512)]}


def swapped(site):
    other = site.folder / file_of(site.rng.choice(site.segments))
    return {site.file: content_of(other), other: content_of(site.file)} if other.exists() else {}


OF_BLOCKS = (bit_in_heads, bit_in_payloads)
OF_SEGMENTS = (*OF_BLOCKS, *OF_BLOCKS, bit_anywhere, bit_anywhere, zeroed_page, missing, cut, swapped)


def put(files):
    """Change files behind the back of the volume, durably. Return what undoes that."""
    former = {file: content_of(file) if file.exists() else None for file in files}
    for file, content in files.items():
        if content is None:
            _unlink(file)
            continue
        with file.open("wb" if former[file] is None or len(former[file]) != len(content) else "r+b") as data:
            data.write(content)  # the state store is mapped, and keeps its length
    return former

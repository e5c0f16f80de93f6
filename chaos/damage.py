"""Damages files on disk: flips bits or truncates them, in one file or in the segments of three replicas.

Only bytes that were written are damaged: a store's file is mostly holes and reserved space, where damage does nothing.
A running node's segment is damaged while holding its file lock. All choices come from the given random generator.
"""

import contextlib
import errno
import fcntl
import os
import random
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import BinaryIO

PAGE_BYTES = 4096
FLIPPED_PAGES = (1, 4, 24)
"""How many pages get one flipped bit each. Many are noticed at once; a single one may go unnoticed for long."""
PAGES_MAX = 1 << 18
"""How many pages of a file are considered: the first GiB of what was written."""
CUT_SHARES = (0.2, 0.9)
"""A file is truncated to between these shares of its written size."""
RECORD, KEY = re.compile(rb"(\d+) \.{16}"), b"key-"  # as in history.payload and workload.senders
"""Byte patterns in a segment: a record's value, which begins with its unique number, and the start of a key."""


class Damage(StrEnum):
    """Kinds of damage."""

    BIT_FLIPS = "bit-flips"
    TRUNCATION = "truncation"


@dataclass(frozen=True, slots=True)
class Damaged:
    """The damage done, for the report."""

    path: Path
    detail: str
    count: int
    """The number of flipped bits or removed bytes. It is 0 if nothing was damaged."""


def damage(path: Path, how: Damage, rng: random.Random) -> Damaged:
    """Damage one file, durably. Raises OSError."""
    with path.open("r+b") as file:
        pages = _written_pages(file.fileno())
        result = (_flip if how is Damage.BIT_FLIPS else _cut)(file.fileno(), pages, rng)
        os.fsync(file.fileno())
    return Damaged(path, result[0], result[1])


def damage_replicas(folders: Mapping[int, Path], rng: random.Random) -> str:
    """Damage the segments of three nodes so that each batch keeps an intact copy. Return what was done.

    The first replica may lose anything. On the other two, bits flip only in records that both have. The third spares
    the records of the files that were hit on the second. It also spares all files with keys, because compaction merges
    batches differently on each node.
    """
    first, second, third = folders
    records_by_node = [
        {r for file in _segments(folders[node]) for r in RECORD.findall(file.read())} for node in (second, third)
    ]
    damageable, files_hit = records_by_node[0] & records_by_node[1], dict.fromkeys(folders, 0)
    for node in (second, third):
        for file in _segments(folders[node], rng):
            data = file.read()
            records = {match[1]: match.end(1) - 1 for match in RECORD.finditer(data)}
            if (positions := [records[r] for r in records if r in damageable]) and (node == second or KEY not in data):
                os.pwrite(file.fileno(), bytes([data[at := rng.choice(positions)] ^ 1]), at)  # the checker reads digits
                damageable, files_hit[node] = damageable - records.keys(), files_hit[node] + 1
    for file in _segments(folders[first], rng):
        files_hit[first] += 1
        if harm := rng.choice((_cut, _scramble, None)):
            harm(file.fileno(), _written_pages(file.fileno()), rng)
        else:
            Path(file.name).unlink(missing_ok=True)
    return f"node {first} loses segments or parts of them, and bits flip on the others; files by node: {files_hit}"


def _segments(folder: Path, rng: random.Random | None = None) -> Iterator[BinaryIO]:
    """Yield all segments, or a random half. Each is locked with the node's own file lock, and synced afterwards."""
    paths = sorted(folder.glob("*.mdb"))
    for path in rng.sample(paths, (len(paths) + 1) // 2) if rng else paths:
        with contextlib.suppress(FileNotFoundError), path.open("r+b") as file:  # a running node removes segments
            fcntl.flock(file, fcntl.LOCK_EX)
            if os.fstat(file.fileno()).st_size:  # else its node is just creating it
                yield file
                os.fsync(file.fileno())


def _written_pages(file: int) -> list[int]:
    """Return the numbers of the pages that are not all zeros."""
    pages: list[int] = []
    size, at = os.fstat(file).st_size, 0
    while at < size and len(pages) < PAGES_MAX:
        try:
            begin = os.lseek(file, at, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # the rest of the file is a hole
                break
            raise
        at = os.lseek(file, begin, os.SEEK_HOLE)
        numbers = range(begin // PAGE_BYTES, -(-at // PAGE_BYTES))
        pages += [
            number for number in numbers[:PAGES_MAX] if os.pread(file, PAGE_BYTES, number * PAGE_BYTES).strip(b"\0")
        ]
    return pages


def _flip(file: int, pages: list[int], rng: random.Random) -> tuple[str, int]:
    chosen = sorted(rng.sample(pages, min(rng.choice(FLIPPED_PAGES), len(pages))))
    for number in chosen:
        page = os.pread(file, PAGE_BYTES, number * PAGE_BYTES)
        at = rng.choice([index for index, byte in enumerate(page) if byte])  # zero bytes may be unused
        os.pwrite(file, bytes([page[at] ^ (1 << rng.randrange(8))]), number * PAGE_BYTES + at)
    return f"{len(chosen)} of {len(pages)} written pages have a flipped bit", len(chosen)


def _scramble(file: int, pages: list[int], rng: random.Random) -> None:
    for number in rng.sample(pages, min(rng.choice(FLIPPED_PAGES), len(pages))):
        os.pwrite(file, rng.randbytes(PAGE_BYTES), number * PAGE_BYTES)


def _cut(file: int, pages: list[int], rng: random.Random) -> tuple[str, int]:
    written = (pages[-1] + 1) * PAGE_BYTES if pages else 0
    size = int(written * rng.uniform(*CUT_SHARES))
    os.ftruncate(file, size)
    return f"cut to {size} of {written} written bytes", written - size

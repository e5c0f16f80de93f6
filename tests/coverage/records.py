"""What each test file has reached: its arcs by module, in a file below build/coverage/records.

An arc is kept as the journal has it, as "FROM TO" (see `probe`). A negative line stands for the entry or exit of the
function that begins there. Lines mean something only in the source that ran, so a record has each module's checksum.
"""

import gzip
import json
import re
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.coverage import ROOT
from tests.coverage.processes import Result

Arcs = dict[str, set[str]]
"""By module."""

EDITED = -1
"""Stands for the checksum of a module that was edited during the run. It fits no source."""
_LINE = re.compile(r"(\S+\.py) (-?\d+ -?\d+)\n")


@dataclass(frozen=True)
class Record:
    """One run of a test file."""

    file: str
    seconds: float
    failed: list[str]
    is_whole: bool
    """False if only some of its tests were selected or have run, or if all were skipped or have failed."""
    arcs: dict[str, str]
    """By module, with commas between them."""
    checksums: dict[str, int]
    used: list[str]
    """The modules of which it ran more than their import does."""


def read_journal(lines: Iterable[str]) -> Arcs:
    """Return the arcs of a journal. A line that is torn, as by a limit on the size of files, is left out."""
    arcs: Arcs = defaultdict(set)
    for found in filter(None, map(_LINE.fullmatch, set(lines))):
        arcs[found[1]].add(found[2])
    return dict(arcs)


def checksum(module: str) -> int | None:
    """Return the checksum of a module's source, or None if it is gone."""
    path = ROOT / module
    return zlib.crc32(path.read_bytes()) if path.is_file() else None


def make(result: Result, arcs: Arcs, on_import: Arcs, *, is_whole: bool) -> Record:
    """Make the record of a run."""
    checksums = {module: number for module in arcs if (number := checksum(module)) is not None}
    edited = {module for module in checksums if (ROOT / module).stat().st_ctime_ns >= result.began_ns}
    checksums |= dict.fromkeys(edited, EDITED)  # also if the edit has been undone
    used = [module for module in checksums if arcs[module] - on_import.get(module, set())]
    joined = {module: ",".join(arcs[module]) for module in checksums}
    return Record(result.file, result.seconds, result.failed, is_whole, joined, checksums, used)


def save(folder: Path, record: Record) -> None:
    """Keep a record. That of a whole file replaces the file's earlier ones, and any other is added to them."""
    home = folder / record.file
    home.mkdir(parents=True, exist_ok=True)
    earlier = list(home.glob("*.json.gz"))
    unfinished = home / "unfinished"
    unfinished.write_bytes(gzip.compress(json.dumps(vars(record)).encode(), compresslevel=3))
    for path in earlier if record.is_whole else ():
        path.unlink()
    unfinished.rename(home / f"{0 if record.is_whole else len(earlier):04}.json.gz")


def load(folder: Path, file: str) -> Iterator[Record]:
    """Yield the records of a test file, the oldest first."""
    for path in sorted((folder / file).glob("*.json.gz")):
        yield Record(**json.loads(gzip.decompress(path.read_bytes())))

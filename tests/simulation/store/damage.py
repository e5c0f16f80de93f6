"""Damage to the files of a closed store. Pages of LMDB stay intact here: tests/storage/test_damage.py breaks those."""

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import lmdb

from penstock.storage.directory import DATA_FILE, JOURNAL_FILE, LOCK_FILE
from penstock.storage.journal import SALT_BYTES, JournalCursor, WriteAheadJournal
from penstock.storage.journal_file import StoreJournalFile
from penstock.storage.journal_records import ACT_IN, RECORD
from penstock.storage.layout import DATABASES


class Site(NamedTuple):
    """What is known of the store."""

    path: Path
    rng: random.Random
    segments: list[Path]  # those that the state store names
    end: JournalCursor  # of the journal
    local: int  # of a log


def flip_in_journal(site: Site) -> None:
    file = site.path / JOURNAL_FILE
    content = bytearray(file.read_bytes())
    places = [at for at in site.rng.sample(range(len(content)), min(len(content), 400)) if content[at]]
    if places:
        content[places[0]] ^= 1 << site.rng.randrange(8)
        file.write_bytes(content)


def flip_in_journal_without_notes(site: Site) -> None:
    (site.path / LOCK_FILE).write_bytes(b"")
    flip_in_journal(site)


def shorten_journal(site: Site) -> None:
    _shorten(site.path / JOURNAL_FILE, site.rng)


def remove_journal(site: Site) -> None:
    (site.path / JOURNAL_FILE).unlink()


def foreign_group(site: Site) -> None:
    """Another store's group lies where the next one belongs, with the numbers that this one would have."""
    file = StoreJournalFile(site.path / JOURNAL_FILE, direct=False)
    journal, record = WriteAheadJournal(file, b"?" * SALT_BYTES, 1 << 20), RECORD.pack(ACT_IN, site.local, 9_999, 0)
    journal.recover(site.end._replace(synced=0), 0)
    journal.append([record], len(record))
    file.close()


def flip_in_state(site: Site) -> None:
    with lmdb.open(str(site.path / DATA_FILE), subdir=False, lock=False, sync=False, max_dbs=len(DATABASES)) as state:
        state.set_mapsize(1 << 30)
        _flip_in_row(state, state.open_db(site.rng.choice(DATABASES).encode()), site.rng)


def flip_in_segment(site: Site) -> None:
    with lmdb.open(str(site.segments[0]), map_size=1 << 30, subdir=False, lock=False, sync=False) as segment:
        _flip_in_row(segment, None, site.rng)


def swap_segments(site: Site) -> None:
    one, other = site.segments[0], site.segments[-1]
    content = one.read_bytes()
    one.write_bytes(other.read_bytes())
    other.write_bytes(content)


def shorten_segment(site: Site) -> None:
    os.truncate(site.segments[0], site.rng.choice((0, 4096, 8192)))


def remove_segment(site: Site) -> None:
    site.segments[0].unlink()


def _shorten(file: Path, rng: random.Random) -> None:
    os.truncate(file, rng.randrange(max(1, file.stat().st_size)))


def _flip_in_row(environment: lmdb.Environment, database: object, rng: random.Random) -> None:
    with environment.begin(write=True, db=database) as txn:
        rows = [row for row in txn.cursor() if row[1]]
        if rows:
            key, row = rng.choice(rows)
            flipped = bytearray(row)
            flipped[rng.randrange(len(row))] ^= 1 << rng.randrange(8)
            txn.put(key, bytes(flipped))


Damage = Callable[[Site], None]
ANYWHERE: tuple[Damage, ...] = (
    *(flip_in_journal, flip_in_journal_without_notes) * 2,
    shorten_journal,
    remove_journal,
    foreign_group,
    flip_in_state,
)
OF_SEGMENTS: tuple[Damage, ...] = (flip_in_segment, swap_segments, shorten_segment, remove_segment)
FOUND_AT_START: tuple[Damage, ...] = (remove_journal, shorten_segment, remove_segment)

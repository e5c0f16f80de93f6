"""The ring of the journal, on a real file: wrapping, growth, and what a recovery takes and leaves."""

import errno
import fcntl
import os
import random
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from penstock import _system
from penstock.storage import CommitFailedError, DamagedStoreError
from penstock.storage.journal import ALIGN, GROWTH_BYTES, JournalCursor, WriteAheadJournal, size_of
from penstock.storage.journal_file import BUFFER_BYTES, StoreJournalFile

SALT = b"s" * 16
PAGES = 16


class Ring:
    """A journal, and what the state store knows of it."""

    def __init__(self, path: Path, *, direct: bool) -> None:
        path.touch()
        self.path = path
        self.file = StoreJournalFile(path, direct=direct)
        self.cursor = JournalCursor()
        self.recover()

    def recover(self, noted: int = 0, *, pages: int = PAGES, salt: bytes = SALT) -> dict[int, bytes]:
        self.journal = WriteAheadJournal(self.file, salt, pages * ALIGN)
        return {number: bytes(body) for number, body in self.journal.recover(self.cursor, noted)}

    def append(self, body: bytes, *, sync: bool = True) -> int:
        assert self.journal.reserve(len(body))
        number = self.journal.append([body[:3], body[3:]], len(body))
        if sync:
            self.journal.sync()
        return number

    def release(self, needed: int) -> None:
        self.cursor = self.journal.cursor(needed)
        self.journal.release(self.cursor)

    def overwrite(self, position: int, content: bytes) -> None:
        with self.path.open("r+b") as file:
            file.seek(position)
            file.write(content)


@pytest.fixture(params=[True, False], ids=["direct", "cached"])
def ring(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Ring]:
    ring = Ring(tmp_path / "journal", direct=request.param)
    yield ring
    ring.file.close()


def test_exactly_the_needed_groups_come_back_in_every_round(ring: Ring) -> None:
    """Groups of earlier rounds lie all around them."""
    chance, needed, written = random.Random(1), dict[int, bytes](), 0
    for _ in range(150):
        body = chance.randbytes(chance.choice((1, ALIGN - 48, ALIGN - 47, 3 * ALIGN, 9 * ALIGN)))
        while not ring.journal.reserve(len(body)):
            oldest = min(needed)
            del needed[oldest]
            ring.release(oldest + 1)
        needed[ring.append(body, sync=False)] = body
        written += size_of(len(body))
        assert ring.journal.used == sum(size_of(len(each)) for each in needed.values())
        if chance.random() < 0.3:
            assert ring.recover() == needed
    assert written > 10 * PAGES * ALIGN == 10 * ring.path.stat().st_size


def test_a_full_ring_takes_a_group_when_one_is_released(ring: Ring) -> None:
    for _ in range(PAGES):
        ring.append(b"body")
    assert not ring.journal.reserve(1)
    ring.release(2)
    assert not ring.journal.reserve(ALIGN)
    ring.append(b"wrapped")
    assert not ring.journal.reserve(1)
    assert list(ring.recover()) == list(range(2, PAGES + 2))
    ring.release(PAGES + 2)
    assert ring.journal.reserve((PAGES - 1) * ALIGN)
    assert not ring.journal.reserve(PAGES * ALIGN)


def test_the_file_grows_ahead_of_its_groups_and_never_shrinks(ring: Ring) -> None:
    ring.recover(pages=1024)
    ring.append(b"small")
    assert ring.path.stat().st_size == ALIGN + GROWTH_BYTES[0]
    large = random.Random(1).randbytes(BUFFER_BYTES + 5)
    ring.append(large)
    assert ring.recover(pages=PAGES) == {1: b"small", 2: large}
    assert ring.journal.capacity == ring.path.stat().st_size


def test_on_a_full_file_system_it_wraps_within_what_it_has(ring: Ring, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    ring.recover(pages=1024)
    ring.append(b"first")
    length = ring.path.stat().st_size
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", full, raising=False)
        while ring.journal.reserve(1):
            ring.append(b"more")
        ring.release(ring.journal.last)
        last = ring.append(b"wrapped")
    assert ring.path.stat().st_size == length == (last - 1) * ALIGN
    assert ring.recover(pages=1024) == {last - 1: b"more", last: b"wrapped"}
    ring.release(last)
    ring.append(bytes(length))
    assert list(ring.recover()) == [last, last + 1]


@pytest.mark.parametrize("page", [1, 2, 3])
def test_a_torn_last_group_is_cut_and_its_place_is_used(ring: Ring, page: int) -> None:
    ring.append(b"kept")
    ring.append(b"t" * 3 * (ALIGN - 100), sync=False)
    ring.overwrite(page * ALIGN, bytes(512))
    assert ring.recover(noted=1) == {1: b"kept"}
    ring.append(b"next")
    assert ring.recover(noted=2) == {1: b"kept", 2: b"next"}


@pytest.mark.parametrize("witness", ["a later group", "the state store", "the note"])
def test_a_group_that_is_known_to_be_synced_must_be_there(ring: Ring, witness: str) -> None:
    ring.append(b"first")
    ring.append(b"second")
    if witness == "a later group":
        ring.append(b"third", sync=False)
    elif witness == "the state store":
        ring.release(1)
    whole = ring.path.read_bytes()
    for at in range(ALIGN, ALIGN + 48 + len(b"second")):
        ring.overwrite(at, bytes([whole[at] ^ 0x40]))
        damaged = ring.path.read_bytes()
        with pytest.raises(DamagedStoreError, match="after number 1 is missing"):
            ring.recover(noted=2 * (witness == "the note"))
        assert ring.path.read_bytes() == damaged
        ring.overwrite(at, whole[at : at + 1])


def test_groups_behind_one_that_was_lost_before_its_sync_never_come_back(ring: Ring) -> None:
    """Not even when another group has taken the place and the number of the lost one."""
    ring.append(b"kept")
    ring.append(b"lost", sync=False)
    ring.append(b"behind it", sync=False)
    ring.overwrite(ALIGN, bytes(ALIGN))
    assert ring.recover() == {1: b"kept"}
    ring.append(b"new")
    assert ring.recover() == {1: b"kept", 2: b"new"}


def test_a_number_that_the_state_store_knows_is_not_given_again(ring: Ring) -> None:
    """A log's row says that it includes that group, so a replay would skip the new one."""
    ring.append(b"kept")
    ring.append(b"lost", sync=False)
    ring.release(1)
    ring.overwrite(ALIGN, bytes(ALIGN))
    assert ring.recover() == {1: b"kept"}
    ring.append(b"new")
    assert ring.recover() == {1: b"kept", 3: b"new"}


def test_the_groups_of_another_store_are_none(ring: Ring) -> None:
    ring.append(b"theirs")
    assert ring.recover(salt=b"o" * 16) == {}


@pytest.mark.parametrize("whose", ["another store's", "an earlier one"])
def test_a_body_that_imitates_groups_is_not_replayed(ring: Ring, tmp_path: Path, whose: str) -> None:
    """After the ring has wrapped, the next group is looked for in the middle of that body."""
    other = Ring(tmp_path / "other", direct=False)
    other.recover(salt=b"o" * 16)
    for _ in range(PAGES):
        other.append(b"imitation", sync=False)
    other.file.close()
    ring.append(b"first")
    pages = other.path.read_bytes()[2 * ALIGN :] if whose == "another store's" else ring.path.read_bytes()[:ALIGN] * 14
    ring.append(bytes(ALIGN - 48) + pages)
    assert ring.path.read_bytes()[2 * ALIGN :] == pages
    ring.release(3)
    for number in range(3, PAGES):
        ring.append(b"real")
        assert ring.recover() == dict.fromkeys(range(3, number + 1), b"real")


def test_erasing_spares_a_group_that_is_needed(ring: Ring) -> None:
    number = ring.append(b"needed")
    ring.journal.erase()
    assert ring.recover() == {number: b"needed"}


def test_a_full_ring_overwrites_nothing(ring: Ring) -> None:
    needed = {ring.append(b"body"): b"body" for _ in range(PAGES)}
    with pytest.raises(OverflowError):
        ring.journal.append([b"more"], 4)
    assert ring.recover() == needed


@pytest.mark.skipif(not _system.direct_flag(), reason="needs Linux")
@pytest.mark.parametrize("call", ["open", "pwrite"])
def test_it_goes_through_the_cache_where_direct_writes_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """Some file systems refuse the flag, and a device with large blocks refuses the writes."""
    real = getattr(os, call)

    def refusing(file: int | Path, *arguments: int) -> int:
        flags = arguments[0] if call == "open" else fcntl.fcntl(file, fcntl.F_GETFL)
        if flags & _system.direct_flag():
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        return real(file, *arguments)

    monkeypatch.setattr(os, call, refusing)
    ring = Ring(tmp_path / "journal", direct=True)
    written = {ring.append(body): body for body in (b"first", b"second" * ALIGN)}
    assert ring.recover() == written
    ring.file.close()


def test_a_disk_that_fails_to_extend_the_file_is_not_taken_for_full(
    ring: Ring, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_system, "allocate", mock.Mock(side_effect=OSError(errno.EIO, os.strerror(errno.EIO))))
    with pytest.raises(CommitFailedError):
        ring.journal.reserve(1)

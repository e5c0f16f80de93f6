"""Segments on a real disk: after crashes, beside other processes, and without file descriptors."""

import contextlib
import fcntl
import gc
import os
import resource
from array import array
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.storage import Committer, DamagedStoreError, StorageError, Store, Truncate, segment_files
from penstock.storage.blocks import INLINE, BlockIndexEntry, EncodedBlock
from penstock.storage.errors import SegmentGoneError
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.segment_files import SegmentFiles
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, done, error_of, formatted, new_log, new_store, options, settle
from tests.storage.test_damage import LAST_PAGE_AT
from tests.systems.pages import PAGE

LARGE = b"v" * 100_000
"""Enough for a segment."""


def block(number: int, size: int = 10_000) -> EncodedBlock:
    heads, payloads = b"heads %d" % number, bytes([number]) * size
    return EncodedBlock(
        BlockIndexEntry(0, 0, number=number, heads_bytes=len(heads), payload_bytes=size), heads, payloads
    )


@pytest.mark.parametrize("where", ["flags of the free pages", "height", "number of the last leaf", "last pointer"])
def test_nothing_is_added_to_a_segment_whose_end_is_damaged(tmp_path: Path, where: str) -> None:
    segments, length = SegmentFiles(tmp_path), 0
    for number in range(12):
        length = segments.append(2, length, [block(number, PAGE // 3)])
    pages, content = LmdbPageReader(segments.file(2)), bytearray(segments.file(2).read_bytes())
    meta, root = pages.commit % 2 * PAGE, pages.branch(pages.main.root)
    at = {
        "flags of the free pages": meta + 44,
        "height": meta + 94,
        "number of the last leaf": root.children[-1] * PAGE,
        "last pointer": pages.main.root * PAGE + 16 + 2 * (len(root.children) - 1),
    }[where]
    content[at] ^= 4
    segments.file(2).write_bytes(content)
    with pytest.raises(DamagedStoreError):
        segments.append(2, length, [block(12)])
    assert segments.file(2).read_bytes() == content


@pytest.mark.parametrize("which", ["root", "last leaf", "list of free pages"])
def test_nothing_is_added_to_a_segment_that_lists_a_page_of_its_end_as_free(tmp_path: Path, which: str) -> None:
    """LMDB would abort the process."""
    segments, length = SegmentFiles(tmp_path), 0
    for number in range(12):
        length = segments.append(2, length, [block(number, PAGE // 3)])
    pages, content = LmdbPageReader(segments.file(2)), bytearray(segments.file(2).read_bytes())
    root, free = pages.main.root, pages._free.root
    used = {"root": root, "last leaf": pages.branch(root).children[-1], "list of free pages": free}[which]
    listed = pages.leaf(free)[0].value
    count, *numbers = array("Q", listed)
    at = content.index(listed, free * PAGE)
    content[at : at + len(listed)] = array("Q", [count, *sorted([used, *numbers[1:]], reverse=True)]).tobytes()
    segments.file(2).write_bytes(content)
    with pytest.raises(DamagedStoreError, match="in use"):
        segments.append(2, length, [block(12)])
    assert segments.file(2).read_bytes() == content


def test_only_names_that_the_store_writes_count_as_segments(tmp_path: Path) -> None:
    files = SegmentFiles(tmp_path)
    for path in (files.file(7), files.file(10**12), tmp_path / "0000000000008.mdb", tmp_path / "000000000009.mdb.bak"):
        path.touch()
    assert files.lengths().keys() == {7, 10**12}


def test_blocks_are_read_by_number_and_no_file_stays_open(tmp_path: Path) -> None:
    segments, length = SegmentFiles(tmp_path), 0
    written = [block(number, size) for number, size in enumerate((0, 1, PAGE, 3_000_000, 5))]
    for each in written:
        length = segments.append(2, length, [each])
    assert segments.lengths() == {2: length}
    for number, (_, heads, payloads) in enumerate(written):
        assert segments.read(2, length, number, payloads=True) == (heads, payloads)
        assert segments.read(2, length, number, payloads=False) == (heads, b"")
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()
    assert not [link for link in Path("/proc/self/fd").iterdir() if link.resolve().parent == tmp_path]
    with pytest.raises(DamagedStoreError, match="lacks its block 5"):
        segments.read(2, length, 5, payloads=False)
    with pytest.raises(DamagedStoreError, match="did not write"):
        segments.append(2, length, [block(4)])
    segments.remove(2)
    with pytest.raises(SegmentGoneError):
        segments.read(2, length, 0, payloads=False)
    with pytest.raises(SegmentGoneError):
        segments.append(2, length, [block(5)])
    assert list(tmp_path.iterdir()) == []


def test_an_append_that_a_crash_interrupts_harms_no_earlier_block(tmp_path: Path) -> None:
    """LMDB writes its pages in any order, also into free ones in the middle, then syncs, then writes a meta page."""
    segments, length = SegmentFiles(tmp_path), 0
    for number in range(6):
        length = segments.append(2, length, [block(number)])
    file = segments.file(2)
    before = file.read_bytes()
    segments.append(2, length, [block(6)])
    after = file.read_bytes()
    reused = [at for at in range(2 * PAGE, length, PAGE) if before[at : at + PAGE] != after[at : at + PAGE]]
    assert reused
    torn = [before[:at] + b"\xff" * PAGE + before[at + PAGE :] for at in reused]
    for content in (*torn, before[: 2 * PAGE] + after[2 * PAGE : -100], after):
        file.write_bytes(content)
        for number in range(6):
            assert segments.read(2, length, number, payloads=True) == block(number)[1:]


def test_a_segment_that_another_process_reads_is_not_appended_to(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path, ballast_bytes=0)) as store:
        log, segments = new_log(store), store.environment.segments
        append(store, log, batch(0, value=LARGE))
        settle(store)
        with segments.file(2).open("rb") as reader:
            fcntl.flock(reader, fcntl.LOCK_SH)
            before = reader.read()
            append(store, log, batch(1, value=LARGE))
            settle(store)
            assert (log.local + 1, INLINE) in store.segments.rows
            assert log.read(0, 2, 2**20) == [batch(0, value=LARGE), batch(1, value=LARGE)]
        Committer(store).update_room()
        settle(store)
        assert (segments.file(2).read_bytes(), sorted(segments.lengths())) == (before, [2, 3])
        check_integrity(store)


@contextlib.contextmanager
def descriptors_left(count: int) -> Iterator[None]:
    gc.collect()  # what earlier tests have left would free a descriptor later
    limits, taken = resource.getrlimit(resource.RLIMIT_NOFILE), []
    highest = max(int(entry.name) for entry in Path("/proc/self/fd").iterdir())
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 20, limits[1]))
    try:
        with contextlib.suppress(OSError):
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(count):
            os.close(taken.pop())
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for descriptor in taken:
            os.close(descriptor)


@pytest.mark.parametrize("left", range(3))
def test_a_lack_of_descriptors_is_neither_damage_nor_a_loss(tmp_path: Path, left: int) -> None:
    """The journal, the state store and its ballast grow meanwhile, and checkpoints cannot write their segments."""
    sent = [batch(at, value=LARGE) for at in range(12)]
    with contextlib.closing(new_store(tmp_path, ballast_bytes=2**16, journal_bytes=2**19)) as store:
        log, committer, told = new_log(store), Committer(store), list[DamagedStoreError]()
        store.on_damage(told.append)
        append(store, log, *sent[:2])
        settle(store)
        with descriptors_left(left):
            for each in sent[2:]:
                append(store, log, each)
                committer.update_room()
                committer.sweep()
            if not left:
                with pytest.raises(StorageError, match="Too many open files") as raised:
                    log.read(0, 1, 1)
                assert type(raised.value) is StorageError
                assert error_of(store, Truncate(log, 0, 1)) is not None
        assert (log.read(0, 12, 2**30), told) == (sent, [])
        committer.update_room()
        settle(store)
        assert (log.local + 1, INLINE) not in store.segments.rows
        assert store.environment.segments.lengths() == store.segments.files()
        done(store, Truncate(log, 0, 11))
    with contextlib.closing(Store.open(tmp_path, options(ballast_bytes=0))) as store:
        assert store.logs()[0].read(0, 11, 2**30) == sent[:11]


def test_a_start_without_enough_descriptors_is_no_damage(tmp_path: Path) -> None:
    formatted(tmp_path)
    refusals = []
    for left in range(12):
        try:
            with descriptors_left(left):
                Store.open(tmp_path, options(ballast_bytes=0)).close()
        except (StorageError, OSError) as error:
            refusals.append(str(error))
    assert 0 < len(refusals) < 12
    assert [text for text in refusals if "damaged" in text or "Too many open files" not in text] == []


@pytest.mark.parametrize("how", ["may not be written", "claims a huge size", "loses what is added"])
def test_batches_go_elsewhere_if_their_segment_cannot_take_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    sent = [batch(at, value=LARGE) for at in range(2)]
    with contextlib.closing(new_store(tmp_path, ballast_bytes=0)) as store:
        log, segments = new_log(store), store.environment.segments
        append(store, log, sent[0])
        settle(store)
        append(store, log, sent[1])
        file, content, real_open = segments.file(2), bytearray(segments.file(2).read_bytes()), os.open

        def denied(path: Path, *arguments: int) -> int:
            if path == file:
                raise PermissionError
            return real_open(path, *arguments)

        def as_before(_: object) -> int:
            file.write_bytes(content)
            return 0

        with monkeypatch.context() as patch:
            if how == "may not be written":
                patch.setattr(os, "open", denied)
            elif how == "claims a huge size":
                content[LmdbPageReader(file).commit % 2 * PAGE + LAST_PAGE_AT + 2] ^= 1
                file.write_bytes(content)
            else:
                patch.setattr(segment_files, "_needed", as_before)  # it is called after the commit
            store.checkpoints.empty_journal()
        assert [error.segment for error in store.environment.early_damage] == [2]
        assert log.read(0, 2, 2**20) == sent
        assert log.look(lambda snapshot: [each.segment for each in snapshot.batches.blocks(0, 2)]) == [2, INLINE]

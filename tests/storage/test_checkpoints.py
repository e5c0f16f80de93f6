"""Checkpoints and deleting make way for appends, and leave in the page cache only what may be read."""

import contextlib
import ctypes
import errno
import mmap
import os
from collections.abc import Iterator
from concurrent.futures import Executor, Future
from itertools import count
from pathlib import Path
from unittest import mock

import pytest

from penstock.storage import Append, Committer, DropLog, MoveStart, Store, block_index, checkpoints, pacing, store_state
from penstock.storage.disk_space import DiskSpaceState
from penstock.storage.state_transaction import StateStoreTransaction
from tests.storage.support import append, batch, done, new_log, new_store, settle, use_small_limits

pytestmark = pytest.mark.long

KIB = 1024
VALUE = b"v" * 16 * KIB


class AtOnce(Executor):
    def submit(self, work, /):
        future = Future()
        future.set_result(work())
        return future


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with contextlib.closing(new_store(tmp_path, ballast_bytes=0, journal_bytes=8192 * KIB)) as opened:
        yield opened


def moved_after_each_commit(store: Store, partitions: int, rounds: int, trim_at: int = -1) -> list[int]:
    """Write to all partitions in turn. Return how many memtables were moved between each two commits."""
    committer, logs, moved = Committer(store), [new_log(store, 1, at) for at in range(partitions)], []
    committer.use_threads(AtOnce())
    for offset in range(rounds):
        if offset == trim_at:
            committer.commit([MoveStart(log, 0, 1) for log in logs])
        for log in logs:
            committer.commit([Append(log, 0, (batch(offset, value=VALUE),))])
            before = len(store.memtables)
            while committer.sweep():
                pass
            moved.append(before - len(store.memtables))
            assert store.journal.used < 0.76 * store.journal.capacity
    assert all(len(log.read(1, rounds, 2**30)) == rounds - 1 for log in logs)
    return moved


def test_logs_that_become_large_together_are_moved_apart(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_state, "LARGE_BYTES", 256 * KIB)
    monkeypatch.setattr(pacing, "LEAST_BYTES", 1)
    moved = moved_after_each_commit(store, 8, 40)
    assert sum(moved) >= 12
    assert max(sum(moved[at : at + 8]) for at in range(len(moved))) == 1


def test_a_half_full_journal_is_emptied_in_portions(store: Store) -> None:
    moved = moved_after_each_commit(store, 100, 6)
    assert sum(moved) >= 100
    assert max(moved) <= 35


def test_logs_that_are_trimmed_together_are_moved_apart(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "LEAST_BYTES", 1)
    monkeypatch.setattr(store.environment, "now_ms", lambda: 10**12)
    moved = moved_after_each_commit(store, 8, 18, trim_at=8)
    assert (sum(moved), max(moved)) == (8, 1)


def test_the_pace_keeps_up_with_memtables_that_are_just_worth_a_segment(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pacing, "LEAST_BYTES", 1)
    assert max(moved_after_each_commit(store, 50, 8)) <= 2


def test_dropped_logs_give_up_their_segments_before_their_index(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.storage.commit.SWEEP_ROWS", 8)
    monkeypatch.setattr("penstock.storage.blocks.BLOCK_BYTES", 1)
    logs = [new_log(store, 1, partition) for partition in range(4)]
    for log in logs:
        append(store, log, *(batch(at, value=VALUE) for at in range(40)))
    settle(store)
    done(store, *(DropLog(log.key) for log in logs))
    for _ in logs:
        assert Committer(store).sweep()
    assert (store.environment.segments.lengths(), len(store.garbage)) == ({}, 4)
    settle(store)
    assert (store.garbage, store.segments.counts) == ({}, {})


def test_checkpoints_hurry_when_their_pace_is_too_slow(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "SPEED", 0)
    assert sum(moved_after_each_commit(store, 100, 6)) >= 100
    monkeypatch.setattr(checkpoints, "MAX_BATCHES", 20)
    committer = Committer(store)
    while committer.sweep():
        pass
    assert store.pending_batches < 30


@pytest.mark.parametrize("meanwhile", ["appends", "nothing", "appends and little room"])
def test_deleting_rests_only_for_appends(store: Store, monkeypatch: pytest.MonkeyPatch, meanwhile: str) -> None:
    monkeypatch.setattr("penstock.storage.commit.SWEEP_ROWS", 8)
    kept, dropped = new_log(store), [new_log(store, 2, partition) for partition in range(6)]
    for log in dropped:
        append(store, log, batch(0, value=5 * VALUE))
    settle(store)
    done(store, *(DropLog(log.key) for log in dropped))
    clock = count()
    monkeypatch.setattr(store.environment, "now_ms", lambda: next(clock))
    monkeypatch.setattr(pacing, "REST", 50)
    committer, steps = Committer(store), 0
    committer.use_threads(AtOnce())
    while store.garbage or store.environment.segments.lengths():
        if meanwhile != "nothing":
            append(store, kept, batch(steps))
        if meanwhile == "appends and little room":
            store.room.state = DiskSpaceState.NEARLY_FULL
        assert committer.sweep() or committer.is_resting or meanwhile != "appends" or not store.garbage
        steps += 1
    assert 60 < steps < 600 if meanwhile == "appends" else steps < 20


def test_a_memtable_shares_its_payloads(store: Store) -> None:
    log, sent = new_log(store), [batch(0, value=VALUE), batch(1, value=VALUE)]
    for each in sent:  # the second one takes the way of usual appends
        append(store, log, each)
    assert all(found.payload is each.payload for found, each in zip(log.read(0, 2, 2**20), sent, strict=True))


def is_in_page_cache(file, position: int) -> bool:
    """Ask mincore. A read with RWF_NOWAIT would start to load the page, and succeed if that is quick."""
    with mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_COPY, offset=position) as page:
        address, state = ctypes.addressof(ctypes.c_char.from_buffer(page)), ctypes.c_ubyte()
        assert ctypes.CDLL(None).mincore(ctypes.c_void_p(address), ctypes.c_size_t(1), ctypes.byref(state)) == 0
    return bool(state.value & 1)


@pytest.mark.parametrize("is_cached", [True, False])
def test_blocks_that_nobody_reads_leave_the_page_cache(store: Store, is_cached: bool) -> None:
    log, sent = new_log(store), [batch(at, value=VALUE) for at in range(64)]
    log.is_cached = is_cached
    append(store, log, *sent)
    settle(store)
    nowait = getattr(os, "RWF_NOWAIT", None) or pytest.skip("this Python was built without preadv2")
    with store.environment.segments.file(2).open("rb") as file:
        found = is_in_page_cache(file, 896 * KIB)
        try:
            os.preadv(file.fileno(), [bytearray(1)], 0, nowait)
        except BlockingIOError:
            pass
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:  # RWF_NOWAIT, as on tmpfs
                raise
            pytest.skip("this file system does not tell what is cached")
    assert found == is_cached
    assert log.read(0, 64, 2**30) == sent


def test_rewriting_a_segment_walks_the_index_once(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a compaction, a segment has blocks from both ends of its log."""
    use_small_limits(monkeypatch)
    log = new_log(store)
    for at in range(0, 300, 20):
        append(store, log, *(batch(each, value=bytes(2_000)) for each in range(at, at + 20)))
        settle(store)
    data, store.checkpoints._targets = store.rows()[log.local].data_id, {}
    monkeypatch.setattr(checkpoints, "SEGMENT_BYTES", (2**20, 2**20))
    with StateStoreTransaction(store) as state:
        row = store.rows()[log.local]
        state.replace(row, [(0, 1)], list(state.batches(row).rows_of(next(state.batches(row).blocks(0, 1)), 0, 1)))
        state.commit()
    append(store, log, *(batch(each, value=bytes(2_000)) for each in range(300, 330)))
    settle(store)
    mixed = max(store.segments.files())
    assert store.segments.rows[data, mixed].start == 0
    with StateStoreTransaction(store) as state:
        state.blocks.note_deleted(data, mixed, -block_index.AT_LATEST_MS, None)
        state.commit()
    unpack = mock.Mock(wraps=block_index.unpack_block)
    monkeypatch.setattr(block_index, "unpack_block", unpack)
    settle(store)
    assert mixed not in store.segments.files()
    assert 300 < unpack.call_count < 400
    assert len(log.read(0, 330, 2**30)) == 330


@pytest.mark.parametrize(("ahead_ms", "is_rewritten"), [(0, False), (365 * block_index.AT_LATEST_MS, True)])
def test_a_clock_that_was_ahead_keeps_no_deleted_records(store: Store, ahead_ms: int, is_rewritten: bool) -> None:
    log = new_log(store)
    append(store, log, *(batch(each, value=bytes(2_000)) for each in range(100)))
    settle(store)
    (segment,) = store.segments.files()
    with StateStoreTransaction(store) as state:
        state.blocks.note_deleted(store.rows()[log.local].data_id, segment, state.now_ms + ahead_ms, None)
        state.commit()
    settle(store)
    assert (segment not in store.segments.files()) is is_rewritten

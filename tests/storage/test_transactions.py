"""What a log knows of transactions: open ones, aborted ones, and what a cut brings back (rule 36)."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from penstock.protocol.batch import ProducerStamp, header_of
from penstock.protocol.markers import marker
from penstock.storage import (
    CheckpointHighWatermark,
    DamagedStoreError,
    DropLog,
    ExpireProducers,
    LogBatch,
    MoveStart,
    OpenTransaction,
    ResetLog,
    Store,
    Truncate,
    commit,
    layout,
)
from penstock.storage.commit import Committer
from penstock.storage.producers import ACCEPT, SequenceRefusal, check
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, done, new_log, new_store, options, settle


def written(base: int, producer: int, epoch: int = 0, sequence: int = 0, count: int = 1) -> LogBatch:
    """A batch of a transaction."""
    stamp = ProducerStamp(producer, epoch, sequence)
    return batch(base, [1_000 + base] * count, stamp=stamp, transactional=True)


def ended(base: int, producer: int, epoch: int = 0, *, committed: bool) -> LogBatch:
    """A marker."""
    message = marker(producer, epoch, committed=committed, now_ms=1_000 + base)
    return LogBatch(base, base, 0, 5_000, header_of(message), message.SerializeToString())


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = new_store(tmp_path / "store", durability="os")
    yield store
    store.close()


def rows(store: Store, space: str) -> int:
    with store.environment.begin() as txn:
        return int(txn.stat(store.environment.db[space])["entries"])


def test_a_transaction_is_open_from_its_first_batch_to_its_marker(tmp_path: Path) -> None:
    store = new_store(tmp_path / "store")
    log = new_log(store)
    append(store, log, batch(0), written(1, 7), written(2, 8, 3), written(3, 7, 0, 1))
    assert log.open_transactions() == [OpenTransaction(7, 0, 1), OpenTransaction(8, 3, 2)]
    store.close()
    store = Store.open(tmp_path / "store", options())
    (log,) = store.logs()
    assert log.open_transactions() == [OpenTransaction(7, 0, 1), OpenTransaction(8, 3, 2)]
    append(store, log, ended(4, 7, committed=True))
    assert log.open_transactions() == [OpenTransaction(8, 3, 2)]
    append(store, log, ended(5, 8, 3, committed=False), written(6, 7, 1))
    assert log.open_transactions() == [OpenTransaction(7, 1, 6)]
    store.close()


def test_batches_are_aborted_by_their_own_transactions_marker(store: Store) -> None:
    log = new_log(store)
    append(store, log, written(0, 7), written(1, 8), written(2, 7, 0, 1), ended(3, 7, committed=False))
    append(store, log, written(4, 7, 1), ended(5, 7, 1, committed=True), ended(6, 8, committed=True))
    append(store, log, written(7, 7, 2), written(8, 9), ended(9, 7, 2, committed=False), written(10, 7, 3))
    places = [(7, 0), (8, 1), (7, 2), (7, 4), (7, 7), (9, 8), (7, 10)]
    assert log.aborted(places) == {0, 2, 7}
    assert log.aborted([]) == frozenset()


def test_rule_36_a_marker_fences_its_epoch(store: Store) -> None:
    log = new_log(store)
    append(store, log, written(0, 7), written(1, 7, 0, 1), ended(2, 7, committed=True))
    state = log.producer(7)
    assert state == (1, (), 5_000)
    assert check(state, written(3, 7, 0, 2).header) is SequenceRefusal.FENCED
    assert check(state, written(3, 7, 0, 0).header) is SequenceRefusal.FENCED
    assert check(state, written(3, 7, 1, 1).header) is SequenceRefusal.UNKNOWN_PRODUCER
    assert check(state, written(3, 7, 1, 0).header) == ACCEPT


def test_a_marker_of_another_epoch_ends_nothing(store: Store) -> None:
    log = new_log(store)
    append(store, log, written(0, 7, 5), ended(1, 7, 4, committed=False))
    assert log.open_transactions() == [OpenTransaction(7, 5, 0)]
    assert log.aborted([(7, 0)]) == frozenset()


@pytest.mark.parametrize("committed", [False, True])
def test_rule_13_a_marker_that_is_cut_never_was(store: Store, *, committed: bool) -> None:
    log = new_log(store)
    append(store, log, written(0, 7), written(1, 7, 0, 1))
    before = log.producer(7), log.open_transactions()
    append(store, log, ended(2, 7, committed=committed), written(3, 7, 1))
    done(store, Truncate(log, 0, 3))
    assert (log.producer(7), log.open_transactions()) == ((1, (), 5_000), [])
    assert log.aborted([(7, 0), (7, 1)]) == (set() if committed else {0, 1})
    done(store, Truncate(log, 0, 2))
    assert (log.producer(7), log.open_transactions()) == before
    assert log.aborted([(7, 0)]) == frozenset()
    assert rows(store, "aborted") == rows(store, "aborted_known") == 0
    done(store, Truncate(log, 0, 0))
    assert (log.producer(7), log.open_transactions()) == (None, [])


def test_a_marker_that_is_cut_below_the_high_watermark_leaves_its_transaction_open(store: Store) -> None:
    """After an unclean election: the new leader has no marker either, and asks how the transaction ended."""
    log = new_log(store)
    append(store, log, written(0, 7), written(1, 8), ended(2, 7, committed=False), ended(3, 8, committed=True))
    done(store, CheckpointHighWatermark(log, 4), Truncate(log, 0, 2))
    assert sorted(log.open_transactions()) == [OpenTransaction(7, 0, 0), OpenTransaction(8, 0, 1)]
    assert log.aborted([(7, 0)]) == frozenset()


def test_searches_skip_markers_and_aborted_records(store: Store) -> None:
    log = new_log(store)
    append(store, log, ended(0, 9, committed=True), written(1, 7), written(2, 8), ended(3, 7, committed=False))
    append(store, log, ended(4, 8, committed=True), batch(5, [1_005]))
    for committed, found in ((False, 1), (True, 2)):
        assert log.find_offset(0, 6, committed=committed) == (found, 1_000 + found)
        assert log.find_timestamp(0, 6, committed=committed) == (found, 1_000 + found)
    assert log.find_offset(3, 6) == log.find_timestamp(1_003, 6) == (5, 1_005)
    assert log.find_offset(3, 5) is None


def test_aborted_transactions_go_with_their_markers(store: Store) -> None:
    log = new_log(store)
    for at in range(0, 9, 3):
        append(store, log, written(at, 7, at), written(at + 1, 8, at), ended(at + 2, 7, at, committed=False))
    settle(store)
    assert rows(store, "aborted") == 3
    done(store, MoveStart(log, 0, 7))
    committer = Committer(store)
    while committer.sweep():
        pass
    assert rows(store, "aborted") == rows(store, "aborted_known") == 1
    assert log.aborted([(7, 6)]) == {6}
    assert log.open_transactions() == [OpenTransaction(8, 0, 1)]
    done(store, ResetLog(log, 0, log.replica_seed()))
    while committer.sweep():
        pass
    assert rows(store, "aborted") == rows(store, "aborted_known") == 0


def test_a_producer_with_an_open_transaction_does_not_expire(store: Store) -> None:
    log = new_log(store)
    append(store, log, written(0, 7), written(1, 8), ended(2, 8, committed=True))
    done(store, ExpireProducers(10_000))
    assert (log.producer(7) is not None, log.producer(8)) == (True, None)


def test_rule_14_a_seed_has_the_fences_of_ended_transactions(store: Store) -> None:
    log, copy = new_log(store), new_log(store, 2)
    append(store, log, written(0, 7), ended(1, 7, committed=True), batch(2))
    done(store, MoveStart(log, 0, 2), ResetLog(copy, 0, log.replica_seed()))
    assert copy.producer(7) == log.producer(7) == (1, (), 5_000)


@pytest.mark.parametrize("space", ["aborted", "aborted_known"])
@pytest.mark.parametrize("missing", [False, True])
def test_a_wrong_list_of_aborted_transactions_is_found(tmp_path: Path, space: str, *, missing: bool) -> None:
    """A missing one would show aborted records."""
    with closing(new_store(tmp_path / "store", durability="os")) as store:
        log = new_log(store)
        append(store, log, written(0, 7), ended(1, 7, committed=False), written(2, 8))
        settle(store)
        check_integrity(store)
        with store.environment.begin(write=True) as txn:
            ((key, row),) = [(bytes(key), bytes(row)) for key, row in txn.cursor(store.environment.db[space])]
            if missing:
                txn.delete(key, db=store.environment.db[space])
            else:
                other = layout.marker_key(layout.LOCAL.unpack(key[:4])[0], 8, 3)
                txn.put(other, layout.seal(other, row[4:]), db=store.environment.db[space])
        with pytest.raises(DamagedStoreError, match="abort"):
            check_integrity(store)
        if missing:
            with pytest.raises(DamagedStoreError, match="missing"):
                log.aborted([(7, 0)])


def test_a_store_is_whole_while_aborted_transactions_wait_to_be_deleted(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commit, "SWEEP_ROWS", 1)
    log, other = new_log(store), new_log(store, 2)
    for each in (log, other):
        for at in range(0, 12, 2):
            append(store, each, written(at, 7, at), ended(at + 1, 7, at, committed=False))
    settle(store)
    done(store, MoveStart(log, 0, 8), DropLog(other.key))
    committer, chunks = Committer(store), 0
    while committer.sweep():
        check_integrity(store)
        chunks += 1
    assert chunks > 10
    assert rows(store, "aborted") == rows(store, "aborted_known") == 2


def test_rule_14_a_seed_has_the_fence_below_an_open_transaction(store: Store) -> None:
    """A cut of the open one leaves it."""
    log, copy = new_log(store), new_log(store, 2)
    append(store, log, written(0, 7), ended(1, 7, committed=True), written(2, 7, 1))
    done(store, MoveStart(log, 0, 2))
    done(store, ResetLog(copy, 0, log.replica_seed()))
    append(store, copy, *log.read(2, 3, 1))
    assert copy.producer(7) == log.producer(7)
    done(store, Truncate(copy, 0, 2))
    assert check(copy.producer(7), written(2, 7, 0, 0).header) is SequenceRefusal.FENCED


def test_the_end_of_a_transaction_is_not_taken_from_another_marker_of_the_same_time(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = new_log(store)
    markers = [ended(2, 8, committed=False), ended(3, 7, committed=True)]
    batches = [written(0, 7), written(1, 8), *markers]
    append(store, log, *(each._replace(append_time_ms=1_000) for each in batches))
    assert (log.transaction_end(7), log.transaction_end(8)) == ((0, True, 0), (0, False, 0))
    monkeypatch.setattr("penstock.storage.log.SEARCHED_FOR_MARKERS", 3)
    assert log.transaction_end(7) is None


def test_a_search_skips_an_aborted_batch_between_two_that_it_reads(store: Store) -> None:
    """The first one has its late record below the log start."""
    log = new_log(store)
    append(store, log, batch(0, [2_000, 1]), written(2, 7), ended(3, 7, committed=False), batch(4, [2_000]))
    done(store, MoveStart(log, 0, 1))
    assert log.find_timestamp(1_000, 5, committed=True) == (4, 2_000)


@pytest.mark.parametrize("is_settled", [False, True])
def test_markers_and_aborted_batches_are_hidden(store: Store, is_settled: bool) -> None:
    log = new_log(store)
    append(store, log, batch(0), written(1, 7, count=2), written(3, 8), written(4, 7, 0, 2))
    append(store, log, ended(5, 7, committed=False), ended(6, 8, committed=True), batch(7))
    if is_settled:
        settle(store)
    assert log.hidden(0, 8, 100) == ([range(1, 3), range(4, 7)], 8)
    assert log.hidden(2, 8, 3) == ([range(1, 3), range(4, 5)], 5)
    assert log.hidden(7, 8, 100) == ([], 8)

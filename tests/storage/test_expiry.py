"""Producers and request ids are forgotten as fast as they come."""

from pathlib import Path

import pytest

from penstock.protocol.batch import ProducerStamp, request_stamp
from penstock.storage import Committer, ExpireProducers, Log, Store, write_group
from tests.storage.integrity import check_integrity, row_counts
from tests.storage.support import append, batch, done, new_log, new_store, options, settle
from tests.storage.test_transactions import ended

ROWS = 8


@pytest.fixture(autouse=True)
def few_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_group, "EXPIRE_ROWS", ROWS)


def publish(store: Store, log: Log, count: int, now_ms: int) -> None:
    """Append batches with new request ids."""
    offsets = range(log.state.log_end_offset, log.state.log_end_offset + count)
    append(store, log, *(batch(at, stamp=request_stamp(f"r{at}"), append_time_ms=now_ms) for at in offsets))


def known(log: Log) -> int:
    return sum(log.producer(request_stamp(f"r{at}").producer_id) is not None for at in range(log.state.log_end_offset))


def sweep(store: Store) -> None:
    while Committer(store).sweep():
        pass


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_steady_stream_of_request_ids_leaves_only_those_that_are_not_due(tmp_path: Path, is_stored: bool) -> None:
    store = new_store(tmp_path, durability="os")
    log = new_log(store)
    for now_ms in range(8):
        publish(store, log, 5 * ROWS, now_ms)
        if is_stored:
            settle(store)
        done(store, ExpireProducers(now_ms - 1))
        sweep(store)
        assert known(log) == min(now_ms + 1, 2) * 5 * ROWS
        rows = row_counts(store)
        assert max(rows["producers"], rows["known"]) <= 2 * 5 * ROWS
        assert rows["expiry"] <= (2 if is_stored else 3) * 5 * ROWS, "what a memtable brought goes with the next round"
    store.close()


def test_forgetting_goes_in_short_commits_and_on_after_a_restart_but_spares_an_open_transaction(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    log = new_log(store)
    append(store, log, batch(0, stamp=ProducerStamp(7, 0, 0), append_time_ms=0, transactional=True))
    publish(store, log, 5 * ROWS, 1)
    settle(store)
    done(store, ExpireProducers(10))
    assert known(log) == 4 * ROWS + 1
    Committer(store).sweep()
    store.close()
    store = Store.open(tmp_path, options())
    (log,) = store.logs()
    assert known(log) == 3 * ROWS + 1
    for before_ms in (11, 12):
        done(store, ExpireProducers(before_ms))
        sweep(store)
        assert (row_counts(store)["producers"], row_counts(store)["expiry"]) == (1, 1)
    assert log.producer(7) is not None
    check_integrity(store)
    store.close()


@pytest.mark.parametrize("is_open", [False, True], ids=["has written", "in a transaction"])
def test_a_spared_producer_is_due_by_its_last_write_also_if_the_clock_went_back(tmp_path: Path, is_open: bool) -> None:
    store = new_store(tmp_path, durability="os")
    log = new_log(store)
    append(store, log, batch(0, stamp=ProducerStamp(7, 0, 0), append_time_ms=1, transactional=is_open))
    publish(store, log, 1, 1)
    settle(store)
    append(
        store, log, batch(2, stamp=ProducerStamp(7, 0, 1), append_time_ms=2 if is_open else 99, transactional=is_open)
    )
    done(store, ExpireProducers(30))
    assert log.producer(7) is not None
    last = ended(3, 7, committed=True) if is_open else batch(3, stamp=ProducerStamp(7, 0, 2))
    append(store, log, last._replace(append_time_ms=3))
    settle(store)
    done(store, ExpireProducers(24))
    assert log.producer(7) is None
    store.close()


def test_many_open_transactions_hold_up_no_forgetting(tmp_path: Path) -> None:
    store = new_store(tmp_path, durability="os")
    log = new_log(store)
    for at in range(3 * ROWS):
        append(store, log, batch(at, stamp=ProducerStamp(at, 0, 0), append_time_ms=0, transactional=True))
    publish(store, log, ROWS, 1)
    settle(store)
    done(store, ExpireProducers(10))
    for _ in range(4):
        Committer(store).sweep()
    assert (known(log), row_counts(store)["producers"], store.expiring_ms) == (0, 3 * ROWS, None)
    store.close()

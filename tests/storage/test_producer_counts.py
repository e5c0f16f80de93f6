"""Each log knows how many producers and request ids it keeps, and what space they take."""

import contextlib

import pytest

from penstock.storage import Committer, DropLog, ExpireProducers, Flush, MoveStart, Store, producer_counts
from penstock.storage.rows import ChecksummedRows
from tests.storage.support import done, key, new_log, new_store, options, settle
from tests.storage.test_expiry import publish


def reopened(path):
    return contextlib.closing(Store.open(path, options()))


def counts(store):
    return [log.producer_count for log in store.logs()]


def test_request_ids_count_until_they_expire_or_their_log_is_dropped(tmp_path):
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        first, second = new_log(store, 1), new_log(store, 2)
        publish(store, first, 5, now_ms=10)
        done(store, Flush(first))
        publish(store, first, 3, now_ms=20)
        publish(store, second, 2, now_ms=20)
        done(store, MoveStart(first, 0, 8))
        assert (counts(store), first.stored_bytes) == ([8, 2], 8 * producer_counts.PRODUCER_BYTES)
    with reopened(tmp_path / "store") as store:
        assert counts(store) == [8, 2]
        done(store, ExpireProducers(15), Flush(store.log(key(2))))
        assert counts(store) == [3, 2]
        done(store, DropLog(key(2)))
        settle(store)
    with reopened(tmp_path / "store") as store:
        assert (counts(store), store.producer_counts.uncounted_from) == ([3], None)


@pytest.mark.parametrize("sweeps", range(5))
def test_a_store_without_counts_is_counted_while_it_is_used(tmp_path, monkeypatch, sweeps):
    monkeypatch.setattr(producer_counts, "COUNTED_AT_ONCE", 8)
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        for number in (1, 2):
            publish(store, log := new_log(store, number), 10, now_ms=10 * number)
            done(store, Flush(log))
        with store.environment.begin(write=True) as txn:
            rows = ChecksummedRows(txn, store.environment.db)
            assert [rows.delete("store", name) for name, _ in list(rows.scan("store", b"prod"))] == [True, True]
    with reopened(tmp_path / "store") as store:
        for _ in range(sweeps):
            Committer(store).sweep()
        for log in store.logs():
            publish(store, log, 7, now_ms=30)
            done(store, Flush(log))
        done(store, ExpireProducers(15))
        settle(store)
        assert counts(store) == [7, 17]
    with reopened(tmp_path / "store") as store:
        assert (counts(store), store.producer_counts.uncounted_from) == ([7, 17], None)


def test_a_request_id_counts_with_about_what_it_takes(tmp_path):
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        for second in range(10):
            publish(store, log, 1_000, now_ms=1_000 * second)
            done(store, MoveStart(log, 0, log.state.log_end_offset), Flush(log))
        settle(store)
        assert store.usage().needed == pytest.approx(log.stored_bytes, rel=0.15)

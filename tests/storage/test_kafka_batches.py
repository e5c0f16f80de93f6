"""Kafka's batches in a store: kept as they came, and found by time."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.protocol.batch import ProducerStamp
from penstock.storage import Append, Store, Truncate
from penstock.v1 import common_pb2
from tests.storage.integrity import check_integrity
from tests.storage.support import as_kafka, batch, done, new_log, new_store, options, settle

APPEND = common_pb2.TIMESTAMP_TYPE_APPEND


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with contextlib.closing(new_store(tmp_path / "store")) as opened:
        yield opened


def test_they_are_read_as_they_were_written_beside_others(store: Store) -> None:
    log = new_log(store)
    first, second = batch(0, [10, 11]), batch(4, [14])
    between = as_kafka(batch(2, [12, 13], stamp=ProducerStamp(7, 0, 0)))
    done(store, Append(log, 0, (first, between, second)))
    assert log.read(0, 5, 2**20) == [first, between, second]
    state = log.producer(7)
    assert state is not None
    assert state.batches[0].last_offset == 3
    check_integrity(store)
    done(store, Truncate(log, 0, 2))
    assert log.producer(7) is None


@pytest.mark.parametrize("timestamp_type", [common_pb2.TIMESTAMP_TYPE_CREATE, APPEND])
def test_a_record_is_found_by_its_time(store: Store, timestamp_type: int) -> None:
    log = new_log(store)
    plain = [
        batch(
            at * 3,
            [at * 30 + 1, at * 30 + 21, at * 30 + 11],
            append_time_ms=at * 30 + 15,
            timestamp_type=timestamp_type,
        )
        for at in range(4)
    ]
    done(store, Append(log, 0, tuple(as_kafka(one) if at % 2 else one for at, one in enumerate(plain))))
    other = new_log(store, 2)
    done(store, Append(other, 0, tuple(plain)))
    for timestamp in range(125):
        assert log.find_timestamp(timestamp, 12) == other.find_timestamp(timestamp, 12)
    for offset in range(12):
        assert log.find_offset(offset, 12) == other.find_offset(offset, 12)


@pytest.mark.parametrize("settled", [False, True], ids=["from the journal", "from a block"])
def test_they_and_their_transactions_are_there_after_a_restart(tmp_path: Path, *, settled: bool) -> None:
    sent = (batch(0), as_kafka(batch(1)), as_kafka(batch(2, stamp=ProducerStamp(7, 0, 0), transactional=True)))
    with contextlib.closing(new_store(tmp_path)) as store:
        done(store, Append(new_log(store), 0, sent))
        if settled:
            settle(store)
    with contextlib.closing(Store.open(tmp_path, options())) as store:
        (log,) = store.logs()
        assert [found.producer_id for found in log.open_transactions()] == [7]
        assert tuple(log.read(0, 3, 2**20)) == sent

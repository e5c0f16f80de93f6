"""Compiled appends leave the same store as Python's: each row, all that is in memory, and each outcome."""

import random
from functools import partial
from pathlib import Path
from unittest import mock

import google_crc32c
import pytest

from penstock.protocol.batch import MAX_SEQUENCE, NOT_STAMPED, ProducerStamp, header_of
from penstock.protocol.markers import marker
from penstock.storage import (
    ActIn,
    Append,
    CreateLog,
    DropLog,
    ExpireProducers,
    Log,
    LogBatch,
    Store,
    Truncate,
    Write,
    changes,
)
from penstock.storage.layout import LogRow
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.storage.types import LogState, OpenTransaction
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND, TIMESTAMP_TYPE_CREATE
from tests.protocol.leaks import check_for_leaks
from tests.storage.support import as_kafka, batch, commit, key, new_log, new_store, settle

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(changes.prepare_append is changes.decline, reason="pip install --editable ."),
]


def drawn_batch(base: int, epoch: int, rng: random.Random) -> LogBatch:
    """Mostly usual. The writer does not check sequences."""
    stamp = ProducerStamp(
        rng.choice((0, 1, 1, 2**63 - 1, -5)), int(rng.random() < 0.03), rng.choice((0, base, MAX_SEQUENCE))
    )
    has_producer = rng.random() < 0.8
    made = batch(
        base,
        [rng.choice((-1, 0, rng.randrange(9_000))) for _ in range(rng.randint(1, 3))],
        epoch=epoch,
        value=bytes(rng.choice((0, 10, 10, 300, 20_000))),
        stamp=stamp if has_producer else NOT_STAMPED,
        append_time_ms=rng.randrange(9_000),
        timestamp_type=rng.choice((TIMESTAMP_TYPE_CREATE, TIMESTAMP_TYPE_APPEND)),
        transactional=has_producer
        and stamp.producer_id >= 0
        and rng.random() < (0.8 if stamp.producer_id == 0 else 0.02),
    )
    if made.header.transactional and rng.random() < 0.2:
        message = marker(stamp.producer_id, stamp.producer_epoch, committed=rng.random() < 0.5, now_ms=1)
        return made._replace(last_offset=base, header=header_of(message), payload=message.SerializeToString())
    made = as_kafka(made) if stamp.producer_id >= 0 and rng.random() < 0.2 else made
    return made._replace(last_offset=made.last_offset + (rng.random() < 0.03))  # as compaction leaves it


def drawn_writes(log: Log, rng: random.Random) -> list[Write]:
    """What one commit has for a log. Now and then it is wrong."""
    state, writes = log.state, []
    end, epoch = state.log_end_offset, max(0, state.acted_epoch)
    for _ in range(rng.randrange(4)):
        epoch = max(0, epoch + rng.choices((0, 1, -1), (40, 1, 1))[0])
        began, batches = end, []
        for _ in range(rng.choice((1, 1, 2, 7))):
            batches.append(drawn_batch(end + (rng.random() < 0.01), epoch + (rng.random() < 0.01), rng))
            end = batches[-1].last_offset + 1
        writes.append(Append(log, epoch, tuple(batches)))
        if rng.random() < 0.05:
            writes.append(Truncate(log, epoch, began))
            end = began
        elif rng.random() < 0.05:
            other = (ActIn(log, epoch + 1), ExpireProducers(3_000), DropLog(log.key))
            writes.append(rng.choices(other, (4, 4, 1))[0])
    return writes


def content(store: Store) -> object:
    pending = [(each.rows.copy(), each.size, each.epochs, repr(each.producers)) for each in store.memtables.values()]
    settle(store)
    with store.environment.lmdb.begin() as txn:
        spaces = store.environment.db.items()
        rows = {name: list(txn.cursor(database)) for name, database in spaces if name != "store"}
    return pending, rows, repr(store.rows()), repr(store.producer_cache)


def history(path: Path, seed: int) -> list[object]:
    rng, seen = random.Random(seed), []
    store = new_store(path, durability="os", producer_cache=(4, 100)[seed % 2])
    store.environment.now_ms = lambda: 0  # type: ignore[method-assign]  # rows of segments have times
    try:
        for _ in range(40):
            logs = [store.log(key(number)) or new_log(store, number) for number in range(3)]
            outcomes = commit(store, *(write for log in logs for write in drawn_writes(log, rng)), CreateLog(key(9)))
            seen.append([(type(one.write), one.log and one.log.key, repr(one.error)) for one in outcomes])
        return [*seen, content(store)]
    finally:
        store.close()


@pytest.mark.parametrize("seed", range(8))
def test_both_leave_the_same(tmp_path: Path, seed: int) -> None:
    compiled, taken = changes.prepare_append, []

    def counted(*arguments: object) -> object:
        prepared = compiled(*arguments)
        taken.append(prepared is not None)
        return prepared

    with mock.patch.object(changes, "prepare_append", counted):
        found = history(tmp_path / "compiled", seed)
    with mock.patch.object(changes, "prepare_append", changes.decline):
        assert found == history(tmp_path / "python", seed)
    assert min(taken.count(True), taken.count(False)) > 15


@pytest.mark.parametrize("next_offset", [1_001, 7])
def test_nothing_is_kept(next_offset: int) -> None:
    state = LogState(log_end_offset=1_000, last_epoch=0, acted_epoch=0)
    row = LogRow(key(1), 1_000, state, 1_000, 1_000, 1_000)
    known = ProducerState(0, (ProducerBatch(0, 0, 999, 999),) * 5, 1_000)
    batches = tuple(batch(base, stamp=ProducerStamp(5, 0, 1)) for base in (1_000, next_offset))
    tools = (LogRow, LogState, ProducerState, ProducerBatch, google_crc32c.extend)
    call = partial(changes.prepare_append, row, 0, batches, {}, {(1_000, 5): known}, tools)
    assert (call() is not None) == (next_offset == 1_001)
    check_for_leaks(call, row, state, row.key, known, known.batches[0], *batches, batches[0].payload)


@pytest.mark.parametrize("open_producer", [5, 6])
def test_a_transactional_batch_is_usual_if_its_transaction_is_open(open_producer: int) -> None:
    transactions = {open_producer: OpenTransaction(open_producer, 0, 999)}
    row = LogRow(key(1), 1_000, LogState(log_end_offset=1_000, last_epoch=0, acted_epoch=0), 1_000, open=transactions)
    known = ProducerState(0, (ProducerBatch(0, 0, 999, 999),), 1_000)
    batches = (batch(1_000, stamp=ProducerStamp(5, 0, 1), transactional=True),)
    call = partial(changes.prepare_append, row, 0, batches, {}, {(1_000, 5): known}, changes._TOOLS)
    assert (call() is not None) == (open_producer == 5)
    check_for_leaks(call, row, transactions, batches[0].header)

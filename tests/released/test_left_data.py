"""The store of today opens what the first release left on each disk, without nodes (test_running.py starts them)."""

import contextlib
import hashlib
import json
from pathlib import Path
from typing import Any

import pytest

from penstock.protocol.batch import parse
from penstock.protocol.batch import read as read_records
from penstock.storage import Append, Log, NewerFormatError, Store, env
from tests.released.left_data import unpack
from tests.released.releases import FIRST, read
from tests.storage.support import batch as new_batch
from tests.storage.support import done
from tests.storage.test_transactions import written

pytestmark = pytest.mark.long

FOUND = read(FIRST, "data.json")


def _rows(log: Log) -> list[list[Any]]:
    """Return the rows that data.json describes."""
    rows: list[list[Any]] = []
    for batch in log.read(0, log.state.log_end_offset, 1 << 30):
        _, parsed = parse(batch.payload)
        for record in read_records(parsed):
            key = record.key.hex() if record.HasField("key") else None
            value = record.value.hex() if record.HasField("value") else None
            time_ms = parsed.base_timestamp_ms + record.timestamp_delta_ms
            rows.append([log.key.partition, batch.base_offset + record.offset_delta, key, value, time_ms, []])
    return rows


@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_store_opens_with_everything_in_it(tmp_path: Path, node: int) -> None:
    cluster = unpack(tmp_path)
    with contextlib.closing(Store.open(cluster.data_dir(node) / "store", node_id=node)) as store:
        logs = {(log.key.partition, log.state.log_end_offset): log for log in store.logs()}
        for topic, found in FOUND.items():
            if topic != "group":
                parts = [logs[int(partition), end] for partition, end in found["ends"].items()]
                assert sum(log.state.record_count for log in parts) >= found["count"]
        orders = [logs[int(partition), end] for partition, end in FOUND["orders"]["ends"].items()]
        rows = sorted(row for log in orders for row in _rows(log))
    assert hashlib.sha256(json.dumps(rows).encode()).hexdigest() == FOUND["orders"]["sha"]


def _format(store: Store) -> int | None:
    with store.environment.begin() as txn:
        return env.format_of(txn, store.environment.db["store"])


def test_a_store_gets_the_new_format_when_it_is_opened_and_takes_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = unpack(tmp_path).data_dir(1) / "store"
    with contextlib.closing(Store.open(path)) as store:
        log = max(store.logs(), key=lambda log: log.state.record_count)
        before, end, epoch = _rows(log), log.state.log_end_offset, log.state.acted_epoch
        assert _format(store) == 6
        done(store, Append(log, epoch, (new_batch(end, epoch=epoch),)))
        done(store, Append(log, epoch, (written(end + 1, 7)._replace(leader_epoch=epoch),)))
    with contextlib.closing(Store.open(path)) as store:
        opened = store.log(log.key)
        assert opened is not None
        assert _rows(opened)[: len(before)] == before
        assert [found.first_offset for found in opened.open_transactions()] == [end + 1]
    monkeypatch.setattr(env, "FORMAT_VERSION", 5)
    with pytest.raises(NewerFormatError, match=r"has format 6, .* reads only up to 5; start it with"):
        Store.open(path)

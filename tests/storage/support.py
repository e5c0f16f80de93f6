"""Batches and stores for the tests of storage."""

import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from penstock.protocol.batch import NOT_STAMPED, NewRecord, ProducerStamp, build, header_of, seal
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.payload import to_kafka
from penstock.storage import LogBatch, PartitionKey, Store, block_index, blocks, checkpoints, conversion, store_state
from penstock.storage import commit as commit_module
from penstock.storage.commit import Committer
from penstock.storage.env import StoreOptions
from penstock.storage.log import Log
from penstock.storage.writes import Append, CreateLog, Outcome, Write
from penstock.v1 import common_pb2

CLUSTER = "test-cluster"
NODE = 1
SMALL_MAP = 1 << 30


def key(number: int, partition: int = 0) -> PartitionKey:
    return PartitionKey(number.to_bytes(16, "big"), partition)


def batch(
    base_offset: int,
    timestamps: Sequence[int] = (1_000,),
    *,
    epoch: int = 0,
    value: bytes | None = b"value",
    stamp: ProducerStamp = NOT_STAMPED,
    append_time_ms: int = 5_000,
    timestamp_type: int = common_pb2.TIMESTAMP_TYPE_CREATE,
    keyless: bool = False,
    transactional: bool = False,
) -> LogBatch:
    """A sealed batch with one record a timestamp, of keys key-0, key-1 and so on. `value` None: tombstones."""
    records = [
        NewRecord(None if keyless else b"key-%d" % index, value, timestamp)
        for index, timestamp in enumerate(timestamps)
    ]
    message = build(records, stamp=stamp)
    if transactional:
        message = seal(message.records, header_of(message)._replace(transactional=True))
    return LogBatch(
        base_offset,
        base_offset + len(records) - 1,
        epoch,
        append_time_ms,
        header_of(message),
        message.SerializeToString(),
        timestamp_type,
    )


def as_kafka(batch: LogBatch) -> LogBatch:
    """The same batch as one of Kafka's clients would have sent it."""
    appended = batch.append_time_ms if batch.timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND else None
    payload = to_kafka(batch.payload, batch.last_offset - batch.base_offset, appended).run()
    return batch._replace(payload=payload, header=header_of_kafka(payload))


def options(**changes: Any) -> StoreOptions:
    return StoreOptions(**{"map_bytes": SMALL_MAP, "reserve_bytes": 0, **changes})


def formatted(path: Path) -> Path:
    Store.format(path, cluster_id=CLUSTER, node_id=NODE)
    return path


def new_store(path: Path, **changes: Any) -> Store:
    return Store.open(formatted(path), options(**changes))


def commit(store: Store, *writes: Write) -> list[Outcome]:
    return Committer(store).commit(writes)


def done(store: Store, *writes: Write) -> list[Outcome]:
    """Commit writes that must succeed."""
    outcomes = commit(store, *writes)
    assert [outcome.error for outcome in outcomes] == [None] * len(writes)
    return outcomes


def new_log(store: Store, number: int = 1, partition: int = 0) -> Log:
    (outcome,) = done(store, CreateLog(key(number, partition)))
    assert outcome.log is not None
    return outcome.log


def append(store: Store, log: Log, *batches: LogBatch, epoch: int | None = None) -> None:
    done(store, Append(log, batches[-1].leader_epoch if epoch is None else epoch, batches))


def error_of(store: Store, write: Write) -> Exception | None:
    (outcome,) = commit(store, write)
    return outcome.error


class SimulatedCrash(BaseException):
    """The process is gone, before the commit."""


def crash_at_commit(store: Store, act: Callable[[], object]) -> None:
    """Run `act`, but end before it first makes anything durable in the journal or the state store."""

    def crash(*_: object) -> None:
        raise SimulatedCrash

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SimulatedCrash):
        patch.setattr(store.journal, "append", crash)
        patch.setattr(store.snapshots, "publishing", crash)
        act()


def settle(store: Store) -> None:
    """Move all that is in the journal to the state store and the segments, and delete all that is to be deleted."""
    store.checkpoints.empty_journal()
    while Committer(store).sweep():
        pass


def use_small_limits(patch: pytest.MonkeyPatch) -> None:
    """Let few and small batches meet all that many and large ones do: several blocks, segments, sweeps."""
    patch.setattr(blocks, "BLOCK_BYTES", 2_000)
    patch.setattr(blocks, "BLOCK_BATCHES", 5)
    for module in (block_index, checkpoints, conversion):
        patch.setattr(module, "SEGMENT_FROM_BYTES", 600)
    patch.setattr(checkpoints, "MOVE_BYTES", 6_000)
    patch.setattr(store_state, "LARGE_BYTES", 5_000)
    patch.setattr(checkpoints, "SEGMENT_BYTES", (40_000, 200_000))
    patch.setattr(block_index, "SOON_MS", 0)
    patch.setattr(commit_module, "SWEEP_ROWS", 3)

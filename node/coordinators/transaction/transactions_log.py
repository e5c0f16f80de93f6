"""Appends to one partition of __transactions, and reads it when a new coordinator starts."""

import logging
from collections.abc import Callable, Sequence

from penstock.node.coordinators.internal_log.log import (
    CoordinatorBatchBuilder,
    CoordinatorLogWriter,
    Latest,
    load_latest,
)
from penstock.node.coordinators.transaction.records import (
    InvalidTransactionRecordError,
    TransactionStateRecord,
    TransactionStateTable,
    decode,
    encode,
)
from penstock.node.partitions import AppendRequest, Done, Partition
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError

LOG = logging.getLogger(__name__)


class TransactionLogWrite:
    """The write of one id's state. `build` and `written` are called once each."""

    starts_batch = False  # an id is in a batch only once

    def __init__(
        self, build: Callable[[], TransactionStateRecord | None], written: Callable[[PenstockError | None], None]
    ) -> None:
        self._build = build
        self._written = written

    def build(self, view: object) -> Sequence[TransactionStateRecord]:
        """Return the record, if there still is one to write."""
        del view
        record = self._build()
        return [] if record is None else [record]

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the result. A write that is still needed after an error is requested again."""
        self._written(error)
        return False


class _TransactionLogBatchBuilder(CoordinatorBatchBuilder[TransactionStateRecord]):
    """A batch for __transactions that is being built."""

    def encode_record(self, record: TransactionStateRecord) -> tuple[bytes, bytes | None]:
        """Return key and value."""
        return encode(record)


class TransactionLogWriter(CoordinatorLogWriter[TransactionStateRecord]):
    """The writer of one partition of __transactions."""

    def __init__(
        self,
        table: TransactionStateTable,
        append: Callable[[AppendRequest, Done], None],
        lost: Callable[[PenstockError], None],
    ) -> None:
        super().__init__(table, _TransactionLogBatchBuilder, append, lost)


async def load(partition: Partition, leader_epoch: int) -> TransactionStateTable:
    """Read the states of all ids. Raises NOT_LEADER or STALE_LEADER_EPOCH if the leadership ends."""
    return await in_thread(Work.LOAD, build_table, await load_latest(partition, leader_epoch))


def build_table(latest: Latest) -> TransactionStateTable:
    """Return the table for the last value of each key. Unreadable records are logged and skipped.

    Records are applied in the order of their ids' last use, because the table evicts ids in that order.
    """
    table, records = TransactionStateTable(), list[TransactionStateRecord]()
    for key, value in latest.items():
        try:
            record = decode(key, value)
        except InvalidTransactionRecordError as error:
            _log_unreadable(key, error)
            continue
        if record is not None:
            records.append(record)
    for record in sorted(records, key=lambda one: 0 if one.state is None else one.state.updated_ms):
        table.apply(record)
    return table


def _log_unreadable(key: bytes, error: InvalidTransactionRecordError) -> None:
    LOG.error("skipped an unreadable record of __transactions with key %s: %s", key.hex(), error)

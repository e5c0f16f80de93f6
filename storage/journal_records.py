"""The body of a group in the write-ahead journal: the writes that it performed, one record after the other. Pure.

    kind (u8), local id of the log (u32), leader epoch (i32), an offset or the number of batches (i64)

The record of an append is followed by key and row of each batch, as in `layout`. Writes of other kinds than these
are performed in the state store.
"""

import struct
from collections.abc import Callable, Iterator

from penstock.storage import layout
from penstock.storage.log import Log
from penstock.storage.types import LogBatch
from penstock.storage.writes import ActIn, Append, CheckpointHighWatermark, MoveStart, Write

RECORD = struct.Struct(">BIiq")
APPEND, HIGH_WATERMARK, ACT_IN, MOVE_START = range(1, 5)


def decode_journal_group(body: memoryview, log_of: Callable[[int], Log | None]) -> Iterator[Write]:
    """Yield a group's writes, except those for whose local id `log_of` returns None. Raises DamagedStoreError."""
    at = 0
    while at < len(body):
        kind, local, leader_epoch, number = RECORD.unpack_from(body, at)
        at += RECORD.size
        log = log_of(local)
        batches: list[LogBatch] = []
        for _ in range(number if kind == APPEND else 0):
            begin = at + layout.OFFSET_KEY.size
            end = begin + layout.row_length(body, begin)
            if log is not None:
                batches.append(_batch(body[at:begin], bytes(body[begin:end])))
            at = end
        if log is not None:
            yield (
                Append(log, leader_epoch, tuple(batches)) if kind == APPEND else _other(kind, log, leader_epoch, number)
            )


def _batch(key: memoryview, row: bytes) -> LogBatch:
    head, (data, base_offset) = layout.head_of(row), layout.OFFSET_KEY.unpack(key)  # the group's CRC covers them
    return layout.batch_of(data, base_offset, head, row[len(row) - head.payload_bytes :])


def _other(kind: int, log: Log, leader_epoch: int, offset: int) -> Write:
    if kind == HIGH_WATERMARK:
        return CheckpointHighWatermark(log, offset)
    if kind == ACT_IN:
        return ActIn(log, leader_epoch)
    if kind == MOVE_START:
        return MoveStart(log, leader_epoch, offset)
    raise layout.damaged(f"the journal has a record of the unknown kind {kind}")

"""Appends a key's records if its latest record is the expected one (rule 131).

The index covers only what is committed. So the rest of the log is searched for the key, and nothing is awaited between
the end of that search and the append. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NamedTuple

from penstock.node.partitions import Partition
from penstock.node.partitions.keys.led_log import IN_LOOP_BYTES, STEP_BYTES, LedLog, LogView, ViewOutdatedError
from penstock.node.partitions.keys.opened_batches import FoundRecord, cost_of, open_batch
from penstock.node.partitions.requests import AppendRequest, AppendResult
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, StorageError

CATCH_UPS = 3
"""After threads have searched the log's end so often while it has grown, the event loop searches more of it."""

Appended = asyncio.Future[AppendResult | PenstockError]


class KeyAppend(NamedTuple):
    """A batch with records of one key, and its condition."""

    key: bytes
    expected_offset: int | None
    is_repeat: Callable[[], bool]
    """Whether the log has a batch with its request id, committed or not. Raises PenstockError."""
    request: Callable[[], AppendRequest]
    """Checks the batch by the topic's present settings, and returns it. Raises PenstockError."""


class Changed(NamedTuple):
    """The verdict that the key's latest committed record is not the expected one. None: the key is absent."""

    offset: int | None


class Uncommitted(NamedTuple):
    """The verdict that the key has a record beyond the view, which decides once it is committed."""

    offset: int


class Repeated(NamedTuple):
    """The verdict that the log has a batch with the request id, so that the condition does not matter."""


Verdict = Appended | Changed | Uncommitted | Repeated | PenstockError


def is_expected(latest: FoundRecord | None, expected_offset: int | None) -> bool:
    """Whether a key's latest record meets the condition."""
    if expected_offset is None:
        return latest is None or latest.is_tombstone
    return latest is not None and latest.offset == expected_offset


def submit(partition: Partition, request: AppendRequest) -> Appended:
    """Append without a condition. A duplicate batch gets the result of its original. Raises PenstockError."""
    appended: Appended = asyncio.get_running_loop().create_future()
    partition.append_batch(request, partial(_settle, appended))
    return appended


def _settle(appended: Appended, outcome: AppendResult | PenstockError) -> None:
    if not appended.done():  # else the caller has left
        appended.set_result(outcome)


def try_append(log: LedLog, append: KeyAppend, latest: FoundRecord | None, later: dict[bytes, int]) -> Verdict:
    """Append if the condition holds. `latest` is the key's record in a view, and `later` what `later_records` says."""
    try:
        if append.is_repeat():
            return Repeated()
        if append.key in later:
            return Uncommitted(later[append.key])
        if not is_expected(latest, append.expected_offset):
            return Changed(None if latest is None or latest.is_tombstone else latest.offset)
        appended = submit(log.partition, append.request())
    except PenstockError as error:
        return error.with_traceback(None)
    later[append.key] = log.partition.log_end_offset - 1
    return appended


async def later_records(log: LedLog, view: LogView, keys: Collection[bytes]) -> dict[bytes, int]:
    """Return the last offset beyond a view of each key that has records there, up to the log end at the return.

    Raises ViewOutdatedError. Threads search only what is durable, because a failed write cuts the rest off.
    """
    partition, start, found, catch_ups = log.partition, view.end, dict[bytes, int](), 0
    while (rest := _short_rest(partition, start, STEP_BYTES if catch_ups >= CATCH_UPS else IN_LOOP_BYTES)) is None:
        await log.until(partial(_has_durable_or_nothing, partition, start), "its latest records are not written yet")
        if batches := await _durable_batches(log, start):
            offsets, start = await in_thread(Work.CONVERT, _search_some, batches, keys)
            found |= offsets
        catch_ups += 1
        if catch_ups > CATCH_UPS:
            log.check_time("it gets records faster than they can be searched for a key")
    log.check_leading()
    if log.was_compacted_beyond(view) or partition.local_start > view.end:
        raise ViewOutdatedError
    for batch in rest:
        found |= open_batch(batch).offsets_of(keys)
    return found


def _short_rest(partition: Partition, start: int, most_bytes: int) -> Sequence[LogBatch] | None:
    """Return all batches from an offset to the log end, if they are in memory and quick to open."""
    end = partition.log_end_offset
    if start >= end:
        return ()
    batches = partition.shell.tail.read(start, end, most_bytes)
    if not batches or batches[-1].last_offset + 1 < end:
        return None
    # A compressed batch of Kafka does not state its size. The leader that took it has limited that.
    costs = map(cost_of, batches) if most_bytes < STEP_BYTES else (len(batch.payload) for batch in batches)
    return batches if sum(costs) <= most_bytes else None


def _has_durable_or_nothing(partition: Partition, start: int) -> bool:
    return partition.shell.leading().log.durable_end > start or partition.log_end_offset <= start


async def _durable_batches(log: LedLog, start: int) -> Sequence[LogBatch]:
    shell = log.partition.shell
    if start >= (end := shell.leading().log.durable_end):
        return ()
    try:
        return shell.tail.read(start, end, STEP_BYTES) or (await shell.read_decided(start, end, STEP_BYTES))[0]
    except StorageError as error:
        text = f"partition {log.partition.name}: offset {start} cannot be read now: {error}"
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from None


def _search_some(batches: Sequence[LogBatch], keys: Collection[bytes]) -> tuple[dict[bytes, int], int]:
    """Return the keys' last offsets in the first batches, and where those end. Runs in a thread."""
    found, budget, end = dict[bytes, int](), 4 * STEP_BYTES, batches[0].base_offset
    for batch in batches:
        opened = open_batch(batch)
        found |= opened.offsets_of(keys)
        budget, end = budget - opened.size, batch.last_offset + 1
        if budget <= 0:
            break
    return found, end


async def until_committed(log: LedLog, offset: int) -> None:
    """Wait until a record is committed, or has been cut off."""
    partition = log.partition
    what = f"the key has a record at offset {offset}, which is not committed yet"
    await log.until(lambda: partition.high_watermark > offset or partition.log_end_offset <= offset, what)


async def until_decided(log: LedLog, transaction: TransactionKey) -> bool:
    """The IsCommitted of appends. Nothing can be built on an open transaction, so it waits for the marker."""
    what = f"the key has a record in an open transaction of producer {transaction.producer_id}"
    await log.until(lambda: not log.partition.participant.is_undecided(transaction), what)
    raise ViewOutdatedError

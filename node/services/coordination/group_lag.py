"""The lag of a group: its committed offsets compared with the log ends that the leaders report.

Lag counts from the next record that can be read. So transaction markers and aborted records at the end of a log do not
count. Records of an undecided transaction do count, because a reader waits for them.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher, OffsetOrError, query_of
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1 import group_service_pb2 as pb


class _LaggingPartition(NamedTuple):
    """A partition whose log does not end at the group's position."""

    row: pb.GroupPartition
    position: int


async def add_lag(
    rows: Sequence[pb.GroupPartition], leaders: LeaderOffsetFetcher, now_ms: int, timeout_s: float
) -> None:
    """Add log start and end to each row, and the lag if an offset is committed.

    If a leader does not answer, the row gets an error. Asks the leaders up to three times, each for `timeout_s`.
    """
    bounds = await leaders.find([query for row in rows for query in _bound_queries(row)], timeout_s)
    behind: list[_LaggingPartition] = []
    for row, start, end in zip(rows, bounds[::2], bounds[1::2], strict=True):
        _add_bounds(row, start, end)
        if row.HasField("lag") and row.lag:
            behind.append(_LaggingPartition(row, max(row.committed.offset, row.log_start_offset)))
        elif row.HasField("lag"):
            row.lag_time.FromMilliseconds(0)
    undecided = []
    next_records = await leaders.find([_query(lagging) for lagging in behind], timeout_s, COMMITTED)
    for lagging, answer in zip(behind, next_records, strict=True):
        stable = _stable_end(lagging, answer)
        if stable is None:
            _add_next(lagging.row, answer, now_ms)
        else:
            undecided.append(lagging._replace(position=stable))
    for lagging, answer in zip(
        undecided, await leaders.find([_query(lagging) for lagging in undecided], timeout_s), strict=True
    ):
        _add_next(lagging.row, answer, now_ms)


def _query(behind: _LaggingPartition) -> consumer.OffsetQuery:
    return query_of(behind.row.topic_id, behind.row.partition, offset=behind.position)


def _stable_end(behind: _LaggingPartition, answer: OffsetOrError) -> int | None:
    """Return the offset at which the group waits for an undecided transaction, or None if it waits for none."""
    if isinstance(answer, PenstockError):
        return behind.position if answer.reason is Reason.OFFSET_ABOVE_END else None
    return None if answer.HasField("timestamp_ms") or answer.offset >= behind.row.log_end_offset else answer.offset


def _add_next(row: pb.GroupPartition, answer: OffsetOrError, now_ms: int) -> None:
    """Set the lag by the next record. There may be none: compaction can remove all records after an offset."""
    if isinstance(answer, PenstockError):
        row.error.CopyFrom(to_status(answer))
        return
    row.lag = max(0, row.log_end_offset - answer.offset) if answer.HasField("timestamp_ms") else 0
    row.lag_time.FromMilliseconds(max(0, now_ms - answer.timestamp_ms) if row.lag else 0)


def _bound_queries(row: pb.GroupPartition) -> Iterable[consumer.OffsetQuery]:
    yield query_of(row.topic_id, row.partition, earliest=consumer.EarliestOffset())
    yield query_of(row.topic_id, row.partition, latest=consumer.LatestOffset())


def _add_bounds(row: pb.GroupPartition, start: OffsetOrError, end: OffsetOrError) -> None:
    for answer in (start, end):
        if isinstance(answer, PenstockError):
            row.error.CopyFrom(to_status(answer))
            return
    if isinstance(start, PenstockError) or isinstance(end, PenstockError):
        return
    row.log_start_offset, row.log_end_offset = start.offset, end.offset
    if row.HasField("committed"):
        row.lag = max(0, end.offset - max(row.committed.offset, start.offset))

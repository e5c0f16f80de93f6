"""The lag of a group: its committed offsets compared with the log ends that the leaders report.

Lag counts from the next record that can be read. So transaction markers and aborted records at the end of a log do not
count. Records of an undecided transaction do count, because a reader waits for them. They and all later
offsets are also counted on their own, as *held back*.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from penstock.node.requests.offset_lookup import COMMITTED, UNCOMMITTED, LeaderOffsetFetcher, OffsetOrError, query_of
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import NO_LEADER, ConsumerGroupMetadata, MetadataImage
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1 import group_service_pb2 as pb

MAX_REMEMBERED = 50_000
"""The most positions in tiers whose times a node remembers."""
KEPT_MS, KEPT_SHARE = 600_000, 0.1
"""A group that moves keeps the time of an earlier position for so long, or until it has read this share of its lag."""


class _LaggingPartition(NamedTuple):
    """A partition whose log does not end at the group's position."""

    group_id: str
    row: pb.GroupPartition
    position: int


class _SeenRecord(NamedTuple):
    """The next record that a leader has found from a position on, and when (wall ms)."""

    position: int
    offset: int
    timestamp_ms: int
    seen_ms: int


class TierTimeCache:
    """The times of the records at which groups stand in tiered storage. Loop thread only.

    The lag is measured again and again, and a search in a tier loads a block from the bucket. With this cache, a group
    that rests costs one search, and one that moves costs few. The age of its next record may then be too high.
    """

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._seen: OrderedDict[tuple[str, bytes, int], _SeenRecord] = OrderedDict()

    def is_in_tier(self, row: pb.GroupPartition, offset: int) -> bool:
        """Return whether the partition's tier has an offset. The disks may have it too."""
        pointer = self._image().tiers.get(row.topic_id, {}).get(row.partition)
        return pointer is not None and offset < pointer.end_offset

    def get(self, behind: _LaggingPartition, now_ms: int) -> consumer.FoundOffset | None:
        """Return what stands for the leader's answer, or None if the leader must be asked."""
        group_id, row, position = behind
        seen = self._seen.get(key := (group_id, row.topic_id, row.partition))
        if seen is None or position < seen.position or not self.is_in_tier(row, position):
            return None
        is_near = position - seen.offset <= KEPT_SHARE * (row.log_end_offset - seen.offset)
        if position > seen.offset and not (is_near and 0 <= now_ms - seen.seen_ms < KEPT_MS):
            return None
        self._seen.move_to_end(key)
        return consumer.FoundOffset(offset=max(position, seen.offset), timestamp_ms=seen.timestamp_ms)

    def put(self, behind: _LaggingPartition, found: consumer.FoundOffset, now_ms: int) -> None:
        """Remember a leader's answer, if its position is in a tier."""
        group_id, row, position = behind
        if found.HasField("timestamp_ms") and self.is_in_tier(row, position):
            key = group_id, row.topic_id, row.partition
            self._seen[key] = _SeenRecord(position, found.offset, found.timestamp_ms, now_ms)
            self._seen.move_to_end(key)
            if len(self._seen) > MAX_REMEMBERED:
                self._seen.popitem(last=False)


async def add_lag(
    groups: Mapping[str, Sequence[pb.GroupPartition]],
    leaders: LeaderOffsetFetcher,
    times: TierTimeCache,
    now_ms: int,
    timeout_s: float,
    *,
    with_ends: bool = False,
) -> None:
    """Add log start and end to each row, and the lag if an offset is committed. `with_ends` adds `records_end`.

    If a leader does not answer, the row gets an error. If only a tier is slow or cannot be read, it lacks `lag_time`.
    Asks the leaders up to three times, each for `timeout_s`. `groups` has the rows of each group, by its id. What
    several groups need is asked for once.
    """
    await add_bounds([row for rows in groups.values() for row in rows], leaders, timeout_s, with_ends=with_ends)
    behind: list[_LaggingPartition] = []
    for group_id, row in ((group_id, row) for group_id, rows in groups.items() for row in rows):
        if row.HasField("lag") and row.lag:
            lagging = _LaggingPartition(group_id, row, max(row.committed.offset, row.log_start_offset))
            if (known := times.get(lagging, now_ms)) is not None:
                _add_next(row, known, now_ms)
            else:
                behind.append(lagging)
    undecided = []
    for lagging, answer in await _next_records(behind, leaders, timeout_s, COMMITTED):
        if not isinstance(answer, PenstockError):
            times.put(lagging, answer, now_ms)
        if _is_unanswered_by_tier(lagging, answer, times):
            continue
        stable = _stable_end(lagging, answer)
        if stable is None:
            _add_next(lagging.row, answer, now_ms)
        else:
            undecided.append(lagging._replace(position=stable))
    for lagging, answer in await _next_records(undecided, leaders, timeout_s, UNCOMMITTED):
        _add_next(lagging.row, answer, now_ms)


async def add_bounds(
    rows: Sequence[pb.GroupPartition], leaders: LeaderOffsetFetcher, timeout_s: float, *, with_ends: bool = False
) -> None:
    """Take the first step of `add_lag`, for which no leader reads its log.

    A lag above 0 then lacks `lag_time`, and is an upper bound: the group may stand before a marker or a gap.
    """
    distinct = {(row.topic_id, row.partition): row for row in rows}
    found = await leaders.find([one for row in distinct.values() for one in _bound_queries(row, with_ends)], timeout_s)
    bounds = dict(zip(distinct, zip(found[::2], found[1::2], strict=True), strict=True))
    for row in rows:
        _add_bounds(row, *bounds[row.topic_id, row.partition])
        if row.HasField("lag") and not row.lag:
            row.lag_time.FromMilliseconds(0)


def without_unused(group: ConsumerGroupMetadata, rows: Iterable[pb.GroupPartition]) -> list[pb.GroupPartition]:
    """Return the rows, after `add_lag`, but not those of empty partitions that have no commit and are not assigned."""
    targets = {partition for member in group.members.values() for partition in member.target}
    return [
        row
        for row in rows
        if row.HasField("committed")
        or row.member_id
        or not row.HasField("log_end_offset")
        or row.log_start_offset < row.log_end_offset
        or (row.topic_id, row.partition) in targets
    ]


def leader_of(image: MetadataImage, row: pb.GroupPartition) -> int:
    """Return the node that leads a row's partition, or NO_LEADER."""
    info = image.partition(row.topic_id, row.partition)
    return NO_LEADER if info is None else info.leader


async def _next_records(
    behind: Sequence[_LaggingPartition],
    leaders: LeaderOffsetFetcher,
    timeout_s: float,
    isolation: common_pb2.Isolation.ValueType,
) -> list[tuple[_LaggingPartition, OffsetOrError]]:
    places = [(one.row.topic_id, one.row.partition, one.position) for one in behind]
    distinct = list(dict.fromkeys(places))
    queries = [query_of(topic_id, partition, offset=offset) for topic_id, partition, offset in distinct]
    answers = dict(zip(distinct, await leaders.find(queries, timeout_s, isolation), strict=True))
    return [(one, answers[place]) for one, place in zip(behind, places, strict=True)]


def _is_unanswered_by_tier(behind: _LaggingPartition, answer: OffsetOrError, times: TierTimeCache) -> bool:
    """Return whether the search is late, or the leader has given back the offset because it cannot read its tier."""
    if isinstance(answer, PenstockError):
        return answer.outcome is Outcome.RETRIABLE and times.is_in_tier(behind.row, behind.position)
    is_below_end = not answer.HasField("timestamp_ms") and answer.offset < behind.row.log_end_offset
    return is_below_end and times.is_in_tier(behind.row, answer.offset)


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
    row.held_back = min(row.held_back, row.lag)
    row.lag_time.FromMilliseconds(max(0, now_ms - answer.timestamp_ms) if row.lag else 0)


def _bound_queries(row: pb.GroupPartition, with_records_end: bool) -> Iterable[consumer.OffsetQuery]:
    yield query_of(row.topic_id, row.partition, earliest=consumer.EarliestOffset())
    yield query_of(row.topic_id, row.partition, latest=consumer.LatestOffset(with_records_end=with_records_end))


def _add_bounds(row: pb.GroupPartition, start: OffsetOrError, end: OffsetOrError) -> None:
    for answer in (start, end):
        if isinstance(answer, PenstockError):
            row.error.CopyFrom(to_status(answer))
            return
    if isinstance(start, PenstockError) or isinstance(end, PenstockError):
        return
    row.log_start_offset, row.log_end_offset = start.offset, end.offset
    if end.HasField("records_end"):
        row.records_end = end.records_end
    if row.HasField("committed"):
        row.lag = max(0, end.offset - max(row.committed.offset, start.offset))
        if end.HasField("last_stable_offset"):
            row.held_back = min(row.lag, end.offset - end.last_stable_offset)

"""The calls of the web console that read records."""

import asyncio
from collections.abc import Sequence

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.offsets import EARLIEST, LATEST, LOOKUP_S, ask_leaders
from penstock.node.console.records.following import Follower
from penstock.node.console.records.matching import RecordMatcher
from penstock.node.console.records.paging import Order
from penstock.node.console.records.search import RecordSearch, RecordSources
from penstock.node.console.records.typed import partitions_of
from penstock.node.guard.quotas.interceptor import meter_of
from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter
from penstock.node.guard.quotas.rules import CONSUMED
from penstock.node.guard.quotas.throttling import PATIENCE_S, pause_of
from penstock.node.requests.locator import partition_of_topic
from penstock.node.requests.offset_lookup import UNCOMMITTED, OffsetOrError, query_of
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1.consumer_service_pb2 import FoundOffset

DEFAULT_LIMIT = 50
MAX_LIMIT = 500
_LIVE = Order(newest_first=False, waits=False)
TIER_LOOKUP_S = 10.0
"""Replaces LOOKUP_S for a search by time in a topic with tiered storage."""
MAX_PATIENT = 100
"""With more partitions than this, leaders that do not answer at once are not retried: that would keep the node busy."""


class ConsoleRecordsService:
    """The handlers of the console's calls that read records."""

    def __init__(self, sources: RecordSources, quotas: QuotaManager) -> None:
        self._sources, self._quotas = sources, quotas

    async def ReadRecords(self, request: pb.ReadRecordsRequest, context: Context) -> pb.ReadRecordsResponse:  # noqa: N802
        """Search a part of a topic."""
        topic, meter = self._topic(request.topic, request.topic_id), self._meter(context)
        RecordMatcher(request.filter)  # refuses a bad filter before anything is read
        if request.spans:
            _check_spans(topic, request.spans)
            response = pb.ReadRecordsResponse(spans=request.spans)
        else:
            response = await self._begin(topic, request)
        search, spans = RecordSearch(self._sources, topic), list(response.spans)
        limit = min(request.limit or DEFAULT_LIMIT, MAX_LIMIT)
        scan = pb.ScanTask(filter=request.filter, backwards=request.newest_first, limit=limit)
        await search.use_index(spans, scan)
        records = await search.run(spans, scan, Order(request.newest_first))
        await _charge(meter, search)
        rest, failed = search.rest(spans), {one.partition for one in search.unread}
        return pb.ReadRecordsResponse(
            records=records,
            spans=rest,
            later_spans=response.later_spans,
            unread=[*response.unread, *search.unread],
            passed_offsets=_size([span for span in spans if span.partition not in failed]) - _size(rest),
            undecoded=search.undecoded,
            topic_id=topic.topic_id,
            held_back=response.held_back,
        )

    async def _begin(self, topic: TopicInfo, request: pb.ReadRecordsRequest) -> pb.ReadRecordsResponse:
        """Return the spans of a new search, without empty ones, and the partitions whose spans are unknown."""
        partitions, wanted = partitions_of(request.partitions, len(topic.partitions)), request.filter
        since = {"timestamp_ms": wanted.since_ms} if wanted.HasField("since_ms") else EARLIEST
        positions = [since, LATEST, *[{"timestamp_ms": wanted.until_ms}] * wanted.HasField("until_ms")]
        queries = [query_of(topic.topic_id, number, **position) for number in partitions for position in positions]
        is_timed = wanted.HasField("since_ms") or wanted.HasField("until_ms")
        timeout_s = TIER_LOOKUP_S if is_timed and topic.topic_id in self._sources.locator.image.tiers else LOOKUP_S
        if len(partitions) <= MAX_PATIENT:
            offsets = await self._sources.leaders.find(queries, timeout_s, UNCOMMITTED)
        else:
            offsets = await ask_leaders(self._sources.leaders, queries, timeout_s, UNCOMMITTED)
        response = pb.ReadRecordsResponse()
        for at, number in enumerate(partitions):
            _add_spans(response, number, offsets[len(positions) * at : len(positions) * (at + 1)], wanted.from_offset)
        return response

    async def FollowRecords(self, request: pb.FollowRecordsRequest, context: Context) -> pb.FollowRecordsResponse:  # noqa: N802
        """Return the records behind the positions, and the next positions."""
        topic, meter = self._topic(request.topic), self._meter(context)
        RecordMatcher(request.filter)  # refuses a bad filter before anything is read
        partitions = partitions_of(request.partitions, len(topic.partitions))
        last = request.positions if request.HasField("positions") else None
        follower = Follower(topic.topic_id, len(topic.partitions), last)
        queries = [query_of(topic.topic_id, number, **LATEST) for number in partitions]
        ends = dict(
            zip(partitions, await ask_leaders(self._sources.leaders, queries, LOOKUP_S, UNCOMMITTED), strict=True)
        )
        known = {number: end for number, end in ends.items() if isinstance(end, FoundOffset)}
        search, spans = RecordSearch(self._sources, topic), follower.spans(known, request.filter.from_offset)
        records = await search.run(spans, pb.ScanTask(filter=request.filter, limit=MAX_LIMIT), _LIVE)
        for left in search.left:
            follower.advance(left.partition, left.start, search.deleted.get(left.partition, range(0)))
        rest = search.rest(spans)
        follower.positions.next_partition = rest[0].partition if rest else 0
        await _charge(meter, search)
        silent = (_unread(number, end) for number, end in ends.items() if isinstance(end, PenstockError))
        return pb.FollowRecordsResponse(
            records=records,
            positions=follower.positions,
            unread=[*silent, *search.unread],
            gaps=follower.gaps,
            held_back=sum(end.offset - end.last_stable_offset for end in known.values()),
            behind=_size(rest),
            undecoded=search.undecoded,
        )

    async def GetRecord(self, request: pb.GetRecordRequest, context: Context) -> pb.GetRecordResponse:  # noqa: N802
        """Return a record whole."""
        scan = pb.ScanTask(offsets=[request.offset], is_whole=True, limit=1)
        answer = await self._at_offsets(self._topic(request.topic, request.topic_id), request.partition, scan, context)
        return pb.GetRecordResponse(record=next(iter(answer.records), None))

    async def ExportRecords(self, request: pb.ExportRecordsRequest, context: Context) -> pb.ExportRecordsResponse:  # noqa: N802
        """Return the first of some records as lines."""
        offsets = list(request.offsets)
        if not request.format or not 0 < len(offsets) <= MAX_LIMIT or offsets != sorted(offsets):
            raise PenstockError(Reason.INVALID_ARGUMENT, f"name a format, and 1 to {MAX_LIMIT} ascending offsets")
        scan = pb.ScanTask(offsets=offsets, format=request.format, limit=MAX_LIMIT)
        answer = await self._at_offsets(self._topic(request.topic, request.topic_id), request.partition, scan, context)
        done = sum(offset < answer.reached for offset in offsets)
        return pb.ExportRecordsResponse(head=answer.head, lines=answer.lines, done=done)

    async def _at_offsets(
        self, topic: TopicInfo, partition: int, scan: pb.ScanTask, context: Context
    ) -> pb.RecordAnswer:
        partition_of_topic(topic, partition)
        meter, search = self._meter(context), RecordSearch(self._sources, topic)
        answer = await search.at_offsets(partition, scan)
        await _charge(meter, search)
        return answer

    def _topic(self, name: str, topic_id: bytes = b"") -> TopicInfo:
        topic = self._sources.locator.topic_named(name)
        if topic_id and topic_id != topic.topic_id:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"topic {name!r} was deleted and created again: search again")
        return topic

    def _meter(self, context: Context) -> QuotaMeter:
        """Return the meter to charge for reads. Raises THROTTLED if the caller is above its quota."""
        meter = meter_of(self._quotas, context)
        pause_of(meter, (CONSUMED,))
        return meter


async def _charge(meter: QuotaMeter, search: RecordSearch) -> None:
    await asyncio.sleep(min(PATIENCE_S, meter.charge(CONSUMED, search.size)))


def _add_spans(response: pb.ReadRecordsResponse, partition: int, answers: Sequence[OffsetOrError], least: int) -> None:
    """Add a partition's spans. `answers` are its start, its end, and perhaps the first offset that is too late."""
    offsets = []
    for answer in answers:
        if isinstance(answer, PenstockError):
            response.unread.append(_unread(partition, answer))
            return
        offsets.append(answer)
    start, end = max(offsets[0].offset, least), offsets[1].last_stable_offset
    response.held_back += offsets[1].offset - end
    middle = max(start, min(offsets[-1].offset, end))
    if start < middle:
        response.spans.add(partition=partition, start=start, end=middle)
    if middle < end:
        response.later_spans.add(partition=partition, start=middle, end=end)


def _unread(partition: int, error: PenstockError) -> pb.UnreadPartition:
    return pb.UnreadPartition(partition=partition, error=to_status(error))


def _size(spans: Sequence[pb.RecordSpan]) -> int:
    return sum(span.end - span.start for span in spans)


def _check_spans(topic: TopicInfo, spans: Sequence[pb.RecordSpan]) -> None:
    if len({span.partition for span in spans}) < len(spans):
        raise PenstockError(Reason.INVALID_ARGUMENT, "spans has a partition twice")
    for span in spans:
        partition_of_topic(topic, span.partition)
        if not 0 <= span.start <= span.end:
            text = f"partition {span.partition}: the span {span.start} to {span.end} is not valid"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)

"""Searches a part of a topic for the web console.

The caller repeats its call with the remaining "spans", each a range of offsets in one partition. Each call is limited
in records, bytes and time, which also bounds its memory. A search by key asks the topic's index of keys for its
candidates, if it can name the key's bytes and the index answers. Otherwise all records are candidates.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.internal.v1 import data_pb2, forward_pb2
from penstock.node.console.offsets import LATEST, LOOKUP_S
from penstock.node.console.records.key_lookup import KeyLookup
from penstock.node.console.records.matching import RecordMatcher
from penstock.node.console.records.paging import Order, Scanned
from penstock.node.console.records.process import RecordProcess
from penstock.node.console.records.typed import HEX, bytes_of
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys.reader import KeyReader
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher, query_of
from penstock.node.services.records.partition_reads import MAX_READ_BYTES, ForwardingPartitionReader
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo

MAX_RECORDS = 50_000
"""About how many records one call reads at most."""
MAX_BYTES = 16 * 1024 * 1024
"""About how many uncompressed bytes one call reads at most. The last batch may exceed this."""
STEP_BYTES = 1024 * 1024
"""How much is read from one partition before the next has its turn."""
LONE_STEP_BYTES = 4 * 1024 * 1024
"""The same, if there is only one."""
MAX_S = 1.0
"""After this time, a call begins no further step."""
GROWTH = 8
"""How many times as many offsets a step covers, after one that had too few records."""
READ_TIMEOUT_S = 3.0
SEARCHED_AT_ONCE = 8
"""How many partitions one call reads concurrently."""
MAX_CANDIDATES = 1_000
"""How many records of a key are fetched at a time if other filters may pass over them."""
MAX_KEY_SCHEMAS = 16
"""If keys have more schemas, a scan is cheaper than a lookup for each."""
SAMPLED_RECORDS = 100
"""How many records show whether keys have other schemas than those of their subject, as in a copy of a topic."""


@dataclass(frozen=True, slots=True)
class RecordSources:
    """The parts of the node by which the console finds and reads records."""

    locator: PartitionLocator
    leaders: LeaderOffsetFetcher
    reads: ForwardingPartitionReader
    process: RecordProcess
    keys: KeyReader


class _Read(NamedTuple):
    """Batches, and the span of which they have all records. Or candidates, and the span that has no others."""

    span: pb.RecordSpan
    batches: list[data_pb2.StoredBatch]
    candidates: Sequence[pb.CandidateRecord] = ()


class RecordSearch:
    """One call's part of a search through a topic."""

    def __init__(self, sources: RecordSources, topic: TopicInfo) -> None:
        self._sources, self._topic = sources, topic
        self._tasks = sources.process.for_call()
        self._scanned: list[Scanned] = []
        self._records = 0
        self._lookup: KeyLookup | None = None
        self.left: list[pb.RecordSpan] = []
        """For each partition that was read, the offsets that are still to be searched."""
        self.deleted: dict[int, range] = {}
        """By partition, offsets of its span that were deleted from the start of the log."""
        self.unread: list[pb.UnreadPartition] = []
        self.undecoded = pb.Undecoded()
        self.size = 0
        """The uncompressed bytes that were read."""

    async def use_index(self, spans: Sequence[pb.RecordSpan], scan: pb.ScanTask) -> None:
        """Let `run` find a key through the topic's index, where that finds the same as a scan."""
        if spans and scan.filter.key and self._topic.config.key_index:
            with contextlib.suppress(PenstockError):  # the scan reports what cannot be read
                if (keys := await self._keys_shown_as(scan.filter.key, spans[0])) is not None:
                    self._lookup = KeyLookup(self._sources.keys, self._topic, keys, backwards=scan.backwards)

    async def _keys_shown_as(self, text: str, span: pb.RecordSpan) -> list[bytes] | None:
        """Return the bytes of all keys that match a text, or None if they are not known."""
        await self._tasks.catch_up()
        registry, plain = self._tasks.registry, bytes_of(text, "Key")
        if not registry.schemas or text.startswith(HEX):
            return [plain]
        subject = registry.subjects.get(f"{self._topic.name}-key")
        schema_ids = {version.schema_id for version in subject.versions} if subject else set()
        schema_ids.update(await self._sampled_schemas(text, span))
        if len(schema_ids) > MAX_KEY_SCHEMAS:
            return None
        spelled = await self._tasks.spell(text, schema_ids) if schema_ids else ()
        return None if spelled is None else list(dict.fromkeys([plain, *spelled]))

    async def _sampled_schemas(self, text: str, span: pb.RecordSpan) -> Sequence[int]:
        """Return the schemas of the last keys of a span."""
        last = pb.RecordSpan(partition=span.partition, start=max(span.start, span.end - SAMPLED_RECORDS), end=span.end)
        read = await self._read(last, STEP_BYTES)
        self.deleted.clear()
        task = pb.ScanTask(topic=self._topic.name, span=read.span, batches=read.batches, limit=SAMPLED_RECORDS)
        task.filter.key = text
        return (await self._tasks.scan(task)).key_schemas

    async def run(self, spans: Sequence[pb.RecordSpan], scan: pb.ScanTask, order: Order) -> list[pb.ShownRecord]:
        """Search the spans as far as the limits allow, and return a page. `scan` has filter, direction and limit."""
        share = max(1, MAX_RECORDS // max(1, len(spans)))
        window = share if RecordMatcher(scan.filter).is_selective else min(scan.limit, share)
        size = STEP_BYTES if len(spans) > 1 else LONE_STEP_BYTES
        in_turn, deadline = sorted(spans, key=order.rank), loop_s() + MAX_S
        page = order.page((), (), scan.limit)
        for end in range(SEARCHED_AT_ONCE, len(in_turn) + SEARCHED_AT_ONCE, SEARCHED_AT_ONCE):
            await asyncio.gather(
                *(self._turn(one, scan, window, deadline, size) for one in in_turn[end - SEARCHED_AT_ONCE : end])
            )
            is_spent = self._is_spent(deadline)
            following = in_turn[end : end + 1]  # no later one has a lower rank
            if is_spent or not following or following[0].HasField("reached_ms"):
                page = order.page(self._scanned, following, scan.limit)
                if is_spent or page.is_full:
                    break
        self.left = page.left
        return page.records

    def rest(self, spans: Sequence[pb.RecordSpan]) -> list[pb.RecordSpan]:
        """Return what `run` has left of its spans, those first that have had no turn. Unread ones are left out."""
        had_turn = {one.partition for one in self.left} | {one.partition for one in self.unread}
        begun = (span for span in self.left if span.start < span.end)
        return [*(span for span in spans if span.partition not in had_turn), *begun]

    async def at_offsets(self, partition: int, scan: pb.ScanTask) -> pb.RecordAnswer:
        """Scan for the records at `scan.offsets`, or at the first of them. `reached` says how far it has come."""
        span = pb.RecordSpan(partition=partition, start=scan.offsets[0], end=scan.offsets[-1] + 1)
        return await self._scan(await self._read(span, STEP_BYTES), scan)

    async def _turn(self, span: pb.RecordSpan, scan: pb.ScanTask, window: int, deadline: float, size: int) -> None:
        """Search about `window` records of a span. Where compaction or aborts have left few, the steps grow."""
        turn, records, offsets = Scanned(span, (), range(span.start, span.end), None), 0, window
        while True:
            rest = pb.RecordSpan(partition=span.partition, start=turn.left.start, end=turn.left.stop)
            try:
                answer, left = await self._step(rest, scan, offsets, size)
            except PenstockError as error:
                if len(turn.left) < span.end - span.start:
                    break  # what was found is listed. If the page needs more, the next call meets the error
                self.unread.append(pb.UnreadPartition(partition=span.partition, error=to_status(error)))
                return
            offsets = GROWTH * max(1, len(turn.left) - len(left))
            reached_ms = answer.reached_ms if answer.HasField("reached_ms") else turn.reached_ms
            turn = Scanned(span, (*turn.found, *answer.records), left, reached_ms)
            records += answer.scanned_records
            is_enough = records >= window or len(turn.found) >= scan.limit or span.partition in self.deleted
            if not left or is_enough or self._is_spent(deadline):
                break
        self._scanned.append(turn)

    def _is_spent(self, deadline: float) -> bool:
        return self._records >= MAX_RECORDS or self.size >= MAX_BYTES or loop_s() >= deadline

    async def _step(
        self, span: pb.RecordSpan, scan: pb.ScanTask, window: int, size: int
    ) -> tuple[pb.RecordAnswer, range]:
        """Search the beginning of a span, or backwards its end. Return the answer, and what is left of the span."""
        read = await self._look_up(span, scan) or await self._read_step(span, scan, window, size)
        answer = await self._scan(read, scan)
        if scan.backwards:
            is_at_log_start = span.partition in self.deleted and answer.reached == read.span.start
            return answer, range(span.start, span.start if is_at_log_start else answer.reached)
        passed = self.deleted.get(span.partition, range(0)).stop
        return answer, range(min(span.end, max(answer.reached, passed)), span.end)

    async def _look_up(self, span: pb.RecordSpan, scan: pb.ScanTask) -> _Read | None:
        """Return the candidates that the index has, or None if the span must be scanned."""
        if self._lookup is None:
            return None
        wanted = scan.filter
        has_others = bool(wanted.text) or wanted.HasField("since_ms") or wanted.HasField("until_ms")
        try:
            part, records = await self._lookup.candidates(
                span.partition, range(span.start, span.end), MAX_CANDIDATES if has_others else scan.limit
            )
        except PenstockError:  # it is not ready, or the partition cannot be read: the scan says which
            return None
        if not part:
            return None
        return _Read(pb.RecordSpan(partition=span.partition, start=part.start, end=part.stop), [], records)

    async def _read_step(self, span: pb.RecordSpan, scan: pb.ScanTask, window: int, size: int) -> _Read:
        if scan.backwards:
            return await self._read_end(span, window, size)
        end = min(span.end, span.start + window)
        return await self._read(pb.RecordSpan(partition=span.partition, start=span.start, end=end), size)

    async def _read_end(self, span: pb.RecordSpan, window: int, size: int) -> _Read:
        """Read about `size` bytes from the end of a span, and at most `window` offsets."""
        start, lowest = max(span.start, span.end - window), span.end
        while True:
            read = await self._read(pb.RecordSpan(partition=span.partition, start=start, end=span.end), size)
            lowest = min(lowest, read.span.start)  # it is in the window, and the log has begun there or before
            if read.span.end == span.end:
                if read.batches and span.partition not in self.deleted:
                    # A scan costs as much as its whole batches, so leave no part of one to the next step.
                    read.span.start = max(lowest, min(read.span.start, read.batches[0].base_offset))
                return read
            # The records are larger than expected. Retry with a window nearer to the end, which matters most.
            fitting = read.span.end - max(start, read.batches[0].base_offset)
            start = span.end - max(1, fitting * 3 // 4)
            self.deleted.pop(span.partition, None)

    async def _read(self, span: pb.RecordSpan, size: int) -> _Read:
        """Read about `size` bytes from the start of a span on."""
        batches: list[data_pb2.StoredBatch] = []
        start, offset, read_bytes = span.start, span.start, 0
        while offset < span.end and read_bytes < size:
            try:
                more = await self._batches(span.partition, offset)
            except PenstockError as error:
                if error.reason is not Reason.OFFSET_BELOW_START:
                    raise
                if batches:
                    break  # the next step names the gap
                start = offset = max(offset + 1, int(error.metadata["log_start_offset"]))
                self.deleted[span.partition] = range(span.start, offset)
                continue
            if not more:
                offset = span.end
                break
            batches += (batch for batch in more if batch.base_offset < span.end)
            read_bytes += sum(len(batch.batch) for batch in more)
            offset = more[-1].last_offset + 1
        end = min(offset, span.end)
        return _Read(pb.RecordSpan(partition=span.partition, start=min(start, end), end=end), batches)

    async def _batches(self, partition: int, offset: int) -> Sequence[data_pb2.StoredBatch]:
        """Return batches from an offset on, or none if the partition has no committed record from there on."""
        topic_id = self._topic.topic_id
        request = forward_pb2.ForwardReadRequest(
            topic_id=topic_id, partition=partition, offset=offset, max_bytes=MAX_READ_BYTES
        )
        if batches := await self._sources.reads.read(request, READ_TIMEOUT_S):
            return batches
        # A new leader returns nothing until it knows what is committed. A lookup of the end waits for that.
        (end,) = await self._sources.leaders.find([query_of(topic_id, partition, **LATEST)], LOOKUP_S, COMMITTED)
        if isinstance(end, PenstockError):
            raise end
        return await self._sources.reads.read(request, READ_TIMEOUT_S)

    async def _scan(self, read: _Read, scan: pb.ScanTask) -> pb.RecordAnswer:
        task = pb.ScanTask(topic=self._topic.name, span=read.span, batches=read.batches, candidates=read.candidates)
        task.MergeFrom(scan)
        answer = await self._tasks.scan(task)
        self._records += answer.scanned_records
        self.size += answer.scanned_bytes
        self.undecoded.count += answer.undecoded.count
        self.undecoded.problem = self.undecoded.problem or answer.undecoded.problem
        return answer

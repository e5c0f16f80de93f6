"""The leaders' side of reads by key: answers for the partitions that this node is confirmed to lead.

Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from weakref import WeakValueDictionary

from penstock.internal.v1 import keys_pb2 as pb
from penstock.node.partitions.keys.conditional_append import until_decided
from penstock.node.partitions.keys.led_log import LedLog, ViewOutdatedError
from penstock.node.partitions.keys.lookup import AnswerBudget, Deferred, EmptySpans, KeyLookup, Latest, OpenRecordError
from penstock.node.partitions.keys.opened_batches import OpenedBatchCache
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys.calls import all_of
from penstock.node.requests.keys.confirmation import LeaderConfirmer
from penstock.node.requests.keys.decisions import DecisionReader
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import KEY_ANSWER_BYTES
from penstock.protocol.reasons import Reason
from penstock.protocol.varints import varint
from penstock.raft.metadata.image import TopicInfo

READ_METHOD, HISTORY_METHOD = "ReadKeys", "ReadKeyHistory"
LOOKUPS_AT_ONCE = 4
"""How many partitions one call searches at a time. Fewer than that take turns, which saves their tasks."""
SINGLE_READS = 32
"""How many reads for a single caller a node works on at a time. Each may hold an answer's worth of records."""
_RECORD = b"\n"  # the tag of KeyResult.record

type _Search = tuple[KeyLookup, Sequence[int]]
"""A partition's lookup, and the positions of the keys that it may have."""


class LedLogs:
    """The source of this node's LedLogs, and what they share."""

    def __init__(self, locator: PartitionLocator) -> None:
        self._locator = locator
        self._cache = OpenedBatchCache()
        self.empty_spans = EmptySpans()

    def topic(self, topic_id: bytes) -> TopicInfo:
        """Return the topic that another node has named. Errors are retriable, since either may have old metadata."""
        topic = self._locator.image.topics.get(topic_id)
        if topic is None:
            raise PenstockError(
                Reason.LEADER_NOT_AVAILABLE, f"a leader does not know topic {topic_id.hex()}; try again"
            )
        if topic.config.restoring:
            text = f"topic {topic.name!r} is being restored from backup {topic.config.restoring!r}: it lacks records"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text, {"topic": topic.name})
        return topic

    def of(self, topic: TopicInfo, index: int, deadline_s: float) -> LedLog:
        """Return the log of a partition that this node leads. Raises NOT_LEADER and other retriable errors."""
        if index >= len(topic.partitions):
            raise _other_partitions(topic)
        return LedLog(self._locator.leader_of(topic.topic_id, index), self._cache, deadline_s)


def _other_partitions(topic: TopicInfo) -> PenstockError:
    return PenstockError(Reason.METADATA_BEHIND, f"the nodes differ on the partitions of {topic.name!r}; try again")


class LeaderKeyReader:
    """The handlers of the calls that a KeyReader makes."""

    def __init__(self, logs: LedLogs, confirmer: LeaderConfirmer, decisions: DecisionReader) -> None:
        self._logs, self._confirmer, self._decisions = logs, confirmer, decisions
        self._single_reads = asyncio.Semaphore(SINGLE_READS)
        self._topics_reads = WeakValueDictionary[bytes, asyncio.Semaphore]()

    async def read_keys(self, data: bytes, _: float) -> bytes:
        """Answer a ReadKeysRequest."""
        request = pb.ReadKeysRequest.FromString(data)
        topic, deadline_s = self._logs.topic(request.topic_id), loop_s() + request.patience_ms / 1000
        if request.homes and request.partition_count != len(topic.partitions):
            raise _other_partitions(topic)
        logs = [self._logs.of(topic, index, deadline_s) for index in request.partitions]
        if not request.is_alone:
            return await self._read_keys(request, topic, logs)
        async with self._single_read(topic, logs):
            return await self._read_keys(request, topic, logs)

    @asynccontextmanager
    async def _single_read(self, topic: TopicInfo, logs: Sequence[LedLog]) -> AsyncIterator[None]:
        """Hold a place for a read. One that waits for an index has none, and one topic never has all."""
        for log in logs:
            await log.view()
        of_topic = self._topics_reads.setdefault(topic.topic_id, asyncio.Semaphore(SINGLE_READS // 2))
        async with of_topic, self._single_reads:
            yield

    async def _read_keys(self, request: pb.ReadKeysRequest, topic: TopicInfo, logs: Sequence[LedLog]) -> bytes:
        answer, led = _Answer(request), [log.partition for log in logs]
        if request.sender_confirms:  # rule 128
            self._confirmer.leave_to_sender(topic, led, answer.response)
        confirmation = self._confirmer.begin(() if request.sender_confirms else led)
        searches: list[_Search] = []
        for log in logs:
            view = await log.view()
            if positions := answer.positions_for(log):
                searches.append((KeyLookup(log, view, answer.budget), positions))
        if searches:
            left, tasks = iter(searches), min(LOOKUPS_AT_ONCE, 1 + len(searches) // LOOKUPS_AT_ONCE)
            await all_of([self._search(left, answer) for _ in range(tasks)])
        await self._confirmer.finish(confirmation)
        return answer.response.SerializeToString()

    async def _search(self, searches: Iterator[_Search], answer: _Answer) -> None:
        for lookup, positions in searches:
            keys = [answer.keys[position] for position in positions]
            found = await lookup.latest_of_all(keys)
            for at in range(len(keys)) if answer.is_alone else ():
                if found[at] is Deferred.SLOW and (answer.budget is None or answer.budget.left > 0):
                    found[at] = await lookup.latest(keys[at], self._decisions.is_committed, self._logs.empty_spans)
            answer.add(lookup.log, positions, found)

    async def read_history(self, data: bytes, _: float) -> bytes:
        """Answer a ReadKeyHistoryRequest."""
        request = pb.ReadKeyHistoryRequest.FromString(data)
        span, is_committed = range(request.start_offset, request.end_offset), self._decisions.is_committed
        topic = self._logs.topic(request.topic_id)
        log = self._logs.of(topic, request.partition, loop_s() + request.patience_ms / 1000)
        may_end_from = math.inf
        while True:
            try:
                async with self._single_read(topic, (log,)):
                    confirmation = self._confirmer.begin((log.partition,))  # rule 128
                    lookup = KeyLookup(log, await log.view(), AnswerBudget())
                    lookup.may_end_from = may_end_from
                    records, rest = await lookup.history(
                        request.key, span, request.max_records, is_committed, newest_first=request.newest_first
                    )
                    await self._confirmer.finish(confirmation)
                break
            except OpenRecordError as blocked:  # rule 130. Transactions that begin to write later are not waited for
                may_end_from = min(may_end_from, lookup.view.end)
                with suppress(ViewOutdatedError):
                    await until_decided(log, blocked.transaction)
        if span.start > lookup.view.end and not request.newest_first:  # only a confirmed leader may say so
            raise _above_end(log, span.start, lookup.view.end)
        _count_as_sent(log, records)
        response = pb.ReadKeyHistoryResponse(records=records, start_offset=rest.start, end_offset=rest.stop)
        return response.SerializeToString()


def _above_end(log: LedLog, offset: int, end: int) -> PenstockError:
    text = (
        f"partition {log.partition.name}: offset {offset} is beyond the end of the log, {end}. So it is from another "
        "log, as before a copy, a restore or the loss of a site"
    )
    metadata = {"partition": str(log.partition.key.partition), "high_watermark": str(end)}
    return PenstockError(Reason.OFFSET_ABOVE_END, text, metadata)


class _Answer:
    """The response to a ReadKeysRequest, while the partitions are searched."""

    def __init__(self, request: pb.ReadKeysRequest) -> None:
        self.keys, self.is_alone, self.response = request.keys[:], request.is_alone, pb.ReadKeysResponse()
        self._homes, self._count, self._only_strays = request.homes[:], request.partition_count, request.only_strays
        self.budget = (
            None if self._only_strays else AnswerBudget(KEY_ANSWER_BYTES) if len(self.keys) > 1 else AnswerBudget()
        )
        self._by_home: dict[int, list[int]] = {}
        for position, home in enumerate(() if self._only_strays else self._homes):
            self._by_home.setdefault(home, []).append(position)

    def positions_for(self, log: LedLog) -> Sequence[int]:
        """Return the positions of the keys that a partition may have. Its index must have reached its view."""
        index = log.partition.key.partition
        if self._homes and not log.index.has_strays(self._count):
            return self._by_home.get(index, ())
        if self._only_strays:
            return [position for position, home in enumerate(self._homes) if home != index]
        return range(len(self.keys))

    def add(self, log: LedLog, positions: Sequence[int], found: Sequence[Latest]) -> None:
        """Add what a partition has."""
        present, results = list[int](), list[bytes]()
        # A single key has no limit on its size. If it is in a second partition too, nobody gets its records.
        is_needed = not self._only_strays and (len(self.keys) > 1 or not self.response.partitions)
        for position, record in zip(positions, found, strict=True):
            if isinstance(record, Deferred):
                self.response.deferred.append(position)
            elif record is not None:
                _, is_tombstone, encoded = record
                present.append(position)
                results.append(_RECORD + varint(len(encoded)) + encoded if is_needed and not is_tombstone else b"")
        if present:
            self.response.partitions.add(partition=log.partition.key.partition, positions=present, results=results)
            _count_as_sent(log, results)


def _count_as_sent(log: LedLog, records: list[bytes]) -> None:
    traffic = log.partition.traffic
    traffic.sent_records += len(records) - records.count(b"")
    traffic.sent_bytes += sum(map(len, records))

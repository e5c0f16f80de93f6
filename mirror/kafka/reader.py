"""Reads the partitions of a Kafka cluster for a mirror: `fetch` and `inspect` of a MirrorSource.

`fetch` returns committed batches, and `inspect` returns the bounds of logs. Both return a partition's error as a
*fault* in its result, and do not raise it. Fetches are made smaller while Kafka throttles the mirror.
"""

import asyncio
import itertools
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.batches import AbortedTransaction, committed_batches, empty_batch
from penstock.mirror.kafka.cluster import METADATA_TIMEOUT_S, Cluster, time_limit, together
from penstock.mirror.kafka.connection import Connection
from penstock.mirror.kafka.inspection import READ_COMMITTED, Query, fault_of, inspect_at, query_for, unavailable
from penstock.mirror.kafka.lost_epochs import LostEpochJudge
from penstock.mirror.kafka.messages import FETCH, FETCH_0, FETCH_BY_NAME, ErrorCode, Fields, Response, error_text
from penstock.mirror.source import SourceBounds, SourceFault, SourceFaultKind, SourcePosition, SourceRead
from penstock.protocol.address import Address

MAX_FETCH_BYTES = 64 << 20
MIN_PARTITION_BYTES = 1 << 20
"""The least that is asked for per partition. Kafka cuts its answer within a batch, and that part is wasted."""
FETCH_TIMEOUT_S = 120.0
"""The timeout of a response that keeps arriving on a slow link. A silent broker is given up much sooner."""
EMPTY_PAUSE_S = 0.05
"""The pause before repeating a Fetch that came back early and empty, as one above the last stable offset does."""
RENEWAL_WAIT_S = 1.0
"""A call that has only faults waits this long for new metadata, so that the next one goes to the right leader."""
QUOTA_WINDOW_S = 15.0
"""Kafka measures a quota over 11 s by default. A single batch that it still holds back after this time never fits."""
OVER_QUOTA_PAUSE_S = 60.0
"""A partition whose next batch does not fit into the quota is not fetched for this long."""
_OVER_QUOTA = unavailable(
    "Kafka throttles the mirror, and the next batch does not fit into its quota: raise its consumer_byte_rate there, "
    "to above a tenth of the largest batch"
)
_NO_BATCH = unavailable("it sends no batch below its end. If compaction has removed the last, write one more record")
_PASSING = {SourceFaultKind.UNAVAILABLE, SourceFaultKind.UNKNOWN_TOPIC}  # faults that new metadata may cure


@dataclass(slots=True)
class _Progress:
    turn: int = 0
    """The sequence number of the last read that got records of the partition. The lowest is fetched first."""
    is_behind: bool = True  # the position is below the last stable offset
    unreadable: SourceRead | None = None  # the last read, if its batch could not be copied
    paused_until_s: float = 0.0  # above 0: its next batch did not fit into the quota


@dataclass(slots=True)
class _Throttling:
    """The state of a broker whose last answers were empty, because they would have exceeded the quota."""

    halvings: int = 0  # how often the size of requests was halved
    since_s: float = 0.0  # when the first of these answers came
    is_trial: bool = False  # the next request is for one batch alone


class PartitionReader:
    """Reads committed batches, without fetch sessions."""

    def __init__(self, cluster: Cluster, judge: LostEpochJudge, *, verifies: bool) -> None:
        """`judge` decides whether a divergence is real. With `verifies`, a Fetch names topics by id (Kafka 3.1)."""
        self.compacts: dict[str, bool] = {}  # whether each topic is compacted
        self._cluster, self._judge, self._verifies = cluster, judge, verifies
        self._progress: dict[TopicPartition, _Progress] = {}
        self._turns = itertools.count(1)
        self._throttlings: dict[Address, _Throttling] = {}

    async def inspect(self, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """See MirrorSource. The answers are in the order of the positions."""
        if not positions:
            return []
        try:
            async with time_limit(METADATA_TIMEOUT_S + 1):
                await self._cluster.renew({position.partition.topic for position in positions})
        except MirrorError as error:
            return [SourceRead(position, fault=unavailable(str(error))) for position in positions]
        queries, reads = self._queries(positions)
        # Kafka refuses a request that has a partition twice.
        requests: dict[tuple[Address, int], list[Query]] = {}
        seen: dict[TopicPartition, int] = {}
        for query in queries:
            repeat = seen[query.position.partition] = seen.get(query.position.partition, 0) + 1
            requests.setdefault((self._cluster.addresses[query.leader], repeat), []).append(query)
        answers = await together(inspect_at(self._cluster, at, some, self._judge) for (at, _), some in requests.items())
        by_position = {read.position: self._with_unreadable(read) for read in itertools.chain(reads, *answers)}
        for position, _, bounds, _ in by_position.values():
            if bounds is not None:  # a throttled Fetch has no bounds, so this is noted here too
                self._progress_of(position.partition).is_behind = position.offset < bounds.stable_end
        return [by_position[position] for position in positions]

    def _with_unreadable(self, read: SourceRead) -> SourceRead:
        """Add the fault of a batch that the last fetch could not read at this position. Only a fetch sees batches."""
        unreadable = self._progress.get(read.position.partition, _Progress()).unreadable
        # The first three fields of a position are its partition, topic id and offset.
        is_same = unreadable is not None and unreadable.position[:3] == read.position[:3]
        return (
            read._replace(fault=unreadable.fault) if unreadable is not None and is_same and read.fault is None else read
        )

    def _queries(self, positions: Sequence[SourcePosition]) -> tuple[list[Query], list[SourceRead]]:
        queries, faults = [], []
        for position in positions:
            query_or_fault = query_for(self._cluster, position)
            if isinstance(query_or_fault, Query):
                queries.append(query_or_fault)
            else:
                faults.append(SourceRead(position, fault=query_or_fault))
        return queries, faults

    async def fetch(
        self, leader: int, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int
    ) -> list[SourceRead]:
        """See MirrorSource."""
        now_s = asyncio.get_running_loop().time()
        paused = {one for one in positions if now_s < self._progress_of(one.partition).paused_until_s}
        queries, reads = self._queries([one for one in positions if one not in paused])
        reads += [SourceRead(one, fault=_OVER_QUOTA) for one in positions if one in paused]
        moved = unavailable(f"broker {leader} is not the leader any more")
        reads += [SourceRead(query.position, fault=moved) for query in queries if query.leader != leader]
        if queries := [query for query in queries if query.leader == leader]:
            wait_s = 0 if reads else wait_ms / 1000
            try:
                async with time_limit(wait_s + FETCH_TIMEOUT_S):
                    reads += await self._poll(self._cluster.addresses[leader], queries, max_bytes, wait_s)
            except MirrorError as error:
                reads += [SourceRead(query.position, fault=unavailable(str(error))) for query in queries]
        elif not reads:
            await asyncio.sleep(wait_ms / 1000)
        failed = {read.position.partition.topic for read in reads if read.fault and read.fault.kind in _PASSING}
        renewals = {task for name in failed if (task := self._cluster.renew_soon(name)) is not None}
        if renewals and all(read.fault for read in reads):
            await asyncio.wait(renewals, timeout=RENEWAL_WAIT_S)
        return reads

    async def _poll(self, address: Address, queries: list[Query], max_bytes: int, wait_s: float) -> list[SourceRead]:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + wait_s
        while True:
            async with self._cluster.brokers.connection(address, fetches=True) as connection:
                if connection.throttled_until_s > max(deadline_s, loop.time()):
                    await asyncio.sleep(max(deadline_s - loop.time(), EMPTY_PAUSE_S))
                    return []
                left_s = max(0.0, deadline_s - max(loop.time(), connection.throttled_until_s))
                throttling = self._throttlings.get(address) or _Throttling()
                behind = [one.position for one in queries if self._progress_of(one.position.partition).is_behind]
                longest_waiting = min(behind, key=lambda one: self._progress[one.partition].turn, default=None)
                is_trial = throttling.is_trial or bool(
                    longest_waiting and self._progress[longest_waiting.partition].paused_until_s
                )
                fields = self._request(queries, 1 if is_trial else max_bytes >> throttling.halvings, left_s)
                response = await connection.call(FETCH if self._verifies else FETCH_BY_NAME, fields, left_s)
            if response.throttle_time_ms and not response.responses and not response.error_code:
                reads = (
                    [] if longest_waiting is None else self._throttled(connection, longest_waiting, was_trial=is_trial)
                )
            else:
                self._throttlings.pop(address, None)
                if throttling.is_trial:  # one batch fits into the quota; the right request size is not known yet
                    self._throttlings[address] = _Throttling(throttling.halvings)
                reads = await self._reads(connection, address, queries, response)
            left_s = deadline_s - loop.time()
            if any(read.batches or read.fault for read in reads):
                return reads
            await asyncio.sleep(max(0.0, min(left_s, EMPTY_PAUSE_S)))
            if left_s <= EMPTY_PAUSE_S:
                return reads

    def _throttled(self, connection: Connection, first: SourcePosition, *, was_trial: bool) -> list[SourceRead]:
        """Handle an empty answer due to a quota (KIP-219). Return the fault of a partition whose batch never fits.

        Each such answer halves the next request. After QUOTA_WINDOW_S without records, a *trial* asks for one batch. If
        even that is too much, Kafka delays the connection, but charges nothing to the quota. So the other partitions
        continue on a new connection, within the quota.
        """
        now_s, until_s = asyncio.get_running_loop().time(), connection.throttled_until_s
        throttling = self._throttlings.setdefault(connection.address, _Throttling())
        progress, since_s = self._progress[first.partition], throttling.since_s or now_s
        if is_over_quota := progress.paused_until_s > 0 or max(now_s - since_s, until_s - now_s) >= QUOTA_WINDOW_S:
            connection.close()
        if is_over_quota and was_trial:
            progress.turn, progress.paused_until_s = next(self._turns), now_s + OVER_QUOTA_PAUSE_S
            return [SourceRead(first, fault=_OVER_QUOTA)]
        is_trial = until_s - since_s >= QUOTA_WINDOW_S
        self._throttlings[connection.address] = _Throttling(throttling.halvings + 1, since_s, is_trial)
        return []

    def _request(self, queries: list[Query], max_bytes: int, wait_s: float) -> Fields:
        """Build a Fetch request.

        Kafka fills a response in the order of the request, and only its first batch may exceed the limits. So the
        partition that has waited longest comes first, even if its topic has to be named twice for that.
        """
        progress = {one.position.partition: self._progress_of(one.position.partition) for one in queries}
        max_bytes = max(1, min(max_bytes, MAX_FETCH_BYTES))
        behind = sum(one.is_behind for one in progress.values())
        share = min(max_bytes, max(MIN_PARTITION_BYTES, max_bytes // max(1, behind)))
        topics: list[dict[str, Any]] = []
        for query in sorted(queries, key=lambda one: progress[one.position.partition].turn):
            name, index = query.position.partition
            if not topics or topics[-1]["topic"] != name:
                topic_id = UUID(bytes=query.topic_id) if query.topic_id else None
                topics.append({"topic": name, "topic_id": topic_id, "partitions": []})
            topics[-1]["partitions"].append(
                {
                    "partition": index,
                    "current_leader_epoch": query.current_epoch,
                    "fetch_offset": query.position.offset,
                    # The broker must not check an epoch that it has only lost.
                    "last_fetched_epoch": -1 if self._judge.is_sound(query) else query.last_epoch,
                    "partition_max_bytes": share,
                }
            )
        limits = {"max_wait_ms": round(wait_s * 1000), "min_bytes": 1, "max_bytes": max_bytes}
        return {**limits, "isolation_level": READ_COMMITTED, "topics": topics}

    def _progress_of(self, partition: TopicPartition) -> _Progress:
        return self._progress.get(partition) or self._progress.setdefault(partition, _Progress())

    async def _reads(
        self, connection: Connection, address: Address, queries: list[Query], response: Response
    ) -> list[SourceRead]:
        if response.error_code:
            fault = unavailable(f"the broker answered {error_text(response.error_code)}")
            return [SourceRead(query.position, fault=fault) for query in queries]
        names = {one.topic_id: one.position.partition.topic for one in queries}
        by_partition, may_be_cut_short = (
            {one.position.partition: one for one in queries},
            bool(response.throttle_time_ms),
        )
        reads, maybe_diverged, now_ms = [], [], time.time_ns() // 1_000_000
        for topic in response.responses:
            name = names.get(topic.topic_id.bytes, "") if topic.topic_id else topic.topic
            for data in topic.partitions:
                query = by_partition.pop(TopicPartition(name, data.partition_index), None)
                if query is None:
                    continue
                diverging = data.diverging_epoch
                if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE or (diverging and diverging.end_offset >= 0):
                    maybe_diverged.append(query)
                else:
                    read, may_be_cut_short = self._read(query, data, now_ms), may_be_cut_short or bool(data.records)
                    reads.append(read if may_be_cut_short else self._with_gap(read, query, connection))
                data.records = None  # its memory is free for the next partition's batches
        if maybe_diverged:
            changed = unavailable("the leader refused the offset, and then found no fault with it")
            judged = await inspect_at(self._cluster, address, maybe_diverged, self._judge)
            reads += [read if read.fault else read._replace(fault=changed) for read in judged]
        return reads

    def _with_gap(self, read: SourceRead, query: Query, connection: Connection) -> SourceRead:
        """Add an empty batch at the log's end if compaction has removed the last batch there.

        Kafka before 4.0 may do that, and only an empty answer below the end proves it (rule 60 of
        docs/internals/replication-rules.md).
        """
        end = read.bounds.stable_end if read.bounds else 0
        if read.position.offset >= end or not self.compacts.get(read.position.partition.topic):
            return read
        if connection.version(FETCH_0) is None:
            return read._replace(fault=_NO_BATCH)
        return read._replace(batches=[empty_batch(end - 1, end - 1, query.current_epoch, 0)])

    def _read(self, query: Query, data: Any, now_ms: int) -> SourceRead:
        position = query.position
        if fault := _refusal(data):
            return SourceRead(position, fault=fault)
        bounds = SourceBounds(max(0, data.log_start_offset), data.last_stable_offset, data.high_watermark)
        progress = self._progress_of(position.partition)
        progress.is_behind = position.offset < bounds.stable_end
        if not data.records:
            return SourceRead(position, (), bounds)
        aborted = [AbortedTransaction(one.producer_id, one.first_offset) for one in data.aborted_transactions or ()]
        batches, fault = committed_batches(data.records, aborted, position.offset, bounds.stable_end, now_ms)
        if batches and self._judge.was_asked(query) and batches[0].leader_epoch < query.last_epoch:
            batches, fault = [], SourceFault(SourceFaultKind.DIVERGED, "its log goes on in an older leader epoch")
        read = SourceRead(position, batches, bounds, fault)
        if batches or fault:
            progress.turn, progress.paused_until_s = next(self._turns), 0.0
            progress.unreadable = read if fault and fault.kind is SourceFaultKind.UNREADABLE else None
        return read


def _refusal(data: Any) -> SourceFault | None:
    if data.error_code:
        return fault_of(data.error_code)
    if data.preferred_read_replica >= 0 and not data.records:
        return unavailable("the leader sends readers to a follower, by its replica.selector.class")
    if data.last_stable_offset < 0:
        return unavailable("the leader tells no last stable offset")
    return None

"""ListOffsets: looks up offsets in the partitions that this node leads, and in any others by asking their leaders."""

import asyncio
import contextlib
from collections.abc import Awaitable, Sequence
from functools import partial

import grpc

from penstock.node.cluster.forwarding import RETRIABLE, Effect, Forwarder, Owner, leader_of
from penstock.node.partitions import Partition, TimestampAndOffset
from penstock.node.process.clock import loop_s
from penstock.node.requests.hidden_offsets import LISTED_BATCHES, hidden_among, records_end
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.tier_searches import TierSearches
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1 import consumer_service_pb2_grpc as services

UNCOMMITTED = common_pb2.ISOLATION_READ_UNCOMMITTED
COMMITTED = common_pb2.ISOLATION_READ_COMMITTED
QUERIES = 1_000
"""The maximum number of queries in one call to a leader."""
OffsetOrError = pb.FoundOffset | PenstockError


class LocalOffsetLookup:
    """The lookup of offsets in the partitions that this node leads."""

    def __init__(self, locator: PartitionLocator) -> None:
        self._locator = locator
        self.tier_searches = TierSearches()

    async def answer(
        self, request: pb.ListOffsetsRequest, timeout_s: float, tier_timeout_s: float
    ) -> pb.ListOffsetsResponse:
        """Answer each query. One that fails, or is slow because of its tier, does not affect the others.

        It waits `timeout_s` for new leaders, and `tier_timeout_s` for the searches in tiers.
        """
        queries, listed = request.queries, LISTED_BATCHES // max(1, len(request.queries))
        find = partial(self.find, isolation=request.isolation, deadline=loop_s() + timeout_s, listed_batches=listed)
        slow = {index: partial(find, query) for index, query in enumerate(queries) if self._may_search_tier(query)}
        answers: dict[int, pb.OffsetResult] = {}

        async def on_disks() -> None:
            for index, query in enumerate(queries):
                try:
                    if index not in slow:
                        answers[index] = _result(await find(query))
                except PenstockError as error:
                    answers[index] = _result(error)

        if slow:
            found, _ = await asyncio.gather(self.tier_searches.run([*slow.values()], tier_timeout_s), on_disks())
            answers.update(zip(slow, map(_result, found), strict=True))
        else:
            await on_disks()
        return pb.ListOffsetsResponse(results=(answers.pop(index) for index in range(len(queries))))

    def _may_search_tier(self, query: pb.OffsetQuery) -> bool:
        """Return whether the answer may have to wait for the location of a tier."""
        position = query.WhichOneof("position")
        if position not in {"timestamp_ms", "offset"}:
            return False
        try:
            partition = self._locator.leader_of(query.topic_id, query.partition)
        except PenstockError:
            return False
        if position == "offset":
            return partition.may_search_tier(offset=query.offset)
        return partition.may_search_tier(timestamp_ms=query.timestamp_ms)

    async def find(
        self, query: pb.OffsetQuery, isolation: int, deadline: float, listed_batches: int = LISTED_BATCHES
    ) -> pb.FoundOffset:
        """Answer one query, or raise its error.

        The deadline is for a new leader and for the search for hidden offsets, on the clock of `loop_s`.
        """
        try:
            found = await self._find(query, isolation, deadline)
            answer = pb.FoundOffset(
                offset=found.offset, timestamp_ms=found.timestamp_ms, leader_epoch=found.leader_epoch
            )
            if query.HasField("latest"):
                await self._describe_end(answer, query, deadline, listed_batches)
        except PenstockError as error:
            raise self._locator.explain(error, query.topic_id, query.partition) from None
        return answer

    async def _describe_end(self, answer: pb.FoundOffset, query: pb.OffsetQuery, deadline: float, batches: int) -> None:
        """Add what only the answer for the latest offset has."""
        partition, latest = self._locator.leader_of(query.topic_id, query.partition), query.latest
        stable = answer.last_stable_offset = partition.last_stable_offset
        if self._locator.topic_of(query.topic_id).config.compacts:
            answer.compacted_below, answer.tombstones_below = partition.compacted_below()
        if latest.with_records_end:
            answer.records_end = await records_end(partition, stable, deadline)
        if latest.HasField("hidden_from"):
            offsets = range(latest.hidden_from, stable)
            hidden, answer.hidden_below = await hidden_among(partition, offsets, batches, deadline)
            answer.hidden.extend(pb.HiddenRange(start_offset=one.start, end_offset=one.stop) for one in hidden)
        partition.latest(answer.leader_epoch, COMMITTED)  # raises if the leadership has ended during a search

    async def _find(self, query: pb.OffsetQuery, isolation: int, deadline: float) -> TimestampAndOffset:
        """Find one offset. Waits until a new leader knows its log end (rule 12 of replication-rules.md)."""
        while True:
            partition = self._locator.leader_of(query.topic_id, query.partition)
            progress = asyncio.Event()
            unsubscribe = partition.on_progress(progress.set)
            try:
                return await _find_in(partition, query, isolation)
            except PenstockError as error:
                if error.reason is not Reason.LEADER_NOT_AVAILABLE or loop_s() >= deadline:
                    raise
                await _wait(progress, deadline - loop_s())
            finally:
                unsubscribe()


def _result(answer: OffsetOrError) -> pb.OffsetResult:
    if isinstance(answer, PenstockError):
        return pb.OffsetResult(error=to_status(answer))
    return pb.OffsetResult(found=answer)


async def _find_in(partition: Partition, query: pb.OffsetQuery, isolation: int) -> TimestampAndOffset:
    leader_epoch = query.leader_epoch if query.HasField("leader_epoch") else None
    position = query.WhichOneof("position")
    if position == "earliest":
        return partition.earliest(leader_epoch)
    if position == "latest":
        return partition.latest(leader_epoch, isolation)
    if position == "timestamp_ms":
        return await partition.find_timestamp(query.timestamp_ms, leader_epoch, isolation)
    if position == "offset":
        return await partition.find_offset(query.offset, leader_epoch, isolation)
    raise PenstockError(Reason.INVALID_ARGUMENT, "position is missing: set earliest, latest, timestamp_ms or offset")


async def _wait(progress: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(max(0.0, timeout_s)):
            await progress.wait()


class LeaderOffsetFetcher:
    """The lookup of offsets of any partitions, by asking their leaders."""

    def __init__(self, node_id: int, locator: PartitionLocator, local: LocalOffsetLookup, forwarder: Forwarder) -> None:
        self._node_id = node_id
        self._locator = locator
        self._local = local
        self._forwarder = forwarder

    async def find(
        self,
        queries: Sequence[pb.OffsetQuery],
        timeout_s: float,
        isolation: common_pb2.Isolation.ValueType = UNCOMMITTED,
    ) -> list[OffsetOrError]:
        """Return one answer for each query, in order. Retriable errors are retried until the timeout."""
        deadline = loop_s() + timeout_s
        not_asked = PenstockError(Reason.NOT_SERVING, "this node is out of service; try another node")
        answers: list[OffsetOrError] = [not_asked] * len(queries)

        async def once(_: bool) -> None:
            retry_indexes = [index for index, answer in enumerate(answers) if _may_succeed(answer)]
            new_answers = await self.ask([queries[index] for index in retry_indexes], deadline - loop_s(), isolation)
            for index, answer in zip(retry_indexes, new_answers, strict=True):
                answers[index] = answer
            if any(map(_may_succeed, new_answers)):
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "some queries are left")

        with contextlib.suppress(PenstockError):  # each query has its own error
            await self._forwarder.retry(once, deadline, RETRIABLE, Effect.NONE)
        return answers

    async def ask(
        self,
        queries: Sequence[pb.OffsetQuery],
        timeout_s: float,
        isolation: common_pb2.Isolation.ValueType = UNCOMMITTED,
    ) -> list[OffsetOrError]:
        """Do the same as `find`, with one attempt for each query."""
        answers: list[OffsetOrError] = [PenstockError(Reason.LEADER_NOT_AVAILABLE, "not asked")] * len(queries)
        by_leader: dict[int, list[int]] = {}
        for index, query in enumerate(queries):
            try:
                by_leader.setdefault(self._leader_of(query).node_id, []).append(index)
            except PenstockError as error:
                answers[index] = error
        calls = [
            (leader, indexes[index : index + QUERIES])
            for leader, indexes in by_leader.items()
            for index in range(0, len(indexes), QUERIES)
        ]
        results = await asyncio.gather(
            *(
                self._ask_node(leader, [queries[index] for index in indexes], timeout_s, isolation)
                for leader, indexes in calls
            )
        )
        for (_, indexes), leader_answers in zip(calls, results, strict=True):
            for index, answer in zip(indexes, leader_answers, strict=True):
                answers[index] = answer
        return answers

    def _leader_of(self, query: pb.OffsetQuery) -> Owner:
        return leader_of(*self._locator.known(query.topic_id, query.partition), lambda: self._locator.image)

    async def _ask_node(
        self, node_id: int, queries: list[pb.OffsetQuery], timeout_s: float, isolation: common_pb2.Isolation.ValueType
    ) -> Sequence[OffsetOrError]:
        request = pb.ListOffsetsRequest(queries=queries, isolation=isolation)
        try:
            response = await self._call(node_id, request, timeout_s)
        except PenstockError as error:
            return [error] * len(queries)
        return [result.found if result.HasField("found") else from_status(result.error) for result in response.results]

    async def _call(self, node_id: int, request: pb.ListOffsetsRequest, timeout_s: float) -> pb.ListOffsetsResponse:
        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[pb.ListOffsetsResponse]:
            return services.ConsumerServiceStub(channel).ListOffsets(request, timeout=left_s)

        def leads_any() -> bool:
            infos = (self._locator.image.partition(query.topic_id, query.partition) for query in request.queries)
            return any(info is not None and info.leader == node_id for info in infos)

        if node_id == self._node_id:
            return await self._local.answer(request, timeout_s, timeout_s)
        owner = Owner(node_id, "the partition's leader", leads_any)
        return await self._forwarder.call(owner, send, loop_s() + timeout_s, Effect.NONE)


def query_of(topic_id: bytes, partition: int, **position: object) -> pb.OffsetQuery:
    """Return a query for `earliest`, `latest`, `timestamp_ms` or `offset`, as in OffsetQuery."""
    return pb.OffsetQuery(topic_id=topic_id, partition=partition, **position)  # type: ignore[arg-type]  # one of these


def _may_succeed(answer: OffsetOrError) -> bool:
    return isinstance(answer, PenstockError) and answer.outcome is Outcome.RETRIABLE

"""ListOffsets: looks up offsets in the partitions that this node leads, and in any others by asking their leaders."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence

import grpc

from penstock.node.partitions import Partition, TimestampAndOffset
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import NO_LEADER
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1 import consumer_service_pb2_grpc as services

RETRY_S = 0.05
UNCOMMITTED = common_pb2.ISOLATION_READ_UNCOMMITTED
COMMITTED = common_pb2.ISOLATION_READ_COMMITTED
QUERIES = 1_000
"""Queries in one call."""
OffsetOrError = pb.FoundOffset | PenstockError


class LocalOffsetLookup:
    """The lookup of offsets in the partitions that this node leads. Keeps no state."""

    def __init__(self, locator: PartitionLocator) -> None:
        self._locator = locator

    async def answer(self, request: pb.ListOffsetsRequest, timeout_s: float) -> pb.ListOffsetsResponse:
        """Answer each query. A failed query does not affect the others."""
        deadline = loop_s() + timeout_s
        response = pb.ListOffsetsResponse()
        for query in request.queries:
            try:
                found = await self._find(query, request.isolation, deadline)
            except PenstockError as error:
                explained = self._locator.explain(error, query.topic_id, query.partition)
                response.results.add(error=to_status(explained))
                continue
            response.results.add(
                found=pb.FoundOffset(
                    offset=found.offset, timestamp_ms=found.timestamp_ms, leader_epoch=found.leader_epoch
                )
            )
        return response

    async def _find(self, query: pb.OffsetQuery, isolation: int, deadline: float) -> TimestampAndOffset:
        """Find one offset. Waits until a new leader knows its log end (rule 12)."""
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
    """The lookup of offsets of any partitions, by asking their leaders. `channel_to` opens a node's peer listener."""

    def __init__(
        self,
        node_id: int,
        locator: PartitionLocator,
        local: LocalOffsetLookup,
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
    ) -> None:
        self._node_id = node_id
        self._locator = locator
        self._local = local
        self._channel_to = channel_to

    async def find(
        self,
        queries: Sequence[pb.OffsetQuery],
        timeout_s: float,
        isolation: "common_pb2.Isolation.ValueType" = UNCOMMITTED,
    ) -> list[OffsetOrError]:
        """Return one answer for each query, in order. Retriable errors are retried until the timeout."""
        deadline = loop_s() + timeout_s
        answers = await self.ask(queries, timeout_s, isolation)
        while again := [at for at, answer in enumerate(answers) if _may_succeed(answer)]:
            if loop_s() + RETRY_S >= deadline:
                break
            await asyncio.sleep(RETRY_S)
            found = await self.ask([queries[at] for at in again], deadline - loop_s(), isolation)
            for at, answer in zip(again, found, strict=True):
                answers[at] = answer
        return answers

    async def ask(
        self,
        queries: Sequence[pb.OffsetQuery],
        timeout_s: float,
        isolation: "common_pb2.Isolation.ValueType" = UNCOMMITTED,
    ) -> list[OffsetOrError]:
        """Do the same as `find`, with one attempt for each query."""
        answers: list[OffsetOrError] = [PenstockError(Reason.LEADER_NOT_AVAILABLE, "not asked")] * len(queries)
        by_leader: dict[int, list[int]] = {}
        for at, query in enumerate(queries):
            try:
                by_leader.setdefault(self._leader_of(query), []).append(at)
            except PenstockError as error:
                answers[at] = error
        calls = [
            (leader, places[at : at + QUERIES])
            for leader, places in by_leader.items()
            for at in range(0, len(places), QUERIES)
        ]
        results = await asyncio.gather(
            *(self._ask_node(leader, [queries[at] for at in places], timeout_s, isolation) for leader, places in calls)
        )
        for (_, places), found in zip(calls, results, strict=True):
            for at, answer in zip(places, found, strict=True):
                answers[at] = answer
        return answers

    def _leader_of(self, query: pb.OffsetQuery) -> int:
        topic, info = self._locator.known(query.topic_id, query.partition)
        if info.leader == NO_LEADER:
            text = f"partition {info.partition} of {topic.name!r} has no leader now"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        return info.leader

    async def _ask_node(
        self, node_id: int, queries: list[pb.OffsetQuery], timeout_s: float, isolation: "common_pb2.Isolation.ValueType"
    ) -> Sequence[OffsetOrError]:
        request = pb.ListOffsetsRequest(queries=queries, isolation=isolation)
        try:
            response = await self._call(node_id, request, timeout_s)
        except PenstockError as error:
            return [error] * len(queries)
        return [result.found if result.HasField("found") else from_status(result.error) for result in response.results]

    async def _call(self, node_id: int, request: pb.ListOffsetsRequest, timeout_s: float) -> pb.ListOffsetsResponse:
        if node_id == self._node_id:
            return await self._local.answer(request, timeout_s)
        channel = await self._channel_to(node_id)
        if channel is None:
            raise PenstockError(
                Reason.LEADER_NOT_AVAILABLE, f"the address of node {node_id}, the partition's leader, is unknown"
            )
        try:
            return await answer_of(services.ConsumerServiceStub(channel).ListOffsets(request, timeout=timeout_s))
        except PenstockError as error:
            if error.reason is not Reason.OUTCOME_UNKNOWN:
                raise
            text = f"node {node_id}, the partition's leader, did not answer: {error.message}"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from error


def query_of(topic_id: bytes, partition: int, **position: object) -> pb.OffsetQuery:
    """Return a query for `earliest`, `latest`, `timestamp_ms` or `offset`, as in OffsetQuery."""
    return pb.OffsetQuery(topic_id=topic_id, partition=partition, **position)  # type: ignore[arg-type]  # one of these


def _may_succeed(answer: OffsetOrError) -> bool:
    return isinstance(answer, PenstockError) and answer.outcome is Outcome.RETRIABLE

"""A small client of TransactionService on plain stubs, as one in any language would be."""

import asyncio
import uuid
from collections.abc import Mapping
from typing import Any

from penstock.client.clock import SystemClock
from penstock.protocol.batch import BatchHeader, seal
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.v1 import (
    common_pb2,
    consumer_service_pb2,
    group_service_pb2,
    producer_service_pb2,
    producer_service_pb2_grpc,
    record_pb2,
    topic_service_pb2,
    topic_service_pb2_grpc,
    transaction_service_pb2_grpc,
)
from penstock.v1 import transaction_service_pb2 as pb
from tests.cluster.groups.grouping import TIMEOUT_S, Nodes, persistently

COMMIT = pb.TRANSACTION_OUTCOME_COMMIT
ABORT = pb.TRANSACTION_OUTCOME_ABORT
COMMITTED = common_pb2.ISOLATION_READ_COMMITTED
UNCOMMITTED = common_pb2.ISOLATION_READ_UNCOMMITTED
BYTES = 1 << 20


def transactional_batch(
    values: list[bytes], producer_id: int, producer_epoch: int, sequence: int = 0, *, transactional: bool = True
) -> record_pb2.RecordBatch:
    """Build a batch of a transaction."""
    now_ms = SystemClock().wall_ms()
    records = record_pb2.RecordSet()
    for delta, value in enumerate(values):
        records.records.add(offset_delta=delta, key=value, value=value)
    header = BatchHeader(
        record_pb2.COMPRESSION_NONE,
        len(values),
        0,
        now_ms,
        now_ms,
        producer_id,
        producer_epoch,
        sequence,
        transactional=transactional,
        control=False,
    )
    return seal(records.SerializeToString(), header)


async def leader_of(nodes: Nodes, topic: topic_service_pb2.Topic, partition: int) -> int:
    """The node that leads a partition, as soon as there is one."""
    stub = topic_service_pb2_grpc.TopicServiceStub(nodes.channels[min(nodes.channels)])
    request = topic_service_pb2.DescribeTopicRequest(name=topic.name)
    while True:
        described = await persistently(lambda: stub.DescribeTopic(request, timeout=TIMEOUT_S))
        leader = described.topic.partitions[partition].leader
        if leader in nodes.channels:
            return int(leader)


async def append(
    nodes: Nodes, topic: topic_service_pb2.Topic, partition: int, batch: record_pb2.RecordBatch, acks: int = 3
) -> producer_service_pb2.BatchAppended:
    """Send one batch to the leader; its acknowledgement, or raise its error. A new topic's leader may not be ready."""
    while True:
        try:
            return await _append_once(nodes, topic, partition, batch, acks)
        except PenstockError as error:
            if error.reason is not Reason.LEADER_NOT_AVAILABLE:
                raise
        await asyncio.sleep(0.01)


async def _append_once(
    nodes: Nodes, topic: topic_service_pb2.Topic, partition: int, batch: record_pb2.RecordBatch, acks: int
) -> producer_service_pb2.BatchAppended:
    leader = await leader_of(nodes, topic, partition)
    stream = producer_service_pb2_grpc.ProducerServiceStub(nodes.channels[leader]).Produce(timeout=TIMEOUT_S)
    item = producer_service_pb2.PartitionBatch(
        batch_number=1, topic_id=topic.topic_id, partition=partition, batch=batch
    )
    await stream.write(producer_service_pb2.ProduceRequest(acks=acks, batches=[item]))  # type: ignore[arg-type]
    response = await stream.read()
    assert isinstance(response, producer_service_pb2.ProduceResponse)
    await stream.done_writing()
    (result,) = response.results
    if result.HasField("error"):
        raise from_status(result.error)
    return result.appended


async def values(
    nodes: Nodes, topic: topic_service_pb2.Topic, partition: int = 0, isolation: int = COMMITTED
) -> list[bytes]:
    """What a reader of this isolation sees up to the present end."""
    consumer = nodes.consumer(await leader_of(nodes, topic, partition))
    query = consumer_service_pb2.OffsetQuery(topic_id=topic.topic_id, partition=partition)
    query.latest.SetInParent()
    request = consumer_service_pb2.ListOffsetsRequest(queries=[query], isolation=isolation)  # type: ignore[arg-type]
    (result,) = (await persistently(lambda: consumer.ListOffsets(request, timeout=TIMEOUT_S))).results
    assert result.HasField("found"), result
    found, end, position = list[bytes](), result.found.offset, 0
    stream = consumer.Consume(timeout=TIMEOUT_S)
    start = consumer_service_pb2.ConsumeStart(isolation=isolation, max_response_bytes=BYTES)  # type: ignore[arg-type]
    place = consumer_service_pb2.ConsumePosition(assignment_id=1, topic_id=topic.topic_id, partition=partition)
    await stream.write(consumer_service_pb2.ConsumeRequest(start=start))
    assign = consumer_service_pb2.ConsumeAssign(positions=[place])
    await stream.write(consumer_service_pb2.ConsumeRequest(assign=assign))
    credit = consumer_service_pb2.ConsumeCredit(records=10_000, bytes=BYTES)
    await stream.write(consumer_service_pb2.ConsumeRequest(credit=credit))
    while position < end:
        response = await stream.read()
        assert isinstance(response, consumer_service_pb2.ConsumeResponse)
        for part in response.partitions:
            assert not part.HasField("error"), part.error
            for stored in part.batches:
                assert stored.base_offset <= position <= stored.last_offset
                position = stored.last_offset + 1
                records = record_pb2.RecordSet.FromString(stored.batch.records)
                assert len(records.records) == stored.batch.record_count
                assert not stored.batch.control
                found += [record.value for record in records.records]
    stream.cancel()
    return found


class Program:
    """An instance of a program with a transactional id, which follows the rules of docs/protocol.md."""

    def __init__(self, nodes: Nodes, transactional_id: str, node_id: int | None = None) -> None:
        self.nodes = nodes
        self.transactional_id = transactional_id
        self.instance_id = str(uuid.uuid4())
        channel = nodes.channels[node_id or min(nodes.channels)]
        self.stub = transaction_service_pb2_grpc.TransactionServiceStub(channel)
        self.producer_id, self.producer_epoch = -1, -1
        self._sequences: dict[tuple[bytes, int], int] = {}

    async def init(self, takeover: int | None = None, timeout_ms: int | None = None) -> Program:
        """Get the identity of the first transaction."""
        request = pb.InitTransactionsRequest(
            transactional_id=self.transactional_id, instance_id=self.instance_id, takeover=takeover
        )
        if timeout_ms is not None:
            request.timeout.FromMilliseconds(timeout_ms)
        self._go_on(await persistently(lambda: self.stub.InitTransactions(request, timeout=TIMEOUT_S)))
        return self

    def _go_on(self, response: pb.InitTransactionsResponse | pb.EndTransactionResponse) -> None:
        self.producer_id, self.producer_epoch = response.producer_id, response.producer_epoch
        self._sequences.clear()

    async def send(
        self, topic: topic_service_pb2.Topic, partition: int, *sent: bytes
    ) -> producer_service_pb2.BatchAppended:
        """Append a batch as a part of the transaction."""
        place = (topic.topic_id, partition)
        sequence = self._sequences.get(place, 0)
        batch = transactional_batch(list(sent), self.producer_id, self.producer_epoch, sequence)
        appended = await append(self.nodes, topic, partition, batch)
        self._sequences[place] = sequence + len(sent)
        return appended

    async def stage(self, group_id: str, offsets: Mapping[tuple[bytes, int], int], **fields: Any) -> Any:
        """Make offsets of a group a part of the transaction; the results."""
        request = group_service_pb2.StageOffsetsRequest(
            group_id=group_id, producer_id=self.producer_id, producer_epoch=self.producer_epoch, **fields
        )
        for (topic_id, partition), offset in offsets.items():
            request.offsets.add(topic_id=topic_id, partition=partition, offset=offset)
        stub = self.nodes.any
        return (await persistently(lambda: stub.StageOffsets(request, timeout=TIMEOUT_S))).results

    async def end(self, outcome: int = COMMIT) -> pb.EndTransactionResponse:
        """Commit or abort, and go on with the next identity."""
        response = await self.ask_end(outcome, self.producer_id, self.producer_epoch)
        self._go_on(response)
        return response

    async def ask_end(self, outcome: int, producer_id: int, producer_epoch: int) -> pb.EndTransactionResponse:
        """Send EndTransaction."""
        request = pb.EndTransactionRequest(
            transactional_id=self.transactional_id,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            outcome=outcome,  # type: ignore[arg-type]
        )
        return await persistently(lambda: self.stub.EndTransaction(request, timeout=TIMEOUT_S))  # type: ignore[no-any-return]

"""A small program in gRPC alone, as in any language: its stubs are those of the recorded `.proto` files."""

import queue
from collections.abc import Callable
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass

from tests.released.messages import pool_of
from tests.released.releases import read_messages

TIMEOUT_S = 30


class StubProgram:
    """Publishes to a topic with one partition, reads it, and appends to it. Asks again while a leader is elected."""

    def __init__(self, address: str, topic: str, release: str) -> None:
        self._pool = pool_of(read_messages(release))
        self._topic = topic
        self._channel = grpc.insecure_channel(address)

    def close(self) -> None:
        """Close the connection."""
        self._channel.close()

    def new(self, message: str, **fields: Any) -> Any:
        """Make a message."""
        return GetMessageClass(self._pool.FindMessageTypeByName(f"penstock.v1.{message}"))(**fields)

    def call(self, service: str, name: str, channel: grpc.Channel | None = None) -> Any:
        """Give a call of a service."""
        method = self._pool.FindServiceByName(f"penstock.v1.{service}").FindMethodByName(name)
        on = channel or self._channel
        kind = on.stream_stream if method.client_streaming else on.unary_unary
        answer = GetMessageClass(method.output_type)
        return kind(f"/penstock.v1.{service}/{name}", lambda request: request.SerializeToString(), answer.FromString)

    def publish(self, values: list[bytes]) -> list[int]:
        """Make the topic and publish to it; the offsets."""
        request = self.new("CreateTopicRequest", name=self._topic, partitions=1)
        self.call("TopicService", "CreateTopic")(request, timeout=TIMEOUT_S)
        records = [self.new("PublishRecord", value=value) for value in values]
        request = self.new("PublishRequest", topic=self._topic, records=records)
        answer = _again_while_unavailable(
            lambda: self.call("ProducerService", "Publish")(request, timeout=TIMEOUT_S),
        )
        return [record.offset for record in answer.records]

    def copy(self) -> tuple[int, int]:
        """Read the first batch and append it once more; how many records it has, and where they are now."""
        return _again_while_unavailable(self._copy)

    def _copy(self) -> tuple[int, int]:
        request = self.new("DescribeTopicRequest", name=self._topic)
        topic = self.call("TopicService", "DescribeTopic")(request, timeout=TIMEOUT_S).topic
        brokers = self.call("ClusterService", "ListBrokers")(self.new("ListBrokersRequest"), timeout=TIMEOUT_S).brokers
        address = {broker.node_id: f"{broker.host}:{broker.port}" for broker in brokers}
        with grpc.insecure_channel(address[topic.partitions[0].leader]) as leader:
            batch = self._first_batch(leader, topic.topic_id)
            sent = self.new("PartitionBatch", batch_number=1, topic_id=topic.topic_id, batch=batch)
            request = self.new("ProduceRequest", acks=3, batches=[sent])
            (answer,) = self.call("ProducerService", "Produce", leader)(iter([request]), timeout=TIMEOUT_S)
        assert answer.results[0].HasField("appended"), answer
        return batch.record_count, answer.results[0].appended.base_offset

    def _first_batch(self, leader: grpc.Channel, topic_id: bytes) -> Any:
        requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        position = self.new("ConsumePosition", assignment_id=1, topic_id=topic_id, fetch_offset=0)
        start = self.new("ConsumeStart", isolation=1, max_response_bytes=1 << 20)
        requests.put(self.new("ConsumeRequest", start=start))
        requests.put(self.new("ConsumeRequest", assign=self.new("ConsumeAssign", positions=[position])))
        requests.put(self.new("ConsumeRequest", credit=self.new("ConsumeCredit", records=100, bytes=1 << 20)))
        answers = self.call("ConsumerService", "Consume", leader)(iter(requests.get, None), timeout=TIMEOUT_S)
        try:
            return next(part.batches[0].batch for answer in answers for part in answer.partitions if part.batches)
        finally:
            requests.put(None)
            answers.cancel()


def _again_while_unavailable[T](act: Callable[[], T]) -> T:
    while True:
        try:
            return act()
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                raise

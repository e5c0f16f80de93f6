"""Producers of a chaos run that use confluent-kafka with idempotence, and send at a fixed rate.

They guarantee the same order as `senders`. A fatal error of a producer, which librdkafka raises from `poll`, fails the
workload.
"""

import asyncio
import functools
from typing import Any

lazy import confluent_kafka
lazy from confluent_kafka import KafkaError, Message, Producer

from penstock.chaos.history import payload
from penstock.chaos.workload.options import Access, KafkaSenders
from penstock.chaos.workload.process import Common, Pending, Process, WorkloadError
from penstock.client import TopicPartition

TICK_S = 0.05


class KafkaSender(Process):
    """A sender with an idempotent producer of confluent-kafka."""

    def __init__(self, common: Common, host: str, number: int, access: Access, group: KafkaSenders) -> None:
        super().__init__(common, host, "kafka-send", number, access)
        self._group = group
        self._in_flight = 0
        self._partitions = common.partitions(group.topics)

    async def run(self) -> None:
        """See Process."""
        producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": self.access.kafka,
                "client.id": self.label,
                "enable.idempotence": True,
                "linger.ms": self._group.linger_ms,
                "message.timeout.ms": self._group.delivery_timeout_ms,
                "log_level": 0,
                **self.access.kafka_login,
            }
        )
        while await self.pause(TICK_S):
            partition = self.rng.choice(self._partitions)
            for _ in range(round(self._group.rate * TICK_S)):
                self._send(producer, partition)
            producer.poll(0)
        await self._end(producer)

    async def _end(self, producer: Producer) -> None:
        """Wait until each record has an outcome: the library gives up after its timeout."""
        since = self.recorder.now()
        while producer.flush(0) and self._in_flight:
            if self.recorder.now() - since > self._group.delivery_timeout_ms / 1000 + self.common.patience_s:
                raise WorkloadError(f"{self.name}: librdkafka has left {self._in_flight} records without an outcome")
            await asyncio.sleep(TICK_S)

    def _send(self, producer: Producer, partition: TopicPartition) -> None:
        value = self.recorder.next_value()
        self.common.wrote(partition)
        pending = self.invoke(
            "send", topic=partition.topic, partition=partition.partition, value=value, acks="all", idempotent=True
        )
        self._in_flight += 1
        on_delivery = functools.partial(self._on_delivery, pending, partition)
        record: Any = payload(value, self.rng.randint(*self._group.sizes))
        producer.produce(partition.topic, record, partition=partition.partition, on_delivery=on_delivery)

    def _on_delivery(
        self, pending: Pending, partition: TopicPartition, error: KafkaError | None, message: Message
    ) -> None:
        """Record the outcome of a record. Called once for each."""
        self._in_flight -= 1
        if error is not None:
            self.unknown(pending, error.name(), error.str())
            return
        offset, epoch = message.offset(), message.leader_epoch()
        if offset is None or offset < 0:
            self.unknown(pending, "NO_OFFSET", "acknowledged without an offset")
            return
        self.ok(pending, offset=offset, leader_epoch=-1 if epoch is None else epoch)
        self.common.acknowledged(partition, offset)

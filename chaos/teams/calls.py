"""What the programs of both teams have in common: their clients, and how their calls get into the history."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable
from typing import Any

import confluent_kafka
import grpc

from penstock.chaos.roles import channel_to
from penstock.chaos.team_options import TeamOptions
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import MESSAGE_CHARS, Common, Process
from penstock.client import Consumer, PenstockError, Producer
from penstock.protocol.calls import from_call
from penstock.v1 import consumer_service_pb2, producer_service_pb2
from penstock.v1.common_pb2 import ISOLATION_READ_UNCOMMITTED
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

POLL_S = 0.1
DEADLINE = "DEADLINE"
"""The error in the history of a call that has not ended in time."""


class Team(Process):
    """The programs of one team. They run within `connected`."""

    def __init__(self, common: Common, name: str, access: Access, options: TeamOptions) -> None:
        super().__init__(common, name, "program", 1, access)
        self.options = options
        self.deadline_ms = round(1000 * options.deadline_s)
        self.admin = access.admin(self.deadline_ms)
        self.channels = [channel_to(address, access.credentials) for address in access.bootstrap.split(",")]
        """One to each voter, for the calls of programs without a client library."""

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Keep the clients open that all programs share."""
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(self.admin)
            for channel in self.channels:
                stack.push_async_callback(channel.close)
            yield

    async def call(
        self, role: str, what: str, work: Awaitable[object], *, has_deadline: bool = True, **fields: Any
    ) -> str | None:
        """Await a call and record it. Return the message of its error as the history has it, or None."""
        pending = self.invoke("team_call", role=role, what=what, **fields)
        try:
            async with asyncio.timeout(self.options.deadline_s if has_deadline else None):
                await work
        except (PenstockError, grpc.aio.AioRpcError, confluent_kafka.KafkaException, TimeoutError) as error:
            name, message = _described(error)
            self.unknown(pending, name, message)
            return message[:MESSAGE_CHARS]
        self.ok(pending)
        return None

    # ---- Penstock's port

    def consumer(self, topic: str, **settings: Any) -> Consumer:
        """Return a consumer or a worker that begins at the first record, and is not open yet."""
        return Consumer(
            self.access.bootstrap,
            topics=[topic],
            start="earliest",
            isolation="read_uncommitted",
            request_timeout_ms=self.deadline_ms,
            credentials=self.access.credentials,
            **settings,
        )

    def producer(self, **settings: Any) -> Producer:
        """Return a producer that is not open yet."""
        return Producer(self.access.bootstrap, credentials=self.access.credentials, **settings)

    async def publish(self, topic: str, *records: Any, channel: grpc.aio.Channel | None = None) -> None:
        """Call `Publish` without a deadline, by default at any node. `records` have the fields of its records."""
        stub: Any = ProducerServiceStub(channel or self.rng.choice(self.channels))
        await stub.Publish(producer_service_pb2.PublishRequest(topic=topic, records=records), wait_for_ready=True)

    def subscribe(self, channel: grpc.aio.Channel, topic: str, **fields: Any) -> Any:
        """Call `Subscribe`, and return the stream."""
        request = consumer_service_pb2.SubscribeRequest(topics=[topic], isolation=ISOLATION_READ_UNCOMMITTED, **fields)
        stub: Any = ConsumerServiceStub(channel)
        return stub.Subscribe(request, wait_for_ready=True)

    async def delete_subject(self, name: str) -> None:
        """Delete a subject for good."""
        await self.admin.delete_schemas(name)
        await self.admin.delete_schemas(name, permanent=True)

    # ---- Kafka's port

    def kafka(self, **settings: Any) -> dict[str, Any]:
        """Return the settings for a client of confluent-kafka. An underscore in a name stands for a dot."""
        named = {name.replace("_", "."): value for name, value in settings.items()}
        return {"bootstrap.servers": self.access.kafka, "log_level": 0, **self.access.kafka_login, **named}


async def produce(producer: confluent_kafka.Producer, topic: str, value: bytes, key: bytes | None = None) -> None:
    """Write a record at Kafka's port, and wait for its outcome. Raises KafkaException."""
    errors: list[confluent_kafka.KafkaError | None] = []
    producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    while not errors:
        await asyncio.sleep(POLL_S)
        producer.poll(0)
    if errors[0] is not None:
        raise confluent_kafka.KafkaException(errors[0])


def _described(error: Exception) -> tuple[str, str]:
    """Return the name and the message of an error."""
    if isinstance(error, grpc.aio.AioRpcError):
        error = from_call(error)
    if isinstance(error, PenstockError):
        return error.reason.name, error.message
    if isinstance(error, confluent_kafka.KafkaException):
        return error.args[0].name(), error.args[0].str()
    return DEADLINE, "it has not ended in time"

"""The user's programs. They know a site only by a name, which the operator points at the other one."""

import asyncio
import contextlib
from typing import NamedTuple

import grpc

from penstock.client import Admin, Consumer, PenstockError, Producer, TopicExistsError, TransactionAbortedError
from penstock.client.errors import InvalidRequestError, error_of
from penstock.protocol import batch
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2, producer_service_pb2
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from tests.simulation.cluster.copying import COPIES, PARTITIONS, SOURCE, CopyingClient
from tests.simulation.cluster.process import ClientProcess, LoopClock

QUEUE = "shipping"
CALL_S = 0.5
NEW_EPOCH = frozenset({Reason.UNKNOWN_PRODUCER, Reason.OUT_OF_ORDER_SEQUENCE, Reason.PRODUCER_FENCED})


class Acknowledged(NamedTuple):
    value: bytes
    partition: int
    offset: int
    time: float


class Program(ClientProcess):
    def __init__(self, site, world):
        super().__init__(site)
        self.world = world

    def client(self, kind, bootstrap=None, **options):
        client = kind(bootstrap or self.site.bootstrap, **options)
        client._dependencies = self.dependencies()
        return client

    @contextlib.contextmanager
    def explained(self, *kinds):
        """Faults explain these errors, and those of a cluster."""
        try:
            yield
        except (*kinds, PenstockError) as error:
            self.trace("fails", type(error).__name__, str(error))
            if getattr(error, "reason", None) in {Reason.INTERNAL, Reason.INVALID_ARGUMENT, Reason.INVALID_BATCH}:
                self.fault(str(error), error)


class Founder(Program):
    """Creates the topics and the queue at the first site."""

    async def work(self):
        async with self.client(Admin, timeout_ms=2_000) as admin:
            replicas = self.world.first.options.nodes
            while True:
                with self.explained():
                    for name in (SOURCE, COPIES):
                        with contextlib.suppress(TopicExistsError):
                            await admin.create_topic(name, PARTITIONS, replicas)
                    if not await admin.list_queues():
                        await admin.create_queue(QUEUE, [SOURCE], max_deliveries=100)
                    return
                await self.pause(0.1)


class Clearing(Program):
    """Deletes the old topics at the site that is to stand by."""

    async def work(self):
        async with self.client(Admin, self.world.target.bootstrap, timeout_ms=2_000) as admin:
            while True:
                with self.explained():
                    for topic in await admin.list_topics():
                        await admin.delete_topic(topic.name)
                    return
                await self.pause(0.1)


class Growing(Program):
    """Adds a partition to the inputs."""

    async def work(self):
        async with self.client(Admin, timeout_ms=1_000) as admin:
            with self.explained(), contextlib.suppress(InvalidRequestError):  # it may have the partition already
                await admin.add_partitions(SOURCE, PARTITIONS + 1)


class Writer(Program):
    """Our idempotent producer."""

    async def work(self):
        async with self.client(Producer, delivery_timeout_ms=2_500) as producer:
            while await self.pause(0.08):
                value, partition = self._unique().encode(), self.rng.randrange(self.world.input_partitions)
                with self.explained():
                    sent = await (await producer.send(SOURCE, value, partition=partition))
                    self.world.audit.acknowledged.append(Acknowledged(value, partition, sent.offset, self.now))


class BlindWriter(Program):
    """An idempotent producer as Kafka's: it cannot tell clusters apart, and keeps its id wherever the name leads.

    Where its sequence does not fit, it raises its epoch and begins anew (KIP-360).
    """

    async def work(self):
        self._stamp, value = None, None
        while await self.pause(0.08):
            value = value or self._unique().encode()
            with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
                if (offset := await self._write(value)) is not None:
                    self.world.audit.acknowledged.append(Acknowledged(value, 0, offset, self.now))
                    value = None

    @contextlib.asynccontextmanager
    async def _channel(self, address):
        channel = self.dependencies().dial(address, None, ())
        try:
            yield channel
        finally:
            await channel.close()

    async def _write(self, value):
        async with self._channel(self.site.bootstrap) as channel:
            if self._stamp is None:
                request = producer_service_pb2.InitProducerRequest()
                given = await ProducerServiceStub(channel).InitProducer(request, timeout=CALL_S)
                self._stamp = batch.ProducerStamp(given.producer_id, given.producer_epoch, 0)
            asked = cluster_service_pb2.GetMetadataRequest()
            metadata = (await ClusterServiceStub(channel).GetMetadata(asked, timeout=CALL_S)).metadata
        topic = next((one for one in metadata.topics if one.name == SOURCE), None)
        leader = next((one for one in metadata.brokers if topic and one.node_id == topic.partitions[0].leader), None)
        if leader is None:
            return None
        records = [batch.NewRecord(None, value, LoopClock(self.loop).wall_ms())]
        request = producer_service_pb2.ProduceRequest(acks="ACKS_ALL")
        request.batches.add(topic_id=topic.topic_id, batch=batch.build(records, stamp=self._stamp))
        async with self._channel(f"{leader.host}:{leader.port}") as channel:
            call = ProducerServiceStub(channel).Produce(timeout=CALL_S)
            try:
                await call.write(request)
                answer = await call.read()
            finally:
                call.cancel()
        return None if answer is grpc.aio.EOF or not answer.results else self._on_result(answer.results[0])

    def _on_result(self, result):
        producer_id, epoch, sequence = self._stamp
        if result.HasField("appended"):
            self._stamp = batch.ProducerStamp(producer_id, epoch, sequence + 1)
            return result.appended.base_offset
        if error_of(result.error).reason in NEW_EPOCH:
            self._stamp = batch.ProducerStamp(producer_id, epoch + 1, 0)
            self.world.checks.count("producers that kept their id")
        return None


class Transformer(CopyingClient):
    """An instance of the exactly-once program. An output has the value of its input."""

    def __init__(self, site, world):
        super().__init__(site)
        self._world = world

    async def _create(self):
        """The founder has."""

    async def _copy_some(self, producer, consumer):
        with contextlib.suppress(TransactionAbortedError):
            async with producer.transaction(consumer) as transaction:
                for record in await consumer.poll(self.rng.choice((1, 10, 100)), timeout=0.2):
                    await transaction.send(COPIES, record.value, partition=self.rng.randrange(PARTITIONS))
                await self.pause(0.05)
                if self.rng.random() < 0.1:
                    await transaction.abort()

    async def _has_all(self, consumer):
        """Before the switch it stops where it is."""
        return not self._world.has_switched or await super()._has_all(consumer)


class Worker(Program):
    """Works off the queue. It puts some jobs back, so that later ones finish first, and gives some up."""

    async def work(self):
        while not self.stopping.is_set():
            with self.explained():
                async with self.client(Consumer, queue=QUEUE, topics=[SOURCE], lease_ms=1_000) as consumer:
                    while await self.pause(0.05):
                        for job in await consumer.poll(5, timeout=0.2):
                            self._settle(consumer, job)
            await self.pause(0.1)

    def _settle(self, consumer, job):
        if job.deliveries == 1 and self.rng.random() < 0.2:
            consumer.again(job, delay_ms=self.rng.randrange(1_500))
        elif self.rng.random() < 0.1:
            self.world.checks.count("jobs given up")
            consumer.give_up(job)
        else:
            self.world.audit.jobs_done[job.value] += 1
            consumer.done(job)


class Retrying(Program):
    """Retries the queue's dead letters: so few before a switch that some are left, and then all."""

    async def work(self):
        async with self.client(Admin, timeout_ms=2_000) as admin:
            while await self.pause(0.5):
                with self.explained():
                    await admin.retry_jobs(QUEUE, max_jobs=None if self.world.has_switched else 2)

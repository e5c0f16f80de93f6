"""Real Kafka brokers, and what the tests do with them through Confluent's client."""

import asyncio
import time
from contextlib import asynccontextmanager, closing, contextmanager

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import Brokers
from benchmarks.system import UnavailableError
from penstock.client.local.ports import free_ports
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka import open_kafka_source
from tests.mirror.reading import PATIENCE_S
from tests.names import new_name
from tests.waiting import until

JVM = ("-Xmx300m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
SMALL = {
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "min.insync.replicas": "1",
    "group.initial.rebalance.delay.ms": "0",
    "log.cleaner.backoff.ms": "100",
    "log.cleaner.dedupe.buffer.size": str(4 << 20),
}
QUIET = {"log_level": 0}
NOT_READY = {KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.NOT_COORDINATOR}


@contextmanager
def kafka_cluster(folder, count, properties):
    """Run brokers with what `properties` adds for each. Yields them and their nodes."""
    try:
        jars.java()
        jars.fetch()
    except UnavailableError as error:
        pytest.skip(str(error))
    nodes = config.make_nodes(folder, free_ports(2 * count))
    brokers = Brokers(nodes, JVM)
    try:
        brokers.format(
            lambda node: config.broker_properties(node, nodes, synced=False) | SMALL | properties(node, nodes)
        )
        brokers.launch()
        yield brokers, nodes
    finally:
        brokers.kill()


@asynccontextmanager
async def opened(bootstrap, properties=None, **options):
    async with asyncio.timeout(PATIENCE_S):
        source = await open_kafka_source(bootstrap, properties, **options)
    try:
        yield source
    finally:
        await source.close()


async def refusal(bootstrap, properties=None):
    with pytest.raises(MirrorError) as raised:
        async with opened(bootstrap, properties):
            pass
    return raised.value


async def eventually(ask, holds=bool):
    """Return the first answer for which something holds. A source that is unavailable is asked again."""

    async def answers():
        try:
            return [await ask()]
        except SourceUnavailableError:
            return []

    (answer,) = await until(answers, lambda found: found and holds(found[0]), timeout_s=PATIENCE_S, every_s=0.05)
    return answer


async def described(source, name):
    cluster = await eventually(lambda: source.describe({name}.__contains__), lambda found: name in found.topics)
    return cluster.topics[name]


class Client:
    """Blocks the event loop while it works, which the source must bear."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.settings = {"bootstrap.servers": bootstrap, **QUIET}
        self.admin = AdminClient(self.settings)

    def done(self, futures):
        return [future.result(PATIENCE_S) for future in futures.values()]

    def new_topic(self, partitions=1, settings=None, name=None, **options):
        name = name or new_name("topic")
        self.done(self.admin.create_topics([NewTopic(name, partitions, config=settings or {}, **options)]))
        return name

    def producer(self, **settings):
        named = {key.replace("_", "."): value for key, value in settings.items()}
        producer = Producer(
            self.settings | {"enable.idempotence": True, "topic.metadata.refresh.fast.interval.ms": 10} | named
        )
        if "transactional_id" in settings:
            producer.init_transactions(PATIENCE_S)
        return producer

    def write(self, topic, values, producer=None, partition=0, **fields):
        """Write a batch for each value."""
        producer, errors = self.producer() if producer is None else producer, []
        producer.list_topics(topic, PATIENCE_S)
        for value in values:
            producer.produce(
                topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error), **fields
            )
            assert producer.flush(PATIENCE_S) == 0
        assert errors == [None] * len(values)

    def consumer(self, group, **settings):
        named = {key.replace("_", "."): value for key, value in settings.items()}
        return Consumer(self.settings | {"group.id": group, "enable.auto.commit": False} | named)

    def commit(self, group, topic, offset, *metadata):
        """The first commit starts the coordinators, and librdkafka gives them less than half a second."""
        deadline = time.monotonic() + PATIENCE_S
        with closing(self.consumer(group)) as consumer:
            while True:
                try:
                    consumer.commit(offsets=[TopicPartition(topic, 0, offset, *metadata)], asynchronous=False)
                except KafkaException as error:
                    if error.args[0].code() not in NOT_READY or time.monotonic() > deadline:
                        raise
                else:
                    return

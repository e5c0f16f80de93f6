"""Reads a MirrorSource as a copier does."""

import asyncio
from contextlib import asynccontextmanager

from penstock.client import Producer, TopicPartition
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import SourceFaultKind, SourcePosition
from penstock.protocol.batch import read
from penstock.protocol.payload import record_batch_of

PATIENCE_S = 60
MIB = 1 << 20


@asynccontextmanager
async def opened(bootstrap, **options):
    async with MirrorAdmin(bootstrap, **options) as admin:
        source = PenstockSource(admin)
        try:
            yield admin, source
        finally:
            await source.close()


async def write(bootstrap, topic, values, partition=0):
    """Write a batch for each value."""
    async with Producer(bootstrap) as producer:
        for value in values:
            await (await producer.send(topic, value, partition=partition))


def at(topic, offset=0, epoch=None, partition=0):
    return SourcePosition(TopicPartition(topic.name, partition), topic.topic_id, offset, epoch)


def after(read):
    last = read.batches[-1]
    epoch = max(last.leader_epoch, read.position.leader_epoch or 0)
    return read.position._replace(offset=last.last_offset + 1, leader_epoch=epoch)


def values_of(batches):
    return [
        (batch.base_offset + record.offset_delta, record.value)
        for batch in batches
        for record in read(record_batch_of(batch.kafka_batch or batch.batch))
    ]


def passes(read):
    return read.fault is not None and read.fault.kind is SourceFaultKind.UNAVAILABLE


async def answer(source, position, max_bytes=MIB):
    """Return the first answer with batches, or with a fault that does not pass."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            leader = source.leader_of(position.partition)
            reads = [] if leader is None else await source.fetch(leader, [position], max_bytes, 200)
            if reads and (reads[0].batches or reads[0].fault) and not passes(reads[0]):
                return reads[0]
            if reads or leader is None:
                await asyncio.sleep(0.02)


async def read_to(source, position, end):
    """Return the batches up to an offset, and the position after them."""
    batches = []
    while position.offset < end:
        read = await answer(source, position)
        assert read.fault is None
        batches += read.batches
        position = after(read)
    return batches, position


async def inspected(source, position):
    """Return the first answer of `inspect` that is no passing fault."""
    async with asyncio.timeout(PATIENCE_S):
        while passes(read := (await source.inspect([position]))[0]):  # noqa: ASYNC110 - it asks a node
            await asyncio.sleep(0.02)
        return read


def restart(cluster):
    """Give the only node a new leader epoch."""
    cluster.kill(1)
    cluster.start()
    cluster.wait_serving()

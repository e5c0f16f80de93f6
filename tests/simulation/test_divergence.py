"""An exactly-once group whose records an unclean election replaces: it repeats none of the new ones, and skips none."""

import asyncio
import contextlib

import pytest

from penstock.client import Consumer, Producer
from tests.simulation.finishing import DEAD, TOPIC
from tests.simulation.test_followers import RackedWorld, opened

pytestmark = pytest.mark.long
OPTIONS = {"group": "g", "topics": [TOPIC], "start": "earliest", "auto_commit": False, "on_divergence": "continue"}


@contextlib.asynccontextmanager
async def member(s):
    async with opened(s, Consumer, **OPTIONS) as consumer, opened(s, Producer, transactional_id="t") as producer:
        yield consumer, producer


async def read(consumer, count):
    offsets = []
    async with asyncio.timeout(30):
        while len(offsets) < count:
            offsets += [record.offset for record in await consumer.poll()]
    return offsets


async def commit(consumer, producer, count):
    async with producer.transaction(consumer) as transaction:
        await transaction.send(DEAD, b"output")
        return await read(consumer, count)


async def commit_what_one_replica_has(s):
    await s.create(2, replicas=2, min_insync_replicas=1, unclean_leader_election=True)
    async with member(s) as both:
        assert await commit(*both, 2) == [0, 1]
        s.world.lose(s.world.machines[s.replicas[1]], silently=False)
        await s.send(2)
        assert await commit(*both, 2) == [2, 3]


async def replace_from_offset_2(s, count):
    first, heir = (s.world.machines[node] for node in s.replicas[:2])
    s.world.lose(first, silently=False)
    s.world.start(heir)
    await s.until(lambda: s.topic().partitions[0].leader == heir.node_id)
    s.world.start(first)
    await s.send(count)


async def the_new_records_end_at_the_committed_offset(s):
    await commit_what_one_replica_has(s)
    await replace_from_offset_2(s, 2)
    async with member(s) as both:
        assert await commit(*both, 2) == [2, 3]
    await s.send(1)
    async with member(s) as both:
        assert await commit(*both, 1) == [4]


async def the_log_is_replaced_during_a_transaction_that_aborts(s):
    await commit_what_one_replica_has(s)
    await s.send(1)
    async with member(s) as (consumer, producer):
        async with producer.transaction(consumer) as transaction:
            assert await read(consumer, 1) == [4]
            await replace_from_offset_2(s, 4)
            assert await read(consumer, 4) == [2, 3, 4, 5]
            await transaction.abort()
        assert await commit(consumer, producer, 2) == [2, 3, 4, 5]


async def a_transaction_aborts_before_the_consumer_has_noticed(s):
    await commit_what_one_replica_has(s)
    await s.send(1)
    async with member(s) as (consumer, producer):
        async with producer.transaction(consumer) as transaction:
            assert await read(consumer, 1) == [4]
            consumer.pause((TOPIC, 0))
            await replace_from_offset_2(s, 4)
            await transaction.abort()
        consumer.resume((TOPIC, 0))
        assert await commit(consumer, producer, 2) == [2, 3, 4, 5]


@pytest.mark.parametrize(
    "script",
    [
        the_new_records_end_at_the_committed_offset,
        the_log_is_replaced_during_a_transaction_that_aborts,
        a_transaction_aborts_before_the_consumer_has_noticed,
    ],
)
def test_each_record_of_the_new_log_is_committed_once(script):
    assert RackedWorld(script).run().failure is None

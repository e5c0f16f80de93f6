"""Consumers at followers in whole simulated clusters: scripts that chance seldom draws, and their deliberate bugs."""

import asyncio
import contextlib

import pytest

from penstock.client import Consumer, Producer
from tests.node.partitions.followers.mutants import CHANGES
from tests.simulation.cluster.racks import rack_of
from tests.simulation.finishing import TOPIC, ScriptedWorld

pytestmark = pytest.mark.long


class Reading:
    """A consumer in the rack of the topic's second replica."""

    def __init__(self, script, consumer):
        self.script, self.consumer, self.values = script, consumer, []

    async def work(self):
        async for record in self.consumer:
            self.values.append(record.value)

    async def has(self, *values):
        await self.script.until(lambda: len(self.values) >= len(values))
        await asyncio.sleep(0.5)
        assert self.values == list(values)


@contextlib.asynccontextmanager
async def opened(s, kind, **options):
    client = kind(s.site.bootstrap, **options)
    client._dependencies = s.dependencies()
    async with client:
        yield client


@contextlib.asynccontextmanager
async def reading(s, **options):
    async with opened(s, Consumer, topics=TOPIC, rack=rack_of(s.replicas[1]), **options) as consumer:
        reader = Reading(s, consumer)
        task = asyncio.create_task(reader.work())
        try:
            yield reader
        finally:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


def follower_reads(s):
    return s.world.checks.facts.get("reads at followers", 0)


async def a_transaction_stays_open_and_aborts(s):
    await s.create(0)
    async with reading(s, isolation="read_committed") as reader, opened(s, Producer, transactional_id="t") as producer:
        for value in (b"first", b"aborted", b"last"):
            async with producer.transaction() as transaction:
                await (await transaction.send(TOPIC, value))
                await asyncio.sleep(2)
                if value == b"aborted":
                    await transaction.abort()
        await reader.has(b"first", b"last")
    assert follower_reads(s) >= 3


async def the_link_to_the_leader_stays_silent(s):
    await s.create(0)
    leader, follower = (s.world.machines[node].host for node in s.replicas[:2])
    async with reading(s) as reader, opened(s, Producer) as producer:
        await asyncio.sleep(2)
        await producer.send_and_wait(TOPIC, b"before")
        await reader.has(b"before")
        s.world.network.cut(leader, follower)
        await producer.send_and_wait(TOPIC, b"during")
        await reader.has(b"before", b"during")
        assert follower_reads(s) == 1
        s.world.network.heal(leader, follower)
        await asyncio.sleep(65)
        served = follower_reads(s)
        await producer.send_and_wait(TOPIC, b"after")
        await reader.has(b"before", b"during", b"after")
        assert s.topic().partitions[0].leader == s.replicas[1] or follower_reads(s) == served + 1


async def an_unclean_election_replaces_what_the_follower_has(s):
    await s.create(0, min_insync_replicas=1, unclean_leader_election=True)
    first, near, heir = (s.world.machines[node] for node in s.replicas)
    async with opened(s, Producer) as producer:
        await producer.send_and_wait(TOPIC, b"kept")
        s.world.lose(heir, silently=False)
        await producer.send_and_wait(TOPIC, b"lost")
    async with reading(s, on_divergence="continue") as reader:
        await reader.has(b"kept", b"lost")
        assert follower_reads(s)
        for machine in (near, first):
            s.world.lose(machine, silently=False)
        s.world.start(heir)
        await s.until(lambda: s.topic().partitions[0].leader == heir.node_id)
        async with opened(s, Producer) as producer:
            await producer.send_and_wait(TOPIC, b"new")
            s.world.start(near)
            await s.until(lambda: near.node_id in s.topic().partitions[0].isr)
            served = follower_reads(s)
            async with reading(s) as later:
                await later.has(b"kept", b"new")
            assert follower_reads(s) > served
        await reader.has(b"kept", b"lost", b"new")


class RackedWorld(ScriptedWorld):
    """Has five voters, so that a script may lose two nodes."""

    NODES = VOTERS = 5

    def __init__(self, steps):
        super().__init__(steps)
        self.has_racks = True


@pytest.mark.parametrize(
    "script",
    [
        a_transaction_stays_open_and_aborts,
        the_link_to_the_leader_stays_silent,
        an_unclean_election_replaces_what_the_follower_has,
    ],
)
def test_a_consumer_at_a_follower_gets_what_is_committed(script):
    assert RackedWorld(script).run().failure is None


@pytest.mark.nightly
def test_a_deliberate_bug_is_found():
    with CHANGES["high watermark for stable offset"].applied():
        assert "aborted" in RackedWorld(a_transaction_stays_open_and_aborts).run().failure

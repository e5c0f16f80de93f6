"""The search for a topic's groups and queues ends in time while their coordinators are down, and says what it lacks."""

import asyncio

import pytest

from penstock.cli.settings import Settings
from penstock.cli.topics.readers import RecordDeletion, affected_by
from penstock.client import Admin, TopicPartition
from tests.simulation.finishing import TOPIC
from tests.simulation.test_followers import RackedWorld, opened


async def the_coordinators_are_down(s):
    await s.create()
    await s.queue("q")
    await s.queue("letters", topics=(), dead_letter_topic=TOPIC)
    async with opened(s, Admin) as admin:
        await admin.alter_offsets("g", {TopicPartition(TOPIC, 0): 1})
        internal = [(name, one.partition) for name in ("__offsets", "__queues") for one in s.topic(name).partitions]
        down = s.replicas[:2]
        await admin.reassign_partitions({TopicPartition(*one): down for one in internal})
        await s.until(lambda: all(list(s.topic(name).partitions[at].replicas) == down for name, at in internal))
        for node in down:
            s.world.lose(s.world.machines[node], silently=False)
        async with asyncio.timeout(10.1):
            affected = await affected_by(Settings(), admin, {TOPIC: RecordDeletion()})
    assert [(one.name, one.loses) for one in affected.losses] == [("letters", "dead_letters")]
    for reader in ("group 'g'", "queue 'q'"):
        assert any(line.startswith(f"it is not known whether {reader} would lose") for line in affected.unknown)


@pytest.mark.long
def test_readers_whose_coordinators_are_down_are_named_as_unknown():
    assert RackedWorld(the_coordinators_are_down).run().failure is None

"""A topic gets more replicas, and its default minimum follows them."""

import pytest

from penstock.client import Admin, TopicPartition
from tests.simulation.finishing import TOPIC, failure_of
from tests.simulation.test_followers import opened


async def a_topic_grows_and_shrinks(s):
    await s.create(replicas=1)
    async with opened(s, Admin) as admin:
        for factor, minimum in ((2, 1), (3, 2), (1, 1)):
            (result,) = await admin.reassign_partitions({TopicPartition(TOPIC, 0): s.replicas[:factor]})
            assert result.error is None
            await s.until(lambda factor=factor: len(s.topic().partitions[0].original) == factor)
            assert s.topic().config.min_insync_replicas == minimum
            await s.send(1)


@pytest.mark.long
def test_the_minimum_follows_the_number_of_replicas():
    assert failure_of(a_topic_grows_and_shrinks) is None

"""A topic gets more replicas in a cluster that was founded before the default minimum followed them."""

import pytest

from penstock.client import Admin, TopicPartition
from penstock.node.cluster.controller import core
from penstock.raft.metadata.topic_rules import RULES_LEVEL
from tests.simulation.finishing import TOPIC, failure_of
from tests.simulation.test_followers import opened


async def a_topic_grows_and_shrinks(s):
    await s.create(replicas=1)
    async with opened(s, Admin) as admin:
        for factor, minimum, level in ((2, 1, RULES_LEVEL - 1), (3, 2, RULES_LEVEL), (1, 1, RULES_LEVEL)):
            (result,) = await admin.reassign_partitions({TopicPartition(TOPIC, 0): s.replicas[:factor]})
            assert result.error is None
            await s.until(lambda factor=factor: len(s.topic().partitions[0].original) == factor)
            assert (s.topic().config.min_insync_replicas, s.image.feature_level) == (minimum, level)
            await s.send(1)


@pytest.mark.long
def test_only_a_move_that_raises_a_minimum_raises_the_feature_level(monkeypatch):
    monkeypatch.setattr(core, "SUPPORTED_LEVEL", RULES_LEVEL - 1)
    assert failure_of(a_topic_grows_and_shrinks) is None

"""The life of a default dead-letter topic in a simulated cluster: no quota refuses it, and it goes with its origin."""

import pytest

from penstock.node.coordinators.queue.messages import GIVE_UP
from penstock.protocol.errors import PenstockError
from penstock.v1 import quota_service_pb2, topic_service_pb2
from tests.simulation.finishing import TOPIC, failure_of

pytestmark = pytest.mark.long
QUEUE, LETTERS = "team.q", "team.q.__dead__.mails"


async def _give_up(s):
    await s.create(1)
    await s.queue(QUEUE)
    await s.settle(QUEUE, await s.take(QUEUE, 1), GIVE_UP)
    await s.until(lambda: LETTERS in s.image.topic_ids)
    await s.until(lambda: s.log(topic=LETTERS) and s.log(topic=LETTERS).high_watermark == 1)


async def a_team_at_its_quota_of_partitions_gets_it(s):
    await s.call(quota_service_pb2.AlterPrefixQuotaRequest(prefix="team.", put={"partitions": 1}))
    await s.call(topic_service_pb2.CreateTopicRequest(name="team.first"))
    await _give_up(s)
    assert len(s.topic(LETTERS).partitions[0].replicas) == 3
    with pytest.raises(PenstockError, match="quota"):
        await s.call(topic_service_pb2.CreateTopicRequest(name="team.other.__dead__.mails"))


async def a_program_can_delete_all_topics_that_it_has_listed(s):
    await _give_up(s)
    await s.call(topic_service_pb2.DeleteTopicRequest(name=TOPIC, validate_only=True))
    assert LETTERS in s.image.topic_ids
    await s.call(topic_service_pb2.DeleteTopicRequest(name=TOPIC))
    assert LETTERS not in s.image.topic_ids
    await s.call(topic_service_pb2.DeleteTopicRequest(name=LETTERS))


@pytest.mark.parametrize(
    "script", [a_team_at_its_quota_of_partitions_gets_it, a_program_can_delete_all_topics_that_it_has_listed]
)
def test_the_life_of_a_default_dead_letter_topic(script):
    assert failure_of(script) is None

"""Two teams in a simulated cluster: `ads` is careless and has quotas, and `shop` must not notice it."""

import asyncio
import contextlib
import itertools
from dataclasses import replace
from unittest import mock

import pytest

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata import prefix_usage
from penstock.v1 import group_service_pb2, producer_service_pb2, queue_service_pb2, quota_service_pb2
from penstock.v1 import schema_service_pb2 as schemas
from penstock.v1 import topic_service_pb2 as topics
from tests.simulation.finishing import DEAD, ScriptedWorld, failure_of
from tests.simulation.outcomes.caller import Caller
from tests.simulation.outcomes.world import OutcomeMachine
from tests.waiting import until

# ---- counts

QUOTAS = {"partitions": 8, "groups": 5, "queues": 5, "open_jobs": 50, "schema_versions": 5}
AT_ONCE, ROUNDS, ATTEMPTS = 3, 4, 300
EXISTS = (Reason.TOPIC_EXISTS, Reason.QUEUE_EXISTS)


def counts(image, prefix):
    """Count what a prefix has, without the code under test."""
    queues = [queue for name, queue in image.queues.items() if name.startswith(prefix)]
    subjects = [subject for name, subject in image.schemas.subjects.items() if name.startswith(prefix)]
    return {
        "partitions": sum(len(topic.partitions) for topic in image.topics.values() if topic.name.startswith(prefix)),
        "groups": sum(name.startswith(prefix) for name in image.groups),
        "queues": len(queues),
        "open_jobs": sum(queue.settings.max_open for queue in queues),
        "schema_versions": sum(len(subject.versions) for subject in subjects),
    }


def creations(s, name):
    offsets = [{"topic_id": s.topic(DEAD).topic_id, "partition": 0, "offset": 0}]
    return (
        topics.CreateTopicRequest(name=name, partitions=2, replication_factor=1),
        group_service_pb2.CommitOffsetsRequest(group_id=f"{name}-group", offsets=offsets),
        queue_service_pb2.CreateQueueRequest(queue=f"{name}-queue", settings={"max_open": 10}),
        schemas.RegisterSchemaRequest(subject=name, schema={"text": '"int"'}),
    )


async def refusal_of(s, request):
    """Repeat a creation at any node until its outcome is known. Return the message if it is refused."""
    for _ in range(ATTEMPTS):
        try:
            await s.caller.call(request, 2.0)
        except PenstockError as error:
            if error.reason in EXISTS:
                return None
            if error.outcome is Outcome.DEFINITE or error.reason is Reason.GROUP_FULL:
                return error.message
            await asyncio.sleep(0.1)
        else:
            return None
    raise AssertionError(f"no outcome for {request}")


async def change_controller(s, after_s):
    await asyncio.sleep(after_s)
    former = s.world.controller()
    s.world.lose(former, silently=False)
    await until(lambda: s.world.controller() not in (None, former))
    s.world.start(former)


def both_teams_create(after_s):
    """Return a script in which the controller is lost this long after each round of creations has begun."""

    async def script(s):
        await s.caller.insist(quota_service_pb2.AlterPrefixQuotaRequest(prefix="ads.", put=QUOTAS))
        refusals = {"ads": [], "shop": []}

        async def create(team, request):
            if (message := await refusal_of(s, request)) is not None:
                refusals[team].append(message)

        for turn in range(ROUNDS):
            calls = [
                create(team, request)
                for number, team in itertools.product(range(AT_ONCE), refusals)
                for request in creations(s, f"{team}.{turn}-{number}")
            ]
            await asyncio.gather(*calls, *([change_controller(s, after_s)] if turn < 2 else []))
            # Nothing is deleted, so a count that was ever too high still is.
            beyond = {key: used for key, used in counts(s.image, "ads.").items() if used > QUOTAS[key]}
            assert not beyond, f"ads is beyond its quotas: {beyond}"
        assert not refusals["shop"], f"shop was refused: {refusals['shop'][0]}"
        made = AT_ONCE * ROUNDS
        assert list(counts(s.image, "shop.").values()) == [2 * made, made, made, 10 * made, made]
        assert counts(s.image, "ads.") == QUOTAS
        assert len(refusals["ads"]) == 4 * made - (4 + 5 + 5 + 5)
        assert all("the prefix 'ads.'" in message for message in refusals["ads"]), refusals["ads"]

    return script


MOMENTS_S = [
    pytest.param(ms / 1000, marks=pytest.mark.long if ms == 10 else pytest.mark.nightly)
    for ms in (0, 2, 4, 6, 10, 15, 20, 30, 50)
]


@pytest.mark.parametrize("after_s", MOMENTS_S)
def test_creations_through_changes_of_the_controller_fill_a_quota_exactly_and_spare_other_prefixes(after_s):
    assert failure_of(both_teams_create(after_s)) is None


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("prefix", "failure"), [(None, "ads is beyond its quotas"), ("ads.", "shop was refused")], ids=["none", "all"]
)
def test_a_quota_that_binds_the_wrong_names_is_noticed(prefix, failure):
    with mock.patch.object(prefix_usage, "prefix_of", return_value=prefix):
        assert failure in str(failure_of(both_teams_create(0.01)))


# ---- a topic without a leader

NODE_BYTES, IMAGE_BYTES = 2 * 1024 * 1024, 100_000
PROMPT_S = 1.0
"""By the simulated clock. A write that waits behind those for the dead topic takes many times as long."""


class NarrowMachine(OutcomeMachine):
    def config(self):
        config = super().config()
        limits = {"produce_node_bytes": NODE_BYTES, "produce_stream_bytes": NODE_BYTES // 2}
        return replace(config, limits=replace(config.limits, **limits, produce_timeout_max_ms=30_000))


class NarrowWorld(ScriptedWorld):
    def _machine(self, node_id):
        return NarrowMachine(self, node_id, founding=node_id <= self.options.voters)


def publishing(topic, value, **fields):
    return producer_service_pb2.PublishRequest(topic=topic, records=[{"value": value}], **fields)


async def ads_writes_to_a_dead_topic(s):
    dead, leader, other = s.replicas
    placed = {"ads.images": [[dead]], "shop.orders": [[leader, other]], "shop.clicks": [[leader], [dead], [other]]}
    for name, partitions in placed.items():
        await s.call(topics.CreateTopicRequest(name=name, assignments=[{"replicas": one} for one in partitions]))
    s.world.lose(s.world.machines[dead], silently=False)
    await s.until(lambda: s.topic("ads.images").partitions[0].leader != dead)
    await asyncio.sleep(1)
    careless = Caller(s)  # it has connections of its own

    async def insist(node):
        while True:
            with contextlib.suppress(PenstockError):
                await careless.call(publishing("ads.images", bytes(IMAGE_BYTES)), None, node)
            await asyncio.sleep(2)

    writers = [
        asyncio.create_task(insist(node)) for node in (leader, other) for _ in range(2 * NODE_BYTES // IMAGE_BYTES)
    ]
    offsets = []
    for node in (leader, other) * 4:  # `other` forwards the orders
        await asyncio.sleep(0.5)
        offsets.append((await s.caller.call(publishing("shop.orders", b"order"), PROMPT_S, node)).records[0].offset)
        await s.caller.call(publishing("shop.clicks", b"without a key"), PROMPT_S, node)
    assert offsets == list(range(8))
    for writer in writers:
        writer.cancel()


@pytest.mark.long
def test_writes_that_wait_for_a_dead_topic_delay_none_for_a_healthy_one():
    assert NarrowWorld(ads_writes_to_a_dead_topic).run().failure is None

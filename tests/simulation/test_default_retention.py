"""Rule 82: a default retention deletes nothing that a queue needs, and all else. Each script has its own cluster."""

import asyncio
from unittest import mock

import pytest

from penstock.node.coordinators.queue import holds
from penstock.node.coordinators.queue.messages import AGAIN, GIVE_UP
from penstock.node.partitions.cleanup import cleaner
from penstock.node.partitions.retention_hold import RetentionHold
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1 import topic_service_pb2
from tests.mutation import Edit
from tests.simulation.finishing import DEAD, TOPIC, failure_of

pytestmark = pytest.mark.long
BY_AGE = {"retention_time": {"seconds": 1}, "explicit": ["retention_time:default"]}
BY_SIZE = {"retention_bytes": 1, "explicit": ["retention_bytes:default"]}


async def send_singly(s, count):
    for _ in range(count):
        await s.send(1)


async def jobs_stay_until_they_are_finished_or_their_queue_is_deleted(s):
    await s.create(records=0, **BY_AGE)
    await s.send(2)
    await s.stays_at(2)
    await s.queue("q")
    await send_singly(s, 4)
    await s.stays_at(2, "from offset 2: queue 'q' has not finished")
    jobs = await s.take("q", 3)
    await s.settle("q", [jobs[0], jobs[2]])
    await s.settle("q", [jobs[1]], AGAIN, delay={"seconds": 3600})
    await s.stays_at(3, "from offset 3: queue 'q'")
    await s.call(pb.DeleteQueueRequest(queue="q", force=True))
    await s.stays_at(6)


async def a_default_size_spares_jobs_and_a_named_limit_does_not(s):
    await s.create(records=0, **BY_SIZE)
    await s.queue("q")
    await send_singly(s, 4)
    await s.finish("q", 1)
    await s.stays_at(1, "queue 'q' has not finished")
    await s.alter(retention_time={"seconds": 1})
    await s.stays_at(4)


async def letters_stay_until_they_are_retried(s):
    await s.caller.insist(topic_service_pb2.AlterTopicRequest(name=DEAD, config=BY_AGE))
    await s.send(1, topic=DEAD)
    await s.stays_at(1, topic=DEAD)
    await s.create(records=0, **BY_AGE)
    await s.queue("q", dead_letter_topic=DEAD)
    await s.send(2)
    await s.settle("q", await s.take("q", 2), GIVE_UP)
    await s.stays_at(2)
    await s.stays_at(1, "queue 'q' may still retry", topic=DEAD)
    assert (await s.call(pb.RetryJobsRequest(queue="q"))).retried == 2
    assert await s.finish("q", 2) == [0, 1]
    await s.stays_at(3, topic=DEAD)


async def a_later_queue_keeps_what_retention_was_allowed_to_delete(s):
    await s.create(records=1, retention_time={"seconds": 8}, explicit=BY_AGE["explicit"])
    await asyncio.sleep(6)
    await s.send(2)
    await s.until(lambda: s.log().log_start_offset == 1)
    assert s.log().retention_hold.allowed == 3
    await s.queue("q")
    await asyncio.sleep(8)
    await s.stays_at(1, "queue 'q' has not finished")


async def a_queue_that_cannot_write_keeps_only_its_own_topics(s):
    ask = holds._ask

    async def on_full_disks(at, request, question):
        if request.committed:
            raise PenstockError(Reason.STORE_FULL, "full")
        return await ask(at, request, question)

    await s.create(records=2)
    await s.queue("q")
    await s.finish("q", 2)
    await s.send(1, topic=DEAD)
    with mock.patch.object(holds, "_ask", on_full_disks):
        for name in TOPIC, DEAD:
            await s.caller.insist(topic_service_pb2.AlterTopicRequest(name=name, config=BY_AGE))
        await s.stays_at(1, topic=DEAD)
        await s.stays_at(0, "queue 'q' cannot confirm what it needs")
    await s.stays_at(2)


SCRIPTS = [
    jobs_stay_until_they_are_finished_or_their_queue_is_deleted,
    a_default_size_spares_jobs_and_a_named_limit_does_not,
    letters_stay_until_they_are_retried,
    a_later_queue_keeps_what_retention_was_allowed_to_delete,
    a_queue_that_cannot_write_keeps_only_its_own_topics,
]
MUTANTS = {
    "no queue is asked": (
        letters_stay_until_they_are_retried,
        (cleaner, "allowed_by_queues", "if image.queues", "if False"),
    ),
    "a read lowers nothing": (
        a_later_queue_keeps_what_retention_was_allowed_to_delete,
        (RetentionHold, "on_read", "min(self.allowed, offset)", "self.allowed"),
    ),
}


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_default_retention_deletes_only_what_no_queue_needs(script):
    assert failure_of(script) is None


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_caught(name, monkeypatch):
    script, change = MUTANTS[name]
    Edit(*change).apply_with(monkeypatch)
    assert "AssertionError" in (failure_of(script) or "")

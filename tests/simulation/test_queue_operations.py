"""What operators do to queues, in simulated clusters that follow a script."""

import asyncio
from unittest import mock

import pytest

from penstock.node.coordinators.queue import administration, operations
from penstock.node.coordinators.queue.messages import GIVE_UP
from penstock.node.coordinators.queue.queue import IDLE_MS
from penstock.node.process.clock import loop_s
from penstock.node.requests.queues import changes, router
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.command import OLDEST_LEVEL, QUEUE_ORDER_LEVEL
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1 import topic_service_pb2
from tests.simulation.finishing import TOPIC, failure_of

pytestmark = pytest.mark.long

PARTITIONS = 6


@pytest.mark.parametrize("way", ["reset", "restore"])
def test_letters_are_retired_with_a_note_for_each_partition_also_after_their_topic_has_grown(way):
    async def script(s):
        for name, count in ((TOPIC, PARTITIONS), ("letters", PARTITIONS - 2)):
            await s.call(topic_service_pb2.CreateTopicRequest(name=name, partitions=count, replication_factor=1))
        await s.queue("q", dead_letter_topic="letters")
        for partition in range(PARTITIONS):
            await s.send(1, partition=partition)
        jobs = await s.take("q", PARTITIONS)
        state = (await s.call(pb.ReadQueueStateRequest(queue="q"))).state
        await s.settle("q", jobs, GIVE_UP)
        await asyncio.sleep(IDLE_MS / 1000 + 1)
        assert (await s.call(pb.RetryJobsRequest(queue="q", validate_only=True))).retried == PARTITIONS
        await s.call(topic_service_pb2.AddPartitionsRequest(name="letters", partitions=PARTITIONS))
        if way == "restore":  # a backup's topics are released only after its queues
            await s.call(topic_service_pb2.AlterTopicRequest(name="letters", config={"restoring": "backup"}))
        await asyncio.sleep(1)
        reset = pb.ResetQueueRequest(queue="q", earliest={})
        await s.call(reset if way == "reset" else pb.RestoreQueueStateRequest(queue="q", state=state))
        await s.call(topic_service_pb2.AlterTopicRequest(name="letters", reset=["restoring"]))
        await s.finish("q", PARTITIONS)
        found = await s.call(pb.RetryJobsRequest(queue="q"))
        assert (found.retried, found.skipped) == (0, PARTITIONS)

    most = PARTITIONS if way == "reset" else 4 * PARTITIONS  # a restore notes the open jobs too, in half of a step
    with mock.patch.object(administration, "FEW_NOTES", 0), mock.patch.object(operations, "MAX_RETIRED", most):
        assert failure_of(script) is None


def test_a_retry_below_the_offsets_of_its_dry_run_can_be_repeated():
    async def script(s):
        for name, count in ((TOPIC, PARTITIONS), ("letters", 2)):
            await s.call(topic_service_pb2.CreateTopicRequest(name=name, partitions=count, replication_factor=1))
        await s.queue("q", dead_letter_topic="letters")
        for partition in range(PARTITIONS):
            await s.send(1, partition=partition)
        await s.settle("q", await s.take("q", PARTITIONS), GIVE_UP)
        await asyncio.sleep(IDLE_MS / 1000 + 1)
        planned = await s.call(pb.RetryJobsRequest(queue="q", max_jobs=4, validate_only=True))
        request = pb.RetryJobsRequest(queue="q", max_jobs=4, below=planned.below)
        done = await s.call(request)
        assert (done.retried, done.more, done.below) == (4, False, planned.below)
        await s.settle("q", await s.take("q", 4), GIVE_UP)
        await asyncio.sleep(IDLE_MS / 1000 + 1)
        assert await s.call(request) == pb.RetryJobsResponse()
        assert (await s.call(pb.RetryJobsRequest(queue="q"))).retried == PARTITIONS

    assert failure_of(script) is None


@pytest.mark.parametrize(
    ("request_", "level"),
    [
        (pb.AlterQueueRequest(queue="q", settings={"max_deliveries": 7}), OLDEST_LEVEL),
        (pb.PauseQueueRequest(queue="q"), OLDEST_LEVEL),
        (pb.AlterQueueRequest(queue="q", settings={"ordered": True}), QUEUE_ORDER_LEVEL),
        (pb.AlterQueueRequest(queue="q", settings={"max_deliveries": 5}), QUEUE_ORDER_LEVEL),
    ],
    ids=["other deliveries", "pause", "order", "default deliveries"],
)
def test_a_change_raises_an_upgraded_cluster_to_the_level_that_it_needs(request_, level):
    async def script(s):
        await s.queue("q", topics=())
        await s.call(request_)
        assert s.image.feature_level == level

    with mock.patch("penstock.node.cluster.controller.core.SUPPORTED_LEVEL", OLDEST_LEVEL):
        assert failure_of(script) is None


def test_beside_an_older_node_the_order_stays_and_the_default_deliveries_can_be_named():
    async def script(s):
        await s.queue("q", topics=())
        with mock.patch.object(changes, "QUEUE_ORDER_LEVEL", s.image.feature_level + 1):  # no node supports it
            with pytest.raises(PenstockError, match="upgrade them first"):
                await s.call(pb.AlterQueueRequest(queue="q", settings={"ordered": True}))
            named = await s.call(pb.AlterQueueRequest(queue="q", settings={"max_deliveries": 5}))
            assert not named.settings.default_deliveries_named

    assert failure_of(script) is None


def test_a_copy_names_the_default_deliveries_only_if_it_says_so():
    async def script(s):
        for is_named in (None, True):  # an older backup or mirror says nothing
            settings = pb.QueueSettings(max_deliveries=5, default_deliveries_named=is_named)
            copy = await s.call(pb.CreateQueueRequest(queue=f"q{is_named}", settings=settings, is_copy=True))
            assert copy.settings.default_deliveries_named == bool(is_named)

    assert failure_of(script) is None


def test_a_node_says_that_the_coordinator_is_too_old_to_change_jobs():
    async def script(s):
        await s.create()
        await s.queue("q")
        coordinator = (await s.call(pb.DescribeQueueRequest(queue="q"))).summary.coordinator
        s.via = next(node for node in s.world.machines if node != coordinator)
        with pytest.raises(PenstockError, match=r"too old, upgrade it.*ChangeJobs"):
            await s.call(pb.ChangeJobsRequest(queue="q", action="drop"))

    with mock.patch.object(router, "_METHODS", [one for one in router._METHODS if one is not router.CHANGE]):
        assert failure_of(script) is None


def drop(offset):
    return pb.ChangeJobsRequest(queue="q", action="drop", jobs=[{"topic": TOPIC, "offset": offset}])


def test_a_job_that_was_not_reached_in_time_is_not_called_unread():
    partition_of = operations.partition_of

    async def script(s):
        await s.create()
        await s.queue("q")
        late_s = []

        def slow(job, queue):
            late_s.append(9.0)
            return partition_of(job, queue)

        with (
            mock.patch.object(operations, "partition_of", slow),
            mock.patch.object(administration, "loop_s", side_effect=lambda: loop_s() + sum(late_s)),
            pytest.raises(PenstockError, match=r"offset 3 of partition 0 of .* in time; try again"),
        ):
            await s.call(drop(3))
        found = await s.call(drop(3))
        assert (found.states, found.changed) == (["waiting"], [True])

    assert failure_of(script) is None


@pytest.mark.parametrize("start", [4, 6])
def test_a_job_whose_record_was_deleted_is_not_called_unread(start):
    async def script(s):
        await s.create()
        await s.queue("q")
        await asyncio.sleep(IDLE_MS / 1000 + 1)  # An idle queue does not watch the log's start.
        trim = {"topic_id": s.topic().topic_id, "before_offset": start}
        request = topic_service_pb2.TrimPartitionsRequest(partitions=[trim])
        await s.caller.call(request, 5.0, s.topic().partitions[0].leader)
        assert (await s.call(drop(3))).states == ["finished"]
        assert (await s.call(drop(6))).states == ["unread"]

    assert failure_of(script) is None


def test_many_jobs_without_records_leave_time_for_the_one_that_has_one():
    async def script(s):
        await s.create()
        await s.queue("q")
        jobs = [{"topic": TOPIC, "offset": offset} for offset in range(5, 10_005)]
        found = await s.call(pb.ChangeJobsRequest(queue="q", action="drop", jobs=jobs), 1.0)
        assert found.states == ["waiting"] + ["unread"] * 9_999

    assert failure_of(script) is None

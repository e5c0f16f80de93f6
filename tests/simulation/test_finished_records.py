"""Rule 82: records go when every queue has finished them, and never before. Each script has its own cluster."""

import asyncio
import contextlib
from unittest import mock

import pytest

from penstock.node.coordinators.queue import holds, letter_counts, letter_scans, queue
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.messages import AGAIN, GIVE_UP
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.partitions.replication.leader import LeaderCore, LogStartTracker
from penstock.node.requests.queues import trimmer
from penstock.node.requests.queues.leader_reads import LeaderReads
from penstock.node.requests.queues.needed_letters import NeededLetters
from penstock.node.requests.queues.router import QueueRouter
from penstock.node.requests.queues.trimmer import FinishedRecordTrimmer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1 import topic_service_pb2
from tests.mutation import Edit
from tests.simulation.cluster.consensus import RAFT_PORT
from tests.simulation.finishing import AT_ONCE, DEAD, ROUNDS_S, TOPIC, failure_of
from tests.simulation.queues import queueing

pytestmark = pytest.mark.long
DEFAULT_DEAD = "q.__dead__.mails"


async def the_slowest_queue_decides(s):
    await s.create(**AT_ONCE)
    await s.queue("later", topics=())
    await s.stays_at(0, "because no queue reads it")
    await s.queue("fast")
    await s.queue("slow")
    await s.finish("fast", 6)
    await s.stays_at(0, "from offset 0: queue 'slow' has not finished")
    jobs = await s.take("slow", 5)
    await s.settle("slow", [jobs[0], jobs[2], jobs[4]])
    await s.settle("slow", [jobs[3]], AGAIN, delay={"seconds": 3600})
    await s.stays_at(1, "from offset 1: queue 'slow'")
    await s.settle("slow", [jobs[1]])
    await s.stays_at(3, "from offset 3: queue 'slow'")
    await s.call(pb.DeleteQueueRequest(queue="slow", force=True))
    await s.stays_at(6)
    await s.send(2)
    assert await s.finish("later", 2) == [6, 7]
    await s.call(pb.DeleteQueueRequest(queue="fast", force=True))
    await s.stays_at(8)
    await s.send(1)
    await s.call(pb.DeleteQueueRequest(queue="later", force=True))
    await s.stays_at(8, "because no queue reads it")


async def settings_decide_too(s):
    await s.create()
    await s.queue("q")
    await s.finish("q", 6)
    await s.stays_at(0)
    await s.alter(restoring="backup", **AT_ONCE)
    await s.stays_at(0)
    await s.alter(["restoring"], finished_retention_time={"seconds": 3600})
    await s.stays_at(0)
    async with s.late_trim():
        await s.alter(["finished_retention_time"])
        await asyncio.sleep(0.2)
    await s.stays_at(0)
    await s.send(2)
    await s.finish("q", 2)
    await s.alter(finished_retention_time={"seconds": 4})
    await s.stays_at(6)
    await s.stays_at(8)


async def new_partitions_and_a_new_topic_are_unread(s):
    await s.create(**AT_ONCE)
    await s.queue("q")
    await s.finish("q", 6)
    await s.call(topic_service_pb2.AddPartitionsRequest(name=TOPIC, partitions=2))
    await s.send(3, partition=1)
    await s.stays_at(0, "queue 'q' has not finished", index=1)
    await s.call(topic_service_pb2.DeleteTopicRequest(name=TOPIC))
    await s.create(**AT_ONCE)
    await s.stays_at(0, "queue 'q' has not finished")


async def _give_up(s, offsets, **settings):
    """The letters have the order of these offsets."""
    await s.create()
    await s.queue("q", **settings)
    jobs = await s.take("q", 6)
    for offset in offsets:
        await s.settle("q", [jobs[offset]], GIVE_UP)
        await asyncio.sleep(0.2)
    await s.settle("q", [job for job in jobs if job.offset not in offsets])
    await asyncio.sleep(0.5)


async def _dead(s):
    return (await s.call(pb.DescribeQueueRequest(queue="q"))).summary.counts.dead


async def a_record_stays_until_its_letter_is_written_and_no_longer(s):
    await s.create(**AT_ONCE)
    await s.queue("q", dead_letter_topic=DEAD)
    jobs = await s.take("q", 6)
    with mock.patch.object(queue, "SENDING_LETTER_BATCHES", 0):
        await s.settle("q", [jobs[1], *jobs[3:]], GIVE_UP)
        await s.settle("q", [jobs[0], jobs[2]])
        await s.stays_at(1, "has not finished")
    await s.stays_at(6)
    assert await _dead(s) == 4
    assert (await s.call(pb.RetryJobsRequest(queue="q", max_jobs=1))).retried == 1
    await s.settle("q", await s.take("q", 1), GIVE_UP)
    await s.call(pb.PurgeQueueRequest(queue="q", below=[{"topic": TOPIC, "offset": 1}]))
    await s.call(pb.ChangeJobsRequest(queue="q", action="drop", jobs=[{"topic": TOPIC, "offset": 4}]))
    await asyncio.sleep(0.5)
    assert await _dead(s) == 3
    assert (await s.call(pb.RetryJobsRequest(queue="q"))).retried == 3
    assert (await s.finish("q", 3), await _dead(s)) == ([1, 3, 5], 0)


async def letters_stay_until_their_jobs_are_finished(s):
    await _give_up(s, [1, 4, 2])
    await s.alter(**AT_ONCE)
    await s.caller.insist(topic_service_pb2.AlterTopicRequest(name=DEFAULT_DEAD, config=AT_ONCE))
    await s.stays_at(6)
    await s.stays_at(0, "queue 'q' may still retry", topic=DEFAULT_DEAD)
    await s.call(pb.RetryJobsRequest(queue="q", max_jobs=2))
    await s.stays_at(0, "queue 'q' may still retry", topic=DEFAULT_DEAD)
    first, second = await s.take("q", 2)
    await s.settle("q", [first])
    await s.stays_at(1, "queue 'q' may still retry", topic=DEFAULT_DEAD)
    await s.settle("q", [second])
    await s.stays_at(2, "queue 'q' may still retry", topic=DEFAULT_DEAD)
    await s.call(pb.DeleteQueueRequest(queue="q", force=True))
    assert DEFAULT_DEAD not in s.image.topic_ids


async def a_letter_that_leaves_costs_only_its_range(s):
    await _give_up(s, [1, 4, 2, 5, 3], dead_letter_topic=DEAD)
    dead = s.topic(DEAD)
    trim = topic_service_pb2.TrimPartitionsRequest(partitions=[{"topic_id": dead.topic_id, "before_offset": 1}])
    assert await _dead(s) == 5
    with mock.patch.object(letter_scans, "read_letters", wraps=letter_scans.read_letters) as read:
        await s.caller.call(trim, 5.0, dead.partitions[0].leader)
        await s.until(lambda: s.log(topic=DEAD).log_start_offset)
        assert await _dead(s) == 4
    assert {call.args[2:] for call in read.call_args_list} == {(1, 2)}


async def a_retried_job_whose_letter_is_deleted_too_has_vanished(s):
    await _give_up(s, [1, 4], dead_letter_topic=DEAD)
    await s.alter(**AT_ONCE)
    await s.stays_at(6)
    unread = PenstockError(Reason.LEADER_NOT_AVAILABLE, "not yet")
    with mock.patch.object(QueueSourceReader, "read", side_effect=unread):
        await s.call(pb.RetryJobsRequest(queue="q"))
        dead = s.topic(DEAD)
        trim = topic_service_pb2.TrimPartitionsRequest(partitions=[{"topic_id": dead.topic_id, "before_offset": 1}])
        with mock.patch.object(NeededLetters, "_queues_of", return_value=[]):  # the trim asks no queue
            await s.caller.call(trim, 5.0, dead.partitions[0].leader)
    assert await s.finish("q", 1) == [4]
    counts = (await s.call(pb.DescribeQueueRequest(queue="q"))).summary.counts
    assert (counts.open, counts.vanished) == (0, 1)


async def a_queue_that_cannot_write_names_the_offset_for_a_trim(s):
    await _give_up(s, [])
    await s.send(1)
    with mock.patch.object(QueueCoordinator, "_append", side_effect=PenstockError(Reason.STORE_FULL, "it is full")):
        with contextlib.suppress(PenstockError):
            await s.call(pb.TakeRequest(queue="q", topics=[TOPIC], wait={"seconds": 1}))
        await s.alter(**AT_ONCE)
        await s.stays_at(0, "it is full. No queue needs the records before offset 6")
    await s.stays_at(6, "has not finished")


async def _finished(s):
    await s.create()
    await s.queue("q")
    await s.finish("q", 6)


async def a_new_queue_crosses_a_trim(s):
    await _finished(s)
    async with s.late_trim():
        await s.queue("new")
    await s.stays_at(0, "queue 'new'")


async def a_first_worker_crosses_a_trim(s):
    await _finished(s)
    async with s.late_trim():
        await s.take("unrelated", 1)
    await s.stays_at(0, "queue 'unrelated'")


async def _idle(s):
    """The queue is at the end, and has never had a worker."""
    await s.create()
    await s.queue("q", start=pb.QUEUE_START_LATEST)
    await asyncio.sleep(0.5)


async def a_reset_crosses_a_trim(s):
    await _idle(s)
    async with s.late_trim():
        await s.call(pb.ResetQueueRequest(queue="q", offsets=[{"topic": TOPIC, "offset": 2}]))
    await s.stays_at(2, "queue 'q'")


async def a_restore_crosses_a_trim(s):
    await _idle(s)
    async with s.late_trim():
        state = {"partitions": [{"topic": TOPIC, "cursor": 5, "jobs": [{"offset": 3}]}]}
        await s.call(pb.RestoreQueueStateRequest(queue="q", state=state))
    await s.stays_at(3, "queue 'q'")


async def a_new_queue_waits_for_a_trim_that_is_decided(s):
    await _finished(s)
    with mock.patch.object(LogStartTracker, "agree", return_value=False):
        await s.alter(**AT_ONCE)
        await asyncio.sleep(ROUNDS_S)
        creation = asyncio.create_task(s.queue("new"))
        await asyncio.sleep(ROUNDS_S)
        assert not creation.done()
    await creation
    assert s.log().log_start_offset == 6
    assert not (await s.call(pb.DescribeQueueRequest(queue="new"))).summary.counts.vanished


async def the_leader_does_not_know_a_new_queue(s):
    await s.create(**AT_ONCE)
    await s.queue("q")
    jobs, network, held = await s.take("q", 6), s.world.network, []
    host, dispatch = s.world.machines[s.replicas[0]].host, network.dispatch

    def without_metadata(end, frame, **more):
        if end.connection.port == RAFT_PORT and end.peer.host == host:
            held.append((end, frame, more))
        else:
            dispatch(end, frame, **more)

    with mock.patch.object(network, "dispatch", without_metadata):
        await s.queue("new")
        await asyncio.sleep(0.5)
        await s.settle("q", jobs)
        await asyncio.sleep(0.6)
    for end, frame, more in held:
        dispatch(end, frame, **more)
    await s.stays_at(0, "queue 'new'")


async def a_settlement_is_lost_with_its_coordinator(s):
    await s.create(**AT_ONCE)
    await s.queue("q", lease={"seconds": 2})
    jobs = await s.take("q", 6)
    coordinator = s.world.machines[(await s.call(pb.FindQueueCoordinatorRequest(queue="q"))).node_id]
    with mock.patch.object(QueueCoordinator, "_write"):
        with contextlib.suppress(PenstockError):
            await s.settle("q", jobs, timeout_s=0.2)
        await asyncio.sleep(ROUNDS_S)
        assert s.log().log_start_offset == 0
        s.world.lose(coordinator, silently=False)
    s.via = s.replicas[0]
    assert await s.finish("q", 6) == [*range(6)]
    await s.stays_at(6)


async def a_queue_does_not_answer(s):
    await _finished(s)
    await s.queue("silent", topics=())
    info = holds.queue_info

    def refusing(at, name):
        if name == "silent":
            raise PenstockError(Reason.OVERLOADED, "it is busy")
        return info(at, name)

    with mock.patch.object(holds, "queue_info", refusing):
        await s.alter(**AT_ONCE)
        await s.stays_at(0, "until the controller and all queues answer")
    await s.stays_at(6)


async def an_unclean_election_replaces_finished_records(s):
    await s.create(0, replicas=2, min_insync_replicas=1, unclean_leader_election=True)
    await s.queue("q")
    first, second = (s.world.machines[node] for node in s.replicas[:2])
    s.world.lose(second, silently=False)
    await s.send(4)
    s.via = first.node_id
    jobs = await s.take("q", 4)
    await s.caller.insist(pb.SettleRequest(queue="q", settlements=[{"receipt": j.receipt, "action": 1} for j in jobs]))
    with mock.patch.object(
        QueueSourceReader, "read", side_effect=PenstockError(Reason.LEADER_NOT_AVAILABLE, "not yet")
    ):
        s.world.lose(first, silently=False)
        s.world.start(second)
        await s.until(lambda: s.topic().partitions[0].leader == second.node_id)
        await s.send(6)
        await s.alter(**AT_ONCE)
        await s.stays_at(0, "diverges at offset 0")
    assert [job.offset for job in await s.take("q", 6)] == [*range(6)]


SCRIPTS = [
    the_slowest_queue_decides,
    settings_decide_too,
    new_partitions_and_a_new_topic_are_unread,
    a_record_stays_until_its_letter_is_written_and_no_longer,
    letters_stay_until_their_jobs_are_finished,
    a_letter_that_leaves_costs_only_its_range,
    a_retried_job_whose_letter_is_deleted_too_has_vanished,
    a_queue_that_cannot_write_names_the_offset_for_a_trim,
    a_new_queue_crosses_a_trim,
    a_first_worker_crosses_a_trim,
    a_reset_crosses_a_trim,
    a_restore_crosses_a_trim,
    a_new_queue_waits_for_a_trim_that_is_decided,
    the_leader_does_not_know_a_new_queue,
    a_settlement_is_lost_with_its_coordinator,
    a_queue_does_not_answer,
    an_unclean_election_replaces_finished_records,
]
MUTANTS = {
    "no queue is every queue": (
        the_slowest_queue_decides,
        (trimmer, "_needed_from", "if holds else", "if True else"),
    ),
    "only the cursor counts": (
        the_slowest_queue_decides,
        (holds, "_holds", "min(one.entries, default=one.cursor)", "one.cursor"),
    ),
    "any letter may go": (
        letters_stay_until_their_jobs_are_finished,
        (holds, "_holds", "queue.retried.get(dlq, 0)", "3"),
    ),
    "an open job needs no letter": (
        letters_stay_until_their_jobs_are_finished,
        (holds, "_holds", "in queue.context.by_letter", "in ()"),
    ),
    "a trim passes a read": (
        a_first_worker_crosses_a_trim,
        (LeaderReads, "_read", "min(partition.finished_limit,", "max(partition.finished_limit,"),
    ),
    "a reset reads nothing": (a_reset_crosses_a_trim, (QueueRouter, "_handle", "{RESET, ", "{")),
    "an announced start is not awaited": (
        a_new_queue_waits_for_a_trim_that_is_decided,
        (LeaderCore, "will_delete", "offset < self._start.announced", "False"),
    ),
    "old metadata": (
        the_leader_does_not_know_a_new_queue,
        (FinishedRecordTrimmer, "_round", "await self.barrier(TIMEOUT_S)", "pass"),
    ),
    "uncommitted answers": (
        a_settlement_is_lost_with_its_coordinator,
        (holds, "_ask", "if request.committed", "if False"),
    ),
    "old settings": (settings_decide_too, (FinishedRecordTrimmer, "_ask", "== topic.config_epoch", ">= 0")),
    "epochs are not compared": (
        an_unclean_election_replaces_finished_records,
        (trimmer, "lowest_hold", "hold.last_epoch", "None"),
    ),
}


@pytest.mark.parametrize("script", SCRIPTS)
def test_rule_82_records_go_when_all_queues_have_finished_them_and_never_before(script, monkeypatch):
    monkeypatch.setattr(letter_counts, "RANGE_OFFSETS", 2)
    assert failure_of(script) is None


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_of_rule_82_is_caught(name, monkeypatch):
    script, change = MUTANTS[name]
    Edit(*change).apply_with(monkeypatch)
    assert "AssertionError" in (failure_of(script) or "")


@pytest.mark.nightly
def test_no_trim_passes_a_queue_in_a_world_with_random_faults():
    result = queueing.run(1, deletes_finished=True)
    assert result.failure is None
    assert result.facts["trims of finished records"]

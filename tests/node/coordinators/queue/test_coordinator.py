"""The coordinator around its core, on the simulated loop: callers that leave, and a log that refuses or has gaps."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue import core
from penstock.node.coordinators.queue.messages import AGAIN, DONE, OK, Settlement, WorkerRequest
from penstock.node.coordinators.queue.queue import Queue
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueSettings
from penstock.v1 import record_pb2
from tests.node.coordinators.queue.stand import offsets_of
from tests.simulation.cluster.clocks import ProcessTime
from tests.simulation.queues.audit import Audit
from tests.simulation.queues.nodes import Node
from tests.simulation.queues.world import World
from tests.waiting import until

LEASE_S = 30


class Scripted(World):
    """A calm world with one queue and one partition. A script takes the place of the workers and of the audit."""

    topics = ("mails",)

    def __init__(self):
        super().__init__(0)
        self.options = replace(self.options, queues=1, workers=0, partitions=1, cache_bytes=1 << 27, open_jobs=1_000)
        self.audit = Audit(self.scheduler, self._is_removed, names=())
        self.is_calm = True

    def _settings(self, _rng, **_):
        return QueueSettings(lease_ms=1000 * LEASE_S)

    def back_up(self, _):
        pass

    @property
    def coordinator(self):
        return self.nodes[-1].coordinator

    @property
    def topic_id(self):
        return self.audit.image.topic_ids["mails"]

    async def elect(self):
        self.coordinator.close(PenstockError(Reason.NOT_COORDINATOR, "another node leads"))
        self.nodes.append(Node(self, len(self.nodes) + 1))
        await self.serves()

    async def serves(self):
        await until(lambda: self.coordinator.state is CoordinatorState.ACTIVE)
        self.nodes[-1].learn(self.audit.image)

    def send(self, count):
        self.logs[self.topic_id, 0].append([record_pb2.Record(value=b"job") for _ in range(count)])

    async def work(self, **fields):
        request = WorkerRequest("q0", self.audit.image.queues["q0"].queue_id, "ada", topic_ids=(self.topic_id,))
        return await self.coordinator.work(request._replace(**fields), 60.0)

    async def take(self, most=100):
        return await self.work(max_jobs=most, wait_ms=1_000)

    async def settle(self, taken, action=DONE, delay_ms=0, **fields):
        said = [Settlement(self.topic_id, 0, offset, taken.lease, action, delay_ms) for offset in offsets_of(taken)]
        return list((await self.work(settlements=said, **fields)).results)

    def give_up(self, lost):
        """Put empty batches in the place of these records of __queues."""
        batches = self.state.batches
        batches[lost] = [one._replace(header=one.header._replace(record_count=0)) for one in batches[lost]]


@pytest.fixture
def play():
    world = Scripted()

    async def when_ready(script):
        await world.serves()
        await script(world)

    def run(script):
        world.loop.run(world._begin)
        task = world.loop.run(world.loop.create_task, when_ready(script))
        world.scheduler.run_until(world.scheduler.now + 600, task.done)
        task.result()

    with (
        mock.patch("penstock.node.process.clock.time", ProcessTime()),
        mock.patch("tests.simulation.queues.counters.check_written"),
    ):
        yield run
        world.loop.close()


def test_rule_77_a_running_coordinator_writes_again_what_was_given_up(play):
    async def script(s):
        s.send(6)
        await s.settle(await s.take(2), AGAIN, delay_ms=10_000)
        await s.settle(await s.take())
        s.give_up(slice(None))
        s.coordinator.partition.has_new_gap = True
        await asyncio.sleep(1)
        await s.elect()
        await asyncio.sleep(10)
        assert offsets_of(await s.take()) == [0, 1]

    play(script)


def test_rule_77_a_new_coordinator_that_finds_a_gap_forgets_no_job(play):
    async def script(s):
        s.send(6)
        await s.settle(await s.take(2))
        first = len(s.state.batches)
        await s.settle(await s.take(2), AGAIN, delay_ms=10_000)
        lost = slice(first, len(s.state.batches))
        await s.settle(await s.take())
        s.give_up(lost)
        await s.elect()
        assert offsets_of(await s.take()) == [2, 3, 4, 5]

    play(script)


def test_a_log_that_ends_too_early_is_not_served(play):
    async def script(s):
        s.send(2)
        await s.take()
        s.nodes.append(Node(s, 2))
        del s.state.batches[-1]  # the leadership has ended, and the next leader has cut this replica
        await asyncio.sleep(5)
        assert s.coordinator.state is CoordinatorState.LOADING

    play(script)


def test_jobs_come_back_at_once_if_their_caller_leaves_as_it_is_answered(play):
    async def script(s):
        def perform_and_leave(step):
            perform(step)
            if step.answers:
                call.cancel()

        s.send(1)
        perform, call = s.coordinator._perform, s.spawn(s.take())
        with mock.patch.object(s.coordinator, "_perform", perform_and_leave):
            await asyncio.wait([call])
        assert call.cancelled()
        assert [(job.offset, job.deliveries) for job in (await s.take()).jobs] == [(0, 1)]

    play(script)


def test_leases_begin_anew_after_the_log_has_refused_for_longer_than_they_last(play):
    async def script(s):
        s.send(2)
        taken = await s.take(1)
        s.state.refuses_until = s.scheduler.now + 2 * LEASE_S
        with pytest.raises(PenstockError, match="cannot write its state"):
            await s.take()
        await asyncio.sleep(2 * LEASE_S + 2 * core.MAX_STALL_MS / 1000)
        assert offsets_of(await s.take()) == [1]
        assert await s.settle(taken) == [OK]

    play(script)


def test_a_call_that_waits_for_jobs_hears_of_its_settlements_only_what_is_committed(play):
    async def script(s):
        s.send(2)
        first, second = await s.take(1), await s.take(1)
        committed = s.spawn(s.settle(first, max_jobs=1, wait_ms=20_000))
        await asyncio.sleep(1)
        s.state.refuses_until = s.scheduler.now + 5
        with pytest.raises(PenstockError) as refused:
            await s.settle(second, max_jobs=1, wait_ms=20_000)
        assert (await committed, refused.value.reason) == ([OK], Reason.OUTCOME_UNKNOWN)

    play(script)


@pytest.mark.parametrize(
    "failing", [(Queue, "receive"), (Queue, "serve"), (core, "write_changes")], ids=lambda failing: failing[1]
)
def test_a_step_that_fails_answers_its_callers_and_leaves_its_jobs_to_the_next_coordinator(play, failing):
    async def script(s):
        s.send(2)
        await s.settle(await s.take(1))
        del s.coordinator.fail  # the world would end at it
        with mock.patch.object(*failing, side_effect=MemoryError):
            calls = s.spawn(s.coordinator.operate(s.audit.image.queues["q0"], bool)), s.spawn(s.take())
            assert not (await asyncio.wait(calls, timeout=5))[1]
        assert [call.exception().reason for call in calls] == [Reason.LEADER_NOT_AVAILABLE] * 2
        await s.elect()
        assert [(job.offset, job.deliveries) for job in (await s.take()).jobs] == [(1, 1)]

    play(script)

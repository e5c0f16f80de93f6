"""The coordinator around its core, on the simulated loop: callers that leave, and a log that refuses or has gaps."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue import coordinator, core
from penstock.node.coordinators.queue.messages import AGAIN, OK
from penstock.node.coordinators.queue.queue import Queue
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.queue_service_pb2 import QUEUE_START_LATEST
from tests.mutation import Edit
from tests.node.coordinators.queue.scripted import LEASE_S, play
from tests.node.coordinators.queue.stand import offsets_of
from tests.simulation.queues.nodes import Node


def test_rule_77_a_running_coordinator_writes_again_what_was_given_up():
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


def test_rule_77_a_new_coordinator_that_finds_a_gap_forgets_no_job():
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


@pytest.mark.parametrize(
    ("edit", "test"),
    [
        (
            Edit(coordinator.QueueCoordinator, "tick", "= False, True", "= False, False"),
            test_rule_77_a_running_coordinator_writes_again_what_was_given_up,
        ),
        (
            Edit(coordinator, "_apply_batches", "table.apply_gap()", "pass"),
            test_rule_77_a_new_coordinator_that_finds_a_gap_forgets_no_job,
        ),
    ],
    ids=["not written again", "gaps are passed over"],
)
def test_each_mutant_of_rule_77_is_caught(edit, test):
    with edit.apply(), pytest.raises(AssertionError):
        test()


def test_a_log_that_ends_too_early_is_not_served():
    async def script(s):
        s.send(2)
        await s.take()
        s.nodes.append(Node(s, 2))
        del s.state.batches[-1]  # the leadership has ended, and the next leader has cut this replica
        await asyncio.sleep(5)
        assert s.coordinator.state is CoordinatorState.LOADING

    play(script)


def test_jobs_come_back_at_once_if_their_caller_leaves_as_it_is_answered():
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


def test_leases_begin_anew_after_the_log_has_refused_for_longer_than_they_last():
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


def test_a_call_that_waits_for_jobs_hears_of_its_settlements_only_what_is_committed():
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
def test_a_step_that_fails_answers_its_callers_and_leaves_its_jobs_to_the_next_coordinator(failing):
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


def test_a_queue_does_not_begin_in_a_topic_whose_end_it_cannot_learn():
    async def script(s):
        async def without_leader(queries, _):
            return [PenstockError(Reason.LEADER_NOT_AVAILABLE, "no leader")] * len(queries)

        s.send(2)
        s.alter(start=QUEUE_START_LATEST)
        dependencies = replace(s.coordinator.dependencies, find_offsets=without_leader)
        with mock.patch.object(s.coordinator, "dependencies", dependencies), pytest.raises(PenstockError) as refused:
            await s.take()
        assert refused.value.reason is Reason.LEADER_NOT_AVAILABLE
        assert not (await s.take()).jobs
        s.send(1)
        assert offsets_of(await s.take()) == [2]

    play(script)

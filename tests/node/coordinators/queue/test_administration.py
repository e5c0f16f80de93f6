"""Calls of operators that are refused, or that run out of time, lose and repeat no job."""

import asyncio
from unittest import mock

import pytest

from penstock.node.coordinators.queue import administration, letter_scans
from penstock.node.coordinators.queue.messages import GIVE_UP
from penstock.node.coordinators.queue.queue import IDLE_MS
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as v1
from tests.node.coordinators.queue.scripted import play
from tests.node.coordinators.queue.stand import offsets_of

JOBS = list(range(20))


async def give_up_all(s):
    s.send(len(JOBS))
    await s.settle(await s.take(), GIVE_UP)
    await asyncio.sleep(IDLE_MS / 1000 + 1)


async def finish(s):
    offsets = []
    while (taken := await s.take()).jobs:
        await s.settle(taken)
        offsets += offsets_of(taken)
    return sorted(offsets)


def retry(s, timeout_s=5.0):
    return administration.retry(s.coordinator, v1.RetryJobsRequest(queue="q0"), timeout_s)


def at(offset):
    return {"topic": "mails", "offset": offset}


def test_a_retry_that_runs_out_of_time_says_so_and_the_next_goes_on(monkeypatch):
    async def script(s):
        await give_up_all(s)
        first = await retry(s, 0.03)
        assert first.more
        assert 0 < first.retried < len(JOBS)
        assert await finish(s) == JOBS[: first.retried]
        assert not (await retry(s)).more
        assert await finish(s) == JOBS[first.retried :]

    monkeypatch.setattr(letter_scans, "READ_LETTERS", 1)
    play(script)


def test_a_job_whose_letter_is_not_found_in_time_is_not_called_finished(monkeypatch):
    async def script(s):
        await give_up_all(s)
        request = v1.ChangeJobsRequest(queue="q0", action="retry", jobs=[at(JOBS[-1])])
        with pytest.raises(PenstockError, match="could not all be searched"):
            await administration.change_jobs(s.coordinator, request, 0.02)
        assert (await administration.change_jobs(s.coordinator, request, 5.0)).states == ["dead"]
        assert await finish(s) == JOBS[-1:]

    monkeypatch.setattr(letter_scans, "READ_LETTERS", 1)
    play(script)


def test_rule_81_a_reset_retires_the_letters_that_it_cannot_read(monkeypatch):
    async def script(s):
        await give_up_all(s)
        with mock.patch.object(s.nodes[-1]._leader, "answer", side_effect=PenstockError(Reason.NOT_LEADER, "")):
            await administration.reset(s.coordinator, v1.ResetQueueRequest(queue="q0", earliest={}), 5.0)
        assert await finish(s) == JOBS
        found = await retry(s)
        assert (found.retried, found.skipped) == (0, len(JOBS))

    monkeypatch.setattr(administration, "FEW_NOTES", 0)
    play(script)


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (v1.ResetQueueRequest(earliest={}, validate_only=True), None),
        (v1.ResetQueueRequest(forget=True, validate_only=True), None),
        (v1.ResetQueueRequest(offsets=[at(5)]), Reason.OFFSET_ABOVE_END),
        (v1.ResetQueueRequest(offsets=[at(-1)]), Reason.INVALID_ARGUMENT),
        (v1.ResetQueueRequest(offsets=[at(0), at(4)]), Reason.INVALID_ARGUMENT),
        (v1.ResetQueueRequest(offsets=[at(2)], latest={}), Reason.INVALID_ARGUMENT),
        (v1.PurgeQueueRequest(), Reason.INVALID_ARGUMENT),
    ],
    ids=["dry reset", "dry forgetting", "above the end", "negative", "named twice", "two targets", "purge of all"],
)
def test_a_dry_run_or_a_refused_call_leaves_the_jobs_as_they_are(request_, reason):
    async def script(s):
        s.send(4)
        await s.settle(await s.take(2))
        await asyncio.sleep(IDLE_MS / 1000 + 1)
        handler = administration.reset if isinstance(request_, v1.ResetQueueRequest) else administration.purge
        (outcome,) = await asyncio.gather(handler(s.coordinator, request_, 5.0), return_exceptions=True)
        assert (outcome.reason if isinstance(outcome, Exception) else None) is reason
        assert await finish(s) == [2, 3]

    request_.queue = "q0"
    play(script)

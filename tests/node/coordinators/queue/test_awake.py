"""What a step makes possible or leaves over is done by the next one, without a tick or another call."""

import pytest

from penstock.node.coordinators.queue import queue
from penstock.node.coordinators.queue.messages import GIVE_UP, WorkerRequest
from tests.node.coordinators.queue.stand import MAILS, QUEUE, QUEUE_ID, Stand, offsets_of, settlements


def waiting(stand):
    """Return the list that gets the answer of a call for which there is no job now."""
    answers = stand.submit(WorkerRequest(QUEUE, QUEUE_ID, "bob", (), (MAILS,), max_jobs=1, wait_ms=60_000))
    stand.run()
    assert not answers
    return answers


@pytest.mark.parametrize(
    "obstacle", [{"max_open": 1}, {"ordered": True, "key_of": lambda _: b"key"}], ids=["max_open", "key"]
)
def test_a_call_gets_the_job_that_an_unwritten_letter_has_held_up(obstacle):
    stand = Stand(2, dead_letter_topic="dead", **obstacle)
    stand.settle(stand.take(), GIVE_UP)
    answers = waiting(stand)
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    stand.run()
    assert [offsets_of(answer) for answer in answers] == [[1]]


def test_a_letter_batch_that_does_not_fit_into_its_step_is_sent_by_the_next(monkeypatch):
    stand = Stand(3, dead_letter_topic="dead")
    taken = stand.take()
    monkeypatch.setattr(queue, "STEP_CHANGES", 1)
    stand.submit(WorkerRequest(QUEUE, QUEUE_ID, "ada", settlements(taken, GIVE_UP)))
    assert not stand.step().letter_batches
    assert stand.core.has_work
    assert [len(order.jobs) for order in stand.step().letter_batches] == [3]

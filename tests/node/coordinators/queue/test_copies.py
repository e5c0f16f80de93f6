"""What a coordinator does with the state that a mirror sends, and what the mirror sends."""

from dataclasses import replace
from functools import partial

import pytest

from penstock.backup.plans.queue_plan import PAGE_JOBS, pages_of
from penstock.client.records import TopicPartition
from penstock.mirror.queues import copy_pages, cut_short, first_jobs, first_page, held_back
from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.operations import copy_state
from penstock.node.coordinators.queue.queue import Queue
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicConfig
from penstock.v1.queue_service_pb2 import CopyQueueStateRequest, QueuePartitionState
from tests.node.coordinators.queue.stand import MAILS, QUEUE, Stand, offsets_of

AT = TopicPartition("mails", 0)


def mirror(stand, token):
    """Empty: promote the topic."""
    config = TopicConfig(mirror=token and str(MirrorSetting(MirrorOrigin("east", "mails", b"e" * 16), token)))
    topics = {**stand.image.topics, MAILS: replace(stand.image.topics[MAILS], config=config)}
    stand.image = replace(stand.image, topics=topics)


def progress(cursor, *offsets, **fields):
    jobs = [{"offset": offset, **fields} for offset in offsets]
    return {AT: QueuePartitionState(source=b"east", cursor=cursor, jobs=jobs)}


def copy(stand, state, token="one"):
    state[AT].topic = "mails"
    (page,) = pages_of(state.values(), ())
    stand.operate(partial(copy_state, CopyQueueStateRequest(queue=QUEUE, state=page, tokens={"mails": token}), {}))


def refusal(call, *arguments):
    with pytest.raises(PenstockError) as caught:
        call(*arguments)
    return caught.value.reason


def test_rule_80_a_queue_that_follows_gives_jobs_only_after_the_promotion():
    stand = Stand(10)
    mirror(stand, "one")
    copy(stand, progress(8, 2))
    stand.replace_coordinator()
    assert refusal(stand.take) is Reason.LEADER_NOT_AVAILABLE
    copy(stand, progress(9, 2))
    assert refusal(copy, stand, progress(10), "former") is Reason.MIRROR_FENCED
    mirror(stand, "")
    assert refusal(copy, stand, progress(10)) is Reason.MIRROR_FENCED
    assert sorted(offsets_of(stand.take()) + offsets_of(stand.take())) == [2, 9]


def test_rule_80_a_queue_that_is_used_here_takes_no_copy():
    stand = Stand(10)
    mirror(stand, "one")
    stand.settle(stand.take(3))
    stand.wait(60_000)
    assert refusal(copy, stand, progress(8)) is Reason.QUEUE_IN_USE
    assert offsets_of(stand.take()) == list(range(3, 10))


def test_a_queue_whose_workers_wait_here_takes_no_copy():
    stand = Stand(0)
    mirror(stand, "one")
    assert not stand.take().jobs
    assert refusal(copy, stand, progress(0)) is Reason.QUEUE_IN_USE
    stand.wait(60_000)
    copy(stand, progress(0))


def test_rule_80_a_job_is_finished_only_if_it_is_in_both_states_and_in_the_copy():
    assert held_back(progress(90, 3, 70), progress(50, 5), {}) == progress(50, 3, 5)
    assert held_back(progress(4), progress(50, 5), {}) == progress(4)
    assert held_back(progress(90, 3, 70), progress(90), {AT: 60}) == progress(60, 3)
    assert held_back(progress(90, 3), {}, {AT: 90}) == progress(-1)
    assert held_back(progress(9, 3, give_up_reason="bad"), progress(9), {}) == progress(9, 3)
    assert first_jobs({"a": progress(9, 3), "b": progress(-1)}) == {"a": {AT: 3}, "b": {AT: 0}}


def test_rule_80_each_page_moves_the_cursor_only_as_far_as_its_jobs():
    jobs = range(0, 5 * PAGE_JOBS, 2)
    stand, many = Stand(6 * PAGE_JOBS), progress(6 * PAGE_JOBS, *jobs)
    mirror(stand, "one")
    many[AT].topic = "mails"
    first, second, third = copy_pages(many.values())

    def after(page):
        stand.operate(partial(copy_state, CopyQueueStateRequest(queue=QUEUE, state=page, tokens={"mails": "one"}), {}))
        stand.replace_coordinator()
        assert list(stand.partition.entries) == [one for one in jobs if one < stand.partition.cursor]
        return stand.partition.cursor // PAGE_JOBS

    assert [after(page) for page in (first, second, second, first)] == [2, 4, 4, 2]
    assert refusal(after, third) is Reason.MIRROR_FENCED
    assert [after(page) for page in (second, third)] == [4, 6]


def test_a_running_mirror_copies_one_page_and_a_forced_promotion_says_so():
    many = progress(5 * PAGE_JOBS, *range(0, 4 * PAGE_JOBS, 2))
    assert first_page(many) == progress(2 * PAGE_JOBS, *range(0, 2 * PAGE_JOBS, 2))
    (sentence,) = cut_short({"cut": first_page(many), "whole": many, "short": first_page(progress(9, 3))})
    assert sentence.startswith("queue 'cut' gives all jobs again")


def test_the_jobs_that_a_page_replaces_do_not_count_against_the_limit(monkeypatch):
    monkeypatch.setattr(operations, "MAX_OPEN_JOBS", 3)
    stand = Stand(10)
    mirror(stand, "one")
    copy(stand, progress(8, 1, 2, 3))
    copy(stand, progress(9, 2, 3, 8))
    assert refusal(copy, stand, progress(10, 2, 3, 8, 9)) is Reason.QUEUE_LIMIT


MUTANTS = {
    "any token": (operations, "check_token", lambda *_: None),
    "gives jobs early": (Queue, "follows", lambda *_: False),
}


@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.deliberate_bug
def test_each_mutant_of_rule_80_is_caught(name, monkeypatch):
    monkeypatch.setattr(*MUTANTS[name])
    with pytest.raises((pytest.fail.Exception, PenstockError)):
        test_rule_80_a_queue_that_follows_gives_jobs_only_after_the_promotion()

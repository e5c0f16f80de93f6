"""Rules 47 to 58, each by its shortest schedule. The worlds of tests/simulation/queues try the others."""

from dataclasses import replace
from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.contents import key_hash
from penstock.node.coordinators.queue.letters import letter_of
from penstock.node.coordinators.queue.messages import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    GONE,
    LOST,
    OK,
    UNTOUCHED,
    WorkerRequest,
)
from penstock.node.coordinators.queue.partition import MAX_DYING, QueuePartition
from penstock.node.services.records.publish_messages import batch_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as v1
from tests.mutation import Edit
from tests.node.coordinators.queue import test_pauses
from tests.node.coordinators.queue.stand import (
    DEAD,
    MAILS,
    QUEUE,
    QUEUE_ID,
    WALL_MS,
    Stand,
    offsets_of,
    settlements,
    topic,
)

LEASE_MS = 30_000
EXPIRED_MS = LEASE_MS + 200
DAY_MS = 86_400_000


def test_rule_47_an_extension_and_a_repeated_done_are_answered_with_a_record():
    stand = Stand(1)
    taken = stand.take()
    stand.submit(WorkerRequest(QUEUE, QUEUE_ID, "ada", settlements(taken, EXTEND)))
    assert stand.step().record is not None
    answers = [stand.submit(WorkerRequest(QUEUE, QUEUE_ID, "ada", settlements(taken, DONE))) for _ in range(2)]
    assert answers == [[], []]
    assert stand.step().record is not None
    assert [answer.results for (answer,) in answers] == [[OK], [GONE]]


def test_rule_48_a_new_coordinator_starts_a_lease_anew():
    stand = Stand(1)
    taken = stand.take()
    stand.wait(LEASE_MS - 1)
    stand.replace_coordinator()
    stand.wait(LEASE_MS - 1)
    assert not stand.take(worker="bob").jobs
    assert stand.settle(taken) == [OK]


def test_rule_48_an_expired_lease_is_not_revived():
    stand = Stand(1)
    taken = stand.take()
    stand.wait(EXPIRED_MS)
    stand.replace_coordinator()
    assert stand.settle(taken, EXTEND) == [LOST]


def test_rule_48_a_purge_leaves_a_lease_running():
    stand = Stand(3)
    taken = stand.take(1)
    below = [v1.QueueOffset(topic_id=MAILS, offset=3)]
    assert stand.operate(lambda queue: operations.purge(below, queue, validate_only=False)) == 2
    assert stand.settle(taken, EXTEND) == stand.settle(taken, AGAIN) == [OK]
    assert not stand.take().jobs


def test_rule_49_only_the_present_lease_counts():
    stand = Stand(1)
    first = stand.take()
    stand.settle(first, AGAIN)
    stand.replace_coordinator()
    second = stand.take()
    assert second.lease > first.lease
    assert [stand.settle(first, action) for action in (AGAIN, GIVE_UP, EXTEND, UNTOUCHED)] == [[LOST]] * 4
    assert stand.settle(second) == [OK]


def test_rule_49_a_lease_of_a_later_coordinator_is_not_judged():
    stand = Stand(1)
    former = stand.core
    stand.replace_coordinator()
    taken, stand.core = stand.take(), former
    with pytest.raises(PenstockError, match="NOT_COORDINATOR"):
        stand.settle(taken)


def test_rule_50_a_new_coordinator_gives_what_is_open_and_what_follows():
    stand = Stand(5)
    taken = stand.take(3)
    stand.settle(taken, DONE, [0, 2])
    stand.settle(taken, AGAIN, [1])
    stand.replace_coordinator()
    assert sorted(offsets_of(stand.take()) + offsets_of(stand.take())) == [1, 3, 4]


def drained(stand):
    """Do all jobs, and return their offsets and leader epochs."""
    jobs = []
    while (taken := stand.take()).jobs:
        jobs += [(job.offset, job.leader_epoch) for job in taken.jobs]
        stand.settle(taken)
    return sorted(jobs)


def test_rule_50_records_that_replace_others_after_an_unclean_election_are_jobs():
    stand = Stand(6)
    taken = stand.take()
    stand.settle(taken, DONE, [0, 2, 3])
    stand.settle(taken, AGAIN, [1, 4])
    stand.elect_uncleanly(kept=3, end=7)
    stand.wait(1)
    assert stand.settle(taken, DONE, [5]) == [LOST]
    assert drained(stand) == [(1, 0), (3, 1), (4, 1), (5, 1), (6, 1)]


def test_rule_50_the_end_of_a_cut_log_is_not_taken_for_where_it_diverges():
    stand = Stand(9, cache_bytes=0)
    taken = stand.take()
    stand.settle(taken, DONE, range(8))
    stand.settle(taken, AGAIN, [8])
    stand.elect_uncleanly(kept=2, end=5)
    stand._reads.clear()  # the read of the open record is answered before the one that waits at the leader
    assert drained(stand) == [(2, 1), (3, 1), (4, 1)]


def test_rule_50_a_second_unclean_election_is_noticed_too():
    stand = Stand(6)
    drained(stand)
    stand.elect_uncleanly(kept=4, end=4)
    stand.wait(1)
    stand.elect_uncleanly(kept=2, end=5)
    stand.wait(1)
    assert drained(stand) == [(2, 2), (3, 2), (4, 2)]


def test_rule_51_a_record_that_is_put_back_keeps_its_key():
    stand = Stand(4, key_of=[b"a", b"a", b"b", None].__getitem__, ordered=True)
    taken = stand.take()
    assert offsets_of(taken) == [0, 2, 3]
    stand.settle(taken, AGAIN, [0], delay_ms=5_000)
    assert not stand.take().jobs
    stand.wait(5_000)
    assert drained(stand) == [(0, 0), (1, 0)]


def test_rule_51_a_retried_record_waits_for_the_lease_of_its_key():
    stand = Stand(2, key_of=lambda _: b"a", ordered=True, dead_letter_topic="dead")
    stand.settle(stand.take(), GIVE_UP)
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    later = stand.take()
    letter = operations.Letter(0, stand.queue.topics["mails"].source, 0, 0, 100, key_hash(b"a"))
    stand.operate(lambda queue: operations.retry(operations.RetryPiece((DEAD, 0), 0, [letter], 1, 10), queue))
    assert not stand.take().jobs
    stand.settle(later, AGAIN)
    assert offsets_of(stand.take()) == [0]


def test_rule_52_a_delay_ends_at_its_time_and_by_a_trusted_clock():
    stand = Stand(1)
    stand.due_of = lambda _: WALL_MS + stand.now_ms + 5_000
    assert not stand.take().jobs
    stand.wait(4_990)
    assert not stand.take().jobs
    stand.is_clock_trusted = False
    stand.wait(10)
    assert not stand.take().jobs
    (warning,) = operations.describe(stand.queue, 0, 0, with_details=False).summary.warnings
    assert warning == "holds back its delayed jobs, because its coordinator does not know the time"
    stand.is_clock_trusted = True
    assert offsets_of(stand.take()) == [0]


def set_clock(stand, skew_ms, is_trusted):
    stand.skew_ms, stand.is_clock_trusted = skew_ms, is_trusted


def assert_comes_after(stand, ms):
    stand.wait(ms - 10)
    assert not stand.take().jobs
    stand.wait(10)
    assert offsets_of(stand.take()) == [0]


RIGHT, AHEAD, BEHIND = (0, True), (DAY_MS, False), (-DAY_MS, False)


@pytest.mark.parametrize("before", [RIGHT, AHEAD, BEHIND])
@pytest.mark.parametrize("after", [RIGHT, AHEAD, BEHIND, (50_000, True)])
def test_rule_52_a_backoff_lasts_its_time_whatever_the_clock_does(before, after):
    stand = Stand(1)
    set_clock(stand, *before)
    stand.settle(stand.take(), AGAIN, delay_ms=5_000)
    assert stand.core.next_step_ms() == stand.now_ms + 5_000
    set_clock(stand, *after)
    stand.run()
    assert not list(stand.queue.warnings())
    assert_comes_after(stand, 5_000)


@pytest.mark.parametrize(
    ("before", "after", "left_ms"),
    [
        (RIGHT, RIGHT, 2_000),
        (RIGHT, (-50_000, True), 5_000),
        *((*clocks, 5_000) for wrong in (AHEAD, BEHIND) for clocks in ((wrong, RIGHT), (RIGHT, wrong))),
    ],
)
def test_rule_52_a_new_coordinator_ends_a_backoff_by_right_clocks_or_begins_it_anew(before, after, left_ms):
    stand = Stand(1)
    set_clock(stand, *before)
    stand.settle(stand.take(), AGAIN, delay_ms=5_000)
    stand.wait(3_000)
    set_clock(stand, *after)
    stand.replace_coordinator()
    assert_comes_after(stand, left_ms)
    stand.wait(5_000)
    assert not stand.take().jobs


def test_rule_53_deliveries_are_counted_across_coordinators_up_to_the_limit():
    stand, counts = Stand(1, max_deliveries=3), []
    for action in (AGAIN, UNTOUCHED, None, AGAIN, AGAIN):
        taken = stand.take()
        counts += [(job.deliveries, job.lost) for job in taken.jobs]
        stand.replace_coordinator()
        stand.settle(taken, action) if action else stand.wait(EXPIRED_MS)
    assert counts == [(1, 0), (2, 0), (2, 0), (3, 1), (4, 1)]
    assert not stand.take().jobs


def test_rule_54_a_letter_batch_keeps_its_number_until_its_letters_are_committed():
    stand = Stand(2, dead_letter_topic="dead")
    stand.settle(stand.take(), GIVE_UP)
    stand.core.on_letter_batch(stand.letter_batches[-1], PenstockError(Reason.OUTCOME_UNKNOWN, ""))
    stand.run()
    stand.wait(1_000)
    stand.replace_coordinator()
    assert [(one.letter_batch.number, len(one.jobs)) for one in stand.letter_batches] == 3 * [
        (stand.letter_batches[0].letter_batch.number, 2)
    ]
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    stand.run()
    assert not stand.partition.entries


def test_a_letter_batch_goes_to_a_partition_that_has_a_leader():
    stand = Stand(1, dead_letter_topic="dead")
    stand.alter_topic(DEAD, partitions=2, min_insync_replicas=1)
    topic = stand.image.topics[DEAD]
    topic = replace(topic, partitions=(replace(topic.partitions[0], leader=-1), topic.partitions[1]))
    stand.image = replace(stand.image, topics={**stand.image.topics, DEAD: topic})
    stand.run()
    stand.settle(stand.take(), GIVE_UP)
    assert [order.letter_batch.target_partition for order in stand.letter_batches] == [1]


@pytest.mark.parametrize("reason", ["", "ü" * 500])
def test_a_letter_batch_fits_into_a_batch_of_its_topic(reason):
    class Large(Stand):
        def _content(self, offset):
            return super()._content(offset)._replace(value=bytes(2_000), size=2_100)

    stand = Large(100, dead_letter_topic="dead")
    stand.alter_topic(DEAD, max_batch_bytes=64 * 1024)
    stand.settle(stand.take(), GIVE_UP, reason=reason)
    assert sum(len(order.jobs) for order in stand.letter_batches) == 100
    for order in stand.letter_batches:
        origin = order.origin._replace(queue="q" * 249, topic="t" * 249)
        assert batch_of([letter_of(origin, job) for job in order.jobs], WALL_MS).ByteSize() <= 64 * 1024


def test_rule_56_a_late_release_by_a_member_lets_the_lease_run_out():
    stand = Stand(1)
    first = stand.take()
    assert stand.settle(first._replace(lease=b""), AGAIN, by_member=True) == [OK]
    assert not stand.take(worker="bob").jobs
    stand.wait(EXPIRED_MS)
    second = stand.take()
    assert stand.settle(second, AGAIN, by_member=True) == [OK]
    assert not stand.take(worker="bob").jobs
    assert stand.settle(first._replace(lease=b""), DONE, worker="bob", by_member=True) == [LOST]
    assert stand.settle(first._replace(lease=b""), DONE, by_member=True) == [OK]


@pytest.mark.parametrize("cache_bytes", [0, 1 << 27])
def test_rule_57_a_full_queue_gives_only_what_is_open(cache_bytes):
    stand = Stand(10, max_open=3, cache_bytes=cache_bytes)
    taken = stand.take()
    assert offsets_of(taken) == [0, 1, 2]
    assert not stand.take().jobs
    stand.settle(taken, AGAIN, [1])
    assert offsets_of(stand.take()) == [1]
    stand.settle(taken, DONE, [0])
    assert offsets_of(stand.take()) == [3]


def test_rule_57_a_busy_key_leaves_slots_for_the_other_partitions():
    stand = Stand(2_000, key_of=lambda _: b"hot", ordered=True, max_open=1_210)
    stand.alter_topic(MAILS, partitions=2)
    hot, other = (WorkerRequest(QUEUE, QUEUE_ID, "ada", partitions=((MAILS, at),), max_jobs=50) for at in range(2))
    first = stand.call(hot)
    assert (offsets_of(first), stand.call(hot).jobs, len(stand.partition.entries)) == ([0], (), 1_100)
    described = operations.describe(stand.queue, 0, 0, with_details=True)
    assert [described.summary.full, *(one.full for one in described.partitions)] == [False, True, False]
    assert [reason for reason, _ in stand.queue.warnings()] == ["QUEUE_FULL"]
    stand.key_of = lambda offset: b"%d" % offset
    assert offsets_of(stand.call(other)) == list(range(50))
    stand.settle(first)
    assert offsets_of(stand.call(hot)) == [1]


def test_rule_58_a_topic_or_a_queue_that_is_made_again_is_another_one():
    stand, new = Stand(2), b"n" * 16
    taken = stand.take()
    stand.image = replace(stand.image, topics={new: topic(new, "mails")}, topic_ids={"mails": new})
    assert stand.settle(taken) == [GONE, GONE]
    assert offsets_of(stand.call(WorkerRequest(QUEUE, QUEUE_ID, "ada", (), (new,), max_jobs=9))) == [0, 1]
    stand.image = replace(stand.image, queues={QUEUE: replace(stand.image.queues[QUEUE], queue_id=QUEUE_ID + 1)})
    with pytest.raises(PenstockError, match="UNKNOWN_QUEUE"):
        stand.take()
    assert stand.core.context.open_jobs == stand.core.context.cached_bytes == 0


MUTANTS = {
    "any date": (
        (QueuePartition, "add", " and entry.is_dated", ""),
        partial(test_rule_52_a_new_coordinator_ends_a_backoff_by_right_clocks_or_begins_it_anew, BEHIND, RIGHT, 5_000),
    ),
    "one partition takes all": (
        (QueuePartition, "give_next", "and not self.is_full and", "and not queue.is_full and"),
        test_rule_57_a_busy_key_leaves_slots_for_the_other_partitions,
    ),
    "a pause gives up": (
        (QueuePartition, "_lose", " and not is_excused", ""),
        partial(test_pauses.test_rule_132_a_lease_that_runs_out_gives_up_no_job_that_may_run_again, 2, 0),
    ),
}
"""Those that the worlds find too rarely, each with the test that does."""


@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_caught(name, monkeypatch):
    change, test = MUTANTS[name]
    Edit(*change).apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        test()


@pytest.mark.parametrize("cause", ["UNSPECIFIED", "MAX_OPEN", "NODE_LIMIT", "DEAD_LETTERS"])
def test_a_full_queue_has_the_limit_that_it_has_reached(cause):
    queue = Stand(1, max_open=10).queue
    context = queue.context
    context.open_jobs = 10 if cause == "MAX_OPEN" else 0
    context.coordinator.open_jobs = context.coordinator.open_limit if cause == "NODE_LIMIT" else 0
    context.dying = MAX_DYING if cause == "DEAD_LETTERS" else 0
    found = operations.describe(queue, 0, 0, with_details=False).summary.full_cause
    assert found == getattr(v1, f"QUEUE_FULL_CAUSE_{cause}")

"""Jobs whose header `penstock.not-before` is no time in milliseconds (rule 52)."""

from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.reads import QueueRead, ReadKind
from penstock.protocol.due_times import INVALID_DUE_MS, LAST_MS, due_ms_of
from penstock.protocol.limits import NOT_BEFORE_HEADER
from tests.node.coordinators.queue.stand import WALL_MS, Stand, offsets_of
from tests.node.coordinators.queue.test_jobs import HOUR_MS, job_at
from tests.node.coordinators.queue.test_letters import Letters

LATER_MS = WALL_MS + HOUR_MS


def due_ms(value, *more):
    return due_ms_of([(NOT_BEFORE_HEADER, value), *more], WALL_MS)


@pytest.mark.parametrize(
    "value",
    [
        *(b"%d" % (LATER_MS // 1000), b"%d" % (LATER_MS * 1000), b"%d" % (LATER_MS * 1_000_000), b"9" * 5000),
        b"%d.5" % (LATER_MS // 1000),
        *(b"%d\n" % LATER_MS, b"1.7e12", b"2030-01-01T00:00:00Z", LATER_MS.to_bytes(8), b""),
    ],
    ids=lambda value: repr(value[:24]),
)
def test_a_header_that_is_no_time_in_milliseconds_is_invalid(value):
    assert due_ms(value) == INVALID_DUE_MS


@pytest.mark.parametrize("value", [None, b"0", b"1", b"-1", b"-62135596800000", b"%d" % (WALL_MS // 1000)])
def test_what_programs_write_for_now_delays_nothing(value):
    assert 0 <= due_ms(value) < WALL_MS


@pytest.mark.parametrize("time_ms", [10**11, WALL_MS, LATER_MS, LAST_MS])
def test_a_time_in_milliseconds_is_the_due_time(time_ms):
    assert due_ms(b"%d" % time_ms) == due_ms(b"%d.25" % time_ms) == time_ms


def test_a_queue_of_dead_letters_gets_the_letter_of_an_invalid_delay():
    letter = ("penstock.dead-letter.stage", b"queue")
    assert due_ms(b"soon", letter) == 0
    assert due_ms(b"0", letter, (NOT_BEFORE_HEADER, b"soon")) == INVALID_DUE_MS


def invalid_at(*offsets):
    return lambda offset: INVALID_DUE_MS if offset in offsets else 0


def warnings_of(stand):
    return operations.describe(stand.queue, 0, 0, with_details=False).summary.warnings


def test_rule_52_a_job_with_an_invalid_delay_is_a_dead_letter_that_a_retry_gives():
    stand = Letters(3, key_of=lambda _: b"key", ordered=True)
    stand.due_of = invalid_at(1)
    assert stand.work() + stand.work() == [0, 2]
    assert ([letter.offset for letter in stand.letters], warnings_of(stand)) == ([1], [])
    assert stand.retry() == [1]


def test_rule_52_an_invalid_delay_is_a_dead_letter_in_a_queue_that_names_no_topic_for_them():
    stand = Stand(3)
    stand.due_of = invalid_at(0, 1)
    assert offsets_of(stand.take()) == [2]
    assert [job.offset for order in stand.letter_batches for job in order.jobs] == [0, 1]


def test_an_invalid_delay_is_also_found_on_the_way_to_another_job():
    stand = Letters(2)
    stand.due_of = invalid_at(0)
    read = QueueRead(stand.partition, stand.partition.generation, ReadKind.AHEAD, 0, -1, 1)
    stand.operate(partial(operations.open_through, job_at(1), read, stand._result(read)))
    assert (stand.work(), [letter.offset for letter in stand.letters]) == ([1], [0])

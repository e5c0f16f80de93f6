"""The judge of the move finds each kind of fault."""

import pytest

from tests.suites.move import judge
from tests.suites.move.judge import Record

pytestmark = pytest.mark.long

FIRST = Record("orders", 0, 3, b"a", b"1", (("trace", None),), 1_000)
SECOND = Record("orders", 0, 5, b"b", b"2", (), 1_001)
TOMBSTONE = Record("orders", 0, 8, b"a", None, (), 1_002)
LOG = [FIRST, SECOND, TOMBSTONE]


@pytest.mark.parametrize(
    "change",
    [
        {"partition": 1},
        {"offset": 4},
        {"key": None},
        {"value": b""},
        {"headers": (("trace", b""),)},
        {"timestamp_ms": 999},
        {"is_append_time": True},
    ],
    ids=lambda change: next(iter(change)),
)
def test_each_field_of_a_copy_counts(change):
    copies = [FIRST._replace(**change), SECOND, TOMBSTONE]
    assert judge.same_log(LOG, LOG) == []
    assert judge.same_log(LOG, copies)
    assert judge.same_compacted_log(LOG, copies)


@pytest.mark.parametrize(
    ("copies", "is_right"),
    [(LOG, True), ([SECOND, TOMBSTONE], True), ([FIRST, SECOND], False), ([SECOND], False), ([TOMBSTONE], False)],
)
def test_compaction_removes_only_what_a_later_record_replaces(copies, is_right):
    assert (judge.same_compacted_log(LOG, copies) == []) == is_right


def test_an_aborted_record_is_found_at_any_offset():
    assert judge.none_of([FIRST], [SECOND]) == []
    assert judge.none_of([FIRST], [FIRST._replace(offset=0)])


def test_a_group_may_read_a_record_at_another_offset_but_must_read_it():
    read = [one._replace(offset=number) for number, one in enumerate(LOG)]
    assert judge.skipped(LOG, read) == []
    assert judge.skipped(LOG, read[1:])
    assert judge.repeated(LOG[:2], read[1:]) == [read[1]]


@pytest.mark.parametrize(
    ("order", "is_right"), [((0, 1, 2), True), ((0, 1, 0, 1, 2), True), ((1, 0, 2), False), ((0, 2), False)]
)
def test_the_way_back_may_repeat_records_but_keeps_their_order(order, is_right):
    copies = [LOG[index]._replace(offset=offset) for offset, index in enumerate(order)]
    assert (judge.same_order(LOG, copies) == []) == is_right

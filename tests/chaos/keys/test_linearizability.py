"""The checker of keys accepts what the contract allows, and names each way to break it."""

import itertools
from dataclasses import replace
from math import inf

import pytest

from penstock.chaos.keys.linearizability import ABSENT, Elsewhere, Get, History, Seen, Stored, Write, check

A, B, GONE, C = Seen(0, 1, "a"), Seen(0, 4, "b"), Seen(0, 6, "gone", is_tombstone=True), Seen(0, 9, "c")
STRAY = Seen(1, 2, "stray")
LOG = [Stored(A, 10), Stored(B, 20), Stored(GONE, 30), Stored(C, 40)]
"""Each write begins at that time, and is acknowledged 5 later."""


def written(stored, **more):
    record = stored.record
    return Write("writer", stored.not_before, stored.not_before + 5, (record.name,), place=record[:2], **more)


def kinds(*calls, log=LOG, is_compacted=False):
    return [one.kind for one in check(log, [*map(written, log), *calls], 0, is_compacted=is_compacted)]


def get(began, found, took=1, **more):
    return Get("reader", began, began + took, found, **more)


def history(began, *found, start=0, **more):
    return History("reader", began, began + 1, start, found, **more)


def append(began, name, expected, **more):
    return Write("racer", began, began + 1, (name,), expected=expected, **more)


def conflict(began, expected, named, name="lost"):
    return append(began, name, expected, is_refused=True, conflict=named)


ALLOWED = {
    "absent at first": [get(1, None)],
    "old, then new, during a write": [get(21, A), get(23, B)],
    "new, then old, in calls that overlap": [get(21, B, took=2), get(22, A, took=2)],
    "absent after a tombstone": [get(36, None)],
    "a whole history": [history(46, A, B, GONE, C), history(46, GONE, C, start=5), history(21, A)],
    "a true conflict": [conflict(26, 1, 4), conflict(26, ABSENT, 4), conflict(36, 4, ABSENT)],
    "each append after the one before": [append(10, "a", ABSENT), append(20, "b", 1), append(30, "gone", 4)],
    "an append after a tombstone": [append(40, "c", ABSENT), append(40, "c", 6)],
    "an unknown outcome without effect": [append(26, "lost", 4)],
    "an attempt that arrives after its retry and a tombstone": [append(26, "c", ABSENT, conflict=4)],
    "a retry with the first result": [append(50, "b", 1, place=(0, 4))],
}
FORBIDDEN = {
    "older than an acknowledged write": ("stale-read", [get(26, A)]),
    "older than another read": ("stale-read", [get(21, B), get(23, A)]),
    "older than a conflict": ("stale-read", [conflict(21, 1, 4), get(23, A)]),
    "older than a history": ("stale-read", [history(21, A, B), get(23, A)]),
    "absent after a write": ("stale-read", [get(16, None)]),
    "absent before the tombstone was written": ("stale-read", [get(26, None)]),
    "back after it was seen absent": ("stale-read", [get(31, None), get(33, B)]),
    "a conflict with a former offset": ("stale-read", [conflict(26, ABSENT, 1)]),
    "a record that is not in the log": ("phantom-read", [get(26, Seen(0, 5, "aborted"))]),
    "another record at an offset": ("phantom-read", [get(26, Seen(0, 4, "cut"))]),
    "a record before its commit": ("phantom-read", [get(16, B)]),
    "a tombstone as a record": ("phantom-read", [get(36, GONE)]),
    "a conflict with a tombstone": ("phantom-read", [conflict(36, 4, 6)]),
    "a conflict with no record": ("phantom-read", [conflict(26, 4, 5)]),
    "a history with an aborted record": ("phantom-read", [history(26, A, B, Seen(0, 5, "aborted"))]),
    "a record of a partition that was not named": ("phantom-read", [get(26, B, partition=1)]),
    "a history with a gap": ("broken-history", [history(21, B)]),
    "a history without its end": ("broken-history", [history(26, A)]),
    "a history without a tombstone": ("broken-history", [history(46, A, B, C)]),
    "an empty history": ("broken-history", [history(16)]),
    "a history out of order": ("broken-history", [history(26, B, A)]),
    "a history with a repeat": ("broken-history", [history(26, A, B, B)]),
    "a history before its start": ("broken-history", [history(26, A, B, start=2)]),
    "a conflict with the expected record": ("false-conflict", [conflict(26, 4, 4)]),
    "a conflict with the expected absence": ("false-conflict", [conflict(1, ABSENT, ABSENT)]),
    "a conflict with the expected tombstone": ("false-conflict", [conflict(36, 6, ABSENT)]),
    "two create the key": ("lost-update", [append(10, "a", ABSENT), append(20, "b", ABSENT)]),
    "two follow one record": ("lost-update", [append(20, "b", 1), append(30, "gone", 1)]),
    "an append to a deleted key": ("lost-update", [append(40, "c", 4)]),
    "a retry gets a conflict": ("wrong-result", [conflict(26, 1, 4, name="b")]),
    "a retry of a creation gets a conflict": ("wrong-result", [append(26, "a", ABSENT, conflict=4)]),
    "a retry gets another offset": ("wrong-result", [append(50, "b", 1, place=(0, 9))]),
    "an acknowledged append is missing": ("wrong-result", [append(50, "lost", 9, place=(0, 10))]),
    "half an append": ("wrong-result", [Write("racer", 40, inf, ("c", "d"), expected=6)]),
    "an append in another partition": ("wrong-result", [append(20, "b", 1, partition=1)]),
    "another partition is blamed": ("false-refusal", [Elsewhere("reader", 26, 27, is_append=False)]),
}


@pytest.mark.parametrize("name", ALLOWED)
def test_allowed(name):
    assert kinds(*ALLOWED[name]) == []


@pytest.mark.parametrize("name", FORBIDDEN)
def test_forbidden(name):
    kind, calls = FORBIDDEN[name]
    assert kinds(*calls) == [kind]


def test_only_a_producer_without_idempotence_may_write_twice():
    log, call = [Stored(A, 10), Stored(A._replace(offset=2), 10)], written(LOG[0])
    assert [one.kind for one in check(log, [call], 0)] == ["wrong-result"]
    assert check(log, [replace(call, may_repeat=True)], 0) == []


def test_a_transaction_shows_from_its_commit_on_also_behind_later_records():
    log = [Stored(A, 30, in_transaction=True), Stored(B, 20)]
    assert kinds(get(16, None), history(26, B), history(31, B), history(33, A, B), get(36, B), log=log) == []
    assert kinds(history(26, A, B), log=log) == ["phantom-read"]
    assert kinds(history(36, B), log=log) == ["broken-history"]
    assert kinds(history(31, A, B), history(33, B), log=log) == ["broken-history"]


def test_compaction_takes_only_tombstones_and_what_is_superseded():
    assert kinds(history(46, C), history(36), history(26, B), conflict(36, 6, ABSENT), is_compacted=True) == []
    assert kinds(history(26, A), is_compacted=True) == ["broken-history"]
    assert kinds(history(21), is_compacted=True) == ["broken-history"]
    assert kinds(get(26, None), is_compacted=True) == ["stale-read"]


def test_a_key_in_another_partition_is_found_or_refused():
    log = [Stored(STRAY, 10), Stored(B, 20)]
    elsewhere = [Elsewhere("racer", 16, 17, is_append=True), Elsewhere("reader", 26, 27, is_append=False)]
    assert kinds(get(16, STRAY), get(16, None, partition=0), get(26, B, partition=0), *elsewhere, log=log) == []
    for missed in (get(16, None), get(26, B), history(26, B), append(20, "b", ABSENT)):
        assert kinds(missed, log=log) == ["missed-key"]
    assert set(kinds(conflict(16, 2, ABSENT), log=log)) == {"missed-key"}
    assert kinds(history(16), log=log) == ["broken-history"]
    assert kinds(Elsewhere("reader", 16, 17, is_append=False), log=log) == ["false-refusal"]


def _has_an_order(calls):
    """Search all orders of the calls, as the definition of linearizability says."""
    for order in itertools.permutations(calls):
        if any(later.ended < one.began for one, later in itertools.combinations(order, 2)):
            continue
        left, latest = [A, GONE, C], None
        for call in order:
            if isinstance(call, Write):
                record = left.pop(0)
                latest = None if record.is_tombstone else record
            if call.names != (record.name,) if isinstance(call, Write) else call.found != latest:
                break
        else:
            return True
    return False


def test_the_verdict_is_that_of_a_search_through_all_orders():
    log = [Stored(A, 10), Stored(GONE, 12), Stored(C, 14)]
    reads = [get(began, found, took=1.25) for began in (8.5, 10.5, 12.5, 15.5, 17.5, 19.5) for found in (None, A, C)]
    verdicts = set()
    for pair in itertools.combinations(reads, 2):
        verdicts.add(is_valid := not kinds(*pair, log=log))
        assert is_valid == _has_an_order([*map(written, log), *pair]), pair
    assert verdicts == {True, False}

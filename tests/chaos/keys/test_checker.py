"""The verdict about a run in which writers race for accounts."""

from penstock.chaos.checker.verdict import Verdict
from penstock.chaos.keys.checker import check

WON, LOST = {"type": "ok", "partition": 0}, {"type": "fail", "error": "KEY_CHANGED"}


def deposit(value, cents, expected, end):
    """Each begins at the time of its value."""
    invoke = {"type": "invoke", "key": "a", "value": value, "cents": cents, "expected": expected, "time": value}
    return [{"f": "deposit", "op": value} | line for line in (invoke, *([end | {"time": value + 0.5}] if end else ()))]


def read(began, record, **more):
    return {"f": "account_read", "type": "ok", "key": "a", "began": began, "time": began + 0.1, "record": record} | more


def judge(*lines, log):
    first = {"f": "accounts", "topic": "accounts", "homes": {"a": 0}}
    end = [read(9, log[-1], final=True), {"f": "account_log", "key": "a", "records": log}] if log else []
    return check([first, *lines, *end], Verdict(valid=True))


FIRST, FIRST_RECORD = deposit(1, 10, None, WON | {"offset": 0}), [0, 0, 1, 10]
RACE = [*FIRST, *deposit(2, 20, None, LOST | {"current": 0})]


def test_exact_totals_are_valid_whatever_became_of_unknown_deposits():
    unknown = [*deposit(3, 5, 0, {"type": "info"}), *deposit(4, 7, 0, None)]
    verdict = judge(*RACE, *unknown, log=[FIRST_RECORD, [0, 1, 4, 17]])
    assert (verdict.valid, verdict.counts["deposit"]) == (True, {"ok": 1, "fail": 1, "info": 2})


def test_two_winners_spoil_the_total():
    verdict = judge(*RACE, *deposit(3, 5, None, WON | {"offset": 1}), log=[FIRST_RECORD, [0, 1, 3, 5]])
    assert (verdict.valid, verdict.found) == (False, {"lost-update": 1, "wrong-total": 1})
    assert verdict.anomalies[0].operations[0].name == "op 3: deposit"


def test_a_deposit_that_is_made_in_spite_of_its_conflict_spoils_the_total():
    verdict = judge(*RACE, *deposit(3, 5, 0, LOST | {"current": 1}), log=[FIRST_RECORD, [0, 1, 3, 15]])
    assert verdict.found == {"wrong-result": 1, "wrong-total": 1}


def test_stale_reads_and_histories_are_invalid():
    empty = {"f": "account_history", "type": "ok", "key": "a", "began": 4, "time": 5, "start": 0, "records": []}
    assert judge(*RACE, read(3, None), empty, log=[FIRST_RECORD]).found == {"stale-read": 1, "broken-history": 1}


def test_without_a_race_or_the_final_reading_there_is_no_verdict():
    assert judge(*FIRST, log=[FIRST_RECORD]).valid is None
    assert judge(*RACE, log=None).valid is None

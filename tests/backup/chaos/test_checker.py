"""The checker of runs with backups accepts a right history, and finds each wrong thing that is put into it."""

import pytest

from penstock.chaos import bank
from penstock.chaos.backups.checker import ANY_BACKUP, RESTORE_POINT, check

pytestmark = pytest.mark.long

ORDERS = [[1, 3, 5], [2, 4]]
TELLER = bank.KAFKA_TELLER
DEBIT, CREDIT = bank.entry_keys(TELLER)
PAYER = f"{TELLER}/3"
"""The account that pays for order 3."""


def contents(stage, positions):
    done = ORDERS[0][: positions[0]] + ORDERS[1][: positions[1]]
    balances = {}
    for teller in bank.TELLERS:
        balances |= dict.fromkeys(bank.accounts(teller), (0, 0)) | bank.book(teller, {}, done)
    return {
        "type": "info", "f": "contents", "backup": "b", "stage": stage, "orders": [list(one) for one in ORDERS],
        "positions": dict.fromkeys(bank.PROGRAMS, positions), "balances": balances,
        "entries": {key: list(done) for program in bank.PROGRAMS for key in bank.entry_keys(program)},
        "latest": {"key-0": 40}, "oldest": 30, "archive": 4, "resident": [9],
    }  # fmt: skip


def history(*, is_point=True):
    """Return the lines of a right run by name."""
    lines = {
        "first": {"type": "info", "f": "backups", "wanted": 1, "archive": 4},
        "fault": {"type": "info", "f": "fault", "hit": True},
    }
    stated = {"backup": "b", "restore_point": is_point}
    calls = {
        "order": ("send", {"topic": "orders", "partition": 0, "value": 5}, {"offset": 2}),
        "key": ("send", {"topic": "balances", "key": "key-0"}, {"offset": 40}),
        "create": ("backup_create", {"positions": dict.fromkeys(bank.PROGRAMS, (2, 0))}, stated),
        "too late for the backup": ("send", {"topic": "orders", "partition": 1, "value": 6}, {"offset": 2}),
        "list": ("backup_list", {}, {"backups": {"b": is_point}}),
        "restore": ("backup_restore", {"backup": "b", "resident": [9]}, stated),
    }
    for op, (name, (f, invoke, ok)) in enumerate(calls.items()):
        lines[f"begin {name}"] = {"type": "invoke", "f": f, "op": op, **invoke}
        lines[name] = {"type": "ok", "f": f, "op": op, **ok}
    lines |= {"restored": contents("restored", [2, 1]), "resumed": contents("resumed", [3, 2])}
    return {name: line | {"time": float(time)} for time, (name, line) in enumerate(lines.items())}


def verdict_with(path, value, *, is_point=True):
    """Check a history in which one thing has another value, or is missing for None."""
    holder = lines = history(is_point=is_point)
    for key in path[:-1]:
        holder = holder[key]
    if value is None:
        del holder[path[-1]]
    else:
        holder[path[-1]] = value
    return check(lines.values())


WRONG = {
    "an acknowledged order is missing": (("restored", "orders", 0, 2), None, {"lost-order"}),
    "another order has its offset": (("restored", "orders", 0, 2), 7, {"lost-order"}),
    "a debit has no credit": (("restored", "entries", CREDIT, 0), None, {"skipped-work"}),
    "the group skips": (("restored", "positions", bank.GROUP), [3, 1], {"skipped-work"}),
    "the queue never does a job": (("resumed", "entries", bank.QUEUE, 2), None, {"skipped-work"}),
    "a position is beyond the log": (("resumed", "positions", bank.GROUP), [4, 2], {"skipped-work"}),
    "a balance is too old": (("restored", "balances", PAYER), (0, 0), {"skipped-work", "wrong-balance"}),
    "a balance is too new": (("restored", "balances", PAYER), (-9, 5), {"wrong-balance"}),
    "a final total is wrong": (("resumed", "balances", f"{TELLER}/0"), (1, 0), {"wrong-balance"}),
    "an account is gone": (("restored", "balances", PAYER), None, {"lost-key"}),
    "a key of the archive is gone": (("restored", "archive"), 3, {"lost-key"}),
    "an aborted entry is read": (("restored", "entries", bank.ABORTED), [0], {"aborted-read"}),
    "the cluster's topic is emptied": (("restored", "resident"), [], {"changed-resident"}),
    "an entry lacks its offset": (("restored", "entries", DEBIT), [1, 2, 3, 4], {"torn-transaction"}),
    "an order is booked twice": (("resumed", "entries", DEBIT), [1, 2, 3, 4, 5, 5], {"torn-transaction"}),
    "the queue begins anew": (("restored", "positions", bank.QUEUE), [0, 0], {"stale-backup"}),
    "a key has an old value": (("restored", "latest", "key-0"), 39, {"stale-backup"}),
    "a backup is not listed": (("list", "backups", "b"), None, {"untrue-statement"}),
    "another backup is restored": (("restore", "backup"), "c", {"untrue-statement"}),
}


def test_a_transfer_moves_money_between_two_accounts():
    assert bank.book("t", {"t/3": bank.Balance(10, 1)}, [3]) == {"t/3": (6, 2), "t/7": (4, 1)}
    assert all(len(bank.book("t", {}, [order])) == 2 for order in range(100))


def test_a_right_history_is_valid_even_if_plain_programs_repeat_work():
    assert check(history().values()).valid
    assert verdict_with(("restored", "entries", bank.GROUP), [1, 1, 2, 3, 4]).valid


@pytest.mark.parametrize("name", WRONG)
def test_what_is_wrong_is_found_and_only_a_restore_point_must_be_exact(name):
    path, value, kinds = WRONG[name]
    verdict = verdict_with(path, value)
    assert (verdict.valid, set(verdict.found)) == (False, kinds)
    assert set(verdict_with(path, value, is_point=False).found) == kinds - RESTORE_POINT.keys()


def test_each_kind_has_a_wrong_history():
    assert {kind for *_, kinds in WRONG.values() for kind in kinds} >= {*ANY_BACKUP, *RESTORE_POINT}


def test_the_commands_must_agree_on_what_is_a_restore_point():
    assert verdict_with(("restore", "restore_point"), value=False).found == {"untrue-statement": 1}


@pytest.mark.parametrize(
    ("command", "crashed", "kinds"),
    [("create", False, set()), ("create", True, {"backup-crash"}), ("restore", False, {"failed-restore"})],
)
def test_only_create_may_fail_and_it_may_not_crash(command, crashed, kinds):
    call = {"f": f"backup_{command}", "op": 99, "time": 99.0}
    failure = call | {"type": "fail", "crashed": crashed, "message": "no leader"}
    assert set(check([*history().values(), call | {"type": "invoke"}, failure]).found) == kinds


def test_the_backup_of_a_killed_command_is_checked_too():
    lines = history()
    lines["create"]["type"], lines["restored"]["archive"] = "info", 0
    assert check(lines.values()).found == {"lost-key": 1}


def test_a_run_without_a_restore_point_is_no_success():
    verdict = check(history(is_point=False).values())
    assert (verdict.valid, verdict.reasons) == (None, ("no backup was restored as a restore point",))


@pytest.mark.parametrize(
    ("path", "value", "reason"),
    [
        (("first", "wanted"), 2, "only 1 of 2 backups"),
        (("resumed",), None, "have not gone on"),
        (("resumed", "positions", bank.QUEUE), [2, 2], "have not gone on"),
        (("restored", "oldest"), 0, "compaction"),
        (("fault",), None, "no fault"),
    ],
)
def test_a_run_that_proves_too_little_is_unknown(path, value, reason):
    verdict = verdict_with(path, value)
    assert verdict.valid is None
    assert [reason in one for one in verdict.reasons] == [True]

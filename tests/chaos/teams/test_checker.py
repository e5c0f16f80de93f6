"""The checker of runs with two teams, on histories with one thing wrong."""

import itertools

import pytest

from penstock.chaos.checker.verdict import Anomaly, Verdict
from penstock.chaos.teams.checker import LATE_S, check
from penstock.protocol.prefix_quotas import KEYS, QuotaUsage

pytestmark = pytest.mark.long

LIMIT = 2


class History:
    def __init__(self):
        self.lines, self.now, self._ops = [], 0.0, itertools.count()
        quotas, readers = dict.fromkeys(KEYS, LIMIT), {"group": ["shop.orders"]}
        self.note("teams", prefix="ads.", quotas=quotas, errands=["new-group"], readers=readers)

    def note(self, f, type="info", **fields):  # noqa: A002  the history's word
        self.now += 0.01
        self.lines.append({"time": self.now, "type": type, "f": f, **fields})

    def call(self, f="team_call", error=None, message="", **fields):
        op = next(self._ops)
        self.note(f, "invoke", op=op, **fields)
        self.note(f, "info" if error else "ok", op=op, **({"error": error, "message": message} if error else {}))

    def grow(self, key, amount=1, **outcome):
        self.call(role="excess", what=key, key=key, amount=amount, **outcome)

    def reach_limits(self, keys=KEYS, prefix="ads.", amount=1):
        for key in keys:
            self.grow(key, LIMIT)
            self.grow(key, amount, error="LIMIT", message=QuotaUsage(prefix, key, LIMIT, LIMIT).refusal())
        return self

    def work(self):
        self.call(role="work", what="new-group")
        self.call("send", topic="shop.orders", value=1)
        self.note("team_got", reader="group", values=[1])
        return self

    def verdict(self, usual=None):
        self.note("phase", name="healing")
        self.call(role="remedy", what="trim")
        self.note("phase", name="end")
        return check(self.lines, usual or Verdict(valid=True))


def sound():
    return History().reach_limits().work()


def test_a_run_in_which_only_the_careless_team_is_refused_is_valid():
    history = sound()
    history.call("transaction", error="ABORTED")
    verdict = history.verdict()
    assert (verdict.valid, verdict.counts["excess groups"]) == (True, {"ok": 1, "fail": 0, "info": 1})


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        ("hurt-team", {"role": "work", "what": "new-group", "error": "GROUP_FULL"}),
        ("hurt-team", {"f": "send", "topic": "shop.orders", "value": 2, "error": "OUTCOME_UNKNOWN"}),
        ("unserved-reader", {"f": "send", "topic": "shop.orders", "value": 2}),
        ("beyond-quota", {"role": "excess", "what": "groups", "key": "groups", "amount": 1}),
        ("stuck-team", {"role": "remedy", "what": "settle", "error": "STORE_FULL"}),
    ],
)
def test_an_anomaly_is_found(kind, call):
    history = sound()
    history.call(**call)
    verdict = history.verdict()
    assert (verdict.valid, verdict.found) == (False, {kind: 1})


@pytest.mark.parametrize(("error", "valid"), [("OUTCOME_UNKNOWN", True), ("OVERLOADED", False), ("DEADLINE", False)])
def test_a_fault_excuses_a_broken_call_but_no_refusal(error, valid):
    history = sound()
    history.note("fault", phase="inject")
    history.call(role="work", what="new-group", error=error)
    assert history.verdict().valid is valid


def test_no_fault_excuses_a_producer_that_gives_up():
    history = sound()
    history.note("fault", phase="inject")
    history.call("send", topic="shop.orders", value=2, error="OUTCOME_UNKNOWN")
    assert history.verdict().found == {"hurt-team": 1}


@pytest.mark.parametrize(("after_s", "found"), [(LATE_S - 1, {}), (LATE_S + 1, {"beyond-quota": 1})])
def test_a_measured_usage_may_pass_its_quota_only_for_a_while(after_s, found):
    history = sound()
    history.now += after_s
    history.grow("stored_bytes")
    assert history.verdict().found == found


@pytest.mark.parametrize(
    ("history", "reason"),
    [
        (History().reach_limits(KEYS[1:]).work(), "at its quota of stored_bytes"),
        (History().reach_limits(prefix="other.").work(), "at its quota of stored_bytes, partitions"),
        (History().reach_limits(amount=LIMIT + 1).work(), "at its quota of stored_bytes, partitions"),
        (History().work().reach_limits(), "did not do new-group"),
    ],
    ids=["a limit is not reached", "the prefix is not named", "only huge requests are refused", "the work came before"],
)
def test_a_run_that_shows_nothing_has_no_verdict(history, reason):
    verdict = history.verdict()
    assert verdict.valid is None
    assert reason in verdict.reasons[0]


def test_what_the_usual_checker_says_is_kept():
    lost = Verdict(valid=False, anomalies=(Anomaly("lost-write", "value 1"),), found={"lost-write": 1})
    assert (sound().verdict(lost).valid, sound().verdict(lost).found) == (False, {"lost-write": 1})
    assert sound().verdict(Verdict(None, reasons=("incomplete",))).valid is None

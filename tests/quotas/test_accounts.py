"""How long clients must pause, by a clock of numbers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.guard.quotas import accounts as module
from penstock.node.guard.quotas.accounts import BURST_S, LONGEST_PAUSE_S, QuotaAccounts
from penstock.node.guard.quotas.rules import PRODUCED, EffectiveQuota
from penstock.raft.metadata.quotas import QuotaEntity

T = 1_000.0


def rule(user: str = "alice", limit: float = 100.0) -> EffectiveQuota:
    return EffectiveQuota("bytes", QuotaEntity(user), limit)


def test_who_was_idle_may_use_a_second_of_its_limit_at_once() -> None:
    accounts = QuotaAccounts()
    assert accounts.charge(rule(), 100, T) == 0
    assert accounts.charge(rule(), 50, T) == pytest.approx(0.5)
    assert accounts.pause_s(rule(), T + 0.2) == pytest.approx(0.3)
    assert accounts.pause_s(rule(), T + 1) == 0


def test_each_has_its_own_account() -> None:
    accounts = QuotaAccounts()
    assert accounts.charge(rule("alice"), 1_000, T) > 0
    assert accounts.charge(rule("bob"), 100, T) == 0


@given(st.lists(st.floats(1, 400), min_size=1, max_size=50), st.floats(50, 500))
def test_a_client_that_pauses_as_told_keeps_its_limit(amounts: list[float], limit: float) -> None:
    accounts, now_s = QuotaAccounts(), T
    for amount in amounts:
        now_s += accounts.charge(rule(limit=limit), amount, now_s)
    assert sum(amounts) <= limit * (now_s - T + BURST_S) * 1.000001


@given(st.lists(st.floats(1, 400), min_size=1, max_size=50), st.floats(50, 500))
def test_a_busy_client_loses_nothing_of_its_limit(amounts: list[float], limit: float) -> None:
    accounts, now_s = QuotaAccounts(), T
    for amount in amounts:
        now_s += accounts.charge(rule(limit=limit), amount, now_s)
    assert now_s - T <= sum(amounts) / limit * 1.000001


def test_one_huge_request_does_not_lock_a_client_out() -> None:
    accounts = QuotaAccounts()
    assert accounts.charge(rule(), 1e12, T) == LONGEST_PAUSE_S
    assert accounts.charge(rule(), 100, T + LONGEST_PAUSE_S + BURST_S) == 0


def test_a_batch_far_above_the_limit_is_paid_in_full() -> None:
    assert QuotaAccounts().charge(EffectiveQuota(PRODUCED, QuotaEntity("alice"), 1_000), 1e6, T) == 999


def test_a_higher_limit_holds_for_what_is_owed_too() -> None:
    accounts = QuotaAccounts()
    accounts.charge(rule(limit=100), 200, T)
    assert accounts.charge(rule(limit=1_000), 100, T) == pytest.approx(0.2)


def test_idle_accounts_are_forgotten_without_any_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SWEEP", 10)
    accounts = QuotaAccounts()
    for number in range(10_000):
        assert accounts.charge(rule(str(number)), 150, T + number) == pytest.approx(0.5)
        assert len(accounts) <= 10


def test_too_many_busy_clients_share_an_account(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_SWEEP", 2)
    monkeypatch.setattr(module, "MAX_ACCOUNTS", 4)
    accounts = QuotaAccounts()
    for number in range(100):
        accounts.charge(rule(str(number)), 50, T)
    assert len(accounts) == 5
    assert accounts.pause_s(rule("0"), T) == 0
    assert accounts.pause_s(rule("99"), T) > 0
    assert accounts.charge(rule("new"), 50, T + 100) == 0, "there is capacity again"
    assert len(accounts) == 1

"""Which limits hold for a client, and for whom it is counted."""

import pytest

from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, check_limits, rules_for
from penstock.protocol.errors import PenstockError
from penstock.protocol.ip_addresses import address_of
from penstock.raft.metadata.quotas import EACH, QuotaEntity

ALICE_APP = QuotaEntity("alice", "app")
ORDER = [
    (ALICE_APP, ALICE_APP),
    (QuotaEntity("alice", EACH), ALICE_APP),
    (QuotaEntity("alice"), QuotaEntity("alice")),
    (QuotaEntity(EACH, "app"), ALICE_APP),
    (QuotaEntity(EACH, EACH), ALICE_APP),
    (QuotaEntity(EACH), QuotaEntity("alice")),
    (QuotaEntity(client_id="app"), QuotaEntity(client_id="app")),
    (QuotaEntity(client_id=EACH), QuotaEntity(client_id="app")),
]
"""Kafka's order of precedence, and who pays."""


@pytest.mark.parametrize("first", range(len(ORDER)))
def test_the_most_special_limit_decides(first: int) -> None:
    table = {entity: {PRODUCED: float(rank)} for rank, (entity, _) in enumerate(ORDER, start=1) if rank > first}
    rule = rules_for(table, "alice", "app")[PRODUCED]
    assert (rule.limit, rule.payer) == (first + 1, ORDER[first][1])


def test_each_kind_of_limit_is_found_by_itself() -> None:
    table = {QuotaEntity("alice"): {PRODUCED: 1.0}, QuotaEntity(EACH): {PRODUCED: 2.0, CONSUMED: 3.0}}
    rules = rules_for(table, "alice", "app")
    assert {key: rule.limit for key, rule in rules.items()} == {PRODUCED: 1, CONSUMED: 3}


def test_limits_of_others_do_not_hold() -> None:
    table = {
        QuotaEntity("bob"): {PRODUCED: 1.0},
        QuotaEntity("alice", "other"): {PRODUCED: 1.0},
        QuotaEntity(ip=EACH): {},
    }
    assert not rules_for(table, "alice", "app")


def test_a_client_without_a_name_has_only_the_limits_for_everybody() -> None:
    table = {QuotaEntity(client_id="app"): {PRODUCED: 1.0}, QuotaEntity(client_id=EACH): {PRODUCED: 2.0}}
    assert rules_for(table, "ANONYMOUS", "")[PRODUCED].limit == 2


def test_an_address_has_its_own_limits_before_those_for_everybody() -> None:
    table = {QuotaEntity(ip=EACH): {"connections": 5.0, "other": 1.0}, QuotaEntity(ip="::1"): {"connections": 9.0}}
    quotas = QuotaManager(lambda: table)
    assert quotas.of_address("::1") == {"connections": 9, "other": 1}
    assert quotas.of_address("10.0.0.1") == {"connections": 5, "other": 1}
    table = {QuotaEntity(ip="::1"): {"connections": 3.0}}
    assert quotas.of_address("::1") == {"connections": 3}


def test_a_new_connection_costs_no_look_at_other_addresses() -> None:
    table = {QuotaEntity(ip=f"10.0.0.{number}"): {"connections": 1.0} for number in range(100)}
    quotas = QuotaManager(lambda: table)
    assert quotas.of_address("10.0.0.7") == {"connections": 1}
    address_of.cache_clear()
    assert (quotas.of_address("::1"), address_of.cache_info().misses) == ({}, 1)


@pytest.mark.parametrize(
    ("entity", "limits", "problem"),
    [
        (QuotaEntity(), {PRODUCED: 1}, "say for whom"),
        (QuotaEntity("alice", ip="::1"), {PRODUCED: 1}, "not for both"),
        (QuotaEntity("alice"), {"connections": 1}, "a user or a client has no limit 'connections', only producer_byte"),
        (QuotaEntity(ip="::1"), {PRODUCED: 1}, "an address has no limit 'producer_byte_rate', only connection_"),
        (QuotaEntity("alice"), {PRODUCED: 0}, "producer_byte_rate is 0; it must be a number above 0"),
        (QuotaEntity("alice"), {PRODUCED: float("nan")}, "must be a number above 0"),
        (QuotaEntity("alice"), {PRODUCED: float("inf")}, "must be a number above 0"),
    ],
)
def test_limits_that_cannot_be_are_refused(entity: QuotaEntity, limits: dict[str, float], problem: str) -> None:
    with pytest.raises(PenstockError, match=problem):
        check_limits(entity, limits)

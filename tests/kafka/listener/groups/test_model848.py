"""The table of `ConsumerMember` in every state within small bounds, and what happens without each of its rules."""

import inspect
from unittest import mock

import pytest

from penstock.node.kafka.groups import reconciliation
from penstock.node.kafka.groups.reconciliation import ConsumerMember
from tests.kafka.listener.groups.model848 import FranzGo, Java, Librdkafka, search
from tests.violation import Violation

pytestmark = pytest.mark.long

CLIENTS = (Java, Librdkafka, FranzGo)


@pytest.mark.parametrize(
    ("changes", "faults", "client"),
    [
        *((1, 1, client) for client in CLIENTS),
        *(pytest.param(2, 1, client, marks=() if client is FranzGo else pytest.mark.nightly) for client in CLIENTS),
    ],
)
def test_rule_46_no_partition_has_two_owners_or_waits_without_bound(client, changes, faults):
    assert search(client, changes, faults) > 1_000


MUTANTS = {
    "what it was told does not count": ("view.revoked - self.may_read", "view.revoked - self.named", Java, 1, 0, "two"),
    "a repeat is an acknowledgement": ("(named != former or not beat.is_full)", "True", Java, 1, 1, "two|skips"),
    "a new coordinator has no doubt": (
        "owned if self.may_read is None",
        "wanted if self.may_read is None",
        Java,
        1,
        1,
        "two",
    ),
    "a new coordinator does not ask": ("asks_for_all=self.waited % 2 == 0", "asks_for_all=False", Java, 1, 1, "waits"),
    "a new connection changes nothing": (
        "beat.connection != self.connection",
        "self.connection is None",
        Librdkafka,
        1,
        1,
        "waits",
    ),
    "pending partitions are never withdrawn": (
        "wanted if self.waited // TURN % 2 else owned",
        "owned",
        Java,
        1,
        0,
        "waits",
    ),
    "pending partitions are only withdrawn": (
        "wanted if self.waited // TURN % 2 else owned",
        "wanted",
        Librdkafka,
        1,
        0,
        "waits",
    ),
    "patience has no end": ("self.waited >= PATIENCE", "False", Librdkafka, 1, 0, "waits"),
    "there is no patience": ("self.waited >= PATIENCE", "True", Java, 1, 0, "skips"),
    "the epoch goes on": ("beat.epoch if keeps_epoch else view.number", "view.number", Java, 1, 0, "skips"),
    "a dropped topic is waited for": ("self.told -= former - named", "pass", FranzGo, 1, 0, "waits"),
}
"""The text to replace, its substitute, the search, and the invariant that breaks."""


@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.deliberate_bug
def test_a_rule_taken_away_is_missed(name):
    text, substitute, client, changes, faults, invariant = MUTANTS[name]
    source, scope = inspect.getsource(ConsumerMember), {}
    assert source.count(text) == 1
    exec(source.replace(text, substitute), vars(reconciliation), scope)
    methods = {key: value for key, value in vars(scope["ConsumerMember"]).items() if inspect.isfunction(value)}
    with mock.patch.multiple(ConsumerMember, **methods), pytest.raises(Violation, match=f"^({invariant})"):
        search(client, changes, faults)

"""Which rights callers without a login lose when a node is upgraded."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.cli.nodes.upgrade_notes import beside_too_old, only_by_wildcard
from penstock.client import Acl, BrokerDescription
from penstock.client.admin.wildcards import wildcard_admits_all

pytestmark = pytest.mark.long

ANYONE = Acl("User:*", "read", "topic", "prices")
NAMED = replace(ANYONE, principal="User:ANONYMOUS")


@pytest.mark.parametrize(("version", "admits"), [("", True), ("0.9.0", True), ("0.21.0", True), ("0.22.0", False)])
def test_the_versions_in_which_the_wildcard_needs_no_login(version: str, admits: bool) -> None:
    broker = BrokerDescription(1, "a", 1, "", 1, fenced=False, durability="commit", voter=True, version=version)
    assert wildcard_admits_all(broker) is admits


@pytest.mark.parametrize(
    ("other", "is_lost"),
    [
        (NAMED, False),
        (replace(NAMED, operation="all", resource_name="pri", prefixed=True), False),
        (replace(NAMED, resource_name="*", denies=True), False),
        (replace(ANYONE, denies=True), False),
        (replace(NAMED, operation="describe"), True),
        (replace(NAMED, host="10.0.0.7"), True),
        (replace(NAMED, resource_type="group"), True),
        (replace(NAMED, resource_name="pri"), True),
        (replace(NAMED, principal="User:ann"), True),
    ],
)
def test_a_right_is_lost_unless_another_acl_decides_it(other: Acl, is_lost: bool) -> None:
    assert only_by_wildcard([ANYONE, other], "User:ANONYMOUS") == [ANYONE] * is_lost


def test_nodes_before_the_oldest_version_are_named_with_the_way_to_upgrade():
    def notes(*versions, down=()):
        return beside_too_old(
            [SimpleNamespace(node_id=n, version=one, fenced=n in down) for n, one in enumerate(versions, 1)]
        )

    assert notes("0.21.0", "0.100.0") == []
    assert "nodes [1, 3] are older than 0.21: to upgrade, stop all nodes" in notes("0.20.0", "0.21.0", "0.9.0")[0]
    assert notes("0.21.0", "0.20.0", down={2})[0].endswith("or remove them")

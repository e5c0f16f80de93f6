"""A pattern selects only what its member's user may read."""

from typing import Any

import pytest

from penstock.node.coordinators.group.membership.readable_pattern import NO_TOPIC, AuthorizedPatternResolver
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics, TopicPatternMatcher
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import EVERYTHING, Authorizer, CallerPermissions
from penstock.node.guard.access.identity import CallerIdentity
from penstock.raft.metadata.access import AccessControlImage, AclInfo
from penstock.v1 import access_service_pb2 as v1

NAMES = ("orders", "orders-eu", "salaries")
CATALOG = SubscribableTopics(ids={name: name.encode() for name in NAMES})


class User:
    def __init__(self) -> None:
        self.table = AccessControlImage()
        self.rights = CallerPermissions(
            Authorizer(lambda: self.table, (), NoAuditLog(), is_current=lambda: True),
            CallerIdentity("alice", "h", "certificate"),
        )

    def may_read(self, *names: str, **fields: Any) -> None:
        kind, operation = v1.RESOURCE_TYPE_TOPIC, v1.OPERATION_READ
        made = AclInfo(kind, "", prefixed=False, principal="User:alice", host="*", operation=operation, denies=False)
        acls = [made._replace(resource_name=name, **fields) for name in names]
        self.table = AccessControlImage(acls=self.table.acls.union(acls))


@pytest.mark.parametrize("pattern", ["orders.*", ".*", "(orders|salaries).*"])
def test_what_may_not_be_read_is_left_out(pattern: str) -> None:
    user, member = User(), AuthorizedPatternResolver()
    assert member.resolve((), pattern, user.rights, CATALOG) == ((), NO_TOPIC)
    user.may_read("orders")
    assert member.resolve((), pattern, user.rights, CATALOG) == (("orders",), "")
    assert member.resolve(("named",), pattern, user.rights, CATALOG) == (("named", "orders"), "")
    user.may_read("orders-eu")
    assert member.resolve((), pattern, user.rights, CATALOG) == (("orders", "orders-eu"), "")
    assert member.resolve((), "salaries", user.rights, CATALOG) == ((), NO_TOPIC)


def test_the_pattern_stays_where_all_may_be_read() -> None:
    user, member = User(), AuthorizedPatternResolver()
    user.may_read("orders", prefixed=True)
    assert member.resolve((), "orders.*", user.rights, CATALOG) == ((), "orders.*")
    assert member.resolve((), "salaries", EVERYTHING, CATALOG) == ((), "salaries")


def test_new_topics_are_found() -> None:
    user, member = User(), AuthorizedPatternResolver()
    user.may_read("orders-us", "orders")
    assert member.resolve((), ".*", user.rights, CATALOG) == (("orders",), "")
    more = SubscribableTopics(ids={**CATALOG.ids, "orders-us": b"us"})
    assert member.resolve((), ".*", user.rights, more) == (("orders", "orders-us"), "")


def test_nothing_matches_the_pattern_for_no_topic() -> None:
    assert not any(TopicPatternMatcher(NO_TOPIC).has(name) for name in ("", "a", *NAMES))

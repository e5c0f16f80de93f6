"""Tells the nodes at which an ACL for `User:*` also admits callers without a login. Pure."""

from penstock.client.admin.descriptions import BrokerDescription
from penstock.protocol.versions import NodeVersion

FIRST_VERSION = "0.22"
"""From this version on, `User:*` allows only those who have logged in."""


def wildcard_admits_all(broker: BrokerDescription) -> bool:
    """Return whether a node of this version takes callers without a login for `User:*`, unless it requires logins."""
    return NodeVersion.of(broker.version).is_before(FIRST_VERSION)

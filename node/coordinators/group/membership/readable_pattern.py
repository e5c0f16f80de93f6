"""Restricts a member's pattern subscription to the matching topics that its user may read.

The group's metadata then has the names of those topics instead of the pattern, because the group does not know the user
of each member.
"""

from collections.abc import Iterable

from penstock.node.coordinators.group.membership.subscription import SubscribableTopics, TopicPatternMatcher
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_TOPIC

NO_TOPIC = r"[^\x00-\x{10FFFF}]"
"""A pattern that matches nothing. A subscription must not be empty."""


class AuthorizedPatternResolver:
    """The resolver of one member's pattern. Remembers the answer until the topics, the ACLs or the pattern change."""

    def __init__(self) -> None:
        self._cache_key: tuple[str, SubscribableTopics, object] | None = None
        """The pattern, the catalog and the `permissions.basis` for which `_names` was computed."""
        self._names: tuple[str, ...] | None = None

    def resolve(
        self, names: Iterable[str], pattern: str, permissions: CallerPermissions, catalog: SubscribableTopics
    ) -> tuple[tuple[str, ...], str]:
        """Return topic names and a pattern that select the same topics, except those that the user may not read.

        Only the pattern is changed: names must have been checked. Raises INVALID_SUBSCRIPTION.
        """
        named = tuple(names)
        readable = self._matches(pattern, permissions, catalog) if pattern else None
        if readable is None:
            return named, pattern
        selected = tuple(sorted({*named, *readable}))
        return selected, "" if selected else NO_TOPIC

    def _matches(
        self, pattern: str, permissions: CallerPermissions, catalog: SubscribableTopics
    ) -> tuple[str, ...] | None:
        """Return the topics that match and may be read, or None if all may be read, including future ones."""
        key = self._cache_key
        if key is None or key[0] != pattern or key[1] is not catalog or key[2] is not permissions.basis:
            self._names = _readable(TopicPatternMatcher(pattern), permissions, catalog)
            self._cache_key = pattern, catalog, permissions.basis
        return self._names


def _readable(
    matching: TopicPatternMatcher, permissions: CallerPermissions, catalog: SubscribableTopics
) -> tuple[str, ...] | None:
    if permissions.may_all(OPERATION_READ, RESOURCE_TYPE_TOPIC, matching):
        return None
    return tuple(
        name
        for name in catalog.ids
        if matching.has(name) and permissions.may(OPERATION_READ, RESOURCE_TYPE_TOPIC, name)
    )

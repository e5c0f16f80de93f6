"""Says what a mirror's copy of users and ACLs may not do: make an administrator, or lock one out. Pure.

Whoever may ALTER the cluster can change users and ACLs, and so counts as an administrator. The mirror's own user is
one. Hosts are ignored where that errs on the safe side.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import takewhile

from penstock.node.guard.access.identity import CallerIdentity
from penstock.raft.metadata.access import ANY, ANYONE, AccessControlImage, AclInfo, UserInfo, acl_item
from penstock.v1 import access_service_pb2 as v1

_CLUSTER, _ALL = v1.RESOURCE_TYPE_CLUSTER, v1.OPERATION_ALL


def is_about_administrators(acl: AclInfo) -> bool:
    """Return whether an ACL decides who may change users and ACLs."""
    return acl.resource_type == _CLUSTER and acl.operation in (v1.OPERATION_ALTER, _ALL)


def why_never_copied(acl: AclInfo) -> str | None:
    """Return why an ACL would give too much here, or None."""
    if acl.denies or acl.resource_type != _CLUSTER:
        return None
    if is_about_administrators(acl):
        return "it would make an administrator here. If that is meant, add it with `penstock acl add`"
    if acl.operation in (v1.OPERATION_READ, v1.OPERATION_READ_USERS):
        return "it would show this cluster's password hashes. If that is meant, add it with `penstock acl add`"
    return None


def _principals(name: str, roles: Iterable[str]) -> set[str]:
    return {f"User:{name}", ANYONE, *(f"Role:{role}" for role in roles)}


class Administrators:
    """The administrators of a cluster, and the ACLs on which they depend.

    `configured` are those of `security.administrators`. `mirror` is the caller, if access control applies to it.
    Copied denials are ignored, so that they never hide an administrator.
    """

    def __init__(
        self, table: AccessControlImage, configured: Collection[str], mirror: CallerIdentity | None = None
    ) -> None:
        self._users, self._configured, self.mirror = table.users, configured, mirror
        acls = [acl for acl in table.acls if is_about_administrators(acl)]
        own_denials = [acl for acl in acls if acl.denies and acl_item(acl) not in table.copies.origins]
        self._allowed = {acl.principal for acl in acls if not acl.denies}
        self._denied = {acl.principal for acl in own_denials if acl.host == ANY}
        self._denied_somewhere = {acl.principal for acl in own_denials}
        named = {one.removeprefix("User:") for one in self._allowed if one.startswith("User:")}
        by_acl = [name for name in {*table.users, *named} if self.has(name) and not self._ignores_acls(name)]
        self._by_acl = {one for name in by_acl for one in self._principals_of(name)}
        """The principals of those who are administrators by an ACL."""
        needs_acls = mirror is not None and not self._ignores_acls(mirror.user)
        self._of_mirror = self._principals_of(mirror.user) if mirror is not None and needs_acls else set()

    def has(self, name: str) -> bool:
        """Return whether a user is an administrator."""
        if self._ignores_acls(name) or (self.mirror is not None and name == self.mirror.user):
            return True
        principals = self._principals_of(name)
        return not self._allowed.isdisjoint(principals) and self._denied.isdisjoint(principals)

    def is_given_by(self, role: str) -> bool:
        """Return whether a role makes administrators."""
        return f"Role:{role}" in self._allowed

    def would_be_one_without(self, name: str, role: str) -> bool:
        """Return whether only this role's denial may keep a user from being an administrator."""
        return f"Role:{role}" in self._denied_somewhere and not self._allowed.isdisjoint(self._principals_of(name))

    def need_acls(self, name: str) -> bool:
        """Return whether a user is an administrator whom a denial could stop."""
        return self.has(name) and not self._ignores_acls(name)

    def are_concerned_by(self, acl: AclInfo) -> bool:
        """Return whether an ACL is about a right that the mirror or an administrator needs for its work."""
        if acl.resource_type == _CLUSTER and acl.principal in self._by_acl:
            return True
        return acl.principal in self._of_mirror and acl.resource_type != v1.RESOURCE_TYPE_TRANSACTIONAL_ID

    def _ignores_acls(self, name: str) -> bool:
        return name in self._configured or (name in self._users and self._users[name].administrator)

    def _principals_of(self, name: str) -> set[str]:
        return _principals(name, self._users[name].roles if name in self._users else ())


def safe_acls(
    acls: Collection[AclInfo], users: Mapping[str, UserInfo], administrators: Administrators
) -> tuple[set[AclInfo], dict[AclInfo, str]]:
    """Return the ACLs to copy in place of a source's `acls`, and those that are left out, with the reasons.

    A denial that would stop an administrator is replaced by denials for the source's other `users` whom it concerns.
    """
    left_out = {acl: why for acl in acls if (why := why_never_copied(acl))}
    stopping = sorted(acl for acl in acls if acl.denies and administrators.are_concerned_by(acl))
    allowing = _AclsByName(acl for acl in acls if not acl.denies and acl not in left_out)
    narrowed = set[AclInfo]()
    for denial in stopping:
        left_out[denial] = "it would stop the mirror or an administrator here, so it is copied only for other users"
        for allow in allowing.limited_by(denial) if denial.principal == ANYONE else ():
            if allow.principal == ANYONE:
                left_out[allow] = "a denial for everybody limits it, which would stop the mirror or an administrator"
            else:
                narrowed.add(denial._replace(principal=allow.principal))
    members = _members_by_role(users)
    for denial in [one for one in (*stopping, *narrowed) if administrators.are_concerned_by(one)]:
        narrowed.update(denial._replace(principal=member) for member in members.get(denial.principal, ()))
    harmless = {acl for acl in narrowed if not administrators.are_concerned_by(acl)}
    return {acl for acl in acls if acl not in left_out} | harmless, left_out


def _members_by_role(users: Mapping[str, UserInfo]) -> dict[str, list[str]]:
    members: dict[str, list[str]] = {}
    for user in users.values():
        for role in user.roles:
            members.setdefault(f"Role:{role}", []).append(f"User:{user.name}")
    return members


class _AclsByName:
    """An index of allowing ACLs by the names of their resources."""

    def __init__(self, acls: Iterable[AclInfo]) -> None:
        self._acls: dict[str, list[AclInfo]] = {}
        for acl in acls:
            self._acls.setdefault(acl.resource_name, []).append(acl)
        self._names = sorted(self._acls)

    def limited_by(self, denial: AclInfo) -> Iterator[AclInfo]:
        """Yield the ACLs that allow something which `denial` denies, whoever their principals are."""
        name = denial.resource_name
        names = {ANY, *(name[:end] for end in range(1, len(name) + 1))}
        if denial.prefixed:
            names.update(takewhile(lambda one: one.startswith(name), self._names[bisect_left(self._names, name) :]))
        elif name == ANY:
            names.update(self._names)
        for acl in (acl for one in names for acl in self._acls.get(one, ())):
            overlaps = denial.concerns(acl.resource_name) or acl.concerns(name)
            if acl.resource_type == denial.resource_type and overlaps and _may_deny(denial.operation, acl.operation):
                yield acl


def _may_deny(denied: int, allowed: int) -> bool:
    is_implied = denied in (v1.OPERATION_DESCRIBE, v1.OPERATION_DESCRIBE_CONFIGS)
    return is_implied or _ALL in (denied, allowed) or denied == allowed

"""Evaluates ACLs with Kafka's semantics. Pure.

Anything that no ACL allows is denied. A DENY wins over any ALLOW. The permission to read, write, delete or alter a
resource implies the permission to describe it.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple, Protocol

from penstock.node.guard.access.identity import ANONYMOUS_USER, PROXY_USER, CallerIdentity
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.ip_addresses import is_same_host
from penstock.raft.metadata.access import ANY, ANYONE, AccessControlImage, AclInfo
from penstock.v1 import access_service_pb2 as v1

_ANONYMOUS = f"User:{ANONYMOUS_USER}"
_ALL = int(v1.OPERATION_ALL)
_ON_RECORDS = frozenset({v1.OPERATION_READ, v1.OPERATION_WRITE})
_INCLUDED_IN: dict[int, frozenset[int]] = {
    v1.OPERATION_DESCRIBE: frozenset({v1.OPERATION_READ, v1.OPERATION_WRITE, v1.OPERATION_DELETE, v1.OPERATION_ALTER}),
    v1.OPERATION_DESCRIBE_CONFIGS: frozenset({v1.OPERATION_ALTER_CONFIGS}),
}


class RequiredPermission(NamedTuple):
    """An operation on a resource that a caller must be allowed to do."""

    operation: int
    """v1.Operation."""
    resource_type: int
    """v1.ResourceType."""
    name: str
    named_as: str = ""
    """How the request identifies the resource, if not by name. Only callers that may describe it learn the name."""

    @property
    def operation_name(self) -> str:
        """The operation's name, such as `READ`."""
        return v1.Operation.Name(self.operation).removeprefix("OPERATION_")  # type: ignore[arg-type]  # one of them

    @property
    def type_name(self) -> str:
        """The resource type's name, such as `TOPIC`."""
        return v1.ResourceType.Name(self.resource_type).removeprefix("RESOURCE_TYPE_")  # type: ignore[arg-type]

    def __str__(self) -> str:
        return f"{self.operation_name} {self.type_name.lower().replace('_', ' ')} {self.name!r}"


def principals_of(table: AccessControlImage, user: str) -> frozenset[str]:
    """Return the principals that stand for this user in ACLs: the user, its roles, and the wildcard."""
    user_info = table.users.get(user)
    roles = user_info.roles if user_info is not None else ()
    return frozenset((f"User:{user}", ANYONE, *(f"Role:{role}" for role in roles)))


def acls_for(acls: Iterable[AclInfo], principals: frozenset[str], host: str) -> tuple[AclInfo, ...]:
    """Return the ACLs that apply to a caller."""
    theirs = (acl for acl in acls if acl.principal in principals)
    return tuple(acl for acl in theirs if acl.host == ANY or is_same_host(acl.host, host))


def acls_of(table: AccessControlImage, caller: CallerIdentity) -> tuple[AclInfo, ...]:
    """Return the ACLs that apply to a caller.

    `User:*` denies to everybody, but allows only to those who have logged in. The user `proxy` stands for callers
    without a login. So their ACLs apply to it, unless it has rights of its own.
    """
    acls = acls_for(table.acls, principals_of(table, caller.user), caller.host)
    if not caller.is_anonymous:
        return acls
    acls = tuple(acl for acl in acls if acl.denies or acl.principal != ANYONE)
    if caller.user == PROXY_USER and all(acl.denies for acl in acls):
        acls += acls_for(table.acls, frozenset({_ANONYMOUS}), caller.host)
    return acls


def users_concerned(old: AccessControlImage, new: AccessControlImage) -> Callable[[str], bool]:
    """Return a test of whether a user's credentials or rights may differ between these tables."""
    changed = {acl.principal for acl in (() if old.acls is new.acls else old.acls ^ new.acls)}
    if _ANONYMOUS in changed:
        changed.add(f"User:{PROXY_USER}")

    def is_concerned(user: str) -> bool:
        return old.users.get(user) != new.users.get(user) or not changed.isdisjoint(principals_of(new, user))

    return is_concerned


def allows(acls: Collection[AclInfo], need: RequiredPermission) -> bool:
    """Return whether the ACLs that apply to the caller allow this."""
    deciding_acl = deciding(acls, need)
    return deciding_acl is not None and not deciding_acl.denies


def deciding(acls: Collection[AclInfo], need: RequiredPermission) -> AclInfo | None:
    """Return the deciding ACL: one that denies, or else the first that allows, or None if there is neither.

    A queue's default dead-letter topic has records of its origin, and a retry makes jobs of them. So to read or write
    it takes that right on the origin too. No ACL that Kafka could hold gives READ_USERS, not even one for ALL, unless
    it lets the caller add that ACL itself.
    """
    if need.operation == v1.OPERATION_READ_USERS:
        named = _deciding_by_name((acl for acl in acls if acl.denies or acl.operation != _ALL), need)
        return named or _deciding_by_name(acls, need._replace(operation=v1.OPERATION_ALTER))
    acl = _deciding_by_name(acls, need)
    is_content = need.resource_type == v1.RESOURCE_TYPE_TOPIC and need.operation in _ON_RECORDS
    if acl is not None and not acl.denies and is_content and (origin := origin_topic(need.name)):
        return deciding(acls, need._replace(name=origin))
    return acl


def _deciding_by_name(acls: Iterable[AclInfo], need: RequiredPermission) -> AclInfo | None:
    granting = {need.operation, _ALL} | _INCLUDED_IN.get(need.operation, frozenset())
    allowing = None
    for acl in acls:
        if acl.resource_type != need.resource_type or not acl.concerns(need.name):
            continue
        if acl.denies and acl.operation in (need.operation, _ALL):
            return acl
        if allowing is None and not acl.denies and acl.operation in granting:
            allowing = acl
    return allowing


class ResourceNameSet(Protocol):
    """A set of resource names that a request does not list one by one, such as those that match a pattern."""

    @property
    def beginning(self) -> str:
        """A prefix that all the names share."""
        ...

    def has(self, name: str) -> bool:
        """Whether the name is one of them."""
        ...


def allows_all(acls: Iterable[AclInfo], operation: int, resource_type: int, names: ResourceNameSet) -> bool:
    """Return whether this is allowed on all resources with these names, including future ones.

    It may wrongly return False if only other names with the same prefix are denied.
    """
    granting = {operation, _ALL} | _INCLUDED_IN.get(operation, frozenset())
    prefix, allowed = names.beginning, False
    for acl in acls:
        if acl.resource_type != resource_type:
            continue
        covers_all = prefix.startswith(acl.resource_name) if acl.prefixed else acl.resource_name == ANY
        if not acl.denies:
            allowed = allowed or (covers_all and acl.operation in granting)
        elif acl.operation in (operation, _ALL):
            overlaps = acl.resource_name.startswith(prefix) if acl.prefixed else names.has(acl.resource_name)
            if covers_all or overlaps:
                return False
    return allowed


def allows_some(acls: Iterable[AclInfo], operation: int, resource_type: int) -> bool:
    """Return whether the caller may do this on at least one possible resource of this type."""
    relevant = [acl for acl in acls if acl.resource_type == resource_type and acl.operation in (operation, _ALL)]
    denied = [acl for acl in relevant if acl.denies]
    return any(not acl.denies and not any(_covers(other, acl) for other in denied) for acl in relevant)


def _covers(wide: AclInfo, narrow: AclInfo) -> bool:
    """Whether `wide` applies to every resource to which `narrow` applies."""
    if wide.prefixed:
        return narrow.resource_name.startswith(wide.resource_name) and (narrow.prefixed or narrow.resource_name != ANY)
    return wide.resource_name == ANY or (not narrow.prefixed and wide.resource_name == narrow.resource_name)

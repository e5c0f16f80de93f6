"""Decides by ACLs, with Kafka's meaning. Pure.

What no ACL allows is denied. An ACL that denies wins over those that allow. To read, write, delete or alter something
includes to describe it.
"""

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from penstock.node.network.addresses import is_same_host
from penstock.raft.metadata.access import ANY, ANYONE, AccessControlImage, AclInfo
from penstock.v1 import access_service_pb2 as v1

_ALL = int(v1.OPERATION_ALL)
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
    """What the request has instead of the name. Who may not describe the resource does not get its name."""

    @property
    def operation_name(self) -> str:
        """As `READ`."""
        return v1.Operation.Name(self.operation).removeprefix("OPERATION_")  # type: ignore[arg-type]  # one of them

    @property
    def type_name(self) -> str:
        """As `TOPIC`."""
        return v1.ResourceType.Name(self.resource_type).removeprefix("RESOURCE_TYPE_")  # type: ignore[arg-type]

    def __str__(self) -> str:
        return f"{self.operation_name} {self.type_name.lower().replace('_', ' ')} {self.name!r}"


def principals_of(table: AccessControlImage, user: str) -> frozenset[str]:
    """Return what ACLs may call this user: itself, its roles, and everybody."""
    known = table.users.get(user)
    roles = known.roles if known is not None else ()
    return frozenset((f"User:{user}", ANYONE, *(f"Role:{role}" for role in roles)))


def acls_for(acls: Iterable[AclInfo], principals: frozenset[str], host: str) -> tuple[AclInfo, ...]:
    """Return the ACLs that concern a caller."""
    theirs = (acl for acl in acls if acl.principal in principals)
    return tuple(acl for acl in theirs if acl.host == ANY or is_same_host(acl.host, host))


def allows(acls: Iterable[AclInfo], need: RequiredPermission) -> bool:
    """Decide by the ACLs that concern the caller."""
    decides = deciding(acls, need)
    return decides is not None and not decides.denies


def deciding(acls: Iterable[AclInfo], need: RequiredPermission) -> AclInfo | None:
    """Return the ACL that decides: one that denies, or else the first that allows. None: nothing allows it."""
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
    """Some names that a request means without naming each, as those that match a pattern."""

    @property
    def beginning(self) -> str:
        """Text with which all of them begin."""
        ...

    def has(self, name: str) -> bool:
        """Whether the name is one of them."""
        ...


def allows_all(acls: Iterable[AclInfo], operation: int, resource_type: int, names: ResourceNameSet) -> bool:
    """Decide for all resources with these names, also those that do not exist yet. May say no where nothing is denied
    to the names themselves, but to others that begin alike."""
    granting = {operation, _ALL} | _INCLUDED_IN.get(operation, frozenset())
    start, allowed = names.beginning, False
    for acl in acls:
        if acl.resource_type != resource_type:
            continue
        is_wide = start.startswith(acl.resource_name) if acl.prefixed else acl.resource_name == ANY
        if not acl.denies:
            allowed = allowed or (is_wide and acl.operation in granting)
        elif acl.operation in (operation, _ALL):
            meets = acl.resource_name.startswith(start) if acl.prefixed else names.has(acl.resource_name)
            if is_wide or meets:
                return False
    return allowed


def allows_some(acls: Iterable[AclInfo], operation: int, resource_type: int) -> bool:
    """Decide whether there may be a resource of this type with which the caller may do this."""
    relevant = [acl for acl in acls if acl.resource_type == resource_type and acl.operation in (operation, _ALL)]
    denied = [acl for acl in relevant if acl.denies]
    return any(not acl.denies and not any(_covers(other, acl) for other in denied) for acl in relevant)


def _covers(wide: AclInfo, narrow: AclInfo) -> bool:
    """Whether `wide` is for all resources for which `narrow` is."""
    if wide.prefixed:
        return narrow.resource_name.startswith(wide.resource_name) and (narrow.prefixed or narrow.resource_name != ANY)
    return wide.resource_name == ANY or (not narrow.prefixed and wide.resource_name == narrow.resource_name)

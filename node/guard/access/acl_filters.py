"""Validates, filters and sorts the ACLs that clients send or ask for. Pure."""

from collections.abc import Iterable

from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, READ_USERS, SUBJECT
from penstock.node.guard.access.identity import ANONYMOUS_USER, PROXY_USER
from penstock.protocol.errors import PenstockError
from penstock.protocol.ip_addresses import address_of, is_same_host
from penstock.protocol.limits import MAX_USER_NAME
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import ANY, ANYONE, AclInfo
from penstock.v1 import access_service_pb2 as v1

MAX_HOST = 255
_PRINCIPALS = ("User:", "Role:")


def acl_of_message(message: v1.Acl) -> AclInfo:
    """Check an ACL. Raises INVALID_ARGUMENT."""
    acl = AclInfo(
        resource_type=message.resource_type,
        resource_name=message.resource_name,
        prefixed=message.prefixed,
        principal=message.principal,
        host=message.host or ANY,
        operation=message.operation,
        denies=message.denies,
    )
    problem = problem_of(acl) or problem_of_host(acl.host)
    if problem is not None:
        raise PenstockError(Reason.INVALID_ARGUMENT, problem)
    return acl


def problem_of(acl: AclInfo) -> str | None:
    """Return what is wrong with an ACL, or None."""
    if not acl.principal.startswith(_PRINCIPALS) or not len("User:") < len(acl.principal) <= MAX_USER_NAME:
        return f"principal {acl.principal!r} is not User:NAME or Role:NAME with at most {MAX_USER_NAME} characters"
    if acl.operation not in v1.Operation.values() or not acl.operation:
        return f"operation {acl.operation} is unknown"
    if acl.resource_type not in v1.ResourceType.values() or not acl.resource_type:
        return f"resource type {acl.resource_type} is unknown"
    if not 0 < len(acl.resource_name) <= MAX_USER_NAME:
        return f"a resource's name must have 1 to {MAX_USER_NAME} characters, not {len(acl.resource_name)}"
    if acl.resource_type == v1.RESOURCE_TYPE_CLUSTER and acl.resource_name != CLUSTER_NAME:
        return f"the only resource of type cluster is {CLUSTER_NAME!r}, not {acl.resource_name!r}"
    if len(acl.host) > MAX_HOST:
        return f"a host has at most {MAX_HOST} characters"
    return None


def check_addable(acl: AclInfo) -> None:
    """Refuse an ACL for READ_USERS that would have no effect, or show the hashes to all. Raises INVALID_ARGUMENT."""
    is_for_all = acl.principal in (ANYONE, f"User:{ANONYMOUS_USER}", f"User:{PROXY_USER}")
    if acl.operation == READ_USERS and (acl.denies or acl.resource_type != CLUSTER or is_for_all):
        text = "READ_USERS can only be allowed, on the cluster, to a user who logs in or to a role"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def is_known_to_kafka(acl: AclInfo) -> bool:
    """Return whether Kafka's protocol has an ACL's operation and type of resource."""
    return acl.resource_type != SUBJECT and acl.operation != READ_USERS


def problem_of_host(host: str) -> str | None:
    """Return why no client can have this host, or None."""
    if host == ANY or address_of(host) is not None:
        return None
    return f"the host {host!r} would match no client: write one IP address, without a port or mask, or * for all"


def matching(acls: Iterable[AclInfo], asked: v1.AclFilter) -> list[AclInfo]:
    """Return the ACLs that match a filter, sorted."""
    return sorted(acl for acl in acls if _fits(acl, asked))


def _fits(acl: AclInfo, acl_filter: v1.AclFilter) -> bool:
    if acl_filter.HasField("host") and not is_same_host(acl_filter.host, acl.host):
        return False
    for name in ("principal", "prefixed", "denies"):
        if acl_filter.HasField(name) and getattr(acl_filter, name) != getattr(acl, name):
            return False
    if acl_filter.operation not in (0, acl.operation) or acl_filter.resource_type not in (0, acl.resource_type):
        return False
    if not acl_filter.HasField("resource_name"):
        return True
    return (
        acl.concerns(acl_filter.resource_name)
        if acl_filter.affecting
        else acl.resource_name == acl_filter.resource_name
    )


def message_of_acl(acl: AclInfo) -> v1.Acl:
    """Return an ACL as the API shows it."""
    return v1.Acl(**acl._asdict())

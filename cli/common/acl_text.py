"""Parses and formats ACLs in the command line's notation: `topic:orders`, `topic:orders-*`, `alice`. Pure."""

import ipaddress
from typing import NamedTuple, cast

import typer

from penstock.client import AccessDeniedError, Acl, PenstockError
from penstock.client.admin.access import CLUSTER_NAME, OPERATIONS, RESOURCE_TYPES, Operation, ResourceType
from penstock.protocol.printable import command_line, shell_word

KINDS = ("User:", "Role:")
ANYTHING = "*"
NOBODY = "ANONYMOUS"
"""The user name of unauthenticated callers."""
LITERAL = " (literal)"
"""Follows a name in which * is a literal character. Kafka's tools make such ACLs, usually by mistake."""
_TYPES = ", ".join(f"{name.replace('_', '-')}:NAME" for name in RESOURCE_TYPES if name != "cluster")


class AclResourcePattern(NamedTuple):
    """The resources that an ACL is for: a type, and a name or a prefix."""

    type: ResourceType
    name: str
    prefixed: bool = False


def principal_of(text: str) -> str:
    """Read `alice`, `User:alice` or `Role:writers`."""
    return text if text.startswith(KINDS) else f"User:{text}"


def operation_of(text: str) -> Operation:
    """Read an operation in any spelling: alter-configs, alter_configs, AlterConfigs."""
    plain = text.lower().replace("-", "").replace("_", "")
    for name in OPERATIONS:
        if name.replace("_", "") == plain:
            return name
    known = ", ".join(name.replace("_", "-") for name in OPERATIONS)
    raise typer.BadParameter(f"{text!r} is not an operation; these are {known}")


def resource_of(text: str) -> AclResourcePattern:
    """Read TYPE:NAME, TYPE:BEGINNING*, TYPE:*, `TYPE:NAME* (literal)` or `cluster`.

    Queues share their names and ACLs with groups, so `queue:` is another spelling of `group:`.
    """
    if text == "cluster":
        return AclResourcePattern("cluster", CLUSTER_NAME)
    kind, _, name = text.partition(":")
    type_name = "group" if kind == "queue" else kind.replace("-", "_")
    if type_name not in RESOURCE_TYPES or type_name == "cluster" or not name:
        raise typer.BadParameter(f"{text!r} is not a resource: {_TYPES}, queue:NAME, or cluster")
    if name.endswith(f"*{LITERAL}"):
        return AclResourcePattern(cast("ResourceType", type_name), name.removesuffix(LITERAL))
    is_prefix = name != ANYTHING and name.endswith("*")
    return AclResourcePattern(cast("ResourceType", type_name), name.removesuffix("*") if is_prefix else name, is_prefix)


def resource_text(acl: Acl) -> str:
    """Format an ACL's resource in the form that `resource_of` parses."""
    if acl.resource_type == "cluster":
        return "cluster"
    mark = "*" if acl.prefixed else LITERAL if _looks_prefixed(acl) else ""
    return f"{acl.resource_type.replace('_', '-')}:{acl.resource_name}{mark}"


def warning_of(acl: Acl) -> str | None:
    """Return why an ACL can never apply, or None."""
    if acl.resource_type == "topic" and not acl.prefixed and acl.resource_name != ANYTHING and "*" in acl.resource_name:
        return f"no topic is named {acl.resource_name!r}: a * stands for other names only alone, or with a prefixed ACL"
    try:
        if acl.host != ANYTHING:
            ipaddress.ip_address(acl.host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return f"no client has the host {acl.host!r}: it is not an IP address"
    return None


def _looks_prefixed(acl: Acl) -> bool:
    return acl.resource_name != ANYTHING and acl.resource_name.endswith("*")


def acl_text(acl: Acl) -> str:
    """Return an ACL as a part of a sentence."""
    host = "" if acl.host == ANYTHING else f" from {acl.host}"
    verb = "denies" if acl.denies else "allows"
    return f"{verb} {acl.principal} to {acl.operation.replace('_', '-')} {resource_text(acl)}{host}"


def grant_command(user: str, operation: str, resource: str) -> str:
    """Return the command that allows this."""
    operation = "read" if operation == "read_users" else operation  # `--read cluster` gives both
    return command_line("penstock acl add", user, options=f"--{operation.replace('_', '-')} {shell_word(resource)}")


def hint(error: PenstockError) -> str | None:
    """Return the command that grants the missing permission, or None if the error has another cause."""
    details = error.metadata
    if not isinstance(error, AccessDeniedError) or details.get("user", NOBODY) == NOBODY:
        return None
    user, operation = details["user"], details["operation"].lower()
    acl = Acl(principal_of(user), operation, details["resource_type"].lower(), details["resource"])
    return grant_command(user, operation, resource_text(acl))

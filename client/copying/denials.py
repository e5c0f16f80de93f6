"""Finds the ACLs that a topic needs so that it denies all that the topic denies from which it is made. Pure."""

from collections.abc import Iterable
from dataclasses import replace

from penstock.client.admin.access import Acl


def concerns(acl: Acl, name: str) -> bool:
    """Return whether an ACL applies to the resource of its type that has this name."""
    return name.startswith(acl.resource_name) if acl.prefixed else acl.resource_name in {name, "*"}


def lacking_denials(of_source: Iterable[Acl], source: str, here: Iterable[Acl], copy: str) -> list[Acl]:
    """Return the denials that the topic `copy` lacks among the ACLs `here`. They name only that topic."""
    present = set(_denials(here, copy, copy))
    wanted = dict.fromkeys(_denials(of_source, source, copy))
    return [acl for acl in wanted if acl not in present and replace(acl, operation="all") not in present]


def _denials(acls: Iterable[Acl], topic: str, name: str) -> list[Acl]:
    """Return what the ACLs deny on a topic, as ACLs for the topic `name`."""
    denying = (acl for acl in acls if acl.denies and acl.resource_type == "topic" and concerns(acl, topic))
    return [replace(acl, resource_name=name, prefixed=False, copied_from=()) for acl in denying]

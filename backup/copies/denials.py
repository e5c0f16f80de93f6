"""Finds the ACLs that a topic needs so that it denies all that the topic denies from which it is made. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from penstock.client.admin.access import Acl, Operation
from penstock.protocol.dead_letter_rules import origin_topic

_ON_RECORDS: tuple[Operation, ...] = ("read", "write")


def concerns(acl: Acl, name: str) -> bool:
    """Return whether an ACL applies to the resource of its type that has this name."""
    return name.startswith(acl.resource_name) if acl.prefixed else acl.resource_name in {name, "*"}


def with_origins(topic: str) -> list[str]:
    """Return the topics whose ACLs decide on a topic's records: itself, and for dead letters their origin too."""
    return [topic, *with_origins(origin)] if (origin := origin_topic(topic)) else [topic]


def lacking_denials(of_source: Collection[Acl], here: Iterable[Acl], copies: Iterable[tuple[str, str]]) -> list[Acl]:
    """Return the denials that copies lack among the ACLs `here`. Each names only one topic.

    `copies` has the names of each source and of its copy.
    """
    known, lacking = list(here), list[Acl]()
    for source, copy in sorted(copies, key=lambda names: len(with_origins(names[1]))):  # origins before their letters
        present = set(_denials(known, copy, copy))
        wanted = dict.fromkeys(_denials(of_source, source, copy))
        new = [acl for acl in wanted if acl not in present and replace(acl, operation="all") not in present]
        known += new
        lacking += new
    return lacking


def with_inherited(acls: Iterable[Acl], names: Mapping[str, str]) -> list[Acl]:
    """Return the ACLs, and by name the denials of dead-letter topics whose copies have no origin to take them from.

    `names` maps each source to its copy.
    """
    found = list(acls)
    letters = [name for name, copy in names.items() if origin_topic(name) and not origin_topic(copy)]
    return found + [acl for name in letters for acl in _denials(found, name, name)]


def _denials(acls: Iterable[Acl], topic: str, name: str) -> Iterator[Acl]:
    """Yield what the ACLs deny on a topic, as ACLs for the topic `name`."""
    _, *origins = with_origins(topic)
    for acl in (acl for acl in acls if acl.denies and acl.resource_type == "topic"):
        if concerns(acl, topic):
            operations = [acl.operation]
        elif any(concerns(acl, origin) for origin in origins):
            operations = [one for one in _ON_RECORDS if acl.operation in {one, "all"}]
        else:
            continue
        for operation in operations:
            yield replace(acl, operation=operation, resource_name=name, prefixed=False, copied_from=())

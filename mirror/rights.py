"""Finds the rights that a user has at a mirror's source and lacks at its target, which is "here". Pure.

ACLs are judged as a node judges them, but for all resources at once. Patterns cover endless names, so *samples* stand
for them: each name that an ACL has, and for each prefix a name that only goes on from it. A set of samples is an
integer with a bit for each, so a user costs a few operations on integers, however many topics its patterns cover.
"""

import ipaddress
import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from penstock.backup.plans.acl_text import ANONYMOUS, ANYONE
from penstock.client.admin.access import CLUSTER_NAME, Acl, UserDescription
from penstock.mirror.topics import GroupSelection, TopicSelection

ANY = "*"
OTHER = "\0"
"""In a sample, it stands for characters that no ACL names."""
OPERATIONS = {
    "topic": ("read", "write", "create", "delete", "alter", "alter_configs", "describe", "describe_configs"),
    "group": ("read", "create", "delete", "alter", "alter_configs", "describe", "describe_configs"),
    "transactional_id": ("write", "describe"),
    "subject": ("read", "write", "delete", "alter_configs", "describe", "describe_configs"),
    "cluster": ("create", "alter", "alter_configs", "idempotent_write", "describe", "describe_configs"),
}
"""The operations that are compared, for each type of resource."""
REMEMBERED_PRINCIPALS = 256
_ALL = tuple(dict.fromkeys(operation for some in OPERATIONS.values() for operation in some))
_IMPLIED = dict.fromkeys(("read", "write", "delete", "alter"), "describe") | {"alter_configs": "describe_configs"}
_WILDCARD = re.compile(r"\*|\?|\[[^\]]+\]")
_LAST_CHARACTER = "\U0010ffff"


@dataclass(frozen=True, slots=True)
class SiteAccess:
    """The users and ACLs of a cluster with access control."""

    users: Mapping[str, UserDescription]
    acls: Sequence[Acl]
    requires_login: bool = True


@dataclass(frozen=True, slots=True)
class MirrorScope:
    """What a mirror copies, now and later."""

    names: Mapping[str, str]
    """The names here of the copied topics, by their names at the source."""
    topics: TopicSelection = field(default_factory=TopicSelection)
    groups: GroupSelection = field(default_factory=GroupSelection)
    taken: Collection[str] = ()
    """The names of all topics here. No later copy can get one of them."""
    origin: str = ""
    """The source, as `copied_from` names it."""
    follows_users: bool | None = None
    """Whether a mirror of the source has `--users`. None if no copy tells that yet."""


class Sample(NamedTuple):
    """A resource, with its names at both sites."""

    resource_type: str
    name: str
    name_here: str


class LackedRight(NamedTuple):
    """Something that a user may do at the source, and not here."""

    operation: str
    sample: Sample
    host: str
    denial: Acl | None
    """The ACL that denies it here, if one does."""


class RightsComparison:
    """The rights of both sites to what is mirrored."""

    def __init__(self, source: SiteAccess, here: SiteAccess, scope: MirrorScope) -> None:
        # A right can begin to lack only where the source allows something, or where this site denies something.
        deciding = [*(acl for acl in source.acls if not acl.denies), *(acl for acl in here.acls if acl.denies)]
        self._samples = sorted(set(_samples(deciding, scope)))
        self._source = _SiteRights(source, [(one.resource_type, one.name) for one in self._samples])
        self._here = _SiteRights(here, [(one.resource_type, one.name_here) for one in self._samples])
        self._topics, self._cluster = self._source.named("topic", ""), self._source.named("cluster", "")
        self._compared = dict.fromkeys(_ALL, 0)
        for resource_type, operations in OPERATIONS.items():
            for operation in operations:
                self._compared[operation] |= self._source.named(resource_type, "")

    def is_administrator(self, user: str) -> bool:
        """Return whether the user may change users and ACLs at the source."""
        return bool(self._source.granted(user, ANY)["alter"] & self._cluster)

    def is_administrator_here(self, user: str) -> bool:
        """Return whether the user may change users and ACLs here."""
        return bool(self._here.granted(user, ANY)["alter"] & self._cluster)

    def is_concerned(self, user: str) -> bool:
        """Return whether the user has rights at the source, unless all its topics are ones that are not mirrored."""
        has_topics = any(acl.resource_type == "topic" and not acl.denies for acl in self._source.acls_of(user))
        wanted = self._topics if has_topics else -1
        granted = (self._source.granted(user, host) for host in self._source.hosts_of(user))
        return any(rights[one] & self._compared[one] & wanted for rights in granted for one in _ALL)

    def lacked(self, user: str, *, has_joined: bool = True) -> LackedRight | None:
        """Return one right that the user would lack here, or None. If it is not admitted here, it has none."""
        for host in sorted(self._source.hosts_of(user) | self._here.hosts_of(user)):
            there = self._source.granted(user, host)
            here = self._here.granted(user, host) if has_joined else dict.fromkeys(_ALL, 0)
            for operation in _ALL:
                if lacking := there[operation] & self._compared[operation] & ~here[operation]:
                    index = lacking.bit_length() - 1
                    denial = self._here.denial(user, host, operation, index)
                    return LackedRight(operation, self._samples[index], host, denial)
        return None

    def gained(self, user: str) -> tuple[str, Sample] | None:
        """Return an operation and a mirrored topic for which the user has the right only here, or None."""
        for host in sorted(self._source.hosts_of(user) | self._here.hosts_of(user)):
            there, here = self._source.granted(user, host), self._here.granted(user, host)
            for operation in OPERATIONS["topic"]:
                if gained := here[operation] & self._topics & ~there[operation]:
                    return operation, self._samples[gained.bit_length() - 1]
        return None


class _SiteRights:
    """The samples that the ACLs of one site allow. `names` has the type and the name there of each sample."""

    def __init__(self, site: SiteAccess, names: Sequence[tuple[str, str]]) -> None:
        self._users = site.users
        self._bits = sorted(range(len(names)), key=names.__getitem__)
        self._names = [names[bit] for bit in self._bits]
        self._breaks = [at for at in range(1, len(names)) if self._bits[at] != self._bits[at - 1] + 1]
        """The places in `_names` at which the bits do not go on in order, because of renamed topics."""
        self._acls: dict[str, dict[str, list[Acl]]] = {}
        """By principal and host."""
        for acl in site.acls:
            self._acls.setdefault(acl.principal, {}).setdefault(_address(acl.host), []).append(acl)
        self._of_principal = lru_cache(REMEMBERED_PRINCIPALS)(self._allowed_and_denied)

    def named(self, resource_type: str, name: str, *, prefixed: bool = True) -> int:
        """Return the samples with this name or prefix."""
        start = bisect_left(self._names, (resource_type, name))
        end = bisect_right(self._names, (resource_type, name + _LAST_CHARACTER * prefixed))
        samples = 0
        for stop in (*self._breaks[bisect_right(self._breaks, start) : bisect_left(self._breaks, end)], end):
            if start < stop:
                samples |= ((1 << (stop - start)) - 1) << self._bits[start]
            start = stop
        return samples

    def hosts_of(self, user: str) -> set[str]:
        """Return the addresses that the user's ACLs name, and ANY for all others."""
        return {ANY, *(host for principal in self._principals(user) for host in self._acls[principal])}

    def acls_of(self, user: str) -> Iterator[Acl]:
        """Yield the user's ACLs for all addresses."""
        return (acl for principal in self._principals(user) for acls in self._acls[principal].values() for acl in acls)

    def granted(self, user: str, host: str) -> dict[str, int]:
        """Return for each operation the samples to which the user may do it from this address."""
        if (found := self._users.get(user)) and (found.administrator or found.configured_administrator):
            return dict.fromkeys(_ALL, -1)
        allowed, denied = dict.fromkeys(_ALL, 0), dict.fromkeys(_ALL, 0)
        for key in self._keys(user, host):
            allows, denies = self._of_principal(*key)
            needs_login = key[0] == ANYONE and f"User:{user}" == ANONYMOUS
            for total, part in ((allowed, {} if needs_login else allows), (denied, denies)):
                for operation, samples in part.items():
                    total[operation] |= samples
        return {one: allowed[one] & ~denied[one] if denied[one] else allowed[one] for one in _ALL}

    def denial(self, user: str, host: str, operation: str, index: int) -> Acl | None:
        """Return an ACL that denies the user an operation on the sample with this index."""
        for principal, address in self._keys(user, host):
            if self._of_principal(principal, address)[1].get(operation, 0) >> index & 1:
                denials = (acl for acl in self._acls[principal][address] if acl.denies)
                return next(acl for acl in denials if operation in _operations(acl) and self._covered(acl) >> index & 1)
        return None

    def _principals(self, user: str) -> list[str]:
        roles = self._users[user].roles if user in self._users else ()
        return [one for one in (f"User:{user}", ANYONE, *(f"Role:{role}" for role in roles)) if one in self._acls]

    def _keys(self, user: str, host: str) -> list[tuple[str, str]]:
        hosts = dict.fromkeys((ANY, host))
        return [
            (principal, one) for principal in self._principals(user) for one in hosts if one in self._acls[principal]
        ]

    def _allowed_and_denied(self, principal: str, host: str) -> tuple[dict[str, int], dict[str, int]]:
        allowed: dict[str, int] = {}
        denied: dict[str, int] = {}
        for acl in self._acls[principal][host]:
            samples, total = self._covered(acl), denied if acl.denies else allowed
            for operation in _operations(acl):
                total[operation] = total.get(operation, 0) | samples
        return allowed, denied

    def _covered(self, acl: Acl) -> int:
        if acl.resource_name == ANY and not acl.prefixed:
            return self.named(acl.resource_type, "")
        return self.named(acl.resource_type, acl.resource_name, prefixed=acl.prefixed)


def _operations(acl: Acl) -> Sequence[str]:
    """Return the compared operations that an ACL allows or denies. A denial implies no other."""
    if acl.operation == "all":
        return _ALL
    implied = None if acl.denies else _IMPLIED.get(acl.operation)
    return [one for one in (acl.operation, implied) if one in _ALL]


def _address(host: str) -> str:
    """Return the one spelling of an address."""
    try:
        address = None if host == ANY else ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return host
    return str(getattr(address, "ipv4_mapped", None) or address or ANY)


def _samples(acls: Sequence[Acl], scope: MirrorScope) -> Iterator[Sample]:
    yield Sample("cluster", CLUSTER_NAME, CLUSTER_NAME)
    yield from (Sample("topic", *names) for names in scope.names.items())
    for name in _chosen_names(acls, "topic", scope.topics.patterns, scope.topics.wants):
        if name not in scope.names and (name_here := scope.topics.name_here(name)) not in scope.taken:
            yield Sample("topic", name, name_here)
    for name in _chosen_names(acls, "group", scope.groups.patterns, scope.groups.wants):
        yield Sample("group", name, name)
    for resource_type in ("transactional_id", "subject"):
        yield from (Sample(resource_type, name, name) for name in _chosen_names(acls, resource_type, (), bool))


def _chosen_names(
    acls: Iterable[Acl], resource_type: str, patterns: Sequence[str], is_wanted: Callable[[str], bool]
) -> Iterator[str]:
    """Yield names that the ACLs tell apart, among those that the operator's shell patterns choose."""
    examples = [_WILDCARD.sub(lambda found: found[0][1:2] or OTHER, pattern) for pattern in patterns]
    endings = {OTHER, *(one[one.index(OTHER) :] for one in examples if OTHER in one)}
    names = {OTHER, *examples}
    for acl in acls:
        if acl.resource_type == resource_type and acl.prefixed:
            names.update(acl.resource_name + ending for ending in endings)
        elif acl.resource_type == resource_type and acl.resource_name != ANY:
            names.add(acl.resource_name)
    return filter(is_wanted, names)

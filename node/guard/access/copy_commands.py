"""Turns the plan of a copy of users and ACLs into commands. Pure.

A small plan is one command, and so atomic. A large one is in an order in which nobody has more rights after any command
than before the first or after the last: credentials and allowing ACLs go, denials come, users and their roles change,
denials go, and then allowing ACLs and credentials come.
"""

from collections.abc import Iterator

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.guard.access.copy_plan import AccessPlan, SourceAccess
from penstock.raft.metadata.access import AccessControlImage, AclInfo, UserInfo, acl_record, password_item
from penstock.raft.metadata.access_copies import (
    ACL,
    CREDENTIALS,
    ROLE,
    TOKEN,
    USER,
    AccessItem,
    SourceProgress,
    item_record,
)

COMMAND_BYTES = 256 * 1024
"""A command ends once it has this size. One step adds less than 600 KiB, so that Raft takes it."""


def copy_commands(
    table: AccessControlImage, source: SourceAccess, plan: AccessPlan, command_bytes: int = COMMAND_BYTES
) -> list[pb.CopyAccess]:
    """Return the commands, each of which is refused unless it directly follows `table` and those before it.

    There are none if the plan is empty and the source has not changed.
    """
    commands, size = [pb.CopyAccess()], 0
    for step in _steps(table, source, plan):
        if size >= command_bytes:
            commands.append(pb.CopyAccess())
            size = 0
        commands[-1].MergeFrom(step)
        size += step.ByteSize()
    if not size and table.copies.sources.get(source.origin, SourceProgress()).completed >= source.version:
        return []
    for number, command in enumerate(commands):
        command.origin, command.version = source.origin, source.version
        command.revision = table.copies.revision + number
    commands[-1].completes = True
    return commands


def _steps(table: AccessControlImage, source: SourceAccess, plan: AccessPlan) -> Iterator[pb.CopyAccess]:
    for name, items in _by_user(plan.removed, CREDENTIALS).items():
        yield _user_step(_without(table.users[name], items), set())
    for acl in _acls(plan.removed, denies=False):
        yield pb.CopyAccess(acls=pb.AlterAcls(remove=[acl_record(acl)]))
    yield from map(_added_acl, _acls(plan.added, denies=True))
    for name, items in _by_user(plan.removed | plan.added, frozenset({USER, ROLE})).items():
        yield _roles_step(table.users.get(name) or UserInfo(name), items & plan.added, items & plan.removed)
    for acl in _acls(plan.removed, denies=True):
        yield pb.CopyAccess(acls=pb.AlterAcls(remove=[acl_record(acl)]))
    yield from map(_added_acl, _acls(plan.added, denies=False))
    for name, items in _by_user(plan.added, CREDENTIALS).items():
        yield _user_step(_with(source.table.users[name], items), items)
    yield from (pb.CopyAccess(claimed=[item_record(item)]) for item in sorted(plan.claimed))
    yield from (pb.CopyAccess(released=[item_record(item)]) for item in sorted(plan.released))


def _by_user(items: set[AccessItem], kinds: frozenset[int]) -> dict[str, set[AccessItem]]:
    by_user: dict[str, set[AccessItem]] = {}
    for item in items:
        if item.kind in kinds:
            by_user.setdefault(item.user, set()).add(item)
    return dict(sorted(by_user.items()))


def _acls(items: set[AccessItem], *, denies: bool) -> list[AclInfo]:
    acls = (AclInfo(*item.acl) for item in items if item.kind == ACL)
    return sorted(acl for acl in acls if acl.denies == denies)


def _added_acl(acl: AclInfo) -> pb.CopyAccess:
    record = acl_record(acl)
    return pb.CopyAccess(acls=pb.AlterAcls(add=[record]), claimed=[pb.AccessItem(kind=ACL, acl=record)])


def _user_step(change: pb.UserChange, claimed: set[AccessItem]) -> pb.CopyAccess:
    return pb.CopyAccess(users=pb.AlterUsers(changes=[change]), claimed=map(item_record, sorted(claimed)))


def _roles_step(user: UserInfo, added: set[AccessItem], removed: set[AccessItem]) -> pb.CopyAccess:
    """Create or delete a user, or change its roles."""
    if AccessItem(USER, user.name) in removed:
        return _user_step(pb.UserChange(name=user.name, delete=True), set())
    roles = set(user.roles) - {item.name for item in removed} | {item.name for item in added if item.kind == ROLE}
    return _user_step(pb.UserChange(name=user.name, roles=pb.RoleNames(names=sorted(roles))), added)


def _without(user: UserInfo, items: set[AccessItem]) -> pb.UserChange:
    return pb.UserChange(
        name=user.name,
        removed_tokens=sorted(item.name for item in items if item.kind == TOKEN),
        removed_scram=[key for key, one in sorted(user.scram.items()) if password_item(user.name, one) in items],
    )


def _with(user: UserInfo, items: set[AccessItem]) -> pb.UserChange:
    passwords = [one for _, one in sorted(user.scram.items()) if password_item(user.name, one) in items]
    return pb.UserChange(
        name=user.name,
        put_tokens=[pb.TokenRecord(**user.tokens[item.name]._asdict()) for item in sorted(items) if item.kind == TOKEN],
        put_scram=[pb.ScramRecord(**one._asdict()) for one in passwords],
    )

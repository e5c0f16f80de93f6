"""The part of the metadata state machine that applies committed changes of users, ACLs and quotas. Pure.

A command states the resulting values, so it is idempotent. It is applied completely or not at all. The submitter checks
the names of quotas; any name is accepted here, so that a later version can have more of them.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.limits import (
    MAX_ACLS,
    MAX_QUOTA_KEYS,
    MAX_QUOTAS,
    MAX_USER_NAME,
    MAX_USER_ROLES,
    MAX_USER_TOKENS,
    MAX_USERS,
)
from penstock.raft.metadata.access import AccessControlImage, UserInfo, acl_of, scram_of, token_of
from penstock.raft.metadata.apply_access_copies import after_copy, after_local_change
from penstock.raft.metadata.command import CommandRefused, malformed, over_limit, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.quotas import Limits, QuotaEntity, entity_of

_HASH_BYTES = 32
MAX_SOURCES = 1_000
"""The most clusters from which users were ever copied. A source that is rebuilt counts again."""


def alter_users(draft: MetadataImageBuilder, command: pb.AlterUsers, index: int) -> pb.MetadataResult:
    """Create, change and delete users."""
    table = draft.access
    if command.founding and (table.users or table.acls):
        raise stale("the cluster has users or ACLs already, so it needs no founding administrator")
    after = _with_users(table, command)
    if len(after.users) > max(MAX_USERS, len(table.users)):
        text = f"the cluster would have {len(after.users)} users, the limit is {MAX_USERS}"
        raise over_limit(CountLimit.USERS, text)
    draft.access = after_local_change(table, after, {change.name for change in command.changes}, index)
    return pb.MetadataResult()


def _with_users(table: AccessControlImage, command: pb.AlterUsers) -> AccessControlImage:
    users = dict(table.users)
    for change in command.changes:
        if not 0 < len(change.name) <= MAX_USER_NAME:
            raise malformed(f"a user name must have 1 to {MAX_USER_NAME} characters, not {len(change.name)}")
        if change.delete:
            users.pop(change.name, None)
        else:
            users[change.name] = _changed(users.get(change.name) or UserInfo(change.name), change)
    return table if users == table.users else replace(table, users=users, token_users=_token_users(users))


def _changed(user: UserInfo, change: pb.UserChange) -> UserInfo:
    if any(not token.token_id or len(token.hash) != _HASH_BYTES for token in change.put_tokens):
        raise malformed(f"a token has no id, or a hash that does not have {_HASH_BYTES} bytes")
    scram = {
        mechanism: credential for mechanism, credential in user.scram.items() if mechanism not in change.removed_scram
    }
    scram |= {record.mechanism: scram_of(record) for record in change.put_scram}
    tokens = {token_id: token for token_id, token in user.tokens.items() if token_id not in change.removed_tokens}
    tokens |= {record.token_id: token_of(record) for record in change.put_tokens}
    if len(tokens) > max(MAX_USER_TOKENS, len(user.tokens)):
        text = f"user {user.name!r} would have {len(tokens)} tokens, the limit is {MAX_USER_TOKENS}"
        raise over_limit(CountLimit.USER_TOKENS, text)
    return replace(
        user,
        administrator=change.administrator if change.HasField("administrator") else user.administrator,
        roles=_roles(change.roles.names) if change.HasField("roles") else user.roles,
        scram=scram,
        tokens=tokens,
    )


def _roles(names: Sequence[str]) -> tuple[str, ...]:
    if len(names) > MAX_USER_ROLES or any(not 0 < len(name) <= MAX_USER_NAME for name in names):
        raise malformed(f"a user has at most {MAX_USER_ROLES} roles, each with 1 to {MAX_USER_NAME} characters")
    return tuple(sorted(set(names)))


def _token_users(users: dict[str, UserInfo]) -> dict[str, str]:
    return {token_id: user.name for user in users.values() for token_id in user.tokens}


def alter_acls(draft: MetadataImageBuilder, command: pb.AlterAcls, index: int) -> pb.MetadataResult:
    """Add ACLs and remove others."""
    table = draft.access
    after = _with_acls(table, command)
    if len(after.acls) > max(MAX_ACLS, len(table.acls)):
        raise over_limit(CountLimit.ACLS, f"the cluster would have {len(after.acls)} ACLs, the limit is {MAX_ACLS}")
    draft.access = after_local_change(table, after, (), index)
    return pb.MetadataResult()


def _with_acls(table: AccessControlImage, command: pb.AlterAcls) -> AccessControlImage:
    added = [acl_of(record) for record in command.add]
    for acl in added:
        if not (acl.principal and acl.host and acl.operation and acl.resource_type and acl.resource_name):
            raise malformed("an ACL lacks its principal, host, operation or resource")
    acls = table.acls.difference(acl_of(record) for record in command.remove).union(added)
    return table if acls == table.acls else replace(table, acls=acls)


def copy_access(draft: MetadataImageBuilder, command: pb.CopyAccess, index: int) -> pb.MetadataResult:
    """Apply a step of a mirror's copy.

    Its plan keeps the limits of users and ACLs. A step may exceed them, since new denials come before old ones go.
    """
    table = draft.access
    if not 0 < len(command.origin) <= MAX_USER_NAME:
        raise malformed(f"an origin has 1 to {MAX_USER_NAME} characters")
    if command.revision != table.copies.revision:
        raise stale("users or ACLs have changed since the copy was planned")
    if command.origin not in table.copies.sources and len(table.copies.sources) >= MAX_SOURCES:
        raise CommandRefused(pb.REFUSAL_LIMIT, f"users were copied from {MAX_SOURCES} clusters, which is the limit")
    draft.access = after_copy(table, _with_acls(_with_users(table, command.users), command.acls), command, index)
    return pb.MetadataResult()


def alter_quotas(draft: MetadataImageBuilder, command: pb.AlterQuotas, index: int) -> pb.MetadataResult:
    """Set and remove quotas."""
    del index
    quotas = dict(draft.quotas)
    for change in command.changes:
        entity = entity_of(change.entity)
        limits = _changed_quotas(quotas.get(entity, {}), change)
        _check_quota_change(entity, limits)
        if limits:
            quotas[entity] = limits
        else:
            quotas.pop(entity, None)
    if len(quotas) > max(MAX_QUOTAS, len(draft.quotas)):
        text = f"{len(quotas)} users, clients and addresses would have limits, at most {MAX_QUOTAS} can"
        raise over_limit(CountLimit.QUOTAS, text)
    if quotas != draft.quotas:
        draft.quotas = quotas
    return pb.MetadataResult()


def _changed_quotas(limits: Limits, change: pb.QuotaChange) -> Limits:
    kept = {key: value for key, value in limits.items() if key not in change.removed}
    return kept | {one.key: one.value for one in change.put}


def _check_quota_change(entity: QuotaEntity, limits: Limits) -> None:
    names = [name for name in entity if name is not None]
    if not names or max(map(len, names)) > MAX_USER_NAME:
        raise malformed(f"limits are for a user, a client or an address, with at most {MAX_USER_NAME} characters")
    if len(limits) > MAX_QUOTA_KEYS or any(not 0 < len(key) <= MAX_USER_NAME for key in limits):
        raise malformed(f"there are at most {MAX_QUOTA_KEYS} limits with names")
    if not all(math.isfinite(value) and value > 0 for value in limits.values()):
        raise malformed("a limit must be a number above 0")

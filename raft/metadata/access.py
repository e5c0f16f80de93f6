"""Users and ACLs in the metadata image, and their stored form. Pure.

The values are frozen, so any thread may read them. Equal tables have equal bytes. `node.guard.access` enforces them.
Only hashes are stored, but they allow offline guessing of passwords.
"""

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.varints import varint
from penstock.raft.metadata.access_copies import (
    ACL,
    NO_COPIES,
    PASSWORD,
    ROLE,
    TOKEN,
    USER,
    AccessCopies,
    AccessItem,
    copies_of,
    copies_record,
)

ANYONE = "User:*"
"""The principal of ACLs that apply to everybody."""
ANY = "*"
"""The wildcard for the host or the resource name of an ACL."""


class ScramCredential(NamedTuple):
    """A SCRAM verifier, which proves a user's password without containing it (RFC 5802)."""

    mechanism: int
    """v1.ScramMechanism."""
    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes


class TokenInfo(NamedTuple):
    """A token of a user. Its secret is not stored."""

    token_id: str
    hash: bytes
    """The SHA-256 of the secret. The secret is random, and as long as the hash."""
    created_ms: int
    expires_ms: int = 0
    """When the token expires, or 0 for never."""
    description: str = ""


@dataclass(frozen=True, slots=True)
class UserInfo:
    """A user that the cluster knows. Users who authenticate with a certificate need no such entry."""

    name: str
    administrator: bool = False
    """Whether the user may do everything, whatever the ACLs say."""
    roles: tuple[str, ...] = ()
    """The user's roles, sorted."""
    scram: Mapping[int, ScramCredential] = field(default_factory=dict)
    """The SCRAM credentials by mechanism."""
    tokens: Mapping[str, TokenInfo] = field(default_factory=dict)
    """The tokens by token_id."""


class AclInfo(NamedTuple):
    """A rule that allows or denies a principal an operation on a resource. ACLs sort in the order of the fields."""

    resource_type: int
    """v1.ResourceType."""
    resource_name: str
    prefixed: bool
    """Whether the ACL applies to all resources whose names begin with `resource_name`."""
    principal: str
    """The principal, such as `User:alice`, `Role:writers` or `User:*`."""
    host: str
    """The client's address, or `*`."""
    operation: int
    """v1.Operation."""
    denies: bool

    def concerns(self, name: str) -> bool:
        """Return whether the ACL's name or prefix matches this resource name."""
        if self.prefixed:
            return name.startswith(self.resource_name)
        return self.resource_name in (name, ANY)

    def is_grant_to(self, user: str) -> bool:
        """Return whether the ACL allows something to this one user, and so ends with it."""
        return not self.denies and self.principal == f"User:{user}" != ANYONE


@dataclass(frozen=True, slots=True)
class AccessControlImage:
    """All users and ACLs of the cluster."""

    users: Mapping[str, UserInfo] = field(default_factory=dict)
    """The users by name."""
    acls: frozenset[AclInfo] = frozenset()
    token_users: Mapping[str, str] = field(default_factory=dict)
    """The user of each token_id. It is derived from the users, and not stored."""
    copies: AccessCopies = NO_COPIES


NO_ACCESS_TABLE = AccessControlImage()
"""The table before the first user or ACL."""


def acl_item(acl: AclInfo) -> AccessItem:
    """Return the item that stands for an ACL."""
    return AccessItem(ACL, acl=acl)


def password_item(user: str, credential: ScramCredential) -> AccessItem:
    """Return the item that stands for a password. A new password is another item."""
    digest = hashlib.sha256(credential.salt + credential.stored_key).hexdigest()
    return AccessItem(PASSWORD, user, f"{credential.mechanism}:{digest[:16]}")


def items_of(user: UserInfo) -> Iterator[AccessItem]:
    """Yield the items that stand for a user, its tokens, its passwords and its roles."""
    yield AccessItem(USER, user.name)
    yield from (AccessItem(TOKEN, user.name, token_id) for token_id in user.tokens)
    yield from (password_item(user.name, one) for one in user.scram.values())
    yield from (AccessItem(ROLE, user.name, role) for role in user.roles)


def scram_of(record: pb.ScramRecord) -> ScramCredential:
    """Read the stored form of a SCRAM credential."""
    return ScramCredential(record.mechanism, record.salt, record.iterations, record.stored_key, record.server_key)


def token_of(record: pb.TokenRecord) -> TokenInfo:
    """Read the stored form of a token."""
    return TokenInfo(record.token_id, record.hash, record.created_ms, record.expires_ms, record.description)


def acl_of(record: pb.AclRecord) -> AclInfo:
    """Read the stored form of an ACL."""
    return AclInfo(
        resource_type=record.resource_type,
        resource_name=record.resource_name,
        prefixed=record.prefixed,
        principal=record.principal,
        host=record.host,
        operation=record.operation,
        denies=record.denies,
    )


def acl_record(acl: AclInfo) -> pb.AclRecord:
    """Return the stored form of an ACL."""
    return pb.AclRecord(**acl._asdict())


def table_of(record: pb.AccessRecord) -> AccessControlImage:
    """Read the stored form of all users and ACLs."""
    users = {user.name: _user_of(user) for user in record.users}
    return AccessControlImage(
        users=users,
        acls=frozenset(acl_of(acl) for acl in record.acls),
        token_users={token_id: user.name for user in users.values() for token_id in user.tokens},
        copies=copies_of(record.copies),
    )


def access_record(table: AccessControlImage) -> pb.AccessRecord:
    """Return the stored form of all users and ACLs."""
    return pb.AccessRecord(
        users=[_user_record(table.users[name]) for name in sorted(table.users)],
        acls=[acl_record(acl) for acl in sorted(table.acls)],
        copies=copies_record(table.copies) if table.copies.sources else None,
    )


def _user_of(record: pb.UserRecord) -> UserInfo:
    return UserInfo(
        name=record.name,
        administrator=record.administrator,
        roles=tuple(record.roles),
        scram={scram.mechanism: scram_of(scram) for scram in record.scram},
        tokens={token.token_id: token_of(token) for token in record.tokens},
    )


def _user_record(user: UserInfo) -> pb.UserRecord:
    return pb.UserRecord(
        name=user.name,
        administrator=user.administrator,
        roles=user.roles,
        scram=[pb.ScramRecord(**user.scram[mechanism]._asdict()) for mechanism in sorted(user.scram)],
        tokens=[pb.TokenRecord(**user.tokens[token_id]._asdict()) for token_id in sorted(user.tokens)],
    )


class AccessSnapshotEncoder:
    """An encoder of the users and ACLs of successive images for MetadataSnapshot.

    A table that did not change is not encoded again, because consensus stops while a snapshot is made.
    """

    def __init__(self) -> None:
        self._known: tuple[AccessControlImage, bytes] = (NO_ACCESS_TABLE, b"")

    def encode(self, table: AccessControlImage) -> bytes:
        """Return the serialized field `access` of MetadataSnapshot. It is empty if there are no users and no ACLs."""
        if table is not self._known[0]:
            self._known = table, self._encoded(table)
        return self._known[1]

    @staticmethod
    def _encoded(table: AccessControlImage) -> bytes:
        if not table.users and not table.acls and not table.copies.sources:
            return b""
        content = access_record(table).SerializeToString(deterministic=True)
        return _TAG + varint(len(content)) + content


_TAG = varint(pb.MetadataSnapshot.ACCESS_FIELD_NUMBER << 3 | 2)  # protobuf's wire type 2: length-delimited

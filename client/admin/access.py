"""The part of `Admin` for users, tokens and ACLs: its types, and its requests, which any broker can answer."""

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass, field
from typing import Literal

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.checks import invalid, one_of
from penstock.protocol.scram import ITERATIONS, proof_of
from penstock.v1 import access_service_pb2 as pb

# ---- Users and ACLs, as the admin client takes and returns them. Immutable.

type Operation = Literal[
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster_action",
    "describe_configs",
    "alter_configs",
    "idempotent_write",
    "read_users",
]
"""An operation on a resource. docs/security.md says which call needs which."""
type ResourceType = Literal["topic", "group", "transactional_id", "subject", "cluster"]
type PasswordMechanism = Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]
"""How a Kafka client proves that it knows a password."""

CLUSTER_NAME = "kafka-cluster"
"""The name of the one resource of type cluster."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity under which the cluster knows the caller."""

    user: str
    """`ANONYMOUS` if the caller is not authenticated."""
    roles: tuple[str, ...]
    administrator: bool
    """The user may do everything."""
    method: Literal["certificate", "token", "password"] | str | None
    """How the caller was authenticated, or None if it was not."""
    host: str
    """The caller's address, as the node sees it."""
    access_control: bool
    """If False, everybody may do everything at the node that answered."""
    require_login: bool = False
    """If True, the node that answered refuses callers without a login, whatever the ACLs allow."""


@dataclass(frozen=True, slots=True)
class TokenDescription:
    """A token, without its secret."""

    token_id: str
    description: str
    created_ms: int
    expires_ms: int | None
    """None means that the token is valid until it is revoked."""
    copied_from: tuple[str, ...] = field(default=(), repr=False, compare=False)
    """See `UserDescription.copied_from`."""


@dataclass(frozen=True, slots=True)
class CreatedToken:
    """A new token."""

    token: str = field(repr=False)
    """The secret with which a program authenticates as this user. It cannot be read again later."""
    user: str
    details: TokenDescription


@dataclass(frozen=True, slots=True)
class UserDescription:
    """A user."""

    name: str
    administrator: bool
    """The user may do everything."""
    roles: tuple[str, ...]
    """ACLs can name them, as `Role:writers`."""
    passwords: tuple[PasswordMechanism | str, ...]
    """The mechanisms for which the user has a password."""
    tokens: tuple[TokenDescription, ...]
    configured_administrator: bool = False
    """The user is in `security.administrators` of the node that answered, so it may do everything there in any case."""
    copied_from: tuple[str, ...] = field(default=(), repr=False, compare=False)
    """The clusters whose mirrors keep it in step, each as `ID/UUID`. It is empty for what was made here."""
    copied_roles: tuple[str, ...] = field(default=(), repr=False, compare=False)
    has_copied_password: bool = field(default=False, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Acl:
    """A rule that allows or denies an operation. What no ACL allows is denied, and a denial takes precedence."""

    principal: str
    """`User:alice`, `Role:writers` for all users with this role, or `User:*` for all who have logged in."""
    operation: Operation | str
    resource_type: ResourceType | str
    resource_name: str
    """`*` means all resources of this type. The cluster's name is `kafka-cluster`."""
    _: KW_ONLY
    prefixed: bool = False
    """The ACL applies to all resources whose names begin with `resource_name`."""
    denies: bool = False
    host: str = "*"
    """The client's address, or `*` for any."""
    copied_from: tuple[str, ...] = field(default=(), repr=False, compare=False)
    """Only `list_acls` sets it: see `UserDescription.copied_from`."""


@dataclass(frozen=True, slots=True)
class AccessCheck:
    """Whether a user may do something, and why."""

    allowed: bool
    administrator: bool
    """The user may do everything."""
    decided_by: Acl | None
    """The ACL that decided. None if the user is an administrator, or no ACL allows the operation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AclFilter:
    """A filter that matches the ACLs with all of these values. A field that is None matches any value."""

    principal: str | None = None
    operation: Operation | None = None
    resource_type: ResourceType | None = None
    resource_name: str | None = None
    prefixed: bool | None = None
    denies: bool | None = None
    host: str | None = None
    affecting: bool = False
    """Also match the ACLs that apply to `resource_name` through a prefix or `*`."""


# ---- Converts users and ACLs to the API's messages and back. Pure, but hashing a password takes some time.

MAX_PASSWORD = 1_000
"""The maximum length of a password in characters. Nodes refuse longer ones."""

OPERATIONS: dict[Operation, pb.Operation.ValueType] = {
    "all": pb.OPERATION_ALL,
    "read": pb.OPERATION_READ,
    "write": pb.OPERATION_WRITE,
    "create": pb.OPERATION_CREATE,
    "delete": pb.OPERATION_DELETE,
    "alter": pb.OPERATION_ALTER,
    "describe": pb.OPERATION_DESCRIBE,
    "cluster_action": pb.OPERATION_CLUSTER_ACTION,
    "describe_configs": pb.OPERATION_DESCRIBE_CONFIGS,
    "alter_configs": pb.OPERATION_ALTER_CONFIGS,
    "idempotent_write": pb.OPERATION_IDEMPOTENT_WRITE,
    "read_users": pb.OPERATION_READ_USERS,
}
RESOURCE_TYPES: dict[ResourceType, pb.ResourceType.ValueType] = {
    "topic": pb.RESOURCE_TYPE_TOPIC,
    "group": pb.RESOURCE_TYPE_GROUP,
    "transactional_id": pb.RESOURCE_TYPE_TRANSACTIONAL_ID,
    "subject": pb.RESOURCE_TYPE_SUBJECT,
    "cluster": pb.RESOURCE_TYPE_CLUSTER,
}
MECHANISMS: dict[PasswordMechanism, pb.ScramMechanism.ValueType] = {
    "SCRAM-SHA-256": pb.SCRAM_MECHANISM_SHA_256,
    "SCRAM-SHA-512": pb.SCRAM_MECHANISM_SHA_512,
}
_OPERATION_NAMES: dict[int, Operation] = {int(number): name for name, number in OPERATIONS.items()}
_TYPE_NAMES: dict[int, ResourceType] = {int(number): name for name, number in RESOURCE_TYPES.items()}
_MECHANISM_NAMES: dict[int, PasswordMechanism] = {int(number): name for name, number in MECHANISMS.items()}


def passwords_of(password: str, salts: dict[PasswordMechanism, bytes]) -> list[pb.ScramCredential]:
    """Return the SCRAM credentials of a password, one for each mechanism in `salts`. Each takes some milliseconds.

    Raises InvalidRequestError, which never has the password in it.
    """
    if not 0 < len(password) <= MAX_PASSWORD:
        raise invalid(f"a password has 1 to {MAX_PASSWORD:,} characters, not {len(password):,}")
    return [_credential(password, MECHANISMS[name], salt) for name, salt in salts.items()]


def _credential(password: str, mechanism: pb.ScramMechanism.ValueType, salt: bytes) -> pb.ScramCredential:
    proof = proof_of(password, mechanism, salt, ITERATIONS)
    return pb.ScramCredential(
        mechanism=mechanism,
        salt=salt,
        iterations=ITERATIONS,
        stored_key=proof.stored_key,
        server_key=proof.server_key,
    )


def acl_message(acl: Acl) -> pb.Acl:
    """Convert an ACL to the API's message. Raises InvalidRequestError."""
    one_of("operation", acl.operation, OPERATIONS)
    one_of("resource_type", acl.resource_type, RESOURCE_TYPES)
    return pb.Acl(
        principal=acl.principal,
        host=acl.host,
        operation=OPERATIONS[acl.operation],  # type: ignore[index]  # it is one of them
        resource_type=RESOURCE_TYPES[acl.resource_type],  # type: ignore[index]  # it is one of them
        resource_name=acl.resource_name,
        prefixed=acl.prefixed,
        denies=acl.denies,
    )


def filter_message(asked: Acl | AclFilter) -> pb.AclFilter:
    """Convert a filter to the API's message. An ACL as a filter matches only itself. Raises InvalidRequestError."""
    message = pb.AclFilter(
        principal=asked.principal,
        host=asked.host,
        resource_name=asked.resource_name,
        prefixed=asked.prefixed,
        denies=asked.denies,
        affecting=isinstance(asked, AclFilter) and asked.affecting,
    )
    if asked.operation is not None:
        one_of("operation", asked.operation, OPERATIONS)
        message.operation = OPERATIONS[asked.operation]  # type: ignore[index]  # it is one of them
    if asked.resource_type is not None:
        one_of("resource_type", asked.resource_type, RESOURCE_TYPES)
        message.resource_type = RESOURCE_TYPES[asked.resource_type]  # type: ignore[index]  # it is one of them
    return message


def acl_of(message: pb.Acl) -> Acl:
    """Convert the API's message to an ACL."""
    return Acl(
        message.principal,
        _OPERATION_NAMES.get(message.operation, str(message.operation)),
        _TYPE_NAMES.get(message.resource_type, str(message.resource_type)),
        message.resource_name,
        prefixed=message.prefixed,
        denies=message.denies,
        host=message.host,
        copied_from=tuple(message.copied_from),
    )


def identity_of(message: pb.GetIdentityResponse) -> Identity:
    """Convert the API's message to the caller's identity."""
    return Identity(
        user=message.user,
        roles=tuple(message.roles),
        administrator=message.administrator,
        method=message.method or None,
        host=message.host,
        access_control=message.access_control,
        require_login=message.require_login,
    )


def user_of(message: pb.User) -> UserDescription:
    """Convert the API's message to the description of a user."""
    return UserDescription(
        name=message.name,
        administrator=message.administrator,
        roles=tuple(message.roles),
        passwords=tuple(_MECHANISM_NAMES.get(number, str(number)) for number in message.passwords),
        tokens=tuple(map(token_of, message.tokens)),
        configured_administrator=message.configured_administrator,
        copied_from=tuple(message.copied_from),
        copied_roles=tuple(message.copied_roles),
        has_copied_password=message.has_copied_password,
    )


def token_of(message: pb.Token) -> TokenDescription:
    """Convert the API's message to the description of a token."""
    expires_ms, origins = message.expires_ms or None, tuple(message.copied_from)
    return TokenDescription(message.token_id, message.description, message.created_ms, expires_ms, origins)


# ---- Requests.


async def list_users(caller: AdminCaller, *, with_configured_administrators: bool = False) -> list[UserDescription]:
    """See `Admin.list_users`."""
    users: list[UserDescription] = []
    request = pb.ListUsersRequest(
        page_size=PAGE_SIZE,
        min_metadata_version=caller.version,
        with_configured_administrators=with_configured_administrators,
    )
    while True:
        answer = await caller.read(lambda c: c.access.ListUsers, request, pb.ListUsersResponse)
        users += map(user_of, answer.users)
        request.page_token = answer.next_page_token
        if not request.page_token:
            return users


async def alter_user(
    caller: AdminCaller,
    name: str,
    *,
    password: str | None,
    remove_password: bool,
    administrator: bool | None,
    roles: Iterable[str] | None,
) -> UserDescription:
    """See `Admin.alter_user`."""
    if password is not None and remove_password:
        raise invalid("a new password is given, and remove_password too; leave one of them out")
    if isinstance(roles, str):
        raise invalid(f"roles is the text {roles!r}, not a list of names")
    request = pb.AlterUserRequest(name=name, administrator=administrator, remove_passwords=remove_password)
    if password is not None:
        salts = {mechanism: caller.open_session().unique().encode() for mechanism in MECHANISMS}
        request.passwords.extend(passwords_of(password, salts))
    if roles is not None:
        request.roles.SetInParent()
        request.roles.names.extend(roles)
    answer = await caller.change(lambda c: c.access.AlterUser, request, pb.AlterUserResponse, repeatable=True)
    return user_of(answer.user)


async def list_acls(caller: AdminCaller, matching: Acl | AclFilter | None) -> list[Acl]:
    """See `Admin.list_acls`."""
    acls: list[Acl] = []
    acl_filter = filter_message(matching or AclFilter())
    request = pb.ListAclsRequest(filter=acl_filter, page_size=PAGE_SIZE, min_metadata_version=caller.version)
    while True:
        answer = await caller.read(lambda c: c.access.ListAcls, request, pb.ListAclsResponse)
        acls += map(acl_of, answer.acls)
        request.page_token = answer.next_page_token
        if not request.page_token:
            return acls


async def check_access(
    caller: AdminCaller,
    operation: Operation,
    resource_type: ResourceType,
    resource_name: str,
    *,
    user: str | None,
    host: str | None,
) -> AccessCheck:
    """See `Admin.check_access`."""
    acl = acl_message(Acl("", operation, resource_type, resource_name))
    request = pb.CheckAccessRequest(
        user=user or "",
        operation=acl.operation,
        resource_type=acl.resource_type,
        resource_name=resource_name,
        host=host or "",
        min_metadata_version=caller.version,
    )
    answer = await caller.read(lambda c: c.access.CheckAccess, request, pb.CheckAccessResponse)
    decided_by = acl_of(answer.decided_by) if answer.HasField("decided_by") else None
    return AccessCheck(answer.allowed, answer.administrator, decided_by)

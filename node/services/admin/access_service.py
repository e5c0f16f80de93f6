"""AccessService: users, their tokens, and ACLs. `node.guard.access` has authorized each call beforehand."""

import secrets
from collections.abc import Sequence
from functools import partial

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.access_changes import AccessChangeSubmitter
from penstock.node.cluster.forwarding import after_write, unknown_outcome
from penstock.node.guard.access.acl_filters import acl_of_message, check_addable, matching, message_of_acl
from penstock.node.guard.access.authorizer import PERMISSIONS, Authorizer
from penstock.node.guard.access.call_rules import CLUSTER_NAME, topic_of_denials
from penstock.node.guard.access.decisions import RequiredPermission, acls_of, deciding
from penstock.node.guard.access.identity import (
    ANONYMOUS_USER,
    ID_BYTES,
    SECRET_BYTES,
    CallerIdentity,
    hash_of,
    token_id_for,
    token_text,
)
from penstock.node.network.origins import host_of
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import MAX_PAGE, page
from penstock.node.services.rpc.status import Context
from penstock.protocol.count_limits import excess
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_ACL_CHANGES, MAX_USER_NAME, MAX_USER_TOKENS
from penstock.protocol.reasons import Reason
from penstock.protocol.scram import HASHES, MAX_ITERATIONS, MIN_ITERATIONS
from penstock.raft.metadata.access import AccessControlImage, AclInfo, TokenInfo, UserInfo, acl_item, password_item
from penstock.raft.metadata.access_copies import ROLE, TOKEN, USER, AccessItem
from penstock.raft.metadata.command import READ_USERS_LEVEL, check_level
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import access_service_pb2_grpc as services

DEFAULT_TIMEOUT_S = 30.0
MAX_DESCRIPTION = 1_000
MAX_SALT = 256


class AccessService(services.AccessServiceServicer):
    """The gRPC handlers for users, tokens and ACLs."""

    def __init__(
        self,
        reader: MetadataReader,
        changes: AccessChangeSubmitter,
        authorizer: Authorizer,
        wall: RetentionClock,
    ) -> None:
        self._reader = reader
        self._changes = changes
        self._authorizer = authorizer
        self._wall = wall

    @property
    def _version(self) -> int:
        """Return the version of this node's metadata, which includes the changes that were made here."""
        return self._reader.view.image.version

    async def GetIdentity(self, request: pb.GetIdentityRequest, context: Context) -> pb.GetIdentityResponse:  # noqa: N802
        """Say who the caller is."""
        del request
        permissions = PERMISSIONS.get()
        identity = permissions.identity
        user_info = self._changes.table.users.get(identity.user)
        return pb.GetIdentityResponse(
            user=identity.user,
            roles=user_info.roles if user_info is not None else (),
            administrator=identity.is_known and self._authorizer.is_administrator(identity.user),
            method=identity.method,
            host=identity.host or host_of(context.peer()),
            access_control=permissions.is_enforced,
            require_login=permissions.is_enforced and self._authorizer.requires_login,
        )

    # ---- users

    async def ListUsers(self, request: pb.ListUsersRequest, context: Context) -> pb.ListUsersResponse:  # noqa: N802
        """List users by name, without anything secret."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        users = image.access.users
        names = {*users, *(self._authorizer.administrators if request.with_configured_administrators else ())}
        page_names, token = page(sorted(names), request.page_size, request.page_token)
        return pb.ListUsersResponse(
            users=[self._user_message(users.get(name) or UserInfo(name)) for name in page_names],
            next_page_token=token,
            metadata_version=image.version,
        )

    async def AlterUser(self, request: pb.AlterUserRequest, context: Context) -> pb.AlterUserResponse:  # noqa: N802
        """Change or create a user."""
        _check_name(request.name)
        for password in request.passwords:
            _check_password(password)
        new_mechanisms = [password.mechanism for password in request.passwords]
        change = metadata.UserChange(
            name=request.name,
            put_scram=[
                metadata.ScramRecord(
                    mechanism=one.mechanism,
                    salt=one.salt,
                    iterations=one.iterations,
                    stored_key=one.stored_key,
                    server_key=one.server_key,
                )
                for one in request.passwords
            ],
            removed_scram=[
                mechanism for mechanism in HASHES if request.remove_passwords and mechanism not in new_mechanisms
            ],
            administrator=request.administrator if request.HasField("administrator") else None,
            roles=metadata.RoleNames(names=request.roles.names) if request.HasField("roles") else None,
        )
        await self._changes.alter_user(change, _timeout(context))
        try:
            return pb.AlterUserResponse(
                user=self._user_message(self._user(request.name)), metadata_version=self._version
            )
        except PenstockError as error:  # this node's metadata is behind, or the user was deleted since
            raise unknown_outcome(error) from error

    async def DeleteUser(self, request: pb.DeleteUserRequest, context: Context) -> pb.DeleteUserResponse:  # noqa: N802
        """Delete a user with its credentials and grants. The grants go first, so that they never outlast the user."""
        self._user(request.name)
        grants = sorted(acl for acl in self._changes.table.acls if acl.is_grant_to(request.name))
        await self._remove_acls(grants, context)
        with after_write(may_have_written=bool(grants)):
            await self._changes.alter_user(metadata.UserChange(name=request.name, delete=True), _timeout(context))
        return pb.DeleteUserResponse(metadata_version=self._version)

    def _user(self, name: str) -> UserInfo:
        user = self._changes.table.users.get(name)
        if user is None:
            self._reader.check_serving()
            raise PenstockError(Reason.UNKNOWN_USER, f"no user is named {name!r}", {"user": name})
        return user

    def _user_message(self, user: UserInfo) -> pb.User:
        origins = self._changes.table.copies.origins
        return pb.User(
            name=user.name,
            administrator=user.administrator,
            configured_administrator=user.name in self._authorizer.administrators,
            roles=user.roles,
            passwords=sorted(user.scram),  # type: ignore[arg-type]  # numbers of the enum
            tokens=[
                _token_message(token, origins.get(AccessItem(TOKEN, user.name, token_id), ()))
                for token_id, token in sorted(user.tokens.items())
            ],
            copied_from=origins.get(AccessItem(USER, user.name), ()),
            copied_roles=[role for role in user.roles if AccessItem(ROLE, user.name, role) in origins],
            has_copied_password=any(password_item(user.name, one) in origins for one in user.scram.values()),
        )

    # ---- tokens

    async def CreateToken(self, request: pb.CreateTokenRequest, context: Context) -> pb.CreateTokenResponse:  # noqa: N802
        """Create a token. Only this response contains its secret: the cluster stores a hash.

        With `require_login`, one that a user makes with a password ends with that password, unless the user may make
        tokens for anybody.
        """
        user = request.user or self._caller()
        _check_name(user)
        if len(request.description) > MAX_DESCRIPTION:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the description has more than {MAX_DESCRIPTION} characters")
        now_ms, lifetime_ms = self._wall.now_ms(), request.lifetime.ToMilliseconds()
        if request.HasField("lifetime") and lifetime_ms <= 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, "the lifetime must be above 0")
        permissions = PERMISSIONS.get()
        may_make_any = permissions.may(pb.OPERATION_ALTER, pb.RESOURCE_TYPE_CLUSTER, CLUSTER_NAME)
        password = permissions.identity.credential if self._authorizer.requires_login and not may_make_any else None
        token_id = token_id_for(secrets.token_bytes(ID_BYTES), password)
        text = token_text(token_id, secrets.token_bytes(SECRET_BYTES))
        record = metadata.TokenRecord(
            token_id=token_id,
            hash=hash_of(text),
            created_ms=now_ms,
            expires_ms=now_ms + lifetime_ms if lifetime_ms else 0,
            description=request.description,
        )
        change = metadata.UserChange(name=user, put_tokens=[record], removed_tokens=self._tokens_to_remove(user))
        await self._changes.alter_user(change, _timeout(context))
        if password is not None and self._authorizer.is_revoked(permissions.identity):
            # The change of the password may have missed this token, so nobody must learn its secret.
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "the password was changed while the token was being made")
        created = pb.Token(
            token_id=token_id,
            description=record.description,
            created_ms=record.created_ms,
            expires_ms=record.expires_ms,
        )
        return pb.CreateTokenResponse(token=text, created=created, user=user, metadata_version=self._version)

    def _tokens_to_remove(self, name: str) -> list[str]:
        """Return the expired tokens to drop so that a new one fits, oldest first.

        That needs a trusted clock (rule 30 of docs/internals/replication-rules.md).
        """
        user, now_ms = self._changes.table.users.get(name), self._wall.trusted_ms()
        if user is None or now_ms is None:
            return []
        expired = sorted((one.expires_ms, one.token_id) for one in user.tokens.values() if 0 < one.expires_ms <= now_ms)
        return [token_id for _, token_id in expired[: excess(len(user.tokens) + 1, MAX_USER_TOKENS)]]

    async def RevokeToken(self, request: pb.RevokeTokenRequest, context: Context) -> pb.RevokeTokenResponse:  # noqa: N802
        """Revoke a token. Clients that use it are refused from then on."""
        user = self._user(request.user or self._caller(own_token=request.token_id))
        if request.token_id not in user.tokens:
            text = f"user {user.name!r} has no token {request.token_id!r}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        change = metadata.UserChange(name=user.name, removed_tokens=[request.token_id])
        await self._changes.alter_user(change, _timeout(context))
        return pb.RevokeTokenResponse(metadata_version=self._version)

    def _caller(self, own_token: str | None = None) -> str:
        """Return the caller's name, to make a token of its own user, or to revoke `own_token`.

        A caller with a token may revoke that token, but not create others: they could outlive it. A JSON Web Token
        may create them only without `require_login`.
        """
        permissions = PERMISSIONS.get()
        identity = permissions.identity
        if not identity.is_known:
            raise PenstockError(Reason.INVALID_ARGUMENT, "say which user: the caller has not said who it is")
        if identity.method == "jwt":
            needs_right = own_token is not None or self._authorizer.requires_login
        else:
            needs_right = identity.method == "token" and identity.token_id != own_token
        if needs_right:
            permissions.check(pb.OPERATION_ALTER, pb.RESOURCE_TYPE_CLUSTER, CLUSTER_NAME)
        return identity.user

    # ---- ACLs

    async def ListAcls(self, request: pb.ListAclsRequest, context: Context) -> pb.ListAclsResponse:  # noqa: N802
        """List ACLs by resource. Who may read or write a topic may list its denials, so that no copy loses them."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        permissions, topic = PERMISSIONS.get(), topic_of_denials(request.filter)
        on_records = (pb.OPERATION_READ, pb.OPERATION_WRITE)
        if topic and not any(permissions.has(operation, pb.RESOURCE_TYPE_TOPIC, topic) for operation in on_records):
            permissions.check(pb.OPERATION_DESCRIBE, pb.RESOURCE_TYPE_CLUSTER, CLUSTER_NAME)
        acls = matching(image.access.acls, request.filter)
        numbers = {f"{number:010}": acl for number, acl in enumerate(acls)}
        page_keys, token = page(list(numbers), request.page_size or MAX_PAGE, request.page_token)
        return pb.ListAclsResponse(
            acls=[_listed_acl(numbers[number], image.access) for number in page_keys],
            next_page_token=token,
            metadata_version=image.version,
        )

    async def AddAcls(self, request: pb.AddAclsRequest, context: Context) -> pb.AddAclsResponse:  # noqa: N802
        """Add ACLs: all of them, or none."""
        if len(request.acls) > MAX_ACL_CHANGES:
            text = f"the request has {len(request.acls)} ACLs, the limit is {MAX_ACL_CHANGES}: send several requests"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        acls = [acl_of_message(acl) for acl in request.acls]
        for acl in acls:
            check_addable(acl)
        if any(acl.operation == pb.OPERATION_READ_USERS for acl in acls):
            check_level(self._reader.view.image, READ_USERS_LEVEL)
        await self._changes.alter_acls(acls, (), _timeout(context))
        return pb.AddAclsResponse(metadata_version=self._version)

    async def RemoveAcls(self, request: pb.RemoveAclsRequest, context: Context) -> pb.RemoveAclsResponse:  # noqa: N802
        """Remove the ACLs that fit a filter."""
        if not request.filters:
            raise PenstockError(Reason.INVALID_ARGUMENT, "say which ACLs: the request has no filter")
        acls_matching = partial(matching, self._changes.table.acls)
        removed = sorted({acl for acl_filter in request.filters for acl in acls_matching(acl_filter)})
        if not request.validate_only:
            await self._remove_acls(removed, context)
        return pb.RemoveAclsResponse(removed=map(message_of_acl, removed), metadata_version=self._version)

    async def _remove_acls(self, acls: Sequence[AclInfo], context: Context) -> None:
        for start in range(0, len(acls), MAX_ACL_CHANGES):
            with after_write(may_have_written=start > 0):
                await self._changes.alter_acls((), acls[start : start + MAX_ACL_CHANGES], _timeout(context))

    async def CheckAccess(self, request: pb.CheckAccessRequest, context: Context) -> pb.CheckAccessResponse:  # noqa: N802
        """Say whether a user may do something, and why."""
        user = request.user or PERMISSIONS.get().identity.user
        acl = pb.Acl(
            principal=f"User:{user}",
            operation=request.operation,
            resource_type=request.resource_type,
            resource_name=request.resource_name,
            host=request.host,
        )
        acl_of_message(acl)
        image = await self._reader.at_least(request.min_metadata_version, context)
        if user == ANONYMOUS_USER and self._authorizer.requires_login:
            return pb.CheckAccessResponse(allowed=False, metadata_version=image.version)
        if self._authorizer.is_administrator(user):
            return pb.CheckAccessResponse(allowed=True, administrator=True, metadata_version=image.version)
        # Only the ACLs for this user, its roles and this host can decide.
        concerning = sorted(acls_of(image.access, CallerIdentity(user, request.host)))
        deciding_acl = deciding(
            concerning, RequiredPermission(request.operation, request.resource_type, request.resource_name)
        )
        return pb.CheckAccessResponse(
            allowed=deciding_acl is not None and not deciding_acl.denies,
            decided_by=None if deciding_acl is None else message_of_acl(deciding_acl),
            metadata_version=image.version,
        )


def _check_name(name: str) -> None:
    if not 0 < len(name) <= MAX_USER_NAME or not name.isprintable() or name != name.strip():
        text = f"a user's name has 1 to {MAX_USER_NAME} printable characters and no space at its ends, not {name!r}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _check_password(password: pb.ScramCredential) -> None:
    if password.mechanism not in HASHES:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"SCRAM mechanism {password.mechanism} is unknown")
    if not MIN_ITERATIONS <= password.iterations <= MAX_ITERATIONS:
        text = f"iterations is {password.iterations}; it must be from {MIN_ITERATIONS} to {MAX_ITERATIONS}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    if not 0 < len(password.salt) <= MAX_SALT or not password.stored_key or not password.server_key:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"a password needs a salt of 1 to {MAX_SALT} bytes, and both keys")


def _listed_acl(acl: AclInfo, table: AccessControlImage) -> pb.Acl:
    message = message_of_acl(acl)
    message.copied_from.extend(table.copies.origins.get(acl_item(acl), ()))
    return message


def _token_message(token: TokenInfo, origins: tuple[str, ...]) -> pb.Token:
    return pb.Token(
        copied_from=origins,
        token_id=token.token_id,
        description=token.description,
        created_ms=token.created_ms,
        expires_ms=token.expires_ms,
    )


def _timeout(context: Context) -> float:
    return min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)

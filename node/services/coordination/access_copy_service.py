"""ReadAccess and CopyAccess of MirrorService, by which a mirror keeps users and ACLs in step with its source.

A mirror calls both every few seconds. So a call that finds nothing new does little work, writes nothing to Raft, and
gets no line in the audit log. No error and no answer of CopyAccess holds a hash.
"""

import hashlib
from dataclasses import replace
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.access_changes import AccessChangeSubmitter
from penstock.node.cluster.forwarding import after_write
from penstock.node.guard.access.acl_filters import acl_of_message, message_of_acl
from penstock.node.guard.access.audit import AuditLog, NoAuditLog, audited
from penstock.node.guard.access.authorizer import PERMISSIONS, Authorizer, denied
from penstock.node.guard.access.call_rules import ALTER, CLUSTER, CLUSTER_NAME, READ
from penstock.node.guard.access.copy_commands import copy_commands
from penstock.node.guard.access.copy_limits import Administrators
from penstock.node.guard.access.copy_plan import SourceAccess, item_text, plan_copy
from penstock.node.guard.access.decisions import RequiredPermission, acls_of
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.process.clock import agreed_ms, loop_s
from penstock.node.process.threads import Work, in_thread
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_ACLS, MAX_USER_NAME, MAX_USERS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import ANYONE, AccessControlImage, access_record, acl_item, table_of
from penstock.raft.metadata.access_copies import USER, AccessItem, SourceProgress
from penstock.raft.metadata.command import READ_USERS_LEVEL, all_support
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import mirror_service_pb2 as pb

MAX_CONTENT_BYTES = 48 * 1024 * 1024
MAX_REQUEST_ACLS = 5 * MAX_ACLS
"""A source's ACLs may become more when they are translated. Those that do not fit here are left out."""
MAX_LISTED = 1_000
"""An answer names at most this many changes, and as many things that are left out."""
ATTEMPTS = 10
"""How often a copy is planned while others change users or ACLs."""
TIMEOUT_S = 60.0
_READING, _ALTERING = (RequiredPermission(operation, CLUSTER, CLUSTER_NAME) for operation in (READ, ALTER))


class _Copy(NamedTuple):
    """The commands that a request needs, and the answer once they are applied."""

    commands: list[metadata.CopyAccess]
    response: pb.CopyAccessResponse


class AccessCopyService:
    """The gRPC handlers that read and copy users and ACLs. It must exist from the start of the node."""

    def __init__(
        self, view: MetadataCache, changes: AccessChangeSubmitter, authorizer: Authorizer, audit: AuditLog | NoAuditLog
    ) -> None:
        self._view, self._changes, self._authorizer, self._audit = view, changes, authorizer, audit
        self._since_version = view.image.version
        """Users, ACLs and removed copies have not changed since this version."""
        self._in_step: dict[str, tuple[object, pb.CopyAccessResponse]] = {}
        """By origin: the last request that needed no command, and its answer. It is emptied by any change."""
        view.subscribe(self._note_change)

    def _note_change(self, old: MetadataImage, new: MetadataImage) -> None:
        before, after = old.access, new.access
        if before is after:
            return
        self._in_step.clear()
        # The progress of a copy does not count, or two clusters that mirror each other would never come to rest.
        parts = (before.users, after.users), (before.acls, after.acls), (before.copies.removed, after.copies.removed)
        if any(one is not other for one, other in parts):
            self._since_version = new.version

    async def read(
        self, reader: MetadataReader, request: pb.ReadAccessRequest, context: Context
    ) -> pb.ReadAccessResponse:
        """Return all users and ACLs, unless the caller has them already."""
        if not all_support(self._view.image, READ_USERS_LEVEL):
            self._check_reader()
        is_known = request.known_origin == _origin_of(await reader.at_least(0, context))
        image = await reader.at_least(request.known_version if is_known else 0, context)
        reader.check_serving()  # a node that is cut off may have missed a revocation
        since_version = max(1, self._since_version)
        if is_known and since_version <= request.known_version:
            return pb.ReadAccessResponse(unchanged=True)
        with audited(self._audit, PERMISSIONS.get(), [_READING], is_dry_run=False):
            return await in_thread(Work.ACCESS_COPY, _read, image, since_version, self._authorizer.administrators)

    def _check_reader(self) -> None:
        """Until all nodes know READ_USERS, do as the older ones do: an ACL must name READ and the caller or a role."""
        permissions = PERMISSIONS.get()
        if permissions.may(*_ALTERING[:3]):
            return
        identity = permissions.identity
        acls = acls_of(self._authorizer.table, identity) if identity.has_login else ()
        if not any((acl.resource_type, acl.operation) == (CLUSTER, READ) and acl.principal != ANYONE for acl in acls):
            self._authorizer.note(identity, _READING, permissions.call)
            raise denied(identity, _READING)

    async def copy(
        self, reader: MetadataReader, request: pb.CopyAccessRequest, context: Context
    ) -> pb.CopyAccessResponse:
        """Bring the copies of a source's users and ACLs in step with it."""
        image = await reader.at_least(0, context)
        reader.check_serving()
        _check_request(request, image)
        deadline_s = loop_s() + min(TIMEOUT_S, context.time_remaining() or TIMEOUT_S)
        copy = await self._planned(request)
        if copy.commands and not request.validate_only:
            with audited(self._audit, PERMISSIONS.get(), [_ALTERING], is_dry_run=False):
                copy = await self._applied(request, copy, deadline_s)
        response = pb.CopyAccessResponse(metadata_version=self._view.image.version)
        response.MergeFrom(copy.response)
        return response

    async def _applied(self, request: pb.CopyAccessRequest, copy: _Copy, deadline_s: float) -> _Copy:
        """Submit the commands, and plan again if others have changed users or ACLs meanwhile."""
        origin, has_written = request.users.origin, False
        for _ in range(ATTEMPTS):
            # Changes are counted only once there is a source, so a first command just names it.
            is_first = origin not in self._view.image.access.copies.sources
            revision = self._view.image.access.copies.revision
            for command in [metadata.CopyAccess(origin=origin, revision=revision)] if is_first else copy.commands:
                with after_write(may_have_written=has_written):
                    if not await self._changes.copy(command, max(0, deadline_s - loop_s())):
                        break
                has_written = True
            else:
                if not is_first:
                    return copy
            copy = await self._planned(request)
        with after_write(may_have_written=has_written):
            raise PenstockError(Reason.OVERLOADED, "others change users or ACLs all the time; try again")

    async def _planned(self, request: pb.CopyAccessRequest) -> _Copy:
        image, permissions, origin = self._view.image, PERMISSIONS.get(), request.users.origin
        if request.users.version < image.access.copies.sources.get(origin, SourceProgress()).begun:
            return _Copy([], pb.CopyAccessResponse(outdated=True))
        mirror = permissions.identity if permissions.is_enforced else None
        key = hashlib.sha256(request.SerializeToString(deterministic=True)).digest(), mirror
        if (known := self._in_step.get(origin)) is not None and known[0] == key:
            return _Copy([], known[1])
        configured = self._authorizer.administrators
        copy = await in_thread(Work.ACCESS_COPY, _plan, request, image, configured, mirror, agreed_ms())
        if not copy.commands and self._view.image.access is image.access:
            self._in_step[origin] = key, copy.response
        return copy


def _origin_of(image: MetadataImage) -> str:
    return f"{image.cluster_id}/{image.cluster_uuid}"


def _read(image: MetadataImage, since_version: int, configured: frozenset[str]) -> pb.ReadAccessResponse:
    table = image.access
    # Unlike at the target, a copied denial counts here: whom it stops is no administrator.
    administrators = Administrators(AccessControlImage(table.users, table.acls), configured)
    content = metadata.SourceUsersContent(
        access=access_record(replace(table, acls=frozenset())),
        administrators=sorted(filter(administrators.has, table.users)),
        is_complete=True,
    ).SerializeToString(deterministic=True)
    if len(content) > MAX_CONTENT_BYTES:
        text = f"the users take {len(content)} bytes, and a mirror copies at most {MAX_CONTENT_BYTES}"
        raise PenstockError(Reason.ACCESS_LIMIT, f"{text}: revoke the tokens that are not used")
    users = pb.SourceUsers(
        origin=_origin_of(image), version=image.version, since_version=since_version, content=content
    )
    return pb.ReadAccessResponse(users=users, acls=map(message_of_acl, sorted(table.acls)))


def _check_request(request: pb.CopyAccessRequest, image: MetadataImage) -> None:
    users = request.users
    is_named = 0 < len(users.origin) <= MAX_USER_NAME and users.origin.isprintable()
    if not is_named or not 0 < users.since_version <= users.version or len(users.content) > MAX_CONTENT_BYTES:
        raise _not_from_a_source()
    if users.origin == _origin_of(image):
        raise PenstockError(Reason.INVALID_ARGUMENT, "these are this cluster's own users: name another as the source")
    if len(request.acls) > MAX_REQUEST_ACLS:
        text = f"the request has {len(request.acls)} ACLs, the limit is {MAX_REQUEST_ACLS}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _not_from_a_source() -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, "`users` is not what ReadAccess returns, or only a part of it")


def _source_of(request: pb.CopyAccessRequest) -> SourceAccess:
    try:
        content = metadata.SourceUsersContent.FromString(request.users.content)
        if not content.is_complete or len(content.access.users) > 2 * MAX_USERS:
            raise _not_from_a_source()
        table = replace(table_of(content.access), acls=frozenset(map(acl_of_message, request.acls)))
    except DecodeError, IndexError:
        raise _not_from_a_source() from None
    return SourceAccess(request.users.origin, request.users.since_version, table, frozenset(content.administrators))


def _plan(
    request: pb.CopyAccessRequest,
    image: MetadataImage,
    configured: frozenset[str],
    mirror: CallerIdentity | None,
    now_ms: int,
) -> _Copy:
    table, source = image.access, _source_of(request)
    plan = plan_copy(table, _origin_of(image), source, Administrators(table, configured, mirror), now_ms)
    changes = [f"remove {item_text(item)}" for item in sorted(plan.removed)]
    changes = list(dict.fromkeys([*changes, *(f"add {item_text(item)}" for item in sorted(plan.added))]))
    response = pb.CopyAccessResponse(
        changes=changes[:MAX_LISTED],
        change_count=len(changes),
        left_out=[pb.LeftOutAccess(**one._asdict()) for one in sorted(plan.left_out)[:MAX_LISTED]],
        left_out_count=len(plan.left_out),
        user_count=sum(name in table.users or AccessItem(USER, name) in plan.added for name in source.table.users),
        acl_count=sum(acl in table.acls or acl_item(acl) in plan.added for acl in source.table.acls),
    )
    return _Copy(copy_commands(table, source, plan), response)

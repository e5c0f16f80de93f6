"""Wires up a node's authentication, authorization and audit log, and creates the administrators that its files name."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from penstock.internal.v1.conditions_pb2 import AccessReport
from penstock.node.cluster.access_changes import AccessChangeSubmitter
from penstock.node.cluster.vitals.conditions import HealthCondition, of_audit_log, of_web_tokens
from penstock.node.guard.access import new_administrator
from penstock.node.guard.access.audit import AuditLog, ChangesOnlyAuditLog, NoAuditLog, audited
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.first_administrator import forget_administrator, named_administrator
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.access.interceptor import AccessInterceptor, AuthenticationInterceptor
from penstock.node.guard.access.reauthorization import Reauthorizer
from penstock.node.guard.access.service_logins import ServiceLoginTable
from penstock.node.guard.access.token_uses import TokenUseTable
from penstock.node.guard.access.web_tokens import JwksFileError, JwtVerifier
from penstock.node.network.tls.subject import subject_of_call
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.subsystem import (
    BrokerStartError,
    ServiceRegistry,
    Subsystem,
)
from penstock.node.process.clock import agreed_ms, loop_s
from penstock.node.process.message_file import load_message, save_message
from penstock.node.process.threads import Work, in_thread
from penstock.node.services.admin.access_service import AccessService
from penstock.node.services.admin.quota_service import QuotaService
from penstock.node.services.coordination.access_copy_service import AccessCopyService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.settings.access import AccessSettings, names_by
from penstock.protocol.errors import PenstockError
from penstock.v1 import access_service_pb2_grpc, quota_service_pb2_grpc

_log = logging.getLogger("penstock.node.parts.access")

FOUNDING_TIMEOUT_S = 10.0
RETRY_S = 1.0
LOOK_S = 1.0
"""How often the node checks whether `penstockd add-administrator` was run, and which tokens are being used."""
SAVE_S = 600.0
"""How often the uses of tokens are saved. The first use of a token is saved at once."""


class AccessControlSubsystem(Subsystem):
    """The access control of one node, connected: who may do what here.

    Raises BrokerStartError if the audit log cannot be written, or the keys for JSON Web Tokens cannot be read.
    """

    def __init__(self, node: NodeContext, cluster: ClusterSubsystem, membership: MembershipSubsystem) -> None:
        config, settings, view = node.config, node.config.access, cluster.view
        self.is_on = settings.mode != "off"
        self._node, self._view = node, view
        # Only a majority overrules this machine's clock here, so that another node's wrong clock expires no token.
        self._wall = node.wall._replace(now_ms=agreed_ms)
        wall_ms = self._wall.now_ms
        self._data_dir = config.data_dir
        has_audit_log = self.is_on or bool(settings.audit_log)
        path = config.data_dir / (settings.audit_log or "audit.log")
        self.audit: AuditLog | NoAuditLog = NoAuditLog()
        try:
            if has_audit_log:
                self.audit = (AuditLog if self.is_on else ChangesOnlyAuditLog)(path, wall_ms)
        except OSError as error:
            raise BrokerStartError(f"cannot write the audit log {error.filename}: {error.strerror}") from error
        web_tokens = web_token_verifier(settings, wall_ms)
        self.authorizer = Authorizer(
            lambda: view.image.access,
            settings.administrators,
            self.audit,
            is_current=membership.is_current,
            enforces=settings.mode == "on",
            requires_login=settings.require_login,
        )
        self.token_uses = TokenUseTable(wall_ms)
        self.service_logins = ServiceLoginTable(self.authorizer, wall_ms)
        self._uses_file = node.platform.token_uses_file(config) if self.is_on else None
        if self._uses_file is not None:
            saved = load_message(self._uses_file, AccessReport)
            self.token_uses.merge(saved.token_uses)
            self.service_logins.merge(saved.service_logins)
        self.authenticator = Authenticator(
            lambda: view.image.access, names_by(settings.certificate_names), wall_ms, web_tokens, self.token_uses.note
        )
        self.reauthorizer = Reauthorizer(self.authorizer, wall_ms)
        if self.authorizer.enforces:
            view.subscribe(lambda old, new: self.reauthorizer.on_change(old.access, new.access))
        self.guard = (
            AccessGuard(self.authenticator, self.authorizer, self.audit, self.reauthorizer) if has_audit_log else None
        )
        """The guard in front of the APIs, or None if everything is allowed and nothing is audited."""
        self.changes = AccessChangeSubmitter(view, membership.client, cluster.others)
        self.copies = AccessCopyService(view, self.changes, self.authorizer, self.audit)

    @property
    def allows_fast_path(self) -> bool:
        """Whether calls may skip the interceptors (ADR 37). Not while each call that would be denied must be logged."""
        return self.authorizer.enforces or not self.is_on

    def interceptors(self, *after_login: grpc.aio.ServerInterceptor) -> tuple[grpc.aio.ServerInterceptor, ...]:
        """Return the interceptors that guard the public gRPC API, with these between the login and the rights."""
        if self.guard is None:
            return after_login
        access = AccessInterceptor(self.guard, partial(getattr, self._view, "image"))
        return AuthenticationInterceptor(self.guard, subject_of_call), *after_login, access

    @property
    def log_in(self) -> Callable[[str, Any], Awaitable[None]] | None:
        """What authenticates the caller of a gRPC method, or None without access control."""
        return None if self.guard is None else AuthenticationInterceptor(self.guard, subject_of_call).log_in

    async def found(self) -> None:
        """Create ("found") the cluster's first administrator, who was named when this node was formatted."""
        change = named_administrator(self._data_dir)
        while change is not None:
            try:
                created = await self.changes.found(change, FOUNDING_TIMEOUT_S)
            except PenstockError as error:
                _log.warning("the cluster does not know its first administrator %r yet: %s", change.name, error)
                await asyncio.sleep(RETRY_S)
                continue
            outcome_text = (
                "is the first administrator" if created else "is not the first administrator: there are users"
            )
            _log.info("%r %s", change.name, outcome_text)
            forget_administrator(self._data_dir)
            return

    async def add_administrators(self) -> None:
        """Add the first administrator, and with access control those that `penstockd add-administrator` asks for."""
        await self.found()
        path = self._data_dir / new_administrator.FILE
        while self.is_on:
            try:
                if (change := new_administrator.requested_administrator(self._data_dir)) is not None:
                    identity = CallerIdentity(change.name, "", "data directory")
                    caller = CallerPermissions(self.authorizer, identity, new_administrator.COMMAND)
                    with audited(self.audit, caller, (), is_dry_run=False):
                        await self.changes.alter_user(change, FOUNDING_TIMEOUT_S)
                    _log.warning("%r is an administrator now, as `%s` asked", change.name, new_administrator.COMMAND)
                    path.unlink(missing_ok=True)
            except (PenstockError, OSError) as error:
                _log.warning("the administrator that %s names cannot be added yet: %s", path, error)
                await asyncio.sleep(FOUNDING_TIMEOUT_S)
            await asyncio.sleep(LOOK_S)

    def service(self, reader: MetadataReader) -> AccessService:
        """Return the service for users and ACLs."""
        return AccessService(reader, self.changes, self.authorizer, self._wall)

    def add_services(self, services: ServiceRegistry) -> None:
        """Add the services for users, ACLs and quotas."""
        reader, server = services.reader, services.client
        access_service_pb2_grpc.add_AccessServiceServicer_to_server(self.service(reader), server)
        quota_service_pb2_grpc.add_QuotaServiceServicer_to_server(QuotaService(reader, self.changes), server)

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        node_id = self._node.config.node_id
        yield from of_audit_log(node_id, self.audit.failure)
        takes_web_tokens = self.authorizer.enforces and self._node.config.access.web_tokens is not None
        yield from of_web_tokens(node_id, may_make_tokens=takes_web_tokens and not self.authorizer.requires_login)

    def tasks(self) -> Iterable[Coroutine[None, None, None]]:
        """See Subsystem."""
        if self._uses_file is not None:
            yield self._keep_token_uses(self._uses_file)

    async def _keep_token_uses(self, file: Path) -> None:
        """Count requests that wait as uses of their tokens, and save the uses, so that a rare one outlasts restarts.

        The logins of services are saved with them.
        """
        uses, logins = self.token_uses, self.service_logins
        saved, saved_s, saved_changes = dict(uses.settled()), loop_s(), logins.changes
        try:
            while True:
                await asyncio.sleep(LOOK_S)
                for token_id in self.reauthorizer.token_ids():
                    uses.note(token_id)
                has_news = len(uses.settled()) > len(saved) or logins.changes != saved_changes
                if has_news or (loop_s() >= saved_s + SAVE_S and uses.settled() != saved):
                    if self.authorizer.is_current():
                        uses.prune(self._view.image.access)
                        logins.prune(self._view.image)
                    saving, saved_changes = dict(uses.settled()), logins.changes
                    await in_thread(Work.STORE_FILES, _save_uses, file, self._uses())
                    saved, saved_s = saving, loop_s()
        finally:
            if uses.settled() != saved or logins.records():
                _save_uses(file, self._uses())

    def _uses(self) -> AccessReport:
        return AccessReport(token_uses=self.token_uses.records(), service_logins=self.service_logins.records())

    def on_first_served(self) -> None:
        """See Subsystem."""
        self._node.spawn(self.add_administrators())

    async def close(self) -> None:
        """See Subsystem."""
        self.reauthorizer.close()
        self.audit.close()


def web_token_verifier(settings: AccessSettings, wall_ms: Callable[[], int]) -> JwtVerifier | None:
    """Read the keys for JSON Web Tokens. Return None if the node takes no such tokens. Raises BrokerStartError."""
    try:
        return None if settings.web_tokens is None else JwtVerifier(settings.web_tokens, wall_ms)
    except JwksFileError as error:
        raise BrokerStartError(f"security.jwt.keys: {error}") from error


def _save_uses(file: Path, report: AccessReport) -> None:
    try:
        save_message(file, report)
    except OSError as error:
        _log.warning("cannot write %s, so a start may forget which tokens are in use: %s", file, error)

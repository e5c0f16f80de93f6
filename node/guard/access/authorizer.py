"""Authorizes callers by this node's latest metadata. Decisions are cached until users or ACLs change.

Invariant: a decision is never older than the current table of users and ACLs.
"""

import logging
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Final, Protocol

from penstock.node.guard.access.decisions import (
    RequiredPermission,
    ResourceNameSet,
    acls_of,
    allows,
    allows_all,
    allows_some,
)
from penstock.node.guard.access.identity import CallerIdentity, anonymous
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import ANY, NO_ACCESS_TABLE, AccessControlImage, AclInfo
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE

_log = logging.getLogger("penstock.node.guard.access.authorizer")

MAX_REMEMBERED = 100_000
"""The maximum number of cached decisions and callers. Above it, the cache is cleared."""


class AccessDenialLog(Protocol):
    """The part of `AuditLog` that logs denials."""

    def refused(self, identity: CallerIdentity, need: RequiredPermission, call: str) -> None:
        """Log that a caller was denied a permission."""
        ...


class Authorizer:
    """The node's evaluator of ACLs, with a cache of its decisions. Loop thread only.

    `administrators` may do everything. If `enforces` is False, denials are only logged. With
    `requires_login`, no ACL allows a caller without a login.
    """

    def __init__(
        self,
        table: Callable[[], AccessControlImage],
        administrators: Iterable[str],
        refusals: AccessDenialLog,
        *,
        is_current: Callable[[], bool],
        enforces: bool = True,
        requires_login: bool = False,
    ) -> None:
        self._read_table = table
        self.administrators = frozenset(administrators)
        self._refusals = refusals
        self.enforces = enforces
        self.requires_login = requires_login
        self.is_current = is_current  # False while the node starts or is cut off
        self._table = NO_ACCESS_TABLE
        self._answers: dict[tuple[str, str, str, int, int, str], bool] = {}
        self._callers: dict[tuple[str, str, str], tuple[AclInfo, ...]] = {}

    @property
    def table(self) -> AccessControlImage:
        """The current users and ACLs."""
        return self._read_table()

    def allows(self, identity: CallerIdentity, operation: int, resource_type: int, name: str) -> bool:
        """Whether the caller may do this."""
        if self.is_revoked(identity):
            return False
        self._follow()
        key = (identity.user, identity.host, identity.method, operation, resource_type, name)
        answer = self._answers.get(key)
        if answer is None:
            need = RequiredPermission(operation, resource_type, name)
            answer = self.is_administrator(identity.user) or allows(self._acls_for(identity), need)
            if len(self._answers) >= MAX_REMEMBERED:
                self._answers.clear()
            self._answers[key] = answer
        return answer

    def allows_some(self, identity: CallerIdentity, operation: int, resource_type: int) -> bool:
        """Whether the caller may do this on at least one possible resource of this type."""
        if self.is_revoked(identity):
            return False
        self._follow()
        return self.is_administrator(identity.user) or allows_some(self._acls_for(identity), operation, resource_type)

    def allows_all(self, identity: CallerIdentity, operation: int, resource_type: int, names: ResourceNameSet) -> bool:
        """Whether the caller may do this on every resource with one of these names, including future ones."""
        if self.is_revoked(identity):
            return False
        self._follow()
        return self.is_administrator(identity.user) or allows_all(
            self._acls_for(identity), operation, resource_type, names
        )

    def check_allows(self, identity: CallerIdentity) -> None:
        """Raise UNAUTHENTICATED if the caller has no login, and such callers may do nothing."""
        self._follow()
        if self.requires_login and identity.is_known and not identity.has_login:
            text = f"the certificate of {identity.user!r} is no login: show a token or a password too"
            raise PenstockError(Reason.UNAUTHENTICATED, text)
        if identity.is_known:
            return
        if self.requires_login or not (
            self.is_administrator(identity.user) or any(not acl.denies for acl in self._acls_for(identity))
        ):
            text = "this cluster serves only users that it knows: show a certificate, a token or a password"
            raise PenstockError(Reason.UNAUTHENTICATED, text)

    def check_current(self) -> None:
        """Call this before a refusal. Raises NOT_SERVING if the node may not know the caller or its rights yet."""
        if self.enforces and not self.is_current():
            text = "this node is starting or cut off, and may not know all users and ACLs; try another node"
            raise PenstockError(Reason.NOT_SERVING, text)

    def is_administrator(self, user: str) -> bool:
        """Whether the user may do everything."""
        user_info = self.table.users.get(user)
        return user in self.administrators or (user_info is not None and user_info.administrator)

    def note(self, identity: CallerIdentity, need: RequiredPermission, call: str) -> None:
        """Log that a caller was denied a permission."""
        self._refusals.refused(identity, need, call)

    def _follow(self) -> None:
        table = self._read_table()
        if table is not self._table:
            self._table = table
            self._answers.clear()
            self._callers.clear()

    def is_revoked(self, identity: CallerIdentity) -> bool:
        """Whether the token or password with which the caller once authenticated has been removed since."""
        if identity.method not in {"token", "password"}:
            return False
        user_info = self.table.users.get(identity.user)
        if user_info is None:
            return True
        if identity.token_id:
            return identity.token_id not in user_info.tokens
        return identity.credential is not None and identity.credential not in user_info.scram.values()

    def _acls_for(self, identity: CallerIdentity) -> tuple[AclInfo, ...]:
        key = (identity.user, identity.host, identity.method)
        acls = self._callers.get(key)
        if acls is None:
            if len(self._callers) >= MAX_REMEMBERED:
                self._callers.clear()
            acls = self._callers[key] = acls_of(self._table, identity)
        return acls


class CallerPermissions:
    """The permissions of the caller of one request, always evaluated against the current ACLs.

    They remember what they have granted, so that `lost_right` can check it again. The methods that only filter a
    response (`may`, `may_some`, `may_all`) grant nothing.
    """

    __slots__ = ("_authorizer", "_granted", "_granted_sets", "_verified", "call", "identity", "is_open")

    def __init__(self, authorizer: Authorizer | None, identity: CallerIdentity, call: str = "") -> None:
        """`authorizer` is None if everybody may do everything. `call` is the call's name, for the audit log."""
        self._authorizer = authorizer
        self.identity = identity
        self.call = call
        self.is_open: Final = authorizer is None
        """Whether checks can be skipped: everything is allowed, and nothing is logged."""
        self._granted: dict[tuple[int, int, str], None] = {}
        self._granted_sets: dict[tuple[int, int, str], ResourceNameSet | None] = {}
        """What was granted for all names of a set, or with None for at least one name."""
        self._verified: object = None
        """The table under which `lost_right` last found nothing."""

    @property
    def is_enforced(self) -> bool:
        """Whether anything can be refused."""
        return self._authorizer is not None and self._authorizer.enforces

    def may(self, operation: int, resource_type: int, name: str) -> bool:
        """Whether the caller may do this. Use it to filter responses; unlike `permits`, it logs no denial."""
        authorizer = self._authorizer
        if authorizer is None or not authorizer.enforces:
            return True
        return authorizer.allows(self.identity, operation, resource_type, name)

    def has(self, operation: int, resource_type: int, name: str) -> bool:
        """Whether the caller has been granted this, even if ACLs are not enforced."""
        authorizer = self._authorizer
        if authorizer is None:
            return True
        if is_granted := authorizer.allows(self.identity, operation, resource_type, name):
            self._granted[operation, resource_type, name] = None
        return is_granted

    def may_some(self, operation: int, resource_type: int) -> bool:
        """Whether the caller may do this on at least one possible resource of this type."""
        authorizer = self._authorizer
        if authorizer is None or not authorizer.enforces:
            return True
        return authorizer.allows_some(self.identity, operation, resource_type)

    def may_all(self, operation: int, resource_type: int, names: ResourceNameSet) -> bool:
        """Whether the caller may do this on every resource with one of these names, including future ones."""
        authorizer = self._authorizer
        if authorizer is None or not authorizer.enforces:
            return True
        return authorizer.allows_all(self.identity, operation, resource_type, names)

    @property
    def basis(self) -> object:
        """The object on which decisions depend. They stay valid for as long as it is the same object."""
        return None if self._authorizer is None else self._authorizer.table

    def permits(self, operation: int, resource_type: int, name: str) -> bool:
        """Whether the caller may do this. A denial is logged."""
        authorizer = self._authorizer
        if authorizer is None:
            return True
        if authorizer.allows(self.identity, operation, resource_type, name):
            self._granted[operation, resource_type, name] = None
            return True
        authorizer.note(self.identity, RequiredPermission(operation, resource_type, name), self.call)
        return not authorizer.enforces

    def permits_one(self, operation: int, resource_type: int, names: Iterable[str]) -> bool:
        """Whether the caller may do this on any of these resources. A denial is logged for the first one."""
        authorizer, needs = self._authorizer, [RequiredPermission(operation, resource_type, name) for name in names]
        if authorizer is None or any(self.has(operation, resource_type, need.name) for need in needs):
            return True
        for need in needs[:1]:
            authorizer.note(self.identity, need, self.call)
        return not authorizer.enforces

    def check(self, operation: int, resource_type: int, name: str, named_as: str = "") -> None:
        """Raise ACCESS_DENIED if the caller may not do this. `named_as`: see RequiredPermission."""
        if self.permits(operation, resource_type, name):
            return
        visible_name = name if not named_as or self.may(OPERATION_DESCRIBE, resource_type, name) else named_as
        self._refuse(RequiredPermission(operation, resource_type, visible_name))

    def _refuse(self, need: RequiredPermission) -> None:
        if self._authorizer is not None and self._authorizer.enforces:
            self._authorizer.check_current()
            raise denied(self.identity, need)

    def check_matching(self, operation: int, resource_type: int, pattern: str, names: ResourceNameSet) -> None:
        """Raise ACCESS_DENIED unless the caller may do this with all that the pattern matches, also in the future."""
        authorizer, need = self._authorizer, RequiredPermission(operation, resource_type, pattern)
        if authorizer is None:
            return
        if authorizer.allows_all(self.identity, operation, resource_type, names):
            self._granted_sets[operation, resource_type, pattern] = names
            return
        authorizer.note(self.identity, need, self.call)
        self._refuse(need)

    def check_some(self, operation: int, resource_type: int) -> None:
        """Raise ACCESS_DENIED if there is no resource of this type with which the caller may do this."""
        authorizer, need = self._authorizer, RequiredPermission(operation, resource_type, ANY)
        if authorizer is None:
            return
        if authorizer.allows_some(self.identity, operation, resource_type):
            self._granted_sets[operation, resource_type, ANY] = None
            return
        authorizer.note(self.identity, need, self.call)
        self._refuse(need)

    def lost_right(self) -> PenstockError | None:
        """Return ACCESS_DENIED if something that was granted is not allowed any more. That denial is logged."""
        authorizer = self._authorizer
        if authorizer is None or self._verified is authorizer.table:
            return None
        lost = [key for key in self._granted if not self.may(*key)]
        lost += [
            key
            for key, names in self._granted_sets.items()
            if not (self.may_some(*key[:2]) if names is None else self.may_all(*key[:2], names))
        ]
        if not lost:
            self._verified = authorizer.table
            return None
        need = RequiredPermission(*lost[0])
        authorizer.note(self.identity, need, self.call)
        return denied(self.identity, need)

    def forget_granted(self) -> None:
        """Note that a stream does not depend on its earlier checks any more."""
        self._granted.clear()
        self._granted_sets.clear()


def denied(identity: CallerIdentity, need: RequiredPermission) -> PenstockError:
    """Make the error for a caller that may not do something."""
    return PenstockError(
        Reason.ACCESS_DENIED,
        f"user {identity.user!r} may not {need}",
        {
            "user": identity.user,
            "operation": need.operation_name,
            "resource_type": need.type_name,
            "resource": need.name,
        },
    )


EVERYTHING = CallerPermissions(None, anonymous(""))
"""Unrestricted permissions: for calls between nodes, and for all callers if access control is off."""
PERMISSIONS: ContextVar[CallerPermissions] = ContextVar("permissions", default=EVERYTHING)
"""The permissions of the caller whose gRPC call is being handled."""

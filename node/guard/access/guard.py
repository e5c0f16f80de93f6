"""The guard in front of each API of a node: authenticates the caller, authorizes the call, and audits it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from typing import NamedTuple

from penstock.node.guard.access.audit import AuditLog, NoAuditLog, audited
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.guard.access.identity import CallerIdentity, anonymous, logged_text
from penstock.node.guard.access.reauthorization import Reauthorization, Reauthorizer
from penstock.protocol.errors import PenstockError


class CallerCredentials(NamedTuple):
    """The credentials that come with a request, and its address."""

    host: str
    """The client's address, without its port."""
    authorization: str = ""
    """The Authorization header."""
    subject: str | None = None
    """The subject of the client's certificate."""


class AccessGuard:
    """The guard before an API: authenticates, authorizes, and writes the audit log. Loop thread only."""

    def __init__(
        self,
        authenticator: Authenticator,
        authorizer: Authorizer,
        audit: AuditLog | NoAuditLog,
        reauthorizer: Reauthorizer,
    ) -> None:
        self.reauthorizer = reauthorizer
        self._authenticator = authenticator
        self._authorizer = authorizer
        self._audit = audit

    async def identify(self, shown: CallerCredentials, call: str, *, allows_everybody: bool = False) -> CallerIdentity:
        """Identify the caller. Raises UNAUTHENTICATED, also for an anonymous caller that may do nothing."""
        try:
            identity = await self._authenticator.identify(*shown)
            if not allows_everybody:
                self._authorizer.check_allows(identity)
        except PenstockError as error:
            self._audit.unknown(shown.host, call, logged_text(error))
            self._authorizer.check_current()
            if self._authorizer.enforces:
                raise
            return anonymous(shown.host)
        return identity

    def keys_version(self) -> int:
        """See Authenticator."""
        return self._authenticator.keys_version()

    def permissions(self, identity: CallerIdentity, call: str) -> CallerPermissions:
        """Return what a caller may do. `call`: the name of what is called, for the audit log."""
        return CallerPermissions(self._authorizer, identity, call)

    def reauthorization(self, permissions: CallerPermissions, *, is_idle: bool = False) -> Reauthorization:
        """Return the context for the work of a unary call. It ends the call if its caller loses a right."""
        return Reauthorization(self.reauthorizer, permissions, is_idle=is_idle)

    @contextmanager
    def checked(
        self,
        permissions: CallerPermissions,
        needs: Iterable[RequiredPermission],
        *,
        is_change: bool,
        request: object = None,
    ) -> Iterator[None]:
        """Wrap the work of a call. Raises ACCESS_DENIED before it begins. A change is audited when it ends.

        A denial is logged when it is raised, and only counted if it is repeated. `request` is the API's message, which
        may ask for a dry run.
        """
        needs, is_dry_run = tuple(needs), getattr(request, "validate_only", False)
        with audited(self._audit, permissions, needs, is_dry_run=is_dry_run) if is_change else nullcontext():
            for need in needs:
                permissions.check(*need)
            yield

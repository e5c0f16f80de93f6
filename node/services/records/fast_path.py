"""Remembers what the interceptors have decided for a small call, so that further ones need no handler (ADR 37).

The callee, the login, the rights and the quotas are checked by the interceptors alone. A cached authorization says
that they have let a call with some headers, on some connection, use some topics at once. It holds only while nothing
has changed on which they decide. Whatever is not certain is left to them: the call is served alone. Loop thread only.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, NamedTuple

from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.guard.access.call_rules import RULES
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.quotas.interceptor import meter_of
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import REQUESTS
from penstock.node.guard.quotas.throttling import THROTTLE_KEY
from penstock.node.network.loop_grpc.whole_calls import ListedCall
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.rpc.readdressing import LISTENER

LIFETIME_S = 10.0
"""After this time a caller logs in again, although nothing has changed. So its credentials are seen to be in use."""
MAX_OBJECTS = 32
"""The most records, headers or keys of a call in a list. The memory and time for more are counted for each call."""
MAX_TOPICS = 64
"""The most topics of a cached authorization."""


class _Basis(NamedTuple):
    """What the interceptors decide by, apart from a call and its connection. The image is replaced when it changes."""

    image: object
    keys_version: int


class CachedAuthorization[Grant]:
    """What was decided for some headers on a connection."""

    __slots__ = ("basis", "grants", "listener", "take", "until_s")

    def __init__(self, take: Callable[[list[ListedCall]], None], basis: _Basis) -> None:
        self.take, self.basis = take, basis
        self.until_s, self.listener = loop_s() + LIFETIME_S, LISTENER.get()
        self.grants: dict[str, Grant | None] = {}
        """By the names of the authorized topics. None without access control."""


class FastPath[Grant](ABC):
    """The fast path of one method whose requests name a topic, for all connections of a node."""

    def __init__(
        self,
        method: str,
        byte_quota: str,
        new_grant: Callable[[CallerPermissions], Grant],
        locator: PartitionLocator,
        quotas: QuotaManager,
        guard: AccessGuard | None,
    ) -> None:
        """`byte_quota` is the key of the quota that the method's bytes use. `guard` is None without access control."""
        self._method, self._byte_quota, self._new_grant = method, byte_quota, new_grant
        self._locator, self._quotas, self._guard = locator, quotas, guard
        self._take, self._basis = self.take, _Basis(None, 0)

    @abstractmethod
    def take(self, calls: list[ListedCall]) -> None:
        """Take the calls of one turn of the event loop."""

    def authorize_further(self, request: Any, context: Any) -> None:
        """Authorize further calls like one that has just passed the interceptors, if its server can list them."""
        if not hasattr(context, "cache_authorization") or self._quotas.measures or self._has_quota(context):
            return
        cached, basis, identity = context.authorization, self._current_basis(), PERMISSIONS.get().identity
        if identity.method == "jwt" and identity.keys_version != basis.keys_version:  # its request came slowly
            return
        if cached is None or cached.basis is not basis or cached.until_s <= loop_s():
            context.cache_authorization(cached := CachedAuthorization(self._take, basis))
        if request.topic in self._locator.image.topic_ids and len(cached.grants) < MAX_TOPICS:
            cached.grants.setdefault(request.topic, self._grant(request))

    def _has_quota(self, context: Any) -> bool:
        """Whether the caller has a quota, or had one for which this call has waited."""
        if any(key == THROTTLE_KEY for key, _ in context.trailing_metadata()):
            return True
        if not self._quotas.table():
            return False
        meter = meter_of(self._quotas, context)
        return meter.has_limit(REQUESTS) or meter.has_limit(self._byte_quota)

    def _grant(self, request: Any) -> Grant | None:
        granted = PERMISSIONS.get()
        if self._guard is None or not granted.is_enforced:
            return None
        permissions = self._guard.permissions(granted.identity, granted.call)
        for need in RULES[self._method].needs(request, self._locator.image):
            permissions.check(*need)  # so they know which right to watch
        return self._new_grant(permissions)

    def _current_basis(self) -> _Basis:
        image, keys = self._locator.image, 0 if self._guard is None else self._guard.keys_version()
        if image is not self._basis.image or keys != self._basis.keys_version:
            self._basis = _Basis(image, keys)
        return self._basis

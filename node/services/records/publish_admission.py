"""Takes the small calls of Publish in lists, where an earlier call has passed the interceptors for them (ADR 37).

The addressee, the login, the rights and the quotas are checked by the interceptors alone. An admission remembers that
they have let a call with some headers, on some connection, write to some topics at once. It holds only while nothing
has changed on which they decide. Whatever is not certain here, and each error before any effect, is left to them: the
call is served alone. Loop thread only.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.guard.access.call_rules import RULES
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.access.leases import ended_at_work
from penstock.node.guard.quotas.interceptor import meter_of
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import PRODUCED, REQUESTS
from penstock.node.guard.quotas.throttling import THROTTLE_KEY
from penstock.node.network.loop_grpc.whole_calls import ListedCall
from penstock.node.process.clock import loop_s
from penstock.node.process.counters import GRPC
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_calls import CallOutcome, InFlightEntry, PublishCall
from penstock.node.services.rpc.readdressing import LISTENER, readdressed
from penstock.node.services.rpc.requests import LimitedParser
from penstock.node.services.rpc.status import end_of
from penstock.protocol.errors import PenstockError
from penstock.v1 import producer_service_pb2 as pb

METHOD = "/penstock.v1.ProducerService/Publish"
LIFETIME_S = 10.0
"""After this time a caller logs in again, although nothing has changed. So its credentials are seen to be in use."""
MAX_OBJECTS = 32
"""The most records and headers of a call in a list. The memory and time for more are counted for each call."""
MAX_TOPICS = 64
"""The most topics of an admission."""
_COUNTED_AS = GRPC, "Publish"


class _Basis(NamedTuple):
    """What the interceptors decide by, apart from a call and its connection. The image is replaced when it changes."""

    image: object
    keys_version: int


class _Grant:
    """A caller's right to write to one topic, and its calls in progress, which end if it loses that right."""

    __slots__ = ("calls", "permissions")

    def __init__(self, permissions: CallerPermissions) -> None:
        self.permissions = permissions
        self.calls: dict[_AdmittedCall, None] = {}

    def on_loss(self, loss: PenstockError) -> None:
        for call in list(self.calls):
            call.leave()
            call.answer(ended_at_work(loss))


class _Admission:
    """What was decided for some headers on a connection."""

    __slots__ = ("basis", "grants", "listener", "take", "until_s")

    def __init__(self, take: Callable[[list[ListedCall]], None], basis: _Basis) -> None:
        self.take, self.basis = take, basis
        self.until_s, self.listener = loop_s() + LIFETIME_S, LISTENER.get()
        self.grants: dict[str, _Grant | None] = {}
        """By the names of the admitted topics. None without access control."""


class _AdmittedCall(PublishCall):
    """A call of a list, from its check until its answer."""

    __slots__ = ("_admissions", "_grant", "_listed", "_size")

    def __init__(self, admissions: "PublishAdmissions", listed: ListedCall, grant: _Grant | None, size: int) -> None:
        PublishCall.__init__(self)
        self._admissions, self._listed, self._grant, self._size = admissions, listed, grant, size

    def entry(self) -> InFlightEntry:
        user = "" if self._grant is None else self._grant.permissions.identity.known_user
        return InFlightEntry(self._admissions.limit, self._size, user)

    def answer(self, outcome: CallOutcome) -> None:
        self._admissions.ended(self, self._grant, self._size)
        if isinstance(outcome, PenstockError):
            self._admissions.refuse(self._listed, outcome)
        else:
            self._listed.respond(outcome.SerializeToString())

    def on_leave(self) -> None:
        self.leave()
        self._admissions.ended(self, self._grant, self._size)


class PublishAdmissions:
    """The admissions of all connections of a node."""

    def __init__(
        self,
        publisher: PublishHandler,
        locator: PartitionLocator,
        quotas: QuotaManager,
        guard: AccessGuard | None,
        most_objects: int,
    ) -> None:
        """`guard` is None without access control. `most_objects` is the node's limit for any request."""
        self._publisher, self._locator, self._quotas, self._guard = publisher, locator, quotas, guard
        self._counters, self._take = locator.counters, self.take
        self.limit, self._stalled = publisher.unanswered, publisher.unanswered.stalled
        most_objects = min(most_objects, MAX_OBJECTS)
        self._parse = LimitedParser(METHOD, pb.PublishRequest.FromString, most_objects, is_stream=False)
        self._basis = _Basis(None, 0)

    def admit(self, request: pb.PublishRequest, context: Any) -> None:
        """Admit further calls like one that has just passed the interceptors, if its server can take them in lists."""
        if not hasattr(context, "admit_more") or self._quotas.measures or self._has_quota(context):
            return
        admission, basis, identity = context.admission, self._current_basis(), PERMISSIONS.get().identity
        if identity.method == "jwt" and identity.keys_version != basis.keys_version:  # its request came slowly
            return
        if admission is None or admission.basis is not basis or admission.until_s <= loop_s():
            context.admit_more(admission := _Admission(self._take, basis))
        if request.topic in self._locator.image.topic_ids and len(admission.grants) < MAX_TOPICS:
            admission.grants.setdefault(request.topic, self._grant(request))

    def _has_quota(self, context: Any) -> bool:
        """Whether the caller has a quota, or had one for which this call has waited."""
        if any(key == THROTTLE_KEY for key, _ in context.trailing_metadata()):
            return True
        if not self._quotas.table():
            return False
        meter = meter_of(self._quotas, context)
        return meter.has_limit(REQUESTS) or meter.has_limit(PRODUCED)

    def _grant(self, request: pb.PublishRequest) -> _Grant | None:
        granted = PERMISSIONS.get()
        if self._guard is None or not granted.is_enforced:
            return None
        permissions = self._guard.permissions(granted.identity, granted.call)
        for need in RULES[METHOD].needs(request, self._locator.image):
            permissions.check(*need)  # so they know which right to watch
        return _Grant(permissions)

    def _current_basis(self) -> _Basis:
        image, keys = self._locator.image, 0 if self._guard is None else self._guard.keys_version()
        if image is not self._basis.image or keys != self._basis.keys_version:
            self._basis = _Basis(image, keys)
        return self._basis

    def take(self, calls: list[ListedCall]) -> None:
        """Check and queue the calls of one turn of the event loop, and then send their batches together."""
        publisher, now_s = self._publisher, loop_s()
        basis = None if self._quotas.measures else self._current_basis()
        alone: list[ListedCall] = []
        behind: set[_Admission] = set()  # their later calls must not overtake one that is served alone
        for listed in calls:
            admission = listed.admission
            is_admitted = admission.basis is basis and now_s < admission.until_s and now_s < listed.deadline_s
            if is_admitted and admission not in behind and (call := self._checked(listed, now_s)) is not None:
                publisher.enter(call)
            else:
                alone.append(listed)
                behind.add(admission)
        publisher.begin()
        for listed in alone:
            listed.serve_alone()

    def _checked(self, listed: ListedCall, now_s: float) -> _AdmittedCall | None:
        """Return a call that counts as in progress, or None if it must be served alone."""
        size = len(listed.message)
        try:
            request = self._parse(listed.message)
            grant = listed.admission.grants[request.topic]
            if grant is not None and self._guard is not None and self._guard.leases.void_credentials(grant.permissions):
                return None
            call = _AdmittedCall(self, listed, grant, size)
            self._publisher.divide(call, request, size, min(listed.deadline_s, now_s + self._publisher.limit_s), now_s)
        except Exception:  # noqa: BLE001  its handler meets the same error, and reports it
            return None
        if (self._stalled.is_active and self._publisher.would_wait(call)) or not self.limit.enter(size, is_small=True):
            call.leave()
            return None
        self._counters.requests[_COUNTED_AS] += 1
        self._counters.running[_COUNTED_AS] += 1
        listed.on_leave = call.on_leave
        if grant is not None and self._guard is not None:
            if not grant.calls:
                self._guard.leases.watch(grant.permissions, grant.on_loss)
            grant.calls[call] = None
        return call

    def ended(self, call: _AdmittedCall, grant: _Grant | None, size: int) -> None:
        """Stop counting a call as in progress."""
        self._counters.running[_COUNTED_AS] -= 1
        self.limit.finish(call, size, is_small=True)
        if grant is not None and self._guard is not None:
            del grant.calls[call]
            if not grant.calls:
                self._guard.leases.release(grant.permissions)

    def refuse(self, listed: ListedCall, error: PenstockError) -> None:
        """Count the error of a call, and send it."""
        self._counters.errors[*_COUNTED_AS, error.reason.name] += 1
        listed.refuse(*end_of(readdressed(error, self._locator.image, listed.admission.listener)))

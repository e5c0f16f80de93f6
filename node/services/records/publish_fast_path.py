"""Takes the small calls of Publish in lists, where an earlier call has passed the interceptors for them (ADR 37).

Each error before any effect is left to the interceptors and the handler: the call is served alone. Loop thread only.
"""

from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.access.reauthorization import ended_at_work
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import PRODUCED
from penstock.node.network.in_flight_limit import Reservation
from penstock.node.network.loop_grpc.whole_calls import ListedCall
from penstock.node.process.clock import loop_s
from penstock.node.process.counters import GRPC
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.fast_path import MAX_OBJECTS, CachedAuthorization, FastPath
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_calls import CallOutcome, PublishCall
from penstock.node.services.rpc.readdressing import readdressed
from penstock.node.services.rpc.requests import LimitedParser
from penstock.node.services.rpc.status import end_of
from penstock.protocol.errors import PenstockError
from penstock.v1 import producer_service_pb2 as pb

METHOD = "/penstock.v1.ProducerService/Publish"
_COUNTED_AS = GRPC, "Publish"


class _Grant:
    """A caller's right to write to one topic, and its calls in progress, which end if it loses that right."""

    __slots__ = ("calls", "permissions")

    def __init__(self, permissions: CallerPermissions) -> None:
        self.permissions = permissions
        self.calls: dict[_FastCall, None] = {}

    def on_loss(self, loss: PenstockError) -> None:
        for call in list(self.calls):
            call.leave()
            call.answer(ended_at_work(loss))


class _FastCall(PublishCall):
    """A call of a list, from its check until its answer."""

    __slots__ = ("_fast_path", "_grant", "_listed", "reservation")
    served = None

    def __init__(self, fast_path: PublishFastPath, listed: ListedCall, grant: _Grant | None) -> None:
        PublishCall.__init__(self)
        self._fast_path, self._listed, self._grant = fast_path, listed, grant
        self.reservation: Reservation  # from the end of its check on

    @property
    def user(self) -> str:
        return "" if self._grant is None else self._grant.permissions.identity.known_user

    def answer(self, outcome: CallOutcome) -> None:
        self._fast_path.ended(self, self._grant)
        if isinstance(outcome, PenstockError):
            self._fast_path.refuse(self._listed, outcome)
        else:
            self._listed.respond(outcome.SerializeToString())

    def on_leave(self) -> None:
        self.leave()
        self._fast_path.ended(self, self._grant)


class PublishFastPath(FastPath[_Grant]):
    """The fast path of Publish."""

    def __init__(
        self,
        publisher: PublishHandler,
        locator: PartitionLocator,
        quotas: QuotaManager,
        guard: AccessGuard | None,
        most_objects: int,
    ) -> None:
        """`guard` is None without access control. `most_objects` is the node's limit for any request."""
        super().__init__(METHOD, PRODUCED, _Grant, locator, quotas, guard)
        self._publisher, self._counters = publisher, locator.counters
        self._limit, self._stalled = publisher.unanswered, publisher.unanswered.stalled
        most_objects = min(most_objects, MAX_OBJECTS)
        self._parse = LimitedParser(METHOD, pb.PublishRequest.FromString, most_objects, is_stream=False)

    def take(self, calls: list[ListedCall]) -> None:
        """Check and queue the calls of one turn of the event loop, and then send their batches together."""
        publisher, now_s = self._publisher, loop_s()
        basis = None if self._quotas.measures else self._current_basis()
        alone: list[ListedCall] = []
        behind: set[CachedAuthorization[_Grant]] = set()  # their later calls must not overtake one that is served alone
        for listed in calls:
            authorization = listed.authorization
            is_authorized = authorization.basis is basis and now_s < authorization.until_s and now_s < listed.deadline_s
            if is_authorized and authorization not in behind and (call := self._checked(listed, now_s)) is not None:
                publisher.enter(call)
            else:
                alone.append(listed)
                behind.add(authorization)
        publisher.begin()
        for listed in alone:
            listed.serve_alone()

    def _checked(self, listed: ListedCall, now_s: float) -> _FastCall | None:
        """Return a call that counts as in progress, or None if it must be served alone."""
        size = len(listed.message)
        try:
            request = self._parse(listed.message)
            grant = listed.authorization.grants[request.topic]
            if (
                grant is not None
                and self._guard is not None
                and self._guard.reauthorizer.void_credentials(grant.permissions)
            ):
                return None
            call = _FastCall(self, listed, grant)
            self._publisher.divide(call, request, size, min(listed.deadline_s, now_s + self._publisher.limit_s), now_s)
        except Exception:  # noqa: BLE001  its handler meets the same error, and reports it
            return None
        is_stalled = self._stalled.is_active and self._publisher.would_wait(call)
        if is_stalled or not (reservation := Reservation(self._limit, size)).is_in_limit:
            call.leave()
            return None
        call.reservation = reservation
        self._counters.requests[_COUNTED_AS] += 1
        self._counters.running[_COUNTED_AS] += 1
        listed.on_leave = call.on_leave
        if grant is not None and self._guard is not None:
            if not grant.calls:
                self._guard.reauthorizer.watch(grant.permissions, grant.on_loss)
            grant.calls[call] = None
        return call

    def ended(self, call: _FastCall, grant: _Grant | None) -> None:
        """Stop counting a call as in progress."""
        self._counters.running[_COUNTED_AS] -= 1
        call.reservation.release()
        if grant is not None and self._guard is not None:
            del grant.calls[call]
            if not grant.calls:
                self._guard.reauthorizer.release(grant.permissions)

    def refuse(self, listed: ListedCall, error: PenstockError) -> None:
        """Count the error of a call, and send it."""
        self._counters.errors[*_COUNTED_AS, error.reason.name] += 1
        listed.refuse(*end_of(readdressed(error, self._locator.image, listed.authorization.listener)))

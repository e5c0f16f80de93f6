"""Detects requests to a coordinator that may be late, by the connections on which they arrive (rules 45, 46).

Many of Kafka's requests do not say which state they refer to: EndTxn ends whatever transaction is open, and JoinGroup
gives up whatever it does not name. A client that gets no answer closes the connection and retries on another one, but a
request stuck in the old one may still arrive. So a request is refused once if its client has already used a newer
connection, or may have done so without this coordinator's knowledge. It is accepted when it is retried on the same
connection. A late request is never retried, since its client has closed that connection.

Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import NamedTuple

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.kafka.api import ConnectionState, HandlerDependencies, StateKey
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

REMEMBERED = 100_000
"""How many of the most recent callers are remembered. A forgotten one is refused once more."""
REFUSED_CONNECTIONS = 8
"""For how many connections of one caller refusals are remembered. Several processes may use one name at a time."""


class CoordinatorCall(NamedTuple):
    """A request at a coordinator. Later connections have higher numbers."""

    caller: Hashable
    term: Hashable
    """Changes whenever this coordinator may have missed requests of the caller, as with each new leader epoch."""
    connection: int
    is_new: bool = False
    """Whether the connection was opened in this term. If so, all later requests of the caller came here too."""


def may_be_late() -> PenstockError:
    """Return the error after which a client sends its request again, on the same connection."""
    return PenstockError(Reason.COORDINATOR_LOADING, "the request may have been stuck in a connection; send it again")


class LateRequestFence:
    """A check that refuses late requests. It remembers the last connection that each producer and member has used."""

    def __init__(self) -> None:
        self._heard: OrderedDict[Hashable, CoordinatorCall] = OrderedDict()
        self._refused: OrderedDict[Hashable, dict[CoordinatorCall, Hashable]] = OrderedDict()
        """For each caller, the refused requests that await a retry. Cleared when one of its requests is accepted."""

    def knows(self, call: CoordinatorCall) -> bool:
        """Return whether the caller has sent a request in this term."""
        last_call = self._heard.get(call.caller)
        return last_call is not None and last_call.term == call.term

    def is_overtaken(self, call: CoordinatorCall) -> bool:
        """Return whether the caller has used a newer connection in this term."""
        return self.knows(call) and call.connection < self._heard[call.caller].connection

    def was_ever_overtaken(self, call: CoordinatorCall) -> bool:
        """Return whether the caller was last heard on a newer connection, in whatever term."""
        return call.connection < self._heard.get(call.caller, call).connection

    def hear(self, call: CoordinatorCall) -> None:
        """Accept a request without a check. From now on the caller is known in this term."""
        if not self.is_overtaken(call):
            _note(self._heard, call.caller, call)

    def check(self, call: CoordinatorCall, request: Hashable = None, *, may_begin: bool = False) -> None:
        """Accept a request, or raise `may_be_late()`. `request` distinguishes a retry from a different request.

        `may_begin` is True if nothing exists yet that a late request could affect, so the caller need not be known.
        """
        is_in_turn = not self.is_overtaken(call) if self.knows(call) else may_begin or call.is_new
        refused = self._refused.pop(call.caller, {})
        if not is_in_turn and (call, request) not in refused.items():
            recent_refusals = list(refused.items())[1 - REFUSED_CONNECTIONS :]
            _note(self._refused, call.caller, dict([*recent_refusals, (call, request)]))
            raise may_be_late()
        _note(self._heard, call.caller, call)


_FENCE = StateKey[LateRequestFence]()


def late_request_fence(services: HandlerDependencies) -> LateRequestFence:
    """Return this node's fence against late requests to its coordinators."""
    return services.state.get_or_create(_FENCE, LateRequestFence)


def call_at(
    coordinator: GroupCoordinator | TransactionCoordinator, caller: Hashable, connection: ConnectionState
) -> CoordinatorCall:
    """Describe a request by its caller, its connection and the coordinator's current term."""
    return CoordinatorCall(caller, coordinator.leader_epoch, connection.id, connection.opened_ms > coordinator.began_ms)


def _note[Value](entries: OrderedDict[Hashable, Value], key: Hashable, value: Value) -> None:
    entries[key] = value
    entries.move_to_end(key)
    if len(entries) > REMEMBERED:
        entries.popitem(last=False)

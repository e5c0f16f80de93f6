"""Refuses requests to a coordinator that may be late, judging by the connections on which they arrive (rules 45, 46).

Many of Kafka's requests do not say which state they refer to: EndTxn ends whatever transaction is open, and JoinGroup
gives up whatever it does not name. A client that gets no answer closes the connection and retries on another one, but a
request stuck in the old one may still arrive. Such a request is *late*. The rule against it has three parts:

1. The *fence* refuses a request once if its client has already used a newer connection, or may have done so without
   this coordinator's knowledge. It accepts the request when it is retried on the same connection. A late request is
   never retried, since its client has closed that connection. Groups use the fence too.
2. Most requests of a producer are spared that, because their connection shows that they are not late.
3. Each request about transactions combines the two in its own way.

Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Hashable, Set
from typing import NamedTuple

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.kafka.api import ConnectionState, HandlerDependencies, RequestContext, StateKey
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.txn_offset_commit import TxnOffsetCommitRequest
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionKey
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition

REMEMBERED = 100_000
"""How many of the most recent callers are remembered. A forgotten one is refused once more."""
REFUSED_CONNECTIONS = 8
"""For how many connections of one caller refusals are remembered. Several processes may use one name at a time."""
KAFKAJS_END_VERSION = 1
"""The version of EndTxn that KafkaJS sends. It never retries that request, and does not name itself in ApiVersions."""
CLOSE_ARRIVES_S = 1.0
"""How long after a late request the end of its connection is expected, which its client has sent right behind it."""

# ---- the fence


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


# ---- what a connection shows of a producer
#
# A producer without KIP-890 sends one `client_key` in all its transactions. But a connection keeps the order: what
# comes after an EndTxn on it was sent for a later transaction. So a request there is not late while the transaction
# that has followed this EndTxn is the present one. That holds whichever nodes have coordinated or led meanwhile.
#
# A connection remembers one producer. If several share it, the others are checked as if it had carried nothing.


class ProducerProgress(NamedTuple):
    """What one connection shows of a producer that keeps its epoch."""

    client_key: TransactionKey
    begun: TransactionKey
    """No later request on the connection belongs to a transaction before this one. At first it is `client_key`."""
    added: TransactionKey | None = None
    """The transaction in which the connection's last AddPartitionsToTxn or AddOffsetsToTxn was granted."""

    def may_end(self, present: TransactionKey, *, committed: bool) -> bool:
        """Return whether an EndTxn on the connection cannot be that of a transaction before `present`.

        A producer commits only when its additions are answered, so an addition before a commit was not late. It may
        abort without waiting for them.
        """
        return present == self.begun or (committed and present == self.added)


_PROGRESS = StateKey[ProducerProgress]()


def progress_on(connection: ConnectionState, client_key: TransactionKey) -> ProducerProgress:
    """Return what the connection shows of a producer."""
    progress = connection.state.get(_PROGRESS)
    if progress is None or progress.client_key != client_key:
        return ProducerProgress(client_key, client_key)
    return progress


# ---- the requests about transactions
#
# A `check_` function runs before its request has any effect, and raises `may_be_late()`. A `note_` function runs after
# its request has succeeded. Batches have a check of their own in records/sequences.py.


def check_init(
    coordinator: TransactionCoordinator, transactional_id: str, timeout_ms: int, context: RequestContext
) -> None:
    """Check an InitProducerId that names no earlier epoch. A late one would fence the producer that has begun since."""
    call = call_at(coordinator, transactional_id, context.connection)
    is_unused = not coordinator.has(transactional_id)  # a late request cannot fence anybody then
    late_request_fence(context.services).check(call, timeout_ms, may_begin=is_unused)


def note_init(coordinator: TransactionCoordinator, producer: TransactionKey, context: RequestContext) -> None:
    """Note the connection on which a producer has got its epoch. None of its requests can be older."""
    late_request_fence(context.services).hear(call_at(coordinator, producer, context.connection))


def note_addition(
    coordinator: TransactionCoordinator, client_key: TransactionKey, present: TransactionKey, context: RequestContext
) -> None:
    """Note an AddPartitionsToTxn or AddOffsetsToTxn. They need no check, because they change nothing."""
    connection = context.connection
    connection.state[_PROGRESS] = progress_on(connection, client_key)._replace(added=present)
    _note_connection(call_at(coordinator, client_key, connection), context)


async def check_end(coordinator: TransactionCoordinator, request: EndTxnRequest, context: RequestContext) -> None:
    """Check an EndTxn without KIP-890. A late one would end the next transaction halfway.

    Only a client that retries EndTxn can leave a late one behind. KafkaJS does not, and a refusal would end it. Its
    requests look like those of some old clients that do. So such a request is held instead of refused: if it is late,
    its connection ends meanwhile, which cancels it.
    """
    connection, fence = context.connection, late_request_fence(context.services)
    client_key = TransactionKey(request.producer_id, request.producer_epoch)
    call = call_at(coordinator, client_key, connection)
    present = coordinator.transaction_of(request.transactional_id, client_key)
    if present is not None and progress_on(connection, client_key).may_end(present, committed=request.committed):
        _note_connection(call, context)
        return
    may_be_kafkajs = context.version == KAFKAJS_END_VERSION and not connection.software
    is_held = may_be_kafkajs and not (call.is_new or fence.knows(call) or fence.was_ever_overtaken(call))
    if is_held:
        await asyncio.sleep(CLOSE_ARRIVES_S)
    fence.check(call, request.committed, may_begin=is_held)


def note_end(client_key: TransactionKey, following: TransactionKey, context: RequestContext) -> None:
    """Note an EndTxn without KIP-890. Its connection has now reached the `following` transaction."""
    context.connection.state[_PROGRESS] = ProducerProgress(client_key, following)


def check_offsets(
    coordinator: GroupCoordinator,
    request: TxnOffsetCommitRequest,
    present: CurrentTransaction,
    partitions: Set[GroupPartition],
    context: RequestContext,
) -> None:
    """Check a TxnOffsetCommit. A late one would replace newer offsets, or commit those of an aborted transaction.

    A producer commits only after its TxnOffsetCommit is answered. So if an earlier request is stuck in a connection,
    this node has already seen the producer on a newer one. That does not hold after an abort, or if another node has
    coordinated the group meanwhile. Then only the connection can show that the offsets are of the present transaction.
    """
    client_key = TransactionKey(request.producer_id, request.producer_epoch)
    # When any of these changes, as after an abort or a move of the coordinator, the fence forgets the producer.
    term = coordinator.leader_epoch, client_key, present.transaction.producer_id, present.committed_since
    call = CoordinatorCall(("TxnOffsetCommit", request.group_id, client_key.producer_id), term, context.connection.id)
    offsets = frozenset(
        (topic.name, one.partition_index, one.committed_offset) for topic in request.topics for one in topic.partitions
    )
    has_staged = coordinator.membership.serving_core(request.group_id).is_in_flight(partitions)
    is_first = present.transaction == progress_on(context.connection, client_key).begun and not has_staged
    late_request_fence(context.services).check(call, (present.transaction, hash(offsets)), may_begin=is_first)


def _note_connection(call: CoordinatorCall, context: RequestContext) -> None:
    """Record the connection of a request that does no harm, for the detection of late requests.

    A request on a connection that is older than the coordinator's leadership may itself be late. So it does not make an
    unknown producer known.
    """
    fence = late_request_fence(context.services)
    if call.is_new or fence.knows(call):
        fence.hear(call)

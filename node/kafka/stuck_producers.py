"""Keeps librdkafka's producers from waiting for ever for a group coordinator that has left the cluster (ADR 98).

After AddOffsetsToTxn, librdkafka sends its offsets to the node that it remembers as the group's coordinator. From 2.10
on, it stops connecting to a node that Metadata no longer lists, yet goes on waiting for it, without a timeout. It asks
for the coordinator again only when one of its connections opens or closes, and at most once a second (librdkafka's
issues 5456 and 5511). So its connection to its transaction coordinator is made to change late enough:

- If that connection has carried the AddOffsetsToTxn, the listener closes it. No request is pending on it at that time,
  and every client reopens an idle connection. A producer whose offsets have arrived is left alone: the group's
  coordinator registers the group with the transaction then.
- If that connection has ended with its node, FindCoordinator names the successor only after a pause.

Loop thread only.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from penstock.node.kafka.api import ConnectionState, HandlerDependencies, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups import find_coordinator
from penstock.node.kafka.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from penstock.node.kafka.metadata import NO_NODE
from penstock.node.process.clock import loop_s
from penstock.raft.metadata.image import MetadataImage

# ---- a connection that is still open

STUCK_S = 2.0
"""A producer that is silent for this long between AddOffsetsToTxn and EndTxn counts as stuck. It must exceed one
second, since librdkafka does not ask for the coordinator again sooner."""
LIBRDKAFKA_VERSION = 0
"""The only version of AddOffsetsToTxn that librdkafka sends. aiokafka sends it too."""


class _GroupCoordinatorEpoch(NamedTuple):
    """A group's coordinator: the leader of its partition of __offsets in one epoch."""

    group_id: str
    leader_epoch: int | None


class _TxnOffsetCommitProgress(NamedTuple):
    """The coordinator to which a connection's producer must send offsets, and the one that it has reached last."""

    pending: _GroupCoordinatorEpoch | None = None
    """The coordinator for the open transaction's offsets, as of its AddOffsetsToTxn."""
    reached: _GroupCoordinatorEpoch | None = None
    """The coordinator that the producer's offsets have reached last. The producer knows how to reach it."""
    has_arrived: Callable[[], bool] | None = None
    """Returns whether the pending offsets have arrived. None if that cannot be determined."""

    def now(self) -> _TxnOffsetCommitProgress:
        """Return this progress, updated with what has happened since."""
        return (
            _TxnOffsetCommitProgress(self.pending, self.pending)
            if self.has_arrived is not None and self.has_arrived()
            else self
        )


_OFFSETS = StateKey[_TxnOffsetCommitProgress]()


def offsets_added(
    connection: ConnectionState, version: int, group_id: str, image: MetadataImage, is_registered: Callable[[], bool]
) -> None:
    """Note an AddOffsetsToTxn that was granted. `is_registered` tells whether the group is a part of the transaction.

    If the group is registered already, that says nothing about these offsets.
    """
    if version == LIBRDKAFKA_VERSION:
        reached = connection.state.get_or_create(_OFFSETS, _TxnOffsetCommitProgress).now().reached
        has_arrived = None if is_registered() else is_registered
        connection.state[_OFFSETS] = _TxnOffsetCommitProgress(_coordinator(group_id, image), reached, has_arrived)


def transaction_ends(connection: ConnectionState) -> None:
    """Note an EndTxn, before it is carried out."""
    offsets = connection.state.get(_OFFSETS)
    if offsets is not None:
        connection.state[_OFFSETS] = _TxnOffsetCommitProgress(reached=offsets.now().reached)


def is_stuck(connection: ConnectionState, idle_s: float, image: MetadataImage) -> bool:
    """Return whether the producer is silent after adding offsets, and may know only a former coordinator for them."""
    offsets = connection.state.get(_OFFSETS)
    if offsets is None or offsets.pending is None or idle_s < STUCK_S:
        return False
    return _coordinator(offsets.pending.group_id, image) != offsets.now().reached


def _coordinator(group_id: str, image: MetadataImage) -> _GroupCoordinatorEpoch:
    partition = image.offsets_partition(group_id)
    return _GroupCoordinatorEpoch(group_id, None if partition is None else partition.leader_epoch)


# ---- a connection that has ended with its node

PAUSE_S = 1.5
"""For this long after a node has left, librdkafka is told of no transaction coordinator. When it then connects to one,
it may ask for the group's coordinator again, or has done so since the node left. Half a second is for nodes that learn
of that later."""
LAST_FIND_VERSION = 2
"""The version of FindCoordinator that librdkafka sends. Its name does not tell, since wrappers replace that."""
OTHER_SOFTWARE = frozenset({"", "sarama"})
"""These send that version too, and retry only a few times. KafkaJS and aiokafka do not name themselves."""


class Departures:
    """The time at which a node last left the list of brokers."""

    def __init__(self) -> None:
        self.last_s = -inf

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Note a change of the metadata."""
        if new.nodes is not old.nodes and _listed(old) - _listed(new):
            self.last_s = loop_s()


def _listed(image: MetadataImage) -> set[int]:
    return {node_id for node_id, node in image.nodes.items() if not node.fenced}


_DEPARTURES = StateKey[Departures]()


def departures(services: HandlerDependencies) -> Departures:
    """Return the node's record, which the listener keeps up to date."""
    return services.state.get_or_create(_DEPARTURES, Departures)


async def find_after_pause(request: FindCoordinatorRequest, context: RequestContext) -> FindCoordinatorResponse:
    """Answer FindCoordinator, but make a producer of librdkafka ask again if a node has just left."""
    response = await find_coordinator.find_coordinator(request, context)
    may_be_librdkafka = context.version <= LAST_FIND_VERSION and context.connection.software not in OTHER_SOFTWARE
    is_too_soon = loop_s() < departures(context.services).last_s + PAUSE_S
    is_found = request.key_type == find_coordinator.TRANSACTION and not response.error_code
    if is_found and may_be_librdkafka and is_too_soon:
        text = "a node has just left the cluster; try again"
        return FindCoordinatorResponse(0, ErrorCode.COORDINATOR_NOT_AVAILABLE, text, NO_NODE, "", NO_NODE)
    return response


APIS = tuple(api._replace(handle=find_after_pause) for api in find_coordinator.APIS)

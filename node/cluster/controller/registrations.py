"""Plans the controller's commands by which nodes register, become Raft voters, or leave. It does no IO."""

from collections import deque
from collections.abc import Collection
from dataclasses import replace

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import SUPPORTED_LEVEL, encode
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.state import apply

# ---- Creates the command for a node's registration, unless the request is late (rule 27 of replication-rules.md).
#
# A request names the node's previous registration. So a delayed request of a former process, or a duplicate, cannot
# undo what has happened since: it names an earlier registration than the present one. A request also counts as late
# if the sender's start id (a random id of each process) is known to be a former one.

REMEMBERED_STARTS = 100
"""The number of former start ids that are remembered for each node."""


class FormerIncarnationIds:
    """The start ids of processes that have ended, because a later process of the same node has named them."""

    def __init__(self) -> None:
        self._ids: dict[int, deque[bytes]] = {}

    def note(self, registration: pb.Registration) -> None:
        """Remember a request's former start ids. The last id is that of its own process, and the others are earlier."""
        known = self._ids.setdefault(registration.node_id, deque(maxlen=REMEMBERED_STARTS))
        former = [start_id for start_id in registration.start_ids if start_id != registration.start_ids[-1]]
        known.extend(start_id for start_id in former if start_id not in known)

    def are_of(self, registration: pb.Registration) -> bool:
        """Return whether the request comes from a process that has ended."""
        return bool(registration.start_ids) and registration.start_ids[-1] in self._ids.get(registration.node_id, ())


class StaleRegistrationError(Exception):
    """The request names an outdated registration. `node_epoch` is the node's current one, or 0 if it has none."""

    def __init__(self, node_epoch: int) -> None:
        super().__init__(f"the node's present registration is {node_epoch}")
        self.node_epoch = node_epoch


def registration_command(
    image: MetadataImage, request: controller.RegisterRequest, voters: Collection[int], former: FormerIncarnationIds
) -> pb.MetadataCommand:
    """Return the command, valid for the node's present registration. Raises StaleRegistrationError.

    `voters` are the voters in the Raft configuration. A recorded voter stays one when the command is applied. The
    command must not say so itself: the node's removal from the voters may be applied first.
    """
    registration = request.registration
    known = image.nodes.get(registration.node_id)
    present = 0 if known is None else known.node_epoch
    if request.previous_node_epoch != present or former.are_of(registration):
        raise StaleRegistrationError(present)
    command = pb.RegisterNode(
        registration=registration, previous_node_epoch=present, voter=registration.node_id in voters
    )
    return pb.MetadataCommand(register_node=command)


# ---- Plans how nodes leave the cluster and its voters, or become voters, on request of operators.


def retirement(image: MetadataImage, request: controller.RetireNodeRequest) -> pb.MetadataCommand:
    """Return the command that drains a node, or unregisters it. Raises INVALID_ARGUMENT for an unknown node."""
    node = image.nodes.get(request.node_id)
    if node is None:
        text = f"no node {request.node_id} is registered, only {sorted(image.nodes)}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    if request.unregister:
        removal = pb.RemoveNode(node_id=node.node_id, node_epoch=node.node_epoch)
        return pb.MetadataCommand(remove_node=removal)
    return pb.MetadataCommand(drain_node=pb.DrainNode(node_id=node.node_id, node_epoch=node.node_epoch))


def voter_change(request: controller.ChangeVotersRequest) -> pb.MetadataCommand:
    """Return the command that makes a node a voter, or an observer."""
    return pb.MetadataCommand(change_voters=pb.ChangeVoters(node_id=request.node_id, voter=request.voter))


def check_retired(result: pb.MetadataResult) -> None:
    """Raise an error if the metadata state machine has refused a command that retires a node or changes voters."""
    if result.refusal == pb.REFUSAL_STALE:
        raise PenstockError(Reason.OVERLOADED, f"{result.detail}; try again")
    if result.refusal != pb.REFUSAL_UNSPECIFIED:
        raise PenstockError(Reason.INVALID_ARGUMENT, result.detail)


def rehearse(image: MetadataImage, command: pb.MetadataCommand) -> None:
    """Do a dry run: raise the error that applying the command would cause. A too low feature level is ignored."""
    raised = replace(image, feature_level=SUPPORTED_LEVEL)
    check_retired(apply(raised, image.version + 1, encode(command)).result)

"""Plans the controller's commands by which nodes register, become Raft voters, or leave. It does no IO."""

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
# undo what has happened since: it names an earlier registration than the present one.


class StaleRegistrationError(Exception):
    """The request names an outdated registration. `node_epoch` is the node's current one, or 0 if it has none."""

    def __init__(self, node_epoch: int) -> None:
        super().__init__(f"the node's present registration is {node_epoch}")
        self.node_epoch = node_epoch


def registration_command(
    image: MetadataImage, request: controller.RegisterRequest, voters: Collection[int]
) -> pb.MetadataCommand:
    """Return the command, valid for the node's present registration. Raises StaleRegistrationError.

    `voters` are the voters in the Raft configuration. A recorded voter stays one when the command is applied. The
    command must not say so itself: the node's removal from the voters may be applied first.
    """
    registration = request.registration
    known = image.nodes.get(registration.node_id)
    present = 0 if known is None else known.node_epoch
    if not follows(request, present):
        raise StaleRegistrationError(present)
    command = pb.RegisterNode(
        registration=registration, previous_node_epoch=present, voter=registration.node_id in voters
    )
    return pb.MetadataCommand(register_node=command)


def follows(request: controller.RegisterRequest, present: int) -> bool:
    """Return whether the request names the node's current registration."""
    return request.previous_node_epoch == present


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

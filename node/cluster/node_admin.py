"""Whether a node may go offline, how it leaves the cluster for good, and who votes. Any node answers."""

from penstock.internal.v1 import controller_pb2 as controller
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.controller.registrations import rehearse, retirement, voter_change
from penstock.node.cluster.downtime_checks import (
    NO_FAULTS,
    KnownFaults,
    loss_of_quorum,
    objections,
    single_replica_partitions,
    subject_of,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.health import NOTHING_KNOWN
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.command import REMOVAL_LEVEL, VOTERS_LEVEL, check_level
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import cluster_service_pb2 as v1


def check_downtime(
    image: MetadataImage, node_id: int, controller: int | None, faults: KnownFaults = NO_FAULTS
) -> v1.CheckDowntimeResponse:
    """Return what speaks against taking the node offline. Raises INVALID_ARGUMENT for an unknown node.

    Without a controller the metadata may be old, and no node can take over anything.
    """
    if node_id not in image.nodes:
        text = f"no node {node_id} is registered, only {sorted(image.nodes)}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    return _downtime(image, {node_id}, controller, faults)


def check_machine_downtime(
    image: MetadataImage, machine: str, controller: int | None, faults: KnownFaults = NO_FAULTS
) -> v1.CheckDowntimeResponse:
    """Like `check_downtime`, for all nodes of a machine at once. Raises INVALID_ARGUMENT for an unknown machine."""
    topology = ClusterTopology.of(image.nodes.values())
    node_ids = topology.nodes_on(machine)
    if not node_ids:
        raise PenstockError(Reason.INVALID_ARGUMENT, topology.unknown_machine_text(machine))
    return _downtime(image, set(node_ids), controller, faults)


def _downtime(
    image: MetadataImage, node_ids: set[int], controller: int | None, faults: KnownFaults
) -> v1.CheckDowntimeResponse:
    partitions = (info for topic in image.topics.values() for info in topic.partitions)
    moving = sum(bool(info.target) and not node_ids.isdisjoint(info.replicas) for info in partitions)
    waits = [f"{moving} partitions of {subject_of(node_ids)} are moving, and would wait for it"] if moving else []
    unknown = [NOTHING_KNOWN] if controller is None else []
    return v1.CheckDowntimeResponse(
        objections=[*unknown, *objections(image, *node_ids, faults=faults), *loss_of_quorum(image, *node_ids), *waits],
        single_replicas=single_replica_partitions(image, *node_ids),
        metadata_version=image.version,
    )


async def retire(
    client: ControllerClient, image: MetadataImage, request: v1.RetireBrokerRequest, timeout_s: float
) -> int:
    """Take the node's leaderships, or forget it. Return the metadata version with it. Raises INVALID_ARGUMENT."""
    asked = controller.RetireNodeRequest(node_id=request.node_id, unregister=request.unregister)
    if request.validate_only:
        if request.unregister:
            check_level(image, REMOVAL_LEVEL)
        rehearse(image, retirement(image, asked))
        return image.version
    return (await client.retire_node(asked, timeout_s)).metadata_version


async def change_voters(
    client: ControllerClient, image: MetadataImage, request: v1.ChangeVotersRequest, timeout_s: float
) -> int:
    """Begin to make a node a voter, or an observer. Return the metadata version with it. Raises INVALID_ARGUMENT."""
    asked = controller.ChangeVotersRequest(node_id=request.node_id, voter=request.voter)
    if request.validate_only:
        check_level(image, VOTERS_LEVEL)
        rehearse(image, voter_change(asked))
        return image.version
    return (await client.change_voters(asked, timeout_s)).metadata_version

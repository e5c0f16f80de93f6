"""Administration of nodes: checks before a downtime, permanent removal, and changes of voters. Any node answers.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import uuid

from penstock.internal.v1 import controller_pb2 as controller
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.controller.registrations import rehearse, retirement, voter_change
from penstock.node.cluster.controller.topics import check_request_id
from penstock.node.cluster.downtime_checks import (
    NO_FAULTS,
    KnownFaults,
    all_objections,
    single_replica_partitions,
    topics_under_min_isr,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.health import NOTHING_KNOWN
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import cluster_service_pb2 as v1


def check_downtime(
    image: MetadataImage,
    node_id: int,
    controller: int | None,
    faults: KnownFaults = NO_FAULTS,
    *,
    allow_under_min_isr: bool = False,
) -> v1.CheckDowntimeResponse:
    """Return the objections to taking the node offline. Raises INVALID_ARGUMENT for an unknown node.

    Without a controller the metadata may be old, and no node can take over anything.
    """
    return _downtime(image, nodes_named(image, node_id, ""), controller, faults, allow_under_min_isr)


def check_machine_downtime(
    image: MetadataImage,
    machine: str,
    controller: int | None,
    faults: KnownFaults = NO_FAULTS,
    *,
    allow_under_min_isr: bool = False,
) -> v1.CheckDowntimeResponse:
    """Like `check_downtime`, for all nodes of a machine at once. Raises INVALID_ARGUMENT for an unknown machine."""
    return _downtime(image, nodes_named(image, 0, machine), controller, faults, allow_under_min_isr)


def nodes_named(image: MetadataImage, node_id: int, machine: str) -> set[int]:
    """Return the node, or all nodes of the machine. Raises INVALID_ARGUMENT."""
    if machine and node_id:
        raise PenstockError(Reason.INVALID_ARGUMENT, "set either node_id or machine, not both")
    if machine:
        topology = ClusterTopology.of(image.nodes.values())
        if not topology.nodes_on(machine):
            raise PenstockError(Reason.INVALID_ARGUMENT, topology.unknown_machine_text(machine))
        return set(topology.nodes_on(machine))
    if node_id not in image.nodes:
        text = f"no node {node_id} is registered, only {sorted(image.nodes)}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    return {node_id}


def _downtime(
    image: MetadataImage, node_ids: set[int], controller: int | None, faults: KnownFaults, allow_under_min_isr: bool
) -> v1.CheckDowntimeResponse:
    unknown = [NOTHING_KNOWN] if controller is None else []
    return v1.CheckDowntimeResponse(
        objections=[*unknown, *all_objections(image, node_ids, faults, allow_under_min_isr=allow_under_min_isr)],
        single_replicas=single_replica_partitions(image, *node_ids),
        under_min_isr=topics_under_min_isr(image, *node_ids),
        metadata_version=image.version,
        reserved_ms=0,
    )


async def reserve_downtime(
    client: ControllerClient,
    image: MetadataImage,
    asked: v1.CheckDowntimeRequest,
    faults: KnownFaults,
    timeout_s: float,
    holder: str = "",
) -> v1.CheckDowntimeResponse:
    """Have the controller check again, and reserve the restart (rule 83). Return what to add to this node's answer.

    `holder` says who asks, for the controller's log and for those who have to wait.
    """
    damaged = [controller.DamagedReplica(replica=replica, node_id=node) for replica, node in sorted(faults.damaged)]
    check_request_id(asked.request_id)
    request = controller.ReserveRestartRequest(
        node_ids=sorted(nodes_named(image, asked.node_id, asked.machine)),
        damaged=damaged,
        renew=asked.renew,
        request_id=asked.request_id or str(uuid.uuid4()),  # this node may have to repeat the request too
        holder=holder,
        allow_under_min_isr=asked.allow_under_min_isr,
    )
    try:
        answer = await client.reserve_restart(request, timeout_s)
    except PenstockError as error:
        return v1.CheckDowntimeResponse(objections=[f"the controller has not confirmed a reservation: {error}"])
    return v1.CheckDowntimeResponse(
        objections=answer.objections,
        reserved_ms=answer.reserved_ms,
        metadata_version=answer.metadata_version,
    )


async def retire(
    client: ControllerClient, image: MetadataImage, request: v1.RetireBrokerRequest, timeout_s: float
) -> int:
    """Drain or unregister a node. Return the metadata version that has the change. Raises INVALID_ARGUMENT."""
    controller_request = controller.RetireNodeRequest(node_id=request.node_id, unregister=request.unregister)
    if request.validate_only:
        rehearse(image, retirement(image, controller_request))
        return image.version
    return (await client.retire_node(controller_request, timeout_s)).metadata_version


async def change_voters(
    client: ControllerClient, image: MetadataImage, request: v1.ChangeVotersRequest, timeout_s: float
) -> int:
    """Begin to make a node a voter, or an observer. Return the change's metadata version. Raises INVALID_ARGUMENT."""
    controller_request = controller.ChangeVotersRequest(node_id=request.node_id, voter=request.voter)
    if request.validate_only:
        rehearse(image, voter_change(controller_request))
        return image.version
    return (await client.change_voters(controller_request, timeout_s)).metadata_version

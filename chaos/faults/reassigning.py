"""Helpers of the faults that move replicas: they call the controller as nodes do (ADR 11).

A request whose answer was lost is repeated: asking for the same target twice is one reassignment.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import grpc

from penstock.chaos.cluster import Action
from penstock.chaos.faults.base import FaultError, Site
from penstock.chaos.faults.targets import POLL_S, running
from penstock.client import ClusterDescription, PartitionDescription
from penstock.internal.v1 import controller_pb2, controller_pb2_grpc, metadata_pb2, raft_pb2
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

REPLICAS = 3
"""Replicas of each partition that the workloads write to."""
ASK_TIMEOUT_S = 10.0
"""Timeout of a request to the controller."""
ACCEPTED_TIMEOUT_S = 30.0
"""How long it may take to find a controller that accepts the request."""
JOINED_TIMEOUT_S = 60.0
"""How long a node may take to register after its start."""
DRAINED_TIMEOUT_S = 120.0
"""How long draining a node may take."""
_RETRIABLE = {Reason.NO_CONTROLLER, Reason.NOT_SERVING, Reason.OUTCOME_UNKNOWN, Reason.OVERLOADED}


@dataclass(frozen=True, slots=True)
class PartitionPlacement:
    """A partition with its present and its future replicas."""

    topic: str
    topic_id: bytes
    partition: int
    leader: int | None
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    target: tuple[int, ...] = ()

    @property
    def key(self) -> tuple[bytes, int]:
        """Topic id and partition."""
        return self.topic_id, self.partition


def missing_addresses(site: Site) -> str | None:
    """Return why the controller cannot be asked, or None."""
    if any(site.cluster.peer_address(node_id) is None for node_id in site.cluster.node_ids):
        return "the nodes' peer addresses are not known"
    return None


def missing_spare(site: Site) -> str | None:
    """Return why replicas cannot move elsewhere, or None."""
    count = len(site.cluster.node_ids)
    return None if count > REPLICAS else f"{count} nodes are too few to move {REPLICAS} replicas"


def settled(description: ClusterDescription) -> list[PartitionPlacement]:
    """Return the partitions that are not being reassigned, in order of topic and partition."""
    return [
        placement
        for topic in sorted(description.topics, key=lambda topic: topic.name)
        for placement in (_placement(topic.name, topic.topic_id, partition) for partition in topic.partitions)
        if len(placement.replicas) == topic.replication_factor
    ]


def held_by(description: ClusterDescription, node_id: int) -> list[tuple[PartitionPlacement, int]]:
    """Return the partitions with a replica on a node, and how many replicas each should have."""
    return [
        (_placement(topic.name, topic.topic_id, partition), topic.replication_factor)
        for topic in description.topics
        for partition in topic.partitions
        if node_id in partition.replicas
    ]


def _placement(topic: str, topic_id: bytes, described: PartitionDescription) -> PartitionPlacement:
    return PartitionPlacement(topic, topic_id, described.partition, described.leader, described.replicas, described.isr)


def off_node(
    placement: PartitionPlacement, factor: int, node_id: int, live: Sequence[int], load: Counter[int]
) -> tuple[int, ...]:
    """Return replicas without this node: the others stay, and the least loaded live nodes are added. Updates `load`."""
    kept = [replica for replica in placement.replicas if replica != node_id][:factor]
    others = sorted((other for other in live if other != node_id and other not in kept), key=load.__getitem__)
    added = others[: factor - len(kept)]
    load.update(added)
    return (*kept, *added)


async def describe(site: Site) -> ClusterDescription:
    """Return the newest metadata. Raises FaultError if no node answers."""
    description = await site.roles.describe()
    if description is None:
        raise FaultError("no node answers")
    return description


def live_nodes(description: ClusterDescription) -> list[int]:
    """Return the nodes that are registered and not fenced."""
    return sorted(broker.node_id for broker in description.brokers if not broker.fenced)


async def until_live(site: Site, enough: Callable[[Collection[int]], bool]) -> ClusterDescription:
    """Wait until enough nodes are live. Raises FaultError after JOINED_TIMEOUT_S."""
    try:
        async with asyncio.timeout(JOINED_TIMEOUT_S):
            while True:
                description = await site.roles.describe()
                if description is not None and enough(live_nodes(description)):
                    return description
                await asyncio.sleep(POLL_S)
    except TimeoutError as error:
        raise FaultError(f"not enough nodes are live after {JOINED_TIMEOUT_S:g} s") from error


async def with_spare(site: Site) -> ClusterDescription:
    """Make sure that more than REPLICAS nodes are live: start planned ones if needed, and wait for them."""
    cluster = site.cluster
    running_nodes = await running(cluster, cluster.node_ids)
    down = [node_id for node_id in cluster.node_ids if node_id not in {*running_nodes, *cluster.voters}]
    for node_id in down[: max(0, REPLICAS + 1 - len(running_nodes))]:
        await cluster.do(Action.START, node_id)
    return await until_live(site, lambda live: len(live) > REPLICAS)


@dataclass(frozen=True, slots=True)
class Answer:
    """The controller's answer to reassignments."""

    accepted: list[PartitionPlacement]
    refusal: str = ""
    """The first refusal."""


async def reassign(site: Site, placements: Iterable[PartitionPlacement]) -> Answer:
    """Move partitions to their `target`. Each can be refused. Raises FaultError if there is no controller."""
    requested = list(placements)
    if not requested:
        return Answer([])
    targets = [
        controller_pb2.PartitionTarget(
            topic_id=placement.topic_id, partition=placement.partition, replicas=placement.target
        )
        for placement in requested
    ]
    answer = await _call_controller(site, controller_pb2.ReassignPartitionsRequest(targets=targets))
    refused = [change for change in answer.changes if change.refusal]
    names = [f"{metadata_pb2.Refusal.Name(change.refusal)}: {change.detail}" for change in refused[:1]]
    accepted = [placement for placement, change in zip(requested, answer.changes, strict=True) if not change.refusal]
    return Answer(accepted, "".join(names))


async def reassign_some(site: Site, placements: Iterable[PartitionPlacement]) -> list[PartitionPlacement]:
    """Move partitions to their `target`. Return those that move. Raises FaultError if none does."""
    answer = await reassign(site, placements)
    if not answer.accepted:
        raise FaultError(f"no partition moves: {answer.refusal or 'none can'}")
    return answer.accepted


async def _call_controller(
    site: Site, request: controller_pb2.ReassignPartitionsRequest
) -> controller_pb2.ReassignPartitionsResponse:
    last_error = "no controller is known"
    try:
        async with asyncio.timeout(ACCEPTED_TIMEOUT_S):
            while True:
                described = await site.roles.describe()
                controller = None if described is None else described.controller
                address = None if controller is None else site.cluster.peer_address(controller)
                if described is not None and address is not None:
                    answer = await _ask(address, _for_controller(described), request)
                    if not isinstance(answer, PenstockError):
                        return answer
                    last_error = str(answer)
                await asyncio.sleep(POLL_S)
    except TimeoutError as error:
        raise FaultError(f"no controller accepted within {ACCEPTED_TIMEOUT_S:g} s: {last_error}") from error


def _for_controller(cluster: ClusterDescription) -> tuple[tuple[str, bytes], ...]:
    """Return the gRPC metadata that addresses a call to the controller. A cluster without a UUID needs none."""
    if not cluster.cluster_uuid:
        return ()
    callee = raft_pb2.Addressee(
        cluster_id=cluster.cluster_id, cluster_uuid=cluster.cluster_uuid, node_id=cluster.controller or 0
    )
    return (("penstock-addressee-bin", callee.SerializeToString()),)


async def _ask(
    address: str, metadata: tuple[tuple[str, bytes], ...], request: controller_pb2.ReassignPartitionsRequest
) -> controller_pb2.ReassignPartitionsResponse | PenstockError:
    """Ask one node. Errors after which a retry may help are returned; others are raised as FaultError."""
    async with grpc.aio.insecure_channel(address) as channel:
        stub = controller_pb2_grpc.ControllerServiceStub(channel)
        try:
            return await stub.ReassignPartitions(request, timeout=ASK_TIMEOUT_S, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            call_error = from_call(error)
            if call_error.reason in _RETRIABLE:
                return call_error
            raise FaultError(f"the controller refused: {call_error}") from error


async def drain(site: Site, node_id: int) -> int:
    """Move all replicas off a node, including those of new topics. Return how many. Raises FaultError after a timeout.

    A move in progress that would bring the node a replica gets another target.
    """
    moving: set[tuple[bytes, int]] = set()
    refusal = ""
    try:
        async with asyncio.timeout(DRAINED_TIMEOUT_S):
            while True:
                description = await site.roles.describe()
                if description is not None:
                    held = held_by(description, node_id)
                    if not held:
                        return len(moving)
                    fresh = [(placement, factor) for placement, factor in held if placement.key not in moving]
                    answer = await reassign(site, _placements_without(description, fresh, node_id))
                    moving.update(placement.key for placement in answer.accepted)
                    refusal = answer.refusal or refusal
                await asyncio.sleep(POLL_S)
    except TimeoutError as error:
        text = f"node {node_id} still has replicas after {DRAINED_TIMEOUT_S:g} s"
        raise FaultError(f"{text}; {len(moving)} moves were accepted, refused: {refusal or 'none'}") from error


def _placements_without(
    description: ClusterDescription, held: list[tuple[PartitionPlacement, int]], node_id: int
) -> Iterator[PartitionPlacement]:
    """Yield partitions with their new replicas. Those for which there are too few live nodes are skipped."""
    load = Counter(replica for topic in description.topics for found in topic.partitions for replica in found.replicas)
    live = live_nodes(description)
    for placement, factor in held:
        target = off_node(placement, factor, node_id, live, load)
        if len(target) == factor:
            yield replace(placement, target=target)

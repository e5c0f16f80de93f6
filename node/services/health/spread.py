"""Finds partition replicas and Raft voters that are spread badly over machines or racks, for GetHealth. Pure."""

from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from penstock.node.cluster.controller.placement import candidates
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.isr import is_full
from penstock.v1 import cluster_service_pb2 as pb


class BadlySpreadPartition(NamedTuple):
    """A partition whose replicas are on too few machines or racks."""

    topic: str
    partition: int
    text: str
    reason: str

    def problem(self) -> pb.HealthProblem:
        """Return it as GetHealth reports it."""
        return pb.HealthProblem(
            reason=self.reason,
            message=f"partition {self.partition} of {self.topic!r} {self.text}",
            metadata={"topic": self.topic, "partition": str(self.partition)},
        )


def on_shared_machines(image: MetadataImage) -> Iterator[BadlySpreadPartition]:
    """Yield the partitions with two replicas on a machine. A replica that moves within a machine counts once."""
    topology = ClusterTopology.of(image.nodes.values())
    if not topology.machines:
        return
    shared = cache(topology.shared_machines_text)
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            nodes = shared(info.original) or shared(info.target)
            if not nodes and info.adding and info.copies(info.replicas) > topology.machine_count(info.replicas):
                nodes = shared(info.replicas)  # the machine was named after the move had begun
            if nodes:
                text = f"has replicas that fail together: {nodes}"
                yield BadlySpreadPartition(topic.name, info.partition, text, reason="REPLICAS_SHARE_MACHINE")


def in_too_few_racks(image: MetadataImage) -> Iterator[BadlySpreadPartition]:
    """Yield the partitions that could use one more rack now, except those with two replicas on a machine."""
    topology = ClusterTopology.of(image.nodes.values())
    if topology.rack_count(image.nodes) <= 1:
        return
    usable = [node_id for node_id in candidates(image) if not is_full(image.nodes, node_id)]

    @cache
    def fault(replicas: tuple[int, ...]) -> str:
        machines, racks = topology.spread(replicas)
        # Report only if each replica has its own machine, some share a rack, and a better placement exists.
        if not racks < machines == len(replicas) or not any(topology.better_spreads(replicas, usable)):
            return ""
        return f"has {len(replicas)} replicas in {racks} rack{'s' * (racks != 1)}, and could use more"

    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            if text := fault(info.settled):
                yield BadlySpreadPartition(topic.name, info.partition, text, reason="REPLICAS_SHARE_RACK")


def voters_on_shared_machines(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Yield a problem if a machine has two voters."""
    voters = {node_id: node for node_id, node in image.nodes.items() if node.voter}
    if nodes := ClusterTopology.of(voters.values()).shared_machines_text(voters):
        yield pb.HealthProblem(reason="VOTERS_SHARE_MACHINE", message=f"some voters fail together: {nodes}")


def unnamed_machines(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Yield a warning if only some nodes name their machine."""
    unnamed_nodes = sorted(node_id for node_id, node in image.nodes.items() if not node.machine)
    if 0 < len(unnamed_nodes) < len(image.nodes):
        message = f"brokers {unnamed_nodes} name no machine, though others do: each counts as a machine of its own"
        yield pb.HealthProblem(reason="MACHINE_NOT_NAMED", message=message)

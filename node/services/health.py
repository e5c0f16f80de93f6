"""Finds the problems that GetHealth reports, in the metadata image."""

from collections.abc import Iterator, Mapping, Sequence

from penstock.protocol.versions import NodeVersion
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full, is_live
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1 import common_pb2 as common


def problems(image: MetadataImage, controller: int | None) -> list[pb.HealthProblem]:
    """Return all problems. For each partition, only the most severe one is returned."""
    found = of_cluster(image, controller)
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            found += _partition_problems(image.nodes, topic, info)
    return found


def of_cluster(image: MetadataImage, controller: int | None) -> list[pb.HealthProblem]:
    """Return the problems that are not those of partitions."""
    return [*_node_problems(image, controller), *_two_voters(image), *_kafka_problem(image)]


def warnings(image: MetadataImage) -> list[pb.HealthProblem]:
    """Return what should be changed, though the cluster is healthy with it."""
    return [*_even_voters(image), *_open_listeners(image), *_versions(image)]


def _voters(image: MetadataImage) -> list[int]:
    return [node.node_id for _, node in sorted(image.nodes.items()) if node.voter]


def _two_voters(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """One voter would be better: then only the failure of that one stops the cluster."""
    voters = _voters(image)
    if image.voter_change is None and len(voters) == 2:
        message = f"there are two voters, {voters}: the whole cluster stops if one of them does"
        yield pb.HealthProblem(reason="TWO_VOTERS", message=message)


def _even_voters(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Four voters survive one failure, as three do."""
    voters = _voters(image)
    if image.voter_change is None and len(voters) % 2 == 0 and len(voters) > 2:
        message = f"there are {len(voters)} voters, {voters}, which survive no more failures than {len(voters) - 1}"
        yield pb.HealthProblem(reason="EVEN_VOTERS", message=message)


def _open_listeners(image: MetadataImage) -> list[pb.HealthProblem]:
    return [
        pb.HealthProblem(
            reason="OPEN_LISTENER",
            message=f"other machines can reach broker {node.node_id}, and {', '.join(node.open_listeners)}",
            metadata={"node_id": str(node.node_id)},
        )
        for _, node in sorted(image.nodes.items())
        if node.open_listeners and not node.fenced
    ]


def _versions(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Nodes that are down count too: new features wait for them."""
    versions: dict[str, list[int]] = {}
    for node_id, node in sorted(image.nodes.items()):
        versions.setdefault(NodeVersion.of(node.version).version or "an unknown one", []).append(node_id)
    if len(versions) > 1:
        message = ", ".join(f"{version} on {nodes}" for version, nodes in versions.items())
        yield pb.HealthProblem(reason="MIXED_VERSIONS", message=f"the brokers run different versions: {message}")


def _node_problems(image: MetadataImage, controller: int | None) -> Iterator[pb.HealthProblem]:
    if controller is None:
        yield pb.HealthProblem(
            reason="NO_CONTROLLER",
            message="this node knows no controller: none is elected, or this node is cut off",
        )
    for node in sorted(image.nodes.values(), key=lambda node: node.node_id):
        if node.fenced:
            message = f"broker {node.node_id} at {node.client_address} is fenced: it has stopped or does not respond"
            yield pb.HealthProblem(reason="BROKER_FENCED", message=message, metadata={"node_id": str(node.node_id)})
        elif (problem := _store_problem(node)) is not None:
            yield problem
        if node.voter and not node.may_vote:
            message = (
                f"broker {node.node_id} came back with a new disk and does not vote yet; "
                "until it does, no other broker's disk may be lost"
            )
            yield pb.HealthProblem(
                reason="VOTER_NOT_ADMITTED", message=message, metadata={"node_id": str(node.node_id)}
            )


def _kafka_problem(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Kafka's clients cannot use the partitions that a node without an address for them leads."""
    live = [node for _, node in sorted(image.nodes.items()) if not node.fenced]
    without = [node.node_id for node in live if node.kafka_address is None]
    if without and len(without) < len(live):
        message = f"brokers {without} have no listener for Kafka's clients, others have one: set listen.kafka on all"
        yield pb.HealthProblem(reason="NO_KAFKA_LISTENER", message=message)


def _store_problem(node: NodeInfo) -> pb.HealthProblem | None:
    if node.store_state == common.STORE_STATE_FULL:
        reason = "STORE_FULL"
        text = "is full, refuses writes and leads only if no other broker can: delete or trim topics, or add space"
    elif node.store_state == common.STORE_STATE_NEARLY_FULL:
        reason, text = "STORE_NEARLY_FULL", "is nearly full: delete or trim topics, or add space"
    else:
        return None
    message = f"the store of broker {node.node_id} {text}"
    return pb.HealthProblem(reason=reason, message=message, metadata={"node_id": str(node.node_id)})


def partition_problem(topic: TopicInfo, info: PartitionInfo) -> str | None:
    """Return the reason of the partition's most severe problem, or None."""
    if info.leader == NO_LEADER:
        return "OFFLINE_PARTITION"
    if len(info.isr) < topic.config.min_insync_replicas:
        return "UNDER_MIN_ISR"
    return "UNDER_REPLICATED" if _missing(info) else None


def _missing(info: PartitionInfo) -> list[int]:
    """Return the replicas that should be in sync. Those that are being added do not count yet."""
    return sorted(set(info.original) - set(info.isr))


def _partition_problems(
    nodes: Mapping[int, NodeInfo], topic: TopicInfo, info: PartitionInfo
) -> Iterator[pb.HealthProblem]:
    reason = partition_problem(topic, info)
    if reason is None:
        return
    if reason == "OFFLINE_PARTITION":
        text = f"has no leader; ISR {list(info.isr)}, ELR {list(info.elr)}"
    elif reason == "UNDER_MIN_ISR":
        minimum = topic.config.min_insync_replicas
        text = f"refuses writes: only brokers {list(info.isr)} are in sync, the minimum is {minimum}"
        text += _why(nodes, _missing(info))
    else:
        text = f"is not in sync on brokers {_missing(info)}{_why(nodes, _missing(info))}"
    yield pb.HealthProblem(
        reason=reason,
        message=f"partition {info.partition} of {topic.name!r} {text}",
        metadata={"topic": topic.name, "partition": str(info.partition)},
    )


def _why(nodes: Mapping[int, NodeInfo], missing: Sequence[int]) -> str:
    down = [node_id for node_id in missing if not is_live(nodes, node_id)]
    full = [node_id for node_id in missing if node_id not in down and is_full(nodes, node_id)]
    causes = {"are down and get what they lack when they are back": down, "are full": full}
    return "".join(f"; {node_ids} {cause}" for cause, node_ids in causes.items() if node_ids)

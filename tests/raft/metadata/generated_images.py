"""Successive random images that share what has not changed, for code that looks only at differences.

They are wilder than those of a cluster: a node may change without its partitions, and any replica may lead.
"""

import random
from collections.abc import Iterator
from dataclasses import replace

from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.image import (
    NO_LEADER,
    Address,
    CompletedTopicCreation,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicInfo,
)
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.v1 import common_pb2 as common

NODE_IDS = range(1, 9)


def _node(node_id: int, rng: random.Random) -> NodeInfo:
    at = Address(f"node{node_id}", 1)
    return NodeInfo(
        *(node_id, rng.randrange(1, 3), b"store", b"start", at, at, rng.choice(["", "a", "b"])),
        fenced=rng.random() < 0.2,
        draining=rng.random() < 0.2,
        store_state=common.STORE_STATE_FULL if rng.random() < 0.2 else common.STORE_STATE_OK,
        kafka_address=None if rng.random() < 0.2 else at,
        machine=rng.choice(["", "", "m", "n"]),
    )


def _partition(index: int, rng: random.Random) -> PartitionInfo:
    replicas = tuple(rng.sample(NODE_IDS, rng.randint(1, 4)))
    isr = tuple(sorted(node for node in replicas if rng.random() < 0.8))
    elr = tuple(sorted(node for node in replicas if node not in isr and rng.random() < 0.5))
    leader = rng.choice([replicas[0], *isr, NO_LEADER])
    target = replicas[1:] if rng.random() < 0.2 else ()
    return PartitionInfo(index, replicas, isr, elr, leader, rng.randrange(300), rng.randrange(300), 1, target=target)


def _changed(topic: TopicInfo, rng: random.Random) -> TopicInfo:
    kept = [_partition(info.partition, rng) if rng.random() < 0.3 else info for info in topic.partitions]
    added = [_partition(len(kept) + index, rng) for index in range(rng.randrange(0 if kept else 1, 4))]
    return replace(topic, partitions=(*kept, *added), config=TopicConfig(unclean_leader_election=rng.random() < 0.5))


def _next(image: MetadataImage, rng: random.Random) -> MetadataImage:
    nodes, topics, version = image.nodes, image.topics, image.version + 1
    if rng.random() < 0.5:
        node_id = rng.choice(NODE_IDS)
        nodes = {**nodes, node_id: _node(node_id, rng)}
        if rng.random() < 0.1:
            del nodes[node_id]
    if rng.random() < 0.6:
        topics = {key: _changed(one, rng) if rng.random() < 0.2 else one for key, one in topics.items()}
        new = TopicInfo(rng.randbytes(16), f"t{rng.randrange(12)}", TopicConfig(), (), internal=rng.random() < 0.2)
        topics = {key: one for key, one in topics.items() if one.name != new.name}
        if rng.random() < 0.8:
            topics[new.topic_id] = _changed(new, rng)
    names = {one.name: key for key, one in topics.items()}
    requests = {f"r{name}": CompletedTopicCreation(key, name) for name, key in names.items()}
    return replace(image, version=version, nodes=nodes, topics=topics, topic_ids=names, requests=requests)


def images(seed: int, count: int = 40) -> Iterator[MetadataImage]:
    """Yield the same images for the same seed."""
    rng = random.Random(seed)
    image = MetadataImage(1, "c", SUPPORTED_LEVEL, {node: _node(node, rng) for node in NODE_IDS}, cluster_uuid="u")
    for _ in range(count):
        image = _next(image, rng)
        yield image

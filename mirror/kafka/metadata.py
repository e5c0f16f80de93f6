"""Merges the metadata from several Kafka brokers, and decides which answer wins where they disagree. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from penstock.protocol.address import Address

_READ = 3
"""Kafka's code of the ACL operation READ."""


class PartitionLeader(NamedTuple):
    """A partition's leader and its epoch. A field is -1 if there is no leader, or the broker reports no epochs."""

    node_id: int
    epoch: int


class TopicMetadata(NamedTuple):
    """The metadata of a topic, with the leader of each partition."""

    error_code: int
    topic_id: bytes = b""
    leaders: Mapping[int, PartitionLeader] = {}
    replication_factor: int = 0
    is_internal: bool = False
    is_readable: bool = True
    """Whether the user may read the topic. It can be False only if the request asked for the user's rights."""


class ClusterMetadata(NamedTuple):
    """The brokers and topics of a cluster. A topic that was asked for and does not exist has an error code."""

    brokers: Mapping[int, Address]
    topics: Mapping[str, TopicMetadata]


def metadata_of(response: Any) -> ClusterMetadata:
    """Return what a Metadata response says."""
    brokers = {one.node_id: Address(one.host, one.port) for one in response.brokers if 0 < one.port < 65536}
    return ClusterMetadata(brokers, {one.name: _topic(one) for one in response.topics if one.name})


def _topic(topic: Any) -> TopicMetadata:
    rights = topic.authorized_operations
    return TopicMetadata(
        topic.error_code,
        topic.topic_id.bytes if topic.topic_id else b"",
        {one.partition_index: PartitionLeader(one.leader_id, one.leader_epoch) for one in topic.partitions},
        min((len(one.replica_nodes) for one in topic.partitions), default=0),  # a reassignment adds replicas
        topic.is_internal,
        not rights or _READ in rights,  # Kafka 2.4 sends "unknown" as an empty set; a real one has DESCRIBE
    )


def merged(answers: Mapping[Address, ClusterMetadata], known: Mapping[str, TopicMetadata]) -> ClusterMetadata:
    """Return the newest of what several brokers say at one time, and of what was known.

    A broker that has lost the controller keeps reporting stale metadata, and the others no longer list it. A topic
    counts as deleted or recreated only if no answer has it as it was known. A leader epoch never goes back.
    """
    listed = [
        answer
        for address, answer in answers.items()
        if all(address in one.brokers.values() for one in answers.values())
    ]
    trusted = listed or list(answers.values())
    names = dict.fromkeys(name for answer in trusted for name in answer.topics)
    return ClusterMetadata(
        {node_id: address for answer in reversed(trusted) for node_id, address in answer.brokers.items()},
        {name: _newest([one.topics[name] for one in trusted if name in one.topics], known.get(name)) for name in names},
    )


def _newest(reported: Sequence[TopicMetadata], known: TopicMetadata | None) -> TopicMetadata:
    known_id = b"" if known is None else known.topic_id
    best = max(reported, key=lambda one: (bool(one.leaders), one.topic_id == known_id, not one.error_code))
    others = [one for one in reported if one is not best and one.topic_id == best.topic_id]
    if known is not None and known_id and known_id == best.topic_id:
        others.append(known)
    leaders = dict(best.leaders)
    for other in others if leaders else ():
        for index, leader in other.leaders.items():
            if index not in leaders or leader.epoch > leaders[index].epoch:
                leaders[index] = leader
    return best._replace(leaders=leaders)

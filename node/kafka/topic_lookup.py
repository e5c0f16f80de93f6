"""Resolves the topic that a request names, and finds the leader for clients that ask the wrong node (KIP-951)."""

from collections.abc import Iterable
from typing import NamedTuple

from penstock.node.guard.access.call_rules import TOPIC
from penstock.node.kafka.api import RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.metadata import address_of, leader_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import INTERNAL_TOPICS, MAX_TOPIC_NAME, topic_name_problem
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo

_ELSEWHERE = frozenset({ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH})


class LeaderHint(NamedTuple):
    """A partition's leader, as far as this node knows."""

    node_id: int
    leader_epoch: int


class BrokerEndpoint(NamedTuple):
    """The address at which Kafka's clients find a node. The fields are those of Kafka's NodeEndpoint."""

    node_id: int
    host: str
    port: int
    rack: str | None


def topic_of(context: RequestContext, asked: str | bytes) -> TopicInfo:
    """Return the topic with this name or id, if the client may use it.

    Raises UNKNOWN_TOPIC, NOT_SERVING and ACCESS_DENIED, which does not tell whether there is a topic with this name.
    """
    locator = context.services.locator
    if isinstance(asked, str):
        asked = asked[: MAX_TOPIC_NAME + 1]  # each partition's error repeats the name
        context.permissions.check(TOPIC, asked)
        return locator.topic_named(asked)
    topic = locator.topic_of(asked)
    context.permissions.check(TOPIC, topic.name)
    return topic


def valid_topic_of(context: RequestContext, name: str) -> TopicInfo:
    """Like `topic_of`, for the APIs in which Kafka tells an invalid name from an unknown one: INVALID_TOPIC_NAME."""
    name = name[: MAX_TOPIC_NAME + 1]
    context.permissions.check(TOPIC, name)
    if name not in INTERNAL_TOPICS and (problem := topic_name_problem(name)):
        raise PenstockError(Reason.INVALID_TOPIC_NAME, problem)
    return context.services.locator.topic_named(name)


def code_for(error: PenstockError, *, by_id: bool) -> ErrorCode:
    """Return the code of an error about a partition. After UNKNOWN_TOPIC_ID, a client looks up the topic's new id."""
    return ErrorCode.UNKNOWN_TOPIC_ID if by_id and error.reason is Reason.UNKNOWN_TOPIC else code_of(error)


def leader_after(code: ErrorCode, image: MetadataImage, topic_id: bytes, partition: int) -> LeaderHint | None:
    """Return the leader to try after an error, or None if the error does not mean that another node leads."""
    info = image.partition(topic_id, partition) if code in _ELSEWHERE else None
    if info is None or leader_of(image, info) < 0:
        return None
    return LeaderHint(info.leader, info.leader_epoch)


def endpoints(image: MetadataImage, leaders: Iterable[LeaderHint]) -> list[BrokerEndpoint]:
    """Return the addresses of these leaders, each once."""
    nodes = [image.nodes[node_id] for node_id in sorted({leader.node_id for leader in leaders})]
    return [BrokerEndpoint(node.node_id, *address_of(node), node.rack or None) for node in nodes]

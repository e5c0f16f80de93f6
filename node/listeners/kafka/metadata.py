"""Metadata: which nodes there are for Kafka's clients, and who leads what.

Only nodes with a Kafka address are shown. A partition whose leader has none has no leader for Kafka's clients.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, TOPIC
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.listeners.kafka.api import (
    DisconnectError,
    EncodedResponse,
    HandlerDependencies,
    RequestContext,
    StateKey,
)
from penstock.node.listeners.kafka.authorization import RequestPermissions
from penstock.node.listeners.kafka.errors import ErrorCode
from penstock.node.listeners.kafka.messages.metadata import (
    METADATA_RESPONSE,
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from penstock.node.listeners.kafka.startup_gate import (
    wait_for_startup,
)
from penstock.node.listeners.kafka.wire import WriteBuffer
from penstock.node.partitions.batch_formats import allow_kafka_batches, takes_kafka_batches
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import INTERNAL_TOPICS, topic_name_problem
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo

LEVEL_TIMEOUT_S = 10.0
CACHED_RESPONSES = 64
"""How many encoded answers are kept. Clients ask again and again for the same topics."""
MOST_TOPICS = 1_000
"""An answer to a request that names more topics is not kept."""
NOT_ASKED = -(2**31)
NO_ID = bytes(16)
NO_NODE = -1
_SINCE_NULL_IS_ALL = 1


class _MetadataCacheKey(NamedTuple):
    """All that a Metadata response depends on, apart from the image."""

    version: int
    controller_id: int
    request: object
    asker: CallerIdentity | None
    refused: frozenset[str]


class MetadataResponseCache:
    """A cache of encoded responses for one state of nodes, topics and users."""

    def __init__(self) -> None:
        self._image = MetadataImage()
        self._found: dict[_MetadataCacheKey, EncodedResponse] = {}

    def find(self, image: MetadataImage, key: _MetadataCacheKey) -> EncodedResponse | None:
        """Return an answer that was kept for this state."""
        known = self._image
        if image.nodes is not known.nodes or image.topics is not known.topics or image.access is not known.access:
            self._image, self._found = image, {}
        return self._found.get(key)

    def keep(self, key: _MetadataCacheKey, answer: EncodedResponse) -> EncodedResponse:
        """Keep an answer. Above the limit, forget the oldest one."""
        self._found[key] = answer
        if len(self._found) > CACHED_RESPONSES:
            del self._found[next(iter(self._found))]
        return answer


_CACHE = StateKey[MetadataResponseCache]()


async def answer(
    request: MetadataRequest, context: RequestContext, refused: frozenset[str] = frozenset()
) -> EncodedResponse:
    """Answer from this node's metadata. `refused`: topics that the client wants to have, but may not create."""
    await wait_for_startup(context.services)
    await _reach_level(context.services)
    image, version = context.services.image, context.version
    asked = request.topics if request.topics is None else tuple(request.topics)
    controller_id, permissions = controller_of(image, context.services.controller_id()), context.permissions
    key = _MetadataCacheKey(version, controller_id, request._replace(topics=asked), permissions.asker, refused)
    cache = context.services.state.get_or_create(_CACHE, MetadataResponseCache)
    kept = cache.find(image, key)
    if kept is not None:
        return kept
    out = WriteBuffer()
    found = response(image, request, version, controller_id, permissions)
    if refused:
        found = found._replace(topics=[_refused(topic) if topic.name in refused else topic for topic in found.topics])
    METADATA_RESPONSE.writers[version](out, found)
    encoded = EncodedResponse(out)
    return encoded if asked and len(asked) > MOST_TOPICS else cache.keep(key, encoded)


async def _reach_level(services: HandlerDependencies) -> None:
    """Let an upgraded cluster keep the addresses for Kafka's clients, which come here before they do anything else."""
    if takes_kafka_batches(services.image):
        return
    changed = asyncio.Event()
    end = services.view.subscribe(lambda _old, _new: changed.set())
    try:
        async with asyncio.timeout(LEVEL_TIMEOUT_S):
            await allow_kafka_batches(services.image, services.controller, LEVEL_TIMEOUT_S)
            while not live_brokers(services.image):
                await changed.wait()
                changed.clear()
    except (PenstockError, TimeoutError) as error:
        raise DisconnectError(f"the cluster cannot serve Kafka's clients yet: {error}") from error
    finally:
        end()


def response(
    image: MetadataImage, request: MetadataRequest, version: int, controller_id: int, permissions: RequestPermissions
) -> MetadataResponse:
    """Return the answer to a request."""
    brokers = [
        MetadataResponseBroker(node.node_id, *address_of(node), node.rack or None) for node in live_brokers(image)
    ]
    may = permissions.may
    every = request.topics is None or (not request.topics and version < _SINCE_NULL_IS_ALL)
    topics = (
        [
            _topic(image, image.topics[topic_id])
            for name, topic_id in sorted(image.topic_ids.items())
            if may(TOPIC, name)
        ]
        if every
        else [_named(image, asked, permissions) for asked in request.topics or ()]
    )
    if request.include_topic_authorized_operations:
        topics = [
            topic._replace(topic_authorized_operations=permissions.operations(TOPIC, topic.name or ""))
            for topic in topics
        ]
    operations = cluster_operations(permissions) if request.include_cluster_authorized_operations else NOT_ASKED
    return MetadataResponse(0, brokers, image.cluster_id, controller_id, topics, operations)


def cluster_operations(permissions: RequestPermissions) -> int:
    """Return what the client may do with the cluster. Nothing is shown to one that may not describe it."""
    may_ask = permissions.to("DescribeCluster").may(CLUSTER, CLUSTER_NAME)
    return permissions.operations(CLUSTER, CLUSTER_NAME) if may_ask else 0


def live_brokers(image: MetadataImage) -> list[NodeInfo]:
    """Return the nodes that Kafka's clients can use."""
    return [node for _, node in sorted(image.nodes.items()) if node.kafka_address is not None and not node.fenced]


def address_of(node: NodeInfo) -> tuple[str, int]:
    """Return host and port for Kafka's clients."""
    return ("", -1) if node.kafka_address is None else (node.kafka_address.host, node.kafka_address.port)


def controller_of(image: MetadataImage, leader: int | None) -> int:
    """Return the node that clients take for the controller. Any node passes their requests on."""
    brokers = [node.node_id for node in live_brokers(image)]
    return leader if leader in brokers and leader is not None else next(iter(brokers), NO_NODE)


def leader_of(image: MetadataImage, info: PartitionInfo) -> int:
    """Return the node where Kafka's clients find the partition, or -1."""
    node = image.nodes.get(info.leader)
    return NO_NODE if info.leader == NO_LEADER or node is None or node.kafka_address is None else info.leader


def offline_of(image: MetadataImage, replicas: Sequence[int]) -> list[int]:
    """Return the replicas that do not run."""
    return [node_id for node_id in replicas if node_id not in image.nodes or image.nodes[node_id].fenced]


def _named(image: MetadataImage, asked: MetadataRequestTopic, permissions: RequestPermissions) -> MetadataResponseTopic:
    by_id = asked.topic_id != NO_ID
    topic_id = asked.topic_id if by_id else image.topic_ids.get(asked.name or "")
    topic = None if topic_id is None else image.topics.get(topic_id)
    name = asked.name or "" if topic is None else topic.name
    if (topic is not None or not by_id) and not permissions.permits(TOPIC, name):  # whether there is one is not told
        return MetadataResponseTopic(ErrorCode.TOPIC_AUTHORIZATION_FAILED, None if by_id else name, asked.topic_id)
    if topic is not None:
        return _topic(image, topic)
    if by_id:
        return MetadataResponseTopic(ErrorCode.UNKNOWN_TOPIC_ID, None, asked.topic_id)
    return MetadataResponseTopic(code_of_missing(name), asked.name)


def code_of_missing(name: str) -> ErrorCode:
    """Return the code for a topic that is not there. Clients wait for an unknown one, but not for an invalid one."""
    is_possible = name in INTERNAL_TOPICS or topic_name_problem(name) is None
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if is_possible else ErrorCode.INVALID_TOPIC_EXCEPTION


def _refused(topic: MetadataResponseTopic) -> MetadataResponseTopic:
    return topic._replace(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED) if topic.error_code else topic


def _topic(image: MetadataImage, topic: TopicInfo) -> MetadataResponseTopic:
    partitions = [_partition(image, info) for info in topic.partitions]
    return MetadataResponseTopic(ErrorCode.NONE, topic.name, topic.topic_id, topic.internal, partitions)


def _partition(image: MetadataImage, info: PartitionInfo) -> MetadataResponsePartition:
    leader = leader_of(image, info)
    error = ErrorCode.NONE if leader != NO_NODE else ErrorCode.LEADER_NOT_AVAILABLE
    offline = offline_of(image, info.replicas)
    return MetadataResponsePartition(error, info.partition, leader, info.leader_epoch, info.replicas, info.isr, offline)

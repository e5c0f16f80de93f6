"""The Metadata API: the brokers that Kafka's clients can use, and the leader of each partition.

Only nodes that have a Kafka address on the client's listener are listed. If a partition's leader has none, the
partition appears leaderless to that client. No answer has an empty list of brokers.
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import cache
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, TOPIC
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.kafka.api import (
    DisconnectError,
    EncodedResponse,
    RequestContext,
    StateKey,
)
from penstock.node.kafka.authorization import RequestPermissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.metadata import (
    METADATA_RESPONSE,
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from penstock.node.kafka.startup_gate import (
    wait_for_startup,
)
from penstock.node.kafka.wire import WriteBuffer, put_ccount, put_count
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.limits import INTERNAL_TOPICS, topic_name_problem
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo

CACHED_RESPONSES = 64
"""How many encoded answers are kept. Clients ask again and again for the same topics."""
MOST_TOPICS = 1_000
"""The response to a request that names more topics than this is not cached."""
NOT_ASKED = -(2**31)  # Kafka's value for authorized operations that the request did not ask for
NO_ID = bytes(16)
NO_NODE = -1
PARTITIONS_AT_ONCE = 4_000
"""For a response with all topics, about this many partitions are encoded before the event loop does other work."""
MOST_PASSES = 3
"""How many passes encode the topics in portions, since they may change meanwhile. The rest is then encoded at once."""
_SINCE_NULL_IS_ALL = 1  # the first API version with this feature; before it, an empty list asks for all topics
_SINCE_LISTENER_NOT_FOUND = 6
_SINCE_OPERATIONS = 8


class _MetadataCacheKey(NamedTuple):
    """All that a Metadata response depends on, apart from the image."""

    version: int
    controller_id: int
    request: object
    asker: CallerIdentity | None  # the client, or None if no ACLs are enforced
    refused: frozenset[str]  # the topics that the client may not create


class MetadataResponseCache:
    """A cache of encoded responses for one state of nodes, topics and users."""

    def __init__(self) -> None:
        self._image = MetadataImage()
        self._found: dict[_MetadataCacheKey, EncodedResponse] = {}

    def find(self, image: MetadataImage, key: _MetadataCacheKey) -> EncodedResponse | None:
        """Return the cached response for this image and key, if there is one."""
        cached_image = self._image
        if (
            image.nodes is not cached_image.nodes
            or image.topics is not cached_image.topics
            or image.access is not cached_image.access
        ):
            self._image, self._found = image, {}
        return self._found.get(key)

    def keep(self, key: _MetadataCacheKey, answer: EncodedResponse) -> EncodedResponse:
        """Cache a response. Above the limit, evict the oldest one."""
        self._found[key] = answer
        if len(self._found) > CACHED_RESPONSES:
            del self._found[next(iter(self._found))]
        return answer


class TopicEncodingCache:
    """A cache of each topic's encoding in responses, by version. A change evicts only the topics that it affects."""

    def __init__(self) -> None:
        self._image = MetadataImage()
        self._found: dict[bytes, dict[int, bytes]] = {}
        self._preparing = asyncio.Lock()

    async def prepare(self, context: RequestContext) -> None:
        """Encode the topics that the client may see, in portions. A lock keeps it to one portion per loop turn."""
        version, permissions = context.version, context.permissions
        async with self._preparing:
            for _ in range(MOST_PASSES):
                image, work = context.advertised, 0  # `advertised`: the metadata, with the addresses of this listener
                self._follow(image)
                for topic in image.topics.values():
                    work += 1
                    if work > PARTITIONS_AT_ONCE:
                        work = 0
                        await asyncio.sleep(0)
                    if permissions.may(TOPIC, topic.name) and version not in self._found.get(topic.topic_id, ()):
                        self._encoded(topic, version)
                        work += len(topic.partitions)
                if context.advertised.topics is image.topics and context.advertised.nodes is image.nodes:
                    return

    def topics(self, image: MetadataImage, version: int, permissions: RequestPermissions) -> dict[str, bytes]:
        """Return the topics that the client may see, sorted by name. Call it after `prepare`, without an `await`.

        Clients match their patterns against these, and must not get a record again as a queue's dead letter.
        """
        self._follow(image)
        visible = [name for name in sorted(image.topic_ids) if permissions.may(TOPIC, name) and not origin_topic(name)]
        return {name: self._encoded(image.topics[image.topic_ids[name]], version) for name in visible}

    def _follow(self, image: MetadataImage) -> None:
        """Switch to `image`. Evict the topics that have changed, or that have a replica on a node that has."""
        old, self._image = self._image, image
        changed = {node_state[0] for node_state in _node_states(old) ^ _node_states(image)}
        if changed or image.topics is not old.topics:
            self._found = {
                topic_id: by_version
                for topic_id, by_version in self._found.items()
                if (topic := old.topics[topic_id]) is image.topics.get(topic_id)
                and (not changed or changed.isdisjoint(chain.from_iterable(map(_REPLICAS, topic.partitions))))
            }

    def _encoded(self, topic: TopicInfo, version: int) -> bytes:
        by_version = self._found.setdefault(topic.topic_id, {})
        if version not in by_version:
            before, after = _around_topics(version)
            data = _written(MetadataResponse(topics=[_topic(self._image, topic)]), version)
            by_version[version] = data[before : len(data) - after]
        return by_version[version]


_REPLICAS = attrgetter("replicas")


def _node_states(image: MetadataImage) -> set[tuple[int, bool, bool]]:
    """Return each node's id with the properties on which `leader_of` and `offline_of` depend."""
    return {(node_id, node.fenced, node.kafka_address is None) for node_id, node in image.nodes.items()}


def _written(message: MetadataResponse, version: int) -> bytes:
    if version < _SINCE_LISTENER_NOT_FOUND:
        topics = [topic._replace(partitions=[*map(_for_old_clients, topic.partitions)]) for topic in message.topics]
        message = message._replace(topics=topics)
    out = WriteBuffer()
    METADATA_RESPONSE.writers[version](out, message)
    return bytes(out)


def _for_old_clients(partition: MetadataResponsePartition) -> MetadataResponsePartition:
    return partition._replace(error_code=ErrorCode.LEADER_NOT_AVAILABLE) if partition.error_code else partition


@cache
def _around_topics(version: int) -> tuple[int, int]:
    """Return how many bytes of an empty response precede and follow its topics. Their count comes right before them."""
    empty, with_one_topic = (
        _written(MetadataResponse(topics=topics), version) for topics in ([], [MetadataResponseTopic()])
    )
    before = 1 + next(at for at, byte in enumerate(empty) if byte != with_one_topic[at])
    return before, len(empty) - before


def _with_topics(empty: bytes, topics: Collection[bytes], version: int) -> bytes:
    """Insert these encoded topics into a response that was written without any."""
    put = put_ccount if version >= METADATA_RESPONSE.flexible else put_count
    zero_count, count = bytearray(), bytearray()
    put(zero_count, 0)
    put(count, len(topics))
    at = len(empty) - _around_topics(version)[1]
    return b"".join((empty[: at - len(zero_count)], count, *topics, empty[at:]))


def _with_operations(topic: bytes, operations: int, version: int) -> bytes:
    """Set an encoded topic's authorized operations. That is its last field, before the empty tagged ones."""
    field_end = len(topic) - (version >= METADATA_RESPONSE.flexible)
    return topic[: field_end - 4] + operations.to_bytes(4, "big", signed=True) + topic[field_end:]


_CACHES = StateKey[dict[str, tuple[MetadataResponseCache, TopicEncodingCache]]]()


def _caches(context: RequestContext) -> tuple[MetadataResponseCache, TopicEncodingCache]:
    """Return the caches of the client's listener."""
    caches, name = context.services.state.get_or_create(_CACHES, dict), context.connection.listener.name
    return caches.get(name) or caches.setdefault(name, (MetadataResponseCache(), TopicEncodingCache()))


async def answer(
    request: MetadataRequest, context: RequestContext, refused: frozenset[str] = frozenset()
) -> EncodedResponse:
    """Answer from this node's metadata. `refused`: topics that the client wants to have, but may not create."""
    await wait_for_startup(context.services)
    if not context.services.access.authorizer.is_current():  # the node is starting, or is cut off
        raise DisconnectError("the node does not serve, and its metadata may be outdated")
    services, version, permissions = context.services, context.version, context.permissions
    requested = request.topics if request.topics is None else tuple(request.topics)
    responses, encodings = _caches(context)

    def key_now() -> _MetadataCacheKey:
        controller_id = controller_of(context.advertised, services.controller_id())
        return _MetadataCacheKey(version, controller_id, request._replace(topics=requested), permissions.asker, refused)

    key = key_now()
    if (cached := responses.find(context.advertised, key)) is not None:
        return cached
    if requested is None or (not requested and version < _SINCE_NULL_IS_ALL):
        await encodings.prepare(context)
        key = key_now()
        cached = responses.find(context.advertised, key)
        return cached or responses.keep(key, _all_topics(request, context, key.controller_id, encodings))
    message = response(context.advertised, request, key.controller_id, permissions)
    if refused:
        message = message._replace(
            topics=[_refused(topic) if topic.name in refused else topic for topic in message.topics]
        )
    encoded = EncodedResponse(_written(message, version))
    return encoded if len(requested) > MOST_TOPICS else responses.keep(key, encoded)


def _all_topics(
    request: MetadataRequest, context: RequestContext, controller_id: int, encodings: TopicEncodingCache
) -> EncodedResponse:
    image, version, permissions = context.advertised, context.version, context.permissions
    topics = encodings.topics(image, version, permissions)
    if request.include_topic_authorized_operations and version >= _SINCE_OPERATIONS:
        for name, topic in topics.items():
            topics[name] = _with_operations(topic, permissions.operations(TOPIC, name), version)
    empty = _written(response(image, request, controller_id, permissions), version)
    return EncodedResponse(_with_topics(empty, topics.values(), version))


def response(
    image: MetadataImage, request: MetadataRequest, controller_id: int, permissions: RequestPermissions
) -> MetadataResponse:
    """Return the answer to a request, with the topics that it names."""
    brokers = [
        MetadataResponseBroker(node.node_id, *address_of(node), node.rack or None) for node in live_brokers(image)
    ]
    topics = [_named(image, requested, permissions) for requested in request.topics or ()]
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
    """Return the nodes that Kafka's clients can use. Raises DisconnectError if there is none.

    A client replaces its brokers with those of an answer. After an empty list, librdkafka may never connect again.
    """
    nodes = [node for _, node in sorted(image.nodes.items()) if node.kafka_address is not None and not node.fenced]
    if not nodes:
        raise DisconnectError("no node serves at its listener, so it must keep the brokers that it knows")
    return nodes


def address_of(node: NodeInfo) -> tuple[str, int]:
    """Return host and port for Kafka's clients."""
    return ("", -1) if node.kafka_address is None else (node.kafka_address.host, node.kafka_address.port)


def controller_of(image: MetadataImage, leader: int | None) -> int:
    """Return the node that is shown to clients as the controller. Any node passes their requests on.

    Raises as `live_brokers` does.
    """
    brokers = [node.node_id for node in live_brokers(image)]
    return leader if leader in brokers and leader is not None else brokers[0]


def leader_of(image: MetadataImage, info: PartitionInfo) -> int:
    """Return the node where Kafka's clients find the partition, or -1."""
    node = image.nodes.get(info.leader)
    return NO_NODE if info.leader == NO_LEADER or node is None or node.kafka_address is None else info.leader


def leader_error(image: MetadataImage, info: PartitionInfo) -> ErrorCode:
    """Return why Kafka's clients find no leader of the partition, or NONE."""
    if leader_of(image, info) != NO_NODE:
        return ErrorCode.NONE
    return ErrorCode.LISTENER_NOT_FOUND if info.leader in image.nodes else ErrorCode.LEADER_NOT_AVAILABLE


def offline_of(image: MetadataImage, replicas: Sequence[int]) -> list[int]:
    """Return the replicas that are offline."""
    return [node_id for node_id in replicas if node_id not in image.nodes or image.nodes[node_id].fenced]


def _named(
    image: MetadataImage, requested: MetadataRequestTopic, permissions: RequestPermissions
) -> MetadataResponseTopic:
    by_id = requested.topic_id != NO_ID
    topic_id = requested.topic_id if by_id else image.topic_ids.get(requested.name or "")
    topic = None if topic_id is None else image.topics.get(topic_id)
    name = requested.name or "" if topic is None else topic.name
    if (topic is not None or not by_id) and not permissions.permits(TOPIC, name):  # do not reveal whether it exists
        return MetadataResponseTopic(ErrorCode.TOPIC_AUTHORIZATION_FAILED, None if by_id else name, requested.topic_id)
    if topic is not None:
        return _topic(image, topic)
    if by_id:
        return MetadataResponseTopic(ErrorCode.UNKNOWN_TOPIC_ID, None, requested.topic_id)
    return MetadataResponseTopic(code_of_missing(name), requested.name)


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
    leader, error = leader_of(image, info), leader_error(image, info)
    offline = offline_of(image, info.replicas)
    return MetadataResponsePartition(error, info.partition, leader, info.leader_epoch, info.replicas, info.isr, offline)

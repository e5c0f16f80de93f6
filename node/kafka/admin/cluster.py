"""Kafka's admin APIs for the cluster's layout: brokers, partitions, log directories, reassignments and elections."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from penstock.node.cluster.partition_admin import (
    PartitionChangeResults,
    elect_preferred_leaders,
    led_by_others,
    reassign,
)
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext, controller_timeout_s, wait_for_metadata
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages.alter_partition_reassignments import (
    ALTER_PARTITION_REASSIGNMENTS_REQUEST,
    ALTER_PARTITION_REASSIGNMENTS_RESPONSE,
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from penstock.node.kafka.messages.describe_cluster import (
    DESCRIBE_CLUSTER_REQUEST,
    DESCRIBE_CLUSTER_RESPONSE,
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from penstock.node.kafka.messages.describe_log_dirs import (
    DESCRIBE_LOG_DIRS_REQUEST,
    DESCRIBE_LOG_DIRS_RESPONSE,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from penstock.node.kafka.messages.describe_topic_partitions import (
    DESCRIBE_TOPIC_PARTITIONS_REQUEST,
    DESCRIBE_TOPIC_PARTITIONS_RESPONSE,
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)
from penstock.node.kafka.messages.elect_leaders import (
    ELECT_LEADERS_REQUEST,
    ELECT_LEADERS_RESPONSE,
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from penstock.node.kafka.messages.list_partition_reassignments import (
    LIST_PARTITION_REASSIGNMENTS_REQUEST,
    LIST_PARTITION_REASSIGNMENTS_RESPONSE,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from penstock.node.kafka.metadata import (
    NOT_ASKED,
    address_of,
    cluster_operations,
    code_of_missing,
    controller_of,
    leader_error,
    leader_of,
    live_brokers,
    offline_of,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, PartitionInfo, TopicInfo
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as pb

# ---- descriptions of nodes, partitions, reassignments and log sizes

BROKERS = 1
"""The only endpoint type that DescribeCluster supports."""
MOST_PARTITIONS = 2_000
"""The maximum number of partitions in a DescribeTopicPartitions response. A cursor says where to continue."""


async def describe_cluster(request: DescribeClusterRequest, context: RequestContext) -> DescribeClusterResponse:
    """Return the nodes that have an address for Kafka's clients. Raises DisconnectError if none of them serves."""
    image = context.advertised
    if request.endpoint_type != BROKERS:
        text = "controllers have no listener for Kafka's clients: ask for the brokers"
        return DescribeClusterResponse(0, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE, text, request.endpoint_type)
    nodes = live_brokers(image)
    if request.include_fenced_brokers:
        nodes = [node for _, node in sorted(image.nodes.items()) if node.kafka_address is not None]
    brokers = [DescribeClusterBroker(node.node_id, *address_of(node), node.rack or None, node.fenced) for node in nodes]
    operations = cluster_operations(context.permissions) if request.include_cluster_authorized_operations else NOT_ASKED
    controller = controller_of(image, context.services.controller_id())
    return DescribeClusterResponse(0, ErrorCode.NONE, None, BROKERS, image.cluster_id, controller, brokers, operations)


async def describe_partitions(
    request: DescribeTopicPartitionsRequest, context: RequestContext
) -> DescribeTopicPartitionsResponse:
    """Describe topics in the order of their names, up to a number of partitions."""
    image, topics = context.advertised, list[DescribeTopicPartitionsResponseTopic]()
    partitions_left = max(1, min(MOST_PARTITIONS, request.response_partition_limit))
    begin = request.cursor or Cursor()
    permissions, named = context.permissions, {topic.name for topic in request.topics}
    for name in sorted(named or image.topic_ids):
        if name < begin.topic_name or (not named and not permissions.may(TOPIC, name)):
            continue
        if not permissions.permits(TOPIC, name):
            topics.append(DescribeTopicPartitionsResponseTopic(ErrorCode.TOPIC_AUTHORIZATION_FAILED, name))
            continue
        topic_id = image.topic_ids.get(name)
        if topic_id is None:
            topics.append(DescribeTopicPartitionsResponseTopic(code_of_missing(name), name))
            continue
        first = begin.partition_index if name == begin.topic_name else 0
        if not partitions_left:
            return DescribeTopicPartitionsResponse(0, topics, Cursor(name, first))
        topic = image.topics[topic_id]
        page = topic.partitions[first : first + partitions_left]
        topics.append(_topic(image, topic, page, permissions.operations(TOPIC, name)))
        partitions_left -= len(page)
        if first + len(page) < len(topic.partitions):
            return DescribeTopicPartitionsResponse(0, topics, Cursor(name, first + len(page)))
    return DescribeTopicPartitionsResponse(0, topics)


def _topic(
    image: MetadataImage, topic: TopicInfo, partitions: tuple[PartitionInfo, ...], operations: int
) -> DescribeTopicPartitionsResponseTopic:
    described = []
    for info in partitions:
        leader, code = leader_of(image, info), leader_error(image, info)
        offline = offline_of(image, info.replicas)
        described.append(
            DescribeTopicPartitionsResponsePartition(
                code, info.partition, leader, info.leader_epoch, info.replicas, info.isr, info.elr, [], offline
            )
        )
    return DescribeTopicPartitionsResponseTopic(
        ErrorCode.NONE, topic.name, topic.topic_id, topic.internal, described, operations
    )


async def list_reassignments(
    request: ListPartitionReassignmentsRequest, context: RequestContext
) -> ListPartitionReassignmentsResponse:
    """Return the partitions that are being moved."""
    try:
        context.permissions.check_cluster()
    except PenstockError as error:
        return ListPartitionReassignmentsResponse(0, code_of(error), error.message)
    wanted = None if request.topics is None else {topic.name: topic.partition_indexes for topic in request.topics}
    moving = []
    for topic in context.services.image.topics.values():
        partitions = [
            OngoingPartitionReassignment(info.partition, info.replicas, info.adding, info.removing)
            for info in topic.partitions
            if info.target and (wanted is None or info.partition in wanted.get(topic.name, ()))
        ]
        if partitions:
            moving.append(OngoingTopicReassignment(topic.name, partitions))
    return ListPartitionReassignmentsResponse(0, ErrorCode.NONE, None, moving)


async def describe_log_dirs(request: DescribeLogDirsRequest, context: RequestContext) -> DescribeLogDirsResponse:
    """Return the sizes of this node's logs. The data directory is the only log directory."""
    if not context.permissions.permits(CLUSTER, CLUSTER_NAME):
        return DescribeLogDirsResponse(0, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    wanted = None if request.topics is None else {topic.topic: frozenset(topic.partitions) for topic in request.topics}
    topics: dict[str, list[DescribeLogDirsPartition]] = {}
    for name, partition in _sizes(context):
        if wanted is None or partition.partition_index in wanted.get(name, ()):
            topics.setdefault(name, []).append(partition)
    topic_results = [DescribeLogDirsTopic(name, partitions) for name, partitions in sorted(topics.items())]
    disk_space = context.services.room()
    result = DescribeLogDirsResult(
        ErrorCode.NONE, str(context.services.config.data_dir), topic_results, disk_space.capacity, disk_space.free
    )
    return DescribeLogDirsResponse(0, ErrorCode.NONE, [result])


def _sizes(context: RequestContext) -> Iterator[tuple[str, DescribeLogDirsPartition]]:
    image = context.services.image
    for log in context.services.replicas.logs():
        topic, replica = image.topics.get(log.key.topic_id), context.services.replicas.find(log.key)
        if topic is not None and replica is not None:
            lag = max(0, replica.high_watermark - replica.log_end_offset)
            yield topic.name, DescribeLogDirsPartition(log.key.partition, log.state.size_bytes, lag)


# ---- ElectLeaders, AlterPartitionReassignments
#
# The controller decides; this node answers when its own metadata shows the change.

PREFERRED = 0
"""The election type for preferred leaders. The other type is an unclean election."""


class _RequestedPartition(NamedTuple):
    """A partition as a request names it."""

    topic: str
    partition: int


class _PartitionChangeResult(NamedTuple):
    """The error code and message for one partition of an election or a reassignment."""

    code: ErrorCode = ErrorCode.NONE
    text: str | None = None


def _outcome(error: PenstockError | None) -> _PartitionChangeResult:
    return _PartitionChangeResult() if error is None else _PartitionChangeResult(code_of(error), error.message)


def _found(image: MetadataImage, key: _RequestedPartition) -> PartitionInfo | None:
    return image.partition(image.topic_ids.get(key.topic, b""), key.partition)


def _missing(key: _RequestedPartition) -> _PartitionChangeResult:
    return _PartitionChangeResult(
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {key.partition} of {key.topic!r}"
    )


# ---- leaders


async def elect_leaders(request: ElectLeadersRequest, context: RequestContext) -> ElectLeadersResponse:
    """Elect the preferred leaders of the named partitions, or of all partitions that another replica leads.

    An out-of-sync replica is never elected, whichever election type is requested.
    """
    image, named = context.services.image, request.topic_partitions
    if named is None:
        requested = [
            _RequestedPartition(image.topics[one.topic_id].name, one.partition) for one in led_by_others(image)
        ]
    else:
        requested = [_RequestedPartition(topic.topic, partition) for topic in named for partition in topic.partitions]
    outcomes: dict[_RequestedPartition, _PartitionChangeResult]
    try:
        with context.permissions.changing(CLUSTER, CLUSTER_NAME):
            outcomes = {key: _without_election(image, key, request.election_type) for key in requested}
            await _elect([key for key in requested if outcomes[key].code is ErrorCode.NONE], outcomes, request, context)
    except PenstockError as error:
        failed = _outcome(error)
        return ElectLeadersResponse(0, failed.code, _results(dict.fromkeys(requested if named else (), failed)))
    return ElectLeadersResponse(0, ErrorCode.NONE, _results(outcomes))


def _without_election(image: MetadataImage, key: _RequestedPartition, kind: int) -> _PartitionChangeResult:
    """Return the outcome if there is no election to hold, else NONE."""
    info = _found(image, key)
    if info is None:
        return _missing(key)
    is_led = info.leader == info.replicas[0] if kind == PREFERRED else info.leader != NO_LEADER
    if is_led:
        return _PartitionChangeResult(
            ErrorCode.ELECTION_NOT_NEEDED, f"node {info.leader} leads partition {key.partition}"
        )
    if kind == PREFERRED:
        return _PartitionChangeResult()
    text = f"no replica in sync is up, and no other may lead: start one of the nodes {sorted({*info.isr, *info.elr})}"
    return _PartitionChangeResult(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, text)


async def _elect(
    keys: Sequence[_RequestedPartition],
    outcomes: dict[_RequestedPartition, _PartitionChangeResult],
    request: ElectLeadersRequest,
    context: RequestContext,
) -> None:
    if not keys:
        return
    ids = context.services.image.topic_ids
    requested = [common.TopicPartition(topic_id=ids[key.topic], partition=key.partition) for key in keys]
    answer = await elect_preferred_leaders(
        context.services.controller, requested, controller_timeout_s(request.timeout_ms)
    )
    await wait_for_metadata(context, answer.metadata_version)
    for key, error in zip(keys, answer.errors, strict=True):
        outcome = _outcome(error)
        if outcome.code is ErrorCode.LEADER_NOT_AVAILABLE:
            outcome = outcome._replace(code=ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE)
        outcomes[key] = outcome


def _results(outcomes: dict[_RequestedPartition, _PartitionChangeResult]) -> list[ReplicaElectionResult]:
    topics: dict[str, list[PartitionResult]] = {}
    for key, outcome in outcomes.items():
        topics.setdefault(key.topic, []).append(PartitionResult(key.partition, *outcome))
    return [ReplicaElectionResult(name, results) for name, results in topics.items()]


# ---- replicas


async def alter_reassignments(
    request: AlterPartitionReassignmentsRequest, context: RequestContext
) -> AlterPartitionReassignmentsResponse:
    """Start reassignments of partitions, or cancel them."""
    image = context.services.image
    requested = {
        _RequestedPartition(topic.name, one.partition_index): one
        for topic in request.topics
        for one in topic.partitions
    }
    may_resize = request.allow_replication_factor_change
    outcomes = {key: _refusal(image, key, one, may_resize=may_resize) for key, one in requested.items()}
    keys = [key for key, outcome in outcomes.items() if outcome.code is ErrorCode.NONE]
    try:
        with context.permissions.changing(CLUSTER, CLUSTER_NAME):
            answer = await _reassign(keys, requested, controller_timeout_s(request.timeout_ms), context)
    except PenstockError as error:
        return AlterPartitionReassignmentsResponse(0, may_resize, *_outcome(error))
    await wait_for_metadata(context, answer.metadata_version)
    for key, problem in zip(keys, answer.errors, strict=True):
        outcome = _outcome(problem)
        if problem is not None and problem.reason is Reason.INVALID_ARGUMENT:
            outcome = outcome._replace(code=ErrorCode.INVALID_REPLICA_ASSIGNMENT)
        outcomes[key] = outcome
    topics: dict[str, list[ReassignablePartitionResponse]] = {}
    for key, outcome in outcomes.items():
        topics.setdefault(key.topic, []).append(ReassignablePartitionResponse(key.partition, *outcome))
    responses = [ReassignableTopicResponse(name, partitions) for name, partitions in topics.items()]
    return AlterPartitionReassignmentsResponse(0, may_resize, ErrorCode.NONE, None, responses)


def _refusal(
    image: MetadataImage, key: _RequestedPartition, requested: ReassignablePartition, *, may_resize: bool
) -> _PartitionChangeResult:
    info = _found(image, key)
    if info is None:
        return _missing(key)
    if requested.replicas is None and not info.target:
        return _PartitionChangeResult(
            ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, f"partition {key.partition} is not being moved"
        )
    current_factor = len(info.target or info.replicas)
    if requested.replicas is not None and len(requested.replicas) != current_factor and not may_resize:
        text = f"the replication factor would change from {current_factor} to {len(requested.replicas)}"
        return _PartitionChangeResult(ErrorCode.INVALID_REPLICATION_FACTOR, text)
    return _PartitionChangeResult()


async def _reassign(
    keys: Sequence[_RequestedPartition],
    requested: dict[_RequestedPartition, ReassignablePartition],
    timeout_s: float,
    context: RequestContext,
) -> PartitionChangeResults:
    image = context.services.image
    reassignments = [
        pb.PartitionReassignment(
            topic_id=image.topic_ids[key.topic],
            partition=key.partition,
            replicas=[max(0, node) for node in requested[key].replicas or ()],
            cancel=requested[key].replicas is None,
        )
        for key in keys
    ]
    return await reassign(context.services.controller, image, reassignments, timeout_s)


APIS = (
    KafkaApi(35, "DescribeLogDirs", 1, 5, DESCRIBE_LOG_DIRS_REQUEST, DESCRIBE_LOG_DIRS_RESPONSE, describe_log_dirs),
    KafkaApi(
        46,
        "ListPartitionReassignments",
        0,
        0,
        LIST_PARTITION_REASSIGNMENTS_REQUEST,
        LIST_PARTITION_REASSIGNMENTS_RESPONSE,
        list_reassignments,
    ),
    KafkaApi(60, "DescribeCluster", 0, 2, DESCRIBE_CLUSTER_REQUEST, DESCRIBE_CLUSTER_RESPONSE, describe_cluster),
    KafkaApi(
        75,
        "DescribeTopicPartitions",
        0,
        0,
        DESCRIBE_TOPIC_PARTITIONS_REQUEST,
        DESCRIBE_TOPIC_PARTITIONS_RESPONSE,
        describe_partitions,
    ),
    KafkaApi(43, "ElectLeaders", 0, 2, ELECT_LEADERS_REQUEST, ELECT_LEADERS_RESPONSE, elect_leaders),
    KafkaApi(
        45,
        "AlterPartitionReassignments",
        0,
        1,
        ALTER_PARTITION_REASSIGNMENTS_REQUEST,
        ALTER_PARTITION_REASSIGNMENTS_RESPONSE,
        alter_reassignments,
    ),
)

"""Kafka's CreateTopics, DeleteTopics, CreatePartitions and DeleteRecords, and Metadata, which may create topics.

The controller decides; this node answers when its own metadata shows the change. `limits.heavy.gather` is an
`asyncio.gather` that starts its tasks in slices. The leading 0 of each response is `throttle_time_ms`.
"""

from collections import Counter
from collections.abc import Sequence

from penstock.node.cluster.controller.topics import default_factor
from penstock.node.guard.access.audit import noting
from penstock.node.guard.access.audit_details import Detail
from penstock.node.guard.access.call_rules import TOPIC
from penstock.node.kafka.admin.configs import shown
from penstock.node.kafka.admin.kafka_connect import with_lag_for_connect
from penstock.node.kafka.admin.topic_settings import change, in_kafkas_words
from penstock.node.kafka.api import (
    EncodedResponse,
    KafkaApi,
    RequestContext,
    controller_timeout_s,
    wait_for_metadata,
)
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages.create_partitions import (
    CREATE_PARTITIONS_REQUEST,
    CREATE_PARTITIONS_RESPONSE,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from penstock.node.kafka.messages.create_topics import (
    CREATE_TOPICS_REQUEST,
    CREATE_TOPICS_RESPONSE,
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from penstock.node.kafka.messages.delete_records import (
    DELETE_RECORDS_REQUEST,
    DELETE_RECORDS_RESPONSE,
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from penstock.node.kafka.messages.delete_topics import (
    DELETE_TOPICS_REQUEST,
    DELETE_TOPICS_RESPONSE,
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from penstock.node.kafka.messages.metadata import METADATA_REQUEST, METADATA_RESPONSE, MetadataRequest
from penstock.node.kafka.metadata import NO_ID, answer
from penstock.node.kafka.topic_lookup import code_for, topic_of
from penstock.node.requests.trims import log_trimmed
from penstock.node.requests.validation import refuse_internal
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import topic_name_problem
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.topic_config import from_proto
from penstock.v1 import topic_service_pb2 as pb

EVERYTHING = -1
"""The offset of DeleteRecords that deletes all that is committed."""
_TWICE = "the request names this topic more than once"


# ---- creation


async def create_topics(request: CreateTopicsRequest, context: RequestContext) -> CreateTopicsResponse:
    """Create topics. Each has its own result. A duplicate name is refused, because it is ambiguous."""
    names = Counter(topic.name for topic in request.topics)
    results = await context.connection.limits.heavy.gather(
        _create(topic, request, context) for topic in request.topics if names[topic.name] == 1
    )
    duplicates = [
        CreatableTopicResult(name, NO_ID, ErrorCode.INVALID_REQUEST, _TWICE, configs=None)
        for name, count in names.items()
        if count > 1
    ]
    return CreateTopicsResponse(0, [*results, *duplicates])


async def _create(topic: CreatableTopic, request: CreateTopicsRequest, context: RequestContext) -> CreatableTopicResult:
    permissions = context.permissions
    try:
        with permissions.changing(
            TOPIC, topic.name, is_allowed=permissions.has_cluster, is_dry_run=request.validate_only
        ):
            creation = _creation(topic, context, validate_only=request.validate_only)
            response = await context.services.controller.create_topic(
                creation, controller_timeout_s(request.timeout_ms)
            )
    except PenstockError as error:
        return CreatableTopicResult(topic.name, NO_ID, _code(topic, error), in_kafkas_words(error), configs=None)
    await wait_for_metadata(context, response.metadata_version)
    if not request.validate_only:
        timeout_s = controller_timeout_s(request.timeout_ms)
        await context.services.queues.priority_topics.on_created(topic.name, permissions.caller, timeout_s)
    created = response.topic
    count, factor = len(created.partitions), created.replication_factor
    # The topic is created, but its settings are not shown.
    if not permissions.to("DescribeConfigs").may(TOPIC, topic.name):
        return CreatableTopicResult(
            topic.name,
            created.topic_id or NO_ID,
            ErrorCode.NONE,
            None,
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            configs=None,
        )
    configs = [
        CreatableTopicConfigs(setting.name, setting.value, config_source=setting.source)
        for setting in shown(
            from_proto(created.config), created.replication_factor, context.services.config.topic_defaults
        )
    ]
    return CreatableTopicResult(topic.name, created.topic_id or NO_ID, ErrorCode.NONE, None, 0, count, factor, configs)


def _code(topic: CreatableTopic, error: PenstockError) -> ErrorCode:
    """Return the code for a topic that cannot be created. Kafka says which part of the request is wrong."""
    if _is_beyond_quota(error):
        return ErrorCode.POLICY_VIOLATION
    if topic.assignments and error.reason in {Reason.INVALID_ARGUMENT, Reason.INVALID_REPLICATION_FACTOR}:
        # Kafka forbids counts beside assignments.
        is_both = (topic.num_partitions, topic.replication_factor) != (-1, -1)
        return ErrorCode.INVALID_REQUEST if is_both else ErrorCode.INVALID_REPLICA_ASSIGNMENT
    return ErrorCode.INVALID_PARTITIONS if error.reason is Reason.INVALID_ARGUMENT else code_of(error)


def _is_beyond_quota(error: PenstockError) -> bool:
    return error.reason is Reason.INVALID_ARGUMENT and QUOTA in error.metadata


def _creation(topic: CreatableTopic, context: RequestContext, *, validate_only: bool) -> pb.CreateTopicRequest:
    """Return the controller's form of a request. -1 for a number means the default."""
    if topic.replication_factor < -1 or topic.replication_factor == 0:
        text = f"a topic cannot have the replication factor {topic.replication_factor}"
        raise PenstockError(Reason.INVALID_REPLICATION_FACTOR, text)
    if topic.num_partitions < -1 or topic.num_partitions == 0:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"a topic cannot have {topic.num_partitions} partitions")
    by_index = {assigned.partition_index: assigned.broker_ids for assigned in topic.assignments}
    if sorted(by_index) != list(range(len(topic.assignments))):
        text = f"the assignments of {topic.name!r} must have the partitions 0 to {len(topic.assignments) - 1}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    if missing := [name for name, value in topic.configs if value is None]:
        raise PenstockError(Reason.INVALID_CONFIG, f"the request has no value for {missing[0][:100]!r}")
    factor = len(by_index[0]) if by_index else topic.replication_factor
    usual_factor = context.services.config.topic_defaults.replication_factor or default_factor(context.services.image)
    settings = with_lag_for_connect(topic.configs, topic.num_partitions, context.client_id)
    return pb.CreateTopicRequest(
        name=topic.name,
        partitions=max(0, topic.num_partitions),
        replication_factor=max(0, topic.replication_factor),
        config=change(settings, factor if factor > 0 else usual_factor).config,
        assignments=[_assignment(by_index[index]) for index in sorted(by_index)],
        validate_only=validate_only,
    )


def _assignment(broker_ids: Sequence[int]) -> pb.ReplicaAssignment:
    if min(broker_ids, default=0) < 0:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"there is no node {min(broker_ids)}")
    return pb.ReplicaAssignment(replicas=broker_ids)


async def create_partitions(request: CreatePartitionsRequest, context: RequestContext) -> CreatePartitionsResponse:
    """Add partitions to topics. A name that comes twice is refused."""
    names = Counter(topic.name for topic in request.topics)
    results = await context.connection.limits.heavy.gather(
        _add(topic, request, context) for topic in request.topics if names[topic.name] == 1
    )
    duplicates = [
        CreatePartitionsTopicResult(name, ErrorCode.INVALID_REQUEST, _TWICE) for name in names if names[name] > 1
    ]
    return CreatePartitionsResponse(0, [*results, *duplicates])


async def _add(
    topic: CreatePartitionsTopic, request: CreatePartitionsRequest, context: RequestContext
) -> CreatePartitionsTopicResult:
    controller, timeout_s = context.services.controller, controller_timeout_s(request.timeout_ms)
    try:
        with context.permissions.changing(TOPIC, topic.name, is_dry_run=request.validate_only):
            addition = pb.AddPartitionsRequest(
                name=topic.name,
                partitions=max(0, topic.count_),
                validate_only=request.validate_only,
                assignments=[_assignment(one.broker_ids) for one in topic.assignments or ()],
            )
            response = await controller.add_partitions(addition, timeout_s)
    except PenstockError as error:
        return CreatePartitionsTopicResult(topic.name, _code_of_adding(topic, error), in_kafkas_words(error))
    await wait_for_metadata(context, response.metadata_version)
    return CreatePartitionsTopicResult(topic.name, ErrorCode.NONE)


def _code_of_adding(topic: CreatePartitionsTopic, error: PenstockError) -> ErrorCode:
    if _is_beyond_quota(error):
        return ErrorCode.POLICY_VIOLATION
    if error.reason not in {Reason.INVALID_ARGUMENT, Reason.INVALID_REPLICATION_FACTOR}:
        return code_of(error)
    if topic.assignments and "partitions" not in error.metadata:  # an error about the new count has that key
        return ErrorCode.INVALID_REPLICA_ASSIGNMENT
    return ErrorCode.INVALID_PARTITIONS if error.reason is Reason.INVALID_ARGUMENT else code_of(error)


# ---- deletion


async def delete_topics(request: DeleteTopicsRequest, context: RequestContext) -> DeleteTopicsResponse:
    """Delete topics, by name or by id."""
    topics = request.topics or [DeleteTopicState(name) for name in request.topic_names]
    timeout_s = controller_timeout_s(request.timeout_ms)
    results = await context.connection.limits.heavy.gather(_delete(topic, timeout_s, context) for topic in topics)
    return DeleteTopicsResponse(0, results)


async def _delete(topic: DeleteTopicState, timeout_s: float, context: RequestContext) -> DeletableTopicResult:
    info = context.services.image.topics.get(topic.topic_id)
    name = info.name if info is not None else topic.name
    if topic.name is None:
        deletion = pb.DeleteTopicRequest(topic_id=topic.topic_id)
    else:
        deletion = pb.DeleteTopicRequest(name=topic.name)
    try:
        with context.permissions.changing(TOPIC, name or ""):
            response = await context.services.controller.delete_topic(deletion, timeout_s)
    except PenstockError as error:
        code = code_for(error, by_id=topic.name is None)
        if error.reason is not Reason.ACCESS_DENIED:
            return DeletableTopicResult(name, topic.topic_id, code, error.message)
        if name is None:
            return DeletableTopicResult(None, topic.topic_id, ErrorCode.UNKNOWN_TOPIC_ID, "no topic has this id")
        visible_name = name if context.permissions.to("Metadata").may(TOPIC, name) else topic.name
        return DeletableTopicResult(visible_name, topic.topic_id, code, "you may not delete this topic")
    await wait_for_metadata(context, response.metadata_version)
    return DeletableTopicResult(name, response.topic_id, ErrorCode.NONE)


async def delete_records(request: DeleteRecordsRequest, context: RequestContext) -> DeleteRecordsResponse:
    """Delete the oldest records of partitions that this node leads."""
    timeout_s, topics = controller_timeout_s(request.timeout_ms), []
    for topic in request.topics:
        results = await context.connection.limits.heavy.gather(
            _trim(topic.name, partition, timeout_s, context) for partition in topic.partitions
        )
        log_trimmed(topic.name, [(one.partition_index, one.low_watermark) for one in results if not one.error_code])
        topics.append(DeleteRecordsTopicResult(topic.name, results))
    return DeleteRecordsResponse(0, topics)


def _new_start(offset: int) -> int | None:
    """Return the offset that DeleteRecords names, or None for all that is committed."""
    if offset < EVERYTHING:
        raise PenstockError(Reason.OFFSET_BELOW_START, f"offset {offset} is negative")
    return None if offset == EVERYTHING else offset


async def _trim(
    name: str, asked: DeleteRecordsPartition, timeout_s: float, context: RequestContext
) -> DeleteRecordsPartitionResult:
    try:
        with context.permissions.changing(TOPIC, name):
            topic = topic_of(context, name)
            refuse_internal(topic)
            partition = context.services.locator.leader_of(topic.topic_id, asked.partition_index)
            offset = _new_start(asked.offset)
            detail: Detail = {"topic": name, "partition": asked.partition_index}
            detail |= {"everything": True} if offset is None else {"before_offset": offset}
            with noting(detail):
                trim = context.services.queues.needed_letters.trim
                detail["start_offset"] = start = await trim(partition, offset, None, timeout_s)
    except PenstockError as error:
        return DeleteRecordsPartitionResult(asked.partition_index, -1, code_of(error))
    return DeleteRecordsPartitionResult(asked.partition_index, start, ErrorCode.NONE)


# ---- Metadata, which may create the topics that it names (Kafka's `auto.create.topics.enable`)
#
# A topic is created if the node allows it, the client does not forbid it, and it is asked for by name. It has the
# defaults of a new topic. Kafka's answer is an error until the topic is there; here the answer waits for it.

AUTO_CREATE_TIMEOUT_MS = 10_000
MOST_AUTO_CREATED = 100
"""How many topics one request creates. Clients ask again for the others."""
OF_KAFKA = frozenset({"__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"})
"""Kafka's internal topics. They are never auto-created: a tool would wait for records that never come."""


async def metadata(request: MetadataRequest, context: RequestContext) -> EncodedResponse:
    """Answer from this node's metadata, and create the topics that are missing."""
    refused = frozenset[str]()
    if request.topics:  # as in Kafka, a topic is described once however often it is named
        distinct = {topic.name if topic.topic_id == NO_ID else topic.topic_id: topic for topic in request.topics}
        request = request._replace(topics=list(distinct.values()))
    if context.services.config.kafka_auto_create_topics and request.allow_auto_topic_creation:
        missing = _missing(request, context)[:MOST_AUTO_CREATED]
        if missing:  # on failure the client gets UNKNOWN_TOPIC_OR_PARTITION, and retries
            topics = [CreatableTopic(name, -1, -1) for name in missing]
            creating = context._replace(permissions=context.permissions.to("CreateTopics"))
            results = (await create_topics(CreateTopicsRequest(topics, AUTO_CREATE_TIMEOUT_MS), creating)).topics
            refused = frozenset(one.name for one in results if one.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    return await answer(request, context, refused)


def _missing(request: MetadataRequest, context: RequestContext) -> list[str]:
    existing = context.services.image.topic_ids
    named = {topic.name for topic in request.topics or () if topic.name and topic.topic_id == NO_ID}
    missing = (name for name in named - OF_KAFKA if name not in existing and topic_name_problem(name) is None)
    return sorted(name for name in missing if context.permissions.may(TOPIC, name))


APIS = (
    KafkaApi(19, "CreateTopics", 2, 7, CREATE_TOPICS_REQUEST, CREATE_TOPICS_RESPONSE, create_topics),
    KafkaApi(20, "DeleteTopics", 1, 6, DELETE_TOPICS_REQUEST, DELETE_TOPICS_RESPONSE, delete_topics),
    KafkaApi(21, "DeleteRecords", 0, 2, DELETE_RECORDS_REQUEST, DELETE_RECORDS_RESPONSE, delete_records),
    KafkaApi(37, "CreatePartitions", 0, 3, CREATE_PARTITIONS_REQUEST, CREATE_PARTITIONS_RESPONSE, create_partitions),
    KafkaApi(3, "Metadata", 0, 13, METADATA_REQUEST, METADATA_RESPONSE, metadata),
)

"""Changes of topics: created, deleted, with more partitions, without their oldest records.

The controller decides; this node answers when its own metadata shows the change.
"""

import asyncio
from collections import Counter

from penstock.node.guard.access.call_rules import TOPIC
from penstock.node.listeners.kafka.api import Api, Context
from penstock.node.listeners.kafka.errors import Code, code_of
from penstock.node.listeners.kafka.messages.create_partitions import (
    CREATE_PARTITIONS_REQUEST,
    CREATE_PARTITIONS_RESPONSE,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from penstock.node.listeners.kafka.messages.create_topics import (
    CREATE_TOPICS_REQUEST,
    CREATE_TOPICS_RESPONSE,
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from penstock.node.listeners.kafka.messages.delete_records import (
    DELETE_RECORDS_REQUEST,
    DELETE_RECORDS_RESPONSE,
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from penstock.node.listeners.kafka.messages.delete_topics import (
    DELETE_TOPICS_REQUEST,
    DELETE_TOPICS_RESPONSE,
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from penstock.node.listeners.kafka.metadata import NO_ID
from penstock.node.listeners.kafka.places import code_for, topic_of
from penstock.node.listeners.kafka.settings import shown
from penstock.node.listeners.kafka.submitting import seconds, shows
from penstock.node.listeners.kafka.topic_settings import change
from penstock.node.services.admission import refuse_internal
from penstock.node.services.trims import tell_trimmed
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.topic_config import initial
from penstock.v1 import topic_service_pb2 as pb

EVERYTHING = -1
"""The offset of DeleteRecords that deletes all that is committed."""


# ---- creation


async def create_topics(request: CreateTopicsRequest, context: Context) -> CreateTopicsResponse:
    """Create topics. Each has its own result. A name that comes twice is refused, as there could be two intentions."""
    names = Counter(topic.name for topic in request.topics)
    results = await asyncio.gather(
        *(_create(topic, request, context) for topic in request.topics if names[topic.name] == 1)
    )
    text = "the request names this topic more than once"
    twice = [
        CreatableTopicResult(name, NO_ID, Code.INVALID_REQUEST, text, configs=None)
        for name, count in names.items()
        if count > 1
    ]
    return CreateTopicsResponse(0, [*results, *twice])


async def _create(topic: CreatableTopic, request: CreateTopicsRequest, context: Context) -> CreatableTopicResult:
    rights = context.rights
    try:
        with rights.changing(TOPIC, topic.name, is_allowed=rights.has_cluster):
            wanted = _creation(topic, validate_only=request.validate_only)
            response = await context.services.controller.create_topic(wanted, seconds(request.timeout_ms))
    except PenstockError as error:
        return CreatableTopicResult(topic.name, NO_ID, _code(topic, error), error.message, configs=None)
    await shows(context, response.metadata_version)
    made = response.topic
    count, factor = len(made.partitions), made.replication_factor
    if not rights.to("DescribeConfigs").may(TOPIC, topic.name):
        return CreatableTopicResult(
            topic.name, made.topic_id or NO_ID, Code.NONE, None, Code.TOPIC_AUTHORIZATION_FAILED, configs=None
        )
    configs = [
        CreatableTopicConfigs(setting.name, setting.value, config_source=setting.source)
        for setting in shown(initial(made.config, made.replication_factor), made.replication_factor)
    ]
    return CreatableTopicResult(topic.name, made.topic_id or NO_ID, Code.NONE, None, 0, count, factor, configs)


def _code(topic: CreatableTopic, error: PenstockError) -> Code:
    """Return the code for a topic that cannot be created. Kafka says which part of the request is wrong."""
    if error.reason is not Reason.INVALID_ARGUMENT:
        return code_of(error)
    return Code.INVALID_REPLICA_ASSIGNMENT if topic.assignments else Code.INVALID_PARTITIONS


def _creation(topic: CreatableTopic, *, validate_only: bool) -> pb.CreateTopicRequest:
    """Return the controller's form of a request. -1 for a number means the default."""
    if topic.num_partitions < -1 or topic.num_partitions == 0:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"a topic cannot have {topic.num_partitions} partitions")
    if topic.replication_factor < -1 or topic.replication_factor == 0:
        text = f"a topic cannot have the replication factor {topic.replication_factor}"
        raise PenstockError(Reason.INVALID_REPLICATION_FACTOR, text)
    by_index = {assigned.partition_index: assigned.broker_ids for assigned in topic.assignments}
    if sorted(by_index) != list(range(len(topic.assignments))):
        text = f"the assignments of {topic.name!r} must have the partitions 0 to {len(topic.assignments) - 1}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    return pb.CreateTopicRequest(
        name=topic.name,
        partitions=max(0, topic.num_partitions),
        replication_factor=max(0, topic.replication_factor),
        config=change((config.name, config.value) for config in topic.configs).config,
        assignments=[pb.ReplicaAssignment(replicas=by_index[index]) for index in sorted(by_index)],
        validate_only=validate_only,
    )


async def create_partitions(request: CreatePartitionsRequest, context: Context) -> CreatePartitionsResponse:
    """Add partitions to topics."""
    results = await asyncio.gather(*(_add(topic, request, context) for topic in request.topics))
    return CreatePartitionsResponse(0, results)


async def _add(
    topic: CreatePartitionsTopic, request: CreatePartitionsRequest, context: Context
) -> CreatePartitionsTopicResult:
    if topic.assignments:
        text = "the controller places the replicas of additional partitions: leave the assignment out"
        return CreatePartitionsTopicResult(topic.name, Code.INVALID_REPLICA_ASSIGNMENT, text)
    wanted = pb.AddPartitionsRequest(
        name=topic.name, partitions=max(0, topic.count_), validate_only=request.validate_only
    )
    try:
        with context.rights.changing(TOPIC, topic.name):
            response = await context.services.controller.add_partitions(wanted, seconds(request.timeout_ms))
    except PenstockError as error:
        code = Code.INVALID_PARTITIONS if error.reason is Reason.INVALID_ARGUMENT else code_of(error)
        return CreatePartitionsTopicResult(topic.name, code, error.message)
    await shows(context, response.metadata_version)
    return CreatePartitionsTopicResult(topic.name, Code.NONE)


# ---- deletion


async def delete_topics(request: DeleteTopicsRequest, context: Context) -> DeleteTopicsResponse:
    """Delete topics, by name or by id."""
    topics = request.topics or [DeleteTopicState(name) for name in request.topic_names]
    timeout_s = seconds(request.timeout_ms)
    results = await asyncio.gather(*(_delete(topic, timeout_s, context) for topic in topics))
    return DeleteTopicsResponse(0, results)


async def _delete(topic: DeleteTopicState, timeout_s: float, context: Context) -> DeletableTopicResult:
    known = context.services.image.topics.get(topic.topic_id)
    name = known.name if known is not None else topic.name
    if topic.name is None:
        wanted = pb.DeleteTopicRequest(topic_id=topic.topic_id)
    else:
        wanted = pb.DeleteTopicRequest(name=topic.name)
    try:
        with context.rights.changing(TOPIC, name or ""):
            response = await context.services.controller.delete_topic(wanted, timeout_s)
    except PenstockError as error:
        code = code_for(error, by_id=topic.name is None)
        if error.reason is not Reason.ACCESS_DENIED:
            return DeletableTopicResult(name, topic.topic_id, code, error.message)
        if name is None:
            return DeletableTopicResult(None, topic.topic_id, Code.UNKNOWN_TOPIC_ID, "no topic has this id")
        shown = name if context.rights.to("Metadata").may(TOPIC, name) else topic.name
        return DeletableTopicResult(shown, topic.topic_id, code, "you may not delete this topic")
    await shows(context, response.metadata_version)
    return DeletableTopicResult(name, response.topic_id, Code.NONE)


async def delete_records(request: DeleteRecordsRequest, context: Context) -> DeleteRecordsResponse:
    """Delete the oldest records of partitions that this node leads."""
    timeout_s, topics = seconds(request.timeout_ms), []
    for topic in request.topics:
        results = await asyncio.gather(
            *(_trim(topic.name, partition, timeout_s, context) for partition in topic.partitions)
        )
        tell_trimmed(topic.name, [(one.partition_index, one.low_watermark) for one in results if not one.error_code])
        topics.append(DeleteRecordsTopicResult(topic.name, results))
    return DeleteRecordsResponse(0, topics)


async def _trim(
    name: str, asked: DeleteRecordsPartition, timeout_s: float, context: Context
) -> DeleteRecordsPartitionResult:
    try:
        with context.rights.changing(TOPIC, name):
            topic = topic_of(context, name)
            refuse_internal(topic)
            partition = context.services.locator.leader_of(topic.topic_id, asked.partition_index)
            start = await partition.trim(None if asked.offset == EVERYTHING else asked.offset, None, timeout_s)
    except PenstockError as error:
        return DeleteRecordsPartitionResult(asked.partition_index, -1, code_of(error))
    return DeleteRecordsPartitionResult(asked.partition_index, start, Code.NONE)


APIS = (
    Api(19, "CreateTopics", 2, 7, CREATE_TOPICS_REQUEST, CREATE_TOPICS_RESPONSE, create_topics),
    Api(20, "DeleteTopics", 1, 6, DELETE_TOPICS_REQUEST, DELETE_TOPICS_RESPONSE, delete_topics),
    Api(21, "DeleteRecords", 0, 2, DELETE_RECORDS_REQUEST, DELETE_RECORDS_RESPONSE, delete_records),
    Api(37, "CreatePartitions", 0, 3, CREATE_PARTITIONS_REQUEST, CREATE_PARTITIONS_RESPONSE, create_partitions),
)

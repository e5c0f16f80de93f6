"""The requests of `Admin` about topics, and the descriptions that it builds from the responses."""

from collections.abc import Iterable, Mapping, Sequence

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.admin.descriptions import (
    PartitionDescription,
    TopicDescription,
)
from penstock.client.admin.topic_config import (
    ConfigValue,
    config_message,
    config_of,
    named_as,
    names_of_none,
    reset_names,
)
from penstock.client.network.retry import CallRetryPolicy
from penstock.protocol.default_retention import DefaultRetention
from penstock.protocol.lineage import TopicLineage
from penstock.protocol.retention_pause import RetentionPause
from penstock.v1 import topic_service_pb2


async def create_topic(  # noqa: PLR0913 - the arguments of the method
    caller: AdminCaller,
    name: str,
    partitions: int | None,
    replication_factor: int | None,
    config: Mapping[str, ConfigValue] | None,
    assignments: Sequence[Sequence[int]] | None,
    *,
    validate_only: bool,
) -> TopicDescription:
    """See `Admin.create_topic`."""
    with named_as(config or ()):
        request = topic_service_pb2.CreateTopicRequest(
            name=name,
            partitions=partitions or 0,
            replication_factor=replication_factor or 0,
            config=config_message(config),
            unlimited=names_of_none(config),
            assignments=[topic_service_pb2.ReplicaAssignment(replicas=replicas) for replicas in assignments or ()],
            request_id=caller.open_session().unique(),
            validate_only=validate_only,
        )
        policy = CallRetryPolicy(caller.timeout_ms, write=True)
        answer = await caller.call_any_cluster(
            lambda c: c.topics.CreateTopic, request, topic_service_pb2.CreateTopicResponse, policy
        )
    return topic_of(answer.topic)


async def list_topics(caller: AdminCaller, *, include_internal: bool) -> list[TopicDescription]:
    """See `Admin.list_topics`."""
    topics: list[TopicDescription] = []
    token = ""
    while True:
        answer = await caller.read(
            lambda c: c.topics.ListTopics,
            topic_service_pb2.ListTopicsRequest(
                page_size=PAGE_SIZE,
                page_token=token,
                include_internal=include_internal,
                min_metadata_version=caller.version,
            ),
            topic_service_pb2.ListTopicsResponse,
        )
        topics += [topic_of(topic) for topic in answer.topics]
        token = answer.next_page_token
        if not token:
            return topics


async def alter_topic(
    caller: AdminCaller,
    name: str,
    config: Mapping[str, ConfigValue] | None,
    *,
    reset: Iterable[str],
    validate_only: bool,
) -> TopicDescription:
    """See `Admin.alter_topic`."""
    with named_as(config or ()):
        request = topic_service_pb2.AlterTopicRequest(
            name=name,
            config=config_message(config),
            reset=[*reset_names(reset), *names_of_none(config)],
            validate_only=validate_only,
        )
        answer = await caller.change(
            lambda c: c.topics.AlterTopic, request, topic_service_pb2.AlterTopicResponse, repeatable=True
        )
    return topic_of(answer.topic)


def topic_of(topic: topic_service_pb2.Topic) -> TopicDescription:
    """Make the description of a topic."""
    return TopicDescription(
        topic.topic_id,
        topic.name,
        topic.replication_factor,
        config_of(topic.config),
        tuple(map(_partition, topic.partitions)),
        TopicLineage.parse(topic.lineage),
        RetentionPause.of(topic.config.explicit),
        DefaultRetention.of(topic.config.explicit),
    )


def _partition(partition: topic_service_pb2.Partition) -> PartitionDescription:
    return PartitionDescription(
        partition=partition.partition,
        leader=partition.leader if partition.HasField("leader") else None,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        replicas=tuple(partition.replicas),
        isr=tuple(partition.isr),
        elr=tuple(partition.elr),
        target=tuple(partition.target),
        adding=tuple(partition.adding),
    )

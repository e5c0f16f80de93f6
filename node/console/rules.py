"""The permissions that each call of the web console requires. A call that is not in the table is refused. Pure.

Methods of the public API have the same rules as over gRPC.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from penstock.node.guard.access.call_rules import (
    ALTER_CONFIGS,
    DESCRIBE,
    FILTERED,
    OPEN,
    READ,
    TOPIC,
    WRITE,
    MethodAccessRule,
    Needs,
)
from penstock.node.guard.access.call_rules import RULES as PUBLIC_RULES
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.raft.metadata.image import MetadataImage

PUBLIC = (
    "AccessService/ListUsers",
    "AccessService/ListAcls",
    "ClusterService/ListBrokers",
    "ClusterService/GetHealth",
    "TopicService/DescribeTopic",
    "TopicService/CreateTopic",
    "TopicService/AddPartitions",
    "TopicService/DeleteTopic",
    "ProducerService/Publish",
    "GroupService/ListGroups",
    "GroupService/ResetOffsets",
    "GroupService/DeleteGroup",
    "QueueService/ListQueues",
    "QueueService/DescribeQueue",
    "QueueService/ListLeases",
    "QueueService/PauseQueue",
    "QueueService/ResumeQueue",
    "QueueService/RetryJobs",
    "QueueService/PurgeQueue",
    "QueueService/DeleteQueue",
    "MirrorService/ListMirrors",
    "QuotaService/ListPrefixQuotas",
    "SchemaService/ListSubjects",
    "SchemaService/GetSchema",
)
"""The methods of the public API that the console uses."""


def _topic(operation: int) -> Needs:
    return lambda request, _image: (RequiredPermission(operation, TOPIC, request.topic),)


def _topics(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    del image
    return (RequiredPermission(DESCRIBE, TOPIC, name) for name in request.topics)


def _topic_if_named(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    return _topic(DESCRIBE)(request, image) if request.topic else ()


RULES: dict[str, MethodAccessRule] = {
    "GetConsole": OPEN,
    "Login": OPEN,
    "Logout": OPEN,
    "ListOwnRights": FILTERED,
    "SummarizeTopics": FILTERED,
    "MeasureTopics": MethodAccessRule(_topics),
    "MeasureNodes": MethodAccessRule(_topic_if_named),
    "MeasureSizes": FILTERED,
    "ListTopicGroups": MethodAccessRule(_topic(DESCRIBE)),
    "MeasureGroups": MethodAccessRule(_topic_if_named),
    "MeasureGroup": PUBLIC_RULES["/penstock.v1.GroupService/DescribeGroup"],
    "ListSettings": MethodAccessRule(_topic(DESCRIBE)),
    "ChangeSetting": MethodAccessRule(_topic(ALTER_CONFIGS), is_change=True),
    "DescribeNode": PUBLIC_RULES["/penstock.v1.ClusterService/ListLogs"],
    "ReadRecords": MethodAccessRule(_topic(READ)),
    "GetRecord": MethodAccessRule(_topic(READ)),
    "FollowRecords": MethodAccessRule(_topic(READ)),
    "ExportRecords": MethodAccessRule(_topic(READ)),
    "DescribeTopicSchemas": MethodAccessRule(_topic(WRITE)),
    "PrepareRecord": MethodAccessRule(_topic(WRITE)),
    **{name.partition("/")[2]: PUBLIC_RULES[f"/penstock.v1.{name}"] for name in PUBLIC},
}
"""The rule of each call, by its name, which is the last part of its URL path."""

"""A request for each call of the web console, which has an effect if it is allowed."""

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from penstock.internal.v1 import console_pb2 as pb
from penstock.internal.v1 import console_records_pb2 as records
from penstock.node.console.rules import PUBLIC
from penstock.v1 import access_service_pb2 as access
from tests.access import grpc_requests
from tests.access.world import World


def _groups_of_topic(world: World) -> Message:
    world.commits()
    return pb.ListTopicGroupsRequest(topic=world.topic)


def _lags(world: World) -> Message:
    world.commits()
    return pb.MeasureGroupsRequest()


def _lags_in_topic(world: World) -> Message:
    world.commits()
    return pb.MeasureGroupsRequest(topic=world.topic)


def _changed_setting(world: World) -> Message:
    change = {"name": "retention_bytes", "before": {"text": "0", "meaning": "unlimited"}}
    previewed = {"changes": [{**change, "after": {"text": "1000000", "size_bytes": 1_000_000}}], "keeps_less": True}
    return pb.ChangeSettingRequest(
        topic=world.topic, topic_id=world.topic_id, name="retention_bytes", text="1000000", previewed=previewed
    )


REQUESTS: dict[str, Callable[[World], Message | Any]] = {
    "GetConsole": lambda _: pb.GetConsoleRequest(),
    "Login with a wrong password": lambda w: pb.LoginRequest(user=w.user, secret="wrong"),
    "Logout": lambda _: pb.LogoutRequest(),
    "ListOwnRights": lambda w: pb.ListOwnRightsRequest(resource_type=access.RESOURCE_TYPE_TOPIC, resource_name=w.topic),
    "SummarizeTopics": lambda _: pb.SummarizeTopicsRequest(),
    "MeasureTopics": lambda w: pb.MeasureTopicsRequest(topics=[w.topic]),
    "MeasureNodes": lambda _: pb.MeasureNodesRequest(),
    "MeasureNodes of a topic": lambda w: pb.MeasureNodesRequest(topic=w.topic),
    "MeasureSizes": lambda _: pb.MeasureSizesRequest(),
    "ListTopicGroups": _groups_of_topic,
    "ListTopicGroups with no right to them": _groups_of_topic,
    "MeasureGroups": _lags,
    "MeasureGroups of a topic": _lags_in_topic,
    "MeasureGroup": lambda w: pb.MeasureGroupRequest(group_id=w.commits()),
    "ListSettings": lambda w: pb.ListSettingsRequest(topic=w.topic),
    "ChangeSetting": _changed_setting,
    "DescribeNode": lambda _: pb.DescribeNodeRequest(node_id=1),
    "ReadRecords": lambda w: records.ReadRecordsRequest(topic=w.topic),
    "GetRecord": lambda w: records.GetRecordRequest(topic=w.topic),
    "FollowRecords": lambda w: records.FollowRecordsRequest(topic=w.topic),
    "ExportRecords": lambda w: records.ExportRecordsRequest(topic=w.topic, offsets=[0], format="EXPORT_FORMAT_CSV"),
    "DescribeTopicSchemas": lambda w: records.DescribeTopicSchemasRequest(topic=w.topic),
    "PrepareRecord": lambda w: records.PrepareRecordRequest(topic=w.topic),
    **{name.partition("/")[2]: grpc_requests.REQUESTS[name] for name in PUBLIC},
}

"""Streams that are open when their callers lose a right, or what they showed."""

from collections.abc import Callable, Sequence

import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import common_pb2, topic_service_pb2
from penstock.v1 import consumer_service_pb2 as consumer
from tests.access.callers import Caller
from tests.access.grpc_call import GrpcCall
from tests.access.passwords import password

pytestmark = pytest.mark.long

WATCH, CONSUME = "/penstock.v1.ClusterService/WatchMetadata", "/penstock.v1.ConsumerService/Consume"


def revoke(root: Caller, user: str) -> None:
    (found,) = (one for one in root.call(root.access.ListUsers, pb.ListUsersRequest()).users if one.name == user)
    for token in found.tokens:
        root.call(root.access.RevokeToken, pb.RevokeTokenRequest(user=user, token_id=token.token_id))


def change_password(root: Caller, user: str) -> None:
    root.call(root.access.AlterUser, pb.AlterUserRequest(name=user, passwords=[password("new")]))


def delete(root: Caller, user: str) -> None:
    root.call(root.access.DeleteUser, pb.DeleteUserRequest(name=user))


@pytest.fixture(scope="module")
def reading(root: Caller) -> Sequence[Message]:
    """Requests of a reader at the end of the topic `idle`: nothing makes the node look at its rights."""
    created = root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name="idle"))
    start = consumer.ConsumeStart(isolation=common_pb2.ISOLATION_READ_UNCOMMITTED)
    position = consumer.ConsumePosition(assignment_id=1, topic_id=created.topic.topic_id)
    return [
        consumer.ConsumeRequest(start=start),
        consumer.ConsumeRequest(assign=consumer.ConsumeAssign(positions=[position])),
        consumer.ConsumeRequest(credit=consumer.ConsumeCredit(records=10, bytes=1000)),
    ]


@pytest.mark.parametrize(
    ("by_password", "lose"),
    [(False, revoke), (False, delete), (True, change_password), (True, delete)],
    ids=["revoked token", "deleted user", "changed password", "deleted user with a password"],
)
def test_streams_end_with_what_opened_them(
    root: Caller, reading: Sequence[Message], by_password: bool, lose: Callable[[Caller, str], None]
) -> None:
    user = root.user("visitor", passwords=[password("old")])
    root.allow("User:visitor", pb.OPERATION_READ, pb.RESOURCE_TYPE_TOPIC, "idle")
    caller = Caller(root.channel, basic="visitor:old") if by_password else user
    watching, consuming = GrpcCall(root.channel, WATCH), GrpcCall(root.channel, CONSUME)
    watching.ask([cluster.WatchMetadataRequest()], caller.metadata)
    consuming.ask(reading, caller.metadata)
    lose(root, "visitor")
    for stream in (watching, consuming):
        assert stream.end().reason is Reason.UNAUTHENTICATED


def watch_to_the_end(caller: Caller) -> None:
    watching = GrpcCall(caller.channel, WATCH)
    watching.ask([cluster.WatchMetadataRequest()], caller.metadata)
    raise watching.end()


def test_a_stream_ends_when_its_token_expires(root: Caller) -> None:
    made = root.call(root.access.CreateToken, pb.CreateTokenRequest(user="brief", lifetime=Duration(nanos=500_000_000)))
    with pytest.raises(PenstockError, match="has expired"):
        watch_to_the_end(Caller(root.channel, made.token))


def test_a_reader_gets_no_more_records_without_the_right(root: Caller, reading: Sequence[Message]) -> None:
    reader = root.user("reader")
    root.allow("User:reader", pb.OPERATION_READ, pb.RESOURCE_TYPE_TOPIC, "idle")
    consuming = GrpcCall(root.channel, CONSUME)
    consuming.ask(reading, reader.metadata)
    root.call(root.access.RemoveAcls, pb.RemoveAclsRequest(filters=[pb.AclFilter(principal="User:reader")]))
    root.publish("idle")
    with pytest.raises(PenstockError, match=r"user 'reader' may not READ topic '[0-9a-f]{32}'"):
        consuming.next()
    consuming.close()

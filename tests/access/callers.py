"""A user of the gRPC API with a token."""

import base64
import time
from typing import Any

import grpc

from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import (
    access_service_pb2_grpc,
    cluster_service_pb2_grpc,
    consumer_service_pb2_grpc,
    group_service_pb2_grpc,
    producer_service_pb2,
    producer_service_pb2_grpc,
    schema_service_pb2_grpc,
    topic_service_pb2_grpc,
    transaction_service_pb2_grpc,
)

WAIT_S = 60.0


class Caller:
    """Calls with a token, with a password, or without saying who it is."""

    def __init__(self, channel: Any, token: str = "", *, basic: str = "") -> None:
        self.channel = channel
        self.token = token
        header = f"Bearer {token}" if token else f"Basic {base64.b64encode(basic.encode()).decode()}" if basic else ""
        self.metadata = [("authorization", header)] if header else []
        self.access = access_service_pb2_grpc.AccessServiceStub(channel)
        self.cluster = cluster_service_pb2_grpc.ClusterServiceStub(channel)
        self.topics = topic_service_pb2_grpc.TopicServiceStub(channel)
        self.producer = producer_service_pb2_grpc.ProducerServiceStub(channel)
        self.consumer = consumer_service_pb2_grpc.ConsumerServiceStub(channel)
        self.groups = group_service_pb2_grpc.GroupServiceStub(channel)
        self.schemas = schema_service_pb2_grpc.SchemaServiceStub(channel)
        self.transactions = transaction_service_pb2_grpc.TransactionServiceStub(channel)

    def call(self, method: Any, request: Any) -> Any:
        """Call, and raise what the node answers."""
        try:
            return method(request, metadata=self.metadata, timeout=WAIT_S)
        except grpc.RpcError as error:
            raise from_call(error) from None

    def persistently(self, method: Any, request: Any) -> Any:
        """Do the same as `call`, as soon as there is a coordinator."""
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                return self.call(method, request)
            except PenstockError as error:
                if error.outcome is not Outcome.RETRIABLE or time.monotonic() >= deadline:
                    raise

    def refusal(self, method: Any, request: Any) -> Reason | None:
        """Why a call is refused. None: it is not."""
        try:
            self.call(method, request)
        except PenstockError as error:
            return error.reason
        return None

    def user(self, name: str, **fields: Any) -> Caller:
        """Create a user with a token."""
        self.call(self.access.AlterUser, pb.AlterUserRequest(name=name, **fields))
        made = self.call(self.access.CreateToken, pb.CreateTokenRequest(user=name))
        return Caller(self.channel, made.token)

    def allow(self, principal: str, operation: int, resource_type: int, name: str, **fields: Any) -> None:
        """Add an ACL."""
        acl = pb.Acl(
            principal=principal, operation=operation, resource_type=resource_type, resource_name=name, **fields
        )
        self.call(self.access.AddAcls, pb.AddAclsRequest(acls=[acl]))

    def publish(self, topic: str) -> None:
        """Append a record."""
        records = [producer_service_pb2.PublishRecord(value=b"value")]
        self.call(self.producer.Publish, producer_service_pb2.PublishRequest(topic=topic, records=records))

    def wait_until_known(self) -> None:
        """Wait until the node has told the cluster of its first administrator."""
        deadline = time.monotonic() + WAIT_S
        while self.refusal(self.access.GetIdentity, pb.GetIdentityRequest()) is Reason.UNAUTHENTICATED:
            assert time.monotonic() < deadline

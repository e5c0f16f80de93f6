"""Publish an order, then read what the group "billing" has not read yet. Needs only grpcio and the generated stubs."""

import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
from google.protobuf.duration_pb2 import Duration

from penstock.v1 import consumer_service_pb2 as consuming
from penstock.v1 import producer_service_pb2 as producing
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

# A call may end with these codes while a node or a proxy restarts.
PASSING = {
    "UNAVAILABLE", "UNKNOWN", "INTERNAL", "CANCELLED", "UNIMPLEMENTED",
    "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION",
}  # fmt: skip
KEEPALIVE_S = 10

ca, certificate, key = (Path(os.environ[f"PENSTOCK_TLS_{name}"]).read_bytes() for name in ("CA", "CERTIFICATE", "KEY"))
tls = grpc.ssl_channel_credentials(ca, key, certificate)
credentials = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(os.environ["PENSTOCK_TOKEN"]))


def connect() -> grpc.Channel:
    """Return a channel with a connection of its own."""
    return grpc.secure_channel(os.environ["PENSTOCK_BOOTSTRAP"], credentials, [("grpc.use_local_subchannel_pool", 1)])


def publish(request_id: str) -> None:
    """With the same request id, the order is written once, however often it is sent."""
    order = producing.PublishRecord(key_text="ada", value_text="12 pears")
    request = producing.PublishRequest(topic="orders", records=[order], request_id=request_id)
    with connect() as calls:
        ProducerServiceStub(calls).Publish(request, timeout=30)


def subscribe(channel: grpc.Channel, request: consuming.SubscribeRequest) -> Iterator[consuming.SubscribeResponse]:
    """Yield the responses. Cancel the stream if it is silent for three keepalive intervals, as a frozen node's is."""
    responses = ConsumerServiceStub(channel).Subscribe(request)
    while True:
        silence = threading.Timer(3 * KEEPALIVE_S, responses.cancel)
        silence.start()
        try:
            response = next(responses, None)
        finally:
            silence.cancel()
        if response is None:
            return
        yield response


def read(next_offsets: dict[int, int]) -> None:
    """Print each record once. Unacknowledged records come again, so remember each partition's next offset."""
    request = consuming.SubscribeRequest(
        topics=["orders"], group="billing", text=True, until_end=True, keepalive_interval=Duration(seconds=KEEPALIVE_S)
    )
    with connect() as stream, connect() as calls:  # in a proxy, answers could wait behind unread records
        for response in subscribe(stream, request):
            for record in response.records:
                if record.offset >= next_offsets.get(record.partition, 0):
                    print(record.key_text, record.value_text)
                    next_offsets[record.partition] = record.offset + 1
            if response.records:  # an empty response only keeps the stream alive
                acknowledgement = consuming.AcknowledgeRequest(position=response.position)
                ConsumerServiceStub(calls).Acknowledge(acknowledgement, timeout=30)


def repeat(work: Callable[[], None]) -> None:
    """Try until it succeeds, or fails for a reason that will not pass."""
    while True:
        try:
            return work()
        except grpc.RpcError as error:
            if error.code().name not in PASSING:
                raise
            print("trying again:", error.code().name, error.details(), file=sys.stderr)
            time.sleep(1)


request_id = str(uuid.uuid4())
repeat(lambda: publish(request_id))
next_offsets: dict[int, int] = {}
repeat(lambda: read(next_offsets))

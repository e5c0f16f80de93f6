"""What gRPC's clients see of their limits at a real node."""

import queue
import time
from typing import Any

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from google.rpc import error_details_pb2
from grpc_status import rpc_status

from penstock.client import InvalidRequestError, Producer, Quota
from penstock.client.blocking import Admin
from penstock.client.local.cluster import DevCluster
from penstock.node.guard.quotas.interceptor import THROTTLE_KEY, client_id_of
from penstock.protocol.batch import NewRecord, build
from penstock.v1 import (
    common_pb2,
    consumer_service_pb2,
    consumer_service_pb2_grpc,
    producer_service_pb2,
    producer_service_pb2_grpc,
)

pytestmark = pytest.mark.long

WAIT_S = 60.0


def publish(channel: grpc.Channel, size: int, timeout_s: float = WAIT_S) -> dict[str, Any]:
    """Publish a record and return the trailing metadata."""
    request = producer_service_pb2.PublishRequest(
        topic="t", records=[producer_service_pb2.PublishRecord(value=bytes(size))]
    )
    stub = producer_service_pb2_grpc.ProducerServiceStub(channel)
    _, call = stub.Publish.with_call(request, timeout=timeout_s)
    return dict(call.trailing_metadata())


def test_limits_are_set_listed_and_removed(admin: Admin) -> None:
    admin.set_quota({"producer_byte_rate": 5e6, "request_percentage": 50}, user="alice")
    admin.set_quota({"consumer_byte_rate": 1e6}, user="", client_id="app")
    admin.set_quota({"connections": 9}, ip="10.0.0.1")
    admin.set_quota({"producer_byte_rate": 7e6}, user="alice", validate_only=True)
    alice = Quota(user="alice", limits={"producer_byte_rate": 5e6, "request_percentage": 50})
    others = [
        Quota(user="", client_id="app", limits={"consumer_byte_rate": 1e6}),
        Quota(ip="10.0.0.1", limits={"connections": 9}),
    ]
    assert sorted(admin.list_quotas(), key=str) == sorted([alice, *others], key=str)
    assert admin.remove_quota(["request_percentage", "consumer_byte_rate"], user="alice") == ["request_percentage"]
    assert admin.remove_quota(user="alice") == ["producer_byte_rate"]
    assert admin.remove_quota(user="alice") == []
    assert admin.remove_quota(user="", client_id="app")
    assert admin.remove_quota(ip="10.0.0.1")
    assert admin.list_quotas() == []


def test_a_limit_that_cannot_be_says_why(admin: Admin) -> None:
    with pytest.raises(InvalidRequestError, match="has no limit 'speed', only producer_byte_rate, consumer_byte_rate"):
        admin.set_quota({"speed": 1}, user="alice")
    with pytest.raises(InvalidRequestError, match="say for whom"):
        admin.set_quota({"producer_byte_rate": 1})


def test_publish_waits_and_says_so(admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest) -> None:
    admin.set_quota({"producer_byte_rate": 100_000}, client_id=request.node.name)
    for _ in range(100):
        if told := publish(channel, 200_000).get(THROTTLE_KEY):
            assert 0 < int(told) <= 10_000
            return
    pytest.fail("no call was slowed")


def test_a_call_that_would_wait_too_long_is_refused_with_the_time(
    admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    admin.set_quota({"producer_byte_rate": 1_000}, client_id=request.node.name)
    publish(channel, 50_000)
    with pytest.raises(grpc.RpcError) as refused:
        publish(channel, 1)
    status = rpc_status.from_call(refused.value)
    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "is above its producer_byte_rate at this node; try again in" in status.message
    retry = error_details_pb2.RetryInfo()
    assert status.details[1].Unpack(retry)
    assert 10 < retry.retry_delay.ToSeconds() < 60


def test_a_produce_stream_is_told_and_not_read(
    admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    admin.set_quota({"producer_byte_rate": 1_000}, client_id=request.node.name)
    topic_id = admin.describe_topic("t").topic_id
    sent: queue.SimpleQueue[Any] = queue.SimpleQueue()
    call = producer_service_pb2_grpc.ProducerServiceStub(channel).Produce(iter(sent.get, None))
    for number in range(2):
        made = build([NewRecord(None, bytes(50_000), 1)])
        batch = producer_service_pb2.PartitionBatch(batch_number=number, topic_id=topic_id, batch=made)
        sent.put(producer_service_pb2.ProduceRequest(acks=common_pb2.ACKS_ALL, batches=[batch]))
    pause_ms, answered = 0, []
    while not (pause_ms and answered):
        response = next(call)
        pause_ms = max(pause_ms, response.throttle_time_ms)
        assert response.quota == ("producer_byte_rate" if response.throttle_time_ms else "")
        answered += [result.batch_number for result in response.results]
    assert 40_000 < pause_ms < 60_000
    assert answered == [0]
    call.cancel()


async def test_clients_of_this_project_say_their_name_and_wait(admin: Admin, node: DevCluster) -> None:
    """The limit is met again and again, and every record arrives."""
    admin.set_quota({"producer_byte_rate": 500_000}, client_id="billing")
    before = admin.list_offsets("t")[0].offset
    async with Producer(node.bootstrap, client_id="billing", batch_bytes=100_000) as producer:
        began_s = time.monotonic()
        for _ in range(10):
            await producer.send_and_wait("t", bytes(100_000))
    assert time.monotonic() - began_s > 0.7, "1 MB, of which half may be sent at once"
    assert admin.list_offsets("t")[0].offset == before + 10


def test_a_consume_stream_is_told(admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest) -> None:
    publish(channel, 50_000)
    admin.set_quota({"consumer_byte_rate": 1_000}, client_id=request.node.name)
    pb = consumer_service_pb2
    position = pb.ConsumePosition(assignment_id=1, topic_id=admin.describe_topic("t").topic_id)
    sent: queue.SimpleQueue[Any] = queue.SimpleQueue()
    for message in (
        pb.ConsumeRequest(start=pb.ConsumeStart(isolation=common_pb2.ISOLATION_READ_UNCOMMITTED)),
        pb.ConsumeRequest(credit=pb.ConsumeCredit(records=1_000, bytes=10_000_000)),
        pb.ConsumeRequest(assign=pb.ConsumeAssign(positions=[position])),
    ):
        sent.put(message)
    call = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Consume(iter(sent.get, None))
    response = next(call)
    assert [len(partition.batches) for partition in response.partitions] == [1], "one batch, though more is there"
    assert response.throttle_time_ms > 10_000
    call.cancel()


def filled(admin: Admin, channel: grpc.Channel, records: int) -> str:
    """Make a topic with records of 250 kB."""
    name = f"filled-{records}"
    admin.create_topic(name, 1)
    record = producer_service_pb2.PublishRecord(value=bytes(250_000))
    producer = producer_service_pb2_grpc.ProducerServiceStub(channel)
    producer.Publish(producer_service_pb2.PublishRequest(topic=name, records=[record] * records), timeout=WAIT_S)
    return name


def subscribe(channel: grpc.Channel, topic: str, **fields: Any) -> Any:
    """Subscribe to all that a topic has, with one record in each response."""
    asked = consumer_service_pb2.SubscribeRequest(topics=[topic], max_records=1, until_end=True, **fields)
    return consumer_service_pb2_grpc.ConsumerServiceStub(channel).Subscribe(asked, timeout=WAIT_S)


def test_a_subscriber_waits(admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest) -> None:
    """It gets every record, and no more in a second than it may."""
    admin.set_quota({"consumer_byte_rate": 500_000}, client_id=request.node.name)
    topic = filled(admin, channel, 6)
    began_s = time.monotonic()
    assert [response.records[0].offset for response in subscribe(channel, topic)] == list(range(6))
    assert time.monotonic() - began_s > 1.4, "1.5 MB, of which a third may be sent at once"


def test_waiting_for_a_limit_is_not_waiting_for_the_client(
    admin: Admin, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    """Else the stream would end after each response, and the next one would begin with the same records."""
    admin.set_quota({"consumer_byte_rate": 100_000}, client_id=request.node.name)
    patience = Duration(seconds=1)  # the limit takes 1.5 s
    topic = filled(admin, channel, 1)
    stream = subscribe(channel, topic, group="g", auto_acknowledge=True, acknowledge_timeout=patience)
    assert [response.records[0].offset for response in stream] == [0]


@pytest.mark.parametrize(
    ("agent", "name"),
    [
        ("billing grpc-python-asyncio/1.76.0 grpc-c/51.0.0 (linux; chttp2)", "billing"),
        ("my app/2 grpc-go/1.70.0", "my app/2"),
        ("grpc-gateway grpc-go/1.70.0", "grpc-gateway"),
        ("grpc-java-netty/1.60.0", ""),
        ("", ""),
    ],
)
def test_the_client_id_is_what_a_program_says_before_grpc(agent: str, name: str) -> None:
    assert client_id_of(agent) == name

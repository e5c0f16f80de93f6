"""A user who guesses the producer id of somebody else's transaction."""

from typing import Any

import pytest
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from penstock.client.local.cluster import DevCluster
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import common_pb2, group_service_pb2
from penstock.v1 import producer_service_pb2 as pb
from tests.access.callers import Caller
from tests.access.grpc_call import GrpcCall
from tests.access.kafka_requests import MS, NO_ID
from tests.access.world import World
from tests.cluster.transactions.transacting import transactional_batch
from tests.kafka.access.raw_client import RawClient

pytestmark = pytest.mark.long

MAY_NOT_USE_THE_ID = 53
"""Kafka's TRANSACTIONAL_ID_AUTHORIZATION_FAILED."""


@pytest.fixture
def guesser(root: Caller, world: World) -> Caller:
    """May write to the topic, and use a transactional id and a group of its own."""
    made = root.user("guesser")
    for operation, kind, name in (
        (access.OPERATION_WRITE, access.RESOURCE_TYPE_TOPIC, world.topic),
        (access.OPERATION_READ, access.RESOURCE_TYPE_TOPIC, world.topic),
        (access.OPERATION_READ, access.RESOURCE_TYPE_GROUP, "guesser"),
        (access.OPERATION_WRITE, access.RESOURCE_TYPE_TRANSACTIONAL_ID, "guesser"),
    ):
        root.allow("User:guesser", operation, kind, name)
    return made


def produce(caller: Caller, world: World, producer: tuple[int, int], *, transactional: bool) -> Any:
    batch = transactional_batch([b"value"], *producer, transactional=transactional)
    item = pb.PartitionBatch(batch_number=1, topic_id=world.topic_id, batch=batch)
    call = GrpcCall(caller.channel, "/penstock.v1.ProducerService/Produce")
    try:
        return call.ask([pb.ProduceRequest(acks=common_pb2.ACKS_ALL, batches=[item])], caller.metadata)
    finally:
        call.close()


def assert_denied(error: PenstockError, world: World) -> None:
    assert error.reason is Reason.ACCESS_DENIED
    assert error.metadata["resource_type"] == "TRANSACTIONAL_ID"
    assert world.mark not in f"{error} {error.metadata}"


@pytest.mark.parametrize("transactional", [True, False])
def test_it_cannot_write_as_that_producer(root: Caller, world: World, guesser: Caller, transactional: bool) -> None:
    found, state = world.begins(), world.state()
    for epoch in (found.producer_epoch, found.producer_epoch + 1):
        with pytest.raises(PenstockError) as refused:
            produce(guesser, world, (found.producer_id, epoch), transactional=transactional)
        assert_denied(refused.value, world)
    assert world.state() == state
    produce(root, world, (found.producer_id, found.producer_epoch), transactional=True)


def test_it_cannot_bring_its_group_into_that_transaction(world: World, guesser: Caller) -> None:
    """The transaction would be aborted when a member leaves this group."""
    found = world.begins()
    request = group_service_pb2.StageOffsetsRequest(
        group_id="guesser",
        offsets=[world.commit],
        producer_id=found.producer_id,
        producer_epoch=found.producer_epoch,
    )
    with pytest.raises(PenstockError) as refused:
        guesser.call(guesser.groups.StageOffsets, request)
    assert_denied(refused.value, world)


@pytest.mark.parametrize("transactional_id", ["guesser", None])
def test_it_cannot_do_so_as_a_client_of_kafka(
    secured: DevCluster, world: World, guesser: Caller, transactional_id: str | None
) -> None:
    found, state = world.begins(), world.state()
    is_transactional = transactional_id is not None
    builder = DefaultRecordBatchBuilder(2, 0, is_transactional, found.producer_id, found.producer_epoch, 0, 1000)
    builder.append(0, 1_700_000_000_000, b"key", b"value", [])
    data = [(world.topic, NO_ID, [(0, [bytes(builder.build())])])]
    with RawClient(secured.plan.nodes[0].kafka_port) as client:
        client.call("SaslHandshake", mechanism="OAUTHBEARER")
        client.call("SaslAuthenticate", auth_bytes=f"n,,\1auth=Bearer {guesser.token}\1\1".encode())
        answer = client.call("Produce", 12, transactional_id=transactional_id, acks=-1, topic_data=data, **MS)
    assert answer.responses[0].partition_responses[0].error_code == MAY_NOT_USE_THE_ID
    assert world.state() == state

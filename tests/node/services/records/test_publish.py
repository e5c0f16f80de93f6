"""Publish at a node that does not lead the partition."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from google.protobuf.json_format import ParseDict

from penstock.client.local.ports import free_ports
from penstock.internal.v1 import forward_pb2 as forward
from penstock.internal.v1 import forward_pb2_grpc
from penstock.internal.v1.multiplex_pb2_grpc import add_MultiplexServiceServicer_to_server
from penstock.node.cluster.multiplexer import MultiplexService
from penstock.node.cluster.peers import channel_to
from penstock.node.network import in_flight_limit
from penstock.node.partitions import AppendRequest, AppendResult, Done
from penstock.node.services.records import publish_delivery
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_delivery import FORWARD_METHOD, MULTIPLEXED_BYTES
from penstock.node.services.records.publish_forwarded import ForwardedBatchHandler, LeaderForwardService
from penstock.node.services.rpc.status import ErrorStatusInterceptor
from penstock.node.settings.config import Endpoint, NodeLimits
from penstock.protocol.address import Address
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo, TopicConfig, TopicInfo
from penstock.v1 import producer_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over
from tests.node.requests.locators import lone_locator

TOPIC = b"t" * 16
HERE, LEADER = 1, 2
INFO = PartitionInfo(0, (LEADER,), (LEADER,), (), LEADER, 0, 0, 1)
OWN = replace(INFO, leader=HERE)
IMAGE = MetadataImage(topics={TOPIC: TopicInfo(TOPIC, "t", TopicConfig(), (INFO,))}, topic_ids={"t": TOPIC})


class Leader(forward_pb2_grpc.ForwardServiceServicer):
    """Hears of the topic after the first request."""

    def __init__(self) -> None:
        self.asked = 0
        self.refusals = [PenstockError(Reason.UNKNOWN_TOPIC, "no topic has this id")]
        self.published: list[pb.PublishRecord] = []
        self.multiplexed = 0

    def on_unknown(self) -> None:
        """What happens then."""

    async def ForwardPublish(  # noqa: N802  the generated name
        self, request: Any, context: Any
    ) -> forward.ForwardPublishResponse:
        self.asked += 1
        self.published = list(request.publish.records)
        if self.refusals:
            self.on_unknown()
            raise self.refusals.pop(0)
        records = [pb.PublishedRecord(partition=0, offset=7)]
        return forward.ForwardPublishResponse(publish=pb.PublishResponse(records=records))

    async def answer_multiplexed(self, data: bytes, timeout_s: float) -> bytes:
        self.multiplexed += 1
        response = await self.ForwardPublish(forward.ForwardPublishRequest.FromString(data), None)
        return response.publish.records[0].SerializeToString()


@pytest.fixture(params=[0, MULTIPLEXED_BYTES], ids=["unary", "multiplexed"])
async def leader(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(publish_delivery, "MULTIPLEXED_BYTES", request.param)
    server, leader = grpc.aio.server(interceptors=(ErrorStatusInterceptor(),)), Leader()
    add_MultiplexServiceServicer_to_server(MultiplexService({FORWARD_METHOD: leader.answer_multiplexed}), server)
    node = NodeInfo(LEADER, 1, b"store", b"start", Address("h", 1), Address("p", 1))
    image = replace(IMAGE, nodes={LEADER: node})
    forward_pb2_grpc.add_ForwardServiceServicer_to_server(leader, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        await channel.channel_ready()
        view, replicas = SimpleNamespace(image=image), SimpleNamespace(find=lambda key: None)
        locator = lone_locator(HERE, view, replicas, lambda: True)

        def channel_to(node_id: int) -> grpc.aio.Channel:
            assert node_id == LEADER
            return channel

        leader.view, leader.publisher = view, PublishHandler(HERE, locator, forwarder_over(channel_to), NodeLimits())
        yield leader
        await leader.publisher.close()
    await server.stop(None)


def to_nobody(node_id: int) -> None:
    """There is no other node."""


def publish(leader: Any) -> Any:
    return leader.publisher.publish(pb.PublishRequest(topic="t", records=[pb.PublishRecord(value=b"v")]), 60.0)


async def test_a_leader_that_has_not_heard_of_a_new_topic_is_asked_again(leader: Any) -> None:
    response = await publish(leader)
    assert [record.offset for record in response.records] == [7]
    assert leader.asked == 2


@pytest.mark.parametrize("size", [100, MULTIPLEXED_BYTES])
async def test_only_small_batches_travel_on_the_stream(leader, size) -> None:
    leader.refusals = []
    await leader.publisher.publish(pb.PublishRequest(topic="t", records=[pb.PublishRecord(value=bytes(size))]), 60.0)
    assert (leader.asked, leader.multiplexed) == (1, int(size < publish_delivery.MULTIPLEXED_BYTES))


async def test_a_topic_that_is_deleted_meanwhile_is_unknown(leader: Any) -> None:
    leader.on_unknown = lambda: setattr(leader.view, "image", MetadataImage())
    with pytest.raises(PenstockError) as caught:
        await publish(leader)
    assert caught.value.reason is Reason.UNKNOWN_TOPIC
    assert leader.asked == 1


@pytest.mark.parametrize("first", [Reason.OUTCOME_UNKNOWN, Reason.NOT_LEADER])
async def test_a_refusal_is_definite_only_if_no_earlier_attempt_may_have_had_an_effect(
    leader: Any, first: Reason
) -> None:
    """The leader may have failed after it had appended the record; its successor compares the offset with that."""
    mismatch = PenstockError(Reason.EXPECTED_OFFSET_MISMATCH, "the log ends at 3")
    leader.refusals = [PenstockError(first, "no answer"), mismatch]
    request = pb.PublishRequest(
        topic="t", request_id="1", partition=0, expected_offset=1, records=[pb.PublishRecord(value=b"v")]
    )
    with pytest.raises(PenstockError, match="the log ends at 3") as caught:
        await leader.publisher.publish(request, 60.0)
    definite = Reason.EXPECTED_OFFSET_MISMATCH
    assert caught.value.reason is (definite if first is Reason.NOT_LEADER else Reason.OUTCOME_UNKNOWN)


async def test_texts_and_times_are_passed_on_as_bytes_and_ms(leader: Any) -> None:
    written = {"topic": "t", "records": [{"keyText": "é", "valueText": "", "time": "1970-01-01T00:00:01.5Z"}]}
    await leader.publisher.publish(ParseDict(written, pb.PublishRequest()), 60.0)
    assert leader.published == [pb.PublishRecord(key="é".encode(), value=b"", timestamp_ms=1500)]


async def test_a_node_holds_only_so_many_bytes_until_they_are_answered(
    leader: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(in_flight_limit, "PATIENCE_S", 0)
    leader.publisher.unanswered.limit = 1
    unheard = asyncio.Event()
    leader.on_unknown = unheard.set
    first = asyncio.create_task(publish(leader))
    await unheard.wait()
    with pytest.raises(PenstockError, match="unanswered batches") as caught:
        await publish(leader)
    assert caught.value.reason is Reason.OVERLOADED
    await first
    await publish(leader)


def forward_service(publisher):
    return LeaderForwardService(ForwardedBatchHandler(publisher._locator, publisher, NodeLimits()), reads=None)


async def test_what_others_pass_on_has_a_limit_of_its_own(leader: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else two nodes that are full of calls for each other would stand still."""
    monkeypatch.setattr(in_flight_limit, "PATIENCE_S", 0)
    leader.publisher.unanswered.add(NodeLimits().produce_node_bytes + 1)
    service = forward_service(leader.publisher)
    records = pb.PublishRequest(topic="t", records=[pb.PublishRecord(value=b"v")])
    context = SimpleNamespace(time_remaining=lambda: 60.0)
    with pytest.raises(PenstockError) as caught:
        await service.ForwardPublish(forward.ForwardPublishRequest(publish=records, topic_id=TOPIC), context)
    assert caught.value.reason is Reason.NOT_LEADER


async def test_a_call_waits_for_a_leader_that_cannot_be_reached_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing was sent to it, so the records are certainly not there, and are sent when it can be reached."""
    monkeypatch.setattr(publish_delivery, "MULTIPLEXED_BYTES", 0)
    server, (port,), tried = grpc.aio.server(interceptors=(ErrorStatusInterceptor(),)), free_ports(1), asyncio.Queue()
    forward_pb2_grpc.add_ForwardServiceServicer_to_server(Leader(), server)
    async with channel_to(Endpoint("127.0.0.1", port)) as channel:

        def to_leader(node_id: int) -> grpc.aio.Channel:
            assert node_id == LEADER
            tried.put_nowait(None)
            return channel

        locator = lone_locator(HERE, SimpleNamespace(image=IMAGE), SimpleNamespace(), lambda: True)
        leader = SimpleNamespace(publisher=PublishHandler(HERE, locator, forwarder_over(to_leader), NodeLimits()))
        publishing = asyncio.create_task(publish(leader))
        try:
            for _ in range(3):  # the first attempt asks twice
                await asyncio.wait_for(tried.get(), 60)
            server.add_insecure_port(f"127.0.0.1:{port}")
            await server.start()
            assert [record.offset for record in (await publishing).records] == [7]
        finally:
            publishing.cancel()
            await server.stop(None)


async def test_a_value_is_given_once(leader: Any) -> None:
    request = pb.PublishRequest(topic="t", records=[pb.PublishRecord(value=b"v", value_text="v")])
    with pytest.raises(PenstockError, match="record 0 has value and value_text") as caught:
        await leader.publisher.publish(request, 60.0)
    assert caught.value.reason is Reason.INVALID_ARGUMENT


class Led:
    """A partition of which this node is the leader. It acknowledges a batch when it is told to."""

    is_leader = True

    def __init__(self) -> None:
        self.appended: asyncio.Queue[tuple[AppendRequest, Done]] = asyncio.Queue()
        self.end = 0

    def append_batch(self, request: AppendRequest, done: Done) -> None:
        self.appended.put_nowait((request, done))

    async def acknowledge(self) -> int:
        """Acknowledge the next batch. Returns the number of its records."""
        request, done = await self.appended.get()
        first, self.end = self.end, self.end + request.header.record_count
        done(AppendResult(first, 1, 0, 0, 0, duplicate=False))
        return request.header.record_count


async def test_calls_of_own_clients_and_of_other_nodes_share_a_batch() -> None:
    partition, image = Led(), replace(IMAGE, topics={TOPIC: replace(IMAGE.topics[TOPIC], partitions=(OWN,))})
    replicas = SimpleNamespace(find=lambda key: partition)
    locator = lone_locator(HERE, SimpleNamespace(image=image), replicas, lambda: True)
    leader = SimpleNamespace(publisher=PublishHandler(HERE, locator, forwarder_over(to_nobody), NodeLimits()))
    service = forward_service(leader.publisher)
    records = pb.PublishRequest(topic="t", records=[pb.PublishRecord(value=b"v")] * 2)
    passed_on = forward.ForwardPublishRequest(publish=records, topic_id=TOPIC)
    context = SimpleNamespace(time_remaining=lambda: 60.0)
    calls = [
        asyncio.create_task(call)
        for call in (publish(leader), service.ForwardPublish(passed_on, context), publish(leader))
    ]
    assert [await partition.acknowledge(), await partition.acknowledge()] == [1, 3]
    first, forwarded, last = await asyncio.gather(*calls)
    found = [first.records, forwarded.publish.records, last.records]
    assert [[record.offset for record in records] for records in found] == [[0], [1, 2], [3]]

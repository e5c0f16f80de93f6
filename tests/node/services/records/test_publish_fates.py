"""Callers of Publish, and the partitions of one call, do not share their fate. The real Publisher, in virtual time."""

import asyncio
import contextlib
import gc
from types import SimpleNamespace
from unittest import mock

import grpc
import pytest

from penstock.internal.v1 import forward_pb2
from penstock.node.partitions import AppendResult
from penstock.node.services.records import publish_delivery
from penstock.node.services.records.publish import PublishHandler
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import parse, read
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.v1 import producer_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over
from tests.node.requests.locators import lone_locator
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler

TOPIC = b"t" * 16
HERE, OTHER = 1, 2
KEYS = [next(key for key in (b"%d" % n for n in range(99)) if partition_of(key, 2) == index) for index in (0, 1)]


@pytest.fixture(autouse=True)
def unary_calls(monkeypatch):
    """The other node here has no stream."""
    monkeypatch.setattr(publish_delivery, "MULTIPLEXED_BYTES", 0)


class Node:
    """A Publisher with a topic of two partitions. Its own logs and the other node take a second to answer."""

    def __init__(self, leader):
        self.view = SimpleNamespace()
        self.elect(leader)
        self.is_connected = False
        self.batches = []
        self.headers = []
        self.errors = {}
        replicas = SimpleNamespace(find=self._partition)
        self.publisher = PublishHandler(
            HERE,
            lone_locator(HERE, self.view, replicas, lambda: True),
            forwarder_over(self._channel_to),
            NodeLimits(),
        )

    def elect(self, leader):
        partitions = tuple(PartitionInfo(index, (1, 2), (1, 2), (), leader, 0, 0, 1) for index in (0, 1))
        topic = TopicInfo(TOPIC, "t", TopicConfig(), partitions)
        self.view.image = MetadataImage(topics={TOPIC: topic}, topic_ids={"t": TOPIC})

    def _partition(self, key):
        def append_batch(request, done):
            self.headers.append(request.header)
            self.batches.append([record.value for record in read(parse(request.payload)[1])])
            outcome = self.errors.get(key.partition) or AppendResult(0, 1, 0, 0, 0, duplicate=False)
            asyncio.get_running_loop().call_later(1, done, outcome)

        return SimpleNamespace(is_leader=True, append_batch=append_batch)

    def _channel_to(self, node_id):
        async def forward(request, **_):
            records = request.publish.records
            self.batches.append([record.value for record in records])
            await asyncio.sleep(1)
            placed = [pb.PublishedRecord(offset=index) for index in range(len(records))]
            return forward_pb2.ForwardPublishResponse(publish=pb.PublishResponse(records=placed))

        async def channel_ready():
            while not self.is_connected:  # noqa: ASYNC110  virtual time
                await asyncio.sleep(0.01)

        state = grpc.ChannelConnectivity.READY if self.is_connected else grpc.ChannelConnectivity.CONNECTING
        return mock.Mock(get_state=lambda: state, channel_ready=channel_ready, unary_unary=lambda *_, **__: forward)

    def publish(self, value, timeout_s=None, **fields):
        return self.call([pb.PublishRecord(value=value, **fields)], timeout_s, partition=0)

    def call(self, records, timeout_s=None, **fields):
        """Begin a call. Its task gives the offsets, or the reason of its error."""

        async def outcome(request):
            try:
                return [record.offset for record in (await self.publisher.publish(request, timeout_s)).records]
            except PenstockError as error:
                return error.reason

        return asyncio.create_task(outcome(pb.PublishRequest(topic="t", records=records, **fields)))


def in_virtual_time(coroutine):
    scheduler = Scheduler(0)
    loop = SimLoop(scheduler, "node", lambda: 0.0)
    tasks = []
    loop.run(lambda: tasks.append(loop.create_task(coroutine)))
    scheduler.run_until(scheduler.now + 100)
    with contextlib.closing(loop):
        assert not loop.errors
        return tasks[0].result()


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (Reason.NOT_ENOUGH_REPLICAS, Reason.OUTCOME_UNKNOWN, Reason.OUTCOME_UNKNOWN),
        (Reason.RECORD_TOO_LARGE, Reason.INTERNAL, Reason.INTERNAL),
        (Reason.NOT_ENOUGH_REPLICAS, None, Reason.OUTCOME_UNKNOWN),
        (Reason.NOT_ENOUGH_REPLICAS, Reason.RECORD_TOO_LARGE, Reason.RECORD_TOO_LARGE),
        (Reason.NOT_ENOUGH_REPLICAS, Reason.NOT_ENOUGH_REPLICAS, Reason.NOT_ENOUGH_REPLICAS),
    ],
)
@pytest.mark.parametrize("keys", [KEYS, KEYS[::-1]])
def test_the_error_of_a_call_is_true_of_all_its_partitions(first, second, expected, keys):
    async def scene():
        node = Node(HERE)
        node.errors = {index: PenstockError(reason, "") for index, reason in enumerate((first, second)) if reason}
        return await node.call([pb.PublishRecord(key=key, value=b"v") for key in keys])

    assert in_virtual_time(scene()) is expected


@pytest.mark.parametrize("leader", [HERE, OTHER], ids=["elected", "reached"])
@pytest.mark.parametrize("stays", [True, False], ids=["with another", "alone"])
@pytest.mark.parametrize("cancels", [True, False], ids=["cancelled", "deadline"])
def test_the_records_of_a_caller_that_has_left_are_not_sent(leader, stays, cancels):
    async def scene():
        node = Node(OTHER)
        node.publish(b"first", 1)
        leaving = node.publish(b"left", None if cancels else 3)
        staying = [node.publish(b"stays")] if stays else []
        await asyncio.sleep(3.2)
        if cancels:
            leaving.cancel()
        else:
            assert leaving.result() is Reason.LEADER_NOT_AVAILABLE, "it was never sent, and this is why"
        await asyncio.sleep(0.01)
        node.is_connected = leader == OTHER
        node.elect(leader)
        await asyncio.sleep(5)
        assert [call.result() for call in staying] == [[0]] * stays
        assert not node.publisher._routed._queues
        return node.batches

    assert in_virtual_time(scene()) == [[b"stays"]] * stays


@pytest.mark.parametrize("leader", [HERE, OTHER])
def test_a_deadline_that_has_passed_is_not_taken_for_none(leader):
    async def scene():
        node = Node(leader)
        node.is_connected = True
        return await node.publish(b"late", 0.0), node.batches

    assert in_virtual_time(scene()) == (Reason.OVERLOADED, [])


@pytest.mark.parametrize("in_batch", [False, True], ids=["in the queue", "in a batch"])
def test_calls_that_have_given_up_are_not_kept(in_batch):
    """Not even until the next collection of garbage."""

    async def scene():
        node = Node(OTHER)
        node.publish(b"first", 0.1 if in_batch else None)
        node.publish(b"stays")
        leaving = [node.publish(b"leaves", 1) for _ in range(10)]
        assert await asyncio.gather(*leaving) == [Reason.LEADER_NOT_AVAILABLE] * 10
        return sum(type(one).__name__ == "PublishPart" for one in gc.get_objects(generation=0))

    gc.disable()
    gc.collect(0)
    try:
        assert in_virtual_time(scene()) == (1 if in_batch else 2), "only those that still wait"
    finally:
        gc.enable()


@pytest.mark.parametrize("leader", [HERE, OTHER])
def test_calls_that_wait_have_no_tasks_and_no_timers_of_their_own(leader):
    async def scene():
        node, loop = Node(leader), asyncio.get_running_loop()
        node.is_connected = True
        calls = [node.publish(b"v") for _ in range(100)]
        with (
            mock.patch.object(loop, "call_at", wraps=loop.call_at) as timers,
            mock.patch.object(loop, "create_task", wraps=loop.create_task) as tasks,
        ):
            assert await asyncio.gather(*calls) == [[0], *([offset] for offset in range(99))]
        return timers.call_count, tasks.call_count

    assert in_virtual_time(scene()) == (1, 0 if leader == HERE else 2), "the other node takes only unary calls"


@pytest.mark.parametrize("odd", [-1, -(2**63)])
def test_a_negative_timestamp_has_a_batch_of_its_own(odd):
    """-1 in a batch with old records would be deleted with them."""

    async def scene():
        node = Node(HERE)
        calls = [node.publish(b"v", timestamp_ms=stamp) for stamp in (5, 6, odd, 7)]
        assert await asyncio.gather(*calls) == [[0], [0], [0], [1]]
        return [(header.record_count, header.max_timestamp_ms) for header in node.headers]

    assert in_virtual_time(scene()) == [(1, 5), (1, odd), (2, 7)]


@pytest.mark.parametrize(
    "records",
    [
        [{"timestamp_ms": -(2**63)}, {}],
        [{"timestamp_ms": 1}, {"timestamp_ms": -(2**63)}],
        [{"time": {"seconds": -(2**62)}}],
    ],
)
def test_timestamps_that_no_batch_can_hold_are_refused(records):
    async def scene():
        return await Node(HERE).call([pb.PublishRecord(value=b"v", **fields) for fields in records])

    assert in_virtual_time(scene()) is Reason.INVALID_TIMESTAMP

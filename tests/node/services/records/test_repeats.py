"""A Publish that repeats a request_id is answered from the log. The real handler, over real partitions in memory."""

import asyncio
from types import SimpleNamespace
from unittest import mock

import pytest

from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.services.records.publish import PublishHandler
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.storage import MoveStart
from penstock.storage.batch_records import contents_of, sealed
from penstock.v1 import producer_service_pb2 as pb
from tests.node.cluster.forwarders import forwarder_over
from tests.node.partitions.replica import KEY, Replica
from tests.node.requests.locators import lone_locator
from tests.waiting import until

LEFT, RIGHT = (next(key for key in (b"%d" % n for n in range(99)) if partition_of(key, 2) == at) for at in (0, 1))
"""A key of each of two partitions."""


class Node:
    """The leader of all partitions of a topic."""

    def __init__(self, partitions=1):
        self.view, self.replicas = SimpleNamespace(), []
        self.grow(partitions)
        replicas = SimpleNamespace(find=lambda key: self.replicas[key.partition].partition)
        locator = lone_locator(1, self.view, replicas, lambda: True)
        self.publisher = PublishHandler(1, locator, forwarder_over(lambda _: None), NodeLimits())

    def grow(self, count):
        self.replicas += [Replica() for _ in range(len(self.replicas), count)]
        partitions = tuple(PartitionInfo(index, (1, 2), (1, 2), (), 1, 0, 0, 1) for index in range(count))
        topic = TopicInfo(KEY.topic_id, "t", TopicConfig(), partitions)
        self.view.image = MetadataImage(topics={KEY.topic_id: topic}, topic_ids={"t": KEY.topic_id})

    def restart(self, index=0):
        """Lead a partition in a new epoch, with nothing in memory."""
        former = self.replicas[index]
        self.replicas[index] = Replica(former.disk.copy(), former.partition.leader_epoch + 1, mark=self.ends[index])

    @property
    def ends(self):
        return [replica.partition.log_end_offset for replica in self.replicas]

    def begin(self, *records):
        return asyncio.create_task(
            self.publisher.publish(pb.PublishRequest(topic="t", request_id="id", records=records), 60.0)
        )

    async def answer(self, call):
        """Replicate until the call ends. Return partition, offset and `duplicate` of each record."""

        def has_ended():
            for replica in self.replicas:
                replica.replicate()
            return call.done()

        await until(has_ended, every_s=0.001)
        return [(record.partition, record.offset, record.duplicate) for record in call.result().records]

    async def publish(self, *records):
        return await self.answer(self.begin(*records))

    async def refusal(self, *records):
        with pytest.raises(PenstockError, match="request_id 'id'") as caught:
            await self.publish(*records)
        return caught.value


def row(value, key=LEFT, **fields):
    return pb.PublishRecord(key=key, value=value, **fields)


A, B, C = row(b"a"), row(b""), row(b"c")
OTHERS = {
    "more": [A, B, C, A],
    "as many, with another key": [A, B, row(b"c", RIGHT)],
    "fewer, with another value": [A, C],
    "fewer, with another key": [A, row(b"", RIGHT)],
    "fewer, with no key": [A, row(b"", None)],
    "fewer, with a tombstone": [A, row(None)],
    "fewer, in another order": [B, A],
    "only the last": [B, C],
}


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("other", OTHERS)
async def test_other_records_are_refused(other, is_restarted):
    node = Node()
    await node.publish(A, B, C)
    if is_restarted:
        node.restart()
    error = await node.refusal(*OTHERS[other])
    assert error.reason is Reason.INVALID_ARGUMENT
    assert error.metadata == {"request_id": "id", "partition": "0", "base_offset": "0", "last_offset": "2"}
    assert await node.publish(A, B, C) == [(0, 0, True), (0, 1, True), (0, 2, True)]
    assert node.ends == [3]


@pytest.mark.parametrize(
    "repeat",
    [[A, B], [row(b"a, built anew"), B], [A], [row(None, value_text="a", timestamp_ms=5, headers=[{"key": "trace"}])]],
    ids=["all", "all, with another value", "the first", "the first, with other timestamps and headers"],
)
async def test_records_that_the_log_has_are_duplicates(repeat):
    node = Node()
    await node.publish(A, B)
    assert await node.publish(*repeat) == [(0, offset, True) for offset in range(len(repeat))]
    assert node.ends == [2]


async def test_a_repeat_is_judged_when_the_first_call_is_committed():
    node = Node()
    first = node.begin(A, B)
    await until(lambda: node.ends == [2], every_s=0.001)
    same, other = node.begin(A, B), node.begin(C)
    await until(lambda: len(node.replicas[0].partition._in_sync) == 3, every_s=0.001)
    assert await node.answer(first) == [(0, 0, False), (0, 1, False)]
    assert await node.answer(same) == [(0, 0, True), (0, 1, True)]
    with pytest.raises(PenstockError, match="request_id 'id'"):
        await node.answer(other)


@pytest.mark.parametrize("start", [1, 3])
async def test_deleted_records_are_still_counted_and_the_others_compared(start):
    node = Node()
    await node.publish(A, B, C)
    node.replicas[0].committer.commit([MoveStart(node.replicas[0].log, 1, start)])
    node.restart()
    assert node.replicas[0].partition.log_start_offset == start
    assert await node.publish(A, B) == [(0, 0, True), (0, 1, True)]
    await node.refusal(*([A, C] if start == 1 else [A, B, C, A]))


async def test_what_compaction_has_left_is_compared_at_its_offset():
    node = Node()
    await node.publish(A, B, C)
    (batch,), tail = await node.replicas[0].read(), node.replicas[0].partition.shell.tail
    tail.reset(0)
    tail.add_batch(sealed(batch, 0, contents_of(batch).survivors()[1:], batch.header))
    assert await node.publish(A, B) == [(0, 0, True), (0, 1, True)]
    assert await node.publish(A) == [(0, 0, True)]
    await node.refusal(B, C)


async def test_a_partition_that_the_first_call_did_not_write_takes_its_records():
    node = Node(2)
    await node.publish(A)
    assert await node.publish(A, row(b"r", RIGHT)) == [(0, 0, True), (1, 0, False)]


async def test_a_longer_call_with_as_many_records_for_one_partition_is_refused():
    node, also_left = Node(2), next(key for key in (b"x%d" % n for n in range(99)) if partition_of(key, 2) == 0)
    await node.publish(A)
    await node.refusal(row(b"r", RIGHT), row(b"never stored", also_left))


async def test_the_refusal_is_definite_only_if_no_other_partition_has_appended():
    node = Node(2)
    await node.publish(A)
    repeat = A, row(b"r", RIGHT), C
    assert (await node.refusal(*repeat)).reason is Reason.OUTCOME_UNKNOWN
    assert node.ends == [1, 1]
    assert (await node.refusal(*repeat)).reason is Reason.INVALID_ARGUMENT
    assert node.ends == [1, 1]


async def test_a_duplicate_of_the_calls_own_attempt_counts_as_appended():
    node = Node(2)
    await node.publish(A)
    call = node.begin(A, row(b"r", RIGHT), C)
    await until(lambda: node.ends == [1, 1], every_s=0.001)
    node.replicas[1].tick(1 << 50)  # the attempt ends without an answer
    with pytest.raises(PenstockError, match="request_id 'id'") as caught:
        await node.answer(call)
    assert caught.value.reason is Reason.OUTCOME_UNKNOWN


async def test_a_record_does_not_get_the_offset_of_one_that_now_belongs_to_an_added_partition():
    node, records = Node(), (row(b"r", RIGHT), A)
    await node.publish(*records)
    node.grow(2)
    assert (await node.refusal(*records)).reason is Reason.OUTCOME_UNKNOWN


async def test_dead_letters_count_as_written_if_their_repeat_lacks_one_of_them():
    node = Node()
    await node.publish(A, B)
    coordinator = mock.Mock(_publish=lambda _: node.publish(B))
    order = mock.Mock(is_addressed=True)
    await QueueCoordinator._send(coordinator, order)
    coordinator.core.on_letter_batch.assert_called_once_with(order, None)

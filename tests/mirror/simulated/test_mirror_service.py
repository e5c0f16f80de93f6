"""MirrorService and the setting `mirror` on simulated nodes, through plain stubs."""

import functools

import pytest

from penstock.client import Admin, MirrorFencedError, TopicPartition
from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.protocol.errors import from_status
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2, producer_service_pb2, queue_service_pb2, topic_service_pb2
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.groups.grouping import TIMEOUT_S, Member, Nodes, failure_of, persistently, reason_of
from tests.cluster.reading import controller_of, healthy, read_all
from tests.mirror.cluster.mirror_calls import Mirrored, reason, stored
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


def on_three_nodes(test):
    """Decorate a test. Its first parameter gets the stubs to a new cluster."""

    @simulated(offsets_topic_partitions=3, **CALM)
    @functools.wraps(test)
    async def run(cluster, *arguments, **named):
        async with Nodes(cluster) as nodes:
            await test(nodes, *arguments, **named)

    return run


async def offsets_in(mirrored: Mirrored) -> list[int]:
    """Of partition 0. Each record must be at the offset that it names."""
    records = (await read_all(mirrored.nodes.cluster.bootstrap, mirrored.name))[TopicPartition(mirrored.name, 0)]
    assert all(value == b"%d" % offset for offset, value in records)
    return [offset for offset, _ in records]


@on_three_nodes
async def test_batches_keep_their_offsets_and_the_start_follows(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create([1, 2, 3])
    assert await mirrored.copy() == pb.CopiedBatchesResult()
    result = await mirrored.copy(stored(0, 3), stored(3, 2), log_start_offset=2)
    assert (result.end_offset, result.log_start_offset) == (5, 2)
    assert await offsets_in(mirrored) == [2, 3, 4]
    assert await mirrored.copy(log_start_offset=-1) == pb.CopiedBatchesResult(end_offset=5, log_start_offset=2)
    assert await mirrored.copy(log_start_offset=99) == pb.CopiedBatchesResult(end_offset=5, log_start_offset=5)


@on_three_nodes
async def test_thousands_of_tiny_batches_are_one_request(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create([1, 2])
    assert (await mirrored.copy(*map(stored, range(3_000)))).end_offset == 3_000
    assert await offsets_in(mirrored) == list(range(3_000))


@on_three_nodes
async def test_each_partition_has_its_own_result(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create([1], [1], [1], [1], [1], [1], [2])
    part, damaged = mirrored.part, stored(1)
    damaged.batch.crc32c ^= 1
    results = await mirrored.copy_all(
        part(0, batches=[stored(0)]),
        part(1, batches=[stored(1)], log_start_offset=1),
        part(2, batches=[stored(0), stored(2)]),
        part(3, batches=[stored(0), damaged]),
        part(4, batches=[stored(0)], token="other"),
        part(5, batches=[stored(0)], token=""),
        part(6, batches=[stored(0)]),
        part(7),
        part(0, topic_id=bytes(16)),
    )
    assert [reason(result) for result in results] == [
        None,
        Reason.EXPECTED_OFFSET_MISMATCH,
        Reason.EXPECTED_OFFSET_MISMATCH,
        Reason.INVALID_BATCH,
        Reason.MIRROR_FENCED,
        Reason.MIRROR_FENCED,
        Reason.NOT_LEADER,
        Reason.UNKNOWN_PARTITION,
        Reason.UNKNOWN_TOPIC,
    ]
    assert from_status(results[1].error).metadata["log_end_offset"] == "0"
    assert from_status(results[6].error).metadata["leader"] == "2"
    assert [one.end_offset for one in await mirrored.copy_all(*map(part, range(6)))] == [1, 0, 0, 0, 0, 0]
    assert await reason_of(mirrored.copy_all(part(0), part(0))) is Reason.INVALID_ARGUMENT
    assert "the limit is 10000" in (await failure_of(mirrored.copy_all(*map(part, range(10_001))))).message
    assert "100001 batches" in (await failure_of(mirrored.copy_all(part(0, batches=[stored(1)] * 100_001)))).message


@on_three_nodes
async def test_a_replaced_or_empty_token_writes_nothing(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create()
    await mirrored.copy(stored(0))
    for token in ("second", ""):
        former = mirrored.token
        await mirrored.take(token)
        for used in {former, ""}:
            assert reason(await mirrored.copy(stored(1), token=used)) is Reason.MIRROR_FENCED
            assert reason(await mirrored.copy(log_start_offset=1, token=used)) is Reason.MIRROR_FENCED
            assert reason(await mirrored.state(token=used, state={"source_epoch": 1})) is Reason.MIRROR_FENCED
            assert reason(await mirrored.offset("never-made", 1, token=used)) is Reason.MIRROR_FENCED
    await mirrored.take("third")
    assert await mirrored.copy() == pb.CopiedBatchesResult(end_offset=1)
    assert (await mirrored.state()).state == pb.MirrorPartitionState()
    groups = await nodes.any.ListGroups(group_service_pb2.ListGroupsRequest(), timeout=TIMEOUT_S)
    assert not {"never-made", MIRRORS_KEY} & {group.group_id for group in groups.groups}


@on_three_nodes
async def test_producers_and_operators_are_refused_until_the_promotion(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create()
    await mirrored.copy(stored(0))
    publish = producer_service_pb2.PublishRequest(topic=mirrored.name, partition=0, records=[{"value": b"1"}])
    producer = ProducerServiceStub(nodes.channels[1])
    refused = await failure_of(producer.Publish(publish, timeout=TIMEOUT_S))
    assert refused.reason is Reason.LEADER_NOT_AVAILABLE
    assert "a mirror of 'orders' in cluster 'east'" in refused.message
    assert "`penstock mirror promote`" in refused.message
    async with Admin(nodes.cluster.bootstrap) as admin:
        with pytest.raises(MirrorFencedError, match="penstock mirror promote"):
            await admin.add_partitions(mirrored.name, 2)
        with pytest.raises(MirrorFencedError, match="penstock mirror promote"):
            await admin.alter_topic(mirrored.name, reset=["mirror"])
        assert (await admin.alter_topic(mirrored.name, {"max_batch_bytes": 4096})).config.mirror
    more = topic_service_pb2.AddPartitionsRequest(
        name=mirrored.name, partitions=2, expected_mirror=mirrored.topic.config.mirror
    )
    assert len((await mirrored.topics.AddPartitions(more, timeout=TIMEOUT_S)).topic.partitions) == 2
    await mirrored.promote()
    await producer.Publish(publish, timeout=TIMEOUT_S)
    assert await offsets_in(mirrored) == [0, 1]
    assert reason(await mirrored.copy(stored(2))) is Reason.MIRROR_FENCED
    assert not (await mirrored.listed()).topics


@pytest.mark.parametrize("via", [1, 2])
@on_three_nodes
async def test_copied_offsets_replace_only_what_they_may(nodes: Nodes, via: int) -> None:
    mirrored, group = await Mirrored(nodes, via).create([3]), "moving"
    await mirrored.copy(stored(0, 10), node_id=3)

    async def after(offset: int, *, final: bool = False) -> tuple[Reason | bool, int]:
        result = await mirrored.offset(group, offset, final=final)
        return reason(result) or result.kept, (await nodes.fetch(group)).get((mirrored.name, 0))

    assert await after(5) == (False, 5)
    assert await after(4) == (False, 4)
    assert await after(11) == (Reason.OFFSET_ABOVE_END, 4)
    assert await after(-1) == (False, None)
    assert await after(10, final=True) == (False, 10)
    assert await after(6) == (True, 10)
    assert await after(7, final=True) == (False, 7)
    assert await nodes.commit(group, {(mirrored.topic.topic_id, 0): 8}) == [None]
    assert await after(9, final=True) == await after(-1, final=True) == (True, 8)


@on_three_nodes
async def test_a_group_with_members_takes_offsets_and_a_queue_does_not(nodes: Nodes) -> None:
    mirrored = await Mirrored(nodes).create()
    await mirrored.copy(stored(0, 3))
    await mirrored.offset("reading", 2, metadata="kept")
    member = await Member(nodes, "reading", "m", [mirrored.name]).join()
    await member.has(1)
    assert member.committed == {(mirrored.name, 0): 2}
    assert reason(await mirrored.offset("reading", 3)) is None
    await member.stop()
    queues = QueueServiceStub(nodes.channels[1])
    create = queue_service_pb2.CreateQueueRequest(queue="jobs", topics=[mirrored.name])
    await persistently(lambda: queues.CreateQueue(create, timeout=TIMEOUT_S))
    assert await reason_of(mirrored.offset("jobs", 1)) is Reason.INVALID_GROUP_ID
    take = queue_service_pb2.TakeRequest(queue="jobs", topics=[mirrored.name], wait={"seconds": 30})
    assert (await persistently(lambda: queues.Take(take, timeout=TIMEOUT_S))).jobs


@on_three_nodes
async def test_states_are_merged_and_listed_by_any_node(nodes: Nodes) -> None:
    mirrored, other = await Mirrored(nodes).create([1], [2]), await Mirrored(nodes).create()
    assert (await mirrored.listed()).topics[0].status == pb.MIRROR_STATUS_NOT_RUNNING
    progress = {"end_offset": 3, "source_end_offset": 10, "behind_ms": 40, "interval_ms": 600_000}
    await mirrored.state(state={"source_epoch": 4, "may_lack_tombstones": True, "progress": progress})
    await mirrored.state(partition=1, state={"progress": progress})
    state = (await mirrored.state(state={"source_epoch": 2, "skipped_below": 9})).state
    assert (state.source_epoch, state.may_lack_tombstones, state.skipped_below) == (4, True, 9)
    assert reason(await mirrored.state(state={"progress": {"problem": "x" * 1001}})) is Reason.INVALID_ARGUMENT
    mirrored.version = other.version
    for mirrored.via in nodes.channels:
        assert (await mirrored.state()).state.progress.end_offset == 3
        first = await mirrored.listed(topics=[other.name, mirrored.name, "none"], page_size=1, include_partitions=True)
        (found,) = first.topics
        behind_ms = 40 + max(one.progress.age_ms for one in found.partitions)
        assert (found.status, found.behind_records, found.behind_ms) == (pb.MIRROR_STATUS_FIRST_COPY, 14, behind_ms)
        assert (found.source_cluster, found.source_topic, found.partitions[0].source_epoch) == ("east", "orders", 4)
        second = await mirrored.listed(topics=[other.name, mirrored.name], page_token=first.next_page_token)
        assert ([one.name for one in second.topics], second.next_page_token) == ([other.name], "")
    await mirrored.offset(MIRRORS_KEY, 0)  # a group like any other, whose history is among the states
    history = group_service_pb2.ListGroupHistoryRequest(group_id=MIRRORS_KEY)
    events = (await nodes.any.ListGroupHistory(history, timeout=TIMEOUT_S)).events
    assert [event.committed.client_id for event in events if event.HasField("committed")] == ["penstock-mirror"]


@on_three_nodes
async def test_an_end_is_told_only_when_it_is_committed(nodes: Nodes) -> None:
    """Rule 64."""
    async with Admin(nodes.cluster.bootstrap) as admin:
        leader = await controller_of(admin)
    follower, third = (node for node in nodes.cluster.node_ids if node != leader)
    mirrored = await Mirrored(nodes, leader).create([leader, follower], [leader, third])
    await mirrored.copy(stored(0), node_id=leader)
    nodes.cluster.freeze(follower, 30)
    request = pb.CopyBatchesRequest(partitions=[mirrored.part(batches=[stored(1)], log_start_offset=1)])
    (result,) = (await mirrored.stub().CopyBatches(request, timeout=25)).results  # a fifth is for the answer
    assert reason(result) is Reason.OUTCOME_UNKNOWN
    results = await mirrored.copy_all(mirrored.part(0), mirrored.part(1), node_id=leader)
    assert [reason(result) for result in results] == [Reason.LEADER_NOT_AVAILABLE, None]
    assert await mirrored.copy(node_id=leader) == pb.CopiedBatchesResult(end_offset=2, log_start_offset=0)


@on_three_nodes
async def test_state_and_marks_survive_their_coordinator(nodes: Nodes) -> None:
    await healthy(nodes.cluster)
    coordinator = await nodes.coordinator(MIRRORS_KEY)
    other = next(node for node in nodes.cluster.node_ids if node != coordinator)
    mirrored = await Mirrored(nodes, other).create([other])
    await mirrored.copy(stored(0, 5), node_id=other)
    await mirrored.state(state={"source_epoch": 0, "progress": {"problem": "slow"}})
    assert reason(await mirrored.offset(MIRRORS_KEY, 3, final=True)) is None
    nodes.cluster.kill(coordinator)
    state = (await mirrored.state()).state
    assert (state.HasField("source_epoch"), state.progress.problem) == (True, "slow")
    assert (await mirrored.offset(MIRRORS_KEY, 2)).kept
    assert (await mirrored.offset(MIRRORS_KEY, 4, final=True)) == pb.CopiedOffsetResult()

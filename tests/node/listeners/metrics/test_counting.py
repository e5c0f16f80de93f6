"""What a node counts, and how partitions with problems are shared among the nodes that count them."""

from collections.abc import Callable
from typing import Any

import grpc
import pytest

from penstock.node.kafka.messages.list_groups import ListedGroup, ListGroupsResponse
from penstock.node.kafka.messages.metadata import (
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from penstock.node.kafka.messages.produce import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceResponse,
)
from penstock.node.kafka.server.counting import errors_of
from penstock.node.listeners.metrics.families import ClusterMetrics, ClusterMetricsSource
from penstock.node.listeners.metrics.partition_counts import PartitionChangeCounter, problem_counts
from penstock.node.listeners.metrics.requests import GrpcRequestCounter
from penstock.node.process import counters as counting
from penstock.node.process.counters import OTHER_TOPICS, NodeCounters, ReplicationWaitTimer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from penstock.storage.durations import BOUNDS_S, DurationHistogram
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


def test_a_duration_counts_in_the_bucket_whose_bound_it_does_not_pass() -> None:
    durations = DurationHistogram()
    for duration in (0.0, BOUNDS_S[0], 0.0007, 100.0):
        durations.add(duration)
    assert durations.counts == [2, 1, *[0] * (len(BOUNDS_S) - 2), 1]


def test_topics_above_the_limit_are_counted_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counting, "MAX_TOPICS", 2)
    counters = NodeCounters()
    found = [counters.topic(name) for name in ("a", "b", "c", "d", "a")]
    assert found[0] is found[4]
    assert found[2] is found[3]
    assert list(counters.topics) == ["a", "b", OTHER_TOPICS]


def test_a_wait_for_replicas_ends_when_they_have_what_the_leader_had() -> None:
    waits = DurationHistogram()
    wait = ReplicationWaitTimer(waits)
    for durable_end, high_watermark in ((5, 0), (9, 3), (9, 4)):
        wait.look(durable_end, high_watermark)
    assert sum(waits.counts) == 0
    wait.look(9, 5)
    assert sum(waits.counts) == 1
    wait.stop()  # it had begun to measure what ends at 9
    wait.look(9, 9)
    assert sum(waits.counts) == 1


def test_each_partition_with_a_problem_is_counted_by_one_node() -> None:
    world = World.with_nodes(3)
    world.create("t")
    changes = {node_id: PartitionChangeCounter(node_id) for node_id in world.image.nodes}

    def counted() -> dict[int, dict[str, int]]:
        found = {node_id: problem_counts(world.image, node_id, is_controller=node_id == 3) for node_id in changes}
        return {node_id: dict(counts) for node_id, counts in found.items() if counts}

    def tell(step: Callable[[], object]) -> None:
        before = world.image
        step()
        for each in changes.values():
            each.on_view(before, world.image)

    tell(lambda: world.alter_isr([1, 2]))
    assert counted() == {1: {"UNDER_REPLICATED": 1}}
    tell(lambda: world.alter_isr([1, 2, 3]))
    assert counted() == {}
    tell(lambda: world.fence(1))
    assert counted() == {3: {"OFFLINE_PARTITION": 1}}
    tell(lambda: world.elect(2, [2, 3]))
    assert counted() == {2: {"UNDER_REPLICATED": 1}}
    assert {node_id: (one.isr_shrinks, one.isr_expansions, one.elections) for node_id, one in changes.items()} == {
        1: (1, 1, 0),
        2: (0, 0, 1),
        3: (0, 0, 0),
    }


def test_a_node_that_has_lost_the_cluster_does_not_say_how_it_is() -> None:
    """It last heard that all is well. That would hide that two of three nodes are gone."""
    world = World.with_nodes(3)
    serving = [True, False]
    place = ClusterMetricsSource(
        1, "c", "", MetadataCache(world.image), lambda: None, lambda: 1, lambda: serving[0], lambda: ()
    )
    metrics = ClusterMetrics(place)
    about_the_cluster = {
        "penstock_nodes",
        "penstock_partitions_under_replicated",
        "penstock_partitions_under_min_isr",
        "penstock_partitions_offline",
    }
    before = {metric.name for metric in metrics.metrics()}
    serving.pop(0)
    assert before - {metric.name for metric in metrics.metrics()} == about_the_cluster


def test_errors_in_responses_of_kafkas_protocol() -> None:
    parts = [PartitionProduceResponse(0, 0), PartitionProduceResponse(1, 6)]
    assert list(errors_of(ProduceResponse([TopicProduceResponse("t", partition_responses=parts)]))) == [6]
    assert list(errors_of(ListGroupsResponse(0, 15, [ListedGroup("g")]))) == [15]
    lost = [MetadataResponsePartition(5), MetadataResponsePartition(0)]
    assert list(
        errors_of(MetadataResponse(topics=[MetadataResponseTopic(3), MetadataResponseTopic(0, partitions=lost)]))
    ) == [3, 5]
    assert not errors_of(None)


@pytest.mark.parametrize(
    ("error", "reason"), [(PenstockError(Reason.NOT_LEADER, ""), "NOT_LEADER"), (ZeroDivisionError(), "INTERNAL")]
)
async def test_errors_of_calls(error: Exception, reason: str) -> None:
    counters = NodeCounters()

    async def fail(request: Any, context: Any) -> None:
        assert counters.running == {("grpc", "Do"): 1}
        raise error

    class Details:
        method = "/penstock.v1.Service/Do"

    async def continuation(_: Any) -> Any:
        return grpc.unary_unary_rpc_method_handler(fail)

    details: Any = Details()
    handler: Any = await GrpcRequestCounter(counters).intercept_service(continuation, details)
    with pytest.raises(type(error)):
        await handler.unary_unary(None, None)
    assert counters.requests == {("grpc", "Do"): 1}
    assert counters.errors == {("grpc", "Do", reason): 1}
    assert not counters.running["grpc", "Do"]

"""Where records without a key go first."""

import random
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.client.producer.accumulator import AccumulatorLimits, RecordAccumulator
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.client.producer.produce_stream import PartitionSendQueue
from penstock.client.producer.sequencing import InFlightBatch, InFlightBatchWindow
from penstock.protocol.backoff import Backoff
from penstock.protocol.batch import NOT_STAMPED
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

PARTITIONS, PRODUCERS = 4, 1_000
LIMITS = AccumulatorLimits(1_000, 10_000, 5, 60_000, COMPRESSIONS["none"])


def new_route(seed: int) -> TopicPartitioner:
    route = TopicPartitioner(b"t" * 16, "orders", RecordAccumulator(LIMITS, lambda: 0), random.Random(seed))
    for partition in range(PARTITIONS):
        route.add_lane(PartitionSendQueue(route.topic_id, route.topic, partition))
    return route


@pytest.mark.parametrize("was_compacted", [False, True])
def test_the_first_partition_is_any_one_with_the_same_chance(was_compacted: bool) -> None:
    """Programs that send one record and end must not leave a partition out."""
    chosen: Counter[int] = Counter()
    for seed in range(PRODUCERS):
        route = new_route(seed)
        if was_compacted:
            route.require_keys(needed=True)
        route.require_keys(needed=False)
        chosen[route.lane_of(None, None, b"v").partition] += 1
    assert sorted(chosen) == list(range(PARTITIONS))
    assert min(chosen.values()) > 0.8 * PRODUCERS / PARTITIONS


def test_the_next_partition_is_another_one() -> None:
    for seed in range(100):
        route = new_route(seed)
        first = route.lane_of(None, None, b"v")
        assert route.lane_of(None, None, b"v") is not first  # its batch has gone


def connected_route() -> tuple[TopicPartitioner, RecordAccumulator]:
    accumulator = RecordAccumulator(replace(LIMITS, buffer_bytes=1 << 30), lambda: 0)
    route = TopicPartitioner(b"t" * 16, "orders", accumulator, random.Random(0))
    for partition in range(PARTITIONS):
        lane = PartitionSendQueue(route.topic_id, route.topic, partition)
        lane.window = InFlightBatchWindow(lane.closed, Backoff(random.Random(0)), idempotent=False, max_in_flight=1)
        lane.stream = SimpleNamespace(trouble=None, mark=lambda _: None)
        accumulator.fit(lane, 10_000)
        route.add_lane(lane)
    return route, accumulator


def spread(route: TopicPartitioner, accumulator: RecordAccumulator, count: int, slow: int | None) -> Counter[int]:
    """Send records. Each is written at once, but the batches of the slow partition only when they are full."""
    chosen: Counter[int] = Counter()
    for _ in range(count):
        lane = route.lane_of(None, None, b"v")
        accumulator.append_record(lane, None, b"v", (), 0, None)
        chosen[lane.partition] += 1
        if lane.partition != slow:
            accumulator.close(lane)
        for one in route.lanes:
            one.closed.clear()
    return chosen


def test_a_partition_that_cannot_send_another_batch_is_passed_over() -> None:
    route, accumulator = connected_route()
    route.lanes[2].window.flights.append(InFlightBatch(SimpleNamespace(request_ids={}), NOT_STAMPED))
    chosen = spread(route, accumulator, 3_000, slow=2)
    assert sorted(chosen) == [0, 1, 3]
    assert all(900 < count < 1_100 for count in chosen.values())


def test_records_are_spread_evenly_after_a_burst() -> None:
    route, accumulator = connected_route()
    for _ in range(PARTITIONS - 1):
        accumulator.append_record(route.lane_of(None, None, bytes(9_000)), None, bytes(9_000), (), 0, None)
    chosen = spread(route, accumulator, 400, slow=None)
    assert all(80 < chosen[partition] < 120 for partition in range(PARTITIONS))


def _refuse(lane: PartitionSendQueue) -> None:
    lane.window.flights.append(InFlightBatch(None, NOT_STAMPED))
    lane.window.flights[0].error = PenstockError(Reason.STORE_FULL, "full")


@pytest.mark.parametrize(
    "harm",
    [
        lambda lane: setattr(lane, "stream", None),
        lambda lane: setattr(lane, "lacks_replicas", True),
        lambda lane: setattr(lane.stream, "trouble", PenstockError(Reason.NOT_SERVING, "down")),
        _refuse,
    ],
    ids=["no leader", "too few replicas", "unreachable", "refused"],
)
def test_a_partition_that_cannot_be_written_gets_nothing_and_does_not_catch_up(harm) -> None:
    route, accumulator = connected_route()
    lane = route.lane_of(None, None, b"v")
    accumulator.append_record(lane, None, b"v", (), 0, None)
    harm(lane)
    route.leave_if_failing()
    assert lane.partition not in spread(route, accumulator, 300, slow=lane.partition)
    lane.stream, lane.lacks_replicas = SimpleNamespace(trouble=None, mark=lambda _: None), False
    lane.window.flights.clear()
    assert 900 < spread(route, accumulator, 4_000, slow=None)[lane.partition] < 1_100

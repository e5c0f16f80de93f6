"""Where records without a key go first."""

import random
from collections import Counter

import pytest

from penstock.client.producer.accumulator import AccumulatorLimits, RecordAccumulator
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.client.producer.produce_stream import PartitionSendQueue
from penstock.protocol.compression import COMPRESSIONS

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

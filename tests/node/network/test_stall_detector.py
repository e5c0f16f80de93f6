"""Which partitions count as stalled, after how many checks."""

import pytest

from penstock.node.network.stall_detector import PARTITION_CHECKS, REPLICAS_CHECKS, PartitionState, StallDetector

A, B = (b"t", 0), (b"t", 1)
STILL = PartitionState("t", (1, (1, 2)), has_leader=True, lacks_replicas=False, high_watermark=0)


@pytest.mark.parametrize("change", [{"has_leader": False}, {"lacks_replicas": True}])
def test_the_metadata_can_show_a_stall_at_once(change):
    assert StallDetector().is_stalled(A, STILL._replace(**change))


def test_silent_replicas_stall_all_their_partitions_until_one_answers():
    detector = StallDetector()
    for _ in range(REPLICAS_CHECKS + 1):
        assert not detector.is_stalled(A, STILL)
        detector.check({A: STILL}, {A}, set())
    assert detector.is_stalled(A, STILL)
    assert detector.is_stalled(B, STILL), "before its first write"
    assert not detector.is_stalled(B, STILL._replace(replicas=(1, (1, 3))))
    detector.check({A: STILL}, {A}, {A})
    assert not detector.is_stalled(A, STILL)


def test_a_partition_whose_replicas_are_busy_with_others_gets_more_time():
    detector = StallDetector()
    for mark in range(PARTITION_CHECKS + 1):
        assert not detector.is_stalled(A, STILL)
        detector.check({A: STILL, B: STILL._replace(high_watermark=mark)}, {A, B}, set())
    assert detector.is_stalled(A, STILL)
    assert not detector.is_stalled(B, STILL)

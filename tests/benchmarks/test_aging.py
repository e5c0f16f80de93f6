"""What the benchmark of an old store computes, and the settings that it gives Kafka."""

import pytest

from benchmarks.storage.aging import WARM_UP_BYTES, Round, compared
from benchmarks.storage.aging_nodes import kafka_settings
from penstock.storage import StoreOptions

pytestmark = pytest.mark.nightly

MIB = 1 << 20


def test_the_warm_up_fills_the_journal():
    assert StoreOptions().journal_bytes < WARM_UP_BYTES


@pytest.mark.parametrize(("partition_mib", "segment_mib"), [(1, 1), (80, 10), (4096, 64)])
def test_kafka_syncs_every_append_and_gets_the_segments_of_penstock(partition_mib, segment_mib):
    settings = kafka_settings(partition_mib * MIB)
    assert (settings["log.flush.interval.messages"], settings["log.segment.bytes"]) == ("1", str(segment_mib * MIB))


def test_rounds_are_compared_by_p99_and_mean_memory():
    first = Round(100, [1] * 980 + [10] * 19 + [900], [100, 300])
    last = Round(90, [2] * 980 + [30] * 20, [220, 220])
    assert last.over(first) == "throughput 0.90, p99 3.00, mean memory 1.10"


def test_a_disk_that_slows_down_for_both_nodes_is_not_taken_for_age():
    assert compared([2, 4.4, 9], [2, 4, 10]).endswith(": 1.00 (0.90 to 1.10)")


def test_a_p99_of_few_samples_is_marked():
    assert "too few" in str(Round(1, [1] * 999, [1]))
    assert "too few" not in str(Round(1, [1] * 1000, [1]))

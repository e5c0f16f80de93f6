"""Coordinators that failed on a node are warned of for a while."""

import pytest

from penstock.node.process.counters import NodeCounters
from penstock.node.services.health.cluster_health import RECENT_MS, failed_coordinators

pytestmark = pytest.mark.long


def test_a_fault_is_told_for_ten_minutes() -> None:
    counters = NodeCounters()
    counters.note_fault("__offsets", 3, 1_000)
    counters.note_fault("__transactions", 0, 2_000)
    counters.note_fault("__transactions", 0, 3_000)
    first, second = failed_coordinators(2, counters, 4_000)
    assert "partition 3 of '__offsets' has failed once on broker 2" in first.message
    assert "partition 0 of '__transactions' has failed 2 times on broker 2" in second.message
    assert not list(failed_coordinators(2, counters, 4_000 + RECENT_MS))

"""The leases on a log's compaction, and the offset that readers must reach."""

from penstock.node.partitions.compaction_bounds import LEASE_MS, MAX_LEASES, CompactionBounds


def test_rule_110_a_lease_keeps_its_first_offset_until_it_ends():
    bounds = CompactionBounds()
    bounds.lease(1, 10, 0)
    bounds.lease(2, 20, 5)
    bounds.lease(1, 30, 9)
    assert [bounds.limit(LEASE_MS + ms) for ms in (8, 9)] == [10, None]
    bounds.release(1)
    assert bounds.limit(10) == 20


def test_only_so_many_leases_are_granted():
    bounds = CompactionBounds()
    for lease_id in range(MAX_LEASES):
        bounds.lease(lease_id, 10, 0)
    bounds.lease(MAX_LEASES, 5, 0)
    assert bounds.limit(0) == 10
    bounds.lease(MAX_LEASES, 5, LEASE_MS)
    assert bounds.limit(LEASE_MS) == 5


def test_the_offset_rises_with_compactions_and_copies_but_not_with_the_log():
    bounds = CompactionBounds()
    assert [bounds.compacted_below(10), bounds.compacted_below(20)] == [10, 10]
    bounds.on_compacting(15)
    assert bounds.compacted_below(30) == 15
    bounds.on_copied()
    bounds.on_compacting(16)
    assert bounds.compacted_below(40) == 40

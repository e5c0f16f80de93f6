"""The safepoints on a log's compaction, and the offset that readers must reach."""

from penstock.node.partitions.compaction_bounds import MAX_SAFEPOINTS, SAFEPOINT_MS, CompactionBounds


def test_rule_110_a_safepoint_keeps_its_first_offset_until_it_ends():
    bounds = CompactionBounds()
    bounds.set_safepoint(1, 10, 0)
    bounds.set_safepoint(2, 20, 5)
    bounds.set_safepoint(1, 30, 9)
    assert [bounds.limit(SAFEPOINT_MS + ms) for ms in (8, 9)] == [10, None]
    bounds.end_safepoint(1)
    assert bounds.limit(10) == 20


def test_only_so_many_safepoints_are_set():
    bounds = CompactionBounds()
    for safepoint_id in range(MAX_SAFEPOINTS):
        bounds.set_safepoint(safepoint_id, 10, 0)
    bounds.set_safepoint(MAX_SAFEPOINTS, 5, 0)
    assert bounds.limit(0) == 10
    bounds.set_safepoint(MAX_SAFEPOINTS, 5, SAFEPOINT_MS)
    assert bounds.limit(SAFEPOINT_MS) == 5


def test_the_offset_rises_with_compactions_and_copies_but_not_with_the_log():
    bounds = CompactionBounds()
    assert [bounds.compacted_below(10), bounds.compacted_below(20)] == [10, 10]
    bounds.on_compacting(15)
    assert bounds.compacted_below(30) == 15
    bounds.on_copied()
    bounds.on_compacting(16)
    assert bounds.compacted_below(40) == 40

"""What health says about a tier that cannot be read."""

from types import SimpleNamespace

from penstock.node.partitions.tier.partition_tier import TierFailure
from penstock.node.services.health.tier_health import UNREADABLE_MS, _unreadable
from penstock.v1.backup_service_pb2 import TierPointer


def test_a_read_that_keeps_failing_does_not_hide_what_a_backup_has_found_missing():
    failure, finding = TierFailure(9, "no answer", 0), "the last backup has found its object missing"
    tier = SimpleNamespace(failure=failure, lacks_segments=True, pointer=TierPointer(missing_end_offset=3))
    assert _unreadable(tier, UNREADABLE_MS - 1) == (2, finding)
    assert _unreadable(tier, UNREADABLE_MS) == (9, f"no answer; for offset 2, {finding}")

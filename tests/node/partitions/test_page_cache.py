"""Only leaders are read, so only their blocks stay in the page cache."""

from penstock.node.partitions.replication.events import LeaderAndIsr
from tests.node.partitions.replica import Replica


async def test_a_log_is_cached_while_its_replica_leads() -> None:
    replica = Replica()
    cached = [replica.log.is_cached]
    for epoch, leader in ((2, 2), (3, 1)):
        replica.partition.shell.on_view(LeaderAndIsr(leader, epoch, epoch, (1, 2), frozenset({1, 2}), 1, 1), 1)
        replica.flush()
        cached.append(replica.log.is_cached)
    assert cached == [True, False, True]

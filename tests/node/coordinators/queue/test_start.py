"""A queue that starts by age keeps what it has found when some partitions are slow."""

from types import SimpleNamespace

import pytest

from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.v1.consumer_service_pb2 import FoundOffset
from tests.node.coordinators.queue.stand import MAILS, QUEUE, QUEUE_ID, WALL_MS, topic


async def test_each_attempt_asks_only_for_the_rest_and_for_the_same_time():
    asked, times_ms = [], iter(range(WALL_MS, WALL_MS + 10))

    async def find_one(queries, _timeout_s):
        asked.append([(one.partition, one.timestamp_ms) for one in queries])
        late = PenstockError(Reason.LEADER_NOT_AVAILABLE, "late")
        return [FoundOffset(offset=10 + queries[0].partition), *[late] * (len(queries) - 1)]

    coordinator = object.__new__(QueueCoordinator)  # the search needs no log
    wall = SimpleNamespace(trusted_ms=lambda: next(times_ms))
    coordinator.dependencies, coordinator._start_searches = SimpleNamespace(find_offsets=find_one, wall=wall), {}
    info, mails = QueueInfo(QUEUE, QUEUE_ID, QUEUE_ID, QueueSettings(start_duration_ms=5)), topic(MAILS, "mails", 2)
    with pytest.raises(PenstockError, match="late"):
        await coordinator._offsets_by_age(info, mails, 1.0)
    assert await coordinator._offsets_by_age(info, mails, 1.0) == [10, 11]
    assert asked == [[(0, WALL_MS - 5), (1, WALL_MS - 5)], [(1, WALL_MS - 5)]]
    assert coordinator._start_searches == {}

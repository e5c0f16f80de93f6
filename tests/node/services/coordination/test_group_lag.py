"""The lag of a group counts from the next record that can be read."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from penstock.node.requests.offset_lookup import COMMITTED, UNCOMMITTED
from penstock.node.services.coordination.group_lag import add_lag
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1 import group_service_pb2 as pb

NOW_MS, WRITTEN_MS = 9_000, 4_000


class PlayedLog:
    """A log of one partition. Each offset holds a record: readable, aborted, of an open transaction, or a marker."""

    def __init__(self, records: str) -> None:
        self.records = records

    async def find(
        self, queries: Sequence[consumer.OffsetQuery], timeout_s: float, isolation: int = UNCOMMITTED
    ) -> list[consumer.FoundOffset | PenstockError]:
        assert timeout_s == 1.0
        return [self._find(query, isolation) for query in queries]

    def _find(self, query: consumer.OffsetQuery, isolation: int) -> consumer.FoundOffset | PenstockError:
        first_open = self.records.find("o")
        end = len(self.records) if isolation == UNCOMMITTED or first_open < 0 else first_open
        if query.WhichOneof("position") != "offset":
            return consumer.FoundOffset(offset=0 if query.HasField("earliest") else end)
        if query.offset > end:
            return PenstockError(Reason.OFFSET_ABOVE_END, "beyond")
        seen: Callable[[str], bool] = "r".__contains__ if isolation == COMMITTED else "rao".__contains__
        found = next((at for at in range(query.offset, end) if seen(self.records[at])), None)
        return consumer.FoundOffset(offset=end if found is None else found, timestamp_ms=found and WRITTEN_MS)


@pytest.mark.parametrize(
    ("records", "committed", "lag"),
    [
        ("rrrrr", 5, 0),
        ("rrrrr", 2, 3),
        ("rrrrm", 4, 0),  # a marker is no lag
        ("rrrraam", 4, 0),  # nor are aborted records
        ("rrmrrm", 2, 3),
        ("rrrrooo", 4, 3),  # what is not decided is
        ("rrmooror", 2, 5),
        ("rrooor", 4, 2),  # committed by a reader that did not wait
    ],
)
async def test_lag_counts_from_the_next_record_that_can_be_read(records: str, committed: int, lag: int) -> None:
    row = pb.GroupPartition(topic_id=bytes(16), committed=pb.CommittedOffset(offset=committed))
    leaders: Any = PlayedLog(records)
    await add_lag([row], leaders, NOW_MS, 1.0)
    assert not row.HasField("error")
    assert (row.log_end_offset, row.lag) == (len(records), lag)
    assert row.lag_time.ToMilliseconds() == (NOW_MS - WRITTEN_MS if lag else 0)

"""Searches by time take turns, stop with their caller, and are not repeated for the largest timestamp."""

import asyncio
from collections.abc import Iterator
from itertools import count
from typing import Any
from unittest import mock

import pytest

from penstock.node.kafka.records.offsets import largest_time
from penstock.node.partitions.partition import SEARCH_STEPS
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.partitions.replica import UNCOMMITTED, Replica, request
from tests.simulation.store.memory import MemoryLog


@pytest.fixture
def replica() -> Replica:
    """Has one record."""
    replica = Replica()
    replica.send(request())
    replica.replicate()
    return replica


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The steps of searches by time, which never end."""
    taken: list[int] = []
    search = MemoryLog.search

    def endless(log: MemoryLog, *bounds: int, **options: Any) -> Iterator[Any]:
        return map(taken.append, count()) if "timestamp_ms" in options else search(log, *bounds, **options)

    monkeypatch.setattr(MemoryLog, "search", endless)
    return taken


async def test_long_searches_take_turns_and_stop_with_their_callers(replica: Replica, steps: list[int]) -> None:
    partition = replica.partition
    long = [asyncio.create_task(partition.find_timestamp(5, None, UNCOMMITTED)) for _ in range(3)]
    await asyncio.sleep(0)
    assert (await partition.find_offset(0, None, UNCOMMITTED)).offset == 0
    assert len(steps) >= 3 * SEARCH_STEPS
    for task in long:
        task.cancel()
    await asyncio.wait(long)
    await partition.find_offset(0, None, UNCOMMITTED)  # its turn comes after the steps that were under way
    before = len(steps)
    await partition.find_offset(0, None, UNCOMMITTED)
    assert len(steps) == before


@pytest.mark.usefixtures("steps")
async def test_a_search_ends_with_the_leadership(replica: Replica) -> None:
    search = asyncio.create_task(replica.partition.find_timestamp(5, None, UNCOMMITTED))
    await asyncio.sleep(0)
    replica.lose()
    with pytest.raises(PenstockError) as refusal:
        await search
    assert refusal.value.reason is Reason.NOT_LEADER


@pytest.mark.parametrize("error_ms", [0, 1_000_000])
async def test_the_largest_time_takes_one_search_unless_a_header_is_wrong(replica: Replica, error_ms: int) -> None:
    partition = replica.partition
    record = await partition.find_offset(0, None, UNCOMMITTED)
    assert record.timestamp_ms is not None
    assert await partition.latest_time(None, UNCOMMITTED) == record.timestamp_ms
    with (
        mock.patch.object(partition, "latest_time", return_value=record.timestamp_ms + error_ms),
        mock.patch.object(partition, "find_timestamp", wraps=partition.find_timestamp) as find,
    ):
        assert await largest_time(partition, None, UNCOMMITTED) == record
    assert (find.call_count == 1) == (not error_ms)

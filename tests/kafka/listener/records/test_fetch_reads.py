"""Fetch reads a partition no more often than it must, and misses no record while it waits."""

import asyncio
from typing import Any
from unittest import mock

import pytest

from penstock.node.kafka.errors import ErrorCode
from penstock.node.partitions import PartitionReadRequest
from penstock.storage import LogBatch
from tests.node.partitions.followers.pair import Pair, pair_with
from tests.node.partitions.followers.test_rules import is_done
from tests.node.partitions.replica import COMMITTED

pytestmark = pytest.mark.long

KIB = 1024
WAITING = {"min_bytes": 1, "max_wait_ms": 60_000}


async def fetched(pair: Pair, offset: int = 0, **fields: Any) -> tuple[int, int]:
    """Fetch up to 1 MiB from the leader. Return the number of batches, and of the reads that this took."""
    partition = pair.leader.partition
    with mock.patch.object(partition, "read", wraps=partition.read) as read:
        data = await pair.leader.kafka(offset, rack="", **fields)
    assert not data.error_code
    return len(data.records) // 2, read.call_count


async def test_a_partition_without_news_is_not_read_but_its_position_is_checked() -> None:
    pair = await pair_with(2)
    assert await fetched(pair, 2) == (0, 0)
    assert (await pair.leader.kafka(3, rack="")).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert (await pair.leader.kafka(2, epoch=0, rack="")).error_code == ErrorCode.FENCED_LEADER_EPOCH


async def test_no_read_follows_the_one_that_reaches_the_end() -> None:
    assert await fetched(await pair_with(2)) == (2, 1)


async def test_a_waiting_fetch_reads_once_when_a_record_comes_and_leaves_no_watcher() -> None:
    pair = await pair_with(1)
    waiting = asyncio.ensure_future(fetched(pair, 1, **WAITING))
    await asyncio.sleep(0)
    assert not waiting.done()
    pair.write()
    assert await waiting == (1, 1)
    assert await fetched(pair, **WAITING) == (2, 1)
    assert not pair.leader.partition._watchers


async def test_progress_during_the_first_read_ends_the_wait() -> None:
    pair = await pair_with(1)
    partition = pair.leader.partition
    batches = [[], await partition.read(PartitionReadRequest(0, KIB, COMMITTED))]

    async def read(_: PartitionReadRequest) -> list[LogBatch]:
        partition.wake_readers()
        return batches.pop(0)

    with mock.patch.object(partition, "read", read):
        waiting = asyncio.ensure_future(pair.leader.kafka(rack="", **WAITING))
        assert await is_done(waiting)
    assert waiting.result().records

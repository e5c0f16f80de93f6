"""Asks the leaders of many partitions for offsets, for the web console."""

import asyncio
from collections.abc import Mapping, Sequence

from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher, OffsetOrError
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1.common_pb2 import Isolation

LOOKUP_S = 2.0
QUERIES = 200
"""How many offsets are requested from the leaders in one turn of the event loop."""
EARLIEST: Mapping[str, object] = {"earliest": consumer.EarliestOffset()}
LATEST: Mapping[str, object] = {"latest": consumer.LatestOffset()}


async def ask_leaders(
    leaders: LeaderOffsetFetcher,
    queries: Sequence[consumer.OffsetQuery],
    timeout_s: float = LOOKUP_S,
    isolation: Isolation.ValueType = COMMITTED,
) -> list[OffsetOrError]:
    """Ask once for each offset. The parts overlap, so a silent leader is waited for only once."""
    parts = []
    async with asyncio.TaskGroup() as tasks:
        for at in range(0, len(queries), QUERIES):
            parts.append(tasks.create_task(leaders.ask(queries[at : at + QUERIES], timeout_s, isolation)))
            await asyncio.sleep(0)
    return [offset for part in parts for offset in part.result()]

"""Finds out whether a command would take dead letters from a queue that it could still retry."""

import asyncio
from collections.abc import Collection
from contextlib import suppress

from penstock.client import Admin, PenstockError, UnknownQueueError
from penstock.protocol.wording import counted

PATIENCE_S = 5.0
"""How long the coordinator is awaited. A queue can be deleted without it."""
UNCOUNTED = "any dead letters"


async def retryable_letters(admin: Admin, queue: str, topics: Collection[str] | None = None) -> str:
    """Return words like "3 dead letters" for those from these topics, or from all. Empty if there are none."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            return await _letters_of(admin, queue, topics)
    except UnknownQueueError:
        return ""
    except PenstockError, TimeoutError:
        return UNCOUNTED


async def _letters_of(admin: Admin, queue: str, topics: Collection[str] | None) -> str:
    description = await admin.describe_queue(queue)
    total = 0 if description.summary.counts is None else description.summary.counts.dead
    if total:
        chosen = sum(one.counts.dead for one in description.partitions if topics is None or one.topic in topics)
        count = total if topics is None else chosen
        return counted(count, "dead letter") if count else ""
    # A new coordinator may still be counting.
    with suppress(PenstockError):
        found = await admin.retry_jobs(queue, max_jobs=1, validate_only=True)
        if found.retried or found.more:
            return UNCOUNTED
    return ""

"""Keeps retention from deleting the records that a restore, a promotion or `topic copy` has just brought.

Only limits by age can do that. A log that was within its limit of bytes still is, and tombstones wait from when the
topic's own compaction first sees them.
"""

import asyncio

from penstock.client.admin import Admin
from penstock.client.admin.descriptions import TopicConfig
from penstock.client.records import Timestamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.retention_pause import NO_PAUSE, RetentionPause

HEAD_START_PARTS = 10
"""The oldest record stays for at least one part in this many of the retention."""
CLEANUP_MS = 60_000
"""A topic deletes a record within this time after it has expired."""
LOOKUP_S = 5.0
"""How long the leaders have to tell the timestamp of the oldest record."""


async def pause_for(
    admin: Admin, topic: str, config: TopicConfig, now_ms: int, *, former: RetentionPause, away_ms: int = 0
) -> RetentionPause | None:
    """Return the pause that the records of `topic` need under the retention of `config`, or under a later one.

    `former` is the pause that they had where they come from. `away_ms` is how long they were out of their readers'
    reach. It raises no error of the cluster.
    """
    length_ms = away_ms
    if "delete" in config.cleanup_policy and config.retention_ms:
        oldest_ms = await _oldest_ms(admin, topic, now_ms)
        former = former if oldest_ms < former.end_ms else NO_PAUSE
        first_kept_ms = now_ms - config.retention_ms + config.retention_ms // HEAD_START_PARTS
        length_ms = max(length_ms, first_kept_ms - former.ages_from(oldest_ms))
    pause = former.followed_by(length_ms, now_ms)
    return pause if pause.length_ms else None


async def has_overdue(admin: Admin, topic: str, config: TopicConfig, now_ms: int) -> bool:
    """Return whether `topic` may have records that the retention of `config` deletes at once, for their age."""
    if "delete" not in config.cleanup_policy or not config.retention_ms:
        return False
    return await _oldest_ms(admin, topic, now_ms) < now_ms - config.retention_ms - CLEANUP_MS


async def _oldest_ms(admin: Admin, topic: str, now_ms: int) -> int:
    """Return the lowest timestamp of the partitions' first records. If that is not known, they may have any age."""
    try:
        async with asyncio.timeout(LOOKUP_S):
            firsts = await admin.list_offsets(topic, Timestamp(0), isolation="read_uncommitted")
    except PenstockError, TimeoutError:
        return 0
    return min((one.timestamp_ms for one in firsts if one.timestamp_ms is not None), default=now_ms)

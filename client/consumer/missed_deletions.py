"""What a member of a group does if compaction has removed tombstones that the group had not read (rule 133).

It stops with an error, unless the topic's owner has named a shorter time for tombstones than they wait by default. Such
a topic may lose them at each restart of a consumer, so that is only logged.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import logging

from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.errors import OffsetOutOfRangeError
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.tombstones import GROUP_WAIT_MS, ReadingStart

_LOG = logging.getLogger("penstock.client")


def check_deletions(
    group: str, cursor: PartitionCursor, topic: CachedTopicMetadata | None, tombstones_below: int, now_ms: int
) -> OffsetOutOfRangeError | None:
    """Return the error for a cursor whose replica has removed the tombstones below an offset, or None if it goes on.

    Sets the cursor's `reading_start` if it has none, and after a warning. `now_ms`: wall time.
    """
    if cursor.reading_start is None:
        cursor.reading_start = ReadingStart(now_ms, tombstones_below)
    if topic is None:
        return None
    kept_ms = GROUP_WAIT_MS if topic.tombstones_wait else topic.delete_retention_ms
    if not cursor.reading_start.may_have_missed(cursor.fetch_offset, tombstones_below, now_ms, kept_ms):
        return None
    name, index = cursor.partition
    why = f"waited {GROUP_WAIT_MS // 86_400_000} days" if topic.tombstones_wait else "outlived delete_retention_ms"
    text = (
        f"group {group!r} may have missed deletions in {name}-{index}: it is at offset {cursor.fetch_offset}, and "
        f"compaction has removed tombstones below offset {tombstones_below}, which had {why}"
    )
    if kept_ms < GROUP_WAIT_MS:
        _LOG.warning("%s", text)
        cursor.reading_start = ReadingStart(now_ms, tombstones_below)
        return None
    again, go_on = (
        command_line("penstock group seek", group, options=f"--topic {name} --to {to} --yes")
        for to in ("earliest", "+0")
    )
    advice = f"Stop its members. Then clear what it has built and run `{again}`, or keep deleted keys with `{go_on}`"
    metadata = {"topic": name, "partition": str(index)}
    return OffsetOutOfRangeError(Reason.TOMBSTONES_REMOVED, f"{text}. {advice}", metadata)

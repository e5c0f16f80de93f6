"""Extends the tiers of the topics that a restore is copying, since they may be larger than the disks.

No manifest has them yet, but the backup that they come from has their records (rule 93).
"""

from collections.abc import Set

from penstock.backup.calls.leaders import BackupLeaders, logs_of
from penstock.backup.concurrency import for_each
from penstock.backup.create.log_saver import LogRun
from penstock.backup.errors import UnsavedLogError
from penstock.backup.formats.log_end import LogId
from penstock.backup.tiers.carried_logs import NOTHING, carried
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import ATTACHING

LOGS_AT_ONCE = 4
"""Each holds one segment in memory."""


async def save_restoring(run: LogRun, leaders: BackupLeaders, saved: Set[LogId]) -> dict[LogId, int]:
    """Extend the tiers of the topics that a restore is copying, but for the `saved` logs. Return their starts."""
    location, starts = run.location, dict[LogId, int]()

    async def save(log: LogId) -> None:
        partition = TopicPartition(topics[log.topic_id].name, log.partition)
        try:
            starts[log] = (await run.save_tier(partition, log.topic_id, None)).log_start
        except PenstockError, UnsavedLogError:
            starts[log] = (await carried(location, log, NOTHING)).log_start

    topics = {
        one.topic_id: one
        for one in leaders.topics.values()
        if one.config.restoring and ATTACHING not in one.config.restoring and run.is_tier(one)
    }
    logs = [log for log in logs_of(topics.values()) if log not in saved]
    await for_each(logs, save, LOGS_AT_ONCE)
    is_latest = not logs or await leaders.refresh_to_latest() is None
    for log in logs:
        topic = leaders.topics.get(log.topic_id)
        if not (is_latest and topic is not None and topic.config.restoring):  # producers may have added records
            location.to_attach.pop(log, None)
    return starts

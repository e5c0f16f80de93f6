"""Counts what a backup reads and writes, keeps its messages for the operator, and paces its reading."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.formats.backup_format import LostOffsets
from penstock.backup.plans.backup_plan import ResumePosition
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch


@dataclass(slots=True)
class BackupProgress:
    """The records and bytes that a backup has read and written so far."""

    read_records: int = 0
    """The number of offsets that were read."""
    read_bytes: int = 0
    written_bytes: int = 0
    written_objects: int = 0
    total_records: int = 0
    """The number of offsets to read, as far as it is known."""
    notes: list[str] = field(default_factory=list)
    """Messages for the operator."""
    is_overtaken: bool = False
    """Whether the former backup may have what this one lacks: trimmed records, later positions, a restore point."""
    lost: list[LostOffsets] = field(default_factory=list)
    """Records that are neither on the nodes' disks nor in their tier."""
    trimmed: list[LostOffsets] = field(default_factory=list)
    """Records that were deleted before the backup had read them, and had neither expired nor been processed."""

    def note(self, text: str) -> None:
        """Add a message, unless an earlier attempt has."""
        if text not in self.notes:
            self.notes.append(text)


class PacedLogReader:
    """The reader of one backup's logs. It counts all batches, and keeps to the backup's rate."""

    def __init__(
        self, cluster: BackupAdmin, progress: BackupProgress, pace: ByteRateLimiter, now_ms: Callable[[], float]
    ) -> None:
        """`now_ms` is a monotonic clock."""
        self._cluster = cluster
        self._progress = progress
        self._limiter = pace
        self._now_ms = now_ms

    def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup, and count them."""
        return self.paced(self._cluster.reader(partition, topic_id).read(position, end))

    async def paced(self, batches: AsyncGenerator[StoredBatch]) -> AsyncGenerator[StoredBatch]:
        """Yield batches at the pace of the backup, and count them."""
        async with aclosing(batches):
            async for batch in batches:
                size, records = len(batch.kafka_batch or batch.batch), batch.last_offset + 1 - batch.base_offset
                self._progress.read_bytes += size
                self._progress.read_records += records
                yield batch
                wait_ms = self._limiter.wait_ms(size, self._now_ms())
                if wait_ms:
                    await asyncio.sleep(wait_ms / 1000)

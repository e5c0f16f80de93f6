"""Where a backup of one log ends, and which batches below that it leaves out. Pure.

Rules are numbered as in docs/internals/replication-rules/backups.md.
"""

from collections.abc import Mapping
from typing import NamedTuple

from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.payload import check_payload


class LogId(NamedTuple):
    """A partition. A topic that is created again has other ones."""

    topic_id: bytes
    partition: int


class LogEnd(NamedTuple):
    """A log at one instant, as in v1.LogEndResult."""

    log_start: int
    stable: int
    high_watermark: int
    last_epoch: int | None = None
    undecided: Mapping[int, int] = {}
    compaction: CompactionProgress = CompactionProgress()

    @property
    def end(self) -> int:
        """The offset up to which the log is saved (rule 108)."""
        return self.high_watermark

    def as_then(self, batch: StoredBatch) -> StoredBatch:
        """Return the batch, or an empty one if its transaction was undecided, even if it is committed now."""
        header = check_payload(batch.kafka_batch or batch.batch)
        first = self.undecided.get(header.producer_id) if header.transactional else None
        if first is None or batch.base_offset < first:
            return batch
        return StoredBatch(
            base_offset=batch.base_offset,
            last_offset=batch.last_offset,
            leader_epoch=batch.leader_epoch,
            append_time_ms=batch.append_time_ms,
            batch=EMPTY_PAYLOAD,
        )

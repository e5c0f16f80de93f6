"""Writes a backup's batches to the log of a partition that is being restored, at their own offsets."""

from collections.abc import Sequence

from penstock.backup.calls.leader_caller import LeaderCaller, is_invalid
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import backup_service_pb2 as pb

RESTORE_METHOD = "/penstock.v1.BackupService/RestoreBatches"


class RestoreLogWriter:
    """Writes a backup's batches to a partition that is being restored, and follows the partition to its new leader."""

    def __init__(
        self, session: ClientSession, partition: TopicPartition, target: tuple[bytes, str], timeout_ms: int
    ) -> None:
        """`target` is the topic's id and the name of the backup. `timeout_ms` is how long to wait without progress."""
        self._partition = partition
        self._topic_id, self._backup = target
        self._leader = LeaderCaller(session, partition, self._topic_id, timeout_ms)

    async def write(self, batches: Sequence[data_pb2.StoredBatch]) -> int:
        """Append those of the batches that the log does not have yet. Return the log end offset.

        Raises RequestTimeoutError and errors of the leader.
        """
        while True:
            request = data_pb2.RestoreBatchesRequest(
                topic_id=self._topic_id, partition=self._partition.partition, backup=self._backup, batches=batches
            )
            try:
                answer = await self._leader.call(_restore, request, pb.RestoreBatchesResponse, is_invalid)
            except PenstockError as error:
                if (unwritten := _unwritten_batches(batches, error)) is None:
                    raise
                batches = unwritten
            else:
                return answer.log_end_offset


def _unwritten_batches(
    batches: Sequence[data_pb2.StoredBatch], error: PenstockError
) -> list[data_pb2.StoredBatch] | None:
    """Return the batches left to write if an earlier attempt had an effect, or None if the error has another cause."""
    if error.reason is not Reason.EXPECTED_OFFSET_MISMATCH:
        return None
    end = int(error.metadata["log_end_offset"])
    unwritten = [batch for batch in batches if batch.last_offset >= end]
    return None if len(unwritten) == len(batches) else unwritten


def _restore(connection: BrokerConnection) -> object:
    """Call RestoreBatches with messages that keep batches as bytes."""
    return connection.channel.unary_unary(
        RESTORE_METHOD, data_pb2.RestoreBatchesRequest.SerializeToString, pb.RestoreBatchesResponse.FromString
    )

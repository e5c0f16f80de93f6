"""Reads the batches of a partition's log from its leader, as they are stored, for a backup or a tier."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from penstock.backup.plans.backup_plan import ResumePosition
from penstock.client.consumer.cursor import NO_EPOCH
from penstock.client.consumer.stored_stream import StoredBatchStream, StoredCursor
from penstock.client.errors import RequestTimeoutError, UnavailableError, is_retriable
from penstock.client.network.list_offsets import by_leader, refresh_leaders
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.backoff import Backoff
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new

WINDOW_BYTES = 4 * 1024 * 1024
"""How many bytes the leader may send ahead of the reader."""
_CHANGED = {Reason.DIVERGED, Reason.OFFSET_BELOW_START, Reason.OFFSET_ABOVE_END}


class LogChangedError(Exception):
    """The log no longer continues what was read: retention, compaction or an unclean election has changed it."""


class LogStartMovedError(LogChangedError):
    """The records that were to be read next are deleted."""


class BackupLogReader:
    """Reads a log's batches as they are stored, and follows the partition to its new leader.

    The batches are those of a read_committed consumer: transaction markers and aborted batches arrive as empty batches.
    """

    def __init__(self, session: ClientSession, partition: TopicPartition, topic_id: bytes, timeout_ms: int) -> None:
        """`timeout_ms` is how long to wait without any progress."""
        self._session = session
        self._partition = partition
        self._topic_id = topic_id
        self._timeout_ms = timeout_ms

    async def read(
        self, position: ResumePosition, end: int, *, takes_undecided: bool = False
    ) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Yield the checked batches from `position` up to the one that reaches `end`.

        Only the first batch may begin below the position's offset, and only if the position has no leader epoch. For
        `takes_undecided`, see v1.ConsumeStart. Raises LogChangedError, RequestTimeoutError and errors of the leaders.
        """
        clock, backoff = self._session.clock, Backoff(self._session.rng)
        progress_ms = clock.monotonic_ms()
        while position.offset < end:
            try:
                async with aclosing(self._read_from_leader(position, end, takes_undecided=takes_undecided)) as batches:
                    while position.offset < end:
                        batch = await anext(batches)
                        if batch.batch == EMPTY_PAYLOAD:  # it may stand for markers and aborted batches on both sides
                            if position.leader_epoch is not None:
                                batch.base_offset = max(batch.base_offset, position.offset)
                            batch.last_offset = min(batch.last_offset, end - 1)
                        # A batch that begins before the position overlaps the previous one: the log has changed.
                        if batch.base_offset != position.offset and position.leader_epoch is not None:
                            raise LogChangedError
                        yield batch
                        position = new(ResumePosition, (batch.last_offset + 1, batch.leader_epoch))
                        progress_ms = clock.monotonic_ms()
                        backoff.reset()
            except PenstockError as error:
                await self._recover(error, backoff, progress_ms + self._timeout_ms - clock.monotonic_ms())

    async def _recover(self, error: PenstockError, backoff: Backoff, left_ms: float) -> None:
        """Back off before the next attempt. Raise if the error is final or the time is up."""
        if error.reason in _CHANGED:
            raise LogStartMovedError if error.reason is Reason.OFFSET_BELOW_START else LogChangedError
        if not is_retriable(error):
            raise error
        if left_ms <= 0:
            name = f"partition {self._partition.partition} of {self._partition.topic!r}"
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, f"{name} cannot be read; last error: {error}")
        self._session.metadata.catalog.learn_leader(self._topic_id, self._partition.partition, error.metadata)
        await self._session.clock.sleep_ms(backoff.next_ms())
        await refresh_leaders(self._session, left_ms)

    async def _read_from_leader(
        self, position: ResumePosition, end: int, *, takes_undecided: bool
    ) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Yield batches until an error is raised."""
        await self._session.metadata.topic(self._partition.topic, self._timeout_ms)
        address = next(iter(by_leader(self._session, [self._partition])), None)
        if address is None:
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        last_epoch = NO_EPOCH if position.leader_epoch is None else position.leader_epoch
        cursor = StoredCursor(self._topic_id, self._partition, position.offset, last_epoch, bounds=(0, 0, end))
        async with aclosing(
            StoredBatchStream(self._session, address, WINDOW_BYTES, takes_undecided=takes_undecided)
        ) as stream:
            stream.assign(cursor)
            while cursor.batches or cursor.error is None:
                if not cursor.batches:
                    await stream.wait(self._timeout_ms)
                    if not cursor.batches and cursor.error is None and cursor.bounds[2] < end:
                        raise LogChangedError  # the leader has answered that its log is shorter than it was
                for batch in stream.take(cursor, WINDOW_BYTES // 4)[0]:
                    yield batch
            raise cursor.error

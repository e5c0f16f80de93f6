"""Reads the batches of a log as they are stored, and follows the partition to its new leader.

They are what readers of committed records get: markers and aborted batches have become empty ones.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import grpc

from penstock.client.backup.planning import Position
from penstock.client.errors import RequestTimeoutError, UnavailableError, error_of, is_retriable
from penstock.client.network.connection import Connection
from penstock.client.network.failures import fault_of_stream
from penstock.client.network.list_offsets import by_leader, refresh_leaders
from penstock.client.network.retry import Backoff
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import check_payload
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb

METHOD = "/penstock.v1.ConsumerService/Consume"
WINDOW_BYTES = 4 * 1024 * 1024
"""What the leader may send ahead."""
_CHANGED = {Reason.DIVERGED, Reason.OFFSET_BELOW_START, Reason.OFFSET_ABOVE_END}


class LogChangedError(Exception):
    """The log no longer continues what was read: retention, compaction or an unclean election has changed it."""


class LogReader:
    """See the module."""

    def __init__(self, session: ClientSession, partition: TopicPartition, topic_id: bytes, timeout_ms: int) -> None:
        """`timeout_ms`: how long to wait without any progress."""
        self._session = session
        self._partition = partition
        self._topic_id = topic_id
        self._timeout_ms = timeout_ms
        self._progress_ms = 0.0

    async def read(self, position: Position, end: int) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Yield the batches from a position to the one that reaches `end`, each after its check.

        Only the first batch from a position without epoch may begin below its offset. Raises LogChangedError,
        RequestTimeoutError and errors of the leaders.
        """
        clock, backoff = self._session.clock, Backoff(self._session.rng)
        self._progress_ms = clock.monotonic_ms()
        last: PenstockError | None = None
        while position.offset < end:
            try:
                async with aclosing(self._read_from_leader(position, end)) as batches:
                    async for batch in batches:
                        if batch.base_offset != position.offset and position.leader_epoch is not None:
                            raise LogChangedError
                        yield batch
                        position = Position(batch.last_offset + 1, batch.leader_epoch)
                        self._progress_ms = clock.monotonic_ms()
                        backoff.reset()
            except PenstockError as error:
                if not is_retriable(error):
                    raise
                last = error
            if position.offset < end:
                await self._wait(backoff, last)

    async def _wait(self, backoff: Backoff, last: PenstockError | None) -> None:
        clock = self._session.clock
        left_ms = self._progress_ms + self._timeout_ms - clock.monotonic_ms()
        if left_ms <= 0:
            name = f"partition {self._partition.partition} of {self._partition.topic!r}"
            text = f"{name} cannot be read; last error: {last or 'the connection broke'}"
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text)
        await clock.sleep_ms(backoff.next_ms())
        await refresh_leaders(self._session, left_ms)

    async def _read_from_leader(self, position: Position, end: int) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Read until the end, or until the connection breaks."""
        await self._session.metadata.topic(self._partition.topic, self._timeout_ms)
        address = next(iter(by_leader(self._session, [self._partition])), None)
        if address is None:
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        call = _consume(await self._session.connections.ready(address))
        try:
            await call.write(self._start())
            await call.write(pb.ConsumeRequest(assign=pb.ConsumeAssign(positions=[self._place(position)])))
            credit = WINDOW_BYTES
            while position.offset < end:
                if credit:
                    asked = pb.ConsumeCredit(records=1 << 40, bytes=credit)
                    await call.write(pb.ConsumeRequest(credit=asked))
                response = await call.read()
                if response is grpc.aio.EOF:
                    return
                credit = 0
                for batch in self._batches(response):
                    credit += len(batch.kafka_batch or batch.batch)
                    if position.offset >= end:
                        return
                    yield batch
                    position = Position(batch.last_offset + 1)
        except grpc.aio.AioRpcError as failure:
            fault = fault_of_stream(failure)
            if fault is not None:
                raise fault from None
        except asyncio.InvalidStateError:  # a write to a call that has ended meanwhile
            return
        finally:
            call.cancel()

    @staticmethod
    def _start() -> pb.ConsumeRequest:
        committed = common_pb2.ISOLATION_READ_COMMITTED
        return pb.ConsumeRequest(start=pb.ConsumeStart(isolation=committed, takes_kafka_batches=True))

    def _place(self, position: Position) -> pb.ConsumePosition:
        return pb.ConsumePosition(
            assignment_id=1,
            topic_id=self._topic_id,
            partition=self._partition.partition,
            fetch_offset=position.offset,
            last_fetched_epoch=position.leader_epoch,
        )

    def _batches(self, response: data_pb2.ConsumeResponse) -> list[data_pb2.StoredBatch]:
        found: list[data_pb2.StoredBatch] = []
        for consumed in response.partitions:
            if consumed.HasField("error"):
                error = error_of(consumed.error)
                if error.reason in _CHANGED:
                    raise LogChangedError
                self._session.metadata.catalog.learn_leader(self._topic_id, self._partition.partition, error.metadata)
                raise error
            found += consumed.batches
        for batch in found:
            _check(batch)
        return found


def _check(batch: data_pb2.StoredBatch) -> None:
    try:
        check_payload(batch.kafka_batch or batch.batch)
    except InvalidBatchError as error:
        raise PenstockError(Reason.CORRUPT_BATCH, f"the batch at offset {batch.base_offset}: {error}") from error


def _consume(connection: Connection) -> Any:
    """Call Consume with messages that keep batches as bytes."""
    method = connection.channel.stream_stream(
        METHOD, pb.ConsumeRequest.SerializeToString, data_pb2.ConsumeResponse.FromString
    )
    return method()

"""Converts batches between Kafka's format and Penstock's, for readers that know only one of them.

A log may hold both formats.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence

from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.kafka_batch import is_kafka, kafka_prefix
from penstock.protocol.payload import Conversion, to_kafka, to_record_batch
from penstock.protocol.transcoding import PIECE_RECORDS
from penstock.storage import LogBatch, PartitionKey
from penstock.storage.types import APPEND_TIME

# ---- Batches in the other form, for readers that know only one: Kafka's clients, and released gRPC clients.
#
# Each batch is converted once and cached while there is capacity, because many consumers may read it. Large batches are
# converted in pieces, one batch at a time, so that the event loop serves others meanwhile. Loop thread only.

KEPT_BYTES = 32 * 1024 * 1024
"""The total size limit of the cached converted batches."""
ENTRY_BYTES = 400
"""Memory that a converted batch takes in addition to its payload."""
AT_ONCE_BYTES = 256 * 1024
"""Batches up to this uncompressed size, and with at most PIECE_RECORDS records, are converted in one go."""
_SEEN_BYTES = 64
"""The payload prefix in a cache key. It includes the CRC: compaction may put another batch at the same offset."""

type _Key = tuple[PartitionKey, int, int, int, bytes]


class BatchConversionCache:
    """A cache of batches that were converted between Kafka's format and Penstock's."""

    def __init__(self, kept_bytes: int = KEPT_BYTES) -> None:
        self._limit = kept_bytes
        self._kept: OrderedDict[_Key, bytes] = OrderedDict()
        """The payloads in the other format, least recently used first."""
        self._used = 0
        self._in_a_row = 0
        """The number of records converted since the event loop last ran other tasks."""
        self._large = asyncio.Lock()
        """Held while a large batch is converted."""

    async def kafka_bytes(self, partition: PartitionKey, batches: Sequence[LogBatch]) -> list[bytes]:
        """Return these batches as the buffers of a Fetch response, in order: a 16-byte prefix and a payload for each.

        Empty batches are left out. Markers must have been replaced by empty batches, as `Partition.read` does it.
        """
        buffers: list[bytes] = []
        for batch in batches:
            if not batch.header.record_count:
                continue
            payload = batch.payload
            if not is_kafka(payload):
                payload = await self._converted(partition, batch, _into_kafka)
            buffers += (kafka_prefix(batch.base_offset, batch.leader_epoch, len(payload)), payload)
        return buffers

    async def record_batches(self, partition: PartitionKey, batches: list[LogBatch]) -> list[LogBatch]:
        """Return the batches with a RecordBatch as the payload of each."""
        if not any(is_kafka(batch.payload) for batch in batches):
            return batches
        return [
            batch._replace(payload=await self._converted(partition, batch, _into_record_batch))
            if is_kafka(batch.payload)
            else batch
            for batch in batches
        ]

    async def _converted(
        self, partition: PartitionKey, batch: LogBatch, steps: Callable[[LogBatch], Conversion]
    ) -> bytes:
        payload_prefix = batch.payload[:_SEEN_BYTES]
        key = (partition, batch.base_offset, batch.last_offset, len(batch.payload), payload_prefix)
        converted = self._kept.get(key)
        if converted is None:
            await self._pause(batch.header.record_count)
            conversion = steps(batch)
            converted = _at_once(conversion) if batch.header.record_count <= PIECE_RECORDS else None
            if converted is None:
                async with self._large:
                    converted = self._kept.get(key) or await _in_pieces(conversion)
            self._keep(key, converted)
        self._kept.move_to_end(key)
        return converted

    async def _pause(self, more: int) -> None:
        """Let the loop serve others before too many small batches are converted one after the other."""
        self._in_a_row += more
        if self._in_a_row > PIECE_RECORDS:
            self._in_a_row = more
            await asyncio.sleep(0)

    def _keep(self, key: _Key, payload: bytes) -> None:
        if key in self._kept:
            return
        self._kept[key] = payload
        self._used += len(payload) + ENTRY_BYTES
        while self._used > self._limit and len(self._kept) > 1:
            self._used -= len(self._kept.popitem(last=False)[1]) + ENTRY_BYTES


def _into_kafka(batch: LogBatch) -> Conversion:
    appended_ms = batch.append_time_ms if batch.timestamp_type == APPEND_TIME else None
    return to_kafka(batch.payload, batch.last_offset - batch.base_offset, appended_ms)


def _into_record_batch(batch: LogBatch) -> Conversion:
    return to_record_batch(batch.payload)


def _at_once(conversion: Conversion) -> bytes | None:
    """Convert a small batch in one go. Return None if it is large."""
    try:
        data = conversion.decompress(AT_ONCE_BYTES)
    except InvalidBatchError:  # or unreadable
        return None
    try:
        return conversion.seal(b"".join(conversion.pieces(data)))
    except InvalidBatchError:
        return conversion.unreadable()


async def _in_pieces(conversion: Conversion) -> bytes:
    """Convert a batch in pieces. Compression runs in a thread, since it releases the GIL."""
    pieces = []
    try:
        for piece in conversion.pieces(await in_thread(Work.CONVERT, conversion.decompress)):
            pieces.append(piece)
            await asyncio.sleep(0)
    except InvalidBatchError:
        return conversion.unreadable()
    return await in_thread(Work.CONVERT, conversion.seal, b"".join(pieces))

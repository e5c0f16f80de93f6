"""A consumer's position in a partition (a cursor), for consumers with schemas: it returns deserialized objects.

Pure, except for `RecordDeserializer`, which fetches schemas. The records of the open batch, the one that is being given
out, are decoded piece by piece. A piece ends before a record whose schema is missing, and before one that cannot be
decoded and must be reported. The position is then the offset of that record.
"""

from collections.abc import Callable
from itertools import islice
from operator import length_hint

from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.errors import LogDamagedError, UndecodableRecordError
from penstock.client.records import Record, TopicPartition
from penstock.client.schemas.serdes import MissingSchemaError, RecordDeserializer

PIECE_RECORDS = 500
"""This many records are decoded before the event loop may run other tasks."""


class DeserializingCursor(PartitionCursor):
    """A partition cursor that decodes keys and values with their schemas as it gives them out."""

    def __init__(
        self,
        topic_id: bytes,
        partition: TopicPartition,
        position: int,
        decoding: RecordDeserializer,
        on_ready: Callable[[PartitionCursor], None],
    ) -> None:
        """`on_ready` is called when a missing schema has come."""
        self._decoding = decoding
        self._on_ready = on_ready
        self._awaits_schema = False
        """The schema of the next record is missing."""
        self._raw: list[Record] = []
        """The records of the open batch as they were fetched."""
        self._next = 0
        """The index in `_raw` of the first record that is not decoded yet."""
        super().__init__(topic_id, partition, position)

    def _new(self, position: int) -> PartitionCursor:
        return DeserializingCursor(self.topic_id, self.partition, position, self._decoding, self._on_ready)

    @property
    def has_data(self) -> bool:
        """Whether there are records or batches that can be given out."""
        return not self._awaits_schema and (self._next < len(self._raw) or super().has_data)

    def take(self, count: int) -> tuple[list[Record], list[FetchedBatch]]:
        """See PartitionCursor. Raises UndecodableRecordError too: then `pass_over` skips that record."""
        records = list(islice(self.left, count))
        opened: list[FetchedBatch] = []
        while len(records) < count and self.has_data:
            try:
                if self._next == len(self._raw):
                    opened.append(self._open_next())
                self._decode_piece()
            except LogDamagedError, UndecodableRecordError:
                if records or opened:
                    break  # the next call raises it
                raise
            records += islice(self.left, count - len(records))
        return records, opened

    def pass_over(self) -> None:
        """Leave out the next record."""
        self._next += 1
        self._begin = self._end = self._end_of_piece()

    def undecode(self) -> None:
        """Discard what was decoded of the open batch, because the consumer switches between decoded and raw records."""
        position = self.position
        self._give([])
        self._next = next((i for i, record in enumerate(self._raw) if record.offset >= position), len(self._raw))
        self._begin = self._end = position
        self._awaits_schema = False

    def _open_next(self) -> FetchedBatch:
        batch = super()._open_next()
        self._raw, self._next = list(self.left), 0
        self._give([])
        self._end = self._begin
        return batch

    def _decode_piece(self) -> None:
        """Decode the next records. All before them were given out. Raises UndecodableRecordError for the first one."""
        self._begin = self._end
        decoded_records: list[Record] = []
        end_index = min(len(self._raw), self._next + PIECE_RECORDS)
        try:
            while self._next < end_index:
                record = self._raw[self._next]
                decoded = record if self._decoding.is_off else self._decoding.decode(record)
                if decoded is not None:
                    decoded_records.append(decoded)
                self._next += 1
        except MissingSchemaError as missing:
            if not decoded_records:
                self._awaits_schema = True
                self._decoding.fetch(missing.schema_id, self._on_schema_fetched)
        except UndecodableRecordError:
            if not decoded_records:
                raise
        self._give(decoded_records)
        self._end = self._end_of_piece()

    def _end_of_piece(self) -> int:
        """Return the offset at which the records begin that are not decoded."""
        if self._next < len(self._raw):
            return self._raw[self._next].offset
        return self._end if self._current is None else self._current.last_offset + 1

    def _on_schema_fetched(self) -> None:
        self._awaits_schema = False
        self._on_ready(self)

    def take_batch(self) -> tuple[FetchedBatch | None, FetchedBatch | None]:
        """See PartitionCursor. Batches are as they were fetched."""
        if self._current is not None and not length_hint(self._unread) and self._next < len(self._raw):
            rest_of_batch = self._current.from_offset(self._raw[self._next].offset)
            self._stand_at(rest_of_batch.last_offset + 1)
            return rest_of_batch, None
        return super().take_batch()

    def skip_to(self, offset: int) -> None:
        """See PartitionCursor. Records that wait for their schema are still there."""
        waits, self._awaits_schema = self._awaits_schema, False
        super().skip_to(offset)
        self._awaits_schema = waits

    def _stand_at(self, position: int) -> None:
        super()._stand_at(position)
        self._raw, self._next, self._awaits_schema = [], 0, False

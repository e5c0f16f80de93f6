"""Finds the schema ids in the keys and values of a topic's saved records. Pure.

Nothing marks a record as having a schema but its first five bytes, and a binary number may begin in the same way. Keys
or values count as such numbers if the topic has no subject for them, all have one length, and of those that begin
with a 0 byte, at least half name no id that the backup's registry has given out.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field

from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.client.schemas.codec import HEAD_BYTES
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import InvalidBatchError, read
from penstock.protocol.payload import record_batch_of


@dataclass(slots=True)
class _Column:
    """What was seen of a topic's keys, or of its values."""

    has_subject: bool
    ids: set[int] = field(default_factory=set)
    highest_id: int = 0
    length: int = 0
    has_one_length: bool = True
    id_count: int = 0
    number_count: int = 0


class SchemaIdFinder:
    """A collector of one topic's schema ids. It keeps those in `wanted` and the highest, so its memory is limited."""

    def __init__(self, topic: str, saved: MetadataEntries, wanted: Collection[int], later_ids: int = 0) -> None:
        """`later_ids` is how many more ids the registry may have given out than `saved` knows."""
        self._last_id = saved.last_schema_id + later_ids
        self._wanted = wanted
        subjects = {subject for subject, _ in saved.versions}
        self._keys, self._values = _Column(f"{topic}-key" in subjects), _Column(f"{topic}-value" in subjects)

    def add(self, batches: Iterable[data_pb2.StoredBatch], log_start: int) -> None:
        """Look at the records from `log_start` on."""
        for stored in batches:
            with suppress(InvalidBatchError):  # no consumer can read such a batch either
                for record in read(record_batch_of(stored.kafka_batch or stored.batch)):
                    if stored.base_offset + record.offset_delta >= log_start:
                        self._add(self._keys, record.key)
                        self._add(self._values, record.value)

    def _add(self, column: _Column, data: bytes) -> None:
        if not data:
            return
        column.has_one_length &= column.length in {0, len(data)}
        column.length = len(data)
        schema_id = int.from_bytes(data[:HEAD_BYTES])  # without the magic byte 0, this is above all ids
        if len(data) < HEAD_BYTES or not 0 < schema_id <= self._last_id:
            column.number_count += data[0] == 0
            return
        column.id_count += 1
        column.highest_id = max(column.highest_id, schema_id)
        if schema_id in self._wanted:
            column.ids.add(schema_id)

    @property
    def ids(self) -> set[int]:
        """The ids found so far."""
        columns = self._keys, self._values
        framed = [
            one for one in columns if one.has_subject or one.id_count > one.number_count or not one.has_one_length
        ]
        return {schema_id for one in framed for schema_id in (*one.ids, one.highest_id) if schema_id}

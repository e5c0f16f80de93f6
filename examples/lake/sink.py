"""A Delta table that follows a topic.

Each Delta commit contains rows and the next offsets to read, which are stored as Delta's application transactions. No
consumer group is used.

- After a crash, the table has both or neither, so the next start goes on at the right records.
- Of two writers that go on from the same offsets, Delta refuses the second one's commit.
- Offsets are stored under the topic's id. A topic that is created anew is read from its start, and `_topic_id` tells
  its rows from the former ones.
- A topic that was restored or mirrored goes on at the offsets of its ancestors, but never beyond where it took over
  from them. Their offsets advance with its own, so that another copy of them goes on there too.
- A partition that has no offset in the table, such as one that was added, is read from its start.
- Each offset has its leader epoch. If an unclean election has removed records that the table has, reading fails.
"""

import re
from collections.abc import Iterator, Sequence

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, Transaction, write_deltalake

from penstock.client import CommitPoint, TablePiece, TopicAncestor, concat_pieces, read_pieces
from penstock.client.blocking import Admin

NO_EPOCH = -1
_START = CommitPoint(0)


class DeltaSink:
    """The writer of one Delta table. It creates the table if there is none."""

    def __init__(self, address: str) -> None:
        # This object stays at the version that it has read or written last, so another writer's commit is a conflict.
        self._table = DeltaTable.create(address, pa.schema({"_topic_id": pa.string()}), mode="ignore")

    def catch_up(self, bootstrap: str, topic: str, max_rows: int) -> Iterator[int]:
        """Append the records up to the topic's present end. Yield the number of rows of each commit."""
        with Admin(bootstrap) as admin:
            known = admin.describe_topic(topic)
        since = self.offsets(known.topic_id, len(known.partitions), known.lineage.ancestors)
        for piece in read_pieces(bootstrap, topic, since=since, max_rows=max_rows):
            if piece.topic_id != known.topic_id:
                raise RuntimeError(f"topic {topic!r} was created anew just now: start again")
            if piece.lineage != known.lineage:  # it was promoted just now, so `since` may be too far
                yield from self.catch_up(bootstrap, topic, max_rows)
                return
            # The offsets can advance without any rows, past aborted transactions that retention may delete later.
            if any(point.offset > since.get(number, _START).offset for number, point in piece.offsets.items()):
                self.append(piece)
                yield len(piece.table)

    def offsets(
        self, topic_id: bytes, partitions: int, ancestors: Sequence[TopicAncestor] = ()
    ) -> dict[int, CommitPoint]:
        """Return the next offset to read, for each partition that the table knows."""
        points = {}
        for partition in range(partitions):
            offset, epoch = map(self._table.transaction_version, _names(topic_id, partition))
            if offset is not None:
                points[partition] = CommitPoint(offset, None if epoch == NO_EPOCH else epoch)
            for ancestor in ancestors:
                shared = ancestor.shared(partition, self._offset(ancestor.topic_id, partition))
                if shared > points.get(partition, _START).offset:
                    points[partition] = CommitPoint(shared)  # a copy has leader epochs of its own
        return points

    def _offset(self, topic_id: bytes, partition: int) -> int:
        return self._table.transaction_version(_names(topic_id, partition)[0]) or 0

    def append(self, piece: TablePiece) -> None:
        """Commit the rows with their offsets. Raises deltalake's CommitFailedError if another writer was first."""
        transactions: list[Transaction] = []
        for partition, (offset, epoch, _) in piece.offsets.items():
            versions = (offset, NO_EPOCH if epoch is None else epoch)
            transactions += map(Transaction, _names(piece.topic_id, partition), versions)
            for ancestor in piece.lineage.ancestors:
                if (shared := ancestor.shared(partition, offset)) > self._offset(ancestor.topic_id, partition):
                    transactions += map(Transaction, _names(ancestor.topic_id, partition), (shared, NO_EPOCH))
        rows = piece.table if len(piece.table) else piece.table.select([])  # only rows fix the types of columns
        rows = rows.rename_columns([re.sub("(?i)^_topic_id_*$", r"\g<0>_", name) for name in rows.column_names])
        rows = rows.append_column("_topic_id", pa.repeat(piece.topic_id.hex(), len(piece.table)))
        commit = CommitProperties(app_transactions=transactions)
        write_deltalake(self._table, self._fitted(rows), mode="append", schema_mode="merge", commit_properties=commit)

    def _fitted(self, rows: pa.Table) -> pa.Table:
        """Convert the rows to the table's types. If Delta cast them itself, it would turn 1.5 into 1."""
        stored = pa.schema(self._table.schema().to_arrow())
        rows = rows.cast(pa.schema(_delta_type(pa.struct(rows.schema))))
        rows = concat_pieces([stored.empty_table(), rows])
        rows = rows.select([field.name for field in rows.schema if not pa.types.is_null(field.type)])
        for field in stored:
            if not _only_gains_fields(field.type, new := rows.schema.field(field.name).type):
                raise TypeError(f"column {field.name!r} is {field.type} and now needs {new}: write a new table")
        return rows


def _names(topic_id: bytes, partition: int) -> tuple[str, str]:
    """Return the ids of the application transactions for an offset and for its leader epoch."""
    return f"penstock.{topic_id.hex()}.{partition}.offset", f"penstock.{topic_id.hex()}.{partition}.epoch"


def _delta_type(kind: pa.DataType) -> pa.DataType:
    """Return a type that Delta has. Numbers get the widest one, so that a later version of the schema fits."""
    if pa.types.is_struct(kind):
        return pa.struct({field.name: _delta_type(field.type) for field in kind})
    if pa.types.is_list(kind):
        return pa.list_(_delta_type(kind.value_type))
    if pa.types.is_map(kind):
        return pa.map_(_delta_type(kind.key_type), _delta_type(kind.item_type))
    if pa.types.is_timestamp(kind):
        return pa.int64() if kind.unit == "ns" else pa.timestamp("us", kind.tz)
    if pa.types.is_integer(kind) or pa.types.is_duration(kind):
        return pa.decimal128(20, 0) if kind == pa.uint64() else pa.int64()
    return pa.float64() if pa.types.is_floating(kind) else pa.string() if pa.types.is_time(kind) else kind


def _only_gains_fields(old: pa.DataType, new: pa.DataType) -> bool:
    if pa.types.is_struct(old) and pa.types.is_struct(new):
        return all(_only_gains_fields(field.type, new.field(field.name).type) for field in old)
    if pa.types.is_nested(old) and old.id == new.id:
        return _only_gains_fields(old.field(0).type, new.field(0).type)
    return bool(old in (new, pa.null()))

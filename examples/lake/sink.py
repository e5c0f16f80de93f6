"""A Delta table that follows a topic.

Each Delta commit contains rows and the next offsets to read, which are stored as Delta's application transactions. No
consumer group is used.

- After a crash, the table has both or neither, so the next start goes on at the right records.
- Of two writers that go on from the same offsets, Delta refuses the second one's commit.
- Offsets are stored under the topic's id. A topic that is created again is read from its start, and `_topic_id` tells
  its rows from the former ones.
- The table also stores which ranges of offsets it has, for the topic and for its ancestors. A topic that was restored
  or mirrored adds what lies outside them, such as records that were deleted before the sink began.
- A restored topic may lack some records in the gaps of its lineage. These count as not read in its ancestors. A related
  topic reads them again, and adds the records for which the table has no row.
- A partition that has no offset in the table, such as one that was added, is read from its start.
- Each offset has its leader epoch. If an unclean election has removed records that the table has, reading fails.
"""

import logging
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from deltalake import CommitProperties, DeltaTable, QueryBuilder, Transaction, write_deltalake

from examples.lake.columns import (
    MESSAGE_TYPE,
    RESCUED,
    RowFitter,
    cast,
    delta_type,
    grown,
    has_content,
    json_text,
    moved_field,
)
from penstock.client import CommitPoint, TablePiece, TopicAncestor, read_pieces
from penstock.client.blocking import Admin

NO_EPOCH = -1
_OWN_NAME = re.compile(f"(?i)^(_topic_id|{RESCUED})_*$")
_LOG = logging.getLogger(__name__)


class DeltaSink:
    """The writer of one Delta table. It creates the table if there is none."""

    def __init__(self, address: str, columns: Mapping[str, Any] | None = None, *, rescues_all: bool = False) -> None:
        """`columns` is that of `read_pieces`. With `rescues_all`, not even a record with a schema stops the sink."""
        # A read adds this column by itself only if it sees several Protobuf types, but each round may see another one.
        self._columns = {**(columns or {}), MESSAGE_TYPE: "text"}
        self._rescues_all = rescues_all
        # This object stays at the version that it has read or written last, so another writer's commit is a conflict.
        self._table = DeltaTable.create(address, pa.schema({"_topic_id": pa.string()}), mode="ignore")

    def catch_up(self, bootstrap: str, topic: str, max_rows: int) -> Iterator[int]:
        """Append the records up to the topic's present end. Yield the number of rows of each commit."""
        with Admin(bootstrap) as admin:
            known = admin.describe_topic(topic)
            log_starts = {one.partition: one.offset for one in admin.list_offsets(topic, "earliest")}
        saved, since, copied, in_gaps = self.offsets(known.topic_id, len(log_starts)), {}, {}, {}
        related = (*known.lineage.ancestors, TopicAncestor(known.topic_id, None))
        for number, log_start in log_starts.items():
            copied[number] = self._copied(known.topic_id, known.lineage.ancestors, number, log_start)
            start = _first_missing(copied[number], log_start)
            since[number] = saved[number] if number in saved and saved[number].offset == start else CommitPoint(start)
            in_gaps[number] = self._in_gaps(related, number, start)
        for piece in read_pieces(
            bootstrap, topic, since=since, partitions=list(since), max_rows=max_rows, columns=self._columns
        ):
            if piece.topic_id != known.topic_id:
                raise RuntimeError(f"topic {topic!r} was recreated just now: start again")
            if piece.lineage != known.lineage:  # it was promoted just now, so `since` may be too far
                yield from self.catch_up(bootstrap, topic, max_rows)
                return
            # The offsets can advance without any rows, past aborted transactions that retention may delete later.
            if any(point.offset > since[number].offset for number, point in piece.offsets.items()):
                kept = _new_rows(piece.table, copied, in_gaps, since)
                self.append(piece, log_starts, kept)
                yield len(kept)

    def offsets(self, topic_id: bytes, partitions: int) -> dict[int, CommitPoint]:
        """Return the next offset to read, for each partition that the table knows."""
        points = {}
        for partition in range(partitions):
            offset, epoch = (self._stored(topic_id, partition, name) for name in ("offset", "epoch"))
            if offset is not None:
                points[partition] = CommitPoint(offset, None if epoch == NO_EPOCH else epoch)
        return points

    def _stored(self, topic_id: bytes, partition: int, name: str) -> int | None:
        return self._table.transaction_version(_app_id(topic_id, partition, name))

    def _copied(
        self, topic_id: bytes, ancestors: Iterable[TopicAncestor], partition: int, log_start: int
    ) -> list[range]:
        """Return the offsets of a partition that the table has, from this topic or from related ones."""
        ranges = self._ranges(topic_id, partition)
        if ranges and self._stored(topic_id, partition, "bounds") is None:  # rows may have been deleted on purpose
            ranges = [range(min(log_start, ranges[0].start), ranges[0].stop)]
        for one in ancestors:
            for part in self._ranges(one.topic_id, partition):
                ranges += _shared(one, partition, part)
        return _merged(ranges)

    def _in_gaps(self, related: Sequence[TopicAncestor], partition: int, start: int) -> list[int]:
        """Return the offsets from `start` on of the rows that came from the gaps of restored topics."""
        end = max(self._stored(one.topic_id, partition, "gaps_end") or 0 for one in related)
        if end <= start:
            return []
        offsets, rows = [], f"_partition = {partition:d} and _offset >= {start:d} and _offset < {end:d}"
        for source in self._select("distinct _topic_id", rows):
            ends = (self._stored(one.topic_id, partition, f"shared_with.{source}") or 0 for one in related)
            shared = max(one.shared(partition, end) for one, end in zip(related, ends, strict=True))
            if shared > start:
                offsets += self._select("_offset", f"{rows} and _topic_id = '{source}' and _offset < {shared:d}")
        return offsets

    def _select(self, column: str, condition: str) -> list[Any]:
        if all(field.name != "_offset" for field in self._table.schema().fields):
            return []
        query = f"select {column} from t where {condition}"  # noqa: S608 - all values are numbers
        return list(pa.table(QueryBuilder().register("t", self._table).execute(query).read_all())[0].to_pylist())

    def _ranges(self, topic_id: bytes, partition: int) -> list[range]:
        """Return the ranges that are stored under one topic id. The last one ends at the stored offset."""
        end, count = (self._stored(topic_id, partition, name) for name in ("offset", "bounds"))
        if end is None:
            return []
        if count is None:  # an earlier version of the sink stored only the offset
            return [range(self._first_row(topic_id, partition, end), end)]
        bounds = [self._stored(topic_id, partition, f"bound.{index}") or 0 for index in range(count)]
        return list(map(range, bounds[::2], [*bounds[1::2], end], strict=False))

    def _first_row(self, topic_id: bytes, partition: int, default: int) -> int:
        firsts = self._select("min(_offset)", f"_topic_id = '{topic_id.hex()}' and _partition = {partition:d}")
        return next((int(first) for first in firsts if first is not None), default)

    def _adding(self, topic_id: bytes, partition: int, read: Iterable[range], epoch: int | None) -> list[Transaction]:
        """Return the application transactions that add ranges to the stored ones."""
        before = self._ranges(topic_id, partition)
        *bounds, end = (bound for one in _merged([*before, *read]) for bound in (one.start, one.stop))
        values = {"offset": end, "bounds": len(bounds)} | {f"bound.{index}": one for index, one in enumerate(bounds)}
        if not before or end > before[-1].stop:
            values["epoch"] = NO_EPOCH if epoch is None else epoch
        return _transactions(topic_id, partition, values)

    def _adding_to_ancestor(
        self, ancestor: TopicAncestor, partition: int, read: range, copy: bytes
    ) -> list[Transaction]:
        """Return the application transactions that say what reading in a copy means for one of its ancestors."""
        topic_id, shared, gaps = ancestor.topic_id, _shared(ancestor, partition, read), ancestor.gaps_in(partition)
        for gap in gaps:
            shared = [part for one in shared for part in _outside(one, gap.start, gap.end)]
        transactions = self._adding(topic_id, partition, shared, None) if shared else []  # it has other epochs
        if gaps:
            gaps_end = max(self._stored(topic_id, partition, "gaps_end") or 0, *(gap.end for gap in gaps))
            values = {"gaps_end": gaps_end, f"shared_with.{copy.hex()}": ancestor.shared(partition, read.stop)}
            transactions += _transactions(topic_id, partition, values)
        return transactions

    def append(
        self, piece: TablePiece, log_starts: Mapping[int, int] | None = None, kept: list[int] | None = None
    ) -> None:
        """Commit rows that complete the table from `log_starts`, or else from 0, up to the piece's offsets.

        `kept` has the numbers of the rows to write, by default all.
        Raises deltalake's CommitFailedError if another writer was first.
        """
        transactions: list[Transaction] = []
        for partition, (offset, epoch, _) in piece.offsets.items():
            read = range(min(log_starts[partition], offset) if log_starts else 0, offset)
            transactions += self._adding(piece.topic_id, partition, [read], epoch)
            for ancestor in piece.lineage.ancestors:
                transactions += self._adding_to_ancestor(ancestor, partition, read, piece.topic_id)
        rows = piece.table if kept is None else piece.table.take(pa.array(kept, pa.int64()))
        if not len(rows):  # only rows fix the types of columns
            rows = rows.select([])
        elif MESSAGE_TYPE in rows.column_names and rows[MESSAGE_TYPE].null_count == len(rows):
            rows = rows.drop_columns(MESSAGE_TYPE)
        rows = rows.rename_columns(list(map(_stored_name, rows.column_names)))
        rows = rows.append_column("_topic_id", pa.repeat(piece.topic_id.hex(), len(rows)))

        def originals() -> list[dict[str, Any]]:
            fields = [{_stored_name(name): one for name, one in row.items()} for row in piece.originals()]
            return fields if kept is None else [fields[row] for row in kept]

        columns = [cast(one.combine_chunks(), delta_type(one.type)) for one in rows.columns]
        rows = self._fitted(pa.table(columns, rows.column_names), RowFitter(originals))
        commit = CommitProperties(app_transactions=transactions)
        write_deltalake(self._table, rows, mode="append", schema_mode="merge", commit_properties=commit)

    def _fitted(self, rows: pa.Table, fitter: RowFitter) -> pa.Table:
        """Convert the rows to the table's types. Raises TypeError if a record with a schema does not fit them."""
        stored, given = pa.struct(pa.schema(self._table.schema().to_arrow())), pa.struct(rows.schema)
        if (moved := moved_field(stored, given)) and self._select("_offset", "_schema_id is not null limit 1"):
            text = f"the schema now has fields within {'.'.join(moved)!r} that the earlier rows have beside it"
            if not self._rescues_all:
                raise TypeError(f"{text}: write a new table, or pass --rescue")
            _LOG.warning("%s", text)
        kind = grown(stored, given)
        fitted = pa.Table.from_struct_array(fitter.fitted(rows.to_struct_array().combine_chunks(), kind))
        if not fitter.rescued:
            return fitted
        odd = {row: path for row, values in fitter.rescued.items() for path in values if has_content(values[path])}
        for row, path in odd.items():
            if not self._rescues_all and "_schema_id" in rows.column_names and rows["_schema_id"][row].is_valid:
                raise TypeError(f"column {path!r} needs another type or name: write a new table, or pass --rescue")
        if odd:
            _LOG.warning("%d rows have values in %s that fit no column, such as %s", len(odd), RESCUED, odd[min(odd)])
        texts = [json_text(fitter.rescued[row]) if row in fitter.rescued else None for row in range(len(rows))]
        others = fitted.select([name for name in fitted.column_names if name != RESCUED])
        return others.append_column(RESCUED, pa.array(texts, pa.string()))


def _stored_name(column: str) -> str:
    return _OWN_NAME.sub(r"\g<0>_", column)


def _app_id(topic_id: bytes, partition: int, name: str) -> str:
    """Return the id of the application transaction that stores one number."""
    return f"penstock.{topic_id.hex()}.{partition}.{name}"


def _transactions(topic_id: bytes, partition: int, values: Mapping[str, int]) -> list[Transaction]:
    return [Transaction(_app_id(topic_id, partition, name), value) for name, value in values.items()]


def _shared(ancestor: TopicAncestor, partition: int, offsets: range) -> list[range]:
    """Return the part of a range that both topics share, if any. An empty range counts: it says where to go on."""
    shared = range(offsets.start, ancestor.shared(partition, offsets.stop))
    return [shared] if shared or shared.stop == offsets.stop else []


def _outside(offsets: range, start: int, end: int) -> list[range]:
    """Return the parts of a range below `start` and from `end` on. The lower one may be empty."""
    lower, upper = range(offsets.start, min(offsets.stop, start)), range(max(offsets.start, end), offsets.stop)
    return [lower] * (offsets.start <= start) + [upper] * bool(upper)


def _merged(ranges: Iterable[range]) -> list[range]:
    merged: list[range] = []
    for one in sorted(ranges, key=lambda one: one.start):
        if merged and one.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, one.stop))
        else:
            merged.append(one)
    return merged


def _first_missing(copied: list[range], log_start: int) -> int:
    """Return where to go on. If the next records were deleted, that is below the log's start, and reading fails."""
    start = min(log_start, copied[-1].stop) if copied else log_start
    return next((one.stop for one in copied if start in one), start)


def _new_rows(
    rows: pa.Table,
    copied: Mapping[int, list[range]],
    in_gaps: Mapping[int, list[int]],
    since: Mapping[int, CommitPoint],
) -> list[int]:
    """Return the numbers of the rows that the table does not have yet."""
    rows = rows.select(["_partition", "_offset"]).append_column("row", pa.array(range(len(rows)), pa.int64()))
    partition, offset = pc.field("_partition"), pc.field("_offset")
    for number, ranges in copied.items():
        for one in ranges:
            if one.stop > since[number].offset:
                rows = rows.filter((partition != number) | (offset < one.start) | (offset >= one.stop))
        if in_gaps[number]:
            rows = rows.filter((partition != number) | ~offset.isin(in_gaps[number]))
    return list(rows["row"].to_pylist())

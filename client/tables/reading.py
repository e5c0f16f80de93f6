"""The functions with which applications read a topic as a table. They import pyarrow only when they are called."""

from collections.abc import Generator, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from itertools import chain, count
from typing import Any, Unpack

lazy import pyarrow as pa

from penstock._extras import install_command
from penstock._listing import without_lazy_imports
from penstock.client.records import BeforeEnd, CommitPoint, Record
from penstock.client.schemas.codec import MissingLibraryError
from penstock.client.tables.latest import latest_of
from penstock.client.tables.options import Bootstrap, TableConfig, TableOptions
from penstock.client.tables.scan import Offsets, TopicScan
from penstock.protocol.errors import PenstockError
from penstock.protocol.lineage import NO_LINEAGE, TopicLineage
lazy from penstock.client.tables.key_versions import KeyMatcher
lazy from penstock.client.tables.merging import SourcedTable, TableSource, merged
lazy from penstock.client.tables.rows import TableBuilder, checked_columns

__dir__ = without_lazy_imports(globals())

# A dataclass and `inspect.signature` evaluate annotations, which would import pyarrow. They leave an alias alone.
type ArrowTable = pa.Table
type _Source = SourcedTable | None

MAX_SCANS = 3
"""How often the latest values are read, if compaction removes tombstones meanwhile."""
SAMPLE_OFFSETS = 20
"""The last offsets of each partition, whose records give the columns to an empty range that has no schema."""


@dataclass(frozen=True, slots=True)
class TablePiece:
    """Some rows of a topic, and the offsets that follow them."""

    table: ArrowTable
    offsets: Mapping[int, CommitPoint]
    """The next offset of each partition, after this piece and those before it. Pass it as `since` to continue."""
    topic_id: bytes
    """The topic that the offsets belong to. A topic that is deleted and created again has another id."""
    lineage: TopicLineage = NO_LINEAGE
    """The topics that this one continues, after restores and promotions."""
    _sourced: _Source = field(default=None, repr=False, compare=False, kw_only=True)

    @property
    def undecoded(self) -> int:
        """The number of rows whose key or value could not be decoded. Their `_error` says why."""
        return len(self.table) - int(self.table["_error"].null_count)

    def originals(self) -> list[dict[str, Any]]:
        """Return the fields of each row's value by their columns, as they were before other rows widened the types.

        This is for a destination whose types are fixed. JSON is given as Python objects, and other formats as Arrow
        scalars. Declared columns are left out. A piece that was copied, or whose table was replaced, has no fields.
        """
        table, source = with_source(self)
        return source.builder.originals(source.keys_and_values()[1]) if source else [{} for _ in range(len(table))]


def read_table(bootstrap: Bootstrap, topic: str, **options: Unpack[TableOptions]) -> ArrowTable:
    """Return the committed records of a topic as an Arrow table. See docs/tables.md for its columns.

    It reads up to the end that the topic has at the call, and blocks meanwhile. A record that cannot be decoded keeps
    its bytes in `_raw`, and a warning counts such records. It waits up to 5 s for open transactions, and then reads
    past them. Where that is impossible it raises RequestTimeoutError, after 15 s or the given `request_timeout_ms`.

    - `since`, `until`: the range, without the record at `until`. Each is "earliest", "latest", an offset, a datetime
      with a zone, a text like "-2h", "2026-01-31" or "-100", or a mapping from partitions to offsets. Times are
      compared with the timestamp of each record. The `offsets` of a piece also hold in a restored or mirrored topic, up
      to where that took over. In any other topic they raise OffsetOutOfRangeError. So does a `since` that would skip
      records which a restore had left out of the topic that was read.
    - `latest`: only the last record of each key in the range, unless that is a tombstone. Keys of several versions of
      their schema are compared as the newest one reads them. A warning says if that is impossible.
    - `partitions`: the partitions to read, by default all.
    - `value_format`, `key_format`: "schema", "json", "text" or "bytes". With "auto", values have a schema or are JSON
      objects, and keys have a schema if the subject `TOPIC-key` exists, or else are text.
    - `columns`: the types of some columns by their names, such as `{"price": "decimal(12,2)"}`. A type is "bool",
      "int64", "float64", "decimal(DIGITS,SCALE)", "date", "timestamp", "text", "bytes", or such an Arrow type. These
      columns are in every piece. Text is parsed. A value that does not fit is null, and its row has an `_error`.
    - `on_deleted`: when retention or compaction deletes records before they are read, raise OffsetOutOfRangeError
      ("error"), or "skip" them with a warning. If a time as `since` may lie in records that were deleted before the
      call, there is only a warning.
    - `max_rows`, `max_bytes`: the size of a piece. The bytes are those of its table in memory, which may be up to
      half as large again, or as large as one row needs.
    - `request_timeout_ms`, `credentials`, `address_map`, `rack`: as for `Consumer`.

    Raises RequestTimeoutError if nothing arrives for `request_timeout_ms`, InvalidSchemaError if a record's schema
    cannot be mapped to columns, the errors of `Consumer.poll`, and ImportError without the extra `tables`.
    """
    with closing(_pieces(bootstrap, topic, _checked(options), may_leave_rest=False)) as pieces:
        return concat_pieces(pieces)


def read_pieces(bootstrap: Bootstrap, topic: str, **options: Unpack[TableOptions]) -> Generator[TablePiece]:
    """Yield the rows of `read_table` in pieces. There is at least one, and the last one may be empty.

    A piece has all columns of the pieces before it, with the same types or wider ones. The pieces have one schema if
    all records have schemas that were registered for the topic before reading began, unless JSON goes beyond what its
    schema declares, records have several message types of one Protobuf file, or a column of floats meets an integer
    that it would round.

    With the `offsets` of a piece as `since`, what lies behind an open transaction is left to the next read.
    """
    return _pieces(bootstrap, topic, _checked(options), may_leave_rest=True)


def _checked(options: TableOptions) -> TableConfig:
    config = TableConfig(**options)
    check_libraries()
    checked_columns(config)
    return config


def concat_pieces(pieces: Iterable[TablePiece | ArrowTable]) -> ArrowTable:
    """Return one table of pieces, or of their tables, also if their columns differ. Raises ValueError for none.

    Prefer the pieces: where a column has become text, they are decoded again, while tables can only be converted.
    """
    check_libraries()
    return merged(list(map(with_source, pieces)))


def with_source(piece: TablePiece | ArrowTable) -> SourcedTable:
    """Return the table of a piece with its source, unless the application has replaced the table."""
    if not isinstance(piece, TablePiece):
        return SourcedTable(piece, None)
    sourced = piece._sourced  # noqa: SLF001 - it is hidden only from applications
    return sourced if sourced is not None and sourced.table is piece.table else SourcedTable(piece.table, None)


def check_libraries() -> None:
    """Raise MissingLibraryError unless the extra is installed."""
    for name in ("pyarrow", "fastavro"):
        if find_spec(name) is None:
            text = f"reading tables needs {name}, which is not installed: {install_command('tables')}"
            raise MissingLibraryError(text, name=name)


def _pieces(bootstrap: Bootstrap, topic: str, config: TableConfig, *, may_leave_rest: bool) -> Generator[TablePiece]:
    for scans_left in reversed(range(MAX_SCANS)):
        with closing(TopicScan(bootstrap, topic, config, may_leave_rest=may_leave_rest)) as scan:
            scan.open()
            if scans_left == MAX_SCANS - 1:
                scan.check_start()
            subjects = scan.schema_ids()
            builder = TableBuilder(topic, config, subjects, scan.schema)
            chunks = scan.chunks()
            if config.latest:
                same_keys = KeyMatcher(topic, subjects.get(f"{topic}-key", ()), scan.schema).same_keys
                chunks = latest_of(chunks, scan.starts, config, same_keys if builder.has_key_schemas else None)
                chunks = chain([next(chunks)], chunks)  # the first chunk comes when all records are read
                if scan.ends.may_lack_tombstones and scans_left:
                    continue
                scan.check_compaction()
            lineage, numbers, offsets = scan.topic.lineage, count(), scan.starts
            for records, after in chunks:
                if not records and builder.is_blank:
                    _learn_columns(builder, bootstrap, topic, config)
                start = 0
                for built in builder.tables_of(records):
                    rows, start = records[start : start + len(built.table)], start + len(built.table)
                    offsets = after if start == len(records) else offsets if config.latest else offsets | _after(rows)
                    sourced = SourcedTable(built.table, TableSource.of(builder, next(numbers), built))
                    yield TablePiece(built.table, scan.saved(offsets), scan.topic_id, lineage, _sourced=sourced)
            if not config.latest:
                scan.check_compaction()
            builder.warn_of_undecoded()
            return


def _after(records: list[Record]) -> Offsets:
    last = {one.partition: one for one in records}
    return {number: CommitPoint(one.offset + 1, one.leader_epoch) for number, one in last.items()}


def _learn_columns(builder: TableBuilder, bootstrap: Bootstrap, topic: str, config: TableConfig) -> None:
    """Show the builder the topic's last records, so that queries find their columns in an empty range too."""
    last = replace(config, since=BeforeEnd(SAMPLE_OFFSETS), until="latest", on_deleted="skip")
    with suppress(PenstockError), closing(TopicScan(bootstrap, topic, last)) as scan:  # the range itself is read
        scan.open(awaits_transactions=False)
        builder.learn_from(next(scan.chunks())[0])

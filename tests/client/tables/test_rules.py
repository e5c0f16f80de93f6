"""The rules for ranges, offsets and latest values, and the mutants that the tests of all rules must catch."""

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client import CommitPoint, Timestamp
from penstock.client.tables import avro, frontier, json_values, latest, rows, scan
from penstock.client.tables.frontier import Frontier, TimeMark
from penstock.client.tables.options import TableConfig
from tests.client.tables import test_rows
from tests.client.tables.samples import record
from tests.mutation import mutant_of

pytestmark = pytest.mark.long


def test_a_range_has_its_start_and_not_its_end():
    records = [record(offset, b"", time_ms=time_ms) for offset, time_ms in enumerate([10, 9, 20, 19, 15])]
    assert [one.offset for one in scan.within(records, 4, "earliest")] == [0, 1, 2, 3]
    progress = frontier.PartitionProgress(Frontier(), Frontier(0, (TimeMark(5, 20),)))
    assert [one.offset for one in progress.taken(scan.within(records, 5, Timestamp(10)))] == [0, 3, 4]


@given(st.lists(st.integers(0, 9), max_size=12), st.lists(st.tuples(st.integers(0, 12), st.integers(0, 10))))
def test_reads_up_to_times_that_stop_anywhere_give_each_record_once(times, reads):
    records = [record(offset, b"", time_ms=time_ms) for offset, time_ms in enumerate(times)]
    point, read = CommitPoint(0), []
    for stop, until_ms in [*reads, (12, 10)]:
        progress = frontier.PartitionProgress(Frontier.of(point), Frontier(0, (TimeMark(99, until_ms),)))
        position = max(point.offset, min(stop, len(records)))
        taken = [one for each in records[point.offset :] for one in progress.taken([each])]  # a scan reads ahead
        read += [one.offset for one in taken if one.offset < position]
        assert all(one.timestamp_ms < until_ms for one in taken)
        point = frontier.marked(*progress.at(CommitPoint(position)))
    assert (sorted(read), point.metadata) == (list(range(len(records))), "")


def test_the_offsets_of_a_chunk_follow_its_records():
    steps = [([record(offset, b"") for offset in (0, 2, 4)], {0: CommitPoint(6, 0)}), ([], {1: CommitPoint(9)})]
    chunks = scan.chunked(steps, {0: CommitPoint(0), 1: CommitPoint(5)}, TableConfig(max_rows=2))
    assert [(len(records), offsets) for records, offsets in chunks] == [
        (2, {0: CommitPoint(3, 0), 1: CommitPoint(5)}),
        (1, {0: CommitPoint(6, 0), 1: CommitPoint(9)}),
    ]


def test_keys_values_and_headers_count_for_the_size_of_a_chunk():
    steps = [([record(offset, b"vv", b"kk", headers=[("h", b"h")])], {}) for offset in range(5)]
    assert [len(records) for records, _ in scan.chunked(steps, {}, TableConfig(max_bytes=12))] == [2, 2, 1]


def test_the_latest_value_of_each_key():
    first = [
        record(0, b"old", b"a", time_ms=9),
        record(1, b"x", b"gone"),
        record(2, None, b"back"),
        record(3, b"keyless"),
    ]
    second = [record(4, b"new", b"a"), record(5, None, b"gone"), record(6, b"", b"back"), record(7, b"1", b"moved")]
    other = [record(0, b"2", b"moved", partition=1, time_ms=1), record(1, b"older", b"a", partition=1, time_ms=-1)]
    starts, ends = {0: CommitPoint(0)}, {0: CommitPoint(8)}
    chunks = list(latest.latest_of([(first, {}), (other, {}), (second, ends)], starts, TableConfig(max_bytes=1)))
    assert [(one.key, one.value) for some, _ in chunks for one in some] == [
        (b"moved", b"2"),
        (b"a", b"new"),
        (b"back", b""),
    ]
    assert [offsets for _, offsets in chunks] == [starts, ends]


RANGE, OFFSETS = test_a_range_has_its_start_and_not_its_end, test_the_offsets_of_a_chunk_follow_its_records
LATEST = test_the_latest_value_of_each_key
BAD_AVRO = test_rows.test_a_bad_avro_value_does_not_shift_the_others
MUTANTS = {
    "reads the record at the end": (scan, "within", "record.offset < end", "record.offset <= end", RANGE),
    "cuts at the offset of since": (scan, "within", "record.timestamp_ms >= since.ms", "True", RANGE),
    "repeats a record": (scan, "chunked", "some[-1].offset + 1", "some[-1].offset", OFFSETS),
    "offsets move on": (scan, "chunked", "yield chunk, dict(offsets)", "yield chunk, offsets | after", OFFSETS),
    "keeps tombstones": (latest, "latest_of", " if one.value is not None]", "]", LATEST),
    "takes empty for a tombstone": (latest, "latest_of", "if one.value is not None]", "if one.value]", LATEST),
    "forgets tombstones": (
        latest,
        "latest_of",
        "in last.items()}",
        "in last.items() if one.value is not None}",
        LATEST,
    ),
    "the last partition wins": (
        latest,
        "latest_of",
        "max(candidate, winners.get(key, candidate))",
        "candidate",
        LATEST,
    ),
    "knows only versions that it has met": (
        rows,
        "TableBuilder",
        "self._add_versions(None)",
        "pass",
        test_rows.test_each_piece_has_the_columns_of_all_registered_versions,
    ),
    "sorts rows by version": (
        rows,
        "TableBuilder",
        "indexes[row] = index",
        "indexes[index] = index",
        test_rows.test_versions_share_their_columns_and_keep_their_order,
    ),
    "drops bad bytes": (rows, "TableBuilder", "records[row].value for", "None for", BAD_AVRO),
    "ignores the guard": (avro, "AvroDecoder", "row[_GUARD_FIELD] != _GUARD", "False", BAD_AVRO),
    "does not count documents": (
        json_values,
        "JsonDecoder",
        "len(table) != len(values)",
        "False",
        lambda: test_rows.test_a_bad_json_value_does_not_shift_the_others([b'{"a":"x"}}{"v":{"a":"y"}']),
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_deliberate_bug_is_caught(name, monkeypatch):
    module, attribute, right, wrong, test = MUTANTS[name]
    user = rows if attribute.endswith("Decoder") else module
    monkeypatch.setattr(user, attribute, mutant_of(getattr(module, attribute), right, wrong))
    with pytest.raises((AssertionError, pa.ArrowInvalid)):
        test()

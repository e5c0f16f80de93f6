"""examples/lake writes each record once."""

import json
import subprocess
import sys
from datetime import UTC, date, datetime, time
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.client import CommitPoint, LogDivergedError, OffsetOutOfRangeError, TablePiece, read_pieces
from penstock.client.blocking import Admin, Producer
from penstock.client.schemas.codec import head_of
from penstock.client.tables.merging import SourcedTable, TableSource
from tests.client.tables.samples import avro, builder, objects, record, record_of, send, text_of

deltalake = pytest.importorskip("deltalake")
from examples.lake.sink import DeltaSink  # noqa: E402 - it needs deltalake

pytestmark = pytest.mark.long


@pytest.fixture
def at(penstock_broker):
    return penstock_broker.bootstrap


def all_rows(lake):
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(lake))
    return pa.table(query.execute("select * from t").read_all())


def stored(lake, column="n"):
    rows = all_rows(lake)
    return sorted(rows[column].to_pylist(), key=lambda one: (one is None, one if isinstance(one, int) else str(one)))


def catch_up(at, topic, lake):
    return sum(DeltaSink(str(lake)).catch_up(at, topic, 100))


def write_without_ranges(at, topic, lake):
    """Write a table with only an offset, as the sink of 0.18 does."""
    (piece,) = read_pieces(at, topic)
    rows = piece.table.select(["n", "_partition", "_offset"])
    rows = rows.cast(pa.schema(dict.fromkeys(rows.column_names, pa.int64())))
    rows = rows.append_column("_topic_id", pa.repeat(piece.topic_id.hex(), len(rows)))
    offset = deltalake.Transaction(f"penstock.{piece.topic_id.hex()}.0.offset", piece.offsets[0].offset)
    deltalake.write_deltalake(lake, rows, commit_properties=deltalake.CommitProperties(app_transactions=[offset]))


def test_rows_that_were_deleted_from_a_table_without_ranges_do_not_come_back(at, penstock_topic, tmp_path):
    send(at, penstock_topic, [0, 1])
    write_without_ranges(at, penstock_topic, tmp_path)
    deltalake.DeltaTable(tmp_path).delete("n = 0")
    send(at, penstock_topic, [2])
    assert [catch_up(at, penstock_topic, tmp_path) for _ in range(2)] == [1, 0]


def test_records_that_were_deleted_unread_stop_the_sink(at, penstock_topic, tmp_path):
    send(at, penstock_topic, [0])
    catch_up(at, penstock_topic, tmp_path)
    send(at, penstock_topic, [1, 2])
    with Admin(at) as admin:
        admin.trim_topic(penstock_topic, 2)
    with pytest.raises(OffsetOutOfRangeError):
        catch_up(at, penstock_topic, tmp_path)


def test_a_writer_that_is_killed_goes_on(at, penstock_broker, tmp_path):
    topic = penstock_broker.new_topic(2)
    for partition in (0, 1):
        send(at, topic, range(partition, 40, 2), partition=partition)
    command = [sys.executable, "-m", "examples.lake", at, topic, str(tmp_path), "--max-rows", "1"]
    for commits in (1, 3):
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=Path(__file__).parents[3]) as writer:
            said = [writer.stdout.readline() for _ in range(commits)]
            writer.kill()
        assert said == [b"committed 1 rows\n"] * commits
    catch_up(at, topic, tmp_path)
    assert stored(tmp_path) == list(range(40))


@pytest.mark.parametrize("is_first_commit", [True, False])
def test_a_second_writer_is_refused(at, penstock_topic, tmp_path, is_first_commit):
    send(at, penstock_topic, [0])
    if not is_first_commit:
        catch_up(at, penstock_topic, tmp_path)
    send(at, penstock_topic, [1])
    first, second = DeltaSink(str(tmp_path)), DeltaSink(str(tmp_path))
    list(first.catch_up(at, penstock_topic, 100))
    with pytest.raises(deltalake.exceptions.CommitFailedError):
        list(second.catch_up(at, penstock_topic, 100))
    assert stored(tmp_path) == [0, 1]


def test_added_partitions_and_a_new_topic_are_read_from_their_start(at, penstock_topic, tmp_path):
    send(at, penstock_topic, [0, 1])
    assert catch_up(at, penstock_topic, tmp_path) == 2
    with Admin(at) as admin:
        admin.add_partitions(penstock_topic, 2)
        send(at, penstock_topic, [2], partition=1)
        assert catch_up(at, penstock_topic, tmp_path) == 1
        admin.delete_topic(penstock_topic)
        admin.create_topic(penstock_topic)
    send(at, penstock_topic, [3, 4, 5])
    assert [catch_up(at, penstock_topic, tmp_path) for _ in range(2)] == [3, 0]
    assert (stored(tmp_path), len(set(stored(tmp_path, "_topic_id")))) == (list(range(6)), 2)


def test_a_table_with_records_of_a_lost_leader_does_not_go_on(at, penstock_topic, tmp_path):
    send(at, penstock_topic, [0, 1])
    (piece,) = read_pieces(at, penstock_topic, until=1)
    lost = {0: CommitPoint(1, piece.offsets[0].leader_epoch + 1)}
    DeltaSink(str(tmp_path)).append(TablePiece(piece.table, lost, piece.topic_id))
    with pytest.raises(LogDivergedError):
        catch_up(at, penstock_topic, tmp_path)


def test_columns_are_added_but_never_cast(tmp_path):
    sink = DeltaSink(str(tmp_path))

    def append(offset, **columns):
        sink.append(TablePiece(pa.table(columns), {0: CommitPoint(offset)}, b"id"))

    append(1, n=pa.array([1], pa.int32()), open=[None], inner=[{"a": 1, "open": None}], items=[[]])
    odd = {"big": pa.array([2**63], pa.uint64()), "clock": [time(1)], "at": [datetime.now(UTC)]}
    append(2, n=[2**40], open=["x"], inner=[{"a": 2, "open": "x"}], items=[[{"a": 1}]], **odd)
    with pytest.raises(TypeError, match="column 'n' needs another type"):
        append(3, n=["many"], _schema_id=[1])
    assert (stored(tmp_path), stored(tmp_path, "open")) == ([1, 2**40], ["x", None])
    assert stored(tmp_path, "inner") == [{"a": 1, "open": None}, {"a": 2, "open": "x"}]
    assert (stored(tmp_path, "items"), stored(tmp_path, "_rescued")) == ([[{"a": 1}], None], ['{"items":[]}', None])


def piece_of(values, offset=0, schemas=None):
    """Return bytes or JSON values as a read of its own would."""
    made, data = builder(schemas), (one if isinstance(one, bytes) else json.dumps(one).encode() for one in values)
    (built,) = made.tables_of([record(*one) for one in enumerate(data, offset)])
    sourced = SourcedTable(built.table, TableSource.of(made, 0, built))
    return TablePiece(built.table, {0: CommitPoint(offset + len(values))}, b"id", _sourced=sourced)


def after_rounds(lake, *rounds, schemas=None):
    """Commit each list of JSON values as a run of its own would, and return the fields of the table's rows."""
    offset = 0
    for values in rounds:
        DeltaSink(str(lake)).append(piece_of(values, offset, schemas))
        offset += len(values)
    table = all_rows(lake)
    assert DeltaSink(str(lake)).offsets(b"id", 1)[0].offset == offset
    rows = sorted(table.to_pylist(), key=lambda row: row["_offset"])
    return [{name: one for name, one in row.items() if name == "_rescued" or name[:1] != "_"} for row in rows]


def test_a_type_is_stored_only_when_it_is_known(tmp_path):
    first = {"user": {"id": 1, "address": None, "tags": [{"a": 1, "b": None}]}}
    second = {"user": {"id": 2, "address": {"city": "Porto"}, "tags": [{"a": 2, "b": True}]}}
    assert after_rounds(tmp_path, [first], [second]) == [first, second]


def test_a_fraction_leaves_the_rows_of_another_topics_writer_alone(tmp_path):
    after_rounds(tmp_path, [{"n": 1}])
    first, second = DeltaSink(str(tmp_path)), DeltaSink(str(tmp_path))
    first.append(TablePiece(pa.table({"n": [2**53 + 1]}), {0: CommitPoint(1)}, b"other"))
    second.append(piece_of([{"n": 2.5}], 1))
    assert (stored(tmp_path), stored(tmp_path, "_rescued")) == ([1, 2**53 + 1, None], ['{"n":2.5}', None, None])


@pytest.mark.parametrize("size", [1, 9])
def test_a_cell_does_not_depend_on_its_round(tmp_path, size):
    first = {"n": 1, "text": "x", "in": {"x": 1}, "items": [1]}
    values = [
        {"n": 10.5, "text": {"p": 1}, "in": '{"x":2}', "items": [2, "3"]},
        {"n": "123", "text": {"q": 2.5}, "in": {"x": 3}, "items": [4.0]},
        {"n": 7.0, "text": {"q": 2}, "in": {"x": "1e3"}},
    ]
    rows = after_rounds(tmp_path, [first], *(values[at : at + size] for at in range(0, 3, size)))[1:]
    assert [json.loads(row.pop("_rescued")) for row in rows] == [
        {"n": 10.5, "in": '{"x":2}', "items.1": "3"},
        {"n": "123"},
        {"in.x": "1e3"},
    ]
    assert rows == [
        {"n": None, "text": '{"p":1}', "in": None, "items": [2, None]},
        {"n": None, "text": '{"q":2.5}', "in": {"x": 3}, "items": [4]},
        {"n": 7, "text": '{"q":2}', "in": {"x": None}, "items": None},
    ]


@pytest.mark.nightly
def test_odd_json_does_not_harm_its_neighbours_that_have_schemas(tmp_path):
    form = record_of(n="int", day={"type": "int", "logicalType": "date"})
    dated = {"type": "object", "properties": {"day": {"type": "string", "format": "date"}}}
    schemas, usual = {1: text_of("avro", form), 2: text_of("json", dated)}, {"n": 5, "day": date(2026, 1, 31)}
    values = [avro(1, form, usual), head_of(2) + b'{"n": 5, "day": "2026-01-31"}']
    rows = after_rounds(tmp_path, values, [*values, {"n": "5", "day": 1}], schemas=schemas)
    assert rows == [*[usual | {"_rescued": None}] * 4, {"n": None, "day": None, "_rescued": '{"n":"5","day":1}'}]


@pytest.mark.nightly
def test_a_protobuf_record_has_its_type_whatever_its_round(at, penstock_topic, tmp_path):
    text = 'syntax = "proto3"; message Deposit { int64 cents = 1; } message Withdrawal { int64 cents = 1; }'
    with Admin(at) as admin, Producer(at) as producer:
        head = head_of(admin.register_schema(f"{penstock_topic}-value", text, format="protobuf").id)
        for path in (b"\0", b"\2\2"):
            producer.send(penstock_topic, head + path + b"\x08\x05").result()
            catch_up(at, penstock_topic, tmp_path)
    assert (stored(tmp_path, "_message_type"), stored(tmp_path, "cents")) == (["Deposit", "Withdrawal"], [5, 5])


@pytest.mark.nightly
def test_an_avro_union_that_gains_a_type_stops_the_sink(tmp_path, caplog):
    card, wire, value = record_of("Card", amount="long"), record_of("Wire", iban="string"), {"pay": {"amount": 5}}
    forms = {1: record_of(pay=["null", card]), 2: record_of(pay=["null", card, wire])}
    after_rounds(tmp_path, [avro(1, forms[1], value)], schemas={1: text_of("avro", forms[1])})
    piece = piece_of([avro(2, forms[2], value)], 1, {number: text_of("avro", one) for number, one in forms.items()})
    with pytest.raises(TypeError, match=r"'pay\.Card'"):
        DeltaSink(str(tmp_path)).append(piece)
    DeltaSink(str(tmp_path), rescues_all=True).append(piece)
    assert ("'pay.Card'" in caplog.text, stored(tmp_path, "_offset")) == (True, [0, 1])


@pytest.mark.nightly
def test_a_field_that_was_stored_as_void_gets_a_type_unless_that_is_a_struct(tmp_path):
    unknown = dict.fromkeys(("n", "items", "in"))
    deltalake.write_deltalake(tmp_path, pa.table({"user": [unknown | {"id": 1}], "_offset": [-1]}))
    user = {"n": 5, "items": [{"a": 1}], "in": {"a": 1}, "id": 2}
    assert after_rounds(tmp_path, [{"user": user}]) == [
        {"user": unknown | {"id": 1}, "_rescued": None},
        {"user": user | {"in": None}, "_rescued": '{"user.in":{"a":1}}'},
    ]


def test_lists_that_have_only_nulls_do_not_stop_the_sink(tmp_path):
    unknown = {"a": [None, None], "items": [{"n": 1, "tags": [None] * 3, "note": None}, {"n": 2}]}
    known = {"a": [None, 7]}
    first, second = after_rounds(tmp_path, [unknown], [known])
    assert (first["items"], second["a"]) == ([{"n": 1}, {"n": 2}], [None, 7])
    assert json.loads(first["_rescued"])["a"] == [None, None]


def test_an_odd_value_is_rescued_and_its_neighbours_are_stored(tmp_path, caplog):
    usual = {"id": 2**53 + 1, "user": {"name": "Ada"}}
    odd = [usual | {"id": "n/a"}, usual | {"user": 7}, usual | {"ID": 1}]
    assert after_rounds(tmp_path, [usual], [usual, *odd], [usual | {"id": 0.5}]) == [
        *[usual | {"_rescued": None}] * 2,
        usual | {"id": None, "_rescued": '{"id":"n/a"}'},
        usual | {"user": None, "_rescued": '{"user":7}'},
        usual | {"_rescued": '{"ID":1}'},
        usual | {"id": None, "_rescued": '{"id":0.5}'},
    ]
    assert "3 rows have values in _rescued" in caplog.text


@pytest.mark.nightly
@settings(max_examples=60)
@given(st.lists(st.lists(objects(["a", "A", "b c", "d.e", "", "é`"]), min_size=1, max_size=2), min_size=2, max_size=4))
def test_any_json_leaves_the_table_readable(tmp_path_factory, rounds):
    lake = tmp_path_factory.mktemp("lake")
    after_rounds(lake, *rounds)
    assert stored(lake, "_offset") == list(range(sum(map(len, rounds))))


def test_offsets_move_past_an_aborted_transaction(at, penstock_topic, tmp_path):
    # Otherwise retention would delete it behind the offsets, and the sink would stop as if it had lost records.
    with Producer(at, transactional_id=penstock_topic) as producer, producer.transaction() as transaction:
        transaction.send(penstock_topic, b'{"n": -1}').result()
        transaction.abort()
    while (piece := next(read_pieces(at, penstock_topic))).offsets[0].offset < 2:  # until the partition has the marker
        pass
    assert [catch_up(at, penstock_topic, tmp_path) for _ in range(2)] == [0, 0]
    assert DeltaSink(str(tmp_path)).offsets(piece.topic_id, 1) == piece.offsets
    table = deltalake.DeltaTable(tmp_path)
    assert (table.version(), [field.name for field in table.schema().fields]) == (1, ["_topic_id"])


def test_a_field_may_be_named_like_the_column_of_the_sink(tmp_path):
    DeltaSink(str(tmp_path)).append(TablePiece(pa.table({"_topic_id": ["mine"]}), {0: CommitPoint(1)}, b"\1"))
    assert (stored(tmp_path, "_topic_id"), stored(tmp_path, "_topic_id_")) == (["01"], ["mine"])

"""Tables from a real broker."""

import json
import os
import pickle
import re
import signal
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest

from penstock.client import (
    CommitPoint,
    InvalidRequestError,
    LogDivergedError,
    OffsetOutOfRangeError,
    RequestTimeoutError,
    Schema,
    UnknownTopicError,
    concat_pieces,
    read_pieces,
    read_table,
)
from penstock.client.blocking import Admin, Producer
from penstock.client.tables import reading, scan
from penstock.testing import LocalBroker
from tests.client.tables.samples import send
from tests.mutation import mutant_of

pytestmark = pytest.mark.long


@pytest.fixture
def at(penstock_broker):
    return penstock_broker.bootstrap


def numbers(table):
    return sorted(table["n"].to_pylist()) if len(table) else []


def test_an_empty_topic_has_the_columns_of_its_schema(at, penstock_topic):
    with Admin(at) as admin:
        admin.register_schema(f"{penstock_topic}-value", {"properties": {"n": {"type": "integer"}}})
    (piece,) = read_pieces(at, penstock_topic)
    assert (len(piece.table), piece.table.column_names[0], piece.offsets) == (0, "n", {0: CommitPoint(0)})
    assert len(read_table(at, penstock_topic, latest=True)) == 0


@pytest.mark.parametrize("kind", ["avro", "json"])
async def test_what_a_producer_wrote_is_read_inside_an_event_loop(at, penstock_topic, kind):
    @dataclass
    class Order:
        n: int
        placed: datetime

    order = Order(1, datetime(2026, 1, 31, tzinfo=UTC))
    with Producer(at, key_schema=str, value_schema=Schema(Order, format=kind)) as producer:
        producer.send(penstock_topic, order, key="k")
    assert read_table(at, penstock_topic).select(["n", "placed", "_key"]).to_pylist() == [vars(order) | {"_key": "k"}]


def test_an_empty_range_without_a_schema_has_the_columns_of_the_last_records(at, penstock_topic):
    assert read_table(at, penstock_topic, columns={"n": "float64"}).column_names[0] == "n"
    send(at, penstock_topic, [1])
    table = read_table(at, penstock_topic, since="latest")
    assert (len(table), table.schema) == (0, read_table(at, penstock_topic).schema)


def test_pieces_that_are_cut_for_their_memory_have_their_own_offsets(at, penstock_topic):
    with Producer(at, linger_ms=10_000) as producer:
        for n in range(100):
            producer.send(penstock_topic, json.dumps({"n": n, f"name{n}": n}).encode(), key=b"%d" % n)
    pieces = list(read_pieces(at, penstock_topic, max_bytes=20_000))
    assert max(piece.table.nbytes for piece in pieces) <= 30_000
    assert [piece.offsets[0].offset for piece in pieces] == [numbers(piece.table)[-1] + 1 for piece in pieces]
    assert numbers(concat_pieces(pickle.loads(pickle.dumps(pieces)))) == list(range(100))
    *first, last = read_pieces(at, penstock_topic, max_bytes=20_000, latest=True)
    assert ({piece.offsets[0].offset for piece in first}, last.offsets[0].offset) == ({0}, 100)


def test_only_committed_records_are_read(at, penstock_broker):
    topic = penstock_broker.new_topic()
    with Producer(at, transactional_id=topic) as producer:
        for number in (1, -1, 2):
            with producer.transaction() as transaction:
                transaction.send(topic, b'{"n": %d}' % number).result()
                if number < 0:
                    transaction.abort()
    assert numbers(read_table(at, topic)) == [1, 2]


def test_reading_goes_on_after_each_piece_and_ends_where_the_topic_did(at, penstock_broker):
    topic = penstock_broker.new_topic(2)
    send(at, topic, range(10), partition=0)
    send(at, topic, range(10, 15), partition=1)
    pieces = []
    for piece in read_pieces(at, topic, max_rows=4):
        pieces.append(piece)
        send(at, topic, [99], partition=1)
    assert numbers(concat_pieces(pieces)) == list(range(15))
    for count, piece in enumerate(pieces, 1):
        rest = read_table(at, topic, since=json.loads(json.dumps(piece.offsets)), until=pieces[-1].offsets)
        assert numbers(concat_pieces([*pieces[:count], rest])) == list(range(15))
    (piece,) = read_pieces(at, topic, since=2, until=4, partitions=[0])
    assert (numbers(piece.table), piece.offsets[0].offset) == ([2, 3], 4)


def test_a_range_of_time_is_exact(at, penstock_topic):
    for second in (5, 20, 1, 30, 10, 19):
        send(at, penstock_topic, [second], timestamp_ms=second * 1000)
    table = read_table(at, penstock_topic, since=datetime.fromtimestamp(10, UTC), until="1970-01-01T00:00:20Z")
    assert numbers(table) == [10, 19]


@pytest.mark.parametrize("seconds", [(1, 2, 10, 20, 30), (5, 20, 1, 30, 10, 19, 2)])
def test_reading_goes_on_after_a_time(at, penstock_topic, seconds):
    for second in seconds:
        send(at, penstock_topic, [second], timestamp_ms=second * 1000)
    pieces = list(read_pieces(at, penstock_topic, until="1970-01-01T00:00:10Z", max_rows=1))
    for count, piece in enumerate(pieces, 1):
        (second,) = read_pieces(
            at, penstock_topic, since=json.loads(json.dumps(piece.offsets)), until="1970-01-01T00:00:20Z"
        )
        rest = read_table(at, penstock_topic, since=second.offsets)
        assert numbers(concat_pieces([*pieces[:count], second, rest])) == sorted(seconds)
    assert numbers(read_table(at, penstock_topic, until=pieces[-1].offsets)) == numbers(concat_pieces(pieces))
    with Admin(at) as admin:
        admin.delete_topic(penstock_topic)
        admin.create_topic(penstock_topic)
    send(at, penstock_topic, range(9))
    with pytest.raises(OffsetOutOfRangeError, match="of another topic"):
        read_table(at, penstock_topic, since=pieces[-1].offsets)


@pytest.mark.nightly
@pytest.mark.parametrize("was_latest", [True, False])
def test_a_late_record_does_not_replace_a_later_value_of_its_key(at, penstock_topic, was_latest):
    for number, second in ((1, 20), (2, 5)):
        send(at, penstock_topic, [number], key=b"k", timestamp_ms=second * 1000)
    (first,) = read_pieces(at, penstock_topic, latest=was_latest, until="1970-01-01T00:00:10Z")
    (second,) = read_pieces(at, penstock_topic, latest=True, since=first.offsets)
    assert (numbers(first.table), numbers(second.table), second.offsets[0].offset) == ([2], [2], 2)


def test_a_range_of_time_that_begins_in_deleted_records_says_so(at, penstock_topic, caplog):
    for second in (1, 2, 3):
        send(at, penstock_topic, [second], timestamp_ms=second * 1000)
    assert numbers(read_table(at, penstock_topic, since="1970-01-01")) == [1, 2, 3]
    with Admin(at) as admin:
        admin.trim_topic(penstock_topic, 1)
    assert numbers(read_table(at, penstock_topic, since="1970-01-01T00:00:03Z")) == [3]
    assert "missing" not in caplog.text
    assert numbers(read_table(at, penstock_topic, since="1970-01-01")) == [2, 3]
    assert f"may begin in deleted records of {penstock_topic}-0" in caplog.text


def test_deleted_records_of_a_partition_that_saved_offsets_lack_are_an_error(at, penstock_broker):
    topic = penstock_broker.new_topic(2)
    (piece,) = read_pieces(at, topic, partitions=[0])
    send(at, topic, range(3), partition=1)
    with Admin(at) as admin:
        admin.trim_topic(topic, {1: 1})
    with pytest.raises(OffsetOutOfRangeError, match=f"lack {topic}-1"):
        read_table(at, topic, since=piece.offsets)
    assert numbers(read_table(at, topic, since=piece.offsets, on_deleted="skip")) == [1, 2]


def test_compaction_leaves_the_latest_values_as_they_are(at, penstock_broker):
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "max.compaction.lag.ms": 1}
    topic = penstock_broker.new_topic(config=config)
    with Producer(at) as producer:
        for key, value in [(b"a", b'{"n": 1}'), (b"b", b'{"n": 2}'), (b"a", b'{"n": 3}'), (b"b", None)]:
            producer.send(topic, value, key=key).result()
    while True:
        is_compacted = len(read_table(at, topic)) < 4
        assert numbers(read_table(at, topic, latest=True)) == [3]
        if is_compacted:
            break


def test_records_that_are_deleted_before_they_are_read(at, penstock_topic, monkeypatch, caplog):
    begin = scan.TopicScan.chunks

    def trim_and_begin(self):
        with Admin(at) as admin:
            admin.trim_topic(penstock_topic, self.starts[0].offset + 2)
        return begin(self)

    monkeypatch.setattr(scan.TopicScan, "chunks", trim_and_begin)
    for number in range(8):
        send(at, penstock_topic, [number])
    with pytest.raises(OffsetOutOfRangeError):
        read_table(at, penstock_topic)
    assert numbers(read_table(at, penstock_topic, on_deleted="skip")) == [4, 5, 6, 7]
    assert "2 offsets are skipped" in caplog.text
    (piece,) = read_pieces(at, penstock_topic, until=5, on_deleted="skip")
    assert (len(piece.table), piece.offsets[0].offset) == (0, 5)


def test_offsets_of_another_log_are_refused(at, penstock_broker):
    topic = penstock_broker.new_topic()
    send(at, topic, range(3))
    with pytest.raises(OffsetOutOfRangeError, match="ends at offset 3, before 4"):
        read_table(at, topic, since={0: 4})
    (piece,) = read_pieces(at, topic, until=1)
    with pytest.raises(LogDivergedError):
        read_table(at, topic, since={0: CommitPoint(1, piece.offsets[0].leader_epoch + 1)})


@pytest.mark.parametrize(
    ("right", "wrong", "test"),
    [
        ('isolation="read_committed"', 'isolation="read_uncommitted"', test_only_committed_records_are_read),
        ("start.offset, start.leader_epoch", "start.offset", test_offsets_of_another_log_are_refused),
        (
            "min(batch.last_offset + 1, end)",
            "batch.last_offset + 1",
            test_reading_goes_on_after_each_piece_and_ends_where_the_topic_did,
        ),
    ],
)
def test_a_deliberate_bug_is_caught(at, penstock_broker, monkeypatch, right, wrong, test):
    monkeypatch.setattr(reading, "TopicScan", mutant_of(scan.TopicScan, right, wrong))
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        test(at, penstock_broker)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"since": "-1h", "until": "-2h"}, "is before since"),
        ({"since": datetime(2026, 1, 1)}, "without a time zone"),  # noqa: DTZ001 - that is the mistake
        ({"until": "soon"}, "no position"),
        ({"since": 1.5}, "not an offset"),
        ({"partitions": [1]}, "has partitions 0 to 0, not 1"),
        ({"value_format": "avro"}, "not one of auto, schema"),
        ({"columns": {"n": "money"}}, "cannot have the type 'money'"),
        ({"columns": {"_offset": "text"}}, "cannot be declared"),
        ({"max_rows": 0}, "not between"),
    ],
)
def test_wrong_options_are_named(at, penstock_topic, options, text):
    with pytest.raises(InvalidRequestError, match=text):
        read_table(at, penstock_topic, **options)


def test_a_missing_topic_is_an_error(at):
    with pytest.raises(UnknownTopicError):
        read_table(at, "missing")


def test_a_broker_with_tls_that_then_hangs(monkeypatch):
    with LocalBroker(secure=True) as broker:
        topic, credentials = broker.new_topic(), broker.credentials
        with Producer(broker.bootstrap, credentials=credentials, value_schema=int) as producer:
            producer.send(topic, 1)
        assert read_table(broker.bootstrap, topic, credentials=credentials)["_value"].to_pylist() == [1]
        begin = scan.TopicScan.chunks

        def hang_and_begin(self):
            os.kill(broker._process.pid, signal.SIGSTOP)
            monkeypatch.setattr(scan, "real_monotonic_s", iter(range(0, 1000, 20)).__next__)
            return begin(self)

        monkeypatch.setattr(scan.TopicScan, "chunks", hang_and_begin)
        try:
            with pytest.raises(RequestTimeoutError, match="sent nothing for 30000 ms"):
                read_table(broker.bootstrap, topic, credentials=credentials)
        finally:
            os.kill(broker._process.pid, signal.SIGCONT)


def test_the_examples_of_the_manual_run(at):
    pytest.importorskip("duckdb")
    pytest.importorskip("polars")
    with Admin(at) as admin:
        admin.create_topic("orders", 2)
        admin.create_topic("customers")
    with Producer(at) as producer:
        for name in ("Former", "Ada"):
            producer.send("customers", json.dumps({"name": name}).encode(), key=b"c1")
        for price in (1.25, 2):
            producer.send("orders", json.dumps({"customer": "c1", "price": price}).encode())
    page = (Path(__file__).parents[3] / "docs" / "tables.md").read_text()
    program = "".join(re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL))
    command = [sys.executable, "-c", program.replace("127.0.0.1:9092", at)]
    said = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert re.search(r"Ada\W+3\.25", said)
    assert "Former" not in said
    assert "2 rows, 0 not decoded" in said

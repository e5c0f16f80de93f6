"""Tables and `penstock consume` beside transactions that are aborted, end soon, or stay open."""

import json
import threading
from contextlib import ExitStack, contextmanager

import pyarrow.parquet as pq
import pytest

from penstock.client import RequestTimeoutError, concat_pieces, read_pieces, read_table
from penstock.client.blocking import Admin, Producer
from penstock.client.consumer import open_transactions
from penstock.client.tables import scan
from tests.client.tables.samples import send
from tests.commands import Commands
from tests.waiting import wait_until

pytestmark = pytest.mark.long


class Topic:
    """A topic of one partition, whose values are `{"n": number}`, with the number as the second of their time."""

    def __init__(self, bootstrap, name, capture):
        self.at, self.name, self._shell = bootstrap, name, Commands(capture, bootstrap)

    def send(self, *numbers):
        for number in numbers:
            send(self.at, self.name, [number], timestamp_ms=number * 1000)

    @contextmanager
    def transaction(self, first, *, name="a", aborts=False):
        """Yield a function that sends more in the transaction. The block ends when the log has the marker."""

        def add(number):
            transaction.send(self.name, json.dumps({"n": number}).encode(), timestamp_ms=number * 1000).result()

        with Producer(self.at, transactional_id=f"{self.name}-{name}") as producer, Admin(self.at) as admin:
            with producer.transaction() as transaction:
                add(first)
                yield add
                end = admin.list_offsets(self.name, isolation="read_uncommitted")[0].offset
                if aborts:
                    transaction.abort()
            wait_until(lambda: admin.list_offsets(self.name, isolation="read_uncommitted")[0].offset > end)

    def consume(self, line):
        done = self._shell.run("consume", self.name, *line.split(), code=None)
        assert ("an open transaction holds back" in done.err) == (done.code == 10), done.err
        return done.code, [json.loads(one)["n"] for one in done.out.splitlines() if one.startswith("{")]

    def table(self, **options):
        return numbers(read_table(self.at, self.name, **options))

    def pieces(self, **options):
        return list(read_pieces(self.at, self.name, **options))


def numbers(table):
    return table["n"].to_pylist() if len(table) else []


def saved(piece):
    return json.loads(json.dumps(piece.offsets))


def set_waits(monkeypatch, first_ms, blocked_ms):
    monkeypatch.setattr(open_transactions, "FIRST_WAIT_MS", first_ms)
    monkeypatch.setattr(scan, "FIRST_WAIT_MS", first_ms)
    monkeypatch.setattr(open_transactions, "BLOCKED_WAIT_MS", blocked_ms)


@pytest.fixture
def topic(penstock_broker, penstock_topic, capfd, monkeypatch, tmp_path):
    set_waits(monkeypatch, 1, 1)
    monkeypatch.chdir(tmp_path)
    return Topic(penstock_broker.bootstrap, penstock_topic, capfd)


def test_aborted_records_are_printed_only_on_request(topic):
    with topic.transaction(1, aborts=True):
        topic.send(2)
    with topic.transaction(3):
        pass
    assert topic.consume("--exit-at-end") == (0, [2, 3])
    assert topic.consume("--from-beginning --max-records 1") == (0, [2])
    assert topic.consume(f"--group {topic.name} --exit-at-end") == (0, [2, 3])
    assert topic.consume("--exit-at-end --isolation read_uncommitted") == (0, [1, 2, 3])


def test_a_transaction_that_holds_nothing_back_leaves_every_read_whole(topic):
    topic.send(1)
    with topic.transaction(2), topic.transaction(3, name="b"):
        for options in ("", "--partition 0 --offset 0", f"--group {topic.name}"):
            assert topic.consume(f"--exit-at-end {options}") == (0, [1])
        assert topic.table() == topic.table(since=0) == [1]
    assert topic.consume(f"--exit-at-end --group {topic.name}") == (0, [2, 3])


def test_records_behind_a_transaction_are_read(topic):
    topic.send(1)
    with topic.transaction(50) as add:
        topic.send(2, 3)
        add(51)
        topic.send(4)
        for line, expected in [
            ("--exit-at-end", [1, 2, 3, 4]),
            ("--exit-at-end --decode", [1, 2, 3, 4]),
            ("--exit-at-end --max-records 2", [1, 2]),
            ("--exit-at-end --offset -3", [3, 4]),
            ("--exit-at-end --offset @3000", [3, 4]),
            ("--exit-at-end --offset latest", []),
            ("--until @4000", [1, 2, 3]),
            ("--partition 0 --offset 3 --until 4", [3]),
        ]:
            assert topic.consume(line) == (0, expected), line
        assert topic.consume("--output t.parquet") == (0, [])
        assert numbers(pq.read_table("t.parquet")) == topic.table() == [1, 2, 3, 4]
        assert topic.table(since="-3") == topic.table(since="@3000") == [3, 4]
        assert (topic.table(until="@4000"), topic.table(since=3, until=4)) == ([1, 2, 3], [3])


def test_what_continues_by_offsets_stops_at_a_transaction_and_skips_nothing(topic, caplog):
    group = f"--exit-at-end --group {topic.name}"
    topic.send(1)
    with topic.transaction(2):
        topic.send(3)
        assert topic.consume("--exit-at-end --partition 0 --offset 0") == (10, [1])
        assert topic.consume(group) == (10, [1])
        with pytest.raises(RequestTimeoutError, match=f"holds back records of the range in {topic.name}-0"):
            topic.table(since={0: 0})
        (piece,) = topic.pieces(since={0: 0})
        assert (numbers(piece.table), piece.offsets[0].offset) == ([1], 1)
        assert "to the next read" in caplog.text
    assert topic.consume(group) == (0, [2, 3])
    assert topic.table(since=saved(piece)) == [2, 3]


def test_a_range_that_cannot_be_read_whole_fails(topic, tmp_path):
    topic.send(1)
    with topic.transaction(2):
        for line in ("--until @5000", "--partition 0 --until 2"):  # its record may be committed yet
            assert topic.consume(line) == (10, [1])
        with topic.transaction(3, name="b"):  # a reader cannot tell whether this one is committed
            pass
        assert topic.consume("--exit-at-end") == (10, [1])
        assert topic.consume("--exit-at-end --max-records 1") == (0, [1])
        assert topic.consume("--output t.parquet") == (10, [])
        assert not list(tmp_path.iterdir())
        for read in (topic.table, topic.pieces):
            with pytest.raises(RequestTimeoutError, match="open transaction"):
                read()


def test_no_record_of_an_aborted_transaction_is_read_past_an_open_one(topic):
    with topic.transaction(50):
        with topic.transaction(60, name="b", aborts=True):
            topic.send(1)
        assert topic.consume("--until @9000") == (0, [1])


@pytest.mark.parametrize("until", ["latest", "@9000"])
def test_offsets_past_a_transaction_give_each_record_once(topic, until):
    topic.send(1, 70, 2)
    with topic.transaction(50) as add:
        topic.send(3, 71, 4)
        add(51)
        topic.send(5)
        pieces = topic.pieces(max_rows=1, until=until)
        assert {1, 2, 3, 4, 5} <= set(numbers(concat_pieces(pieces)))
        again = topic.pieces(since=saved(pieces[-1]))
    everything = [1, 2, 3, 4, 5, 50, 51, 70, 71]
    for read in (*(pieces[:count] for count in range(1, len(pieces) + 1)), pieces + again):
        rest = topic.pieces(since=saved(read[-1]))
        assert sorted(numbers(concat_pieces(read + rest))) == everything
    assert sorted(topic.table(until=saved(pieces[-1]))) == sorted(numbers(concat_pieces(pieces)))
    assert "penstock.read" not in rest[-1].offsets[0].metadata


def test_reading_past_a_transaction_can_be_given_up(topic, caplog):
    with topic.transaction(50):
        topic.send(1, 2, 3)
        pieces = read_pieces(topic.at, topic.name, max_rows=1)
        assert numbers(next(pieces).table) == [1]
        pieces.close()
    assert not caplog.text


def test_too_many_runs_are_not_read_past(topic, monkeypatch):
    monkeypatch.setattr(scan, "MAX_RUNS", 1)
    with topic.transaction(50) as add:
        topic.send(1, 2)
        assert topic.table() == [1, 2]
        add(51)
        topic.send(3)
        with pytest.raises(RequestTimeoutError):
            topic.table()


@pytest.mark.parametrize("first_wait_ms", [1, 60_000])
@pytest.mark.parametrize("line", ["--until @9000", "--exit-at-end --group {}", "table"])
def test_a_transaction_that_ends_is_waited_for_and_not_split(topic, monkeypatch, line, first_wait_ms):
    """The producer begins its next transaction at once, as a busy one does."""
    set_waits(monkeypatch, first_wait_ms, 60_000)
    is_open, is_waiting, is_read = (threading.Event() for _ in range(3))
    wait = open_transactions._TailReader.wait

    async def waiting(reader, wanted, deadline_ms):
        if deadline_ms > reader.clock.monotonic_ms() + 1_000:
            is_waiting.set()
        return await wait(reader, wanted, deadline_ms)

    def write():
        with topic.transaction(1) as add:
            topic.send(2)
            is_open.set()
            is_waiting.wait(60)
            add(3)
        with topic.transaction(4):
            is_read.wait(60)

    monkeypatch.setattr(open_transactions._TailReader, "wait", waiting)
    writer = threading.Thread(target=write)
    writer.start()
    try:
        assert is_open.wait(60)
        read = (0, topic.table(since=0)) if line == "table" else topic.consume(line.format(topic.name))
    finally:
        is_waiting.set()
        is_read.set()
        writer.join()
    assert read == (0, [1, 2, 3])


def test_the_last_records_are_counted_from_the_last_committed_one(topic):
    def last(count):
        code, printed = topic.consume(f"--exit-at-end --offset -{count}")
        assert (code, topic.table(since=f"-{count}")) == (0, printed)
        return printed

    with topic.transaction(1) as add:
        add(2)
    assert last(1) == [2]
    with topic.transaction(50) as add:
        assert last(1) == [2]
        topic.send(3, 4)
        add(51)
        assert (last(1), last(2), last(5)) == ([4], [3, 4], [2, 3, 4])
        with topic.transaction(5, name="b"):
            pass
        assert topic.consume("--exit-at-end --offset -1")[0] == 10
        topic.send(6)
        assert last(1) == [6]


def test_a_trim_does_not_make_a_committed_transaction_look_open(topic):
    with topic.transaction(50), Admin(topic.at) as admin:
        with topic.transaction(1, name="b"):
            pass
        admin.trim_topic(topic.name, 1)
        assert topic.consume("--exit-at-end") == (10, [])


def test_a_transaction_that_commits_during_a_wait_is_not_read_in_part(topic, penstock_broker, monkeypatch):
    name, wait, waits = penstock_broker.new_topic(), open_transactions._TailReader.wait, []
    other = Topic(topic.at, name, None)

    def read(*, commit_in_wait):
        async def waiting(reader, wanted, deadline_ms):
            if deadline_ms and (waits.append(wanted) or len(waits)) == commit_in_wait:
                transfer.close()
                wait_until(lambda: admin.list_offsets(name, isolation="read_committed")[0].offset > credit.offset)
                wait_until(lambda: admin.list_offsets(topic.name, isolation="read_uncommitted")[0].offset > debit + 1)
            return await wait(reader, wanted, deadline_ms)

        waits.clear()
        debit = transaction.send(topic.name, b'{"n": 1}').result().offset
        with monkeypatch.context() as patch:
            patch.setattr(open_transactions._TailReader, "wait", waiting)
            return topic.consume(f"{name} --exit-at-end")

    with Producer(topic.at, transactional_id=name) as bank, Admin(topic.at) as admin, ExitStack() as transfer:
        transaction = transfer.enter_context(bank.transaction())
        credit = transaction.send(name, b'{"n": 2}', partition=0).result()
        with other.transaction(3):  # this blocks the credit's partition, but not the debit's
            pass
        code, printed = read(commit_in_wait=2)
        assert (code, sorted(printed)) == (0, [1, 2, 3])

        with topic.transaction(50):  # the debit lies behind this one, and its marker beyond the range
            transaction = transfer.enter_context(bank.transaction())
            credit = transaction.send(name, b'{"n": 2}', partition=0).result()
            assert read(commit_in_wait=1)[0] == 10

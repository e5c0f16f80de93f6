"""The deduplicator: what it remembers over crashes, its bounds, its transactions, several threads and processes."""

import asyncio
import pickle
import sqlite3
import struct
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from penstock.client import (
    DeduplicationError,
    Deduplicator,
    InvalidRequestError,
    PenstockError,
    Producer,
    Record,
    blocking,
    by_header,
)
from penstock.client.clock import SystemClock
from penstock.client.consumer import output_results, read_topics
from penstock.client.consumer.group_records import record_class_of
from penstock.client.consumer.marks import PURGE_EVERY
from penstock.client.consumer.queue.jobs import Job, Lease
from penstock.protocol.lineage import NO_LINEAGE, id_with_lineage


def record(offset: int, partition: int = 0, topic: str = "orders", **changes: object) -> Record:
    made = Record(topic, partition, offset, 1000 + offset, b"k", b"%d" % offset, (), 0)
    return made._replace(**changes)  # type: ignore[arg-type]  # fields of a record


class Clock(SystemClock):
    now_ms = 1_000_000

    def wall_ms(self) -> int:
        return self.now_ms


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "done.db"


def test_what_was_handled_is_not_handled_again_also_by_the_next_process(path: Path) -> None:
    handled: list[int] = []

    def append(r: Record) -> None:
        handled.append(r.offset)

    for _ in range(2):
        with Deduplicator(path) as made:
            handle = made.wrap(append)
            for offset in (1, 2, 1):
                handle(record(offset))
            assert made.seen(record(2))
            assert not made.seen(record(3))
    assert handled == [1, 2]
    assert made.duplicates == 3


def test_a_file_is_shared_with_a_version_that_knows_no_lineage(path: Path) -> None:
    original, copy = b"a" * 16, b"b" * 16

    def mark(topic_id: bytes, offset: int) -> bytes:
        return b"i" + struct.pack(">IqqH", 0, offset, 1000 + offset, 16) + topic_id

    insert = "INSERT INTO penstock_done (id, done_ms) VALUES (?, 1000000) ON CONFLICT DO NOTHING"
    columns = "number INTEGER PRIMARY KEY AUTOINCREMENT, id BLOB NOT NULL UNIQUE, done_ms INTEGER NOT NULL"
    continued = id_with_lineage(copy, NO_LINEAGE.continued(original, [3]))
    with closing(sqlite3.connect(path, isolation_level=None)) as older:
        older.execute(f"CREATE TABLE penstock_done ({columns})")
        older.executemany(insert, [(mark(original, 2),), (mark(original, 3),)])
        with Deduplicator(path, topic_id=lambda _: continued, clock=Clock()) as made:
            older.execute(insert, (mark(copy, 0),))
            assert [made.seen(record(offset)) for offset in range(4)] == [True, False, True, False]
            made.done(record(1))
        assert (mark(copy, 1),) in older.execute("SELECT id FROM penstock_done").fetchall()


def test_a_record_is_new_while_its_consumer_does_not_know_of_the_promotion(path: Path) -> None:
    original, copy = b"a" * 16, b"b" * 16
    ids = {"orders": original, "copy": id_with_lineage(copy, NO_LINEAGE.continued(original, None))}
    with Deduplicator(path, topic_id=ids.__getitem__) as made:
        made.done(record(0))
        made.done(record(1))
        assert not made.seen(record(1, topic="copy"))
        made.done(record(2, topic="copy"))
        assert not made.seen(record(2))
        ids["copy"] = id_with_lineage(copy, NO_LINEAGE.continued(original, [1]))
        assert [made.seen(record(offset, topic="copy")) for offset in range(3)] == [True, False, True]


@pytest.mark.parametrize("way", ["seen", "wrap", "wrap async", "transaction"])
def test_a_mark_from_a_related_topic_is_reported_once_for_each_topic(
    path: Path, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    lineage = NO_LINEAGE.continued(b"a" * 16, [3])
    ids = {"orders": b"a" * 16} | {name: id_with_lineage(name.encode() * 4, lineage) for name in ("copy", "twin")}

    def meet(one: Record) -> None:
        if way == "transaction":
            with made.transaction(one):
                return
        if way == "wrap async":
            asyncio.run(made.wrap(AsyncMock())(one))
        else:
            (made.seen if way == "seen" else made.wrap(repr))(one)

    with Deduplicator(path, topic_id=ids.__getitem__) as made:
        for one in (record(0), record(1), record(2, topic="copy")):
            made.done(one)
            meet(one)
        assert not caplog.messages
        for one in (record(0, topic="copy"), record(1, topic="copy"), record(2, topic="twin")):
            meet(one)
    assert [text.partition(" is ")[0] for text in caplog.messages] == ["copy-0 offset 0", "twin-0 offset 2"]
    assert "new `scope`" in caplog.text


@pytest.mark.parametrize("has_topic_id", [False, True])
@pytest.mark.parametrize("key", [None, by_header("id")])
async def test_after_each_restore_a_handler_that_has_sent_runs_again_and_one_that_has_not_does_not(
    cluster, path, monkeypatch, has_topic_id, key
):
    async def handle(one):
        handled.append(one.offset)
        if one.offset == 0:
            await producer.send("invoices", b"")

    cluster.create("invoices")
    first, lineage = b"1" * 16, NO_LINEAGE.continued(b"1" * 16, [2])
    ids, handled = {"orders": first}, []
    monkeypatch.setitem(read_topics.readers, "", consumer := Mock(topic_id=ids.get))
    with Deduplicator(path, key=key, topic_id=consumer.topic_id if has_topic_id and not key else None) as once:
        async with Producer(cluster.bootstrap()) as producer:
            for ids["orders"] in first, id_with_lineage(b"2" * 16, lineage), id_with_lineage(b"3" * 16, lineage):
                for offset in 0, 1, 0, 1:
                    await once.wrap(handle)(record(offset, headers=(("id", b"%d" % offset),)))
    assert handled == [0, 1, 0, 0]


@pytest.mark.parametrize("way", ["a pool", "all lookups first", "two sends"])
def test_no_record_is_marked_whose_output_has_failed(served, path, way):
    served.cluster.create("invoices")
    producer = blocking.Producer(served.cluster.bootstrap())
    with Deduplicator(path) as once, suppress(PenstockError), producer, ThreadPoolExecutor(1) as pool:
        fail = partial(producer.send_nowait, "invoices", b"", partition=7)
        if way == "a pool":
            once.wrap(lambda _: pool.submit(fail).result())(record(0))
        else:
            once.seen(record(0))
            fail()
            once.seen(record(1))
            if way == "two sends":
                producer.send_nowait("invoices", b"")
            once.done(record(0))
    with Deduplicator(path) as once:
        assert not once.seen(record(0))


def test_a_failure_in_a_batch_is_raised_for_each_record_that_may_own_it_however_many(served, path, monkeypatch):
    monkeypatch.setattr(output_results, "MAX_RECENT", 3)
    served.cluster.create("invoices")
    with Deduplicator(path) as once, suppress(PenstockError), blocking.Producer(served.cluster.bootstrap()) as producer:
        for offset in range(8):
            once.seen(record(offset))
            producer.send_nowait("invoices", b"", partition=7 if offset == 1 else 0)
        for offset in 0, 1:
            with pytest.raises(PenstockError):
                once.done(record(offset))
        once.done(record(2))
    with Deduplicator(path) as once:
        assert [once.seen(record(offset)) for offset in range(3)] == [False, False, True]


def test_a_mark_survives_a_crash(path: Path) -> None:
    program = (
        "import os, sys\n"
        "from penstock.client import Deduplicator, Record\n"
        "made = Deduplicator(sys.argv[1])\n"
        "made.done(Record('orders', 0, 1, 1001, b'k', b'1', (), 0))\n"
        "with made.transaction(Record('orders', 0, 2, 1002, b'k', b'2', (), 0)) as database:\n"
        "    database.execute('CREATE TABLE effects (value TEXT)')\n"
        "    os._exit(7)\n"
    )
    ended = subprocess.run([sys.executable, "-c", program, str(path)], timeout=280, check=False)
    assert ended.returncode == 7
    with Deduplicator(path) as made:
        assert made.seen(record(1))
        assert not made.seen(record(2))
        with made.transaction(record(2)) as database:
            assert database is not None
            database.execute("CREATE TABLE effects (value TEXT)")  # the one of the crash is not there


def test_a_handler_that_fails_leaves_no_mark(path: Path) -> None:
    with Deduplicator(path) as made:

        def fail(_: Record) -> None:
            raise ValueError("no")

        with pytest.raises(ValueError, match="no"):
            made.wrap(fail)(record(1))
        assert not made.seen(record(1))
        assert made.wrap(lambda r: r.offset)(record(1)) == 1


@pytest.mark.parametrize(
    "other",
    [
        record(1, partition=1),
        record(2, timestamp_ms=1001),
        record(1, topic="order"),
        record(1, timestamp_ms=5),
    ],
)
def test_records_are_told_apart_by_their_place(path: Path, other: Record) -> None:
    with Deduplicator(path) as made:
        made.done(record(1))
        assert not made.seen(other)
        assert made.seen(record(1, value=b"whatever", leader_epoch=9))


def test_a_topic_made_again_is_another_one(path: Path) -> None:
    ids = {"orders": b"a" * 16}
    with Deduplicator(path, topic_id=ids.__getitem__) as made:
        made.done(record(1))
        assert made.seen(record(1))
        ids["orders"] = b"b" * 16
        assert not made.seen(record(1))


def test_message_ids_tell_messages_wherever_they_are(path: Path) -> None:
    headers = (("id", b"old"), ("id", b"17"))
    with Deduplicator(path, key=by_header("id")) as made:
        made.done(record(1, headers=headers))
        assert made.seen(record(8, partition=3, topic="other", headers=headers))
        assert not made.seen(record(1, headers=(("id", b"18"),)))
        with pytest.raises(DeduplicationError, match="orders-0 offset 5 has no header 'id'"):
            made.seen(record(5))
    with Deduplicator(path, key=lambda r: "x" * r.offset) as made:
        made.done(record(1024))
        for offset in (0, 1025):
            with pytest.raises(DeduplicationError, match="not 1 to 1024 bytes"):
                made.done(record(offset))


def test_scopes_do_not_see_each_other(path: Path) -> None:
    with Deduplicator(path, scope="mail") as mail, Deduplicator(path, scope="bill") as bill:
        mail.done(record(1))
        assert mail.seen(record(1))
        assert not bill.seen(record(1))


def in_group(group: str, one: Record) -> Record:
    return record_class_of(group)(*one)


def in_queue(queue: str, one: Record) -> Job:
    job = Job(*one)
    job.lease = Lease(queue, b"receipt", one[:3], "owner", 1_000, 1_000)
    return job


def by_each_reader(one: Record) -> list[Record]:
    return [in_group("mail", one), in_group("bill", one), in_queue("mail", one), in_queue("bill", one), one]


def runs(made: Deduplicator, way: str, one: Record) -> bool:
    """Meet a record, and return whether its work was done."""
    if way == "transaction":
        with made.transaction(one) as database:
            return database is not None
    if way == "by hand":
        is_new = not made.seen(one)
        made.done(one)
        return is_new
    return bool(asyncio.run(made.wrap(AsyncMock())(one)) if way == "wrap async" else made.wrap(repr)(one))


@pytest.mark.parametrize("key", [None, lambda _: "message"])
@pytest.mark.parametrize("way", ["by hand", "wrap", "wrap async", "transaction"])
def test_a_mark_counts_only_for_its_group_or_queue_unless_it_has_a_scope(path: Path, way: str, key) -> None:
    records = by_each_reader(record(1))
    with Deduplicator(path, key=key) as made:
        assert [runs(made, way, one) for one in records * 2] == [True] * 5 + [False] * 5
    with Deduplicator(path, key=key, scope="mail") as made:
        assert [runs(made, way, one) for one in records] == [True] + [False] * 4


def test_the_record_of_a_group_is_like_any_other_and_its_copies_keep_the_group(path: Path) -> None:
    plain, one = record(1), in_group("mail", record(1))
    assert (one, hash(one), repr(one), sys.getsizeof(one)) == (plain, hash(plain), repr(plain), sys.getsizeof(plain))
    with Deduplicator(path) as made:
        made.done(one)
        assert made.seen(pickle.loads(pickle.dumps(one)))
        assert made.seen(one._replace(value=b"parsed"))


def test_each_group_finds_its_own_marks_in_the_copies_of_a_topic(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    lineage = NO_LINEAGE.continued(b"a" * 16, [3])
    ids = {"orders": b"a" * 16} | {name: id_with_lineage(name.encode() * 4, lineage) for name in ("copy", "twin")}
    with Deduplicator(path, topic_id=ids.__getitem__) as made:
        for one in by_each_reader(record(0))[:2] + by_each_reader(record(1, topic="copy"))[:2]:
            made.done(one)
            assert made.seen(one)
        assert not caplog.messages
        for copied in (record(0, topic="copy"), record(1, topic="twin")):
            assert [made.seen(one) for one in by_each_reader(copied)] == [True, True, False, False, False]


class Version21:
    """The statements with which Penstock 0.21 uses the file."""

    def __init__(self, path: Path) -> None:
        self.connection = sqlite3.connect(path, isolation_level=None)
        self.connection.executescript("""
            PRAGMA journal_mode=WAL;
            CREATE TABLE penstock_done (number INTEGER PRIMARY KEY AUTOINCREMENT, id BLOB NOT NULL UNIQUE,
                done_ms INTEGER NOT NULL);
            CREATE INDEX penstock_done_by_time ON penstock_done (done_ms);
            ALTER TABLE penstock_done ADD COLUMN first_id BLOB;
            CREATE INDEX penstock_done_by_first_id ON penstock_done (first_id) WHERE first_id IS NOT NULL;
        """)

    def close(self) -> None:
        self.connection.close()

    def done(self, offset: int) -> None:
        insert = "INSERT INTO penstock_done (id, done_ms, first_id) VALUES (?, 1000000, NULL) ON CONFLICT DO NOTHING"
        self.connection.execute(insert, (self._id(offset),))

    def seen(self, offset: int) -> bool:
        query = "SELECT 1 FROM penstock_done WHERE id = :id OR first_id = :id"
        return bool(self.connection.execute(query, {"id": self._id(offset)}).fetchall())

    def _id(self, offset: int) -> bytes:
        return b"n" + struct.pack(">IqqH", 0, offset, 1000 + offset, 6) + b"orders"


def test_marks_of_0_21_count_for_all_and_its_processes_find_the_new_ones(path: Path) -> None:
    with closing(Version21(path)) as older:
        older.done(0)
        with Deduplicator(path, clock=Clock()) as made:
            older.done(1)
            assert all(made.seen(one) for offset in (0, 1) for one in by_each_reader(record(offset)))
            made.done(in_group("mail", record(2)))
            assert [older.seen(offset) for offset in range(4)] == [True, True, True, False]


def test_the_mark_of_a_group_that_lags_outlasts_that_of_the_first(path: Path) -> None:
    clock, records = Clock(), by_each_reader(record(0))[:2]
    with closing(Version21(path)) as older:
        for one in (*records, record(1)):
            with Deduplicator(path, keep_ms=1000, clock=clock) as made:  # its first mark purges
                made.done(one)
                seen = [made.seen(one) for one in records]
            clock.now_ms += 600
        assert (seen, older.seen(0)) == ([False, True], True)


def test_an_effect_and_its_mark_are_one(path: Path) -> None:
    with Deduplicator(path) as made:
        with made.transaction(record(0)) as database:
            assert database is not None
            database.execute("CREATE TABLE effects (value INTEGER)")

        def handle(r: Record, *, fails: bool = False) -> None:
            with made.transaction(r) as database:
                if database is None:
                    return
                database.execute("INSERT INTO effects VALUES (?)", (r.offset,))
                if fails:
                    raise ValueError("after the effect")

        with pytest.raises(ValueError, match="after"):
            handle(record(1), fails=True)
        assert not made.seen(record(1))
        for _ in range(2):
            handle(record(1))
        assert made.duplicates == 1
    with closing(sqlite3.connect(path)) as database, database:
        assert database.execute("SELECT value FROM effects").fetchall() == [(1,)]
    database.close()


@pytest.mark.parametrize(
    "end", [sqlite3.Connection.commit, sqlite3.Connection.rollback, lambda c: c.executescript("CREATE TABLE b (x);")]
)
def test_a_transaction_cannot_be_ended_from_inside(path: Path, end: Callable[[sqlite3.Connection], object]) -> None:
    with Deduplicator(path) as made:

        def handle() -> None:
            with made.transaction(record(1)) as database:
                assert database is not None
                database.execute("CREATE TABLE a (x INTEGER)")
                end(database)

        with pytest.raises(sqlite3.DatabaseError, match="not authorized") as raised:
            handle()
        assert "commits by itself" in raised.value.__notes__[0]
        assert not made.seen(record(1))
        with made.transaction(record(1)) as again:
            assert again is not None
            again.execute("CREATE TABLE a (x INTEGER)")


def test_the_store_is_not_used_inside_its_own_transaction(path: Path) -> None:
    with (
        Deduplicator(path) as made,
        made.transaction(record(1)),
        pytest.raises(DeduplicationError, match="do not await"),
    ):
        made.seen(record(2))


def test_a_transaction_whose_mark_cannot_be_read_fails_with_the_same_error_as_other_calls(path: Path) -> None:
    with Deduplicator(path) as made, closing(sqlite3.connect(path)) as other:
        other.execute("DROP TABLE penstock_done")
        with pytest.raises(DeduplicationError, match="no such table"), made.transaction(record(1)):
            pass


def test_old_marks_and_marks_beyond_the_number_go(path: Path) -> None:
    clock = Clock()
    with Deduplicator(path, keep_ms=1000, keep_records=100, clock=clock) as made:
        marks = made._marks
        for offset in range(3):
            made.done(record(offset))
        clock.now_ms += 1001
        with marks._held(), marks._written():  # without the disk's time for each
            for offset in range(3, PURGE_EVERY):
                marks._insert(made._mark_of(record(offset)))
        made.done(record(PURGE_EVERY))  # the one that purges
        assert not made.seen(record(2))
        assert not made.seen(record(PURGE_EVERY - 100))
        assert made.seen(record(PURGE_EVERY - 99))
    with Deduplicator(path, keep_ms=1000, clock=clock) as made:
        clock.now_ms += 1001
        made.done(record(1))
        assert not made.seen(record(PURGE_EVERY))
        assert made.seen(record(1))


def test_two_threads_do_not_handle_one_message_at_the_same_time(path: Path) -> None:
    entered, leave = threading.Event(), threading.Event()
    handled: list[int] = []
    with Deduplicator(path, key=lambda r: "same") as made:

        def handle(r: Record) -> None:
            handled.append(r.offset)
            entered.set()
            leave.wait(60)

        once = made.wrap(handle)
        threads = [threading.Thread(target=once, args=(record(offset),)) for offset in range(3)]
        threads[0].start()
        entered.wait(60)
        for thread in threads[1:]:
            thread.start()
        leave.set()
        for thread in threads:
            thread.join(60)
    assert handled == [0]
    assert made.duplicates == 2


async def test_coroutines_too_and_who_waited_takes_over_where_the_first_fails(path: Path) -> None:
    handled: list[int] = []
    leave = asyncio.Event()
    with Deduplicator(path, key=lambda r: "same") as made:

        @made.wrap
        async def handle(r: Record) -> int:
            handled.append(r.offset)
            await leave.wait()
            if r.offset == 0:
                raise ValueError("no")
            return r.offset

        tasks = [asyncio.create_task(handle(record(offset))) for offset in range(3)]
        await asyncio.sleep(0)
        tasks[2].cancel()
        leave.set()
        results = await asyncio.gather(*tasks, return_exceptions=True)
    assert isinstance(results[0], ValueError)
    assert results[1] == 1
    assert isinstance(results[2], asyncio.CancelledError)
    assert handled == [0, 1]


async def test_a_mark_is_never_made_before_an_asynchronous_handler_has_ended(path: Path) -> None:
    class Mailer:
        async def __call__(self, r: Record) -> None:
            assert not made.seen(r)
            raise ValueError("no")

    with Deduplicator(path) as made:
        with pytest.raises(ValueError, match="no"):
            await made.wrap(Mailer())(record(1))
        assert not made.seen(record(1))

        async def mail() -> None: ...

        coroutine = mail()
        with pytest.raises(DeduplicationError, match="wrap the coroutine function"):
            _ = made.wrap(lambda _: coroutine)(record(2))
        coroutine.close()
        assert not made.seen(record(2))


async def test_who_is_cancelled_after_the_handler_leaves_a_mark(path: Path) -> None:
    with Deduplicator(path) as made:

        @made.wrap
        async def handle(r: Record) -> None:
            task.cancel()  # comes while the mark is written

        task = asyncio.create_task(handle(record(1)))
        with pytest.raises(asyncio.CancelledError):
            await task
        assert made.seen(record(1))


def test_who_opens_a_store_that_another_one_writes_to_waits_for_it(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Several processes that begin together make the file together; the database may be the application's own, too."""
    other = sqlite3.connect(path, isolation_level=None)
    other.execute("CREATE TABLE effects (value TEXT)")
    other.execute("BEGIN IMMEDIATE")
    waits: list[float] = []

    def end(wait_s: float) -> None:
        waits.append(wait_s)
        if other.in_transaction:
            other.execute("COMMIT")

    monkeypatch.setattr("penstock.client.consumer.marks.time.sleep", end)
    with Deduplicator(path) as made:
        made.done(record(1))
        assert made.seen(record(1))
    assert len(waits) == 1
    other.close()


def test_what_cannot_work_is_said(tmp_path: Path) -> None:
    with pytest.raises(DeduplicationError, match=r"missing/done\.db failed: unable to open"):
        Deduplicator(tmp_path / "missing" / "done.db")
    (tmp_path / "text").write_text("no database, but long enough to be read as one" * 100)
    with pytest.raises(DeduplicationError, match="not a database"):
        Deduplicator(tmp_path / "text")
    with pytest.raises(DeduplicationError, match="not durable"):
        Deduplicator(":memory:")
    with pytest.raises(InvalidRequestError, match="keep_ms"):
        Deduplicator(tmp_path / "a.db", keep_ms=0)
    with pytest.raises(InvalidRequestError, match="not both"):
        Deduplicator(tmp_path / "a.db", key=by_header("a"), topic_id=str.encode)
    with Deduplicator(tmp_path / "a.db") as made, pytest.raises(DeduplicationError, match="parse in the handler"):
        made.seen(b"value")  # type: ignore[arg-type]  # what is tested
    with pytest.raises(DeduplicationError, match="closed database"):
        made.seen(record(1))

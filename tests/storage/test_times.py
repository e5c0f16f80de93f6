"""find_timestamp is exact to the record, and looks at a bounded part of the log."""

import contextlib
import random
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from penstock.protocol.batch import ProducerStamp, crc_of
from penstock.protocol.batch import read as read_records
from penstock.protocol.kafka_batch import seal_kafka
from penstock.storage import Append, Log, LogBatch, MoveStart, Store, Truncate, search
from penstock.v1 import record_pb2
from tests.storage.support import append, as_kafka, batch, commit, done, new_log, new_store, settle, use_small_limits
from tests.storage.test_transactions import ended

pytestmark = pytest.mark.long

ENDLESS = 2**40


@pytest.fixture(autouse=True)
def _many_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)


def scan(log: Log, timestamp_ms: int, end: int) -> tuple[int, int] | None:
    """The slow way."""
    for b in log.read(log.state.log_start_offset, end, ENDLESS):
        for record in read_records(record_pb2.RecordBatch.FromString(b.payload)):
            at, timestamp = b.base_offset + record.offset_delta, b.header.base_timestamp_ms + record.timestamp_delta_ms
            if timestamp >= timestamp_ms and at < end:
                return at, timestamp
    return None


def fill(store: Store, log: Log, times: list[list[int]], size: int = 300) -> None:
    """Append. The first two thirds go to blocks, the rest stays in the journal."""
    end, made = log.state.log_end_offset, []
    for timestamps in times:
        made.append(batch(end, timestamps, value=b"v" * (size // len(timestamps))))
        end += len(timestamps)
    stored = 2 * len(made) // 3
    done(store, Append(log, 0, tuple(made[:stored])))
    settle(store)
    done(store, Append(log, 0, tuple(made[stored:])))


def check(log: Log, asked: range) -> None:
    end = log.state.log_end_offset
    for timestamp in asked:
        for limit in {end, end // 2, log.state.log_start_offset}:
            assert log.find_timestamp(timestamp, limit) == scan(log, timestamp, limit)
    latest = max(log.latest_time(end), default=-1)
    assert (scan(log, latest, end) is not None, scan(log, latest + 1, end)) == (True, None)


@pytest.mark.parametrize("shape", ["rising", "constant", "falling", "random", "one high at the start"])
def test_exact_also_after_cuts(tmp_path: Path, shape: str) -> None:
    chance = random.Random(5)
    times = {
        "rising": [[at * 4 + step for step in range(3)] for at in range(60)],
        "constant": [[100] * 3 for _ in range(60)],
        "falling": [[240 - at * 4 - step for step in range(3)] for at in range(60)],
        "random": [[chance.randrange(240) for _ in range(3)] for _ in range(60)],
        "one high at the start": [[1, 200, 3], *([at, at + 1, at - 1] for at in range(59))],
    }[shape]
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        fill(store, log, times)
        assert store.segments.files()
        check(log, range(-10, 260, 13))
        done(store, Truncate(log, 0, 120))
        check(log, range(-10, 260, 13))
        done(store, MoveStart(log, 0, 30))
        check(log, range(-10, 260, 13))
        settle(store)
        check(log, range(-10, 260, 13))
        fill(store, log, times[:20])
        check(log, range(-10, 260, 13))
        done(store, Truncate(log, 0, 33), Truncate(log, 0, 30))
        assert log.find_timestamp(0, 30) is None
        fill(store, log, times[20:])
        check(log, range(-10, 260, 13))


def test_the_size_of_the_older_records_is_right_to_a_block(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        fill(store, log, [[1_000 + at] for at in range(400)])
        settle(store)
        size = log.state.size_bytes
        assert (log.bytes_before(1_000), log.bytes_before(1_400)) == (0, size)
        assert 0.2 * size < log.bytes_before(1_100) <= 0.25 * size


def test_the_first_record_at_an_offset_or_after_it_is_found_with_its_time(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        fill(store, log, [[at * 4 + step for step in range(3)] for at in range(10)])
        done(store, MoveStart(log, 0, 7))
        for offset in range(32):
            for end in (30, 20, 7):
                start = max(offset, 7)
                expected = (start, start // 3 * 4 + start % 3) if start < end else None
                assert log.find_offset(offset, end) == expected, (offset, end)


@pytest.mark.parametrize("step", [0, 1, -1])
def test_a_search_reads_one_block(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int) -> None:
    """However the timestamps go."""
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        fill(store, log, [[1_000 + at * step] for at in range(400)], size=30)
        settle(store)
        segments = store.environment.segments
        read = mock.Mock(wraps=segments.read)
        monkeypatch.setattr(segments, "read", read)
        for timestamp in (0, 601, 900, 1_000, 1_200, 1_399, 1_400, 5_000):
            expected = scan(log, timestamp, 400)
            read.reset_mock()
            assert log.find_timestamp(timestamp, 400) == expected
            assert [call.kwargs["payloads"] for call in read.mock_calls] == [False, True] * (expected is not None)


LATE = 10**9


@pytest.mark.parametrize("late", ["markers", "aborted", "trimmed"])
def test_records_that_cannot_be_found_do_not_make_a_search_read_payloads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, late: str
) -> None:
    with contextlib.closing(new_store(tmp_path / "store", durability="os")) as store:
        log = new_log(store)
        made = [batch(at, [at], value=bytes(200)) for at in range(200)]
        if late == "trimmed":
            made[:2] = [batch(0, [LATE, 1])]
        for at in () if late == "trimmed" else (10, 60, 110, 198):
            if late == "aborted":
                made[at] = batch(at, [LATE], stamp=ProducerStamp(at, 0, 0), transactional=True)
            made[at + 1] = ended(at + 1, at, committed=False)  # its time is later than that of all other records
        append(store, log, *made)
        done(store, MoveStart(log, 0, 1))
        settle(store)
        read = mock.Mock(wraps=store.environment.segments.read)
        monkeypatch.setattr(store.environment.segments, "read", read)
        assert log.find_timestamp(190, 200, committed=True) == (190, 190)
        assert list(log.latest_time(200, committed=True))[-1] == {"markers": 198, "aborted": 197, "trimmed": 199}[late]
        payloads = [call.kwargs["payloads"] for call in read.mock_calls]
        assert payloads.count(True) == (3 if late == "trimmed" else 1)
        assert payloads.count(False) <= 20, "both searches together, of 40 blocks"


def test_a_search_goes_in_steps_between_which_the_log_may_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "STEP_BLOCKS", 4)
    with contextlib.closing(new_store(tmp_path / "store", durability="os")) as store:
        log = new_log(store)
        append(store, log, ended(0, 1, committed=True), *(batch(at, [at], value=bytes(200)) for at in range(1, 200)))
        settle(store)
        steps = log.search(0, 200, timestamp_ms=150)
        assert [next(steps) for _ in range(5)] == [None] * 5
        assert store.environment.reading()._count == 0
        done(store, MoveStart(log, 0, 160))
        settle(store)
        assert list(steps) == [(160, 160)]


def test_below_the_log_start_and_the_limit(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        fill(store, log, [[10, 20], [30, 40]])
        assert log.find_timestamp(15, 4) == (1, 20)
        assert log.find_timestamp(15, 1) is None
        assert log.find_timestamp(35, 4) == (3, 40)
        assert log.find_timestamp(41, 4) is None
        done(store, MoveStart(log, 0, 2))
        assert log.find_timestamp(15, 4) == (2, 30)
        assert [outcome.error for outcome in commit(store, MoveStart(log, 0, 3))] == [None]
        assert log.find_timestamp(15, 4) == (3, 40)
        assert (log.state.log_start_offset, log.state.first_offset) == (3, 2)


def emptied(base_offset: int, count: int) -> LogBatch:
    """What compaction leaves of a batch whose records were all replaced by later ones."""
    left = batch(base_offset, [100] * count)
    return left._replace(header=left.header._replace(record_count=0), payload=b"")


def unreadable(base_offset: int, count: int) -> LogBatch:
    """A client's batch whose CRC is right, and whose records are none. Nodes do not look into batches."""
    sent = batch(base_offset, [100] * count)
    message = record_pb2.RecordBatch.FromString(sent.payload)
    message.records = b"\xff" * 20
    message.crc32c = crc_of(sent.header, message.records)
    return sent._replace(payload=message.SerializeToString())


@pytest.mark.parametrize(("middle", "found"), [(emptied, (6, 200)), (unreadable, (4, 100))])
def test_batches_without_readable_records_are_no_damage(tmp_path: Path, middle: Any, found: tuple[int, int]) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        done(store, Append(log, 0, (batch(0, [10] * 3), middle(3, 3), batch(6, [200] * 3))))
        assert log.find_offset(4, 9) == found
        assert log.find_offset(4, 4) is None
        assert log.find_timestamp(50, 9) == ((3, 100) if middle is unreadable else (6, 200))
        assert log.find_timestamp(150, 9) == (6, 200)


def test_a_stored_batch_without_its_largest_timestamp_has_its_append_time_as_a_bound(tmp_path: Path) -> None:
    """Earlier versions stored the header that a Kafka client had sent."""
    right = as_kafka(batch(0, [40, 70], append_time_ms=100))
    header = right.header._replace(max_timestamp_ms=-1)
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        log = new_log(store)
        done(store, Append(log, 0, (right._replace(header=header, payload=seal_kafka(header, 1, right.payload[45:])),)))
        assert (max(log.latest_time(2)), log.find_timestamp(41, 2)) == (100, (1, 70))

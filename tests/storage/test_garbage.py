"""What is deleted leaves the disk in the background, soon and unread. A crash loses no track of it; appends go on."""

import contextlib
import random
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from penstock.node.partitions.cleanup.policy import RetentionDecision, RetentionPolicy, choose_log_start
from penstock.protocol.batch import ProducerStamp
from penstock.storage import (
    Append,
    Committer,
    CreateLog,
    DropLog,
    ExpireProducers,
    Log,
    MoveStart,
    Outcome,
    ResetLog,
    Store,
    Write,
    Writer,
    blocks,
)
from penstock.storage.commit import RELEASE_MS
from penstock.storage.types import BatchSummary
from tests.storage.integrity import check_integrity, row_counts
from tests.storage.support import (
    append,
    batch,
    done,
    formatted,
    key,
    new_log,
    new_store,
    options,
    settle,
    use_small_limits,
)
from tests.storage.sweep_run import CHUNK_ROWS, KEPT
from tests.storage.test_disk_space import BIG, MIB, sweep_all, without_fixed
from tests.storage.test_disk_space_state import compact_log, keyed

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
WAIT_S = 60
DAY_S = 24 * 3600


def rows_of(store: Store) -> dict[str, int]:
    """Of the key spaces that sweeps delete from, if they have any."""
    counts = row_counts(store)
    return {name: count for name, count in counts.items() if count and name not in ("store", "partitions", "expiry")}


class Clock:
    """Lets a store do what the writer does as time passes."""

    def __init__(self, store: Store) -> None:
        self._store, self._now_ms = store, 10**12
        store.environment.now_ms = lambda: self._now_ms  # type: ignore[method-assign]  # the store's clock
        store.checkpoints.release_ms = RELEASE_MS

    def pass_s(self, seconds: int, step_s: int = 1) -> None:
        for _ in range(0, seconds, step_s):
            self._now_ms += 1_000 * step_s
            Committer(self._store).update_room()
            sweep_all(self._store)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with contextlib.closing(new_store(tmp_path / "store", durability="os", journal_bytes=8 * MIB)) as opened:
        yield opened


def write(store: Store, log: Log, count: int, value: bytes = BIG) -> None:
    """Ten batches in a commit, of some producers."""
    for first in range(log.state.log_end_offset, log.state.log_end_offset + count, 10):
        stamped = ((at, ProducerStamp(at % 5, 0, at // 5)) for at in range(first, first + 10))
        append(store, log, *(batch(at, [at], value=value, stamp=stamp) for at, stamp in stamped))
        sweep_all(store)


def segment_bytes(store: Store) -> int:
    return sum(store.environment.segments.lengths().values())


# ---- the space comes back


def test_nothing_is_left_of_a_deleted_topic(store: Store) -> None:
    """Its logs are in all states: in segments, rewritten, due, inline, in the journal, trimmed, large."""
    clock, logs = Clock(store), [new_log(store, 1, partition) for partition in range(4)]
    write(store, logs[0], 60)
    write(store, logs[1], 10, b"small")
    settle(store)
    done(store, MoveStart(logs[0], 0, 30))
    clock.pass_s(60)
    done(store, MoveStart(logs[0], 0, 36))
    clock.pass_s(10)
    write(store, logs[2], 10)
    done(store, MoveStart(logs[2], 0, 5), Append(logs[3], 0, tuple(batch(at, value=BIG) for at in range(45))))
    assert all((store.checkpoints._targets, store.trimmed, store.large, store.segments.due))
    done(store, *(DropLog(log.key) for log in logs))
    sweep_all(store)
    assert list(store.environment.segments.path.iterdir()) == []
    assert rows_of(store) == {}
    clock.pass_s(10)
    held = [each for part in (store.checkpoints, store.segments) for each in vars(part).values()]
    assert [each for each in held if isinstance(each, dict | list) and each] == []
    assert not any(
        (store.trimmed, store.large, store.memtables, store.locals, store.garbage, store.rows(), store.journal.used)
    )
    assert (store.usage().files, store.pending_bytes, store.segments.deleted_bytes) == (0, 0, 0)
    done(store, ExpireProducers(2**60))  # these rows are in the order of time, and go with it
    assert {name for name, count in row_counts(store).items() if count} == {"store"}


def test_a_reset_gives_the_space_back(store: Store) -> None:
    write(store, log := new_log(store), 60)
    assert segment_bytes(store) > 4 * MIB
    done(store, ResetLog(log, 0, new_log(store, 2).replica_seed()))
    sweep_all(store)
    assert without_fixed(store) < MIB / 2


@pytest.mark.parametrize("kept", [0, 1, 15, 60, 130])
def test_trimmed_space_is_back_within_a_minute_on_an_idle_node(store: Store, kept: int) -> None:
    clock, log = Clock(store), new_log(store)
    write(store, log, 150)
    clock.pass_s(1)
    done(store, MoveStart(log, 0, 150 - kept))
    clock.pass_s(50)
    size = log.state.size_bytes
    assert segment_bytes(store) <= 1.05 * size + (max(size / 8, MIB) if kept > 1 else 64 * 1024)
    assert len(log.read(150 - kept, 150, 2**40)) == kept
    check_integrity(store)


@pytest.mark.parametrize("kept", [5, 200])
def test_retention_leaves_an_eighth_at_most_and_copies_little(store: Store, kept: int) -> None:
    """A megabyte comes every half minute."""
    clock, log, written = Clock(store), new_log(store), [0]
    append_blocks = store.environment.segments.append

    def counted(segment: int, length: int, added: Any, **options: Any) -> int:
        written[0] += sum(each.block.weight for each in added)
        return append_blocks(segment, length, added, **options)

    store.environment.segments.append = counted  # type: ignore[method-assign,assignment]  # to count
    for _ in range(kept // 10 + 15):
        write(store, log, 10)
        done(store, MoveStart(log, 0, max(0, log.state.log_end_offset - kept)))
        clock.pass_s(40, 5)
        size = log.state.size_bytes
        assert segment_bytes(store) <= 1.05 * size + max(size / 8, MIB) + blocks.BLOCK_BYTES
    assert written[0] < 1.5 * log.state.log_end_offset * len(BIG)


@pytest.mark.parametrize("obsolete", [2, 20])
def test_compacted_space_is_back_within_a_minute(store: Store, obsolete: int) -> None:
    clock, log = Clock(store), new_log(store)
    for at in range(120):
        append(store, log, keyed(at, at if at % obsolete else -1))
        sweep_all(store)
    assert not any(compact_log(store, log))
    clock.pass_s(50)
    assert log.state.record_count == 121 - 120 // obsolete
    assert segment_bytes(store) < 1.05 * log.state.size_bytes * 8 / 7
    check_integrity(store)


@pytest.mark.parametrize("trimmed", [1, 3])
def test_trimmed_records_leave_the_segments_within_a_day(tmp_path: Path, trimmed: int) -> None:
    """A part of a block, or a whole one. A restart does not put it off."""

    def is_there() -> bool:
        return any(b"trimmed" in file.read_bytes() for file in (tmp_path / "store" / "segments").iterdir())

    with contextlib.closing(new_store(tmp_path / "store")) as store:
        clock, log = Clock(store), new_log(store)
        append(store, log, *(batch(at, value=BIG + b"trimmed" * (at < trimmed)) for at in range(20)))
        settle(store)
        done(store, MoveStart(log, 0, trimmed))
        clock.pass_s(DAY_S // 2, 1_800)
        assert is_there()
    with contextlib.closing(Store.open(tmp_path / "store", options())) as store:
        clock = Clock(store)
        clock.pass_s(DAY_S, DAY_S)
        clock.pass_s(1_800, 1_800)  # the first step, in which the trim was noticed
        assert not is_there()
        check_integrity(store)


# ---- what it costs


def count_reads(store: Store) -> Counter[str]:
    """Count the reads of segments from now on."""
    reads, read = Counter[str](), store.environment.segments.read

    def counted(segment: int, length: int, number: int, *, payloads: bool) -> tuple[bytes, bytes]:
        reads["payloads" if payloads else "heads"] += 1
        return read(segment, length, number, payloads=payloads)

    store.environment.segments.read = counted  # type: ignore[method-assign]  # to count
    return reads


def chosen(log: Log, end: int, retention: RetentionPolicy, now_ms: int, *, merged: bool) -> RetentionDecision:
    def look(size_bytes: int, batches: Iterator[BatchSummary]) -> RetentionDecision:
        return choose_log_start(batches, size_bytes, end, retention, now_ms)

    return log.look_at_oldest(end, look, merged=merged)


def test_deleting_reads_no_payloads_and_hardly_any_heads(store: Store) -> None:
    Clock(store)
    write(store, log := new_log(store), 200)
    settle(store)
    reads = count_reads(store)
    start = chosen(log, 200, RetentionPolicy(None, 70 * len(BIG)), 0, merged=True).log_start_offset
    assert start == 130
    done(store, MoveStart(log, 0, start))
    settle(store)
    assert segment_bytes(store) < 12 * MIB
    assert reads == {"heads": 2}  # the block in which retention stops, to choose and to move the start
    done(store, DropLog(log.key))
    settle(store)
    assert (reads, segment_bytes(store)) == ({"heads": 2}, 0)


@pytest.mark.parametrize("seed", range(2))
def test_retention_chooses_the_same_from_whole_blocks(store: Store, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """With times that go back and forth, and ends and starts anywhere."""
    use_small_limits(monkeypatch)
    chance, log = random.Random(seed), new_log(store)
    for step in range(120):
        at = log.state.log_end_offset
        times = [at + chance.randrange(-30, 30) + 100 for _ in range(chance.randint(1, 3))]
        append(store, log, batch(at, times, value=bytes(chance.choice([1, 50, 700]))))
        if step % 25 == 10:
            done(store, MoveStart(log, 0, log.state.log_start_offset + chance.randrange(12)))
            settle(store)
    for _ in range(100):
        end = chance.randint(log.state.log_start_offset, log.state.log_end_offset)
        retention = RetentionPolicy(
            chance.choice([None, 50]), chance.choice([0, chance.randrange(log.state.size_bytes)])
        )
        ask = partial(chosen, log, end, retention, chance.randrange(100, 500))
        assert ask(merged=True) == ask(merged=False), (end, retention)


def lines_to_delete(path: Path, partitions: int) -> int:
    """Delete logs with a block each. Return how many lines of Python that runs."""
    lines = 0

    def trace(*_: object) -> Any:
        nonlocal lines
        lines += 1
        return trace

    with contextlib.closing(new_store(path, durability="os")) as store:
        keys = [key(1, partition) for partition in range(partitions)]
        logs = [outcome.log for outcome in done(store, *map(CreateLog, keys)) if outcome.log is not None]
        done(store, *(Append(log, 0, (batch(0),)) for log in logs))
        settle(store)
        former = sys.gettrace()
        sys.settrace(trace)
        try:
            for at in range(0, partitions, 100):
                done(store, *map(DropLog, keys[at : at + 100]))
            sweep_all(store)
        finally:
            sys.settrace(former)
        assert rows_of(store) == {}
    return lines


def test_deleting_many_partitions_is_linear(tmp_path: Path) -> None:
    assert lines_to_delete(tmp_path / "many", 2_000) < 10.2 * lines_to_delete(tmp_path / "few", 200)


# ---- a crash in the middle


def sweep_until_killed(path: Path, chunks: int) -> int:
    """Kill the program while it is at the chunk after so many; the end of its log that it told last."""
    command = [sys.executable, "-m", "tests.storage.sweep_run", str(path)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write("\n" * (chunks + 1))
        process.stdin.flush()
        told = [process.stdout.readline() for _ in range(chunks)]
        process.send_signal(signal.SIGKILL)
        told += process.stdout.read().splitlines(keepends=True)
        assert process.wait() == -signal.SIGKILL
    return int([line for line in told if line.endswith("\n")][-1])


def test_kill_9_in_a_sweep_and_it_goes_on_after_the_next_start(tmp_path: Path) -> None:
    path = formatted(tmp_path / "store")
    with contextlib.closing(Store.open(path, options())) as store:
        new_log(store, KEPT)
        dropped = new_log(store, 2)
        for at in range(0, 600, 50):
            stamps = [ProducerStamp(offset, 0, 0) for offset in range(at, at + 50)]
            append(store, dropped, *(batch(at + index, [at], stamp=stamp) for index, stamp in enumerate(stamps)))
        settle(store)
        done(store, DropLog(dropped.key))
        left = [sum(rows_of(store).values())]
    for _ in range(4):
        end = sweep_until_killed(path, 5)
        with contextlib.closing(Store.open(path, options())) as store:
            left.append(sum(rows_of(store).values()))
            (log,) = store.logs()
            assert log.state.log_end_offset >= end
            assert [b.base_offset for b in log.read(0, 2**40, 2**30)] == list(range(log.state.log_end_offset))
            assert store.garbage
    assert left == sorted(set(left), reverse=True), left  # each went on where the one before was
    with contextlib.closing(Store.open(path, options())) as store:
        settle(store)
        assert rows_of(store) == {"blocks": 1, "inline": 1, "segments": 1, "epochs": 1}  # of the log that is kept
    with contextlib.closing(Store.open(path, options())) as store:
        assert store.garbage == {}


# ---- beside appends


def test_appends_wait_for_one_chunk_at_most(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Between two rounds of a writer that has work all the time there is one sweep, which deletes a bounded part."""
    monkeypatch.setattr("penstock.storage.commit.SWEEP_ROWS", CHUNK_ROWS)
    monkeypatch.setattr("penstock.storage.pacing.REST", 0)
    dropped, live = new_log(store, 2), new_log(store)
    append(store, dropped, *(batch(at, stamp=ProducerStamp(at, 0, 0)) for at in range(20 * CHUNK_ROWS)))
    settle(store)
    steps, enough, told = list[int](), threading.Event(), list[Outcome]()

    class Followed(Committer):
        def commit(self, writes: Sequence[Write]) -> list[Outcome]:
            """The next append is queued before this one is committed."""
            steps.append(-1)
            end = live.state.log_end_offset
            if end < 30:
                writer.submit(Append(live, 0, (batch(end + 1),)))
            else:
                enough.set()
            return super().commit(writes)

        def sweep(self) -> bool:
            before = sum(rows_of(store).values())
            more = super().sweep()
            steps.append(before - sum(rows_of(store).values()))
            return more

    writer = Writer(Followed(store), told.extend, lambda _: enough.set())
    writer.submit(DropLog(dropped.key))
    writer.submit(Append(live, 0, (batch(0),)))
    writer.start()
    assert enough.wait(WAIT_S)
    assert writer.stop()
    assert all(outcome.error is None for outcome in told)
    until = [index for index, step in enumerate(steps) if step == -1][30]
    assert steps[0:until:2] == [-1] * len(steps[0:until:2])  # a round, a chunk, a round, ...
    assert all(0 < step <= CHUNK_ROWS + 1 for step in steps[1:until:2]), steps

"""The process that plans a compaction, on a real store that is written to meanwhile."""

import contextlib
import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from functools import partial, reduce
from pathlib import Path

import pytest

from penstock.internal.v1 import compaction_pb2
from penstock.node.partitions.cleanup.log_compactor import CompactionProcess, PlannedCompactionWrite
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.storage import (
    CheckpointHighWatermark,
    Committer,
    Compact,
    DropLog,
    Flush,
    LogBatch,
    MoveStart,
    StaleCompactionError,
    Store,
    Truncate,
    compaction,
    layout,
)
from penstock.storage.batch_records import contents_of
from penstock.storage.changes.rewriting import remaining_steps
from penstock.storage.compaction import CompactionParameters, CompactionRun, CompactionStep
from penstock.storage.compactor import task_of
from penstock.storage.directory import READERS_FILE
from penstock.storage.errors import DamagedStoreError, StorageError
from penstock.storage.log import Log
from tests import waiting
from tests.storage.integrity import check_integrity
from tests.storage.old_format import turn_old
from tests.storage.support import append, batch, commit, done, new_log, new_store, options, settle, use_small_limits
from tests.storage.test_damage import put, rows_of

pytestmark = pytest.mark.long

TASK = CompactionParameters(now_ms=10, delete_retention_ms=5, min_lag_ms=0, passed_offset=10**9, max_key_bytes=2**20)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    opened = new_store(tmp_path / "store", durability="os")
    yield opened
    opened.close()


def filled(store: Store, batches: int = 40, partition: int = 0) -> Log:
    """A log of batches with the same three keys each, all committed, where the process can read them."""
    log = new_log(store, partition=partition)
    made: list[LogBatch] = [batch(3 * at, [1, 2, 3], value=b"v%d" % at) for at in range(batches)]
    append(store, log, *made)
    done(store, CheckpointHighWatermark(log, 3 * batches), Flush(log))
    return log


@pytest.fixture
async def planner(store: Store) -> AsyncIterator[CompactionProcess]:
    process = CompactionProcess(store.environment.path)
    yield process
    await process.close()


async def planned(planner: CompactionProcess, log: Log) -> list[PlannedCompactionWrite]:
    return [item async for item in planner.plan(log, TASK)]


async def test_it_plans_what_is_planned_in_this_process(store: Store, planner: CompactionProcess) -> None:
    log = filled(store)
    run = CompactionRun(log, TASK)
    *steps, end = run.steps()
    *writes, last = await planned(planner, log)
    assert [(w.write.start, w.write.end, w.write.replaced, w.write.rows) for w in writes] == [s[:4] for s in steps]
    assert last.last
    assert last.write.cleaned_offset == end[0] == 120
    assert (last.keys, last.records) == (3, 120)
    done(store, *(item.write for item in [*writes, last]))
    assert (log.state.record_count, log.state.cleaned_offset, log.state.log_end_offset) == (3, 120, 120)


def test_no_process_takes_a_store_that_is_open_for_its_own_to_prepare(tmp_path: Path) -> None:
    """Who gets LMDB's lock of the whole table of readers makes the table anew, whatever the node commits meanwhile."""
    code = """
        import fcntl, sys
        with open(sys.argv[1], "r+b") as table:
            fcntl.lockf(table, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 0)
    """
    store = new_store(tmp_path / "store")
    command = [sys.executable, "-c", textwrap.dedent(code), str(store.environment.path / READERS_FILE)]
    assert b"BlockingIOError" in subprocess.run(command, capture_output=True, check=False).stderr
    store.close()
    assert subprocess.run(command, check=False).returncode == 0


async def test_it_reads_while_the_store_is_written_to(store: Store, planner: CompactionProcess) -> None:
    log = filled(store, 2_000)
    writes: list[PlannedCompactionWrite] = []
    async for item in planner.plan(log, TASK):
        end = log.state.log_end_offset
        append(store, log, batch(end, [9], value=b"new"))
        writes.append(item)
        done(store, item.write)
    assert len(writes) > 3
    assert log.state.log_end_offset == 6_000 + len(writes)
    assert log.state.record_count == 3 + len(writes)


async def test_a_log_that_was_cut_or_dropped_is_not_compacted(store: Store, planner: CompactionProcess) -> None:
    log = filled(store)
    writes = await planned(planner, log)
    done(store, Truncate(log, 0, 60))
    assert isinstance(commit(store, writes[0].write)[0].error, StaleCompactionError)
    done(store, DropLog(log.key))
    with pytest.raises(StaleCompactionError):
        await planned(planner, log)


async def test_it_reads_segments_that_are_rewritten_meanwhile(
    store: Store, planner: CompactionProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    log = filled(store, 1_100)
    settle(store)
    former = set(store.environment.segments.lengths())
    assert former
    async for item in planner.plan(log, TASK):
        done(store, item.write)
        settle(store)
    assert (log.state.record_count, log.state.cleaned_offset) == (3, 3_300)
    assert not former & store.environment.segments.lengths().keys()


async def test_damage_that_it_finds_is_told(
    store: Store, planner: CompactionProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    log = filled(store)
    settle(store)
    for file in store.environment.segments.path.iterdir():
        file.write_bytes(file.read_bytes().replace(b"\x03v10", b"\x03w10"))
    with pytest.raises(DamagedStoreError, match="offset 30"):
        await planned(planner, log)


async def test_an_end_before_the_end_is_an_error(
    store: Store, planner: CompactionProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = filled(store)
    monkeypatch.setattr(sys, "executable", "/bin/false")
    with pytest.raises(StorageError, match="ended early"):
        await planned(planner, log)


async def test_one_process_plans_for_many_logs_until_it_is_closed(store: Store, planner: CompactionProcess) -> None:
    found = set()
    for partition in range(3):
        log = filled(store, partition=partition)
        done(store, *(item.write for item in await planned(planner, log)))
        assert log.state.record_count == 3
        found.update(children(os.getpid()))
    assert len(found) == 1
    await planner.close()
    assert children(os.getpid()) == []


async def test_it_says_that_the_memory_for_keys_was_used_up(store: Store, planner: CompactionProcess) -> None:
    log = filled(store)
    append(store, log, batch(120, [1, 2, 3, 4]))
    done(store, CheckpointHighWatermark(log, 124), Flush(log))
    *_, end = [item async for item in planner.plan(log, TASK._replace(max_key_bytes=1))]
    assert (end.write.cleaned_offset, end.is_partial) == (120, True)
    *_, end = await planned(planner, log)
    assert (end.write.cleaned_offset, end.is_partial) == (124, False)


def test_each_compaction_has_a_salt_of_its_own() -> None:
    assert len({task_of(compaction_pb2.CompactionRequest()).salt for _ in range(3)}) == 3


async def test_who_stops_listening_leaves_no_process(store: Store, planner: CompactionProcess) -> None:
    log = filled(store, 2_000)
    items = planner.plan(log, TASK)
    await anext(items)
    assert len(children(os.getpid())) == 1
    await items.aclose()
    assert children(os.getpid()) == []
    assert (await planned(planner, log))[-1].records == 6_000, "the next one gets nothing of that answer"


def test_a_reader_that_was_killed_pins_no_pages(store: Store) -> None:
    program = textwrap.dedent(
        """
        import sys, time
        from pathlib import Path
        from penstock.storage.compactor import ReadOnlyEnvironment
        transaction = ReadOnlyEnvironment(Path(sys.argv[1])).begin()
        print("reading", flush=True)
        time.sleep(600)
        """
    )
    command = [sys.executable, "-c", program, str(store.environment.path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as reader:
        assert reader.stdout is not None
        assert reader.stdout.readline() == b"reading\n"
        reader.kill()
    assert str(reader.pid) in store.environment.lmdb.readers(), "LMDB does not see to that by itself"
    Committer(store).update_room()
    assert str(reader.pid) not in store.environment.lmdb.readers()


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="elsewhere the broken pipe ends it")
def test_it_ends_with_the_node(tmp_path: Path) -> None:
    program = textwrap.dedent(
        """
        import subprocess, sys, time
        child = subprocess.Popen([sys.executable, "-m", "penstock.storage.compactor"], stdin=subprocess.PIPE)
        print(child.pid, flush=True)
        time.sleep(600)
        """
    )
    parent = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, cwd=tmp_path)
    assert parent.stdout is not None
    with parent.stdout:
        child = int(parent.stdout.readline())
    wait_until(lambda: has_niceness(child))
    parent.send_signal(signal.SIGKILL)
    parent.wait()
    wait_until(lambda: not Path(f"/proc/{child}/stat").exists() or is_zombie(child))


def test_it_leaves_the_store_alone_if_the_node_has_ended_before_it_began(store: Store) -> None:
    program = textwrap.dedent(
        f"""
        import os, sys
        from types import SimpleNamespace
        from penstock.node.partitions.cleanup.log_compactor import LENGTH, _request, _started
        from penstock.storage.compaction import CompactionParameters
        request = _request(sys.argv[1], SimpleNamespace(local={filled(store).local}), {TASK!r})
        compactor = _started()
        os.kill(compactor.pid, {signal.SIGSTOP:d})
        os.write(compactor.stdin.fileno(), LENGTH.pack(len(request)) + request)
        print(compactor.pid, flush=True)
        os._exit(0)
        """
    )
    path = store.environment.path
    store.close()
    (path / READERS_FILE).unlink()
    command = [sys.executable, "-c", program, str(path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as node:
        compactor = int(node.stdout.readline())
        node.wait()
        with contextlib.suppress(ProcessLookupError):
            os.kill(compactor, signal.SIGCONT)
        node.stderr.read()  # the compactor has this pipe too
    assert not (path / READERS_FILE).exists()


def has_niceness(pid: int) -> bool:
    """It has begun: what ends it with its parent comes before."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[16]) > 0


def is_zombie(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"


def children(pid: int) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        try:
            fields = (entry / "stat").read_text().rpartition(")")[2].split() if entry.name.isdigit() else None
            if fields is not None and int(fields[1]) == pid and b"compactor" in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
        except OSError:
            continue
    return found


wait_until = partial(waiting.wait_until, timeout_s=20.0, every_s=0)


async def test_it_compacts_batches_that_are_still_in_the_file_of_an_older_format(tmp_path: Path) -> None:
    former = new_store(tmp_path)
    filled(former)
    with contextlib.closing(Store.open(turn_old(former), options())) as store:
        (log,), planner = store.logs(), CompactionProcess(tmp_path)
        try:
            done(store, *(item.write for item in await planned(planner, log)))
        finally:
            await planner.close()
        (last,) = log.read(119, 120, 1)
        assert [(each.offset, each.record.value) for each in contents_of(last).survivors()] == [
            (offset, b"v39") for offset in (117, 118, 119)
        ]
        assert log.state.record_count == 3


def test_a_compaction_ends_when_its_log_is_cut_between_two_reads(store: Store) -> None:
    """Else the keys of records that were cut would outdate those that stay."""
    log = filled(store)
    run = CompactionRun(log, TASK)
    done(store, Truncate(log, 0, 60))
    with pytest.raises(StaleCompactionError):
        next(run.steps())


def keyed(base: int, *keys: bytes, epoch: int = 0) -> LogBatch:
    message = build([NewRecord(key, b"value", 1) for key in keys])
    return LogBatch(base, base + len(keys) - 1, epoch, 1, header_of(message), message.SerializeToString())


def one_step(store: Store, monkeypatch: pytest.MonkeyPatch) -> Compact:
    """Return a step that merges six batches into three, of which the last has another leader epoch."""
    monkeypatch.setattr(compaction, "MERGED_BATCHES", 2)
    log = new_log(store)
    append(store, log, *(keyed(2 * at, b"%d" % at, b"same", epoch=at // 4) for at in range(6)), epoch=1)
    done(store, CheckpointHighWatermark(log, 12))
    run = CompactionRun(log, TASK)
    *steps, _ = run.steps()
    monkeypatch.undo()
    step = Compact(log, run.content, *reduce(CompactionStep.joined, steps))
    assert [base for base, _ in step.rows] == [0, 4, 8]
    return step


@pytest.mark.parametrize("start", [2, 4, 6, 10])
def test_the_rest_of_a_step_is_written_after_the_log_start_has_moved_into_it(
    store: Store, monkeypatch: pytest.MonkeyPatch, start: int
) -> None:
    step = one_step(store, monkeypatch)
    done(store, MoveStart(step.log, 1, start))
    done(store, Compact.of(remaining_steps([step], start)))
    offsets = [one.offset for each in step.log.read(start, 12, 2**20) for one in contents_of(each).survivors()]
    assert offsets == [*range(start, 12, 2), 11]
    check_integrity(store)


def over_two_epochs(step: Compact) -> Compact:
    key = layout.offset_key(step.content[0], 4)
    merged = layout.unpack_batch(key, memoryview(step.rows[1][1]))._replace(last_offset=11)
    return replace(step, rows=(step.rows[0], (4, layout.pack_batch(key, merged, 0, b"") + merged.payload)))


WRONG_PLANS = {
    "not in order": lambda step: Compact.of([step, step]),
    "does not fit at offset 4": lambda step: replace(step, rows=step.rows[::2]),
    "end at 8 instead of 12": lambda step: replace(step, rows=step.rows[:2]),
    "several leader epochs": over_two_epochs,
}


@pytest.mark.parametrize("text", WRONG_PLANS)
def test_a_wrong_plan_changes_nothing(store: Store, monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    step = one_step(store, monkeypatch)
    before = step.log.read(0, 12, 2**20)
    (outcome,) = commit(store, WRONG_PLANS[text](step))
    assert (type(outcome.error), text in str(outcome.error)) == (StaleCompactionError, True)
    assert step.log.read(0, 12, 2**20) == before


async def test_damage_of_the_index_that_it_finds_is_told(store: Store, planner: CompactionProcess) -> None:
    log = filled(store)
    ((key, row),) = rows_of(store, "blocks")
    put(store, "blocks", key, row[:-1] + b"?")
    with pytest.raises(DamagedStoreError, match="replace-store"):
        await planned(planner, log)

"""Readers and compactions beside a running writer see whole logs and no damage, whatever moves and goes meanwhile."""

import asyncio
import contextlib
import os
import random
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest

from penstock.node.partitions.cleanup.log_compactor import CompactionProcess
from penstock.storage import (
    Append,
    CheckpointHighWatermark,
    Committer,
    CreateLog,
    DamagedStoreError,
    DropLog,
    Flush,
    Log,
    LogBatch,
    LogDroppedError,
    MoveStart,
    Outcome,
    Store,
    Truncate,
    Write,
    Writer,
    commit,
    env,
)
from penstock.storage.compaction import CompactionParameters
from penstock.storage.errors import OffsetAboveEndError, OffsetBelowStartError
from tests.storage.integrity import check_integrity
from tests.storage.support import batch, key, new_log, new_store, use_small_limits

ROUNDS = int(os.environ.get("THREAD_ROUNDS", "120"))
LOGS = 4
COMPACTED = 0
MAP_BYTES = 256 * 1024
WAIT_S = 120
TASK = CompactionParameters(now_ms=10, delete_retention_ms=5, min_lag_ms=0, passed_offset=10**9, max_key_bytes=2**20)


@cache
def batch_at(number: int, offset: int, epoch: int) -> LogBatch:
    value = b"%d %d %d " % (number, offset, epoch) * (1, 20, 150)[offset % 3]
    return batch(offset, [offset], epoch=epoch, value=value)


class Running:
    """A store with its writer, to which any thread may write."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.is_over = threading.Event()
        self._waiting: dict[int, Future[Outcome]] = {}
        self.writer = Writer(Committer(store), self._on_commit, self._on_fatal)

    def _on_commit(self, outcomes: list[Outcome]) -> None:
        for outcome in outcomes:
            self._waiting.pop(id(outcome.write)).set_result(outcome)

    def _on_fatal(self, error: BaseException) -> None:
        for future in list(self._waiting.values()):
            future.set_exception(error)

    def done(self, *writes: Write) -> None:
        futures = [self._waiting.setdefault(id(write), Future()) for write in writes]
        for write in writes:
            self.writer.submit(write)
        assert [future.result(WAIT_S).error for future in futures] == [None] * len(writes)

    def write(self, chance: random.Random) -> None:
        """One round."""
        writes: list[Write] = []
        for number in range(LOGS):
            log = self.store.log(key(number))
            writes += [CreateLog(key(number))] if log is None else drawn_writes(log, number, chance)
        self.done(*writes)

    def read(self, seed: int) -> int:
        """Return how many reads were checked."""
        chance, reads = random.Random(seed), 0
        while not self.is_over.is_set():
            number = chance.randrange(LOGS)
            if (log := self.store.log(key(number))) is not None:
                with contextlib.suppress(LogDroppedError, OffsetBelowStartError, OffsetAboveEndError):
                    check_read(log, number, chance)
                    reads += 1
        return reads

    async def compact(self, log: Log) -> None:
        """In a process of its own, which reads segments that are being appended to."""
        self.done(Flush(log))
        process = CompactionProcess(self.store.environment.path)
        try:
            async for planned in process.plan(log, TASK):
                self.done(planned.write)
        finally:
            await process.close()


def drawn_writes(log: Log, number: int, chance: random.Random) -> list[Write]:
    state, draw = log.state, 1 if number == COMPACTED else chance.random()
    end, epoch, mark = state.log_end_offset, max(0, state.acted_epoch), state.high_watermark
    if draw < 0.01:
        return [DropLog(log.key)]
    if draw < 0.1:
        return [Truncate(log, epoch + 1, chance.randint(mark, end))]
    if draw < 0.2:
        return [MoveStart(log, epoch, chance.randint(state.log_start_offset, mark))]
    new = tuple(batch_at(number, at, epoch) for at in range(end, end + chance.randint(1, 6)))
    return [Append(log, epoch, new), CheckpointHighWatermark(log, max(mark, end - 12))]


def check_read(log: Log, number: int, chance: random.Random) -> None:
    """What was committed before a read is in it."""
    state = log.state
    start = chance.randint(max(state.log_start_offset, state.high_watermark - 40), state.high_watermark)
    found = log.read(start, 2**40, 2**30)
    assert (found[-1].last_offset + 1 if found else start) >= state.high_watermark
    assert not found or found[0].base_offset <= start <= found[0].last_offset
    for one, other in pairwise(found):
        assert one.last_offset + 1 == other.base_offset
        assert one.leader_epoch <= other.leader_epoch
    if number != COMPACTED:
        assert found == [batch_at(number, each.base_offset, each.leader_epoch) for each in found]
        if start < state.high_watermark:
            assert log.find_timestamp(start, 2**40) == (start, start) or log.state.log_start_offset > start
    summaries = log.summaries(0, 2**40, 20)
    assert all(one.last_offset + 1 == other.base_offset for one, other in pairwise(summaries))
    assert log.dirty_bytes() >= 0
    assert log.epochs() or not found or log.state.acted_epoch > state.acted_epoch


@pytest.fixture
def running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Running]:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(commit, "RELEASE_MS", 0)
    monkeypatch.setattr(env, "MAP_BYTES", MAP_BYTES)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    with contextlib.closing(new_store(tmp_path, durability="os", journal_bytes=2**17, ballast_bytes=0)) as store:
        running = Running(store)
        yield running
        running.writer.stop()
    sys.setswitchinterval(interval)


@pytest.mark.long
def test_readers_and_compactions_beside_the_writer(running: Running) -> None:
    store, told, seed = running.store, list[DamagedStoreError](), random.randrange(2**32)
    print(f"seed {seed}")
    chance, compacted, rounds = random.Random(seed), new_log(store, COMPACTED), 0
    store.on_damage(told.append)
    running.writer.start()
    with ThreadPoolExecutor(3) as threads:
        readers = [threads.submit(running.read, seed + number) for number in range(2)]
        try:
            while rounds < ROUNDS or not compacted.state.cleaned_offset:
                compaction = threads.submit(asyncio.run, running.compact(compacted))
                while not compaction.done():
                    running.write(chance)
                    rounds += 1
                compaction.result()
        finally:
            running.is_over.set()
        assert all(reader.result() for reader in readers)
    assert running.writer.stop()
    assert told == []
    check_integrity(store)
    assert compacted.state.record_count < compacted.state.log_end_offset
    assert store.environment.lmdb.info()["map_size"] > MAP_BYTES
    assert max(store.segments.files()) > len(store.environment.segments.lengths()) + 1, "no segment was removed"

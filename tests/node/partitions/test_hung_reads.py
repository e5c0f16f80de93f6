"""The tasks that go through all logs of a real store get past one whose reads hang, and take one thread for it."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock.node.process import threads
from penstock.node.process.threads import Work, oldest_disk_work
from penstock.node.services.admin.cluster_service import list_logs
from penstock.protocol.errors import PenstockError
from penstock.storage import CheckpointHighWatermark, Log, Store
from penstock.v1.cluster_service_pb2 import ListLogsRequest
from tests.node.partitions import test_cleaner, test_log_compactor
from tests.node.partitions.scrub.test_scrubber import new_scrubber
from tests.storage.hanging import BATCHES, log_in_a_segment, reads_hanging
from tests.storage.support import done, new_store, use_small_limits
from tests.waiting import until


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(threads, "STALLED_S", 0.0)
    monkeypatch.setattr(threads, "PATIENCE_S", 0.1)
    opened = new_store(tmp_path / "store", durability="os")
    yield opened
    opened.close()


def two_logs(store: Store) -> tuple[Log, Log]:
    logs = log_in_a_segment(store, 1), log_in_a_segment(store, 2)
    done(store, *(CheckpointHighWatermark(log, BATCHES) for log in logs))
    return logs


def is_hanging(log: Log) -> bool:
    oldest = oldest_disk_work()
    return oldest is not None and oldest.key == log.key


async def only_one_thread_hangs(kind: Work) -> None:
    pool = threads._pool_of(asyncio.get_running_loop(), kind)
    await until(lambda: len(pool._jobs) == 1)


async def test_retention(store: Store) -> None:
    bench = test_cleaner.Bench(store, test_cleaner.TopicConfig(retention_bytes=3_000))
    hung, other = bench.partitions = [test_cleaner.Replica(store, log) for log in two_logs(store)]
    hung.high_watermark = other.high_watermark = BATCHES
    with reads_hanging(store, hung.log):
        while not (other.log_start_offset and is_hanging(hung.log)):
            await bench.tick()
        for _ in range(3):
            await bench.tick()
        await only_one_thread_hangs(Work.RETENTION)
    while not hung.log_start_offset:
        await bench.tick()
        await asyncio.sleep(0)


async def test_compaction(store: Store) -> None:
    hung, other = two_logs(store)
    bench = test_log_compactor.Bench(store, hung, test_log_compactor.CONFIG, grows=False)
    bench.others.append(test_log_compactor.Replica(other))
    with reads_hanging(store, hung):
        while not (other.state.cleaned_offset and is_hanging(hung)):
            await bench.compactor.compact_due()
        await bench.compactor.compact_due()
        await only_one_thread_hangs(Work.LOG_SIZES)
    await until(lambda: oldest_disk_work() is None)


async def test_the_list_of_logs(store: Store) -> None:
    hung, other = two_logs(store)
    source, sizes = SimpleNamespace(logs=store.logs, find=lambda _: None), []
    with reads_hanging(store, hung):
        while sizes.count([0, other.state.size_bytes]) < 3 or not is_hanging(hung):
            sizes.append([info.dirty_bytes for info in (await list_logs(1, source, ListLogsRequest())).logs])
        await only_one_thread_hangs(Work.LOG_SIZES)
    await until(lambda: oldest_disk_work() is None)


async def test_a_check_says_that_it_cannot_go_on(store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hung, other = two_logs(store)
    scrubber, attempts = new_scrubber(SimpleNamespace(store=store), tmp_path / "found"), 0
    with reads_hanging(store, hung):
        while (attempts := attempts + 1) <= 3 or not is_hanging(hung):
            with pytest.raises(PenstockError, match=f"reads of partition {hung.key} hang"):
                await scrubber.step(b"", "")
        await only_one_thread_hangs(Work.SCRUB)
        monkeypatch.setattr(threads, "PATIENCE_S", 60.0)
        assert (await scrubber.step(b"", f"{other.key} 0 {BATCHES}")).read_bytes > 0
    await until(lambda: oldest_disk_work() is None)

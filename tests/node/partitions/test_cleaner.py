"""When the cleaner of a node looks into a log, on a real store."""

from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.partitions.cleanup.cleaner import AGAIN_MS, LOOK_MS, RetentionCleaner, RetentionClock
from penstock.node.process.threads import Work, in_thread_for_each
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import CheckpointHighWatermark, MoveStart, Store
from penstock.storage.layout import BATCH_ROW_BYTES
from penstock.storage.log import Log
from penstock.v1 import common_pb2
from tests.storage.support import append, batch, done, new_log, new_store
from tests.storage.test_compacted_transactions import compact

NOW_MS = 1_000_000


class Replica:
    """What the cleaner asks of a partition that this node leads; counts the looks into its log."""

    is_leader = True
    name = "0 of 'orders'"
    tier = None

    def __init__(self, store: Store, log: Log) -> None:
        self.looks = 0
        self.before_look: Callable[[], object] = lambda: None
        """Happens when the cleaner has decided to look, and before it does."""
        self.high_watermark = 0
        self._store = store
        self.log = log
        self.key = log.key
        self.shell = SimpleNamespace(log=SimpleNamespace(state=log.state, look_at_oldest=self._look))

    @property
    def log_start_offset(self) -> int:
        return self.log.state.log_start_offset

    local_start = log_start_offset

    def _look(self, end: int, look: Any, *, merged: bool) -> Any:
        self.looks += 1
        self.before_look()
        return self.log.look_at_oldest(end, look, merged=merged)

    def move_start(self, start: int) -> None:
        done(self._store, MoveStart(self.log, 0, start))

    def grow(self, *, committed: int) -> None:
        """Another batch of two records, a minute old."""
        append(self._store, self.log, batch(self.log.state.log_end_offset, [NOW_MS - 60_000] * 2))
        self.high_watermark = committed
        self.shell.log.state = self.log.state


class Bench:
    def __init__(self, store: Store, config: TopicConfig) -> None:
        log = new_log(store)
        self.replica = Replica(store, log)
        self.partitions: list[Any] = [self.replica]
        self.is_serving = True
        self.set(config)
        self.cleaner = RetentionCleaner(
            lambda: self.partitions,
            lambda: self._image,
            RetentionClock(lambda: NOW_MS, lambda: True),
            lambda: self.is_serving,
        )
        self._now_ms = 0

    def set(self, config: TopicConfig) -> None:
        self._image: Any = SimpleNamespace(topics={self.replica.key.topic_id: SimpleNamespace(config=config)})

    def cut_off(self) -> None:
        """The node's session with the controller ends."""
        self.is_serving = False

    async def tick(self, after_ms: int = AGAIN_MS) -> None:
        self._now_ms += after_ms
        self.cleaner.tick(self._now_ms)
        if self.cleaner._worker is not None:
            await self.cleaner._worker


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    opened = new_store(tmp_path / "store", durability="os")
    yield opened
    opened.close()


SIZE = BATCH_ROW_BYTES + len(batch(0, [NOW_MS] * 2).payload)
"""Of each batch of a Replica."""
BY_TIME = TopicConfig(retention_time_ms=1_000)


async def test_a_log_without_anything_committed_costs_nothing(store: Store) -> None:
    bench = Bench(store, BY_TIME)
    await bench.tick()
    await bench.tick()
    assert bench.replica.looks == 0
    bench.replica.grow(committed=2)
    await bench.tick()
    assert bench.replica.log_start_offset == 2
    bench.replica.shell.log.state = bench.replica.log.state
    looks = bench.replica.looks
    await bench.tick()
    assert bench.replica.looks == looks, "all went: nothing is there to be looked at"


async def test_a_log_of_which_nothing_could_be_found_out_is_looked_at_again(store: Store) -> None:
    """Its first batch is not committed to its end; later it is."""
    bench = Bench(store, BY_TIME)
    bench.replica.grow(committed=1)
    await bench.tick()
    await bench.tick()
    assert (bench.replica.log_start_offset, bench.replica.looks) == (0, 1)
    bench.replica.high_watermark = 2
    await bench.tick(LOOK_MS)
    assert bench.replica.log_start_offset == 2


@pytest.mark.parametrize("removal", ["trim", "compaction"])
async def test_retention_does_not_wait_for_a_record_that_is_gone(store: Store, removal: str) -> None:
    bench = Bench(store, BY_TIME)
    replica = bench.replica
    append(store, replica.log, batch(0, [NOW_MS + 3_600_000] * 2))
    replica.grow(committed=4)
    await bench.tick()
    await bench.tick()
    assert (replica.log_start_offset, replica.looks) == (0, 1)
    done(store, CheckpointHighWatermark(replica.log, 4))
    replica.move_start(2) if removal == "trim" else compact(store, replica.log)
    replica.shell.log.state = replica.log.state
    await bench.tick()
    assert replica.log_start_offset == 4


async def test_a_start_that_did_not_move_is_requested_again(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(store, BY_TIME)
    replica = bench.replica
    replica.grow(committed=4)
    append(store, replica.log, batch(2, [NOW_MS] * 2))
    replica.shell.log.state = replica.log.state
    with monkeypatch.context() as patch:
        patch.setattr(replica, "move_start", lambda _: None)
        await bench.tick()
    await bench.tick()
    replica.shell.log.state = replica.log.state
    await bench.tick()
    assert (replica.log_start_offset, replica.looks) == (2, 2), "a move of its own costs no further look"


async def test_what_is_known_of_partitions_that_went_away_is_forgotten(store: Store) -> None:
    bench = Bench(store, BY_TIME)
    bench.replica.grow(committed=2)
    await bench.tick()
    bench.partitions.clear()
    await bench.tick()
    assert not bench.cleaner._known


@pytest.mark.parametrize("setting", ["restoring", "mirror"])
async def test_nothing_is_deleted_while_the_topic_is_being_restored_or_mirrored(store: Store, setting: str) -> None:
    bench = Bench(store, TopicConfig(retention_time_ms=1_000, **{setting: "set"}))
    bench.replica.grow(committed=2)
    await bench.tick()
    assert bench.replica.looks == 0


async def test_rule_22_what_was_read_decides_nothing_once_the_session_is_over(store: Store) -> None:
    bench = Bench(store, BY_TIME)
    bench.replica.grow(committed=2)
    bench.replica.before_look = bench.cut_off
    await bench.tick()
    looks = bench.replica.looks
    await bench.tick()
    assert (bench.replica.log_start_offset, bench.replica.looks) == (0, looks)
    bench.is_serving, bench.replica.before_look = True, lambda: None
    await bench.tick()
    assert bench.replica.log_start_offset == 2


async def test_rule_22_what_was_read_decides_nothing_under_other_settings(store: Store) -> None:
    bench = Bench(store, BY_TIME)
    bench.replica.grow(committed=2)
    bench.replica.before_look = lambda: bench.set(TopicConfig(retention_time_ms=None))
    await bench.tick()
    await bench.tick()
    assert bench.replica.looks > 0
    assert bench.replica.log_start_offset == 0


async def test_what_a_trim_has_just_deleted_does_not_count_as_left(store: Store) -> None:
    bench = Bench(store, TopicConfig(retention_bytes=2 * SIZE))
    for committed in (2, 4, 6, 8):
        bench.replica.grow(committed=committed)
    bench.replica.before_look = lambda: bench.replica.move_start(4)
    await bench.tick()
    assert (bench.replica.looks, bench.replica.log_start_offset) == (1, 4)


async def test_what_a_compaction_has_just_removed_does_not_count_as_left(store: Store) -> None:
    """Each batch has the same two keys, so that only the last one keeps its records."""
    bench = Bench(
        store, TopicConfig(cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT_AND_DELETE, retention_bytes=2 * SIZE)
    )
    for committed in (2, 4, 6, 8):
        bench.replica.grow(committed=committed)
    done(store, CheckpointHighWatermark(bench.replica.log, 8))
    bench.replica.before_look = lambda: compact(store, bench.replica.log)
    await bench.tick()
    assert bench.replica.log.state.record_count == 2
    assert (bench.replica.looks, bench.replica.log_start_offset) == (1, 0)


async def test_what_is_not_committed_does_not_count_as_left(store: Store) -> None:
    """It may never be: the next leader may not have it."""
    bench = Bench(store, TopicConfig(retention_bytes=SIZE))
    for committed in (2, 4, 4, 4):
        bench.replica.grow(committed=committed)
    await bench.tick()
    assert (bench.replica.looks, bench.replica.log_start_offset) == (1, 2)


async def test_due_logs_are_read_in_portions(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """So the starts of many logs do not move in one commit."""
    monkeypatch.setattr("penstock.node.partitions.cleanup.cleaner.LOGS_AT_ONCE", 3)
    bench, portions = Bench(store, BY_TIME), []
    bench.partitions += [Replica(store, new_log(store, 1, partition)) for partition in range(1, 12)]

    async def counted(kind: Work, reads: Any) -> Any:
        portions.append(len(reads))
        return await in_thread_for_each(kind, reads)

    monkeypatch.setattr("penstock.node.partitions.cleanup.cleaner.in_thread_for_each", counted)
    for replica in bench.partitions:
        replica.grow(committed=2)
    await bench.tick()
    assert [replica.log_start_offset for replica in bench.partitions] == [2] * 12
    assert portions == [3, 3, 3, 2, 1]


async def test_many_growing_logs_get_fewer_checks(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.node.partitions.cleanup.cleaner.PAUSE_FOR_EACH_MS", AGAIN_MS // 2)
    bench = Bench(store, TopicConfig(retention_bytes=SIZE))
    bench.partitions += [Replica(store, new_log(store, 1, partition)) for partition in range(1, 10)]
    for second in range(1, 21):
        for replica in bench.partitions:
            replica.grow(committed=2 * second)
        await bench.tick()
    assert sum(replica.looks for replica in bench.partitions) <= 10 + 20 * 2.5
    assert all(replica.log_start_offset >= 2 * (20 - 6) for replica in bench.partitions)


async def test_rule_30_a_jump_is_noticed_before_the_new_time_is_used(store: Store) -> None:
    bench, trust, wall_ms = Bench(store, TopicConfig(retention_time_ms=3_600_000)), ClockSkewDetector(), NOW_MS
    trust.on_cluster_time(NOW_MS, 0)
    trust.observe(NOW_MS, 0)
    bench.cleaner._wall = RetentionClock.judged_by(trust, lambda: wall_ms, lambda: 0)
    bench.replica.grow(committed=2)
    await bench.tick()
    assert trust.trusted
    wall_ms += 7_200_000
    await bench.tick()
    assert (bench.replica.log_start_offset, trust.trusted) == (0, False)

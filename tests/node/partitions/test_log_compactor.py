"""When the compactor of a node takes up a log again, on a real store."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from penstock.node.partitions.cleanup import log_compactor
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.cleanup.log_compactor import CompactionLimits, LogCompactor, PlannedCompactionWrite
from penstock.node.partitions.cleanup.policy import PAUSE_MS
from penstock.node.partitions.cleanup.tombstone_holds import TombstoneHold
from penstock.node.partitions.compaction_bounds import CompactionBounds
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.raft.metadata.prefix_quotas import PrefixQuotaInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import CheckpointHighWatermark, Compact, LogBatch, MoveStart, Store, Truncate, Write, compaction
from penstock.storage.batch_records import contents_of
from penstock.storage.compaction import ENTRY_BYTES, CompactionParameters, CompactionRun, CompactionSummary
from penstock.storage.log import Log
from penstock.v1 import common_pb2
from tests.storage.support import append, batch, commit, done, new_log, new_store

NOW_MS = 1_000_000
BATCHES = 40
VALUE = bytes(100_000)
"""So many are much more than what a small log holds (node.cleanup.schedule.SMALL_BYTES)."""


@dataclass
class Replica:
    """What the compactor asks of a partition."""

    log: Log
    passed_offset: int = 0
    name: str = "0 of 'orders'"
    failed: bool = False
    is_leader: bool = False
    compaction: CompactionBounds = field(default_factory=CompactionBounds)

    @property
    def high_watermark(self) -> int:
        return self.log.state.high_watermark

    @property
    def key(self) -> Any:
        return self.log.key

    @property
    def shell(self) -> Any:
        return self

    def begin_removal(self, tombstones_below: int) -> bool:
        if tombstones_below and self.compaction.limit(0) is not None:
            return False
        return tombstones_below <= max(self.passed_offset, self.log.state.tombstones_below)

    def end_removal(self) -> None:
        pass


class Bench:
    """A compactor over one log and `others`, its compactions planned in this process."""

    def __init__(
        self, store: Store, log: Log, config: TopicConfig, *, grows: bool = True, key_bytes: int = 1 << 20
    ) -> None:
        self.runs = self.questions = 0
        self.holds = {}
        self.now_ms = NOW_MS
        self.is_reserve_low = False
        self.when_planned: Callable[[], None] = lambda: None
        self.before_compact: Callable[[], object] = lambda: None
        self.replica = Replica(log)
        self.others: list[Replica] = []
        self.closed = asyncio.Event()
        self._grows = grows
        self._store = store
        self.log = log
        topic = self.topic = SimpleNamespace(name="ads.t", config=config, internal=False)
        self.quotas = {}
        self.compactor = LogCompactor(
            lambda: [self.replica, *self.others],  # type: ignore[list-item]  # all that is asked of it
            lambda: SimpleNamespace(topics={log.key.topic_id: topic}, prefix_quotas=self.quotas),  # type: ignore[arg-type, return-value]
            self._submit,
            self,
            RetentionClock(lambda: self.now_ms, lambda: True),
            CompactionLimits(1, key_bytes, 1 << 20, lambda: self.is_reserve_low),
            on_damage=lambda _: None,
            find_holds=self._find_holds,
        )

    async def _find_holds(self, topic_ids):
        self.questions += 1
        return self.holds

    def _submit(self, write: Write) -> None:
        if isinstance(write, Compact):
            self.before_compact()
        self.compactor.on_outcomes(commit(self._store, write))

    async def close(self) -> None:
        self.closed.set()

    async def plan(self, log: Log, task: CompactionParameters) -> AsyncGenerator[PlannedCompactionWrite]:
        self.runs += 1
        run = CompactionRun(log, task)
        self.when_planned()
        for item in run.steps():
            if isinstance(item, CompactionSummary):
                at = item.cleaned_offset
                write = Compact(log, run.content, at, at, (), (), cleaned_offset=at)
                yield PlannedCompactionWrite(
                    write, last=True, due_ms=item.due_ms, is_partial=item.is_partial, held_offset=item.held_offset
                )
            else:
                yield PlannedCompactionWrite(Compact(log, run.content, *item[:5]))
        if self._grows:
            self.more()

    def long_after(self) -> None:
        """The pause after a compaction is over."""
        for past in self.compactor._past.values():
            past.ended_s -= PAUSE_MS / 1000

    def more(self) -> None:
        """A log of a busy topic grows meanwhile."""
        append(self._store, self.log, batch(self.log.state.log_end_offset, [NOW_MS], value=VALUE))


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    opened = new_store(tmp_path / "store", durability="os")
    yield opened
    opened.close()


def grown(store: Store) -> Log:
    log = new_log(store)
    append(store, log, *(batch(at, [NOW_MS], value=VALUE) for at in range(BATCHES)))
    return log


CONFIG = replace(TopicConfig(), cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT, min_dirty_ratio=0.0)


def record(at: int, key: bytes, value: bytes | None, time_ms: int = NOW_MS) -> LogBatch:
    message = build([NewRecord(key, value, time_ms)])
    payload = message.SerializeToString()
    return LogBatch(at, at, 0, NOW_MS, header_of(message), payload, common_pb2.TIMESTAMP_TYPE_CREATE)


async def test_a_deleted_key_stays_deleted_if_the_start_moves_during_a_compaction(store: Store) -> None:
    log = new_log(store)
    written = [(b"x", b"1"), (b"k", b"1"), (b"x", b"2"), (b"k", None), (b"z", b"1")]
    append(store, log, *(record(at, *each) for at, each in enumerate(written)))
    done(store, CheckpointHighWatermark(log, len(written)))
    bench = Bench(store, log, replace(CONFIG, delete_retention_ms=0), grows=False)
    bench.replica.passed_offset = 100
    bench.before_compact = lambda: done(store, MoveStart(log, 0, 1))
    await bench.compactor.compact_due()
    assert (log.state.log_start_offset, log.state.cleaned_offset) == (1, len(written))
    for at in range(5, 8):
        append(store, log, record(at, b"z", b"more"))
        done(store, CheckpointHighWatermark(log, at + 1))
        bench.long_after()
        await bench.compactor.compact_due()
    batches = [each for each in log.read(1, 8, 1 << 20) if each.header.record_count]
    assert [one.key for each in batches for one in contents_of(each).survivors()] == [b"x", b"z"]


@pytest.mark.parametrize("by", [1, 3, 7, 50])
async def test_a_compaction_is_finished_although_the_start_moves_before_each_write(
    store: Store, monkeypatch: pytest.MonkeyPatch, by: int
) -> None:
    """As under retention, in a topic that is written steadily. The start ends up inside steps, and beyond them."""
    monkeypatch.setattr(compaction, "MERGED_BATCHES", 5)
    monkeypatch.setattr(log_compactor, "GROUP_WRITES", 2)
    log, count = new_log(store), 60
    written = [(b"%d" % (at if at % 2 else at % 10), None if at % 7 == 0 else b"v") for at in range(count)]
    append(store, log, *(record(at, *each) for at, each in enumerate(written)))
    done(store, CheckpointHighWatermark(log, count))
    bench, moves = Bench(store, log, CONFIG, grows=False), [3 * by, 2 * by, by]

    def moving_the_start() -> None:
        if moves:
            done(store, MoveStart(log, 0, min(moves.pop(), count - 8)))

    bench.before_compact = moving_the_start
    await bench.compactor.compact_due()
    start, latest = log.state.log_start_offset, {key: at for at, (key, _) in enumerate(written)}
    left = [one for each in log.read(start, count, 1 << 20) for one in contents_of(each).survivors()]
    assert (bench.runs, log.state.cleaned_offset, log.state.record_count) == (1, count, len(left))
    assert start >= by
    assert [(one.offset, one.key, one.is_tombstone) for one in left] == [
        (at, key, value is None) for at, (key, value) in enumerate(written) if at >= start and latest[key] == at
    ]


async def test_a_compaction_whose_log_was_cut_meanwhile_removes_nothing(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an unclean election, the record that has superseded the first one is gone."""
    monkeypatch.setattr(compaction, "MERGED_BATCHES", 1)
    monkeypatch.setattr(log_compactor, "GROUP_WRITES", 1)  # so the first write names no batch that was cut
    log = new_log(store)
    append(store, log, record(0, b"k", b"1"), record(1, b"x", b"1"), record(2, b"k", b"2"))
    done(store, CheckpointHighWatermark(log, 3))
    bench = Bench(store, log, CONFIG, grows=False)
    bench.before_compact = lambda: done(store, Truncate(log, 1, 2))
    await bench.compactor.compact_due()
    assert (log.read(0, 3, 1 << 20), log.state.cleaned_offset) == ([record(0, b"k", b"1"), record(1, b"x", b"1")], 0)


def test_a_write_of_several_steps_tells_its_replica_of_all(store: Store) -> None:
    """The replica takes from it where tombstones are gone (rule 19), and what to drop from its tail."""
    log = new_log(store)
    first, second = (Compact(log, (1, 0), at, at + 2, ((at, 9),), ((at, b"row"),), at) for at in (0, 5))
    write = Compact.of([first, second, Compact(log, (1, 0), 9, 9, (), (), cleaned_offset=9)])
    assert (write.start, write.end, write.tombstones_below, write.cleaned_offset) == (0, 7, 5, 9)
    assert write.rows == first.rows + second.rows


async def test_a_log_is_not_taken_up_while_its_records_are_young(store: Store) -> None:
    """It would be read on and on, for nothing."""
    bench = Bench(store, grown(store), replace(CONFIG, min_compaction_lag_ms=1_000))
    done(store, CheckpointHighWatermark(bench.log, BATCHES))
    assert not await bench.compactor.compact_due()
    assert bench.runs == 0


async def test_a_log_of_which_nothing_is_noted_as_committed_is_not_taken_up(store: Store) -> None:
    bench = Bench(store, grown(store), CONFIG)
    assert not await bench.compactor.compact_due()
    done(store, CheckpointHighWatermark(bench.log, BATCHES))
    assert await bench.compactor.compact_due()
    assert bench.log.state.cleaned_offset == BATCHES
    assert bench.log.state.record_count == 2  # the latest of the one key, and one more since


async def test_tombstones_that_wait_for_a_replica_are_not_looked_at_until_it_is_back(store: Store) -> None:
    """Each look reads the whole log, and a replica may be away for days."""
    log = new_log(store)
    append(store, log, *(batch(at, [NOW_MS], value=VALUE) for at in range(BATCHES)))
    append(store, log, batch(BATCHES, [NOW_MS], value=None))
    done(store, CheckpointHighWatermark(log, BATCHES + 1))
    bench = Bench(store, log, replace(CONFIG, delete_retention_ms=0), grows=False)
    assert await bench.compactor.compact_due()
    bench.long_after()
    assert await bench.compactor.compact_due(), "its time is over at once, but a replica has not passed it"
    bench.long_after()
    assert not await bench.compactor.compact_due()
    assert (bench.runs, log.state.record_count) == (2, 1)
    bench.replica.passed_offset = BATCHES + 1
    assert await bench.compactor.compact_due()
    assert log.state.record_count == 0


async def test_rule_133_a_held_log_is_read_again_only_when_its_group_has_moved(store, monkeypatch):
    """Each look reads the whole log, and each question goes to all coordinators."""
    log = new_log(store)
    append(store, log, record(0, b"k", b"1"), record(1, b"k", None), record(2, b"z", b"1"))
    done(store, CheckpointHighWatermark(log, 3))
    bench = Bench(store, log, CONFIG, grows=False)
    bench.replica.passed_offset, bench.holds = 3, {log.key: TombstoneHold(1, "group 'g'")}
    monkeypatch.setattr(log_compactor, "monotonic_ms", lambda: bench.now_ms)

    async def after(elapsed_ms):
        bench.now_ms += elapsed_ms
        bench.long_after()
        await bench.compactor.compact_due()
        return bench.runs, bench.questions, log.state.tombstones_below

    assert await after(0) == (1, 0, 0)
    assert await after(CONFIG.delete_retention_ms) == (2, 1, 0)
    assert await after(PAUSE_MS - 1) == (2, 1, 0)
    assert await after(1) == (2, 2, 0)
    bench.holds = {log.key: TombstoneHold(2, "group 'g'")}
    assert await after(PAUSE_MS) == (3, 3, 2)
    assert await after(PAUSE_MS) == (3, 3, 2)


async def test_rule_133_internal_topics_wait_for_no_group(store):
    log = new_log(store)
    append(store, log, record(0, b"k", None), record(1, b"z", b"1"))
    done(store, CheckpointHighWatermark(log, 2))
    bench = Bench(store, log, CONFIG, grows=False)
    bench.replica.passed_offset, bench.holds = 2, {log.key: TombstoneHold(0, "group 'g'")}
    assert await bench.compactor.compact_due()
    bench.topic.internal = True
    bench.now_ms += CONFIG.delete_retention_ms
    bench.long_after()
    assert await bench.compactor.compact_due()
    assert (bench.questions, log.state.tombstones_below) == (0, 1)


async def test_a_node_that_starts_knows_which_tombstones_wait(store: Store) -> None:
    """Without new records nothing else would cause a compaction, and they stayed for ever."""
    log = new_log(store)
    append(store, log, batch(0, [NOW_MS], value=VALUE), batch(1, [NOW_MS], value=None))
    done(store, CheckpointHighWatermark(log, 2))
    kept = replace(CONFIG, delete_retention_ms=1_000)
    assert await Bench(store, log, kept, grows=False).compactor.compact_due()
    assert log.state.record_count == 1
    for config, is_due in ((kept, False), (replace(CONFIG, delete_retention_ms=0), True)):
        started = Bench(store, log, config, grows=False)
        started.replica.passed_offset = 2
        assert await started.compactor.compact_due() == is_due
    assert log.state.record_count == 0


async def test_rule_19_a_tombstone_stays_if_a_replica_has_appeared_since_the_compaction_began(store: Store) -> None:
    log = new_log(store)
    append(store, log, *(batch(at, [NOW_MS], value=VALUE) for at in range(BATCHES)))
    append(store, log, batch(BATCHES, [NOW_MS], value=None))
    done(store, CheckpointHighWatermark(log, BATCHES + 1))
    bench = Bench(store, log, replace(CONFIG, delete_retention_ms=0), grows=False)
    for _ in range(2):
        assert await bench.compactor.compact_due()
        bench.long_after()
    bench.replica.passed_offset = BATCHES + 1
    bench.when_planned = lambda: setattr(bench.replica, "passed_offset", 0)
    assert await bench.compactor.compact_due()
    assert (log.state.record_count, log.state.tombstones_below) == (1, 0)
    bench.long_after()
    bench.replica.passed_offset, bench.when_planned = BATCHES + 1, lambda: None
    assert await bench.compactor.compact_due(), "the replica has passed it again"
    assert log.state.record_count == 0


def with_logs(store: Store, count: int) -> Bench:
    """Logs of one topic, each with two records of one key."""
    logs = [new_log(store, partition=partition) for partition in range(count)]
    for log in logs:
        append(store, log, batch(0), batch(1))
        done(store, CheckpointHighWatermark(log, 2))
    bench = Bench(store, logs[0], CONFIG, grows=False)
    bench.others = [Replica(log) for log in logs[1:]]
    return bench


async def test_each_log_is_looked_at_once_and_the_planner_is_closed_after_all(store: Store) -> None:
    bench = with_logs(store, 20)
    with mock.patch.object(log_compactor, "_look_at", wraps=log_compactor._look_at) as look_at:
        running = asyncio.create_task(bench.compactor.run())
        await bench.closed.wait()
        running.cancel()
    assert (bench.runs, look_at.call_count) == (20, 20)
    assert [log.state.record_count for log in store.logs()] == [1] * 20


async def test_a_round_leaves_the_logs_of_a_topic_that_is_no_longer_compacted(store: Store) -> None:
    bench = with_logs(store, 3)
    bench.when_planned = lambda: setattr(bench.topic, "config", TopicConfig())
    assert await bench.compactor.compact_due()
    assert [log.state.record_count for log in store.logs()] == [1, 2, 2]


async def test_a_round_leaves_a_replica_that_has_gone_meanwhile(store: Store) -> None:
    bench = with_logs(store, 3)
    bench.when_planned = lambda: setattr(bench.others[0], "failed", True)
    assert await bench.compactor.compact_due()
    assert [log.state.record_count for log in store.logs()] == [1, 2, 1]


async def test_passes_go_on_below_the_dirty_ratio_until_all_keys_were_seen(store: Store) -> None:
    log = new_log(store)
    for offset in range(40):
        message = build([NewRecord(b"%d" % (offset % 20), b"value", NOW_MS)])
        append(store, log, LogBatch(offset, offset, 0, NOW_MS, header_of(message), message.SerializeToString()))
    done(store, CheckpointHighWatermark(log, 40))
    bench = Bench(store, log, replace(CONFIG, min_dirty_ratio=0.5), grows=False, key_bytes=5 * ENTRY_BYTES)
    while await bench.compactor.compact_due():
        bench.long_after()
    assert (bench.runs, log.state.record_count) == (8, 20)
    bench.more()
    done(store, CheckpointHighWatermark(log, 41))
    bench.topic.config = replace(CONFIG, min_dirty_ratio=1.0)
    assert not await bench.compactor.compact_due(), "then the ratio counts again"


@pytest.mark.parametrize("is_backfill", [False, True])
async def test_an_old_record_is_not_merged_into_ever_newer_batches_that_retention_keeps(
    store: Store, monkeypatch: pytest.MonkeyPatch, is_backfill: bool
) -> None:
    monkeypatch.setattr(log_compactor, "MAX_REST_S", 0)
    config = TopicConfig(
        cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT_AND_DELETE, retention_time_ms=8 * 60_000, min_dirty_ratio=0
    )
    log = new_log(store)
    bench = Bench(store, log, config, grows=False)
    for at in range(12):
        made = record(at, b"once" if at == 1 else b"often", b"v", at * 25_000)
        append(store, log, made if is_backfill else made._replace(append_time_ms=at * 25_000))
        done(store, CheckpointHighWatermark(log, at + 1))
        bench.long_after()
        await bench.compactor.compact_due()
    assert log.state.record_count == 2
    first = log.read(0, 12, 2**20)[0]
    assert (first.header.max_timestamp_ms, first.header.record_count) == (25_000, 1)
    assert first.last_offset >= 2
    assert is_backfill or first.append_time_ms < 60_000


async def test_rule_30_nothing_is_compacted_without_a_clock_to_be_trusted(store: Store) -> None:
    """A tombstone would wait from a time long ago, and young records would count as old."""
    log, is_trusted = new_log(store), False
    bench = Bench(store, log, TopicConfig(cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT), grows=False)
    bench.compactor._wall = RetentionClock(lambda: NOW_MS, lambda: is_trusted)
    append(store, log, record(0, b"key", VALUE), record(1, b"key", None))
    done(store, CheckpointHighWatermark(log, 2))
    assert not await bench.compactor.compact_due()
    is_trusted = True
    assert await bench.compactor.compact_due()
    assert (bench.runs, log.state.record_count) == (1, 1)


async def test_a_safepoint_limits_compaction_and_does_not_delay_it_afterwards(store, monkeypatch):
    monkeypatch.setattr(log_compactor, "monotonic_ms", lambda: 0)
    log = grown(store)
    done(store, CheckpointHighWatermark(log, BATCHES))
    bench = Bench(store, log, CONFIG, grows=False)
    bench.replica.compaction.set_safepoint(1, 3, 0)
    for _ in range(2):
        await bench.compactor.compact_due()
    assert (log.state.cleaned_offset, bench.runs) == (3, 1)
    bench.replica.compaction.end_safepoint(1)
    await bench.compactor.compact_due()
    assert log.state.cleaned_offset == BATCHES


async def test_tombstones_that_a_safepoint_has_saved_go_after_it(store, monkeypatch):
    monkeypatch.setattr(log_compactor, "monotonic_ms", lambda: 0)
    log = new_log(store)
    append(store, log, record(0, b"k", None), record(1, b"z", b"1"))
    done(store, CheckpointHighWatermark(log, 2))
    bench = Bench(store, log, replace(CONFIG, delete_retention_ms=0), grows=False)
    bench.replica.passed_offset, safepoints = 2, bench.replica.compaction
    removed = []
    for when_planned in (lambda: None, lambda: safepoints.set_safepoint(1, 2, 0), lambda: None):
        bench.when_planned = when_planned
        await bench.compactor.compact_due()
        removed.append(log.state.tombstones_below)
        safepoints.end_safepoint(1)
        bench.long_after()
    assert removed == [0, 0, 1]


@pytest.mark.parametrize("internal", [False, True])
async def test_an_internal_topic_is_compacted_early_when_the_reserve_is_low(store, internal):
    log = new_log(store)
    append(store, log, *(batch(at, [NOW_MS], value=bytes(1_000)) for at in range(100)))
    commit(store, CheckpointHighWatermark(log, 100))
    config = TopicConfig(cleanup_policy=common_pb2.CLEANUP_POLICY_COMPACT, min_compaction_lag_ms=600_000)
    bench = Bench(store, log, config, grows=False)
    bench.topic.internal = internal
    assert not await bench.compactor.compact_due()
    bench.is_reserve_low = True
    await bench.compactor.compact_due()
    assert log.state.record_count == (1 if internal else 100)


@pytest.mark.parametrize(("used", "dirty", "is_due"), [(79, 10, False), (80, 10, True), (80, 1, False), (100, 1, True)])
async def test_a_teams_topic_is_compacted_sooner_as_its_quota_fills(store, used, dirty, is_due):
    """At the quota no write can raise the dirty ratio, so the team would stay there with all its keys deleted."""
    log = new_log(store)
    append(store, log, batch(0, [NOW_MS], value=bytes(100_000)))
    commit(store, CheckpointHighWatermark(log, 1))
    bench = Bench(store, log, replace(CONFIG, min_dirty_ratio=0.5), grows=False)
    assert await bench.compactor.compact_due()
    bench.long_after()
    append(store, log, batch(1, [NOW_MS], value=bytes(1_000 * dirty)))
    commit(store, CheckpointHighWatermark(log, 2))
    bench.quotas["ads."] = PrefixQuotaInfo({"stored_bytes": 100}, {"stored_bytes": used})
    assert await bench.compactor.compact_due() == is_due

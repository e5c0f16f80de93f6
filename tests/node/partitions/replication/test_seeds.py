"""Seeds in portions, over real gRPC and real stores (rule 14)."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.node.partitions.replication import shell, source
from penstock.node.partitions.replication.shell import RetentionPause
from penstock.node.partitions.replication.wire import SEED_CREDIT
from penstock.protocol.batch import request_stamp
from penstock.storage import Log, ResetLog, SeedPortion, StageSeed, StorageError, Write
from tests.node.partitions.replication.cluster import KEY, NODES, TestCluster, request_of, send
from tests.storage.integrity import row_counts
from tests.waiting import until

IDS = 12
PORTION = 2


class Scene:
    """Node 3 has missed IDS request ids, which the others have trimmed. The test starts it again."""

    def __init__(self, cluster: TestCluster, patch: pytest.MonkeyPatch) -> None:
        self.cluster, self.leader, self.follower = cluster, cluster.nodes[1], cluster.nodes[3]
        self.writes: list[Write] = []
        """Of the follower."""
        self.held: list[Write] | None = None
        """Writes that do not reach its writer."""
        self.reads: list[threading.Thread] = []
        read = Log.seed_portion

        def noted(log: Log, first_id: int, limit: int | None) -> SeedPortion:
            self.reads.append(threading.current_thread())
            return read(log, first_id, limit)

        patch.setattr(Log, "seed_portion", noted)

    async def publish(self, number: int) -> tuple[int, bool]:
        result = await send(self.cluster.leader.partition, request_of(b"", stamp=request_stamp(f"r{number}")))
        return result.base_offset, result.duplicate

    async def start_follower(self, *, stall: bool = False) -> None:
        """With `stall`, its writer gets no portion until `resume`, and the leader has used up its credit."""
        await self.follower.start()
        self.follower.replicas.submit = self._submit
        if stall:
            self.held = held = []
            await until(lambda: len(held) >= SEED_CREDIT, what="the first portions")

    def _submit(self, write: Write) -> None:
        self.writes.append(write)
        if self.held is not None and (self.held or isinstance(write, StageSeed)):
            self.held.append(write)
        else:
            self.follower.writer.submit(write)

    def resume(self, change: Callable[[list[Write]], list[Write]] = list) -> None:
        held, self.held = self.held or [], None
        for write in change(held):
            self.follower.writer.submit(write)

    def resets(self) -> list[tuple[int, int, int]]:
        """Start, number of portions, and of other producers."""
        found = [write for write in self.writes if isinstance(write, ResetLog)]
        return [(write.seed.start_offset, write.portions, len(write.seed.producers)) for write in found]

    async def check(self, ids: int = IDS) -> None:
        """The follower gets in sync, keeps nothing twice, and as leader knows each request id."""
        await self.cluster.until_isr(NODES)
        self.cluster.elect(3)
        await self.cluster.until_leading(3)
        await self.cluster.until_isr(NODES)
        assert [await self.publish(number) for number in range(ids)] == [(number, True) for number in range(ids)]
        await until(lambda: not self.follower.store.garbage, what="the sweeps")
        assert not self.follower.store.staged


@pytest.fixture
async def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    monkeypatch.setattr(source, "PORTION_PRODUCERS", PORTION)
    scene = Scene(TestCluster(tmp_path), monkeypatch)
    await scene.cluster.start()
    await scene.follower.stop()
    await scene.cluster.until_isr((1, 2))
    await asyncio.gather(*(scene.publish(number) for number in range(IDS)))
    await scene.leader.partition.trim(None, None, 60)
    yield scene
    await scene.cluster.stop()


async def test_rule_14_a_seed_is_read_in_threads_and_goes_in_portions_as_the_follower_stores_them(scene: Scene) -> None:
    await scene.start_follower(stall=True)
    assert await scene.publish(IDS) == (IDS, False)
    assert len(scene.reads) == SEED_CREDIT
    scene.resume()
    await scene.check(IDS + 1)
    assert threading.current_thread() not in scene.reads
    assert max(len(write.producers) for write in scene.writes if isinstance(write, StageSeed)) == PORTION
    assert [(start, others) for start, _, others in scene.resets()] == [(IDS, 0)]


async def test_rule_14_a_seed_begins_again_if_the_log_is_trimmed_between_its_portions(scene: Scene) -> None:
    await scene.start_follower(stall=True)
    for number in range(IDS, 2 * IDS):
        await scene.publish(number)
    await scene.leader.partition.trim(None, None, 60)
    scene.resume()
    await scene.check(2 * IDS)
    assert scene.resets() == [(2 * IDS, 2 * IDS // PORTION, 0)]


@pytest.mark.parametrize("fault", ["broken stream", "new leader", "lost portion", "failed read"])
async def test_rule_14_no_replica_starts_with_a_part_of_a_seed(
    scene: Scene, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.start_follower(stall=True)
    replicas = scene.leader.replicas
    if fault == "broken stream":
        replicas.source.close()
    elif fault == "new leader":
        scene.cluster.elect(2)
    elif fault == "failed read":

        async def fail_once(*_: Any) -> SeedPortion:
            del replicas.read_seed
            raise StorageError("the read has failed")

        monkeypatch.setattr(source, "READ_PAUSE_MS", 0)
        replicas.read_seed = fail_once  # type: ignore[method-assign]
        replicas.source.close()  # the next stream reads so
    scene.resume(lambda held: [held[1], *held[1:]] if fault == "lost portion" else held)
    await scene.check()
    assert scene.resets() == [(IDS, IDS // PORTION, 0)]
    assert sum(isinstance(write, StageSeed) and not write.portions for write in scene.writes) > 1


async def test_the_portions_of_a_seed_are_deleted_when_its_leader_is_gone(scene: Scene) -> None:
    await scene.start_follower(stall=True)
    await scene.leader.stop()
    store = scene.follower.store
    next_id = store.next_id
    scene.resume()
    await until(lambda: store.next_id > next_id and not store.staged and not store.garbage, what="the sweeps")
    assert row_counts(store)["producers"] == 0
    assert scene.follower.partition.log_start_offset == 0


async def test_retention_waits_for_a_seed(scene: Scene) -> None:
    await scene.start_follower(stall=True)
    await scene.publish(IDS)
    partition = scene.leader.partition
    partition.move_start(IDS + 1)
    leader = partition.shell.leading().leader
    assert leader is not None
    assert leader._start.announced == IDS
    scene.resume()

    def has_moved() -> bool:
        partition.move_start(IDS + 1)
        return scene.leader.store.log(KEY).state.log_start_offset > IDS  # type: ignore[union-attr]

    await until(has_moved, what="retention goes on")
    await scene.check(IDS + 1)


def test_retention_waits_twice_as_long_as_a_seed_takes_and_never_without_limit() -> None:
    now = [0]
    pause = RetentionPause(lambda: now[0])

    def holds_at(now_ms: int) -> bool:
        now[0] = now_ms
        return pause.holds()

    assert not holds_at(0)
    with pause.seeding():
        assert holds_at(100)
    assert (holds_at(199), holds_at(200)) == (True, False)
    with pause.seeding():
        limit = 300 + shell.MAX_RETENTION_PAUSE_MS
        assert (holds_at(300), holds_at(limit - 1), holds_at(limit)) == (True, True, False)
        again = limit + shell.MAX_RETENTION_PAUSE_MS
        assert [holds_at(at) for at in (limit + 1, again - 1, again, again + 1)] == [False, False, False, True]

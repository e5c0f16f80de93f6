"""The disk in memory and the real one, driven by the same seed: the same groups of writes, the same misfortunes.

After each step every answer that a node can ask for is compared, errors by their type. What a group does is not
predicted here (tests/storage does that for the real store); most writes fit the log, some are refused.
"""

import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from penstock.storage import (
    CommitFailedError,
    Committer,
    DropLog,
    Outcome,
    Store,
)
from tests.simulation.store.disk import Disk, PowerLoss
from tests.simulation.store.drawing import KEYS, Built, Drawing
from tests.simulation.store.lmdb_disk import LmdbDisk
from tests.simulation.store.memory_disk import MemoryDisk
from tests.simulation.store.observing import answer, assert_same, observe, observe_log

CLUSTER, NODE = "simulated", 1


class Lockstep:
    """A disk of each kind. `run` takes one step; a difference is an AssertionError."""

    def __init__(self, seed: int, path: Path, durability: str) -> None:
        self.rng = random.Random(seed)
        self.disks: tuple[Disk[Any], Disk[Any]] = (MemoryDisk(durability), LmdbDisk(path, durability))
        self.sweeps_at_once = self.rng.random() < 0.6
        self.copies: list[tuple[Any, Any]] = []
        self.drawing = Drawing(self.rng)
        self.format()
        self.open()

    def format(self) -> None:
        store_id = self.rng.randbytes(16)
        identities = [disk.format(CLUSTER, NODE, lambda: store_id) for disk in self.disks]
        assert identities[0] == identities[1]
        assert identities[0].store_id == store_id

    def open(self) -> None:
        opened = [disk.open(CLUSTER, NODE) for disk in self.disks]
        self.stores: list[Store] = [store for store, _ in opened]
        self.committers: list[Committer] = [committer for _, committer in opened]
        self.drawing.begin(self.stores)
        if self.sweeps_at_once:
            self.sweep()
        self.compare()

    def close(self) -> None:
        for disk in self.disks:
            disk.crash()

    def compare(self) -> None:
        seed = self.rng.getrandbits(32)
        memory, lmdb = (observe(store, seed) for store in self.stores)
        assert_same(memory, lmdb)
        self.compare_rows()
        for handles in self.drawing.stale:
            memory, lmdb = (observe_log(log, random.Random(seed)) for log in handles)
            assert_same(memory, lmdb)

    def compare_rows(self) -> None:
        for k in KEYS:
            memory, lmdb = (disk.row(k) for disk in self.disks)
            assert (memory is None) == (lmdb is None)
            if memory is not None and lmdb is not None:
                assert memory.batches[memory.first : memory.stop] == lmdb.batches[lmdb.first : lmdb.stop]
                assert (memory.state, memory.epochs, memory.producers) == (lmdb.state, lmdb.epochs, lmdb.producers)

    # ---- steps

    def run(self) -> None:
        steps: list[tuple[int, Callable[[], None]]] = [
            (60, self.commit),
            (4, self.reopen),
            (4, self.crash),
            (4, self.lose_power),
            (4, self.sync),
            (4, self.arm),
            (3, self.fill),
            (3, self.copy),
            (2, self.restore),
            (1, self.wipe),
        ]
        self.rng.choices([step for _, step in steps], [weight for weight, _ in steps])[0]()

    def commit(self) -> None:
        built = self.drawing.group()
        self.meet_fault([lambda side=side: self.perform(side, built) for side in range(2)])  # type: ignore[misc]
        if self.sweeps_at_once or self.rng.random() < 0.1:
            self.sweep()
        self.compare()

    def sweep(self) -> None:
        while any(committer.sweep() for committer in self.committers):
            pass

    def perform(self, side: int, built: Sequence[Built]) -> list[Outcome]:
        return self.committers[side].commit([build(side) for build in built])

    def meet_fault(self, acts: Sequence[Callable[[], object]]) -> None:
        """Do it on both sides. Where a fault was armed, the process ends."""
        results = []
        for act in acts:
            try:
                results.append(act())
            except (CommitFailedError, PowerLoss) as error:
                results.append(type(error))
        memory, lmdb = results
        if isinstance(memory, type):
            assert memory is lmdb
            if memory is PowerLoss:
                self.lose_power()
            else:
                self.crash()
        elif isinstance(memory, list) and isinstance(lmdb, list):
            self.compare_outcomes(memory, lmdb)
        else:
            assert memory == lmdb

    def compare_outcomes(self, memory: list[Outcome], lmdb: list[Outcome]) -> None:
        assert len(memory) == len(lmdb)
        for one, other in zip(memory, lmdb, strict=True):
            assert type(one.error) is type(other.error), (one, other)
            assert (one.log and one.log.key) == (other.log and other.log.key)
            if isinstance(one.write, DropLog) and one.log is not None and other.log is not None:
                self.drawing.stale.append((one.log, other.log))

    def reopen(self) -> None:
        if self.rng.random() < 0.5 and self.disks[0].durability == "interval":
            self.sync()
        for store in self.stores:
            store.close()
        self.open()

    def crash(self) -> None:
        self.close()
        self.open()

    def lose_power(self) -> None:
        """What each loses of unsynced commits is its own matter (see `world`), so a recovery syncs them first."""
        seed = self.rng.getrandbits(32)
        for disk in self.disks:
            if disk.durability != "commit":
                disk.crash()
                disk.open()[1].sync()
            disk.power_loss(random.Random(seed))
        self.open()

    def sync(self) -> None:
        self.meet_fault([committer.sync for committer in self.committers])

    def arm(self) -> None:
        after, durable, power = self.rng.randrange(3), self.rng.random() < 0.5, self.rng.random() < 0.5
        for disk in self.disks:
            (disk.arm_power_loss if power else disk.arm_failure)(durable=durable, after=after)

    def fill(self) -> None:
        for disk in self.disks:
            disk.full = not disk.full

    def copy(self) -> None:
        self.copies.append((self.disks[0].copy(), self.disks[1].copy()))

    def restore(self) -> None:
        if self.copies:
            for disk, copy in zip(self.disks, self.rng.choice(self.copies), strict=True):
                disk.restore(copy)
            self.open()

    def wipe(self) -> None:
        for disk in self.disks:
            disk.wipe()
        assert {answer(disk.open) for disk in self.disks} == {self.not_formatted()}
        self.format()
        self.open()

    @staticmethod
    def not_formatted() -> object:
        return answer(MemoryDisk().open)

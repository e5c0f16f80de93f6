"""What the world sees of damaged disks: the logs as they were written, and what of them can still be read.

Neither look tells a node of damage.
"""

import contextlib
from dataclasses import replace
from typing import NamedTuple
from unittest import mock

from penstock.storage import LogState, blocks
from penstock.storage.blocks import BlockIndexEntry, DecodedBlock
from penstock.storage.repair import read_range
from penstock.storage.snapshots import LogBatchReader
from penstock.storage.types import EpochStart
from tests.simulation.cluster.machine import Machine, SimPlatform
from tests.simulation.store.lmdb_disk import LmdbDisk, put_back

EVERYTHING = 2**62


class WrittenBlocks:
    """All blocks that any store has made, by their checksums. Invariants read these in place of the files."""

    def __init__(self):
        self._blocks, self._payloads, self._is_reading = {}, {}, False

    def parts(self, block):
        """Return the heads and the payloads of a block, without damage."""
        return self._blocks[block.base, block.end, block.heads_crc]

    @contextlib.contextmanager
    def reading(self):
        """Meanwhile, no block is damaged."""
        former, self._is_reading = self._is_reading, True
        try:
            yield
        finally:
            self._is_reading = former

    @contextlib.contextmanager
    def in_place(self):
        build, decoded = blocks._BlockBuilder.build, LogBatchReader._decoded

        def noted(builder):
            built = block, heads, _ = build(builder)
            made = zip(DecodedBlock(0, block, heads).heads(0, EVERYTHING), builder._payloads, strict=True)
            # A damaged payload may be carried into a new block. Its head still names the one that was there first.
            intact = (self._payloads.setdefault((head.payload_crc, len(each)), each) for (_, head), each in made)
            self._blocks[block.base, block.end, block.heads_crc] = heads, b"".join(intact)
            return built

        def seen(reader, block, *arguments, **options):
            if self._is_reading:
                return DecodedBlock(reader._row.data_id, block, *self.parts(block))
            return decoded(reader, block, *arguments, **options)

        with (
            mock.patch.object(blocks._BlockBuilder, "build", noted),
            mock.patch.object(LogBatchReader, "_decoded", seen),
        ):
            yield


class WrittenLog:
    """Like `Held`, of a store that is open. It reads only what is asked for."""

    def __init__(self, log, written):
        self.state, self.producer, self._log, self._written = log.state, log.producer, log, written
        self.log_start_offset, self.log_end_offset = log.state.log_start_offset, log.state.log_end_offset

    def between(self, start, end):
        with self._written.reading():
            return self._log.read(min(max(start, self.state.first_offset), self.log_end_offset), end, EVERYTHING)

    @property
    def batches(self):
        return self.between(0, self.log_end_offset)


class Copy(NamedTuple):
    """One replica's log, as its files are now."""

    state: LogState
    epochs: list[EpochStart]
    blocks: list[BlockIndexEntry]
    damaged: frozenset[int]
    """Offsets."""

    def epoch_at(self, offset):
        """None: the log does not have the offset."""
        if not self.state.first_offset <= offset < self.state.log_end_offset:
            return None
        return max(epoch.leader_epoch for epoch in self.epochs if epoch.start_offset <= offset)


class DamagedDisk(LmdbDisk):
    """A disk that can be looked at whether or not a process runs."""

    @property
    def path(self):
        return self._path

    @contextlib.contextmanager
    def looked_at(self):
        """Give its store, or a copy of it if no process runs. Nobody hears of the damage that is met."""
        with contextlib.ExitStack() as stack:
            if (store := self._running) is None:
                put_back(path := self._path.with_name(f"{self._path.name}-copy"), self.copy())
                store = stack.enter_context(contextlib.closing(self._open(path)))
            stack.enter_context(mock.patch.object(store.environment, "on_damage", _ignore))
            yield store

    def survey(self, key):
        """Read all of a log. None: there is none."""
        with self.looked_at() as store:
            return (log := store.log(key)) and _survey(log)

    def batches_at(self, key, offset):
        """Return the batch that has an offset, in a list that is empty if it is missing or damaged."""
        with self.looked_at() as store:
            log = store.log(key)
            return [copied.batch for copied in read_range(log, offset, offset + 1, EVERYTHING).batches] if log else []


def _ignore(_):
    pass


def _survey(log):
    offset, end, damaged = log.state.first_offset, log.state.log_end_offset, set()
    stored = log.look(lambda snapshot: list(snapshot.batches.blocks(offset, end)))
    while stored and offset < stored[-1].end:
        found = read_range(log, offset, stored[-1].end, EVERYTHING)
        damaged.update(range(found.damage.start, found.damage.end) if found.damage else ())
        offset = found.damage.end if found.damage else found.end
    return Copy(log.state, log.epochs(), stored, frozenset(damaged))


class ScrubbingPlatform(SimPlatform):
    """Lets the scrubber run."""

    def scrub_file(self, config):
        return self._machine.world.folder / f"{self._machine.host}-findings"


class DamagedMachine(Machine):
    """Has such a disk, on which time passes."""

    platform = ScrubbingPlatform

    def _store_disk(self):
        scheduler = self.world.scheduler
        return DamagedDisk(self.world.folder / self.host, now_ms=lambda: int(1000 * scheduler.now))

    def durable(self, key):
        if (store := self.disk._running) is not None:
            return (log := store.log(key)) and WrittenLog(log, self.world.written)
        with self.world.written.reading():
            return super().durable(key)

    def config(self):
        config = super().config()
        limits = {"transactions_topic_partitions": 1, "store_check_interval_ms": self.world.check_interval_ms}
        return replace(config, limits=replace(config.limits, **limits))

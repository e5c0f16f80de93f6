"""A world of the store alone: its real code on a simulated volume, beside the store in memory (`expected`).

The world is the writer's thread. Checkpoints and readers are jobs, which go on between any two of its actions.

Its limits are so small that a few dozen batches fill several segments. Around any system call that changes a file, the
process may die, power may fail, the disk may fill up, or the call may fail. This covers all operations, including
recovery and migration, at all durability levels.

After a restart, each log must be as it was after the last acknowledged group of writes, or after one in flight. Below
level `commit`, it must be no older than the last sync. Damage must be reported or harmless, and nothing else may be
reported as damage. After a day, no deleted record or orphaned file may remain.
"""

import contextlib
import logging
import random
import re
import tempfile
import threading
import traceback
import zlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from penstock.node.partitions.cleanup.policy import RetentionPolicy, choose_log_start
from penstock.storage import (
    ActIn,
    Append,
    CommitFailedError,
    Committer,
    CreateLog,
    DamagedStoreError,
    DropLog,
    ExpireProducers,
    Log,
    Outcome,
    StorageError,
    Store,
    StoreFullError,
    StoreIdentity,
    StoreOptions,
    checkpoints,
    compaction,
    copying,
    directory,
    write_group,
)
from penstock.storage.block_index import AT_LATEST_MS, SOON_MS
from penstock.storage.conversion import LEGACY_FILE
from penstock.storage.directory import DATA_FILE, SEGMENTS
from penstock.storage.disk_space import DiskSpaceState
from penstock.storage.env import DURABILITIES, StoreEnvironment
from penstock.storage.journal import ALIGN
from tests.simulation.store import damage
from tests.simulation.store.damage import Damage
from tests.simulation.store.drawing import KEYS, Built, Drawing
from tests.simulation.store.expected import EVERYTHING, Expected
from tests.simulation.store.jobs import Jobs
from tests.simulation.store.lmdb_disk import TMPFS, copy_of, format_store, open_store, put_back
from tests.simulation.store.observing import answer, observe
from tests.simulation.store.plan import Action, in_small, plan_of, writes_of
from tests.simulation.store.volume import ENDS, STEPS, Ended, Volume
from tests.storage.integrity import check_integrity, row_counts
from tests.storage.old_format import turn_old
from tests.violation import Violation

MAX_SWEEPS = 1_000
"""A store that has more to do than this never comes to rest."""
MAX_PRODUCERS = 100
MIGRATION_STEPS = (
    *((None, 16), (None, 60), ("rename", 2), ("rename", 2), ("create", 1), ("sync folder", 4)),
    *(("commit segment", 4), ("commit state", 4), ("commit state", 4), ("punch", 12), ("unlink", 2)),
)
COPY_STEPS = ((None, 20), ("copy", 1), ("rename", 1), ("sync folder", 3), ("sync folder", 3))
"""Sorts of steps, and about how many of each a migration has, and a copy."""
_TAG = re.compile(rb"<at (\d+)>")


@dataclass
class Result:
    """What became of a world."""

    seed: int
    hash: int
    failure: str | None
    lines: list[str] | None
    events: int
    facts: dict[str, int]


class _Reader(NamedTuple):
    ask: Callable[[Log], object]
    expected: Log
    allowed: list[object]  # what the log in memory has answered at any time since the read began
    result: Future[Any]


class _NeverWaited(threading.Condition):
    def wait(self, timeout: float | None = None) -> bool:
        raise Violation("waiting: a reader waits for the disk")


class World:
    """Runs one seed to its end. Raises Violation."""

    def __init__(self, seed: int, path: Path) -> None:
        rng = self.rng = random.Random(f"{seed} store world")
        self.lines: list[str] = []
        self.volume = Volume(path, rng)
        self.volume.on_step = self._on_step
        self.volume.can_punch = rng.random() < 0.85
        self.volume.skips_last_page = seed % 7 == 6
        self.jobs = Jobs()
        self._durability = rng.choice((*DURABILITIES, "commit"))
        self._has_threads = rng.random() < 0.85
        self._journal_pages = rng.choice((2, 4, 8, 16, 64))
        self._drawing = Drawing(rng)
        self._drawing.weights = writes_of(rng)
        self._drawing.sizes = rng.choice(((30,), (1, 30, 300), (1, 30, 30, 300, 3_000), (30, 300, 3_000, 20_000)))
        self._expected = Expected(StoreIdentity("simulated", 1, rng.randbytes(16)))
        self._is_migrating = False
        self._is_formatted = False  # formatting or a start has returned
        self._now_ms = 0
        self._readers: list[_Reader] = []
        self._appended: dict[bytes, tuple[int, int]] = {}  # by the tag of a value: local id and last offset
        self._store: Store | None = None
        self._committer: Committer

    @property
    def store(self) -> Store:
        assert self._store is not None
        return self._store

    def now_ms(self) -> int:
        return self._now_ms

    def run(self, plan: Sequence[Action]) -> None:
        self._trace(self._durability, "threads" if self._has_threads else "no threads")
        try:
            self._format()
            self._start()
            self._commit([lambda _, key=key: CreateLog(key) for key in KEYS[: self.rng.randint(1, 3)]])
            for action in plan:
                self.rng.seed(action.seed)
                self._trace(action.kind)
                self._surviving(getattr(self, action.kind))
            self.volume.disarm()
            for last in (self.power, self.rest, self._drop_all):
                self._surviving(last)
        finally:
            self._close()

    def _trace(self, *facts: object) -> None:
        self.lines.append(" ".join(map(str, facts)))

    def _on_step(self, step: str) -> None:
        self._trace("   ", step)
        if step == "commit state" and self._store is not None:
            for log in self._store.logs()[:1]:
                log.producer(0)  # see _NeverWaited

    # ---- the process

    def _surviving(self, act: Callable[[], object]) -> None:
        """Do something. If the process ends in it, start the next."""
        volume = self.volume
        try:
            act()
        except Ended:
            pass
        except CommitFailedError:
            if not volume.failed and not volume.ended:
                raise
            volume.ended = volume.ended or self.rng.choice(ENDS)
        if not volume.ended and volume.failed in ("write journal", "sync journal"):
            raise Violation(f"goes on: the disk has failed at `{volume.failed}`")
        self._judge_reports()
        while volume.ended:
            self._end(volume.ended)
            self._start()
            chance = self.rng.random()  # what a start leaves undone shows only until the next sync or checkpoint
            if chance < 0.25:
                self.power()
            elif chance < 0.55:
                volume.arm(self.rng.choice(ENDS), "write journal", 1)

    def _end(self, how: str) -> None:
        self._trace("ends:", how)
        if self._store is not None and self._durability == "commit":
            self._expected.seen(self._store)
        if how == "power" or self.volume.failed == "sync journal":
            self._expected.may_lose()
            if self._durability != "commit":
                self._drawing.lost_ms = self._drawing.clock
        self._close()
        if how == "power":
            self.volume.lose_power()

    def _close(self) -> None:
        self.volume.ended = self.volume.ended or "crash"
        self.jobs.end()
        self._readers = []
        if self._store is not None:
            self._store.close()
            self._store = None
        self.volume.unmount()

    def _format(self) -> None:
        """Format until there is a store."""
        volume, rng = self.volume, self.rng
        while not (volume.path / DATA_FILE).exists():
            volume.path.mkdir(exist_ok=True)
            volume.mount()
            volume.is_named = False
            if rng.random() < 0.4:
                volume.arm(rng.choice(ENDS), *rng.choice(((None, rng.randrange(9)), ("rename", 0))))
            with contextlib.suppress(Ended):
                format_store(volume.path, *self._expected.store.identity)
            self._is_formatted = not volume.ended
            self._end(volume.ended or rng.choice(ENDS))
            if self._is_formatted:
                return

    def _arm_start(self) -> None:
        volume, rng = self.volume, self.rng
        if self._is_migrating and rng.random() < 0.75:
            step, count = rng.choice(MIGRATION_STEPS)
            volume.arm(rng.choice((*ENDS, *ENDS, "fail", "fill")), step, rng.randrange(count))
        elif rng.random() < 0.25:
            volume.arm(rng.choice((*ENDS, "power", "fail")), None, rng.randrange(6))

    def _start(self) -> None:
        """Start processes until one has recovered."""
        volume = self.volume
        while self._store is None:
            self._arm_start()
            try:
                self._open()
            except DamagedStoreError:
                raise
            except (Ended, StorageError, OSError) as error:
                lacks_room = self._is_migrating and volume.is_full
                if not volume.failed and not volume.ended and not lacks_room:
                    raise Violation(f"no start: {str(error).replace(str(volume.path), '')}") from error
                volume.is_full &= not lacks_room
                volume.facts["migrations that ended" if self._is_migrating else "recoveries that ended"] += 1
                self._end(volume.ended or self.rng.choice(ENDS))
                if not self._is_formatted:
                    self._format()
        if self._is_migrating and volume.failed in ("create", "commit new state", "sync LMDB", "sync folder"):
            volume.failed = None  # a migration makes its new files anew, once
        self._is_migrating, self._is_formatted = False, True
        volume.disarm()
        volume.facts["recoveries"] += 1
        self._expected.recovered(self.store)
        check_integrity(self.store)
        self._judge_reports()
        self._drawing.begin([self._expected.store, self.store])
        self._trace("recovered", *(tuple(log.state) for log in self.store.logs()))

    def _stop(self) -> None:
        """End the process in order."""
        self.free()
        self.volume.disarm()
        self.sync()
        self._close()

    def _options(self) -> StoreOptions:
        pages, cached = self._journal_pages * self.rng.choice((1, 1, 1, 2)), self.rng.choice((0, 2, 1_000))
        sizes: dict[str, Any] = {"reserve_bytes": 0, "ballast_bytes": 0, "journal_bytes": pages * ALIGN}
        return StoreOptions(self._durability, producer_cache=cached, **sizes)

    def _open(self) -> None:
        self.volume.mount()
        store = self._store = open_store(self.volume.path, self._options(), self.now_ms)
        files: Any = store.environment.segments
        files.read, files.append = self.jobs.pausing(files.read), self.jobs.pausing(files.append)
        environment: Any = store.environment
        environment.disk_bytes = lambda: 0 if self.volume.is_full else environment.paged_bytes()  # no free pages
        store.snapshots._published = _NeverWaited()
        self._committer = Committer(store)
        self._committer.use_threads(self.jobs if self._has_threads else None)
        self._committer.update_room()

    # ---- actions

    def write(self) -> None:
        built = self._drawing.group()
        expiring = [build for build in built if isinstance(build(0), ExpireProducers)]
        if write_group.EXPIRE_ROWS < MAX_PRODUCERS:  # the two stores need not begin with the same ones
            self._commit([build for build in built if build not in expiring])
            self._commit(expiring[:1])
        else:
            self._commit(built)
        if self.rng.random() < 0.5:
            self.sweep()

    def _write_only(self, **weights: float) -> None:
        with mock.patch.object(self._drawing, "weights", weights | {"create": 0.01}):
            self._commit(self._drawing.group())

    def append(self) -> None:
        self._write_only(append=4, checkpoint=1)

    def expire(self) -> None:
        self._commit([self._drawing.expire()])

    def outrun(self) -> None:
        """Let writes come between the beginning of a checkpoint and its commit."""
        self._now_ms += AT_LATEST_MS
        self.sweep()
        for job in self.jobs.unfinished:
            job.finish()
        if not self.volume.ended:
            self._write_only(truncate=1, move_start=2, flush=2)
            self.sweep()

    def sweep(self) -> None:
        self._committer.sweep()

    def work(self) -> None:
        for _ in range(self.rng.choice((1, 2, 6))):
            if (jobs := self.jobs.unfinished) and not self.volume.ended:
                job = self.rng.choice(jobs)
                job.finish() if self.rng.random() < 0.5 else job.advance()
        if not self.volume.ended:
            self._judge_readers()

    def read(self) -> None:
        """Begin a read, which goes on later."""
        if not self.store.logs():
            return
        log = self.rng.choice(self.store.logs())
        start = self.rng.choice((log.state.first_offset, self.rng.randint(0, log.state.log_end_offset)))
        time_ms, expected = self.rng.randint(300, 410), self._expected.store.log(log.key)
        assert expected is not None
        end, kept = (
            log.state.high_watermark,
            RetentionPolicy(self.rng.choice((None, 0)), self.rng.choice((0, 500, 5_000))),
        )
        asks: list[Callable[[Log], object]] = [
            lambda log: log.read_decided(start, EVERYTHING, EVERYTHING),
            lambda log: log.find_timestamp(time_ms, EVERYTHING, committed=True),
            lambda log: log.summaries(start, EVERYTHING, 1_000),
            lambda log: log.look_at_oldest(
                end, lambda size, found: choose_log_start(found, size, end, kept, time_ms), merged=True
            ),
        ]
        ask = self.rng.choice(asks)
        result = self.jobs.submit(answer, lambda: ask(log))
        self._readers.append(_Reader(ask, expected, [answer(lambda: ask(expected))], result))
        self.jobs.unfinished[-1].advance()
        self._judge_readers()

    def overtake(self) -> None:
        """Begin a read, and let all work in the background pass it."""
        self.read()
        self._now_ms += AT_LATEST_MS
        for _ in range(self.rng.choice((2, 10))):
            self._committer.update_room()
            self.sweep()
            for job in self.jobs.unfinished:
                if all(job.future is not reader.result for reader in self._readers):
                    job.finish()
            if self.volume.ended:
                return

    def sync(self) -> None:
        self._committer.sync()
        self._expected.synced()

    def wait(self) -> None:
        self._now_ms += self.rng.choice((1_000, SOON_MS, SOON_MS, AT_LATEST_MS, -SOON_MS))
        self._committer.update_room()

    def arm(self) -> None:
        event = self.rng.choice(("power", "power", "power", "crash", "crash", "fail", "fill", "exhaust"))
        step = self.rng.choice((*STEPS, None, None, None))
        self.volume.arm(event, step, self.rng.randrange(8 if step is None else 2))

    def lose_sync(self) -> None:
        self.volume.arm("power", "sync journal", 0)

    def fail_sync(self) -> None:
        self.volume.arm("fail", "sync journal", 0)

    def crash(self) -> None:
        self.volume.ended = "crash"

    def power(self) -> None:
        self.volume.ended = "power"

    def fill(self) -> None:
        self.volume.is_full, self.volume.is_exhausted = True, self.rng.random() < 0.3
        self._committer.update_room()

    def free(self) -> None:
        self.volume.is_full = self.volume.is_exhausted = False
        self._committer.update_room()

    def observe(self) -> None:
        seed = self.rng.getrandbits(32)
        expected, found = (observe(store, seed)[2:] for store in (self._expected.store, self.store))
        for place, (one, other) in enumerate(zip(expected, found, strict=True)):
            if one != other:
                raise Violation(f"wrong answer: number {place} is {other}, not {one}")

    def damage(self) -> None:
        """Damage the files, and open them: the store says so, or has the right data. Then take the damage back."""
        self.free()
        self.volume.disarm()
        self.sync()
        if not self.store.logs():
            return
        log, kinds = self.rng.choice(self.store.logs()), damage.ANYWHERE
        files = [self.store.environment.segments.file(one) for one in self.store.segments.files()]
        kind = self.rng.choice(kinds + damage.OF_SEGMENTS if files else kinds)
        if kind is damage.flip_in_journal_without_notes:  # nothing says that the last group was synced
            self._commit(self._acting(log), may_be_lost=True)
            self._expected.may_lose()
        self.rng.shuffle(files)
        site = damage.Site(self.volume.path, self.rng, files, self.store.journal.cursor(EVERYTHING), log.local)
        # The files of a dropped log are named until the next sweep, but no record is lost with them.
        store = self.store
        dropped = {
            store.environment.segments.file(one) for data, one in store.segments.rows if data not in store.locals
        }
        is_harmless = kind in {damage.shorten_segment, damage.remove_segment} and files[0] in dropped
        self._close()
        intact = copy_of(site.path)
        kind(site)
        self._judge_damage(kind, is_harmless=is_harmless)
        put_back(site.path, intact)
        self.volume.settle()

    def migrate(self) -> None:
        """Put a store of format 5 with the same content in the store's place, and start."""
        volume = self.volume
        self._stop()
        volume.settle()
        turn_old(Store.open(volume.path, self._options()), free_bytes=self.rng.choice((100, 30_000)))
        volume.unwritten = set() if self._durability == "commit" else {DATA_FILE}
        volume.is_full, self._is_migrating = self.rng.random() < 0.2, True
        volume.facts["migrations"] += 1

    def compact_store(self, armed: tuple[str, str, int] | None = None) -> None:
        """Stop, do what `penstockd compact-store` does, and start."""
        volume, rng = self.volume, self.rng
        self._stop()
        volume.mount()
        if armed:
            volume.arm(*armed)
        elif rng.random() < 0.8:
            step, count = rng.choice(COPY_STEPS)
            volume.arm(rng.choice((*ENDS, "power", "fail")), step, rng.randrange(count))
        try:
            copying.compact(volume.path, self._options())
        except DamagedStoreError:
            raise
        except Ended, StorageError, OSError:
            if not volume.failed and not volume.ended:
                raise
        volume.facts["copies that ended" if volume.ended else "copies"] += 1
        volume.ended = volume.ended or rng.choice(ENDS)

    def lose_copy(self) -> None:
        self.compact_store(("power", "sync folder", 1))  # the first after the one at the start

    def lose_migration(self) -> None:
        """Lose power at its last rename, or be killed there and lose power soon after the next start or two."""
        volume = self.volume
        self.migrate()
        volume.is_full = False
        killed, undoing, soon = ("crash", "rename", 1), ("crash", "rename", 0), ("power", "create", 0)
        for armed in self.rng.choice(([("power", "rename", 1)], [killed, soon], [killed, undoing, soon])):
            self._close()
            volume.arm(*armed)
            with contextlib.suppress(Ended):
                self._open()
        self._close()

    def rest(self) -> None:
        """Let all work end, and a day pass. Then nothing is left of what was deleted."""
        self.volume.disarm()
        self.free()
        for _ in range(3):  # a trimmed log is stored, its segment is due, and so is the one that took its place
            self._now_ms += AT_LATEST_MS
            self._settle()
        if self.volume.failed not in (None, "punch") and not self.volume.failed_when_full:  # a hole is tried again
            raise Violation(f"goes on: the disk has failed at `{self.volume.failed}`")
        check_integrity(self.store)
        named, found = set(self.store.segments.files()), set(self.store.environment.segments.lengths())
        if named != found or self.store.garbage:
            raise Violation(f"left over: the files {sorted(found - named)}, the garbage {self.store.garbage}")
        if (self.volume.path / LEGACY_FILE).exists():
            raise Violation("left over: the legacy file")
        self._check_deleted()

    # ---- commits

    def _acting(self, log: Log) -> list[Built]:
        handles = (self._expected.store.log(log.key), log)
        epoch = log.state.acted_epoch + 1
        return [lambda side: ActIn(handles[side], epoch)]

    def _commit(self, built: Sequence[Built], *, may_be_lost: bool = False) -> None:
        modelled, writes = ([build(side) for build in built] for side in range(2))
        store, volume, expected = self.store, self.volume, self._expected
        self._trace("   ", *map(_described, writes))
        was_full = store.room.state is DiskSpaceState.FULL
        must_refuse = was_full and volume.is_full
        try:
            outcomes = self._committer.commit(writes)
        except Ended, CommitFailedError:
            expected.in_flight(modelled, may_be_full=was_full or volume.is_full)
            raise
        refused = [at for at, outcome in enumerate(outcomes) if isinstance(outcome.error, StoreFullError)]
        self._judge_room(outcomes, was_full=was_full, must_refuse=must_refuse)
        in_parts, is_expiring = was_full or volume.is_full, store.expiring_ms is not None
        wanted = expected.acknowledged(modelled, refused, in_parts=in_parts, is_expiring=is_expiring)
        self._judge_outcomes(wanted, outcomes)
        for reader in self._readers:
            reader.allowed.append(answer(lambda reader=reader: reader.ask(reader.expected)))
        self._finish_expiry()
        if self._durability == "commit" and not may_be_lost:
            expected.synced()
        states = [[(log.key, log.state) for log in one.logs()] for one in (expected.store, store)]
        if states[0] != states[1]:
            raise Violation(f"wrong state: {states[1]}, not {states[0]}")
        if store.pending_bytes > store.journal.capacity:
            raise Violation(f"memory: memtables have {store.pending_bytes} bytes, more than the journal")

    def _finish_expiry(self) -> None:
        for _ in range(MAX_SWEEPS):
            if self.store.expiring_ms is None:
                return
            if self.volume.is_exhausted:
                self.crash()
                raise Ended
            self.sweep()
        raise Violation("restless: producers expire without end")

    def _judge_room(self, outcomes: list[Outcome], *, was_full: bool, must_refuse: bool) -> None:
        volume = self.volume
        for write, _, error in outcomes:
            is_append = isinstance(write, Append)
            may_be_refused = volume.is_exhausted or volume.failed or (is_append and (was_full or volume.is_full))
            if isinstance(error, StoreFullError):
                volume.facts["refused writes"] += 1
                if not may_be_refused:
                    raise Violation(f"refused: there is room for {_described(write)}: {error}")
            elif is_append and write.batches and error is None and must_refuse:
                raise Violation("not refused: a full store has taken an append")

    def _judge_outcomes(self, expected: list[Outcome], found: list[Outcome]) -> None:
        for one, other in zip(expected, found, strict=True):
            if type(one.error) is not type(other.error):
                raise Violation(f"wrong outcome: {other.error!r} of {_described(other.write)}, not {one.error!r}")
            if other.error is None:
                self.volume.facts[type(other.write).__name__] += 1
            if isinstance(one.write, DropLog) and one.error is None and one.log is not None and other.log is not None:
                self._drawing.stale.append((one.log, other.log))
            if isinstance(one.write, Append) and one.error is None:
                for batch in one.write.batches:
                    self._appended[b"%d" % batch.append_time_ms] = (one.write.log.local, batch.last_offset)

    # ---- other judgements

    def _judge_readers(self) -> None:
        for reader in [reader for reader in self._readers if reader.result.done()]:
            self._readers = [other for other in self._readers if other is not reader]
            self.volume.facts["reads across commits"] += len(reader.allowed) > 1
            if reader.result.result() not in reader.allowed:
                raise Violation(f"wrong read: {reader.result.result()} is none of {reader.allowed}")

    def _judge_reports(self) -> None:
        """A store goes on after it has reported damage. No crash, power loss or failed call may cause a report."""
        if self._store is not None and self._store.environment.early_damage:
            raise self._store.environment.early_damage[0]

    def _judge_damage(self, kind: Damage, *, is_harmless: bool) -> None:
        self._trace("   ", kind.__name__)
        try:
            self._open()
            if kind in damage.FOUND_AT_START and not is_harmless and not self.store.environment.early_damage:
                raise Violation(f"damage: the store starts after {kind.__name__}, and reports nothing")
            self._expected.rows_of(self.store)
            check_integrity(self.store)
        except DamagedStoreError as error:
            if is_harmless:
                raise Violation(f"damage: {kind.__name__} of a dropped log is reported: {error}") from error
            self.volume.facts[f"noticed {kind.__name__}"] += 1
        finally:
            self._close()

    def _settle(self) -> None:
        for _ in range(MAX_SWEEPS):
            for job in self.jobs.unfinished:
                job.finish()
            self._judge_readers()
            self._committer.update_room()
            if not self._committer.sweep() and not self.jobs.unfinished:
                return
        raise Violation("restless: sweeps have always more to do")

    def _check_deleted(self) -> None:
        firsts = {log.local: log.state.first_offset for log in self.store.logs()}
        for file in sorted((self.volume.path / SEGMENTS).iterdir()):
            self.volume.facts["segments at rest"] += 1
            for tag in dict.fromkeys(_TAG.findall(file.read_bytes())):
                local, last_offset = self._appended.get(tag, (None, EVERYTHING))
                if last_offset < firsts.get(local, EVERYTHING):
                    raise Violation(f"not deleted: {file.name} has offset {last_offset} of log {local}")

    def _drop_all(self) -> None:
        self._commit([*(lambda _, key=key: DropLog(key) for key in KEYS), lambda _: ExpireProducers(EVERYTHING)])
        self.rest()
        left = {space: count for space, count in row_counts(self.store).items() if count and space != "store"}
        if left or self.store.memtables or self.store.pending_bytes or self.store.segments.file_bytes:
            raise Violation(f"left over: the rows {left}, or something in memory")


def _described(write: Any) -> str:
    log = getattr(write, "log", None)
    numbers = [getattr(write, name, None) for name in ("end_offset", "log_start_offset", "start", "end", "before_ms")]
    numbers += [batch.base_offset for batch in getattr(write, "batches", ())]
    where = f"log {log.local}" if log is not None else getattr(write, "key", "")
    return f"{type(write).__name__}({where}{''.join(f' {one}' for one in numbers if one is not None)})"


@contextlib.contextmanager
def _surroundings(seed: int) -> Iterator[World]:
    rng, patch = random.Random(f"{seed} store limits"), mock.patch.object
    with (
        tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS) as folder,
        in_small(rng),
        patch(directory.secrets, "token_bytes", rng.randbytes),
        patch(write_group, "EXPIRE_ROWS", rng.choice((1, 3, 512, 512))),
        patch(compaction, "MERGED_BATCHES", rng.choice((2, 6, compaction.MERGED_BATCHES))),
        patch(logging.getLogger("penstock.storage"), "propagate", new=False),
        patch(logging.getLogger("penstock.storage"), "handlers", [logging.NullHandler()]),
    ):
        world = World(seed, Path(folder) / "store")
        with (
            patch(checkpoints, "wait", world.jobs.wait),
            patch(StoreEnvironment, "now_ms", world.now_ms),
        ):
            yield world


def run(seed: int, plan: tuple[Action, ...] | None = None, *, record: bool = False) -> Result:
    """Run a seed's world."""
    failure = None
    with _surroundings(seed) as world:
        try:
            world.run(plan_of(seed) if plan is None else plan)
        except Violation as error:
            failure = str(error)
        except DamagedStoreError as error:
            failure = f"damaged: {str(error).replace(str(world.volume.path), '').partition(';')[0]}"
        except Exception:  # noqa: BLE001  the runner tells it
            failure = traceback.format_exc()
    lines = world.lines
    code = zlib.crc32("\n".join(lines).encode())
    return Result(seed, code, failure, lines if record else None, len(lines), dict(+world.volume.facts))

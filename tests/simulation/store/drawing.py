"""Random groups of writes for two stores that hold the same. Most writes fit their log, some are refused."""

import random
from collections.abc import Callable
from typing import Any

from penstock.protocol.batch import MAX_SEQUENCE, NOT_STAMPED, ProducerStamp, header_of
from penstock.protocol.markers import marker
from penstock.storage import (
    ActIn,
    Append,
    CheckpointHighWatermark,
    Compact,
    CreateLog,
    DropLog,
    EpochStart,
    ExpireProducers,
    Flush,
    ForgetStarts,
    Log,
    LogBatch,
    LogState,
    MoveStart,
    PartitionKey,
    RecordStart,
    ReplicaSeed,
    ResetLog,
    Store,
    Truncate,
    Write,
)
from penstock.storage.compaction import CompactionParameters, CompactionStep, CompactionSummary
from penstock.storage.compactor import _joined
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.v1 import common_pb2
from tests.simulation.store.observing import PRODUCERS, answer, described, plan
from tests.storage.support import batch, key

KEYS = [key(1, 0), key(1, 1), key(2, 0)]
SIZES = (1, 1, 30, 30, 3_000, 70_000)
"""Of values. Each begins with `<at N>`, the append time of its batch, so that it can be found in files."""
CLOCKS = (common_pb2.TIMESTAMP_TYPE_CREATE, common_pb2.TIMESTAMP_TYPE_APPEND)

Handles = tuple[Log, Log]
"""Of the same log, in memory and in LMDB."""
Built = Callable[[int], Write]
"""A write for the one side or the other."""


WEIGHTS = {
    "create": 3,
    "drop": 1,
    "start": 1,
    "expire": 5,
    "append": 30,
    "truncate": 5,
    "reset": 2,
    "move_start": 4,
    "checkpoint": 9,
    "compact": 12,
    "act_in": 2,
    "flush": 2,
}
WITHOUT_LOG = ("create", "drop", "start", "expire")


class Draft:
    """What a log will be when the group so far has succeeded."""

    def __init__(self, log: Log) -> None:
        self.state: LogState = log.state
        read: Any = answer(lambda: log.read(log.state.log_start_offset, log.state.log_end_offset, 2**40))
        self.batches: list[LogBatch] = read if isinstance(read, list) else []
        self.end = log.state.log_end_offset
        self.epoch = max(log.state.acted_epoch, log.state.last_epoch, 0)
        self.last_epoch = log.state.last_epoch


class Drawing:
    """Draws writes, with a method for each of WEIGHTS."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.weights: dict[str, float] = dict(WEIGHTS)
        self.sizes = SIZES if rng.random() < 0.5 else SIZES[:4]
        self.clock = 0
        self.lost_ms: int | None = None
        """Appends up to this time may be lost. The store forgets their producers only as if they were not."""
        self.begin([])

    def begin(self, stores: list[Store]) -> None:
        """The stores were opened: the one in memory, and the real one."""
        self.stores = stores
        self.stale: list[Handles] = []
        """Of logs that were dropped."""
        self.plans: list[tuple[Handles, list[Any]]] = []

    def group(self) -> list[Built]:
        self.handles: list[Handles] = [*self.stale[-2:]]
        for k in KEYS:
            memory, lmdb = (store.log(k) for store in self.stores)
            if memory is not None and lmdb is not None:
                self.handles += [(memory, lmdb)] * 4
        self.drafts: dict[Log, Draft] = {}
        kinds = [kind for kind in self.weights if self.handles or kind in WITHOUT_LOG]
        count = self.rng.choice((1, 1, 2, 3, 6))
        return [getattr(self, kind)() for kind in self.rng.choices(kinds, [self.weights[k] for k in kinds], k=count)]

    def pick(self) -> tuple[Handles, Draft]:
        handles = self.rng.choice(self.handles)
        draft = self.drafts.get(handles[0])
        if draft is None:
            draft = self.drafts[handles[0]] = Draft(handles[0])
        return handles, draft

    def epoch(self, draft: Draft) -> int:
        """Usually one that may write."""
        draft.epoch += self.rng.choice((0, 0, 0, 0, 1))
        return draft.epoch - (self.rng.random() < 0.03)

    def create(self) -> Built:
        k = self.rng.choice(KEYS)
        return lambda _: CreateLog(k)

    def drop(self) -> Built:
        k: PartitionKey = self.rng.choice(KEYS)
        return lambda _: DropLog(k)

    def start(self) -> Built:
        starts = self.stores[0].start_ids()
        if self.rng.random() < 0.6 or not starts:
            start_id = self.rng.randbytes(16 if self.rng.random() < 0.9 else 15)
            return lambda _: RecordStart(start_id)
        forgotten = self.rng.choice([*starts, b"?" * 16])
        return lambda _: ForgetStarts(forgotten)

    def expire(self) -> Built:
        before = self.clock - self.rng.randint(-5, 30)
        if self.lost_ms is not None:
            before = max(before, self.lost_ms + 1)
        return lambda _: ExpireProducers(before)

    def append(self) -> Built:
        handles, draft = self.pick()
        rng = self.rng
        epoch = self.epoch(draft)
        end, last = draft.end + (rng.random() < 0.02) - (rng.random() < 0.02), max(draft.last_epoch, 0)
        made: list[LogBatch] = []
        for _ in range(rng.choice((0, 1, 1, 1, 2, 4))):
            times = [rng.randint(-50, 400) for _ in range(rng.randint(1, 3))]
            self.clock += 1
            last = rng.randint(min(last, epoch), epoch) + (rng.random() < 0.01) - (rng.random() < 0.01)
            value = None if rng.random() < 0.15 else (b"<at %d>" % self.clock).ljust(rng.choice(self.sizes), b"v")
            stamp, clock = self.stamp(len(times)), rng.choice(CLOCKS)
            transactional = stamp.producer_id >= 0 and rng.random() < 0.5
            if transactional and rng.random() < 0.4:
                message = marker(*stamp[:2], committed=rng.random() < 0.5, now_ms=times[0])
                made.append(LogBatch(end, end, last, self.clock, header_of(message), message.SerializeToString()))
            else:
                how = {"value": value, "stamp": stamp, "append_time_ms": self.clock, "timestamp_type": clock}
                made.append(batch(end, times, epoch=last, transactional=transactional, **how))
            end = made[-1].last_offset + 1
        draft.end, draft.last_epoch = end, last if made else draft.last_epoch
        draft.batches += made
        return lambda side: Append(handles[side], epoch, tuple(made))

    def stamp(self, count: int) -> ProducerStamp:
        if self.rng.random() < 0.3:
            return NOT_STAMPED
        sequence = self.rng.choice((self.clock, MAX_SEQUENCE - count + 1, MAX_SEQUENCE))
        return ProducerStamp(self.rng.choice(PRODUCERS), self.rng.choice((0, 0, 0, 1)), sequence)

    def place(self, draft: Draft) -> int:
        """Usually where a batch begins or the log ends."""
        if self.rng.random() < 0.1:
            return self.rng.randint(-1, draft.end + 3)
        bases = [known.base_offset for known in draft.batches] or [draft.state.log_start_offset]
        return self.rng.choice([*bases[-6:], self.rng.choice(bases), draft.end])

    def truncate(self) -> Built:
        handles, draft = self.pick()
        end, epoch = self.place(draft), self.epoch(draft)
        draft.batches = [known for known in draft.batches if known.base_offset < end]
        draft.end = draft.batches[-1].last_offset + 1 if draft.batches else draft.state.log_start_offset
        draft.last_epoch = draft.batches[-1].leader_epoch if draft.batches else -1
        return lambda side: Truncate(handles[side], epoch, end)

    def reset(self) -> Built:
        handles, draft = self.pick()
        source = self.rng.choice(self.handles)
        seeds = [answer(log.replica_seed) for log in source]
        assert seeds[0] == seeds[1]
        seed = seeds[0] if isinstance(seeds[0], ReplicaSeed) and self.rng.random() < 0.5 else self.seed()
        draft.epoch = max(draft.epoch, *(epoch.leader_epoch for epoch in seed.epochs), 0)
        draft.batches, draft.end = [], seed.start_offset
        draft.last_epoch = seed.epochs[-1].leader_epoch if seed.epochs else -1
        epoch = self.epoch(draft)
        return lambda side: ResetLog(handles[side], epoch, seed)

    def seed(self) -> ReplicaSeed:
        rng = self.rng
        start = rng.randint(-1 if rng.random() < 0.1 else 10, 40)
        epochs = [EpochStart(epoch, start - 9 + place) for place, epoch in enumerate(rng.sample(range(5), 3))]
        known = tuple(ProducerBatch(at, at, start - 9 + at, start - 9 + at) for at in range(rng.randint(1, 5)))
        states = [ProducerState(rng.randrange(3), known[:count], self.clock) for count in (1, 5)]
        order = sorted if rng.random() < 0.8 else list
        return ReplicaSeed(start, tuple(order(epochs)), ((PRODUCERS[4], states[0]), (PRODUCERS[0], states[1])))

    def move_start(self) -> Built:
        handles, draft = self.pick()
        lowest = min(draft.state.log_start_offset, draft.end) - 1
        start, epoch = self.rng.randint(lowest, draft.end + 2), self.epoch(draft)
        if self.rng.random() < 0.7:
            start = min(start, draft.state.log_start_offset + 5)
        return lambda side: MoveStart(handles[side], epoch, start)

    def compact(self) -> Built:
        """The next step of a compaction that was planned at any time before, or of a new one."""
        rng = self.rng
        if not self.plans or rng.random() < 0.3:
            handles, draft = self.pick()
            passed, lag = rng.choice((0, draft.end, rng.randint(0, draft.end + 1))), rng.choice((0, 0, 30))
            task = CompactionParameters(
                self.clock, rng.choice((0, 5, 1_000)), lag, passed, rng.choice((1, 400, 1 << 20))
            )
            planned = [answer(lambda log=log: plan(log, task)) for log in handles]  # type: ignore[misc]
            assert described(planned[0]) == described(planned[1])
            self.plans.append((handles, planned))
        place = rng.randrange(len(self.plans))
        handles, sides = self.plans[place]
        if not all(isinstance(side, tuple) and side[1] for side in sides):
            del self.plans[place]
            return self.checkpoint()
        if rng.random() < 0.1:
            del sides[0][1][0], sides[1][1][0]  # one is left out
            return self.checkpoint()
        count, writes = rng.choice((1, 1, 2, 8)), []
        for log, (content, steps) in zip(handles, sides, strict=True):
            taken = _joined(steps[:count]) if writes else steps[:count]  # the real store gets them as a node does
            writes.append(Compact.of([self.step(log, content, step) for step in taken]))
            del steps[:count]
        return lambda side: writes[side]

    def step(self, log: Log, content: tuple[int, int], step: CompactionStep | CompactionSummary) -> Compact:
        if isinstance(step, CompactionSummary):
            at = step.cleaned_offset
            return Compact(log, content, at, at, (), (), cleaned_offset=at)
        return Compact(log, content, step.start, step.end, step.replaced, step.rows, step.tombstones_below)

    def checkpoint(self) -> Built:
        handles, draft = self.pick()
        mark = draft.end if self.rng.random() < 0.4 else self.place(draft)
        return lambda side: CheckpointHighWatermark(handles[side], mark)

    def act_in(self) -> Built:
        handles, draft = self.pick()
        epoch = self.epoch(draft)
        return lambda side: ActIn(handles[side], epoch)

    def flush(self) -> Built:
        handles, _ = self.pick()
        return lambda side: Flush(handles[side])

"""Everything that a store answers, in a form in which two stores can be compared."""

import random
from collections.abc import Callable

from penstock.storage import (
    Log,
    StorageError,
    Store,
)
from penstock.storage.compaction import CompactionParameters, CompactionRun, CompactionStep, CompactionSummary
from penstock.storage.layout import offset_key, unpack_whole
from tests.storage.epochs import end_of_epoch, epoch_at, epoch_start

PRODUCERS = [0, 1, 2**62, -2, -(2**63)]
Planned = list[CompactionStep | CompactionSummary]


def answer(ask: Callable[[], object]) -> object:
    """What is answered, or the type of the error."""
    try:
        return ask()
    except StorageError as error:
        return type(error)


def observe_log(log: Log, rng: random.Random) -> list[object]:
    """Everything that a log says, reads of random places included."""
    state = log.state
    places = [state.log_start_offset, state.high_watermark, state.log_end_offset]
    offsets = [*places, *(rng.randint(places[0] - 2, places[2] + 2) for _ in range(4))]
    asks: list[Callable[[], object]] = [
        lambda: log.read(places[0], places[2], 2**40),
        log.epochs,
        log.replica_seed,
        log.dirty_bytes,
        lambda: log.summaries(places[0], places[2], 1_000),
        lambda: stored_rows(log, places[0], places[2], 2**40),
        lambda: [log.producer(producer_id) for producer_id in PRODUCERS],
        lambda: [end_of_epoch(log, epoch) for epoch in range(-1, state.acted_epoch + 2)],
        lambda: [epoch_start(log, epoch) for epoch in range(-1, state.acted_epoch + 2)],
        lambda: [epoch_at(log, offset) for offset in offsets],
        lambda: sorted(log.open_transactions()),
        log.stable_offset,
        log.tombstones_since_ms,
        lambda: log.aborted((producer_id, offset) for producer_id in PRODUCERS[:3] for offset in range(*places[::2])),
    ]
    for offset in offsets:
        end, size, time = rng.choice(offsets), rng.choice((0, 1, 200, 9_000)), rng.randint(-60, 420)
        asks.append(lambda offset=offset, end=end, size=size: log.read(offset, end, size))  # type: ignore[misc]
        for committed in (False, True):
            how = {"committed": committed}
            asks.append(lambda end=end, time=time, how=how: log.find_timestamp(time, end, **how))  # type: ignore[misc]
            asks.append(lambda offset=offset, end=end, how=how: log.find_offset(offset, end, **how))  # type: ignore[misc]
        asks.append(lambda offset=offset, end=end: log.summaries(offset, end, 2))  # type: ignore[misc]
        asks.append(lambda end=end: log.look_at_oldest(end, lambda log_size, found: [log_size, *found]))  # type: ignore[misc]
        asks.append(lambda offset=offset, end=end, size=size: stored_rows(log, offset, end, size))  # type: ignore[misc]
    return [log.key, state, *(answer(ask) for ask in asks)]


def stored_rows(log: Log, start: int, end: int, max_bytes: int) -> list[object]:
    """What compaction reads; the data id and a batch's position are each store's own."""
    stored = log.stored_rows(start, end, max_bytes)
    return [stored.content[1], stored.state, *((row.batch, *row[2:]) for row in stored.rows)]


def plan(log: Log, task: CompactionParameters) -> tuple[tuple[int, int], Planned]:
    """All of a compaction, and the content that it is for."""
    run = CompactionRun(log, task)
    return run.content, list(run.steps())


def described(planned: object) -> object:
    """A compaction as far as it is alike in every store."""
    if not isinstance(planned, tuple):
        return planned
    (data, cuts), steps = planned
    return [cuts, *(step if isinstance(step, CompactionSummary) else _described(data, step) for step in steps)]


def _described(data: int, step: CompactionStep) -> object:
    rows = [unpack_whole(offset_key(data, base), memoryview(row)) for base, row in step.rows]
    batches = [(batch, head.tombstones_since_ms) for batch, head in rows]
    return step.start, step.end, step.replaced, batches, step.tombstones_below


def observe(store: Store, seed: int) -> list[object]:
    """Everything that a store says."""
    rng = random.Random(seed)
    seen: list[object] = [store.identity, store.durability, store.start_ids(), [log.key for log in store.logs()]]
    for log in store.logs():
        seen += observe_log(log, rng)
    return seen


def assert_same(memory: list[object], lmdb: list[object]) -> None:
    """With the first difference named."""
    for place, (one, other) in enumerate(zip(memory, lmdb, strict=True)):
        assert one == other, f"answer {place}: {one} in memory, {other} in LMDB"

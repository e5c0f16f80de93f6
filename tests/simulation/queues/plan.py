"""What a world of queues is like, and what is done to it: both drawn from its seed."""

import random
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest import mock

from penstock.node.coordinators.queue import (
    contents,
    core,
    letter_counts,
    letter_scans,
    operations,
    partition,
    queue,
    reader,
    reads,
    records,
)
from tests.simulation.cluster.plan import Action
from tests.simulation.queues.audit import JOB_BYTES

SECONDS = 10.0
WORK = {"produce": 3.0, "transaction": 0.6, "decide": 1.5}
FAULTS = {
    "replace": 0.5,
    "refuse": 0.15,
    "crash_worker": 0.3,
    "elect": 0.3,
    "outage": 0.2,
    "clock": 0.15,
    "pressure": 0.15,
    "alter": 0.3,
    "grow": 0.1,
    "recreate_topic": 0.1,
    "recreate_letters": 0.1,
    "recreate_queue": 0.05,
    "retry": 1.2,
    "purge": 0.15,
    "trim": 0.2,
    "compact": 0.2,
    "rest": 0.03,
}
"""How often each kind comes in a second, on average. Every world draws how rare each is in it."""
UNCLEAN = {"unclean": 0.5, "transaction": 0, "purge": 0, "trim": 0, "compact": 0, "retry": 0, "rest": 0}
UNCLEAN |= {"change_jobs": 0}
"""After these a cursor may have no leader epoch, and then nobody can tell that its log was cut."""
RARE = {
    "change_worker": 1.0,
    "refuse": 0.3,
    "refuse_long": 0.05,
    "overload": 0.2,
    "limit_letters": 0.4,
    "help_job": 3.0,
    "look_past_gap": 1.0,
    "invalid_delay": 0.3,
    "trim_and_retry": 0.7,
    "hang": 0.1,
}
"""Likewise, but only from FIRST_RARE_SEED on, since tests and mutants name the seeds below it."""
FIRST_RARE_SEED = 2_000
PAUSES = {"pause": 0.6, "resume": 0.6}
"""Likewise, from FIRST_PAUSE_SEED on."""
FIRST_PAUSE_SEED = 5_000
ORDERS = {"fail": 0.15, "overrun": 0.15, "reorder": 0.1}
"""Likewise, from FIRST_ORDER_SEED on."""
FIRST_ORDER_SEED = 7_000
LEAVING_TIME = {*WORK, "replace", "retry", "change_worker"}
"""Half of the worlds with ORDERS have only these other actions, so that a job has time for several deliveries."""
LIMITS = {
    (core, "RESTATE_BYTES"): (300, 3_000),
    (core, "RESTATE_FACTOR"): (1,),
    (core, "RESTATED_ENTRIES"): (1, 4),
    (partition, "LETTER_BATCH_RECORDS"): (1, 2),
    (partition, "MAX_DYING"): (2,),
    (queue, "SENDING_LETTER_BATCHES"): (1,),
    (queue, "IDLE_SELECTIONS"): (1,),
    (queue, "IDLE_MS"): (300, 1_000),
    (reads, "BACKLOG_BYTES"): (1, 500),
    (reads, "TAIL_BYTES"): (1,),
    (reads, "BACKLOG_READS"): (1,),
    (reads, "AHEAD_BYTES"): (1, 2_000),
    (reads, "QUEUE_AHEAD_BYTES"): (1, 3_000),
    (reads, "READY_JOBS"): (1, 3),
    (reader, "KEPT_RECORDS"): (1, 4),
    (reader, "KEPT_BYTES"): (500,),
    (reader, "RECORDS_BYTES"): (1,),
    (reader, "AT_ONCE_BYTES"): (200,),
    (records, "LOADED_ENTRIES"): (2,),
    (letter_scans, "READ_LETTERS"): (1,),
}
"""Small values, which a few dozen records reach. Each is in half of the worlds."""


@contextmanager
def in_small(seed):
    """While this lasts, the limits of queues are those of a seed."""
    rng = random.Random(f"{seed} queue limits")
    values = {place: rng.choice(small) for place, small in LIMITS.items() if rng.random() < 0.5}
    values |= dict.fromkeys(((one, "STEP_CHANGES") for one in (core, queue, partition)), rng.choice((1, 4, 5_000)))
    values |= {(partition, "FREE_SLOTS_FACTOR"): rng.choice((1, 10)), (partition, "SOON_MS"): rng.choice((0, 600_000))}
    values[operations, "STATE_PAGE_JOBS"] = rng.choice((2, 5))
    values[letter_counts, "RANGE_OFFSETS"] = 3
    values[partition, "HELD_MS"], values[partition, "MAX_HELD_MS"] = 100, 1_000
    values[partition, "LISTED_OFFSETS"] = rng.choice((2, 100))
    with ExitStack() as stack:
        for (module, name), value in (values | {(contents, "MAX_JOB_BYTES"): JOB_BYTES}).items():
            stack.enter_context(mock.patch.object(module, name, value))
        yield


@dataclass(frozen=True)
class Options:
    """What a world is like."""

    queues: int
    workers: int
    partitions: int
    keys: int
    cache_bytes: int
    open_jobs: int
    lag_s: float
    """How long messages and commits take, but for the slow ones."""
    slow_share: float
    member_share: float
    waits_ms: tuple[int, ...]


def options_of(seed):
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} options")
    return Options(
        queues=rng.choice((1, 1, 2)),
        workers=rng.choice((1, 2, 4)),
        partitions=rng.choice((1, 1, 2, 4)),
        keys=rng.choice((1, 3, 20)),
        cache_bytes=rng.choice((0, 2_000, 10_000, 1 << 27)),
        open_jobs=rng.choice((15, 1_000_000, 1_000_000)),
        lag_s=rng.choice((0.002, 0.02, 0.08)),
        slow_share=rng.choice((0.0, 0.02, 0.08)),
        member_share=rng.choice((0.0, 0.0, 0.5, 1.0)),
        waits_ms=rng.choice(((0,), (0, 300, 2_000), (0, 300, 2_000), (5_000,))),
    )


def plan_of(seed):
    """Draw what is done to the seed's world."""
    rng = random.Random(f"{seed} plan")
    rates = {kind: rate * rng.choice((0.3, 0.6, 1)) for kind, rate in WORK.items()}
    rates |= {kind: rate * rng.choice((0, 0, 1, 3)) for kind, rate in FAULTS.items()}
    rates |= {"change_jobs": 6.0} if seed % 8 == 7 else {}
    rates |= UNCLEAN if rng.random() < 0.15 else {}
    actions = _drawn(rng, rates)
    if seed >= FIRST_RARE_SEED:
        rng = random.Random(f"{seed} rare")
        rare = {kind: rate * rng.choice((0, 1, 1, 3)) for kind, rate in RARE.items()}
        actions += _drawn(rng, rare | ({"help_job": 0, "trim_and_retry": 0} if "unclean" in rates else {}))
    if seed >= FIRST_PAUSE_SEED:
        rng = random.Random(f"{seed} pauses")
        often = rng.choice((0, 1, 1, 3))
        actions += _drawn(rng, {kind: rate * often for kind, rate in PAUSES.items()})
    if seed >= FIRST_ORDER_SEED:
        rng = random.Random(f"{seed} orders")
        often = rng.choice((0, 1, 1, 3))
        if often and rng.random() < 0.5:
            actions = [action for action in actions if action.kind in LEAVING_TIME]
        actions += _drawn(rng, {kind: rate * often for kind, rate in ORDERS.items()})
    return tuple(sorted(actions, key=lambda action: action.time))


def _drawn(rng, rates):
    actions, time = [], 0.0
    while any(rates.values()) and (time := time + rng.expovariate(sum(rates.values()))) < SECONDS:
        kind = rng.choices(tuple(rates), tuple(rates.values()))[0]
        actions.append(Action(round(time, 4), kind, value=round(rng.random(), 6)))
    return actions

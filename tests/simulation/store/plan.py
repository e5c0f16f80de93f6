"""What a world of the store is like, and what is done to it. Both are drawn from the seed alone."""

import contextlib
import random
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Any
from unittest import mock

from penstock.storage import (
    block_index,
    blocks,
    checkpoints,
    commit,
    conversion,
    env,
    journal,
    old_store_space,
    store_state,
)
from tests.simulation.store import drawing

KINDS = {
    "write": 100,
    "sweep": 30,
    "work": 30,
    "read": 8,
    "sync": 5,
    "wait": 5,
    "arm": 8,
    "crash": 1.5,
    "power": 2,
    "fill": 0.7,
    "free": 4,
    "damage": 1,
    "migrate": 0.7,
    "compact_store": 0.4,
    "overtake": 1,
    "observe": 0.3,
    "rest": 0.5,
}
"""Each is a method of the world."""
THEMES: dict[str, dict[str, float]] = {
    "plain": {},
    "faults": {"arm": 30, "power": 6},
    "migration": {"migrate": 10, "overtake": 8},
    "offline": {"damage": 10, "compact_store": 4},
    "races": {"read": 30, "wait": 15, "sweep": 60, "overtake": 5},
}
"""Other weights. Seeds take turns at them."""
SCENES = {
    "renames": "write lose_copy lose_migration",
    "failed sync": "write fail_sync write sync write sync power",
    "outrun": "append append outrun append outrun",
    "expiry": "append append expire crash",
    "torn": "write write write write power write crash lose_sync write sync",
}
"""Orders that chance seldom draws. A tenth of the worlds repeat one of them."""
WRITES = drawing.WEIGHTS | {"create": 4, "drop": 0.4, "expire": 2, "append": 50, "truncate": 3, "reset": 0.6}


@dataclass(frozen=True)
class Action:
    """One thing that is done. It draws its details from its own seed, so that others can be left out."""

    kind: str
    seed: int


def theme_of(seed: int) -> str:
    if seed % 10 == 5:
        return list(SCENES)[seed // 10 % len(SCENES)]
    return list(THEMES)[seed % len(THEMES)]


def plan_of(seed: int) -> tuple[Action, ...]:
    rng = random.Random(f"{seed} store plan")
    if scene := SCENES.get(theme_of(seed)):
        return tuple(Action(kind, rng.getrandbits(32)) for kind in scene.split() * 10)
    weights = {kind: weight * rng.choice((0.2, 1, 1, 2)) for kind, weight in KINDS.items()} | {"write": KINDS["write"]}
    weights |= THEMES[theme_of(seed)]
    kinds = rng.choices(tuple(weights), tuple(weights.values()), k=rng.choice((40, 80, 120)))
    return tuple(Action(kind, rng.getrandbits(32)) for kind in kinds)


def writes_of(rng: random.Random) -> dict[str, float]:
    """Draw how frequent each write is. Some bugs show only if others are rare."""
    rarely = {kind: rng.choice((0, 0.3, 1, 1, 2)) for kind in WRITES if kind not in ("create", "append")}
    return {kind: weight * rarely.get(kind, 1) for kind, weight in WRITES.items()}


@contextlib.contextmanager
def in_small(rng: random.Random) -> Iterator[None]:
    """Let the store's limits fit logs of some dozen batches, in one of many ways."""
    from_bytes = rng.choice((100, 600, 600, 4_000))
    limits = (
        (blocks, "BLOCK_BYTES", rng.choice((300, 2_000, 20_000))),
        (blocks, "BLOCK_BATCHES", rng.choice((2, 5, 50))),
        *((module, "SEGMENT_FROM_BYTES", from_bytes) for module in (block_index, checkpoints, conversion)),
        (checkpoints, "MOVE_BYTES", from_bytes * rng.choice((15, 60, 1_000))),
        (store_state, "LARGE_BYTES", rng.choice((2_000, 5_000, 1 << 20))),
        (checkpoints, "MAX_BATCHES", rng.choice((8, 1_000))),
        (checkpoints, "CHECKPOINT_LOGS", rng.choice((1, 2, 128))),
        (checkpoints, "SEGMENT_BYTES", rng.choice(((1, 1), (40_000, 200_000), (1 << 20, 1 << 20)))),
        (old_store_space, "STEP_RUNS", rng.choice((8, 1_024))),
        (conversion, "PORTION_BYTES", from_bytes * 15),
        (commit, "SWEEP_ROWS", rng.choice((2, 3, 512))),
        (env, "SMALLEST_JOURNAL_BYTES", 2 * journal.ALIGN),
        (journal, "GROWTH_BYTES", rng.choice(((journal.ALIGN, 2 * journal.ALIGN), journal.GROWTH_BYTES))),
    )
    with contextlib.ExitStack() as stack:
        for module, name, value in limits:
            stack.enter_context(mock.patch.object(module, name, value))
        yield


def to_json(plan: tuple[Action, ...]) -> list[dict[str, Any]]:
    return [asdict(action) for action in plan]


def from_json(data: list[dict[str, Any]]) -> tuple[Action, ...]:
    return tuple(Action(**item) for item in data)

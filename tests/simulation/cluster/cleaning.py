"""What worlds with cleanup have: topics that are trimmed, retained and compacted, and nodes that do it all the time."""

import asyncio
import contextlib
import random
from collections.abc import AsyncGenerator, Iterator, Sequence
from typing import Any
from unittest import mock

from penstock.node.partitions.cleanup import cleaner, log_compactor, policy
from penstock.node.partitions.cleanup.log_compactor import PlannedCompactionWrite
from penstock.node.partitions.replication import source
from penstock.storage import Compact, Log, compaction
from penstock.storage.compaction import CompactionParameters, CompactionRun, CompactionSummary, LogChunk, StoredBatchRow

EVERYTHING = 2**62
SMALL = (
    (policy, "PAUSE_MS", 250),
    (cleaner, "AT_ONCE", 4),
    (cleaner, "AGAIN_MS", 200),
    (log_compactor, "GROUP_WRITES", 2),
    (compaction, "MERGED_BYTES", 500),
    (compaction, "MERGED_BATCHES", 6),
    (compaction, "SMALL_BYTES", 150),
    (compaction, "READ_BYTES", 400),
    (source, "MESSAGE_BYTES", 500),
    (source, "COLD_READ_BYTES", 300),
    (source, "PORTION_PRODUCERS", 1),
)
"""Limits of the product, made for logs of some hundred records."""
WHOLE = {"cleanup_policy": "delete", "retention_ms": "none", "retention_bytes": 0}
"""With these settings, a topic keeps all its records."""
ID = "id"
"""Header that says which record a tombstone is."""


@contextlib.contextmanager
def in_small() -> Iterator[None]:
    """Let limits fit the size of a world."""
    with contextlib.ExitStack() as stack:
        for module, name, value in SMALL:
            stack.enter_context(mock.patch.object(module, name, value))
        yield


# ---- topics


def draw_config(rng: random.Random) -> dict[str, Any]:
    """Draw all the settings of a topic that say what of it is kept."""
    policy = rng.choice(("delete", "compact", "compact", "compact,delete"))
    by_time = policy != "compact" and rng.random() < 0.5
    by_size = policy != "compact" and (not by_time or rng.random() < 0.3)
    return {
        "cleanup_policy": policy,
        "retention_ms": rng.choice((600, 1_500, 4_000)) if by_time else "none",
        "retention_bytes": rng.choice((300, 1_000, 3_000)) if by_size else 0,
        "delete_retention_ms": rng.choice((0, 0, 0, 400, 60_000)),
        "min_compaction_lag_ms": rng.choice((0, 0, 0, 400)),
        "max_compaction_lag_ms": rng.choice(("none", "none", 1_000)),
        "min_dirty_ratio": rng.choice((0, 0, 0.3)),
        "timestamp_type": rng.choice(("create", "create", "append")),
    }


def draw_restless_config(rng: random.Random) -> dict[str, Any]:
    """Draw settings by which records are gone soon after they were written."""
    policy = rng.choice(("delete", "delete", "compact", "compact,delete", "compact,delete"))
    by_time = policy != "compact" and rng.random() < 0.5
    return draw_config(rng) | {
        "cleanup_policy": policy,
        "retention_ms": rng.choice((200, 500, 1_500)) if by_time else "none",
        "retention_bytes": rng.choice((300, 1_000, 2_000)) if policy != "compact" and not by_time else 0,
        "delete_retention_ms": rng.choice((0, 0, 0, 200)),
        "min_compaction_lag_ms": 0,
        "min_dirty_ratio": 0,
    }


def identity(value: bytes | None, headers: Sequence[tuple[str, bytes | None]]) -> bytes:
    """What a record is known by: its value, or what a tombstone's header says."""
    return value if value is not None else next((text or b"" for name, text in headers if name == ID), b"")


# ---- compaction


class Readings:
    """A log as it was at several moments; each portion is read at a later one, as beside live traffic."""

    def __init__(self, taken: Sequence[LogChunk], stable: int) -> None:
        self._taken = list(taken)
        self._stable = stable

    def stable_offset(self) -> int:
        """See compaction_run.Source."""
        return self._stable

    def stored_rows(self, start: int, end: int, max_bytes: int) -> LogChunk:
        """See compaction_run.Source."""
        reading = self._taken.pop(0) if len(self._taken) > 1 else self._taken[0]
        found: list[StoredBatchRow] = []
        bytes_left = max_bytes
        for row in reading.rows:
            if row.batch.base_offset >= end or (found and bytes_left <= 0):
                break
            if row.batch.last_offset >= start:
                found.append(row)
                bytes_left -= len(row.batch.payload)
        return reading._replace(rows=found)


class Planner:
    """As `CompactionProcess`, in this process, slowly: whatever else happens comes between."""

    def __init__(self, rng: random.Random, slowness: float = 1.0) -> None:
        self._rng = rng
        self._slowness = slowness

    async def close(self) -> None:
        pass

    async def plan(self, log: Log, task: CompactionParameters) -> AsyncGenerator[PlannedCompactionWrite]:
        taken, stable = [log.stored_rows(0, EVERYTHING, EVERYTHING)], log.stable_offset()
        for _ in range(self._rng.choice((0, 1, 3))):
            await asyncio.sleep(self._slowness * 0.1 * self._rng.random())
            taken.append(log.stored_rows(0, EVERYTHING, EVERYTHING))
        run = CompactionRun(Readings(taken, stable), task)
        pause_s = self._slowness * self._rng.choice((0.002, 0.02, 0.3))
        for item in run.steps():
            await asyncio.sleep(pause_s * self._rng.random())
            if isinstance(item, CompactionSummary):
                at = item.cleaned_offset
                write = Compact(log, run.content, at, at, (), (), cleaned_offset=at)
                yield PlannedCompactionWrite(write, True, *item[1:])  # noqa: FBT003
            else:
                yield PlannedCompactionWrite(Compact(log, run.content, *item[:4], item.tombstones_below))

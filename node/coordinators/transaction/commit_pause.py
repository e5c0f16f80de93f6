"""Pauses the commits of this node's transaction coordinators for a backup (rule 106 of replication-rules.md).

There is one pause at a time, it is never extended, and it ends by itself. Loop thread only.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.process.clock import loop_s, wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

PAUSE_S = 1.5
MARKERS_S = 1.0
"""How long a pause waits for the markers of the commits that were decided before it."""
LOOK_S = 0.002


class _Pause(NamedTuple):
    """A pause in progress."""

    pause_id: int
    coordinators: list[TransactionCoordinator]
    timer: asyncio.TimerHandle


class CommitPause:
    """The pause of commits on one node."""

    def __init__(self, coordinators: Callable[[], Iterable[TransactionCoordinator]]) -> None:
        self._coordinators = coordinators
        self._pause: _Pause | None = None
        self._last_id = wall_ms() * 1000  # a restarted node must not confirm a pause of its former life

    async def begin(self) -> int:
        """Pause, wait until no commit is under way, and return the pause's id. Raises PenstockError without a pause."""
        if self._pause is not None:
            raise PenstockError(Reason.OVERLOADED, "commits are paused for another backup; try again")
        pause_id = self._last_id = self._last_id + 1
        coordinators = _active(self._coordinators())
        self._pause = _Pause(pause_id, coordinators, asyncio.get_running_loop().call_later(PAUSE_S, self.end, pause_id))
        try:
            for coordinator in coordinators:
                coordinator.pause_commits()
            await _await_markers(coordinators)
        except BaseException:
            self.end(pause_id)
            raise
        return pause_id

    def end(self, pause_id: int) -> dict[int, int]:
        """End a pause. Return the leader epochs of the coordinators that have held it until now, by partition."""
        pause = self._pause
        if pause is None or pause.pause_id != pause_id:
            return {}
        self._pause = None
        pause.timer.cancel()
        held = _active(pause.coordinators)
        for coordinator in held:
            coordinator.resume_commits()
        return {one.partition.key.partition: one.leader_epoch for one in held}


async def _await_markers(coordinators: list[TransactionCoordinator]) -> None:
    deadline_s = loop_s() + MARKERS_S
    while committing := [(name, error) for one in _active(coordinators) for name, error in one.committing().items()]:
        for name, error in committing:
            if error is not None or loop_s() >= deadline_s:  # waiting for a failed marker would only hold up others
                text = f"a commit of {name!r} has not reached all its partitions and groups"
                raise PenstockError(Reason.TRANSACTION_ENDING, text if error is None else f"{text}: {error.message}")
        await asyncio.sleep(LOOK_S)


def _active(coordinators: Iterable[TransactionCoordinator]) -> list[TransactionCoordinator]:
    return [one for one in coordinators if one.state is CoordinatorState.ACTIVE]

"""When checkpoints move batches out of the legacy file, and when its space is given back (`legacy_space`).

The two take turns, so the move needs room for one portion and not for all. Where the file cannot have holes, batches
are moved only while all of them fit. Beside appends, moves take a share of the time.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial

import lmdb

from penstock.storage import layout, moves
from penstock.storage.blocks import LEGACY
from penstock.storage.env import Environment
from penstock.storage.legacy_space import LegacySpace
from penstock.storage.moves import blocks_in
from penstock.storage.room import RESUME_SHARE, Room
from penstock.storage.rows import STRUCTURE_ERRORS, Rows
from penstock.storage.segment_table import SegmentTable

PAUSE_FACTOR = 3
"""If there are appends, the pause after a portion is this many times as long as the portion took."""
LONGEST_PAUSE_MS = 10_000
RETRY_MS = 1_000
"""After a portion did not fit, or a hole could not be made."""


class LegacyMoves:
    """Only the thread that commits may use it."""

    def __init__(self, environment: Environment, table: SegmentTable, room: Room) -> None:
        self._environment, self._table, self._room = environment, table, room
        self._releasing: Future[bool] | None = None
        self._changed: set[int] = set()
        """Data ids that the last step was given."""
        self._failed_ms: int | None = None
        self._began: tuple[int, int] | None = None
        """Of the portion under way: the time, and the journal's last group."""
        self._pause = (0, 0)
        """From when to when no portion begins."""

    def release(self, submit: Callable[[Callable[[], bool]], "Future[bool]"], wake: Callable[[], None]) -> bool:
        """Give some space back, through `submit`. Return whether there may be more to do now.

        Raises DamagedStoreError.
        """
        environment, table = self._environment, self._table
        if self._releasing is not None:
            if not self._releasing.done():
                return False
            finished, self._releasing = self._releasing, None
            if finished.exception() is not None or not finished.result():
                table.legacy_changed |= self._changed
            self._failed_ms = None if finished.result() else environment.now_ms()
        space = environment.legacy_space
        if space is None or not space.can_punch or not table.legacy or (space.is_done and not table.legacy_changed):
            return False
        if self._failed_ms is not None and abs(environment.now_ms() - self._failed_ms) < RETRY_MS:
            return False
        self._changed, table.legacy_changed = table.legacy_changed, set()
        self._releasing = submit(partial(self._step, space, self._changed))
        self._releasing.add_done_callback(lambda _: wake())
        return self._releasing.done()

    @property
    def is_releasing(self) -> bool:
        """Whether another thread may be at the file."""
        return self._releasing is not None

    def _step(self, space: LegacySpace, changed: set[int]) -> bool:
        """Runs on any thread. A commit that a reader sees is durable."""
        environment = self._environment
        try:
            with environment.reading(), environment.begin() as txn:
                rows = Rows(txn, environment.db)
                named = {data: [block[:2] for block in blocks_in(rows, data, LEGACY)] for data in sorted(changed)}
        except lmdb.ReadersFullError:
            return False
        except STRUCTURE_ERRORS as error:
            raise layout.damaged(str(error)) from error
        return space.step(named)

    def wanted(self, group: int, *, is_paced: bool) -> Iterator[int]:
        """Yield the data ids of which a portion may be moved now. No checkpoint is under way.

        `group`: the journal's last one.
        """
        space, table = self._environment.legacy_space, self._table
        if space is None or not table.legacy or self.is_releasing:
            return
        if space.can_punch and (table.legacy_changed or not space.is_done):
            return
        now_ms = self._environment.now_ms()
        if self._began is not None:
            (began_ms, former), self._began = self._began, None
            pause_ms = 0 if group == former else PAUSE_FACTOR * (now_ms - began_ms)
            self._pause = (now_ms, now_ms + min(pause_ms, LONGEST_PAUSE_MS))
        if is_paced and self._pause[0] <= now_ms < self._pause[1]:
            return
        if not self._fits(space):
            self._pause = (now_ms, now_ms + RETRY_MS)
            return
        self._began = (now_ms, group)
        yield from table.legacy

    def _fits(self, space: LegacySpace) -> bool:
        """A move must not make the store full, not even where a snapshot of the file system keeps what is punched."""
        room = self._room
        room.update()
        rest, portions = self._table.legacy_bytes(), 2 * moves.MOVE_BYTES
        if rest <= portions and rest + portions <= room.figures.free:  # the reserve takes it, and then the file goes
            return True
        needed = portions if space.can_punch else rest + portions
        return room.figures.used + needed <= RESUME_SHARE * room.figures.capacity

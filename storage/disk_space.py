"""How full the store is. Appends are refused before the file system is full.

The capacity is the size of the store's files plus the free space on the file system, less what is left free for
others, and the ballast (space that is preallocated so that deleting works on a full disk; see `env`). If the
operator set a lower limit, that is the capacity. So the capacity falls when others fill the disk. The write-ahead
journal's file counts neither as capacity nor as used, but its batches count as used. The space that the journal may
still grow into does not count as free.

Free pages of the state store (an LMDB database) are part of the capacity, but only the state store can use them. So
when the files may not grow any more, batches are kept in the state store instead of in segment files.

    state         begins when                                        ends when
    OK            usage is a tenth below the watermark
    NEARLY_FULL   usage reaches the watermark
    FULL          an append does not fit, or others used the space   usage is below RESUME_SHARE

A FULL store still takes some appends (`reserve`), from the space that is set aside: the ballast, except what deleting
and compaction need, and half of what is left free. It exceeds an operator's limit by at most `store_ballast_bytes`.

The watermark is a share of the capacity (`store_watermark_percent`), not a partition's high watermark.
"""

import logging
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from penstock.storage.errors import StoreFullError
from penstock.storage.reserve import ReserveBudget
lazy from penstock.storage.env import StoreEnvironment

_log = logging.getLogger(__name__)

OVERHEAD = 1.15
"""Size of the state store relative to its pages in use. The rest are pages that wait to be reused (measured: 1.13)."""
RECOUNT_BYTES = 1024 * 1024
"""What is in use is counted again after this many bytes were appended."""
REFRESH_BYTES = 16 * 1024 * 1024
"""The free space is read again after this many bytes were appended. On a small file system: a part of the ballast."""
CALM_BELOW = 0.10
"""NEARLY_FULL ends when the share in use is this much below the watermark."""
RESUME_SHARE = 0.95
"""FULL ends when the share in use is below this."""
EXHAUSTED_BYTES = 1024 * 1024
LEAST_RESERVE_BYTES = 16 * 1024
"""A smaller reserve counts as used up, however small the ballast is."""
REFUSED_SECONDS = (3, 8)
"""Failed segment writes are reported if they have happened in 3 of the last 8 seconds."""


class DiskSpaceState(IntEnum):
    """How full the store is."""

    OK = 1
    NEARLY_FULL = 2
    FULL = 3


class StoreSizes(NamedTuple):
    """What a store holds, in bytes."""

    state: int
    """Pages of the state store that have rows."""
    files: int
    """Segments, and the indexes of keys."""
    pending: int
    """Batches that are in the journal alone."""
    journal: int
    """The journal's file."""

    @property
    def needed(self) -> int:
        """Return the disk space that this takes."""
        return int(self.state * OVERHEAD) + self.files + self.pending


class DiskSpaceStats(NamedTuple):
    """Sizes in bytes, when they were last measured."""

    used: int
    """Used by batches and rows, including those that wait to be deleted, as the capacity counts it."""
    capacity: int
    disk: int
    """Size of the state store, with its ballast, and of all other files."""
    free: int
    """Free space on the file system."""


class DiskSpaceGuard:
    """The check of what is in use against the capacity. Any thread may read `state` and `stats`."""

    segment_refusal = ""
    """Why writes of segments keep failing (see REFUSED_SECONDS), or "" if they do not. Any thread may read it."""
    has_reserve = False
    """Whether the store is FULL, but takes the appends for which it has a reserve. Any thread may read it."""
    is_reserve_low = False
    """Whether the store is FULL, and less than half of its reserve is left. Any thread may read it."""
    _reserve_left = 0  # bytes, when the store was last measured. 0 unless an append did not fit then

    def __init__(self, environment: StoreEnvironment, usage: Callable[[], StoreSizes]) -> None:
        self.state = DiskSpaceState.OK
        self._environment = environment
        self._usage = usage
        self._watermark = environment.options.nearly_full_share
        self._refresh_bytes = min(REFRESH_BYTES, environment.ballast.size_bytes // 4) or REFRESH_BYTES
        self._disk = self._free = self._files = self._journal = 0  # bytes, as in DiskSpaceStats and StoreSizes
        self.growth = 0
        """How many bytes the files may still grow by."""
        self._is_cramped = False
        """The file system has no more than what is left free for others."""
        self._capacity = self._measure()
        self._unmeasured = 0  # bytes appended since the free space was read
        self._needed = 0  # bytes in use, plus those appended since they were counted
        self._uncounted = RECOUNT_BYTES  # bytes appended since that count; the first append causes a count
        self._refusals: deque[str] = deque(maxlen=REFUSED_SECONDS[1])  # a cause or "" for each second
        self._ran_out = False
        """A commit failed for lack of space, and the ballast is still missing.

        The state stays FULL until the ballast is allocated again or much was deleted."""

    def _measure(self) -> int:
        """Read the free space, set `growth`, and return the capacity."""
        environment, options = self._environment, self._environment.options
        self._free = environment.free_bytes()
        disk = environment.disk_bytes() + self._files
        self._disk = disk + self._journal
        taken = disk - environment.ballast.size_bytes
        available = self._free - environment.reserve_bytes - max(0, environment.journal_bytes - self._journal)
        self._is_cramped = available <= 0
        disk_capacity = taken + max(0, available)  # not less if others used what is left free
        capacity = min([max(0, disk_capacity), *filter(None, (options.map_bytes, options.limit_bytes))])
        self.growth = 0 if self._is_cramped else capacity - taken
        return capacity

    @property
    def stats(self) -> DiskSpaceStats:
        """What `broker list` shows."""
        return DiskSpaceStats(self._needed, self._capacity, self._disk, self._free)

    def check(self, appended: int) -> None:
        """Raise StoreFullError if `appended` more bytes do not fit."""
        self._unmeasured += appended
        self._uncounted += appended
        self._needed += appended
        if self._uncounted < RECOUNT_BYTES and self._unmeasured < self._refresh_bytes and self._is_easy():
            return
        self.update(appended)
        if self.state is DiskSpaceState.FULL or self._needed > self._capacity:
            self._needed -= appended
            text = f"the store at {self._environment.path} is full: it needs {self._needed} of {self._capacity} bytes"
            if RESUME_SHARE * self._capacity <= self._needed <= self._capacity:
                text += f", and stays full until that is below {RESUME_SHARE:.0%}"
            raise StoreFullError(f"{text}; {self._remedy()}")

    def _remedy(self) -> str:
        options = self._environment.options
        limits = {options.map_bytes: "raise store_map_bytes", options.limit_bytes: "raise store_bytes", 0: ""}
        return f"delete or trim topics, or {limits.get(self._capacity) or 'add disk space'}"

    def take_growth(self, size_bytes: int) -> bool:
        """Whether this much may be written to a segment. If not, nothing may be until the space is measured again."""
        fits = size_bytes <= self.growth
        self.growth = self.growth - size_bytes if fits else 0
        return fits

    def can_spare(self, size_bytes: int) -> bool:
        """Whether the state store can take this much now, and still has room for the journal's batches and deleting."""
        environment, usage = self._environment, self._usage()
        unused = environment.disk_bytes() - usage.state + environment.free_bytes()
        return unused - (usage.pending + size_bytes) * OVERHEAD >= environment.ballast.kept_bytes

    def has_room_for(self, size_bytes: int) -> bool:
        """Whether an index of keys may write this much, and appends still have room. Any thread may ask."""
        return self.state is not DiskSpaceState.FULL and self._needed + size_bytes <= RESUME_SHARE * self._capacity

    def check_rewrite(self, size_bytes: int) -> None:
        """Raise StoreFullError if the new batches of a compaction would leave no room for deleting."""
        if not self.can_spare(size_bytes):
            text = f"the store at {self._environment.path} has no room for {size_bytes} bytes of compacted batches"
            raise StoreFullError(f"{text}; {self._remedy()}")

    def check_repair(self, size_bytes: int) -> None:
        """Raise StoreFullError if copied batches would leave no room for deleting, or too little free for others."""
        environment = self._environment
        if not self.can_spare(size_bytes) or environment.free_bytes() - size_bytes < environment.reserve_bytes // 2:
            raise StoreFullError(f"the store has no room for the copied batches; {self._remedy()}")

    def _is_easy(self) -> bool:
        """Whether there is so clearly room that an append needs no new measurement."""
        return (
            self.state is not DiskSpaceState.FULL and self._needed <= self._capacity and self._environment.has_ballast
        )

    def update(self, appended: int = 0) -> None:
        """Count and measure again, and determine the state. Called about every second by the thread that commits."""
        usage = self._usage()
        self._needed, self._files, self._journal = usage.needed, usage.files, usage.journal
        self._uncounted = self._unmeasured = 0
        self._capacity = self._measure()
        share = self.share_used()
        self._needed += appended
        self._ran_out &= not self._environment.has_ballast and share >= self._watermark - CALM_BELOW
        state = self._state_at(share, fits=self._needed <= self._capacity and not self._is_cramped)
        self._measure_reserve(usage, state)
        self._become(state)

    def _measure_reserve(self, usage: StoreSizes, state: DiskSpaceState) -> None:
        """Find out how much of the reserve is left. Once it is used up, it must grow a little before it counts."""
        environment, ballast = self._environment, self._environment.ballast
        is_full = state is DiskSpaceState.FULL
        draws = not self._ran_out and (is_full or self._needed > self._capacity)
        # Otherwise the ballast would follow the appends from the reserve, until the file system has nothing left.
        ballast.leaves_bytes = environment.reserve_bytes // 2 if draws and is_full else 0
        left = self._room_in_reserve(usage) if draws else 0
        was_used_up = self.state is DiskSpaceState.FULL and not self.has_reserve
        is_left = left > max(LEAST_RESERVE_BYTES, ballast.kept_bytes // (4 if was_used_up else 8))
        is_used_up = is_full and not is_left
        if is_full and is_used_up != was_used_up:
            text = "has room again" if is_left else "is used up: groups, queues and transactions cannot write either"
            _log.warning("the reserve of the store at %s %s", environment.path, text)
        self._reserve_left = left if is_left else 0
        self.has_reserve, self.is_reserve_low = is_full and is_left, is_full and 2 * left < ballast.deleting_bytes

    def _room_in_reserve(self, usage: StoreSizes) -> int:
        """Return how many bytes may be appended beyond the capacity. They end up in the state store."""
        environment, options, ballast = self._environment, self._environment.options, self._environment.ballast
        unused = environment.disk_bytes() - usage.state + max(0, self._free - environment.reserve_bytes // 2)
        on_disk = int((unused - 2 * ballast.kept_bytes) / OVERHEAD) - usage.pending
        limits = filter(None, (options.map_bytes, options.limit_bytes))
        return min([ballast.deleting_bytes, on_disk, *(one + ballast.deleting_bytes - usage.needed for one in limits)])

    def reserve_budget(self) -> ReserveBudget:
        """Return what a group may take from the reserve, after `check` has refused it."""
        return ReserveBudget(self._reserve_left, self._environment.ballast.kept_bytes)

    def note_refusal(self, cause: str) -> None:
        """Note why a segment could not be written in the last second. `cause` is empty if none was refused."""
        is_inodes = cause and self._environment.lacks_inodes()
        self._refusals.append("its file system has no free inodes; delete other files there" if is_inodes else cause)
        causes = list(filter(None, self._refusals))
        self.segment_refusal = causes[-1] if len(causes) >= REFUSED_SECONDS[0] else ""

    def on_exhausted(self) -> None:
        """Note that a commit has failed for lack of space. The state becomes FULL."""
        self._ran_out = self.is_reserve_low = True
        self.has_reserve, self._reserve_left = False, 0
        self._capacity = self._measure()
        self._become(DiskSpaceState.FULL)

    def _state_at(self, share: float, *, fits: bool) -> DiskSpaceState:
        if self._ran_out or share > 1.0 or (share >= RESUME_SHARE and (not fits or self.state is DiskSpaceState.FULL)):
            return DiskSpaceState.FULL
        threshold = self._watermark if self.state is DiskSpaceState.OK else self._watermark - CALM_BELOW
        return DiskSpaceState.NEARLY_FULL if share >= threshold else DiskSpaceState.OK

    def share_used(self) -> float:
        """Return the share of the capacity in use. It can be above 1.

        On a full file system, a small store's room counts against EXHAUSTED_BYTES: a few free pages take no append.
        """
        share = self._needed / max(1, self._capacity)
        return max(share, 1 - (self._capacity - self._needed) / EXHAUSTED_BYTES) if self._is_cramped else share

    def is_exhausted(self) -> bool:
        """Whether the file system has no space at all, so that this is why a commit failed."""
        return self._environment.free_bytes() < EXHAUSTED_BYTES

    def _become(self, state: DiskSpaceState) -> None:
        """Change the state, and log the change once."""
        old_state, self.state = self.state, state
        if old_state is state:
            return
        path, percent = self._environment.path, round(100 * self.share_used())
        if state is DiskSpaceState.OK:
            _log.info("the store at %s has enough space again: it uses %d %% of its capacity", path, percent)
        elif state is DiskSpaceState.NEARLY_FULL:
            again = " again" if old_state is DiskSpaceState.FULL else ""
            text = "the store at %s accepts appends%s, but uses %d %% of its capacity; make room before it is full"
            _log.warning(text, path, again, percent)
        else:
            text = (
                "the store at %s is full: appends are refused. It uses %d of %d bytes, its file system has %d left; %s"
            )
            _log.error(text, path, self._needed, self._capacity, self._free, self._remedy())

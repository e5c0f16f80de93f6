"""Decides which part of a location each run of a backup inspects, and where the next run goes on. Pure.

A location is too large for one run, so two *passes* go through it independently, each over many runs. One lists the
objects, which finds those that are missing. The other reads them, which finds those that are damaged. A run does a
small, fixed amount of each. It does more if the pass would otherwise take too long, as when runs are rare or the
location is large. Each pass has a *cursor*, which says where it goes on, and is empty between two passes.

All state is in the `TierServiceReport`, which the cluster keeps from run to run. The schedules update it in place.
"""

import struct
from bisect import bisect_right
from collections.abc import Sequence

from penstock.backup.formats.backup_format import TIER, BackupManifest
from penstock.backup.formats.log_end import LogId
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.v1.backup_service_pb2 import TierServiceReport

LIST_COST, LIST_MS = 40, 3 * DAY_MS
"""A run spends about this many requests on its part of the listing, or as many as it takes to list all in this time."""
VERIFIED_SEGMENTS, VERIFIED_BYTES, VERIFY_MS = 16, 32 * 1024 * 1024, 365 * DAY_MS
"""A run reads this many segments or bytes, or as many as it takes to read all in this time."""
LONGEST_PAUSE_MS = 31 * DAY_MS
"""A run makes up for at most this time without one, so a wrong clock does not have everything read at once."""
_CURSOR_LOG, _CURSOR_OFFSETS = struct.Struct(">16sI"), struct.Struct(">qq")
"""The cursor of the reading: a topic id and a partition, then the next offset and the one at which to stop."""


class ListingSchedule:
    """One run's part of the pass that lists the objects, partition by partition in the order of their names.

    Each run may make LIST_COST requests. But a partition is listed whole, however many requests that takes. What a run
    spends too much is the report's `list_debt`: the following runs have that much less, and may list nothing.
    """

    def __init__(self, report: TierServiceReport, prefixes: Sequence[str], now_ms: int) -> None:
        """`prefixes` are those of the object names of all partitions, sorted."""
        self._report = report
        self._prefixes = prefixes
        self._now_ms = now_ms
        self._requests_left = LIST_COST - report.list_debt

    def begin_pass_if_due(self) -> None:
        """Begin the next pass if the last one has ended, and either its debt is paid or it began LIST_MS ago."""
        report = self._report
        if not report.list_cursor and (self._requests_left > 0 or self._age_of_pass_ms() >= LIST_MS):
            report.list_began_ms, report.list_cursor = self._now_ms, TIER
            self._requests_left = max(1, self._requests_left)  # the rest of the debt is forgiven

    def is_due(self) -> bool:
        """Return whether this run lists anything."""
        return bool(self._report.list_cursor) and not self.is_enough(0, self._report.list_cursor)

    def is_enough(self, requests: int, cursor: str) -> bool:
        """Return whether the run may stop at a cursor: it has spent its requests, and the pass is not behind time."""
        if requests < self._requests_left:
            return False
        fraction_listed = bisect_right(self._prefixes, cursor) / len(self._prefixes) if self._prefixes else 1.0
        return fraction_listed >= self._age_of_pass_ms() / LIST_MS

    def end_run(self, requests: int, cursor: str) -> None:
        """Record how many requests this run has made, possibly none, and where the next one goes on."""
        self._report.list_cursor = cursor
        self._report.list_debt = max(0, requests - self._requests_left)

    def _age_of_pass_ms(self) -> int:
        return abs(self._now_ms - self._report.list_began_ms)  # a clock that was set back must not stop the listing


class ReadingSchedule:
    """One run's part of the pass that reads the segments of the latest backup, in the order of topic ids and offsets.

    To read all within VERIFY_MS, a run reads at least the fraction of the backup's bytes that the time since the last
    run is of VERIFY_MS.
    """

    def __init__(self, report: TierServiceReport, manifest: BackupManifest, now_ms: int) -> None:
        self._report = report
        self._now_ms = now_ms
        pause_ms = max(0, now_ms - (report.verify_cursor_ms or manifest.created_ms))
        self._least_bytes = manifest.size * min(pause_ms, LONGEST_PAUSE_MS) // VERIFY_MS

    def begin_pass_if_due(self) -> None:
        """Begin the next pass if the last one has ended."""
        if not self._report.verify_cursor:
            self._report.verify_began_ms = self._now_ms

    def offsets_left(self, log: LogId, log_end: int) -> range | None:
        """Return the offsets of a log that this pass has yet to read, or None if it has passed the log.

        They stop at the end that the log had when the pass reached it, since a busy log would keep the pass for ever.
        """
        key, cursor = _CURSOR_LOG.pack(*log), self._report.verify_cursor
        if key < cursor[: len(key)]:
            return None
        if cursor.startswith(key) and len(cursor) == len(key) + _CURSOR_OFFSETS.size:
            return range(*_CURSOR_OFFSETS.unpack(cursor[len(key) :]))
        return range(log_end)

    def is_enough(self, segment_count: int, size_bytes: int) -> bool:
        """Return whether the run may stop after segments of this number and total size."""
        return size_bytes >= self._least_bytes and (segment_count >= VERIFIED_SEGMENTS or size_bytes >= VERIFIED_BYTES)

    def end_run(self, rest: tuple[LogId, range] | None) -> None:
        """Record the log and its offsets with which the next run goes on. None means that the pass is complete."""
        report = self._report
        report.verify_cursor_ms = self._now_ms
        if rest is None:
            report.verify_cursor, report.verified_ms = b"", report.verify_began_ms
        else:
            log, offsets = rest
            report.verify_cursor = _CURSOR_LOG.pack(*log) + _CURSOR_OFFSETS.pack(offsets.start, offsets.stop)

"""Finds the backup services that fail or have stopped, from their reports in the metadata. No IO and no clock.

All findings are warnings of the cluster, and name no node. A location that has had only single runs has none. The
backup's clock plays no part: silence is measured by this node's monotonic clock. Only for a report from before the
node's start, the controller's time in it is compared with the cluster's, so that restarts do not hide a service that
has stopped. Locations and failures come from a client, so they are made printable.
"""

import datetime as dt
from collections.abc import Callable, Iterator
from typing import NamedTuple

from penstock.node.guard.access.service_logins import ServiceLoginTable
from penstock.protocol.backup_reports import is_surplus, reported_location
from penstock.protocol.printable import printable
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.backup_service_pb2 import BackupReport, TierServiceReport
from penstock.v1.cluster_service_pb2 import HealthProblem

SLACK_MS = 20_000
"""A service may be silent for twice its interval, and this long."""
AFTER_START_MS = 60_000
"""For this long after a node's start, it holds no earlier silence against a service: the cluster may have been down."""
MAX_UNENDED_RUNS = 3
"""A service fails if so many runs in a row were cut off. Their starts alone would look like signs of life."""


class _SignOfLife(NamedTuple):
    """A service's last report, as this node has seen it."""

    reported_ms: int
    """By the controller's clock."""
    seen_ms: int
    """When this node first saw it, by its monotonic clock."""


class BackupServiceMonitor:
    """The monitor of backup services. `trusted_ms` returns the cluster's wall time, or None while that is in doubt."""

    def __init__(
        self, tier_location: str, trusted_ms: Callable[[], int | None], logins: ServiceLoginTable | None = None
    ) -> None:
        self._logins = logins
        self._tier_location = tier_location and reported_location(tier_location)
        self._trusted_ms = trusted_ms
        self._first_ms: int | None = None
        self._signs: dict[str, _SignOfLife] = {}
        self._since_ms: dict[tuple[str, str], int] = {}
        """When this node first saw each reason that still holds for a location, by its monotonic clock."""

    def observe(self, image: MetadataImage, now_ms: int) -> list[HealthProblem]:
        """Return the warnings, and note which services have reported."""
        first_ms = self._first_ms = now_ms if self._first_ms is None else self._first_ms
        reports = [report for _, report in sorted(image.backup_reports.items()) if report.HasField("service")]
        self._signs = {report.location: self._sign_of(report, now_ms) for report in reports}
        found = {
            (reason, report.location): message
            for report in reports
            for reason, message in _findings(
                report,
                self._silent_ms(report.location, first_ms, now_ms),
                self._of_tiers(report.location, image),
                self._logins,
            )
        }
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in found}
        return [
            HealthProblem(
                reason=reason,
                message=found[reason, location],
                metadata={"location": location},
                age_ms=now_ms - since_ms,
                is_older=since_ms == first_ms,
            )
            for (reason, location), since_ms in self._since_ms.items()
        ]

    def _sign_of(self, report: BackupReport, now_ms: int) -> _SignOfLife:
        known, reported_ms = self._signs.get(report.location), report.service.reported_ms
        return known if known is not None and known.reported_ms == reported_ms else _SignOfLife(reported_ms, now_ms)

    def _silent_ms(self, location: str, first_ms: int, now_ms: int) -> int:
        sign = self._signs[location]
        watched_ms = now_ms - sign.seen_ms
        if sign.seen_ms == first_ms and watched_ms >= AFTER_START_MS and (wall_ms := self._trusted_ms()) is not None:
            return max(watched_ms, wall_ms - sign.reported_ms)
        return watched_ms

    def _of_tiers(self, location: str, image: MetadataImage) -> TierServiceReport:
        """Return the failures at this location that the module `location_health` already shows."""
        if location != self._tier_location:
            return TierServiceReport()
        report, has_tiered = image.tier_location.report, any(one.config.is_tiered for one in image.topics.values())
        return TierServiceReport(failure=report.failure if has_tiered else "", prune_failure=report.prune_failure)


def _findings(
    report: BackupReport, silent_ms: int, shown: TierServiceReport, logins: ServiceLoginTable | None
) -> Iterator[tuple[str, str]]:
    """Yield the reason and the message of each finding that is not `shown` already. No reason comes twice."""
    service, name = report.service, f"the backup service for {printable(report.location)}"
    last = f"the last complete backup is from {_time(report.completed_ms)}"
    last = last if report.completed_ms else "no complete backup was reported"
    refusal = printable(logins.refusal_of_backups(report)) if logins else ""
    if silent_ms > 2 * service.every_ms + SLACK_MS:
        text = (
            f"{name} should run every {_duration(service.every_ms)}, and is silent since {_time(service.reported_ms)}"
        )
        cause = f"; its last run has failed: {printable(service.failure)}" if service.failure else ""
        if refusal:
            cause = f"; it is refused: {refusal}"
        elif logins and (doubt := logins.doubt_of_backups(report)):
            cause += f"; it may be refused: {printable(doubt)}"
        yield "BACKUP_SERVICE_SILENT", f"{text}; {last}{cause}"
        return
    if refusal:
        yield "BACKUP_FAILED", f"{name} is refused ({last}): {refusal}"
    elif service.unended_runs > MAX_UNENDED_RUNS:  # the last one may still be running
        yield "BACKUP_FAILED", f"{service.unended_runs - 1} runs in a row of {name} were cut off; {last}"
    elif service.failure not in {"", shown.failure}:
        yield "BACKUP_FAILED", f"the last run of {name} has failed ({last}): {printable(service.failure)}"
    if service.prune_failure not in {"", shown.prune_failure}:
        problem = (
            "keeps many more backups than usual"
            if is_surplus(service.prune_failure)
            else "could not delete old backups"
        )
        yield "BACKUP_NOT_PRUNED", f"{name} {problem}: {printable(service.prune_failure)}"


def _duration(ms: int) -> str:
    """Return an interval as --every takes it."""
    units = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
    return next(f"{ms // size}{unit}" for unit, size in units if ms % size == 0)


def _time(ms: int) -> str:
    return f"{dt.datetime.fromtimestamp(ms // 1000, dt.UTC):%Y-%m-%d %H:%M} UTC"

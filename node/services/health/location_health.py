"""Finds the problems and warnings in the report that the last backup has left in the metadata. No IO and no clock.

They are the cluster's, like all that the metadata shows, so they name no node. The report's times are by the backup's
clock, and are only compared with each other. Its texts come from a client, so they are made printable.
"""

import datetime as dt
from collections.abc import Iterator

from penstock.node.partitions.tier.partition_tier import is_of_deleted_topic
from penstock.protocol.printable import printable
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.backup_service_pb2 import TierServiceReport
from penstock.v1.cluster_service_pb2 import GetHealthResponse, HealthProblem

DAY_MS = 86_400_000
UNPRUNED_MS = DAY_MS
"""Backups that go on for longer than this without pruning cause a warning."""
UNVERIFIED_MS = 400 * DAY_MS
"""An object that may not have been read for longer than this causes a warning."""


class LocationHealthMonitor:
    """The monitor of the tiers' location. Failing backups are a warning, and after `unsaved_ms` a problem."""

    def __init__(self, unsaved_ms: int) -> None:
        self._unsaved_ms = unsaved_ms
        self._first_ms: int | None = None
        self._since_ms: dict[str, int] = {}
        """When this node first saw each reason that still holds, by its monotonic clock."""

    def observe(self, image: MetadataImage, now_ms: int) -> GetHealthResponse:
        """Return what the location adds to a health report, and note what has begun or ended."""
        self._first_ms = now_ms if self._first_ms is None else self._first_ms
        report, found = image.tier_location.report, dict(_findings(image))
        self._since_ms = {reason: self._since_ms.get(reason, now_ms) for reason in found}
        health = GetHealthResponse()
        if image.tier_location.HasField("report"):
            health.tiers_verified_ms, health.tiers_verify_began_ms = report.verified_ms, report.verify_began_ms
        for reason, message in found.items():
            age_ms, is_older = now_ms - self._since_ms[reason], self._since_ms[reason] == self._first_ms
            is_problem = reason == "TIER_UNREADABLE" or (reason == "TIER_NOT_SAVED" and age_ms >= self._unsaved_ms)
            section = health.problems if is_problem else health.warnings
            section.append(HealthProblem(reason=reason, message=message, age_ms=age_ms, is_older=is_older))
        return health


def _findings(image: MetadataImage) -> Iterator[tuple[str, str]]:
    """Yield the reason and the message of each finding. No reason comes twice."""
    report = image.tier_location.report
    if report.failure and any(topic.config.is_tiered for topic in image.topics.values()):
        yield (
            "TIER_NOT_SAVED",
            f"the last backup has failed, at {_time(report.reported_ms)}: {printable(report.failure)}",
        )
    # If a restored topic needs an object of a deleted one, its leader reports that.
    if damaged := [path for path in report.damaged if not is_of_deleted_topic(path, image)]:
        more = f" (and at least {len(damaged) - 1} more)" if len(damaged) > 1 else ""
        yield "TIER_UNREADABLE", f"a backup has found object {damaged[0]!r}{more} damaged, archived or missing"
    if unpruned := _unpruned(report):
        yield "TIER_NOT_PRUNED", unpruned
    read_ms = report.verified_ms or report.verify_began_ms
    if read_ms and report.reported_ms - read_ms > UNVERIFIED_MS:
        yield "TIER_BEHIND", f"the backups have not verified all objects of the tiers since {_time(read_ms)}"


def _unpruned(report: TierServiceReport) -> str:
    """Return since when, and why, the location is not pruned. Return "" if it is, or if nobody asks for that."""
    when = f"has not been pruned since {_time(report.pruned_ms)}" if report.pruned_ms else "has never been pruned"
    if report.prune_failure:
        return f"the folder or bucket in tier.location {when}: {printable(report.prune_failure)}"
    # A backup that fails does not prune. That has a finding of its own.
    if report.pruned_ms and not report.failure and report.reported_ms - report.pruned_ms > UNPRUNED_MS:
        return f"the folder or bucket in tier.location {when}, although backups go on"
    return ""


def _time(ms: int) -> str:
    """Return a time of the report in words. UpdateTierLocation accepts only times that have a date."""
    return f"{dt.datetime.fromtimestamp(ms // 1000, dt.UTC):%Y-%m-%d %H:%M} UTC"

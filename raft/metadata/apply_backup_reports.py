"""The part of the metadata state machine that keeps one report for each location of backups. Pure.

Only a service's own reports change `BackupReport.service`. So a single run neither hides a service that has stopped or
fails, nor makes a working one look bad.
"""

from copy import copy

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import CommandRefused, malformed
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.v1.backup_service_pb2 import BackupReport, BackupServiceReport, ReportBackupRequest

MAX_LOCATIONS = 64
"""How many locations have a report. Another number needs another feature level."""


def alter_backup_reports(draft: MetadataImageBuilder, command: pb.AlterBackupReports, index: int) -> pb.MetadataResult:
    """Add an event to the report of its location, or remove a report."""
    del index
    if command.HasField("report"):
        _report(draft, command.report, command.time_ms)
    elif command.HasField("unregister"):
        draft.backup_reports = _without(draft, command.unregister)
    else:
        raise malformed("the command changes no report")
    return pb.MetadataResult()


def _without(draft: MetadataImageBuilder, location: str) -> dict[str, BackupReport]:
    return {other: report for other, report in draft.backup_reports.items() if other != location}


def _report(draft: MetadataImageBuilder, event: ReportBackupRequest, time_ms: int) -> None:
    former = draft.backup_reports.get(event.location)
    if former is None and not event.every_ms and not event.HasField("ended"):
        return  # pruning by hand does not show that anybody makes backups there
    reports = _without(draft, event.location)
    if len(reports) >= MAX_LOCATIONS:
        del reports[_oldest_without_service(reports)]
    report = BackupReport(location=event.location) if former is None else copy(former)
    _note_run(report, event, time_ms)
    if event.every_ms:
        _note_service(report.service, event, time_ms)
    draft.backup_reports = {**reports, event.location: report}


def _oldest_without_service(reports: dict[str, BackupReport]) -> str:
    for location, report in reports.items():
        if not report.HasField("service"):
            return location
    text = f"{MAX_LOCATIONS} locations have a backup service, which is the limit"
    raise CommandRefused(pb.REFUSAL_LIMIT, f"{text}: `penstock backup unregister` removes one that is retired")


def _note_run(report: BackupReport, event: ReportBackupRequest, time_ms: int) -> None:
    report.reported_ms = time_ms
    if event.HasField("pruned"):
        report.prune_failure = event.pruned.failure
    elif event.HasField("ended"):
        report.failure = event.ended.failure
        if not report.failure:
            report.backup, report.completed_ms = event.ended.backup, time_ms


def _note_service(service: BackupServiceReport, event: ReportBackupRequest, time_ms: int) -> None:
    service.every_ms, service.reported_ms = event.every_ms, time_ms
    match event.WhichOneof("event"):
        case "started" if event.started.run_id != service.run_id:
            service.run_id = event.started.run_id
            service.unended_runs = min(service.unended_runs + 1, 2**32 - 1)
        case "progressed":
            service.unended_runs = min(service.unended_runs, 1)
        case "ended":
            service.failure, service.unended_runs = event.ended.failure, 0
            if not service.failure and event.ended.backup != service.backup:
                if not service.has_pruned:  # it no longer prunes, so no later pruning would end the failure
                    service.prune_failure = ""
                service.backup, service.has_pruned = event.ended.backup, False
        case "pruned":
            service.prune_failure, service.has_pruned = event.pruned.failure, True

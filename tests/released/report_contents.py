"""The report of a backup service in a release's cluster (see contents.py)."""

from penstock.v1 import backup_service_pb2 as pb
from penstock.v1.backup_service_pb2_grpc import BackupServiceStub
from tests.released.calls import ask

LOCATION, BACKUP, FAILURE = "s3://backups/reported", "the-last-one", "the bucket refuses deletions"
EVERY_MS = 300_000


def fill(bootstrap: str) -> None:
    """Report a run of a service that has made a backup, and could not prune."""
    for event in ({"started": {"run_id": 7}}, {"ended": {"backup": BACKUP}}, {"pruned": {"failure": FAILURE}}):
        request = pb.ReportBackupRequest(location=LOCATION, every_ms=EVERY_MS, **event)
        ask(bootstrap, BackupServiceStub, "ReportBackup", request)


def check_the_report(bootstrap: str) -> None:
    reports = ask(bootstrap, BackupServiceStub, "ListBackupReports", pb.ListBackupReportsRequest()).reports
    (report,) = (each for each in reports if each.location == LOCATION)
    service = report.service
    assert (report.backup, report.failure, report.prune_failure) == (BACKUP, "", FAILURE)
    assert (service.every_ms, service.run_id, service.backup, service.prune_failure) == (EVERY_MS, 7, BACKUP, FAILURE)
    assert 0 < report.completed_ms <= report.reported_ms

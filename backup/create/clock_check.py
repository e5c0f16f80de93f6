"""Compares a run's clock with the cluster's, which has noted when the backup was reported. It never fails a backup."""

import asyncio
from contextlib import suppress

from penstock.backup.calls.reports import TIMEOUT_S
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import BackupManifest, name_at
from penstock.backup.locations.cluster_times import write_cluster_time
from penstock.backup.plans.backup_times import TOLERANCE_MS
from penstock.protocol.errors import PenstockError


async def check_clock(job: BackupJob, manifest: BackupManifest) -> None:
    """If the clocks differ, warn, and store the cluster's time of the backup that the job has just made."""
    with suppress(BackupError, PenstockError, OSError):
        async with asyncio.timeout(TIMEOUT_S):
            reports = await job.cluster.list_backup_reports()
        cluster_ms = next((one.completed_ms for one in reversed(reports) if one.backup == manifest.name), None)
        earliest_ms, latest_ms = manifest.created_ms - TOLERANCE_MS, job.cluster.now_ms() + TOLERANCE_MS
        if cluster_ms is None or earliest_ms <= cluster_ms <= latest_ms:
            return
        way = "ahead of" if cluster_ms < earliest_ms else "behind"
        times = f"it says {name_at(manifest.created_ms)}, and the cluster {name_at(cluster_ms)}"
        job.progress.note(f"warning: this machine's clock is {way} the cluster's: {times}. Correct the wrong one")
        await write_cluster_time(job.repository, manifest.name, cluster_ms)

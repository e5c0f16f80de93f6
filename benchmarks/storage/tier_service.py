"""The backup service in a process of its own, with a clock that gains the time between two runs instead of waiting.

It makes a run for each line on its standard input, and answers with the name of the backup.
"""

import asyncio
import sys

from benchmarks.storage.tier_bucket import LOCATION
from benchmarks.storage.tier_history import KEPT
from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.backup_run import back_up
from penstock.backup.formats.backup_format import BackupManifest
from penstock.backup.locations.repository import BackupRepository
from penstock.cli.tools.backup import now_ms, pace_of  # so the process has the command's modules in memory


class _ShiftedAdmin(BackupAdmin):
    shift_ms = 0

    def now_ms(self) -> int:
        return super().now_ms() + self.shift_ms


async def _run(bootstrap: str, repository: BackupRepository, began_ms: int) -> BackupManifest | None:
    async with _ShiftedAdmin(bootstrap, timeout_ms=120_000) as cluster:
        cluster.shift_ms = began_ms - cluster.now_ms()
        job = BackupJob(cluster, repository, pace_of(None), now_ms)
        await back_up(job, job.run(()), KEPT, on_made=lambda _: None, on_failed=lambda: None)
    if job.progress.notes:
        raise SystemExit(f"the run was not an ordinary one: {job.progress.notes[0]}")
    return job.manifest


async def _serve(bootstrap: str) -> None:
    """Each line has the time at which the run begins."""
    repository = BackupRepository(LOCATION)
    while line := await asyncio.to_thread(sys.stdin.readline):
        manifest = await _run(bootstrap, repository, int(line))
        print(manifest and manifest.name, flush=True)


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1]))

"""The process that makes backups."""

import asyncio

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.backup_run import back_up
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import backup_at, decode_manifest
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.client import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.backups.faults import ATTACH, COMMIT, MANIFEST
from tests.simulation.backups.location import ADDRESS, LocationClient
from tests.simulation.cluster.process import ClientProcess, LoopClock
from tests.violation import Violation


class AuditedStore(LocationClient):
    """Shows the world each manifest before it is sent, since its writer may not live to hear the answer."""

    def __init__(self, process, backups):
        super().__init__(backups.location, process.site.host)
        self._process, self._backups = process, backups

    async def write(self, name, content):
        is_known = self._backups.objects.get(name) == content
        self._backups.objects[name] = content
        if backup_at(name) and is_known:  # pruning writes an earlier backup back if it has got a pin (rule 120)
            self._backups.checks.count("manifests written again")
        elif backup_at(name) and self._process.began is not None:
            self._backups.on_manifest(decode_manifest(name, content), self._process.began_for_manifest())
        write = self._backups.faults.stalled(MANIFEST, super().write) if backup_at(name) else super().write
        await write(name, content)


def repository_of(process, backups):
    """Return a process's way to the location. Its manifests are audited unless `process.began` is None."""
    repository = BackupRepository(ADDRESS, lambda: backups.unique().hex())
    repository.store = AuditedStore(process, backups)
    return repository


class BackupService(ClientProcess):
    """Does what `penstock backup create --every … --keep …` does."""

    def __init__(self, site, backups):
        super().__init__(site)
        self._backups = backups
        self.every_s, self._kept = self.rng.choice((0.3, 0.8)), KeptBackups(self.rng.choice((1, 1, 3)))
        self.began = None
        """What the cluster had when the present run began."""
        self.succeeded_at = 0.0
        """When the last run began that has both saved and pruned."""
        self.error = ""
        self.is_awaited = False
        """While the world waits for its runs, they are as frequent as during the faults."""
        self.job = self._former = None

    def began_for_manifest(self):
        """Return what its backup must have. Of a log that it cannot read, that is what the last one had (rule 115)."""
        unread = self.job._attempt.carried if self.job._attempt.unread else ()
        former = {} if self._former is None else self._former.stable_ends
        ends = tuple((key, former.get(key, 0) if key in unread else end) for key, end in self.began.stable_ends)
        return self.began._replace(stable_ends=ends)

    def admin(self):
        return BackupAdmin(self.site.bootstrap, timeout_ms=self.rng.choice((1_000, 4_000)))

    def on_run(self, manifest):
        """A run has written this manifest. With None it has failed, and `error` says why."""

    async def work(self):
        repository = repository_of(self, self._backups)
        while True:
            cluster, began, self.began = self.admin(), self.now, self._backups.backup_audit.now()
            cluster._dependencies, self._former = self.dependencies(), self._backups.newest()
            try:
                async with cluster:
                    await self._once(cluster, repository)
            except (BackupError, PenstockError) as error:
                self.error = str(error)
                self.trace("backup failed", self.error)
                self._backups.checks.count("failed backups")
                if isinstance(error, PenstockError) and error.reason is Reason.INTERNAL:
                    raise
                self.on_run(None)
            else:
                self.succeeded_at, self.error = began, ""
            is_calm = self._backups.is_healed and not self.is_awaited
            await asyncio.sleep(self.every_s * self.rng.uniform(0.5, 1.5) * (4 if is_calm else 1))

    async def _once(self, cluster, repository):
        job = self.job = BackupJob(cluster, repository, ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)
        cluster.update_tier_location = self._backups.faults.stalled(COMMIT, cluster.update_tier_location)
        cluster.attach_tier = self._backups.faults.stalled(ATTACH, cluster.attach_tier)

        def on_ended(manifest=None):
            self.trace("backup", job.manifest and job.manifest.name, job.progress.notes)
            if job.progress.lost and not self._backups.location.harmed:
                self._backups.fail(Violation(f"NoFalseLoss: a backup says {job.progress.notes}"))
            if manifest is not None:
                self.on_run(manifest)

        await back_up(job, job.run(()), self._kept, on_made=on_ended, on_failed=on_ended)
        if job.has_tiers and (listing := job.location.inspection.listing) is not None and listing.end:
            self._backups.checks.count("listings of a part")

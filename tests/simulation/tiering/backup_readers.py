"""Programs that read the location slowly and write nothing, while the service replaces the backups (rule 116)."""

import asyncio

from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import path_of
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import backup_plan
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import VerifyJob
from tests.simulation.backups import contents
from tests.simulation.backups.location import ADDRESS, LocationClient
from tests.simulation.backups.part import Backups
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.tiering.plan import UNLIMITED
from tests.violation import Violation

STALL_SHARE, STALL_S = 0.04, 1.5
"""So many of their requests begin up to so late."""


class StallingStore(LocationClient):
    def __init__(self, location, site):
        super().__init__(location, site.host)
        self._rng, self._request_now, self._request = site.rng, self._request, self._request_late

    async def _request_late(self, effect):
        if self._rng.random() < STALL_SHARE:
            await asyncio.sleep(STALL_S * self._rng.random())
        return await self._request_now(effect)


class LocationReader(ClientProcess):
    """Reads again and again, as soon as there is a backup. The location's faults do not meet its requests."""

    is_awaited = False
    """After healing it reads seldom, unless the world waits for it."""

    def __init__(self, site, world):
        super().__init__(site)
        self._world, self._backups = world, world.part(Backups)

    async def work(self):
        repository = BackupRepository(ADDRESS, lambda: self.name)
        repository.store = StallingStore(self._world.location, self.site)
        while await self.pause(0.5):
            is_due = self.is_awaited or not self._world.is_healed or self.rng.random() < 0.1
            if is_due and (newest := self._backups.newest()) is not None:
                await self.read(repository, newest)

    async def read(self, repository, newest):
        raise NotImplementedError

    def _is_explained(self, text):
        """Return whether a complaint names an object that a fault has met, or one that a late manifest needs."""
        location, backups = self._world.location, self._backups
        late = [name for one in backups.late for name in (path_of(one), *backups.saved[one].needed)]
        return any(name in text for name in (*location.harmed, *location.lost_copies, *location.ever_torn, *late))

    def _is_pruned(self, name):
        return path_of(name) not in self._world.location.objects

    def _breach(self, text):
        self._world.fail(Violation(f"{type(self).__name__}: {text}"))


class Verifier(LocationReader):
    """`backup verify`, of all backups or of one. It must report the damage that there is, and no other."""

    verified_at = 0.0
    """When the last run began that has come to its end."""

    async def read(self, repository, newest):
        name, began = self.rng.choice((None, newest.manifest.name)), self.now
        job, due = VerifyJob(repository, name), self._world.location.flawed() & newest.needed
        try:
            await job.open()
            found = [one.found for one in await job.run()]
        except BackupError as error:
            if job.backups or not (self._is_explained(str(error)) or (name and self._is_pruned(name))):
                self._breach(f"it fails: {error}")
            return
        self.trace("has verified", [*job.backups], found)
        if unexplained := [one for one in found if not self._is_explained(one.name)]:
            self._breach(f"it reports {unexplained[0]}, which no fault has met")
        due &= self._world.location.flawed() & self._backups.newest().needed
        if missed := sorted(due - {one.name for one in found}):
            self._breach(f"it does not report {missed}")
        self.verified_at, count = began, self._world.checks.count
        count("verifications that find damage" if due else "verifications")
        if self._is_pruned(newest.manifest.name):
            count("verifications whose backup is pruned")


class BackupCopier(LocationReader):
    """The reading half of a restore that cannot write a hold. It must get exactly its backup's records."""

    async def read(self, repository, newest):
        manifest = newest.manifest
        reader, logs = BackupReader(repository, manifest, skips_damaged=False), logs_of(targets(manifest, (), {}))
        try:
            await reader.open()
        except BackupError as error:
            if not self._is_pruned(manifest.name):  # if it is, nothing has begun
                self._breach(f"it cannot open {manifest.name}: {error}")
            return
        try:
            await reader.check(logs)
            for log in logs:
                await self._read_log(reader, log, newest.contents)
        except BackupError as error:
            topics = self._world.checks.image.topics
            is_deleted = any(topic_id not in topics for topic_id in newest.contents.ids.values())
            # No later backup can stand in for a compacted log, or for the part behind an open transaction.
            is_freed = backup_plan.UNNEEDED_SHARE < UNLIMITED and any(
                one.path not in self._world.location.objects for one in manifest.segments
            )
            if not self._is_explained(str(error)) and not ((is_deleted or is_freed) and self._is_pruned(manifest.name)):
                self._breach(f"it cannot read {manifest.name}: {error}")
            return
        self._world.checks.count(
            "copies of a backup" if reader._follower.successor is None else "copies from a later backup"
        )

    async def _read_log(self, reader, log, saved):
        place, first = (log.topic, log.partition), reader.first_offset(log)
        batches = [batch async for some in reader.log_batches(log, first, first) for batch in some]
        if [first, *(one.last_offset + 1 for one in batches)] != [*(one.base_offset for one in batches), log.saved.end]:
            self._breach(f"its batches of {place} do not cover {first} to {log.saved.end - 1}")
        truth, start = self._world.checks.truth(saved.key_of(place)), reader.deleted.get(place, 0)
        if start > max(truth.start, truth.trim_asked):
            self._breach(f"it takes {place} as deleted below {start}, and that begins at {truth.start}")
        due = {at: record for at, record in saved.logs[place].items() if at >= start}
        if odd := sorted(
            {at for at, _ in due.items() ^ contents.records_in(batches, max(start, log.saved.log_start)).items()}
        ):
            self._breach(f"it has read other records of {place} than its backup has, at {odd[:5]}")

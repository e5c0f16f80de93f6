"""The location, the processes that write backups to it, and what these have saved."""

from dataclasses import replace
from typing import NamedTuple

from penstock.backup.formats.backup_format import FOLDER, BackupManifest, backup_at
from penstock.backup.locations.repository import NOTICE
from penstock.storage import PartitionKey
from tests.simulation.backups import contents, stored
from tests.simulation.backups.audit import BackupAudit
from tests.simulation.backups.faults import BackupFaults
from tests.simulation.backups.location import ADDRESS, Location, LocationClient
from tests.simulation.backups.service import BackupService
from tests.simulation.cluster.machine import SimPlatform
from tests.simulation.cluster.parts import Part
from tests.simulation.queues.queueing.part import Queues
from tests.violation import Violation


class LocationPlatform(SimPlatform):
    def open_location(self, address):
        return LocationClient(self._machine.world.location, self._machine.host)


class Saved(NamedTuple):
    """A backup as it was written."""

    manifest: BackupManifest
    contents: contents.Contents
    needed: set
    """The names of its objects."""

    @property
    def stable_ends(self):
        return {
            PartitionKey(bytes.fromhex(topic.topic_id), at): one.stable.end
            for topic in self.manifest.topics
            for at, one in enumerate(topic.partitions)
        }


class Backups(Part):
    """It gives the world `location`, `backups` and `backup_audit`."""

    faults_type = BackupFaults

    def __init__(self, new_service=BackupService):
        self._new_service = new_service

    def join(self, world):
        world.location, world.backup_audit = Location(world), BackupAudit(world)
        super().join(world)
        self.checks._on_extended.append(self.backup_audit.on_extended)
        world.backups = [self._new_service(self.workload._site(f"backup{number}"), self) for number in (1, 2)]
        self.programs = self.backups[:1]
        self.objects = {}
        """All that was ever sent to the location."""
        self.saved = {}
        """All backups whose manifests were sent, by name."""
        self.late = set()
        """Those with a catalog that have arrived after a later one, whose run may have pruned their objects."""
        self._last_arrived = ""
        self._arrived_whole = set()
        """Pruning may write these back, and must then have kept their objects (rule 120)."""
        self.location.watchers.append(self._note_arrival)
        self.checks_of_backups = []
        """Each is called with a manifest, its contents, and the moment at which its backup began."""

    def equip(self, machine):
        machine.platform = LocationPlatform
        machine.adjustments.append(lambda config: replace(config, tier_location=ADDRESS))

    def on_manifest(self, manifest, began):
        kind = "restore point" if manifest.is_restore_point else "other backup"
        what, saved = f"the {kind} {manifest.name}", contents.of_backup(manifest, self.objects)
        self.saved[manifest.name] = Saved(manifest, saved, stored.needed_by_backup(self.objects, manifest))
        self.checks.count(f"{kind}s")
        if manifest.is_incomplete:
            self.checks.count("incomplete backups")
        try:
            self.backup_audit.check_records(what, saved, began)
            if (queues := self.part(Queues)) is not None:
                self.backup_audit.check_jobs(what, saved, queues.audit)
            for check in self.checks_of_backups:
                check(manifest, saved, began)
        except Violation as violation:
            self.fail(violation)

    def _note_arrival(self, path):
        if (name := backup_at(path)) in self.saved and path in self.location.objects:
            if name < self._last_arrived and self.saved[name].manifest.catalog and name not in self._arrived_whole:
                self.checks.count("late manifests")
                self.late.add(name)
            self._last_arrived = max(name, self._last_arrived)
            if path not in self.location.torn:
                self._arrived_whole.add(name)

    def existing(self):
        """Return the backups whose manifests are whole in the location, the oldest first."""
        names = (backup_at(path) for path in self.location.objects.keys() - self.location.torn.keys())
        return [self.saved[name] for name in sorted(self.saved.keys() & names)]

    def newest(self):
        return next(reversed(self.existing()), None)

    def heal(self):
        """A backup may fail before it has deleted a torn manifest or notice. Then the operator must do that."""
        self.faults.disarm()
        self.location.heal()
        for name in [name for name in self.location.torn if name == NOTICE or name.startswith(FOLDER)]:
            self.checks.count("torn objects deleted by hand")
            self.location.delete("operator", name)

    def fall_silent(self):
        self.backups[1].halt()

    def processes(self):
        return self.backups

"""The location, the processes that write backups to it, and what these have saved."""

from dataclasses import replace

from penstock.client.backup.backup_format import FOLDER
from penstock.client.backup.repository import NOTICE
from tests.simulation.backups import contents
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
        self.checks_of_backups = []
        """Each is called with a manifest, its contents, and the moment at which its backup began."""

    def equip(self, machine):
        machine.platform = LocationPlatform
        machine.adjustments.append(lambda config: replace(config, tier_location=ADDRESS))

    def on_manifest(self, manifest, began):
        kind = "restore point" if manifest.is_restore_point else "other backup"
        what, saved = f"the {kind} {manifest.name}", contents.of_backup(manifest, self.objects)
        self.checks.count(f"{kind}s")
        try:
            if not self.location.has_hidden:
                self.backup_audit.check_records(what, saved, began)
                if (queues := self.part(Queues)) is not None:
                    self.backup_audit.check_jobs(what, saved, queues.audit)
            for check in self.checks_of_backups:
                check(manifest, saved, began)
        except Violation as violation:
            self.fail(violation)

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

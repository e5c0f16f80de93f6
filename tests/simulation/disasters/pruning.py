"""What the second cluster's backup service may delete in the location of the lost one (rules 100, 118 and 119)."""

from penstock.backup.formats.backup_format import backup_at, decode_manifest
from tests.simulation.backups import stored
from tests.violation import Violation


class PruningAudit:
    """No object goes that a backup needs, and each of the programs' topics stays in some backup."""

    def __init__(self, disaster):
        self._disaster, self._location = disaster, disaster.location
        self._decoded = {}
        """By the path of a manifest: its topics, and the objects that it needs."""
        self._topics = self._saved_topics() & disaster.topics.keys()

    def _backups(self):
        """Return the topics and the objects of each backup, by the path of its manifest."""
        paths = [path for path in self._location.objects if backup_at(path) and path not in self._location.torn]
        for path in (one for one in paths if one not in self._decoded):
            manifest = decode_manifest(path, self._location.objects[path])
            needed = stored.needed_by_backup(self._disaster.backup_part.objects, manifest)
            self._decoded[path] = {topic.name for topic in manifest.topics}, needed
        return {path: self._decoded[path] for path in paths}

    def _saved_topics(self):
        return {name for topics, _ in self._backups().values() for name in topics}

    def on_change(self, name):
        """An object was written or deleted."""
        if name in self._location.objects:
            return
        if needing := [path for path, (_, needed) in self._backups().items() if name in needed]:
            self._disaster.fail(Violation(f"BackupsStayWhole: {name} is deleted, and {needing[0]} needs it"))
        elif lost := sorted(self._topics - self._saved_topics()):
            self._disaster.fail(Violation(f"TopicsStaySaved: {name} is deleted, and no other backup has {lost}"))

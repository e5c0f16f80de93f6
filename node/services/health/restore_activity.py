"""Estimates for the health report whether a restore of a backup still runs, from when it last sent records to any node.

A restore is a client, and has no session in the cluster. Nothing here is stored. Pure; times are monotonic ms.
"""

from collections.abc import Sequence

from penstock.internal.v1 import conditions_pb2 as pb
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import cluster_service_pb2 as v1

QUIET_MS = 60_000
"""A restore that has sent nothing for this long counts as interrupted."""


class RestoreActivityTracker:
    """The restores that have sent records to this node since `began_ms`."""

    def __init__(self, began_ms: int) -> None:
        self._began_ms = began_ms
        self._latest: dict[str, tuple[bytes, int]] = {}
        """Topic id and time of the last request, by backup. Those that are over are dropped when another begins."""

    def note(self, image: MetadataImage, topic_id: bytes, backup: str, now_ms: int) -> None:
        """A request of a restore has arrived."""
        if backup not in self._latest:
            self._latest = {name: self._latest[name] for name in _backups(image) if name in self._latest}
        self._latest[backup] = (topic_id, now_ms)

    def sights(self, image: MetadataImage, now_ms: int) -> list[pb.RestoreSight]:
        """Return for each unfinished restore whether it has sent records to this node, and how long ago."""
        reports = []
        for backup in _backups(image):
            topic_id, at_ms = self._latest.get(backup, (b"", self._began_ms))
            topic = image.topics.get(topic_id)  # an earlier restore of this backup may have sent the request
            has_sent = topic is not None and topic.config.restoring == backup
            reports.append(pb.RestoreSight(backup=backup, quiet_ms=now_ms - at_ms, has_sent=has_sent))
        return reports


def activity(warning: v1.HealthProblem, sights: Sequence[pb.RestoreSight], nodes: int) -> str:
    """Say whether a warning's restore runs. `sights` are from the nodes that answered, of `nodes` that were asked."""
    of_backup = [sight for sight in sights if sight.backup == warning.metadata["backup"]]
    sent_ms = min((sight.quiet_ms for sight in of_backup if sight.has_sent), default=QUIET_MS)
    if sent_ms < QUIET_MS:
        return f"it last sent records {sent_ms // 1000} s ago, so it still runs or has just stopped"
    if len(of_backup) < nodes:
        return "whether it still runs is not known, because not all brokers tell"
    quiet_ms = min([warning.age_ms, *(sight.quiet_ms for sight in of_backup)])
    if quiet_ms < QUIET_MS:
        return "whether it still runs is not known yet"
    return f"it has sent nothing for at least {quiet_ms // 60_000} min, so it was interrupted, or --rate holds it back"


def _backups(image: MetadataImage) -> list[str]:
    return sorted({topic.config.restoring for topic in image.topics.values() if topic.config.restoring})

"""What one attempt to save a restore point has found and saved so far."""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field

from penstock.backup.create.restore_point import BackupEnds, NoRestorePointError
from penstock.backup.formats.backup_format import (
    GroupOffsetBackup,
    LostOffsets,
    PartitionBackup,
    QueueBackup,
    TopicBackup,
)
from penstock.backup.formats.log_end import LogId

UNPROCESSED = "records were deleted that a group or a queue may have had to process, so a restore may skip work"


@dataclass(slots=True)
class BackupAttempt:
    """One attempt to save a restore point."""

    is_last: bool
    found: BackupEnds = field(default_factory=lambda: BackupEnds((), {}))
    inexact: dict[str, str] = field(default_factory=dict)
    """Each reason why the backup is no restore point, with the first place where it applies."""
    mirrored: list[str] = field(default_factory=list)
    """The topics that are a mirror's copies. No backup of them is a restore point, so `inexact` does not name them."""
    first_jobs: list[tuple[LogId, int]] = field(default_factory=list)
    needed: Mapping[LogId, int] = field(default_factory=dict)
    """See `positions.first_needed`."""
    in_use: Set[LogId] = frozenset()
    """The logs in which a group or a queue has a position. Deletion that passes one loses the restore point."""
    trimmed: list[LostOffsets] = field(default_factory=list)
    """See `BackupProgress.trimmed`."""
    unread: dict[str, Exception] = field(default_factory=dict)
    """The partitions, groups and queues that are saved as the former backup has them, each with the reason."""
    carried: dict[LogId, PartitionBackup] = field(default_factory=dict)
    # These become the fields of the manifest.
    queues: tuple[QueueBackup, ...] = ()
    offsets: tuple[GroupOffsetBackup, ...] = ()
    topics: tuple[TopicBackup, ...] = ()
    metadata: str = ""
    clusters: tuple[str, ...] = ()

    def lose(self, where: object, why: str) -> None:
        """Give the restore point up. Raises NoRestorePointError if another attempt follows."""
        if not self.is_last:
            raise NoRestorePointError(f"{where}: {why}")
        self.inexact.setdefault(why, f"{where}: {why}")

    def miss(self, what: str, error: Exception) -> None:
        """Note something that cannot be read. No further attempt follows, since each would wait for it."""
        self.is_last, self.unread[what] = True, error
